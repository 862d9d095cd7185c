//! Tests of the watch events that a successor records during a take-over.

use znodefs_client::{Delivery, SessionState};
use znodefs_wire::{EventType, KeeperState, WatchedEvent, Zxid};

use super::gap::Recording;
use crate::fuse::session::EventPosition;

fn recording(since: i64, events: &[(&str, Option<i64>)]) -> Recording {
    let mut recording = Recording::default();
    recording.since = Some(Zxid(since));
    for (path, zxid) in events {
        let event = WatchedEvent {
            zxid: zxid.map(Zxid),
            event_type: EventType::NodeCreated,
            state: KeeperState::SYNC_CONNECTED,
            path: path.to_string(),
        };
        recording.record(Delivery::Event(&event));
    }
    recording
}

/// Returns the paths after the first event of transaction 5, up to transaction 6.
fn gap(recording: Recording) -> Option<Vec<String>> {
    let mut position = EventPosition::default();
    position.advance(Zxid(5));
    let events = recording.between(position, Zxid(6), |event| event.path == "/marker")?;
    Some(events.into_iter().map(|event| event.path).collect())
}

#[test]
fn a_gap_may_begin_within_a_transaction() {
    let events = [("/a", 4), ("/marker", 5), ("/b", 5), ("/c", 5), ("/d", 6), ("/e", 7)];
    let recorded = recording(3, &events.map(|(path, zxid)| (path, Some(zxid))));
    assert_eq!(gap(recorded).unwrap(), ["/marker", "/c", "/d"]);
}

#[test]
fn a_recording_that_may_lack_events_is_not_used() {
    assert_eq!(gap(recording(4, &[])), Some(Vec::new()));
    assert_eq!(gap(recording(5, &[])), None, "it has begun too late");
    assert_eq!(gap(recording(4, &[("/a", None)])), None, "the servers send no zxids");
    let mut interrupted = recording(4, &[]);
    interrupted.record(Delivery::State(SessionState::Suspended));
    assert_eq!(gap(interrupted), None);
}

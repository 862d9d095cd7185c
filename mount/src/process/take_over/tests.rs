//! The format of the state, and the events of the gap.

use std::fmt::Write;
use std::os::unix::net::UnixStream;

use serde_reflection::{Tracer, TracerConfig};
use znodefs::Zxid;
use znodefs::client::{Delivery, SessionState};
use znodefs::recipe::LockMode;
use znodefs::wire::{EventType, KeeperState, WatchedEvent};

use super::gap::Recording;
use super::{Handover, Offer, VERSION};
use crate::fuse::session::EventPosition;
use crate::process::channel::Channel;

/// Lists the encoding of every type in the messages, one per line.
fn format() -> String {
    use crate::cache::{inode_table, listing, recent};
    use crate::events::{announced, echo, rename_detector};
    use crate::files::open_file;
    use crate::locks::{holder, registry};
    use crate::tree::{Shape, stale};

    let mut tracer = Tracer::new(TracerConfig::default());
    macro_rules! trace {
        ($($traced:ty),*) => { $(tracer.trace_simple_type::<$traced>().unwrap();)* };
    }
    // Inside another type, the tracer sees only the first variant of an enum.
    trace!(Shape, LockMode, crate::process::cli::Access, stale::Found, stale::Link);
    trace!(inode_table::Presence, listing::EntryKind, recent::Act, echo::ZnodeChangeKind);
    trace!(announced::AnnouncedKind, announced::FirstListing, rename_detector::Stage);
    trace!(open_file::Origin, open_file::Position, open_file::Progress);
    trace!(registry::LockKind, holder::Holder, Offer, super::Identities, Handover);
    trace!(crate::files::looks::EarlyLook, crate::ops::saved::Extensions);
    let registry = tracer.registry().expect("every enum of the state is traced above");
    let mut text = format!("version {VERSION}\n");
    for (name, format) in registry {
        writeln!(text, "{name}: {format:?}").unwrap();
    }
    text
}

const FORMAT_1: &str = include_str!("format.txt");

/// Returns the lines of `text` that `other` lacks.
fn difference(text: &str, other: &str) -> String {
    let is_missing = |line: &&str| !other.split_inclusive('\n').any(|known| known == *line);
    text.split_inclusive('\n').filter(is_missing).collect()
}

#[test]
fn format_1_of_a_take_over_never_changes() {
    let changed = difference(FORMAT_1, &format());
    assert!(
        changed.is_empty(),
        "released types have changed. Mark a new field #[serde(skip)], and pass it in `Additions`. \
         If only names differ, edit format.txt:\n{changed}"
    );
}

#[test]
fn the_additions_to_a_take_over_are_as_described() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/process/take_over/additions.txt");
    let additions = difference(&format(), FORMAT_1);
    if std::env::var_os("ZNODEFS_UPDATE").is_some() {
        std::fs::write(path, &additions).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == additions,
        "the additions have changed. If they were released, keep them and append another part to \
         the message. Then run this test with ZNODEFS_UPDATE=1"
    );
}

#[test]
fn releases_with_and_without_an_extension_understand_each_other() {
    let ends: [_; 2] = UnixStream::pair().unwrap().into();
    let [sender, receiver] = ends.map(|end| Channel::new(end).unwrap());
    sender.send((7, "more")).unwrap();
    assert_eq!(receiver.receive::<i32>().unwrap(), 7);
    sender.send(8).unwrap();
    assert_eq!(receiver.receive_extended().unwrap(), (8, (String::new(), 0, 0, 0)));
    sender.send((9, "more")).unwrap();
    assert_eq!(receiver.receive_extended().unwrap(), (9, (String::from("more"), 0, 0, 0)));
    sender.send((9, ("more", 3, 4, 5), "later")).unwrap();
    assert_eq!(receiver.receive_extended().unwrap(), (9, (String::from("more"), 3, 4, 5)));
}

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

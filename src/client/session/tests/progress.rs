//! Long requests and replies on a slow link. The session's timeout is 6 s.

use super::*;

/// Returns a session that has written a request of about 10,000 bytes, and that request's number.
fn uploading() -> (Harness, u32) {
    let mut harness = Harness::connected();
    let data = Some(vec![0; 10_000].into());
    let number = harness.submit(&Request::SetData { path: "/a", data, version: -1 });
    harness.recorder.stream.clear();
    (harness, number)
}

/// Lets a second pass, after which the socket has this many unacknowledged bytes.
fn look(harness: &mut Harness, in_socket: usize) -> Result<(), String> {
    harness.sent_bytes();
    harness.now += SECOND;
    harness.session.note_unacknowledged(in_socket, false, harness.now);
    harness.session.tick(harness.now, &mut harness.recorder)
}

#[test]
fn an_upload_keeps_the_connection_but_only_a_reply_confirms_the_session() {
    let (mut harness, number) = uploading();
    for second in 1..=10 {
        look(&mut harness, 10_000 - 1_000 * second).unwrap();
        assert_eq!(harness.session.waiting_since(), Some(harness.now));
        assert_eq!(harness.recorder.stream.len(), usize::from(second >= 4), "{second}");
    }
    harness.reply(number as i32, 1, 0, Response::Stat(Stat::default())).unwrap();
    assert_eq!(harness.recorder.stream[..2], ["Suspended", "Connected"]);
    assert!(harness.recorder.results[&number].is_ok());
}

#[test]
fn an_upload_that_stops_loses_the_connection() {
    let (mut harness, _) = uploading();
    (0..3).for_each(|_| look(&mut harness, 5_000).unwrap());
    let reason = look(&mut harness, 5_000).unwrap_err();
    assert!(reason.contains("no data received"), "{reason}");
    harness.lose_connection();
    assert_eq!(harness.recorder.stream, ["Suspended"]);
}

#[test]
fn an_upload_may_stall_twice_as_long_while_tcp_retransmits() {
    for (is_retransmitting, seconds) in [(false, 2), (true, 4)] {
        let (mut harness, _) = uploading();
        (1..=5).for_each(|second| look(&mut harness, 10_000 - 1_000 * second).unwrap());
        let given_up_after = (1..10).find(|_| {
            harness.sent_bytes();
            harness.now += SECOND;
            harness.session.note_unacknowledged(5_000, is_retransmitting, harness.now);
            harness.session.tick(harness.now, &mut harness.recorder).is_err()
        });
        assert_eq!(given_up_after, Some(seconds));
    }
}

#[test]
fn bytes_that_only_the_kernel_of_a_hanging_server_takes_are_no_progress() {
    let (mut harness, _) = uploading();
    for in_socket in [0, 12, 0] {
        look(&mut harness, in_socket).unwrap();
    }
    assert_eq!(harness.session.waiting_since(), Some(Duration::ZERO));
    assert!(look(&mut harness, 0).is_err());
}

/// Returns when a session gives up a silent server. A write of 1 MB begins at `start_ms`, of which the
/// server's kernel has taken `taken(ms)` bytes that much later. A server that `lives` until then
/// answers the ping before the write.
fn given_up_at_ms(start_ms: u64, lives: bool, taken: impl Fn(u64) -> u64) -> u64 {
    let mut harness = Harness::connected();
    let mut start = Some(Duration::from_millis(start_ms));
    loop {
        let due = [harness.session.deadline(), harness.session.next_look(), start];
        harness.now = due.into_iter().flatten().min().unwrap();
        let now_ms = harness.now.as_millis() as u64;
        if start.take_if(|start| *start == harness.now).is_some() {
            let data = Some(vec![0; 1_000_000].into());
            harness.submit(&Request::SetData { path: "/a", data, version: -1 });
            if lives {
                harness.reply(xid::PING, 0, 0, Response::Empty).unwrap();
            }
            continue;
        }
        harness.session.outgoing.clear();
        let in_socket = 1_000_000_u64.saturating_sub(taken(now_ms.saturating_sub(start_ms)));
        harness.session.note_unacknowledged(in_socket as usize, false, harness.now);
        if harness.session.tick(harness.now, &mut harness.recorder).is_err() {
            return now_ms;
        }
    }
}

#[test]
fn the_buffer_of_a_frozen_server_does_not_delay_the_move() {
    for start_ms in (0..4_000).step_by(111) {
        for buffer in [1, 128_000, 999_999, 6_000_000] {
            for bytes_per_ms in [12, 125, 12_500] {
                let at_ms = given_up_at_ms(start_ms, false, |ms| buffer.min(ms * bytes_per_ms));
                assert_eq!(at_ms, 4_000, "at {start_ms} ms, {buffer} bytes, {bytes_per_ms} a ms");
            }
        }
    }
}

#[test]
fn a_server_that_freezes_during_an_upload_is_left_within_two_thirds_of_the_timeout() {
    for frozen_ms in (0..8_000).step_by(111) {
        let at_ms = given_up_at_ms(0, true, |ms| (ms * 125).min(frozen_ms * 125 + 128_000));
        assert!(at_ms <= frozen_ms + 4_000, "frozen at {frozen_ms} ms: {at_ms} ms");
    }
}

#[test]
fn an_upload_outlasts_short_stalls_whenever_it_begins() {
    for start_ms in (0..4_000).step_by(111) {
        let at_ms = given_up_at_ms(start_ms, true, |ms| ms / 1_600 * 1_600 * 125);
        assert!(at_ms >= start_ms + 10_000, "a write at {start_ms} ms: {at_ms} ms");
    }
}

#[test]
fn a_part_of_the_reply_is_progress_and_a_part_of_an_event_is_not() {
    for (is_reply, since) in [(true, SECOND), (false, Duration::ZERO)] {
        let (mut harness, number) = uploading();
        let xid = if is_reply { number as i32 } else { xid::NOTIFICATION };
        let mut input = BytesMut::from([500, xid].map(i32::to_be_bytes).as_flattened());
        harness.session.receive(&mut input, SECOND, &mut harness.recorder).unwrap();
        assert_eq!(harness.session.waiting_since(), Some(since));
    }
}

//! Answers pings out of order while a client's requests wait for a slow disk or a slow link. The
//! client would otherwise time out and reconnect. Clients recognize ping replies by their xid, in
//! any order.

use std::ops::Range;

use znodefs_wire::{OpCode, xid};

use super::ClientConnection;
use crate::shared::connection::{Outbox, Phase};

/// How long requests must have been pending before pings overtake them.
pub(super) const PENDING_MS: u64 = 500;

/// The time without a reply after which a connection counts as stalled rather than busy.
const SILENT_MS: u64 = 50;

/// The maximum bytes to read ahead in search of pings while the connection is throttled.
const LOOKAHEAD_MAX: usize = 16 << 10;

/// The header of a ping.
const PING: [i32; 2] = [xid::PING, OpCode::Ping as i32];

impl ClientConnection {
    fn is_stalled(&self, outbox: &Outbox) -> bool {
        let silent_at_ms =
            outbox.stats.last_op_code.map(|_| outbox.stats.last_reply_ms + SILENT_MS);
        let since_ms = self.overdue_at_ms.max(silent_at_ms.unwrap_or_default());
        !outbox.pending.is_empty()
            && !outbox.front_is_local()
            && outbox.phase == Phase::Established
            && !outbox.is_held()
            && outbox.has_room()
            && since_ms <= self.shared.clock.monotonic_ms()
    }

    /// Returns whether to read input although too many requests are pending.
    pub(super) fn reads_for_pings(&self, outbox: &Outbox) -> bool {
        !outbox.takes_requests() && self.input.len() < LOOKAHEAD_MAX && self.is_stalled(outbox)
    }

    /// Returns whether a request is arriving, and no earlier one waits for its reply.
    fn is_receiving(&self, outbox: &Outbox) -> bool {
        self.incomplete_length > 0 && outbox.pending.is_empty() && outbox.takes_requests()
    }

    /// Queues an unsolicited ping reply if a client has received nothing for a third of its session
    /// timeout, and returns whether it did. Its pings may wait after a long request, and the Java
    /// client pings only while it is idle.
    pub(in crate::net) fn keep_alive(&mut self) -> bool {
        let mut outbox = self.connection.outbox();
        if !self.is_stalled(&outbox) && !self.is_receiving(&outbox) {
            return false;
        }
        let (now_ms, zxid) = (self.shared.clock.monotonic_ms(), outbox.stats.last_zxid);
        let replied_at_ms = self.kept_alive_at_ms.max(outbox.stats.last_reply_ms);
        // The client takes a reply for a renewal of its session, so that must be recent.
        let is_due = replied_at_ms + outbox.timeout_ms / 3 < now_ms
            && now_ms <= self.connection.last_heard.get() + outbox.timeout_ms / 6;
        if is_due {
            self.kept_alive_at_ms = now_ms;
            outbox.put_reply(xid::PING, zxid, |_| Ok(()));
        }
        is_due
    }

    /// Takes the pings out of the unprocessed input of a stalled connection, and answers them.
    pub(super) fn answer_waiting_pings(&mut self) {
        let mut outbox = self.connection.outbox();
        if (self.input.is_empty() && self.batch.is_empty()) || !self.is_stalled(&outbox) {
            return;
        }
        self.connection.last_heard.set(self.shared.clock.monotonic_ms());
        let decoded = self.batch.len();
        self.batch.retain(|(header, _)| [header.xid, header.op_code] != PING);
        let (removed, length) = remove_pings(&mut self.input);
        self.note_received(removed, self.input.len() - length);
        self.input.truncate(length);
        // A newer zxid would claim that the client has the events of watches that are not set yet.
        let zxid = outbox.stats.last_zxid;
        for _ in 0..decoded - self.batch.len() + removed {
            self.kept_alive_at_ms = self.connection.last_heard.get();
            outbox.stats.received += 1;
            outbox.put_reply(xid::PING, zxid, |_| Ok(()));
        }
    }
}

/// Compacts `input` by removing its ping frames. Returns the number of pings and the new length.
fn remove_pings(input: &mut [u8]) -> (usize, usize) {
    let (mut pings, mut kept, mut start) = (0, 0, 0);
    while start < input.len() {
        let complete = frame_at(input, start);
        let is_ping = |frame: &Range<usize>| {
            input[start + 4..frame.end] == *PING.map(i32::to_be_bytes).as_flattened()
        };
        let is_kept = !complete.as_ref().is_some_and(is_ping);
        let frame = complete.unwrap_or(start..input.len());
        start = frame.end;
        if is_kept {
            input.copy_within(frame.clone(), kept);
            kept += frame.len();
        } else {
            pings += 1;
        }
    }
    (pings, kept)
}

/// Returns the frame that begins at `start`, if it is complete.
fn frame_at(input: &[u8], start: usize) -> Option<Range<usize>> {
    let (length, rest) = input[start..].split_first_chunk()?;
    let record = rest.get(..u32::from_be_bytes(*length) as usize)?;
    Some(start..start + 4 + record.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_frames_are_pings() {
        let ping: &[u8] = &[0, 0, 0, 8, 255, 255, 255, 254, 0, 0, 0, 11];
        let value = &[&[0, 0, 0, 12], ping].concat();
        for rest in [&[][..], &ping[..2], &ping[..11], &[255; 12]] {
            let mut input = [ping, value, ping, value, rest].concat();
            let (pings, length) = remove_pings(&mut input);
            assert_eq!((pings, &input[..length]), (2, &[value, value, rest].concat()[..]));
        }
    }
}

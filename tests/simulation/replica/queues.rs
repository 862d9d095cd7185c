//! The sending side of connections between members: the backlog that ships, the frames that the
//! connection's task has taken from it, and the socket's buffer. So a disconnect arrives after what
//! the socket has taken.

use std::collections::VecDeque;

use znodefs_server::harness::frame::HEADER_LENGTH;
use znodefs_server::harness::{Backlog, MemberEvent, NextMessage, PortEvent, SnapshotTransfer};

use super::mutation::Mutation;
use super::world::{Happening, World};
use crate::network::Wire;

/// The unsent bytes at which a connection is closed. The messages of a run are short.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// What a member has queued on a connection.
#[derive(Default)]
pub struct Outgoing {
    backlog: Backlog,
    /// The payloads that the connection's task is writing.
    writing: VecDeque<Vec<u8>>,
    transfer: Option<SnapshotTransfer>,
    /// Whether the task waits for the socket.
    is_waiting: bool,
    /// After a disconnect, when the rest is dropped, in microseconds.
    finish_by: Option<u64>,
}

impl Outgoing {
    /// Returns the next payload for the socket.
    fn next_payload(&mut self) -> Option<Vec<u8>> {
        if self.writing.is_empty() {
            let taken = std::mem::take(self.backlog.writable());
            let mut rest = &taken[..];
            while let Some((header, frames)) = rest.split_first_chunk::<HEADER_LENGTH>() {
                let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
                let payload;
                (payload, rest) = frames.split_at(length as usize);
                self.writing.push_back(payload.to_vec());
            }
        }
        self.writing.pop_front()
    }
}

impl World {
    /// Returns the queue of a connection that a member has open.
    fn outgoing(&mut self, node: usize, connection: u64) -> Option<&mut Outgoing> {
        self.network.side_of(connection as usize, node, self.nodes[node].incarnation)?;
        Some(self.nodes[node].process.as_mut()?.queues.entry(connection).or_default())
    }

    /// Sends a message between members.
    pub fn send(&mut self, node: usize, connection: u64, payload: &[u8]) {
        if let Some(queue) = self.outgoing(node, connection) {
            queue.backlog.push(payload, UNSENT_BYTES_MAX);
            self.write_queue(node, connection);
        }
    }

    /// Closes a connection as a member does.
    pub fn disconnect(&mut self, node: usize, connection: u64) {
        let (life, limit_us) = (self.life_of(node), Backlog::FINISH_LIMIT.as_micros() as u64);
        let drains = self.plan.mutation == Some(Mutation::NoLeases);
        let finish_by = self.agenda.now() + if drains { self.plan.recovery_us() } else { limit_us };
        let Some(queue) = self.outgoing(node, connection) else { return };
        queue.backlog.finish();
        queue.finish_by = Some(finish_by);
        if queue.is_waiting {
            self.agenda.schedule(finish_by, Happening::Writable { node, life, connection });
        }
        self.write_queue(node, connection);
    }

    /// Lets a connection's task continue.
    pub fn socket_is_writable(&mut self, node: usize, life: u32, connection: u64) {
        let queue = self.process(node, life).and_then(|it| it.queues.get_mut(&connection));
        if let Some(queue) = queue {
            queue.is_waiting = false;
            self.write_queue(node, connection);
        }
    }

    /// Writes as much as the socket takes, and closes a connection that has ended.
    fn write_queue(&mut self, node: usize, connection: u64) {
        let (number, life, now) = (connection as usize, self.life_of(node), self.agenda.now());
        let Some(side) = self.network.side_of(number, node, life) else { return };
        loop {
            let room_at = self.network.free_at(number, side.other());
            let room_at = room_at.saturating_sub(self.slow_links.socket_us);
            let Some(queue) = self.outgoing(node, connection) else { return };
            if let Some(reason) = queue.backlog.close_reason().map(str::to_owned) {
                self.end_queue(node, connection);
                let event = PortEvent::Disconnected { connection, reason };
                return self.tell(node, MemberEvent::Port(event));
            }
            let is_empty = queue.writing.is_empty() && queue.backlog.unsent_bytes() == 0;
            if queue.finish_by.is_some_and(|by| is_empty || by <= now) {
                self.counts.backlogs_dropped += u64::from(!is_empty);
                return self.end_queue(node, connection);
            }
            if now < room_at {
                if !std::mem::replace(&mut queue.is_waiting, true) {
                    let at = room_at.min(queue.finish_by.unwrap_or(u64::MAX));
                    self.agenda.schedule(at, Happening::Writable { node, life, connection });
                }
                return;
            }
            let Some(payload) = queue.next_payload() else { return };
            self.transmit(node, number, Wire::Message(payload));
        }
    }

    fn end_queue(&mut self, node: usize, connection: u64) {
        if let Some(process) = &mut self.nodes[node].process {
            process.queues.remove(&connection);
        }
        self.close(node, connection as usize);
    }

    /// Begins to send a snapshot to a learner.
    pub fn start_stream(&mut self, node: usize, transfer: SnapshotTransfer) {
        let (life, connection) = (self.life_of(node), transfer.connection().0);
        let transfer = transfer.with_block_length(self.plan.block_length);
        if let Some(queue) = self.outgoing(node, connection) {
            queue.backlog.start_stream();
            queue.transfer = Some(transfer);
            self.agenda.schedule_in(10, Happening::Stream { node, life, connection });
        }
    }

    /// Queues the next block of a snapshot.
    pub fn stream_steps(&mut self, node: usize, life: u32, connection: u64) {
        let queue = self.process(node, life).and_then(|it| it.queues.get_mut(&connection));
        let Some(Outgoing { backlog, transfer: Some(transfer), .. }) = queue else { return };
        let goes_on = match backlog.has_room_for_stream().then(|| transfer.next_message()) {
            None => true,
            Some(NextMessage::Message(payload)) => backlog.push_stream(&payload),
            Some(NextMessage::Complete) => {
                backlog.end_stream();
                false
            }
            Some(NextMessage::Failed) => {
                backlog.close("its snapshot could not be completed");
                false
            }
        };
        if goes_on {
            let delay = self.random.between(10, 3_000);
            self.agenda.schedule_in(delay, Happening::Stream { node, life, connection });
        }
        self.write_queue(node, connection);
        self.poke(node);
    }
}

//! Tracks which disk effects are pending and which are durable. Each disk effect has a ticket, and
//! the driver reports completed tickets. No I/O.
//!
//! The driver executes disk effects in the order of their tickets, so completing one completes all
//! preceding ones.

use std::collections::VecDeque;

use znodefs_wire::{Epoch, Zxid};

/// The sequence number of a disk effect. Effects become durable in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskTicket(pub u64);

/// The change of [`DurableFacts`] once a ticket is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueuedOperation {
    /// The log was extended to this zxid.
    Append(Zxid),
    /// The log was truncated to this zxid.
    Truncate(Zxid),
    /// A snapshot with this zxid replaced the tree and the log.
    Snapshot(Zxid),
    AcceptedEpoch(Epoch),
    CurrentEpoch(Epoch),
}

/// The durable state. Only completed tickets change it, and acknowledgements can be created only
/// from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DurableFacts {
    zxid: Zxid,
    accepted_epoch: Epoch,
    current_epoch: Epoch,
}

impl DurableFacts {
    /// Returns the zxid of the last durable log entry.
    pub(crate) fn zxid(&self) -> Zxid {
        self.zxid
    }

    pub(crate) fn accepted_epoch(&self) -> Epoch {
        self.accepted_epoch
    }

    pub(crate) fn current_epoch(&self) -> Epoch {
        self.current_epoch
    }
}

/// The pending tickets.
#[derive(Debug)]
pub(crate) struct DiskQueue {
    facts: DurableFacts,
    last: DiskTicket,
    done: DiskTicket,
    /// The incomplete disk operations, each with the bytes that it keeps in memory.
    pending: VecDeque<(DiskTicket, QueuedOperation, usize)>,
    pending_bytes: usize,
}

impl DiskQueue {
    /// Creates an empty queue after recovery.
    pub(crate) fn new(zxid: Zxid, accepted_epoch: Epoch, current_epoch: Epoch) -> DiskQueue {
        DiskQueue {
            facts: DurableFacts { zxid, accepted_epoch, current_epoch },
            last: DiskTicket(0),
            done: DiskTicket(0),
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    pub(crate) fn facts(&self) -> &DurableFacts {
        &self.facts
    }

    /// Discards all pending tickets after the disk was full.
    pub(crate) fn restart(&mut self, zxid: Zxid, accepted_epoch: Epoch, current_epoch: Epoch) {
        self.facts = DurableFacts { zxid, accepted_epoch, current_epoch };
        self.done = self.last;
        self.pending.clear();
        self.pending_bytes = 0;
    }

    pub(crate) fn submit(&mut self, operation: QueuedOperation) -> DiskTicket {
        self.submit_bytes(operation, 0)
    }

    pub(crate) fn submit_bytes(&mut self, operation: QueuedOperation, bytes: usize) -> DiskTicket {
        self.pending_bytes += bytes;
        self.last = DiskTicket(self.last.0 + 1);
        self.pending.push_back((self.last, operation, bytes));
        self.last
    }

    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Returns the last issued ticket.
    pub(crate) fn last(&self) -> DiskTicket {
        self.last
    }

    /// Returns whether any ticket is pending.
    pub(crate) fn is_busy(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether a ticket is durable.
    pub(crate) fn is_done(&self, ticket: DiskTicket) -> bool {
        ticket <= self.done
    }

    /// Marks `ticket` and all preceding ones as durable.
    ///
    /// # Panics
    ///
    /// If the ticket was never issued.
    pub(crate) fn complete(&mut self, ticket: DiskTicket) {
        assert!(ticket <= self.last, "{ticket:?} was never issued");
        self.done = self.done.max(ticket);
        while let Some((_, operation, bytes)) =
            self.pending.pop_front_if(|(next, ..)| *next <= ticket)
        {
            self.pending_bytes -= bytes;
            match operation {
                QueuedOperation::Append(zxid) => self.facts.zxid = zxid,
                QueuedOperation::Truncate(zxid) => self.facts.zxid = self.facts.zxid.min(zxid),
                QueuedOperation::Snapshot(zxid) => self.facts.zxid = zxid,
                QueuedOperation::AcceptedEpoch(epoch) => self.facts.accepted_epoch = epoch,
                QueuedOperation::CurrentEpoch(epoch) => self.facts.current_epoch = epoch,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zxid(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(Epoch(epoch), counter)
    }

    #[test]
    fn completing_a_ticket_completes_all_preceding_ones() {
        let mut queue = DiskQueue::new(Zxid::ZERO, Epoch(0), Epoch(0));
        let first = queue.submit(QueuedOperation::Append(zxid(1, 1)));
        let second = queue.submit(QueuedOperation::CurrentEpoch(Epoch(1)));
        let third = queue.submit(QueuedOperation::Append(zxid(1, 2)));
        queue.complete(second);
        assert!(queue.is_done(first) && queue.is_done(second) && !queue.is_done(third));
        assert_eq!(queue.facts().zxid(), zxid(1, 1));
        assert_eq!(queue.facts().current_epoch(), Epoch(1));
    }

    #[test]
    fn completing_an_append_does_not_complete_a_later_truncation() {
        let mut queue = DiskQueue::new(zxid(1, 3), Epoch(1), Epoch(1));
        let old = queue.submit(QueuedOperation::Append(zxid(1, 5)));
        let cut = queue.submit(QueuedOperation::Truncate(zxid(1, 3)));
        queue.submit(QueuedOperation::Append(zxid(2, 1)));
        queue.complete(old);
        assert_eq!(queue.facts().zxid(), zxid(1, 5), "not yet truncated");
        queue.complete(cut);
        assert_eq!(queue.facts().zxid(), zxid(1, 3));
    }
}

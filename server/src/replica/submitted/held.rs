//! Holds a connection's requests from its first unconfirmed `sync` onward, and tracks the messages
//! that ask the leader to confirm those syncs. No I/O.
//!
//! A request waits until the syncs before it are confirmed: a write could otherwise be applied
//! first, and a read between the two would see the write that it precedes. The message for a `sync`
//! waits for no request, so a pipeline of any length takes about as long as one `sync`.
//!
//! A message covers all syncs that have arrived since the previous message was sent. It never
//! covers a later `sync`, which must reflect later commits. Each answer is credited to the oldest
//! message. If it really belongs to a later one, it covers the oldest too.

use std::collections::VecDeque;

use znodefs_wire::OpCode;

use crate::shared::core_event::WriteRequest;

#[derive(Debug, Default)]
pub(in crate::replica) struct HeldRequests {
    requests: VecDeque<WriteRequest>,
    /// The number of syncs among them that are confirmed. These come first.
    confirmed: usize,
    /// The number of syncs of each unanswered message, oldest first.
    in_flight: VecDeque<usize>,
    /// The number of syncs without a message. These come last.
    unsent: usize,
}

impl HeldRequests {
    pub(in crate::replica) fn extend(&mut self, requests: Vec<WriteRequest>) {
        self.unsent += requests.iter().filter(|request| is_sync(request)).count();
        if self.requests.is_empty() {
            self.requests = requests.into();
        } else {
            self.requests.extend(requests);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether a `sync` has no message yet.
    pub(in crate::replica) fn has_unsent(&self) -> bool {
        self.unsent > 0
    }

    /// Assigns the unsent syncs to a new message, unless `in_flight_max` messages are unanswered.
    /// Returns whether the caller must send one.
    pub(in crate::replica) fn begin_message(&mut self, in_flight_max: usize) -> bool {
        let is_due = self.has_unsent() && self.in_flight.len() < in_flight_max;
        if is_due {
            self.in_flight.push_back(std::mem::take(&mut self.unsent));
        }
        is_due
    }

    /// Confirms the syncs of the oldest message.
    pub(super) fn confirm_oldest(&mut self) {
        self.confirmed += self.in_flight.pop_front().unwrap_or(0);
    }

    /// Confirms the syncs of all messages.
    pub(super) fn confirm_sent(&mut self) {
        self.confirmed += self.in_flight.drain(..).sum::<usize>();
    }

    /// Confirms all syncs, also those without a message.
    pub(in crate::replica) fn confirm_all(&mut self) {
        self.confirm_sent();
        self.confirmed += std::mem::take(&mut self.unsent);
    }

    /// Takes the requests before the first unconfirmed `sync`.
    pub(in crate::replica) fn take_ready(&mut self) -> VecDeque<WriteRequest> {
        let confirmed = std::mem::take(&mut self.confirmed);
        let mut syncs = self.requests.iter().enumerate().filter(|(_, request)| is_sync(request));
        match syncs.nth(confirmed) {
            Some((unconfirmed, _)) => self.requests.drain(..unconfirmed).collect(),
            None => std::mem::take(&mut self.requests),
        }
    }
}

fn is_sync(request: &WriteRequest) -> bool {
    request.op_code == OpCode::Sync
}

//! Withholds a connection's output while the member cannot vouch for its session. A client takes any
//! reply for a sign that its session lives, so a member must not answer while the leader lets the
//! session expire. No I/O.
//!
//! A session cannot expire until its timeout after the earlier of two times:
//!
//! | time | why |
//! |---|---|
//! | the leader has renewed it | the leader counts from there |
//! | a quorum has followed that leader | a successor begins later, and gives each session its full timeout |
//!
//! The connection's *lease* is the first two thirds of that span, which leaves its client a third to
//! move. The core thread learns both times (`ensemble::driver::leases`). The connection's task
//! compares them with the clock, so a lease also ends while the core thread is stuck.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::SharedState;
use super::connection::{Connection, ConnectionId, Outbox, Phase};

/// A monotonic time in milliseconds from which a lease runs. Only the core thread sets it.
#[derive(Debug)]
pub(crate) struct LeaseStart(AtomicU64);

impl LeaseStart {
    /// The value where no other member can end the session unnoticed.
    pub(crate) const UNLIMITED: u64 = u64::MAX;

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, at_ms: u64) {
        self.0.store(at_ms, Ordering::Relaxed);
    }
}

impl Default for LeaseStart {
    fn default() -> LeaseStart {
        LeaseStart(AtomicU64::new(LeaseStart::UNLIMITED))
    }
}

/// What the leases of all connections have in common.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// When a quorum last followed the leader. On a learner, not after its last answered report.
    pub quorum: LeaseStart,
    /// The connections with withheld output.
    waiting: Mutex<BTreeMap<ConnectionId, Arc<Connection>>>,
}

impl Leases {
    /// Returns when the lease of a connection ends, unless it is unlimited.
    pub(crate) fn end_ms(&self, connection: &Connection, outbox: &Outbox) -> Option<u64> {
        // A client that has sent nothing since the last renewal is not misled by this member.
        let renewed_ms = Some(connection.renewed.get())
            .filter(|renewed_ms| *renewed_ms <= connection.last_heard.get());
        let start_ms = self.quorum.get().min(renewed_ms.unwrap_or(LeaseStart::UNLIMITED));
        let applies = outbox.phase == Phase::Established && !outbox.read_only;
        (applies && start_ms != LeaseStart::UNLIMITED).then(|| start_ms + outbox.timeout_ms * 2 / 3)
    }

    /// Wakes the connections that wait, after a renewal.
    pub(crate) fn wake_waiting(&self) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.values().for_each(|connection| connection.wake());
    }

    /// Forgets a closed connection.
    pub(crate) fn forget(&self, connection: ConnectionId) {
        self.waiting.lock().remove(&connection);
    }
}

impl SharedState {
    /// Returns whether the lease of a connection has ended.
    fn withholds(&self, connection: &Connection, outbox: &Outbox) -> bool {
        let end_ms = self.leases.end_ms(connection, outbox);
        end_ms.is_some_and(|end_ms| end_ms <= self.clock.monotonic_ms())
    }

    /// Returns whether the output of a connection is withheld. The next renewal then wakes its task.
    pub(crate) fn awaits_renewal(&self, connection: &Arc<Connection>, outbox: &Outbox) -> bool {
        if outbox.buffer.is_empty() || !self.withholds(connection, outbox) {
            return false;
        }
        self.leases.waiting.lock().insert(connection.id, Arc::clone(connection));
        // The renewal may have come meanwhile.
        self.withholds(connection, outbox)
    }

    /// Like [`Connection::send`], but leaves withheld output to the connection's task.
    pub(crate) fn send_output(&self, connection: &Connection) {
        let withholds = self.withholds(connection, &connection.outbox());
        if withholds { connection.wake() } else { connection.send(&self.metrics) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_runs_from_the_quorum_and_from_the_renewal_of_a_client_that_has_spoken_since() {
        const NONE: u64 = LeaseStart::UNLIMITED;
        for (quorum, renewed, heard, end) in [
            (NONE, NONE, 500, None),
            (400, NONE, 500, Some(6_400)),
            (400, 100, 500, Some(6_100)),
            (400, 100, 50, Some(6_400)),
            (50, 100, 500, Some(6_050)),
            (NONE, 0, 500, Some(6_000)),
        ] {
            let peer = "127.0.0.1:1".parse().unwrap();
            let connection = Connection::new(ConnectionId(1), peer, 0, heard, Arc::default());
            let (leases, mut outbox) = (Leases::default(), connection.outbox());
            (outbox.phase, outbox.timeout_ms) = (Phase::Established, 9_000);
            leases.quorum.set(quorum);
            connection.renewed.set(renewed);
            assert_eq!(leases.end_ms(&connection, &outbox), end, "{quorum} {renewed} {heard}");
        }
    }
}

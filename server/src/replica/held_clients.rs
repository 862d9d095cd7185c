//! Keeps client connections open while the replica has no leader (`quorum.holdClients`).
//!
//! Such a *held* connection reads no requests and sends nothing. Its replies and events collect in
//! its outbox while the replica catches up, and are lost if it is closed. When the replica serves
//! again, it renews the held sessions and waits for a `sync`. By then it has applied every
//! forwarded write that will ever commit. It has also applied every [move](super::sessions::moves)
//! or end of these sessions, which closes their connections. The writes that are still pending were
//! lost with the old leader, and are retried.
//!
//! A held client is disconnected instead:
//!
//! - after `quorum.holdClients`, or a third of its session timeout, so that it can try another
//!   member;
//! - if the replica needs a snapshot or has missed an epoch, and so cannot derive the events;
//! - if its session may have moved unnoticed, as under a leader that does not log moves;
//! - if a full or slow disk keeps the replica from serving soon.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::{info, warn};
use znodefs_core::zab;

use super::role_state::touch;
use super::{Effects, Replica};
use crate::shared::connection::{Connection, ConnectionId, Phase};

#[derive(Debug)]
struct HeldClient {
    connection: Arc<Connection>,
    /// The monotonic time in milliseconds at which it is disconnected.
    until_ms: u64,
}

/// The connections that wait for a leader. Some may have been closed since.
#[derive(Debug, Default)]
pub(super) struct HeldClients {
    clients: BTreeMap<ConnectionId, HeldClient>,
    /// The earliest of their deadlines.
    due_ms: Option<u64>,
    /// The token of the `sync` with the new leader after which these connections are served again.
    pub confirmation: Option<zab::SyncToken>,
}

impl HeldClients {
    pub(super) fn contains(&self, connection: ConnectionId) -> bool {
        self.clients.contains_key(&connection)
    }

    pub(super) fn next_due_ms(&self) -> u64 {
        self.due_ms.unwrap_or(u64::MAX)
    }
}

/// Returns when to disconnect a client that waits for a leader, so that it can reach another
/// replica before its session expires.
///
/// A quorum may have continued without this replica since `last_contact_ms`. An idle client had
/// then used up to a third of its session timeout. The wait takes the second third, and leaves the
/// last for reconnecting.
fn hold_deadline_ms(timeout_ms: u64, last_contact_ms: u64, last_heard_ms: u64) -> u64 {
    (last_contact_ms + timeout_ms / 3).min(last_heard_ms + timeout_ms * 2 / 3)
}

impl Replica {
    /// Like [`stop_serving`](Self::stop_serving), but holds the connections that can continue under
    /// the next leader. The caller closes the others.
    pub(crate) fn pause_serving(&mut self, last_contact_ms: u64, effects: &mut Effects) {
        let limit_ms = self.now.monotonic_ms + self.config.hold_clients_ms;
        for connection in self.by_session.values() {
            let mut outbox = connection.outbox();
            if outbox.phase != Phase::Established
                || !self.role_state.submitted.can_continue(connection.id)
            {
                continue;
            }
            outbox.hold();
            let last_heard_ms = connection.last_heard.get();
            let until_ms = hold_deadline_ms(outbox.timeout_ms, last_contact_ms, last_heard_ms);
            let held =
                HeldClient { connection: Arc::clone(connection), until_ms: until_ms.min(limit_ms) };
            // A client that still waits from the previous election gets no more time.
            self.held.clients.entry(connection.id).or_insert(held);
        }
        self.held.confirmation = None;
        self.leave_role(effects);
        self.disconnect_overdue_clients();
    }

    /// Asks the leader to confirm the held sessions, after [`start_serving`](Self::start_serving).
    pub(crate) fn confirm_held_clients(&mut self, effects: &mut Effects) {
        if self.leads_without_clients() {
            self.disconnect_held_clients("the leader serves no clients (leaderServes=no)");
        }
        if self.held.clients.is_empty() {
            return;
        }
        for HeldClient { connection, .. } in self.held.clients.values() {
            let session_id = connection.outbox().session_id;
            if !connection.outbox().is_held() || self.local.open.contains(session_id) {
                continue;
            }
            if self.makes_transactions() {
                connection.last_heard.set(self.now.monotonic_ms);
            } else {
                touch(session_id, connection, effects);
            }
        }
        let token = self.role_state.submitted.next_token();
        self.held.confirmation = Some(token);
        effects.zab.push(zab::Event::Sync { token });
    }

    /// Resumes the connections that were kept open during an election, once the `sync` with the new
    /// leader has completed.
    pub(super) fn release_held_clients(&mut self, effects: &mut Effects) {
        self.disconnect_overdue_clients();
        self.close_barred_connections();
        let (mut clients, mut resent) = (0, 0);
        for HeldClient { connection, .. } in std::mem::take(&mut self.held).clients.into_values() {
            if !self.still_waits(&connection) {
                self.give_up(&connection);
                continue;
            }
            connection.outbox().release();
            connection.wake();
            clients += 1;
            resent += self.continue_requests(&connection, effects);
        }
        info!(clients, resent, "kept the connections of clients");
    }

    /// Returns whether the client of a held connection still expects its replies there. This checks
    /// the socket too: a client that has left a local session opens a new one, so the log shows no
    /// session move.
    fn still_waits(&self, connection: &Connection) -> bool {
        let outbox = connection.outbox();
        // If the move was lost, the session's previous connection may be resumed too.
        let has_lost_move = self.role_state.submitted.is_moving(connection.id);
        outbox.is_held() && !outbox.is_abandoned() && !has_lost_move
    }

    /// Sends the pending requests of a connection to the new leader. Returns how many of them the
    /// previous one had lost.
    fn continue_requests(&mut self, connection: &Arc<Connection>, effects: &mut Effects) -> usize {
        let lost = self.role_state.submitted.continue_after_sync(connection.id);
        let session_id = connection.outbox().session_id;
        let is_local = self.local.open.contains(session_id);
        let database = Arc::clone(&self.database);
        for request in &lost {
            let tree = database.tree.read();
            self.send_write(&tree, connection, session_id, is_local, request, effects);
        }
        self.process_held(connection.id, effects);
        lost.len()
    }

    /// Closes all held connections.
    pub(crate) fn disconnect_held_clients(&mut self, reason: &str) {
        if !self.held.clients.is_empty() {
            self.disconnect_clients_due(u64::MAX, reason);
        }
    }

    /// Closes the held connections whose time is up, and notes when the next one is.
    pub(super) fn disconnect_overdue_clients(&mut self) {
        let reason = "no leader in time (quorum.holdClients, or a third of the session timeout)";
        self.disconnect_clients_due(self.now.monotonic_ms, reason);
    }

    fn disconnect_clients_due(&mut self, by_ms: u64, reason: &str) {
        let due = self.held.clients.extract_if(.., |_, held| held.until_ms <= by_ms);
        let due: Vec<_> = due.map(|(_, held)| held.connection).collect();
        self.held.due_ms = self.held.clients.values().map(|held| held.until_ms).min();
        let clients = due.iter().filter(|connection| connection.outbox().is_held()).count();
        if clients > 0 {
            warn!(clients, %reason, "disconnected waiting clients");
        }
        for connection in &due {
            self.give_up(connection);
        }
    }

    /// Closes a held connection. The outcome of its pending requests is unknown.
    fn give_up(&mut self, connection: &Connection) {
        connection.close();
        self.by_connection.remove(&connection.id);
        let session_id = connection.outbox().session_id;
        if self.by_session.get(&session_id).is_some_and(|current| current.id == connection.id) {
            self.by_session.remove(&session_id);
        }
        if let Some(audit) = &mut self.audit {
            audit.abandon_connection(connection.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_the_timeout_remains_after_the_wait() {
        assert_eq!(hold_deadline_ms(9_000, 20_000, 19_000), 23_000);
        assert_eq!(hold_deadline_ms(9_000, 20_000, 15_000), 21_000, "a client that pings late");
    }
}

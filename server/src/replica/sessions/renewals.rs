//! The replica's part in [leases](crate::shared::lease): passes the list of its clients to the
//! lease state machine (`ensemble::leases`), and renews sessions on the leader.

use std::sync::Arc;

use hashbrown::HashMap;
use znodefs_core::session_tracker::SessionTracker;
use znodefs_wire::SessionId;

use crate::replica::Replica;
use crate::shared::connection::{Connection, Phase};
use crate::shared::lease::LeaseStart;

/// The clients of a member.
#[derive(Clone, Copy)]
pub(crate) struct Clients<'a> {
    pub connections: &'a HashMap<SessionId, Arc<Connection>>,
    /// The sessions that only this member knows.
    pub local: &'a SessionTracker,
}

impl Replica {
    /// Begins the leases under a new leader, to which a learner `reports`. Connections
    /// that were held send nothing before the leader has renewed their sessions.
    pub(crate) fn begin_leases(&mut self, reports: bool) {
        self.role_state.reports = reports;
        self.by_session.values().for_each(|connection| self.begin_lease(connection));
    }

    /// Begins the lease of a connection, before the leader is asked about its session.
    pub(in crate::replica) fn begin_lease(&self, connection: &Connection) {
        connection.begin_lease(self.role_state.reports, self.now.monotonic_ms);
    }

    /// Keeps a session alive until its client has the reply to its connect request, which may wait
    /// for a full link. The client cannot ping before.
    pub(super) fn renew_while_connecting(
        &mut self,
        connection: &Arc<Connection>,
        session_id: SessionId,
        timeout_ms: u64,
    ) {
        if self.config.is_member() && !self.refuses_writes() {
            self.role_state.connecting.push((
                Arc::clone(connection),
                session_id,
                timeout_ms as i32,
            ));
        }
    }

    /// Returns the sessions whose clients wait for that reply, with their timeouts.
    pub(crate) fn connecting_sessions(&mut self) -> Vec<(SessionId, i32)> {
        let connecting = &mut self.role_state.connecting;
        connecting.retain(|(connection, ..)| connection.outbox().phase == Phase::Connecting);
        connecting.iter().map(|(_, session_id, timeout_ms)| (*session_id, *timeout_ms)).collect()
    }

    pub(crate) fn clients(&self) -> Clients<'_> {
        Clients { connections: &self.by_session, local: &self.local.open }
    }

    /// Leader: renews the sessions of a report. Returns those that are not open, in ascending order.
    pub(crate) fn renew_sessions(&mut self, sessions: &[(SessionId, i32)]) -> Vec<SessionId> {
        self.sessions_touched(sessions);
        let all = sessions.iter().map(|(session_id, _)| *session_id);
        let mut ended: Vec<SessionId> = all.filter(|id| !self.sessions.is_open(*id)).collect();
        ended.sort_unstable();
        ended
    }

    /// Leader: ends the lease of a session if it has expired. Its end may take long to commit.
    pub(super) fn end_lease_if_expired(&self, session_id: SessionId) {
        let is_closing = self.sessions.contains(session_id) && !self.sessions.is_open(session_id);
        if let Some(connection) = self.by_session.get(&session_id).filter(|_| is_closing) {
            connection.renewed.set(LeaseStart::Unconfirmed);
        }
    }
}

//! Tracks which sessions the leader has renewed, from which their [leases](crate::shared::lease) run.
//!
//! A learner names a session in each report from the first one after its client was heard, until the
//! leader has answered one of them. So reports may be lost, repeated or reordered.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;
use znodefs::SessionId;

use crate::replica::Replica;
use crate::shared::connection::{Connection, ConnectionId, Phase};
use crate::shared::lease::{LeaseStart, Leases};

/// A connection whose client was heard after the last renewal of its session.
#[derive(Debug)]
struct Unrenewed {
    connection: Arc<Connection>,
    session_id: SessionId,
    timeout_ms: i32,
    /// The monotonic time in milliseconds of the first report that names it.
    first_report_ms: u64,
}

/// The sessions in a learner's reports.
#[derive(Debug, Default)]
pub(in crate::replica) struct Reported(BTreeMap<ConnectionId, Unrenewed>);

impl Replica {
    /// Begins the leases under a new leader, which either answers reports or needs none. Connections
    /// that were held send nothing before the leader has renewed their sessions.
    pub(crate) fn begin_leases(&mut self, reports: bool) {
        self.role_state.reported = reports.then(Reported::default);
        self.by_session.values().for_each(|connection| self.begin_lease(connection));
    }

    /// Begins the lease of a connection, before the leader is asked about its session.
    pub(in crate::replica) fn begin_lease(&self, connection: &Connection) {
        connection.renewed.set(match self.role_state.reported {
            Some(_) => LeaseStart::at(self.now.monotonic_ms),
            None => LeaseStart::Unlimited,
        });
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

    /// Learner: returns the sessions for a report that is sent now, with their timeouts.
    pub(crate) fn sessions_to_report(&mut self) -> Vec<(SessionId, i32)> {
        let now_ms = self.now.monotonic_ms;
        let Some(reported) = &mut self.role_state.reported else { return Vec::new() };
        for (session_id, connection) in &self.by_session {
            if self.local.open.contains(*session_id) {
                connection.renewed.set(LeaseStart::at(now_ms));
            } else if connection.outdated_renewal().is_some() {
                reported.0.entry(connection.id).or_insert_with(|| Unrenewed {
                    connection: Arc::clone(connection),
                    session_id: *session_id,
                    timeout_ms: connection.outbox().timeout_ms as i32,
                    first_report_ms: now_ms,
                });
            }
        }
        reported.0.values().map(|one| (one.session_id, one.timeout_ms)).collect()
    }

    /// Leader: renews the sessions of a report. Returns those that are not open, in ascending order.
    pub(crate) fn renew_sessions(&mut self, sessions: &[(SessionId, i32)]) -> Vec<SessionId> {
        self.sessions_touched(sessions);
        let all = sessions.iter().map(|(session_id, _)| *session_id);
        let mut ended: Vec<SessionId> = all.filter(|id| !self.sessions.is_open(*id)).collect();
        ended.sort_unstable();
        ended
    }

    /// Learner: handles the answer to the report of `report_ms`.
    pub(crate) fn sessions_renewed(&mut self, report_ms: u64, ended: &[SessionId]) {
        let Some(reported) = &mut self.role_state.reported else { return };
        reported.0.retain(|_, one| {
            if report_ms < one.first_report_ms {
                return true;
            }
            if ended.binary_search(&one.session_id).is_ok() {
                return false;
            }
            let Connection { renewed, last_heard, .. } = &*one.connection;
            renewed.set(LeaseStart::at(report_ms).max(renewed.get()));
            report_ms <= last_heard.get()
        });
    }

    /// Leader: ends the lease of a session if it has expired. Its end may take long to commit.
    pub(super) fn end_lease_if_expired(&self, session_id: SessionId) {
        let is_closing = self.sessions.contains(session_id) && !self.sessions.is_open(session_id);
        if let Some(connection) = self.by_session.get(&session_id).filter(|_| is_closing) {
            connection.renewed.set(LeaseStart::Unconfirmed);
        }
    }

    /// Disconnects the clients whose lease has ended and will not be renewed soon, since nothing was
    /// confirmed for a third of their timeout. They have time to move to another member.
    pub(crate) fn disconnect_unconfirmed_clients(&self, leases: &Leases, serving_ms: u64) {
        let now_ms = self.now.monotonic_ms;
        let unconfirmed_ms = leases.quorum.get().age_ms(now_ms).min(serving_ms);
        if unconfirmed_ms < self.config.session_timeout_min.as_millis() as u64 / 3 {
            return;
        }
        let mut clients = 0;
        for connection in self.by_session.values() {
            let outbox = connection.outbox();
            let is_due = outbox.timeout_ms / 3 <= unconfirmed_ms
                && connection.has_lease_ended(&outbox, leases.quorum.get(), || now_ms);
            drop(outbox);
            if is_due {
                connection.close();
                clients += 1;
            }
        }
        if clients > 0 {
            warn!(
                clients,
                unconfirmed_ms,
                "disconnected clients: the leader and its quorum do not confirm their sessions"
            );
        }
    }
}

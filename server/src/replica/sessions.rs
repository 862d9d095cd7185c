//! Creating, resuming, expiring and closing sessions.

pub(super) mod moves;
pub(super) mod renewals;
mod syncs;

use std::sync::Arc;

use tracing::{debug, info, warn};
use znodefs_core::session_id::{ImportedSessions, zookeeper_password};
use znodefs_core::session_tracker::SessionTracker;
use znodefs_wire::role::ORIGIN_PATH;
use znodefs_wire::{ConnectRequest, ConnectResponse, Encode, SessionId, Zxid};

use super::role_state::{ConnectAnswer, ServingRole};
use super::submitted::{NewClient, WaitingClient};
use super::{Effects, Replica};
use crate::shared::connection::{Connection, Outbox, Phase};
use crate::shared::metrics::Limit;

/// If the check for expired sessions is later than this, the process was suspended and may have
/// missed pings.
const STALL_TICKS: u64 = 1;

/// Limits the expired sessions closed in one turn of the core, by the total length of their lists
/// of ephemeral znodes (about ten thousand znodes). A session is never split across turns.
const DELETED_AT_ONCE_MAX: usize = 1 << 20;

/// The reason for rejecting a session with a valid password.
pub(super) const NO_SESSION: &str = "session expired or unknown";

impl Replica {
    /// Handles a ConnectRequest. The old connection of a session is closed only after all other
    /// checks, including the password.
    pub(super) fn connect(
        &mut self,
        connection: Arc<Connection>,
        request: &ConnectRequest,
        effects: &mut Effects,
    ) {
        self.metrics.connection_requests.add(1);
        if request.session_id != SessionId(0) {
            self.metrics.connections_revalidated.add(1);
        }
        if !self.may_serve(&connection) {
            debug!(client = %connection.peer, "closed connection: not serving clients");
            connection.close();
            return;
        }
        if self.leads_without_clients() {
            info!(client = %connection.peer, "closed connection: the leader serves no clients (leaderServes=no)");
            connection.close();
            return;
        }
        let seen = request.last_zxid_seen;
        if !self.may_follow(seen) {
            info!(
                client = %connection.peer,
                last_seen = %seen,
                last_applied = %self.last_applied(),
                "closed connection: client has seen later transactions, another replica may serve it"
            );
            connection.close();
            return;
        }
        if self.is_of_other_tree(seen) {
            warn!(
                client = %connection.peer,
                last_seen = %seen,
                "rejected a client that has seen another tree: restore the backup ('znode ensemble \
                 join --restore'), or restart the client"
            );
            let mut outbox = connection.outbox();
            put_connect_response(&mut outbox, &ConnectResponse::unrelated_tree(request.read_only));
            outbox.close();
            drop(outbox);
            effects.wake.push(connection);
            return;
        }
        if self.is_read_only() && request.read_only != Some(true) {
            debug!(client = %connection.peer, "closed connection: read-only mode, but the client requires writes");
            connection.close();
            return;
        }
        let min = self.config.session_timeout_min.as_millis() as i64;
        let max = self.config.session_timeout_max.as_millis() as i64;
        let timeout_ms = i64::from(request.timeout_ms).clamp(min, max.max(min)) as u64;
        self.begin_lease(&connection);
        if self.is_read_only() {
            self.connect_read_only(connection, timeout_ms, request, effects);
        } else if request.session_id == SessionId(0) {
            self.open_session(connection, timeout_ms, request.read_only, effects);
        } else {
            self.reattach(connection, timeout_ms, request, effects);
        }
    }

    /// Returns whether this replica is a leader that accepts no clients (`leaderServes=no`).
    pub(super) fn leads_without_clients(&self) -> bool {
        !self.config.leader_serves && self.config.is_member() && self.makes_transactions()
    }

    /// Returns whether a client that has seen transaction `seen` can be served without going back
    /// in time.
    ///
    /// A replica that serves clients has applied all committed transactions of earlier epochs. If a
    /// client has seen later ones of these epochs, they are lost, and rejecting the client would
    /// not restore them.
    fn may_follow(&self, seen: Zxid) -> bool {
        seen <= self.last_applied() || (!self.is_read_only() && seen <= Zxid::new(self.epoch, 0))
    }

    /// Returns whether a client's last zxid predates the creation of this tree. The client then
    /// comes from a lost ensemble, and would take all its files for deleted. The zxids are
    /// comparable because epochs are derived from the clock.
    fn is_of_other_tree(&self, seen: Zxid) -> bool {
        if seen <= Zxid::ZERO || !self.config.authentication.has_roles() {
            return false;
        }
        let tree = self.database.tree.read();
        match tree.node(ORIGIN_PATH) {
            Some(origin) => seen < origin.stat().czxid,
            None => tree.last_applied() == Zxid::ZERO,
        }
    }

    fn open_session(
        &mut self,
        connection: Arc<Connection>,
        timeout_ms: u64,
        read_only: Option<bool>,
        effects: &mut Effects,
    ) {
        if self.config.local_sessions {
            return self.open_local_session(&connection, timeout_ms, read_only, effects);
        }
        if self.refuses_writes() {
            debug!(client = %connection.peer, "closed connection: cannot create a session, disk full");
            connection.close();
            return;
        }
        if connection.outbox().wants_local_session {
            // The `sync` replaces the transaction of a session: the client then sees all earlier
            // writes, and a replica that is cut off lets it go on to another.
            let answer = ConnectAnswer::OpenLocal { timeout_ms };
            return self.answer_after_sync(connection, read_only, answer, effects);
        }
        let Some(session_id) = self.admit_session(&connection) else { return };
        self.renew_while_connecting(&connection, session_id, timeout_ms);
        let (database, id) = (Arc::clone(&self.database), connection.id);
        let waiting =
            WaitingClient::ForSession(NewClient { connection, session_id, timeout_ms, read_only });
        self.submit_session(&database.tree.read(), id, session_id, timeout_ms, waiting, effects);
    }

    /// Returns the id for a new session of a client. Closes its connection if its address has too many.
    pub(super) fn admit_session(&mut self, connection: &Connection) -> Option<SessionId> {
        let address = connection.source();
        let max = self.config.limits.sessions_per_address;
        if max != 0 && self.session_addresses.count(&address) >= max {
            self.metrics.add_limited(Limit::Sessions);
            warn!(
                client = %connection.peer,
                max,
                "closed connection: too many open sessions from this address (maxSessionsPerAddress)"
            );
            connection.close();
            return None;
        }
        let session_id = self.new_session_id();
        self.session_addresses.add(session_id, address);
        Some(session_id)
    }

    /// Returns an id that no open session has.
    pub(super) fn new_session_id(&mut self) -> SessionId {
        let tree = self.database.tree.read();
        loop {
            // The clock may have been set back since an existing session was created.
            let session_id = self.session_ids.allocate();
            let is_used = tree.session_timeout_ms(session_id).is_some()
                || self.sessions.contains(session_id)
                || self.local.contains(session_id);
            if !is_used {
                return session_id;
            }
        }
    }

    /// Verifies the password of a session of the ensemble.
    pub(super) fn knows_password(&self, session_id: SessionId, password: Option<&[u8]>) -> bool {
        let is_imported =
            |imported: &ImportedSessions| imported.verify(session_id, password, self.now.wall_ms);
        self.password_key.verify(session_id, password)
            || self.imported_sessions.as_ref().is_some_and(is_imported)
            || self.config.zookeeper_passwords && password == Some(&*zookeeper_password(session_id))
    }

    fn reattach(
        &mut self,
        connection: Arc<Connection>,
        timeout_ms: u64,
        request: &ConnectRequest,
        effects: &mut Effects,
    ) {
        let session_id = request.session_id;
        let known = self.knows_password(session_id, request.password.as_deref());
        let read_only = request.read_only;
        if known
            && self.attach_local_session(&connection, session_id, timeout_ms, read_only, effects)
        {
            return;
        }
        if known {
            self.renew_while_connecting(&connection, session_id, timeout_ms);
        }
        if known && self.role_state.logs_moves {
            let client = NewClient { connection, session_id, timeout_ms, read_only };
            return self.request_move(client, effects);
        }
        if known && !self.tracks_sessions() {
            self.ask_to_reattach(connection, timeout_ms, request, effects);
            return;
        }
        let owner = self.owner();
        let attached = known && {
            let last_heard = connection.last_heard.clone();
            last_heard.set(self.now.monotonic_ms);
            let tree = self.database.tree.read();
            self.processor.set_session_owner(&tree, session_id, owner)
                && self.sessions.attach(session_id, last_heard, timeout_ms)
        };
        if attached {
            debug!(client = %connection.peer, session = %session_id, "client resumed its session");
            self.establish(&connection, session_id, timeout_ms, request.read_only, effects);
            return;
        }
        if known {
            return self.reject_when_confirmed(connection, session_id, request.read_only, effects);
        }
        let reason = "wrong session password";
        self.reject_session(connection, session_id, request.read_only, reason, effects);
    }

    /// Reports to a client that its session is invalid.
    pub(super) fn reject_session(
        &self,
        connection: Arc<Connection>,
        session_id: SessionId,
        read_only: Option<bool>,
        reason: &str,
        effects: &mut Effects,
    ) {
        info!(client = %connection.peer, session = %session_id, %reason, "rejected session");
        // The flag in the reply is the mode of this replica, not that of the client.
        let read_only = read_only.map(|_| self.is_read_only());
        let mut outbox = connection.outbox();
        put_connect_response(&mut outbox, &ConnectResponse::invalid_session(read_only));
        outbox.close();
        drop(outbox);
        effects.wake.push(connection);
    }

    /// Attaches a session to a connection and sends the ConnectResponse.
    pub(super) fn establish(
        &mut self,
        connection: &Arc<Connection>,
        session_id: SessionId,
        timeout_ms: u64,
        read_only: Option<bool>,
        effects: &mut Effects,
    ) {
        let former = self.by_session.insert(session_id, Arc::clone(connection));
        if let Some(former) = former.filter(|former| former.id != connection.id) {
            info!(client = %former.peer, session = %session_id, "closed connection: session moved to another connection");
            // Ignores its pending requests (ZOOKEEPER-710).
            self.by_connection.remove(&former.id);
            former.close();
        }
        self.by_connection.insert(connection.id, Arc::clone(connection));
        self.note_key(session_id, connection);
        self.end_lease_if_expired(session_id);
        let is_read_only = self.is_read_only();
        let mut outbox = connection.outbox();
        if outbox.phase != Phase::Connecting {
            // The client has already disconnected, and its event follows.
            return;
        }
        outbox.phase = Phase::Established;
        outbox.session_id = session_id;
        outbox.timeout_ms = timeout_ms;
        outbox.read_only = is_read_only;
        let password = if is_read_only {
            self.password_key.local_password(session_id)
        } else if self.config.zookeeper_passwords {
            zookeeper_password(session_id)
        } else {
            self.password_key.password(session_id)
        };
        let response = ConnectResponse {
            protocol_version: 0,
            timeout_ms: timeout_ms as i32,
            session_id,
            password,
            read_only: read_only.map(|_| is_read_only),
        };
        put_connect_response(&mut outbox, &response);
        if outbox.queue_wake() {
            effects.wake.push(Arc::clone(connection));
        }
    }

    /// Leader: tracks a new session of the ensemble, whose client is connected to this replica.
    pub(super) fn track_session(
        &mut self,
        session_id: SessionId,
        timeout_ms: u64,
        connection: &Connection,
    ) {
        if self.makes_transactions() {
            self.sessions.add(session_id, timeout_ms, self.now.monotonic_ms);
            self.sessions.attach(session_id, connection.last_heard.clone(), timeout_ms);
        }
    }

    /// Handles a closed connection. Its session remains open until it expires.
    pub(super) fn disconnected(&mut self, connection: &Arc<Connection>, effects: &mut Effects) {
        self.by_connection.remove(&connection.id);
        self.digests.remove(connection.id);
        let session_id = connection.outbox().session_id;
        self.forget_disconnected(connection, session_id, effects);
        if self.by_session.get(&session_id).is_some_and(|current| current.id == connection.id) {
            self.by_session.remove(&session_id);
        }
    }

    /// Returns the sessions that only this replica knows, while it serves clients.
    pub(super) fn local_sessions(&self) -> Option<&SessionTracker> {
        match self.role_state.role {
            ServingRole::NotServing => None,
            ServingRole::ReadOnly => Some(&self.sessions),
            _ => Some(&self.local.open),
        }
    }

    /// Extends all sessions by a time in which this replica did not run.
    pub fn extend_sessions(&mut self, by_ms: u64, now_ms: u64) {
        self.sessions.extend_all(by_ms, now_ms);
        self.local.open.extend_all(by_ms, now_ms);
    }

    /// Closes expired local sessions.
    pub(super) fn expire_local_sessions(&mut self, effects: &mut Effects) {
        let (now_ms, tick_ms) = (self.now.monotonic_ms, self.config.tick.as_millis() as u64);
        let sessions = match self.role_state.role {
            ServingRole::NotServing => return,
            ServingRole::ReadOnly => &mut self.sessions,
            _ => &mut self.local.open,
        };
        find_expired(sessions, now_ms, tick_ms);
        let expired: Vec<SessionId> = std::iter::from_fn(|| sessions.next_expired()).collect();
        for session_id in expired {
            info!(session = %session_id, "local session expired");
            self.session_closed(session_id, effects);
        }
    }

    /// Proposes to close expired sessions. Leaves some for the next call if they own many ephemeral
    /// znodes, because clients and other replicas have to wait.
    pub(super) fn expire_sessions(&mut self, effects: &mut Effects) {
        let tick_ms = self.config.tick.as_millis() as u64;
        find_expired(&mut self.sessions, self.now.monotonic_ms, tick_ms);
        if !self.sessions.has_expired() {
            return;
        }
        let database = Arc::clone(&self.database);
        let tree = database.tree.read();
        let mut deleted = 0;
        while deleted < DELETED_AT_ONCE_MAX
            && let Some(session_id) = self.sessions.next_expired()
        {
            info!(session = %session_id, "session expired");
            self.end_lease_if_expired(session_id);
            deleted += 100 + tree.ephemerals_length(session_id);
            let wall_ms = self.now.wall_ms;
            let prepared = self.prepare(|processor| {
                processor.prepare_close_session(&tree, session_id, 0, wall_ms)
            });
            if let Some(txn) = prepared {
                self.propose(txn, effects);
            }
        }
    }

    /// Closes the connection of an ended session after sending all replies.
    pub(super) fn session_closed(&mut self, session_id: SessionId, effects: &mut Effects) {
        self.sessions.remove(session_id);
        self.local.remove(session_id);
        self.session_addresses.remove(session_id);
        self.database.keys.lock().remove(&session_id);
        self.role_state.identities.remove(session_id);
        if let Some(connection) = self.by_session.remove(&session_id) {
            connection.outbox().close();
            effects.wake.push(connection);
        }
    }
}

fn find_expired(sessions: &mut SessionTracker, now_ms: u64, tick_ms: u64) {
    let late_ms = now_ms.saturating_sub(sessions.next_due_ms().unwrap_or(now_ms));
    if late_ms > STALL_TICKS * tick_ms {
        warn!(late_ms, "process was suspended or overloaded: renewed all sessions");
        sessions.restart_all(now_ms);
    }
    sessions.expire(now_ms);
}

fn put_connect_response(outbox: &mut Outbox, response: &ConnectResponse) {
    outbox.put_frame(|out| response.encode(out));
}

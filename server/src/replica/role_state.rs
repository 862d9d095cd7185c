//! The part of a replica that depends on its role in the ensemble: forwarding writes to the leader,
//! and moving sessions between replicas.
//!
//! Each write is queued for its connection and sent to the request processor of the leader, which
//! may be this replica. It is answered when its transaction is delivered here. Only the leader
//! prepares transactions and expires sessions. A replica that loses its leader discards all
//! pending requests, except those of [held clients](super::held_clients).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use tracing::{debug, info, warn};
use znodefs_core::request_processor::{EnsembleView, PendingRequest, SessionOwner};
use znodefs_core::rights::Rights;
use znodefs_core::session_id::PasswordKey;
use znodefs_core::session_tracker::SessionTracker;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_core::{codec, zab};
use znodefs_wire::{
    ConnectRequest, Decoder, Epoch, ErrorCode, OpCode, Request, SessionId, WireError, Zxid,
};

use super::forwarded_request::{ForwardedIdentities, ForwardedRequest};
use super::requests::expiry::Expiry;
use super::sessions::NO_SESSION;
use super::sessions::moves::MOVE;
use super::submitted::{Origin, ReadyReply, Submission, SubmittedRequests, SyncFor, WaitingClient};
use super::{Effects, Replica};
use crate::error::FatalError;
use crate::shared::connection::{Connection, ConnectionId, Phase};
use crate::shared::core_event::WriteRequest;

/// The current role of this replica in its ensemble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ServingRole {
    /// Looking for a leader or synchronizing, without serving clients.
    #[default]
    NotServing,
    /// Preparing the transactions of the ensemble.
    Leading,
    /// Forwarding writes to the leader.
    Learning,
    /// Serving reads without a quorum, in local sessions.
    ReadOnly,
    /// Serving reads and rejecting writes, because the disk of the only voter is full. Clients keep
    /// their sessions.
    DiskFull,
}

/// A client with an existing session that the leader has not confirmed yet.
#[derive(Debug)]
struct Reattaching {
    connection: Arc<Connection>,
    timeout_ms: u64,
    read_only: Option<bool>,
}

/// The state that depends on the role.
#[derive(Debug, Default)]
pub(super) struct RoleState {
    pub role: ServingRole,
    /// Whether sessions [move by transactions](super::sessions::moves) under this leader.
    pub logs_moves: bool,
    /// For each reconnecting client, when its connect reply stops waiting for the session move to
    /// commit; in ascending order.
    pub moves_due: VecDeque<(u64, ConnectionId)>,
    /// Leader: learners' REVALIDATE requests, each to be answered once the session move with this
    /// zxid is applied.
    revalidations: VecDeque<(Zxid, Revalidation)>,
    pub submitted: SubmittedRequests,
    /// Leader: the identities of clients connected to learners.
    pub identities: ForwardedIdentities,
    reattaching: HashMap<SessionId, Vec<Reattaching>>,
    /// Connect requests whose answer waits for a `sync`. The key is its token.
    syncing: HashMap<zab::SyncToken, Syncing>,
    /// Whether the leases of its clients need renewals from the leader.
    pub reports: bool,
    /// Clients that may still wait for the reply to their connect request, with session and timeout.
    pub connecting: Vec<(Arc<Connection>, SessionId, i32)>,
}

/// The question of a learner whether a session is open.
#[derive(Debug)]
struct Revalidation {
    connection: zab::PeerConnectionId,
    session_id: SessionId,
    timeout_ms: i32,
}

impl Revalidation {
    fn answer(self, valid: bool) -> zab::Event {
        let Revalidation { connection, session_id, timeout_ms } = self;
        zab::Event::SessionRevalidated { connection, session_id, timeout_ms, valid }
    }
}

/// A connect request whose answer waits for a `sync`.
#[derive(Debug)]
struct Syncing {
    connection: Arc<Connection>,
    read_only: Option<bool>,
    answer: ConnectAnswer,
}

#[derive(Debug)]
pub(super) enum ConnectAnswer {
    /// The leader does not know this session.
    Reject(SessionId),
    OpenLocal {
        timeout_ms: u64,
    },
}

/// The connection of a request that a replica makes itself. Those of clients begin at 1.
const NO_CONNECTION: u64 = 0;

impl Replica {
    /// Returns whether this replica prepares transactions.
    pub(super) fn makes_transactions(&self) -> bool {
        self.role_state.role == ServingRole::Leading
    }

    /// Returns whether this replica rejects writes because its disk is full.
    pub fn refuses_writes(&self) -> bool {
        self.role_state.role == ServingRole::DiskFull
    }

    /// Returns whether this replica knows all open sessions without asking the leader.
    pub(super) fn tracks_sessions(&self) -> bool {
        matches!(self.role_state.role, ServingRole::Leading | ServingRole::DiskFull)
    }

    /// Returns the owner of all sessions attached to this replica.
    pub(super) fn owner(&self) -> SessionOwner {
        SessionOwner(u64::from(self.config.server_id.0))
    }

    /// Starts serving clients as the leader of `epoch` or as a learner.
    pub fn start_serving(&mut self, leads: bool, epoch: Epoch) {
        let tick_ms = self.config.tick.as_millis() as u64;
        let role_state = &mut self.role_state;
        role_state.role = if leads { ServingRole::Leading } else { ServingRole::Learning };
        self.epoch = epoch;
        self.sessions = SessionTracker::new(tick_ms);
        self.local.resume(&self.database.tree.read(), self.now.monotonic_ms);
        if !leads {
            return;
        }
        let now_ms = self.now.monotonic_ms;
        // All sessions get their full timeout, because clients could not send pings during the
        // election.
        for session in self.database.tree.read().sessions() {
            let timeout_ms = session.timeout_ms.max(0) as u64;
            self.sessions.add(session.session_id, timeout_ms, now_ms);
        }
        self.processor.reset();
        self.processor.set_last_zxid(Zxid::new(epoch, 0));
        self.proposed.clear();
        // Clients may have waited for an election, or for space on the disk of a single voter.
        for (session_id, connection) in &self.by_session {
            let timeout_ms = connection.outbox().timeout_ms;
            self.sessions.attach(*session_id, connection.last_heard.clone(), timeout_ms);
        }
        self.expiry = Expiry::starting_at(now_ms);
    }

    /// Sets whether the current leader logs a transaction when a session moves to another
    /// connection.
    pub(crate) fn set_logs_moves(&mut self, logs_moves: bool) {
        self.role_state.logs_moves = logs_moves;
    }

    /// Updates the state of the ensemble, which a leader needs for reconfigurations.
    pub fn set_ensemble(&mut self, view: EnsembleView) {
        self.processor.set_ensemble(view);
    }

    /// Leader: adds the configuration from the files to the replicated state.
    pub fn propose_configuration(&mut self, lines: &str, effects: &mut Effects) {
        let wall_ms = self.now.wall_ms;
        let prepared = self.prepare(|processor| processor.prepare_configuration(lines, wall_ms));
        if let Some(txn) = prepared {
            self.propose(txn, effects);
        }
    }

    /// Stops serving clients. Discards all pending requests, whose outcome is unknown. The caller
    /// closes the connections.
    pub fn stop_serving(&mut self, effects: &mut Effects) {
        self.disconnect_held_clients("stopped serving clients");
        self.leave_role(effects);
    }

    /// Drops the state that depends on the leader, and all connections except those that wait for
    /// the next one.
    pub(super) fn leave_role(&mut self, effects: &mut Effects) {
        let is_kept = |connection| self.held.contains(connection);
        let role_state = &mut self.role_state;
        role_state.role = ServingRole::NotServing;
        role_state.logs_moves = false;
        let dropped = role_state.submitted.leave_leader(is_kept);
        if let Some(audit) = &mut self.audit {
            audit.abandon(is_kept);
        }
        role_state.reports = false;
        role_state.connecting.clear();
        role_state.identities.clear();
        role_state.revalidations.clear();
        role_state.reattaching.clear();
        role_state.syncing.clear();
        self.metrics.add_outstanding(-(dropped as i64));
        self.by_session.retain(|_, connection| is_kept(connection.id));
        self.by_connection.retain(|connection, _| is_kept(*connection));
        self.digests.retain(is_kept);
        self.sessions = SessionTracker::new(self.config.tick.as_millis() as u64);
        self.discard_prepared(effects);
    }

    /// Discards the transactions that are not committed, and the sessions that they would have
    /// opened.
    fn discard_prepared(&mut self, effects: &mut Effects) {
        self.processor.reset();
        self.proposed.clear();
        effects.append.clear();
        effects.zab.clear();
        let (tree, local) = (self.database.tree.read(), &self.local);
        let is_open = |id| tree.session_timeout_ms(id).is_some() || local.contains(id);
        self.session_addresses.retain(is_open);
        self.database.keys.lock().retain(|id, _| is_open(*id));
    }

    /// Rejects all pending and new writes until [`start_serving`](Self::start_serving), because the
    /// disk is full and no other replica can take over.
    pub fn refuse_writes(&mut self, effects: &mut Effects) {
        self.role_state.role = ServingRole::DiskFull;
        self.role_state.logs_moves = false;
        self.role_state.revalidations.clear();
        self.discard_prepared(effects);
        if let Some(audit) = &mut self.audit {
            audit.abandon(|_| false);
        }
        self.local.resume(&self.database.tree.read(), self.now.monotonic_ms);
        // The end of a session is a transaction too.
        self.sessions.reopen_all(self.now.monotonic_ms);
        self.begin_leases(false);
        effects.wake.extend(self.by_session.values().cloned());
        let (answered, without_session) = self.role_state.submitted.refuse_all();
        for connection in without_session {
            connection.close();
        }
        // No quorum will confirm their syncs, and a refused close has left its session open.
        let mut syncing: Vec<_> = self.role_state.syncing.drain().collect();
        syncing.sort_unstable_by_key(|(token, _)| *token);
        for (_, Syncing { connection, .. }) in syncing {
            connection.close();
        }
        for connection in answered {
            self.answer_turns(connection, effects);
            self.process_held(connection, effects);
        }
    }

    /// Sets the key of session passwords, which the first leader of the ensemble has generated.
    pub fn set_password_key(&mut self, key: PasswordKey) {
        self.password_key = key;
    }

    /// Applies committed transactions.
    pub fn deliver_entries(&mut self, entries: &[zab::LogEntry], effects: &mut Effects) {
        let mut delivered = std::mem::take(&mut self.delivered);
        for entry in entries {
            let txn = match self.proposed.pop_front_if(|txn| txn.zxid == entry.zxid) {
                Some(txn) => txn,
                None => match codec::decode_shared::<Txn>(&entry.payload) {
                    Ok(txn) if txn.zxid == entry.zxid => txn,
                    Ok(txn) => {
                        let (zxid, found) = (entry.zxid, txn.zxid);
                        effects.fatal = Some(FatalError::WrongTxn { zxid, found });
                        return;
                    }
                    Err(error) => {
                        effects.fatal = Some(FatalError::DecodeTxn(entry.zxid, error));
                        return;
                    }
                },
            };
            self.snapshots.add(entry.payload.len(), txn.body.change_count());
            delivered.push(txn);
        }

        self.apply_delivered(delivered, effects);

        // Revalidations have waited for these transactions, which may have closed their sessions.
        let applied = entries.last().map_or(Zxid::ZERO, |entry| entry.zxid);
        let waiting = &mut self.role_state.revalidations;
        while let Some((_, asked)) = waiting.pop_front_if(|(zxid, _)| *zxid <= applied) {
            let valid = self.sessions.is_open(asked.session_id);
            effects.zab.push(asked.answer(valid));
        }

        self.close_barred_connections();
    }

    /// Processes requests of a connection.
    pub(super) fn submit_requests(
        &mut self,
        connection: &Arc<Connection>,
        requests: Vec<WriteRequest>,
        effects: &mut Effects,
    ) {
        if !self.by_connection.contains_key(&connection.id) {
            // The connection is closed because its session moved or the replica stopped serving.
            self.metrics.add_outstanding(-(requests.len() as i64));
            return;
        }

        self.role_state.submitted.held(connection.id).extend(requests);
        self.process_held(connection.id, effects);
    }

    /// Processes the requests of a connection up to its first unconfirmed `sync`, and asks the
    /// leader to confirm the others.
    pub(super) fn process_held(&mut self, id: ConnectionId, effects: &mut Effects) {
        let Some(connection) = self.by_connection.get(&id).cloned() else { return };
        if self.held.contains(id) {
            return;
        }

        let is_disk_full = self.refuses_writes();
        let held = self.role_state.submitted.held(id);
        if is_disk_full {
            // This replica is the only voter, so it has all commits.
            held.confirm_all();
        }
        let ready = held.take_ready();
        let has_syncs = held.has_unsent();

        let session_id = connection.outbox().session_id;
        let database = Arc::clone(&self.database);
        let tree = database.tree.read();
        for request in &ready {
            self.submit_request(&tree, &connection, session_id, request, effects);
        }
        drop(tree);

        self.answer_turns(id, effects);
        if has_syncs {
            self.send_syncs(&connection, effects);
        }
    }

    /// Processes a request that no unconfirmed `sync` precedes, or a confirmed `sync`.
    fn submit_request(
        &mut self,
        tree: &DataTree,
        connection: &Arc<Connection>,
        session_id: SessionId,
        request: &WriteRequest,
        effects: &mut Effects,
    ) {
        let origin = || Origin::of(connection, request);
        match request.op_code {
            OpCode::Sync => {
                let submission = match sync_record(&request.request.body) {
                    Ok(record) => Submission::Synced(origin(), record),
                    Err(_) => Submission::Refused(origin(), ErrorCode::MarshallingError),
                };
                self.role_state.submitted.push(connection.id, submission);
            }
            OpCode::CloseSession if self.local.open.contains(session_id) => {
                self.close_local_session(connection, session_id, request);
            }
            OpCode::TransferLeader | OpCode::TreeDigest => {
                self.submit_operator_request(tree, connection, request, effects);
            }
            _ if self.refuses_writes() => {
                let error = ErrorCode::SystemError;
                if let Some(audit) = &self.audit {
                    audit.answered(connection, session_id, request, Some(error));
                }
                self.role_state.submitted.push(connection.id, Submission::Refused(origin(), error));
            }
            _ => self.submit_write(tree, connection, session_id, request, effects),
        }
    }

    fn submit_write(
        &mut self,
        tree: &DataTree,
        connection: &Arc<Connection>,
        session_id: SessionId,
        request: &WriteRequest,
        effects: &mut Effects,
    ) {
        let is_local = self.stays_local(tree, connection, session_id, request, effects);
        if let Some(audit) = &mut self.audit {
            audit.add(connection, session_id, request);
        }
        let waiting = WaitingClient::ForTxn(Origin::of(connection, request));
        self.role_state.submitted.push(connection.id, Submission::Write(waiting));
        self.send_write(tree, connection, session_id, is_local, request, effects);
    }

    /// Sends a write that is already queued for its connection to the leader.
    pub(super) fn send_write(
        &mut self,
        tree: &DataTree,
        connection: &Connection,
        session_id: SessionId,
        is_local: bool,
        request: &WriteRequest,
        effects: &mut Effects,
    ) {
        let role_state = &mut self.role_state;
        let known = &request.request.rights;
        let identities = match role_state.role {
            ServingRole::Leading => Some(Arc::clone(known)),
            // The leader remembers only the identities of sessions that it knows.
            _ if is_local => Some(Arc::clone(known)),
            _ => role_state.submitted.identities_to_send(connection.id, known),
        };
        let request = ForwardedRequest {
            session_id,
            xid: request.request.xid,
            op_code: request.op_code as i32,
            connection: connection.id.0,
            is_local,
            identities,
            body: request.request.body.clone(),
        };
        self.submit(tree, &request, effects);
    }

    /// Sends the request of a local client to the leader.
    pub(super) fn submit(
        &mut self,
        tree: &DataTree,
        request: &ForwardedRequest,
        effects: &mut Effects,
    ) {
        if self.makes_transactions() {
            let server = self.config.server_id.byte();
            self.make_transaction(tree, server, request, request.identities.as_deref(), effects);
            return;
        }
        match request.encode() {
            Ok(payload) => effects.zab.push(zab::Event::Forward(payload)),
            Err(error) => {
                effects.fatal = Some(FatalError::Encode("a request for the leader", error));
            }
        }
    }

    /// Leader: processes a copy of a request forwarded by a learner.
    #[cfg(feature = "harness")]
    pub fn forwarded(&mut self, from: zab::ServerId, payload: &[u8], effects: &mut Effects) {
        self.on_forwarded(from, &Bytes::copy_from_slice(payload), effects);
    }

    /// Leader: processes a request forwarded by a learner.
    pub(crate) fn on_forwarded(
        &mut self,
        from: zab::ServerId,
        payload: &Bytes,
        effects: &mut Effects,
    ) {
        if self.role_state.role != ServingRole::Leading {
            return;
        }
        let server = u8::try_from(from.0).unwrap_or(0);
        match ForwardedRequest::decode(payload) {
            Ok(request) => {
                let is_open = self.sessions.contains(request.session_id);
                let role_state = &mut self.role_state;
                let known = role_state.identities.resolve(server, &request, is_open);
                let database = Arc::clone(&self.database);
                let tree = database.tree.read();
                self.make_transaction(&tree, server, &request, known.as_deref(), effects);
            }
            Err(error) => {
                warn!(peer = %from, %error, "ignored a malformed request from another replica");
            }
        }
    }

    /// Leader: prepares the transaction for a request and proposes it.
    fn make_transaction(
        &mut self,
        tree: &DataTree,
        server: u8,
        request: &ForwardedRequest,
        rights: Option<&Rights>,
        effects: &mut Effects,
    ) {
        if request.op_code == MOVE {
            return self.prepare_requested_move(tree, server, request, effects);
        }
        let Some(op_code) = OpCode::from_code(request.op_code) else {
            warn!(
                peer = server,
                op_code = request.op_code,
                "ignored an unknown operation from another replica"
            );
            return;
        };

        let unknown = Rights::default();
        let pending = PendingRequest {
            session_id: request.session_id,
            xid: request.xid,
            op_code,
            body: &request.body,
            rights: rights.unwrap_or(&unknown),
            owner: if request.is_local {
                SessionOwner::LOCAL
            } else {
                SessionOwner(u64::from(server))
            },
        };
        // A replica of 0.13 asks to end the session of a revoked key, whose lease may still last.
        if request.connection == NO_CONNECTION {
            return;
        }

        let wall_ms = self.now.wall_ms;
        let is_of_session = matches!(op_code, OpCode::CreateSession | OpCode::CloseSession);
        let prepared = self.prepare(|processor| {
            if rights.is_some() || is_of_session {
                return processor.prepare(tree, &pending, wall_ms);
            }
            // Without its role, a client could write more than with it. `SessionMoved` closes its
            // connection, and the next one brings the identities along.
            let checked = processor.check_session(tree, pending.session_id, pending.owner);
            let error = checked.err().unwrap_or(ErrorCode::SessionMoved);
            processor.prepare_notice(pending.session_id, pending.xid, error, wall_ms)
        });
        let Some(mut txn) = prepared else { return };
        self.count_limited(&txn);

        if op_code == OpCode::CloseSession {
            self.sessions.set_closing(request.session_id);
        }
        if let TxnBody::CreateSession { timeout_ms } = txn.body {
            // Not only when it is applied: a quorum may have committed it, and the client may
            // reconnect to another replica, before this one has applied it.
            let timeout_ms = timeout_ms.max(0) as u64;
            self.sessions.add(request.session_id, timeout_ms, self.now.monotonic_ms);
        }

        txn.origin = TxnOrigin { server, connection: request.connection };
        self.propose(txn, effects);
    }

    /// Asks the leader to create a session of the ensemble.
    pub(super) fn submit_session(
        &mut self,
        tree: &DataTree,
        connection: ConnectionId,
        session_id: SessionId,
        timeout_ms: u64,
        waiting: WaitingClient,
        effects: &mut Effects,
    ) {
        let request = ForwardedRequest {
            session_id,
            xid: 0,
            op_code: OpCode::CreateSession as i32,
            connection: connection.0,
            is_local: false,
            identities: None,
            body: (timeout_ms as i32).to_be_bytes().to_vec().into(),
        };
        self.role_state.submitted.push(connection, Submission::Write(waiting));
        self.submit(tree, &request, effects);
    }

    /// Closes the connection of a session before the leader is asked to attach another one. The
    /// leader would otherwise accept its late requests as soon as the session belongs to this replica.
    pub(super) fn close_former_connection(&mut self, session_id: SessionId, effects: &mut Effects) {
        if let Some(former) = self.by_session.remove(&session_id) {
            info!(client = %former.peer, session = %session_id, "closed connection: session moved to another connection");
            touch(session_id, &former, effects);
            self.by_connection.remove(&former.id);
            former.close();
        }
    }

    /// Learner: asks the leader whether an existing session is open.
    pub(super) fn ask_to_reattach(
        &mut self,
        connection: Arc<Connection>,
        timeout_ms: u64,
        request: &ConnectRequest,
        effects: &mut Effects,
    ) {
        let session_id = request.session_id;
        self.close_former_connection(session_id, effects);
        let role_state = &mut self.role_state;
        let asking = Reattaching { connection, timeout_ms, read_only: request.read_only };
        role_state.reattaching.entry(session_id).or_default().push(asking);
        let timeout_ms = timeout_ms as i32;
        effects.zab.push(zab::Event::Revalidate { session_id, timeout_ms });
    }

    /// Learner: handles the leader's answer for a session. The answers for each session are in
    /// order.
    pub fn session_revalidated(
        &mut self,
        session_id: SessionId,
        valid: bool,
        effects: &mut Effects,
    ) {
        let role_state = &mut self.role_state;
        let Some(asking) = role_state.reattaching.get_mut(&session_id) else { return };
        let Reattaching { connection, timeout_ms, read_only } = asking.remove(0);
        if asking.is_empty() {
            role_state.reattaching.remove(&session_id);
        }
        if valid {
            debug!(client = %connection.peer, session = %session_id, "client resumed its session");
            connection.last_heard.set(self.now.monotonic_ms);
            self.establish(&connection, session_id, timeout_ms, read_only, effects);
        } else {
            self.reject_when_confirmed(connection, session_id, read_only, effects);
        }
    }

    /// Rejects a session that the leader does not know, once a quorum has confirmed that it still
    /// leads. A former leader does not know the sessions created since.
    pub(super) fn reject_when_confirmed(
        &mut self,
        connection: Arc<Connection>,
        session_id: SessionId,
        read_only: Option<bool>,
        effects: &mut Effects,
    ) {
        if self.role_state.role == ServingRole::DiskFull {
            // This replica is the only voter, so no other can lead.
            return self.reject_session(connection, session_id, read_only, NO_SESSION, effects);
        }
        self.answer_after_sync(connection, read_only, ConnectAnswer::Reject(session_id), effects);
    }

    /// Answers a connect request once a quorum has confirmed the leader, and this replica has applied
    /// all that the leader has proposed until now.
    pub(super) fn answer_after_sync(
        &mut self,
        connection: Arc<Connection>,
        read_only: Option<bool>,
        answer: ConnectAnswer,
        effects: &mut Effects,
    ) {
        let token = self.role_state.submitted.next_token();
        self.role_state.syncing.insert(token, Syncing { connection, read_only, answer });
        effects.zab.push(zab::Event::Sync { token });
    }

    /// Leader: checks whether a session is open and moves it to a learner.
    pub fn revalidate(
        &mut self,
        connection: zab::PeerConnectionId,
        from: zab::ServerId,
        session_id: SessionId,
        timeout_ms: i32,
        effects: &mut Effects,
    ) {
        let asked = Revalidation { connection, session_id, timeout_ms };
        let (database, server) = (Arc::clone(&self.database), from.byte());
        let valid = self.assign_session(&database.tree.read(), session_id, server, timeout_ms);
        if valid && self.role_state.logs_moves {
            // This learner keeps no clients, but others do.
            let origin = TxnOrigin { server, connection: NO_CONNECTION };
            let zxid = self.propose_move(session_id, origin, true, effects);
            return self.role_state.revalidations.extend(zxid.map(|zxid| (zxid, asked)));
        }
        if valid && let Some(former) = self.by_session.remove(&session_id) {
            info!(client = %former.peer, session = %session_id, to = %from, "closed connection: session moved to another replica");
            self.by_connection.remove(&former.id);
            former.close();
        }
        effects.zab.push(asked.answer(valid));
    }

    /// Leader: renews sessions that are active on a learner.
    pub fn sessions_touched(&mut self, touched: &[(SessionId, i32)]) {
        for &(session_id, timeout_ms) in touched {
            let timeout_ms = timeout_ms.max(0) as u64;
            self.sessions.touch_with_timeout(session_id, timeout_ms, self.now.monotonic_ms);
        }
    }

    /// Discards the pending requests of a closed connection and reports its session as active.
    pub(super) fn forget_disconnected(
        &mut self,
        connection: &Connection,
        session_id: SessionId,
        effects: &mut Effects,
    ) {
        let role_state = &mut self.role_state;
        let dropped = role_state.submitted.remove(connection.id);
        self.metrics.add_outstanding(-(dropped as i64));
        if role_state.role == ServingRole::Learning
            && self.by_session.contains_key(&session_id)
            && !self.local.open.contains(session_id)
        {
            touch(session_id, connection, effects);
        }
    }

    /// Handles a completed `sync`.
    pub fn sync_done(&mut self, token: zab::SyncToken, effects: &mut Effects) {
        let role_state = &mut self.role_state;
        if self.held.confirmation == Some(token) {
            self.release_held_clients(effects);
        } else if let Some(syncing) = role_state.syncing.remove(&token) {
            let Syncing { connection, read_only, answer } = syncing;
            match answer {
                ConnectAnswer::Reject(session_id) => {
                    self.reject_session(connection, session_id, read_only, NO_SESSION, effects);
                }
                ConnectAnswer::OpenLocal { timeout_ms } => {
                    self.open_local_session(&connection, timeout_ms, read_only, effects);
                }
            }
        } else {
            match role_state.submitted.take_sync(token) {
                Some(SyncFor::Request(connection)) => {
                    role_state.submitted.confirm(connection);
                    self.process_held(connection, effects);
                }
                Some(SyncFor::Move(connection)) => self.answer_before_move(connection, effects),
                None => {}
            }
        }
    }

    /// Takes the next request of a connection that can be answered without a transaction.
    pub(super) fn take_turn(&mut self, connection: ConnectionId) -> Option<ReadyReply> {
        let turn = self.role_state.submitted.take_turn(connection)?;
        if let ReadyReply::Synced(origin, _) = &turn {
            origin.connection.outbox().is_settled = true;
        }
        Some(turn)
    }

    /// Returns whether this replica serves reads without a quorum.
    pub(super) fn is_read_only(&self) -> bool {
        self.role_state.role == ServingRole::ReadOnly
    }

    /// Returns whether this replica serves clients and the connection is still open.
    pub(super) fn may_serve(&self, connection: &Connection) -> bool {
        self.role_state.role != ServingRole::NotServing
            && connection.outbox().phase == Phase::Connecting
    }
}

/// Reports to the leader that a session is active.
pub(super) fn touch(session_id: SessionId, connection: &Connection, effects: &mut Effects) {
    let timeout_ms = connection.outbox().timeout_ms as i32;
    effects.zab.push(zab::Event::SessionTouched { session_id, timeout_ms });
}

/// Returns the record of a `sync` without trailing bytes. It is also the record of the reply.
fn sync_record(body: &Bytes) -> Result<Bytes, WireError> {
    let mut decoder = Decoder::new(body);
    Request::decode(OpCode::Sync, &mut decoder)?;
    Ok(body.slice(..body.len() - decoder.remaining()))
}

//! Logs a *session move*, a client's reconnection, as a transaction, so that the replica with the
//! session's former connection closes it.
//!
//! A new leader does not know where sessions are connected. Without these transactions, a replica
//! that [holds](crate::replica::held_clients) a connection across an election could retry a write
//! after its client has reconnected elsewhere and seen that the write was lost. A move is encoded
//! as an error transaction, which all versions can apply.
//!
//! The connect request is answered when the move is applied or, if the disks are slow, as soon as
//! the leader [confirms](super::syncs) that the session is open. Pings are then answered, and
//! writes are logged after the move. Reads wait for the move, unless the client has declared that
//! none of its earlier writes is in doubt. If the move is lost in an election, the connection is
//! closed.

use std::sync::Arc;

use tracing::{debug, info, warn};
use znodefs_core::request_processor::SessionOwner;
use znodefs_core::session_tracker::LastHeard;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_core::zab;
use znodefs_wire::{Decoder, ErrorCode, SessionId, Zxid};

use super::NO_SESSION;
use crate::link::message::encoding::session_token;
use crate::replica::forwarded_request::ForwardedRequest;
use crate::replica::submitted::{Move, MoveStage, NewClient, SyncFor};
use crate::replica::{Effects, Replica};
use crate::shared::connection::{Connection, ConnectionId, Phase, UnansweredRequest};

/// The opcode of the request for a move, and the xid of its transaction. Clients use it for neither.
pub(in crate::replica) const MOVE: i32 = -16;

/// How long the reply to a connect request waits for the session move to commit.
const MOVE_TIMEOUT_MS: u64 = 200;

/// Returns whether a transaction has moved its session.
fn is_move(txn: &Txn) -> bool {
    txn.xid == MOVE && txn.body == TxnBody::Error(ErrorCode::SessionMoved.code())
}

impl Replica {
    /// Asks the leader to move a session to a new connection.
    pub(super) fn request_move(&mut self, client: NewClient, effects: &mut Effects) {
        self.close_former_connection(client.session_id, effects);
        let request = ForwardedRequest {
            session_id: client.session_id,
            xid: MOVE,
            op_code: MOVE,
            connection: client.connection.id.0,
            is_local: false,
            identities: None,
            body: (client.timeout_ms as i32).to_be_bytes().to_vec().into(),
        };
        let due_ms = self.now.monotonic_ms + MOVE_TIMEOUT_MS;
        self.role_state.moves_due.push_back((due_ms, client.connection.id));
        self.role_state.submitted.begin_move(client);
        let database = Arc::clone(&self.database);
        self.submit(&database.tree.read(), &request, effects);
    }

    /// Sends a `sync` for each session move that has exceeded [`MOVE_TIMEOUT_MS`]. The leader can
    /// confirm an open session that way without waiting for a disk.
    pub(in crate::replica) fn confirm_late_moves(&mut self, effects: &mut Effects) {
        let (state, now_ms) = (&mut self.role_state, self.now.monotonic_ms);
        while let Some((_, connection)) = state.moves_due.pop_front_if(|(due, _)| *due <= now_ms) {
            let moving = state.submitted.unanswered_move(connection);
            if let Some(token) = moving.and_then(|it| session_token(it.client.session_id)) {
                state.submitted.expect_sync(token, SyncFor::Move(connection));
                effects.zab.push(zab::Event::Sync { token });
            }
        }
    }

    /// Answers a connect request once the `sync` of [`Self::confirm_late_moves`] has completed. If
    /// the session was closing, that `sync` has waited for its removal from the tree, and nothing
    /// is answered here.
    pub(in crate::replica) fn answer_before_move(
        &mut self,
        connection: ConnectionId,
        effects: &mut Effects,
    ) {
        let Some(moving) = self.role_state.submitted.unanswered_move(connection) else { return };
        let (client, database) = (moving.client.clone(), Arc::clone(&self.database));
        let tree = database.tree.read();
        if tree.session_timeout_ms(client.session_id).is_none() {
            return;
        }
        moving.stage = MoveStage::Open;
        let mut outbox = client.connection.outbox();
        if !outbox.is_settled && outbox.phase == Phase::Connecting {
            moving.stage = MoveStage::Gated;
            outbox.push_pending(UnansweredRequest::Core {
                xid: MOVE,
                op_code: MOVE,
                body_length: 0,
            });
        }
        drop(outbox);
        self.resume_session(&tree, &client, effects);
    }

    /// Leader: handles the request for a move.
    pub(in crate::replica) fn prepare_requested_move(
        &mut self,
        tree: &DataTree,
        server: u8,
        request: &ForwardedRequest,
        effects: &mut Effects,
    ) {
        let Ok(timeout_ms) = Decoder::new(&request.body).read_int() else {
            return warn!(peer = server, "ignored a malformed request from another replica");
        };
        let origin = TxnOrigin { server, connection: request.connection };
        self.metrics.sessions_revalidated.add(u64::from(server != self.config.server_id.byte()));
        let is_open = self.assign_session(tree, request.session_id, server, timeout_ms);
        self.propose_move(request.session_id, origin, is_open, effects);
    }

    /// Leader: renews a session and accepts its requests only from `server`. Returns false if it is
    /// not open.
    pub(in crate::replica) fn assign_session(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        server: u8,
        timeout_ms: i32,
    ) -> bool {
        // A connection to this replica is served until the move is applied, and so still counts.
        let former = self.by_session.get(&session_id);
        let last_heard = former.map_or_else(LastHeard::default, |it| it.last_heard.clone());
        last_heard.set(self.now.monotonic_ms);
        self.processor.set_session_owner(tree, session_id, SessionOwner(u64::from(server)))
            && self.sessions.attach(session_id, last_heard, timeout_ms.max(0) as u64)
    }

    /// Leader: proposes the move of an open session, or else its rejection. Returns the zxid.
    pub(in crate::replica) fn propose_move(
        &mut self,
        session_id: SessionId,
        origin: TxnOrigin,
        is_open: bool,
        effects: &mut Effects,
    ) -> Option<Zxid> {
        let notice = if is_open { ErrorCode::SessionMoved } else { ErrorCode::SessionExpired };
        let wall_ms = self.now.wall_ms;
        let txn =
            self.prepare(|processor| processor.prepare_notice(session_id, MOVE, notice, wall_ms))?;
        let zxid = txn.zxid;
        self.propose(Txn { origin, ..txn }, effects);
        Some(zxid)
    }

    /// Closes a session's former connection if `txn` is a session move. A connection whose own move
    /// is pending stays open: it is the target of this move or of a later one.
    pub(in crate::replica) fn apply_session_move(&mut self, txn: &Txn) {
        if is_move(txn)
            && self
                .by_session
                .get(&txn.session_id)
                .is_some_and(|it| !self.role_state.submitted.is_moving(it.id))
            && let Some(former) = self.by_session.remove(&txn.session_id)
        {
            let to = txn.origin.server;
            info!(client = %former.peer, session = %txn.session_id, to, "closed connection: session moved to another replica");
            self.by_connection.remove(&former.id);
            former.close();
        }
        if is_move(txn) && !self.by_session.contains_key(&txn.session_id) {
            // The session may have a new key now.
            self.database.keys.lock().remove(&txn.session_id);
        }
    }

    /// Completes or rejects a client's reconnection when the transaction of its session move is
    /// applied.
    pub(in crate::replica) fn answer_move(
        &mut self,
        tree: &DataTree,
        txn: &Txn,
        Move { client, stage }: Move,
        effects: &mut Effects,
    ) {
        client.connection.outbox().is_settled = true;
        match (stage, is_move(txn)) {
            (MoveStage::Unanswered, true) => self.resume_session(tree, &client, effects),
            (MoveStage::Unanswered, false) => {
                let NewClient { connection, session_id, read_only, .. } = client;
                self.reject_session(connection, session_id, read_only, NO_SESSION, effects);
            }
            (MoveStage::Gated, true) => {
                client.connection.outbox().pop_core();
                effects.wake.push(client.connection);
            }
            (MoveStage::Open, true) => {}
            (_, false) => client.connection.close(),
        }
    }

    fn resume_session(&mut self, tree: &DataTree, client: &NewClient, effects: &mut Effects) {
        let NewClient { ref connection, session_id, timeout_ms, read_only } = *client;
        debug!(client = %connection.peer, session = %session_id, "client resumed its session");
        connection.last_heard.set(self.now.monotonic_ms);
        self.track_unless_moved_on(tree, session_id, timeout_ms, connection);
        self.establish(connection, session_id, timeout_ms, read_only, effects);
    }

    /// Leader: lets activity on a local connection renew its session, unless the session has since
    /// moved to another replica.
    fn track_unless_moved_on(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        timeout_ms: u64,
        connection: &Connection,
    ) {
        let owner = self.owner();
        if self.makes_transactions()
            && self.processor.check_session(tree, session_id, owner).is_ok()
        {
            self.sessions.attach(session_id, connection.last_heard.clone(), timeout_ms);
        }
    }
}

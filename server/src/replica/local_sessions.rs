//! Local sessions: only this replica knows them, so opening and closing one costs no transaction.
//! All clients get them with `localSessionsEnabled`, and otherwise those that ask
//! (`ConnectRequest::LOCAL`). When its client creates an ephemeral znode, a local session becomes
//! one of the ensemble with the same id and password (`localSessionsUpgradingEnabled`).
//!
//! Unlike ZooKeeper's, they survive elections, because nothing but their ids would be lost.

use std::sync::Arc;

use hashbrown::HashMap;
use tracing::debug;
use znodefs_core::session_tracker::SessionTracker;
use znodefs_core::tree::DataTree;
use znodefs_wire::{CreateMode, Decoder, OpCode, Request, SessionId};

use super::submitted::{Origin, Submission, WaitingClient};
use super::{Effects, Replica};
use crate::shared::connection::Connection;
use crate::shared::core_event::WriteRequest;

/// The local sessions of this replica.
pub(super) struct LocalSessions {
    pub open: SessionTracker,
    /// Sessions whose transaction is not applied yet: the timeout and the monotonic time of the
    /// request, in milliseconds.
    upgrading: HashMap<SessionId, (u64, u64)>,
}

impl LocalSessions {
    pub(crate) fn new(tick_ms: u64) -> LocalSessions {
        LocalSessions { open: SessionTracker::new(tick_ms), upgrading: HashMap::new() }
    }

    /// Renews all sessions after an election. Those whose transaction was lost are local again.
    pub(crate) fn resume(&mut self, tree: &DataTree, now_ms: u64) {
        for (session_id, (timeout_ms, since_ms)) in self.upgrading.drain() {
            // After its timeout, a session may be missing because it expired before a snapshot.
            if tree.session_timeout_ms(session_id).is_none() && now_ms < since_ms + timeout_ms {
                self.open.add(session_id, timeout_ms, now_ms);
            }
        }
        self.open.restart_all(now_ms);
    }

    pub(crate) fn contains(&self, session_id: SessionId) -> bool {
        self.open.contains(session_id) || self.upgrading.contains_key(&session_id)
    }

    /// Removes a session that has ended or belongs to the ensemble now.
    pub(crate) fn remove(&mut self, session_id: SessionId) {
        self.open.remove(session_id);
        self.upgrading.remove(&session_id);
    }
}

impl Replica {
    pub(super) fn open_local_session(
        &mut self,
        connection: &Arc<Connection>,
        timeout_ms: u64,
        read_only: Option<bool>,
        effects: &mut Effects,
    ) {
        // The client may have left during a `sync`.
        if !self.may_serve(connection) {
            return;
        }
        let Some(session_id) = self.admit_session(connection) else { return };
        self.local.open.add(session_id, timeout_ms, self.now.monotonic_ms);
        self.attach_local_session(connection, session_id, timeout_ms, read_only, effects);
    }

    /// Attaches a local session to a connection. Returns false if this replica has none with this
    /// id.
    pub(super) fn attach_local_session(
        &mut self,
        connection: &Arc<Connection>,
        session_id: SessionId,
        timeout_ms: u64,
        read_only: Option<bool>,
        effects: &mut Effects,
    ) -> bool {
        connection.last_heard.set(self.now.monotonic_ms);
        let last_heard = connection.last_heard.clone();
        let attached = self.local.open.attach(session_id, last_heard, timeout_ms);
        if attached {
            debug!(client = %connection.peer, session = %session_id, "client uses a local session");
            self.establish(connection, session_id, timeout_ms, read_only, effects);
        }
        attached
    }

    /// Closes a local session after the client's earlier requests are answered.
    pub(super) fn close_local_session(
        &mut self,
        connection: &Arc<Connection>,
        session_id: SessionId,
        request: &WriteRequest,
    ) {
        // The leader rejects later requests, because it knows no such session.
        self.local.remove(session_id);
        self.session_addresses.remove(session_id);
        let origin = Origin::of(connection, request);
        self.role_state.submitted.push(connection.id, Submission::CloseLocal(origin));
    }

    /// Returns whether the session of a request is local. If the request creates an ephemeral
    /// znode, the session becomes one of the ensemble first.
    pub(super) fn stays_local(
        &mut self,
        tree: &DataTree,
        connection: &Arc<Connection>,
        session_id: SessionId,
        request: &WriteRequest,
        effects: &mut Effects,
    ) -> bool {
        if !self.local.open.contains(session_id) {
            return false;
        }
        // Without an upgrade, the leader rejects the ephemeral znode.
        if !self.config.local_session_upgrades || !creates_ephemeral(request) {
            return true;
        }
        debug!(client = %connection.peer, session = %session_id, "upgrading local session");
        let timeout_ms = connection.outbox().timeout_ms;
        self.local.open.remove(session_id);
        self.local.upgrading.insert(session_id, (timeout_ms, self.now.monotonic_ms));
        let waiting = WaitingClient::Upgrade(Arc::clone(connection));
        self.submit_session(tree, connection.id, session_id, timeout_ms, waiting, effects);
        false
    }
}

/// Returns whether a request creates an ephemeral znode, also in a multi.
fn creates_ephemeral(request: &WriteRequest) -> bool {
    let is_ephemeral = |request: &Request<'_>| match request {
        Request::Create(create) => {
            CreateMode::from_flags(create.flags).is_some_and(CreateMode::is_ephemeral)
        }
        _ => false,
    };
    if !matches!(request.op_code, OpCode::Create | OpCode::Create2 | OpCode::Multi) {
        return false;
    }
    match Request::decode(request.op_code, &mut Decoder::new(&request.request.body)) {
        Ok(Request::Multi(operations)) => operations.iter().any(is_ephemeral),
        Ok(other) => is_ephemeral(&other),
        // The leader reports the error.
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgraded_session_that_may_have_expired_does_not_become_local_again() {
        for (now_ms, survives) in [(4_999, true), (5_000, false)] {
            let mut local = LocalSessions::new(500);
            local.upgrading.insert(SessionId(7), (4_000, 1_000));
            local.resume(&DataTree::new(Default::default()), now_ms);
            assert_eq!(local.contains(SessionId(7)), survives);
        }
    }
}

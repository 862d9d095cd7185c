//! The state of sessions after all prepared transactions, and the connection that owns each
//! (`SessionTracker`). Rejects requests of closed and moved sessions, but does not expire sessions.
//! No I/O.

use std::collections::VecDeque;

use hashbrown::HashMap;
use znodefs_wire::{ErrorCode, SessionId, Zxid};

use super::{EpochUsedUp, RequestProcessor};
use crate::tree::DataTree;
use crate::txn::{Txn, TxnBody, TxnOrigin};

/// Identifies the replica, and its connection to the leader, through which a client is connected.
/// The runtime assigns the numbers. A session that moves gets a new owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SessionOwner(pub u64);

impl SessionOwner {
    /// The owner of a local session, which only the client's replica knows and has checked.
    pub const LOCAL: SessionOwner = SessionOwner(u64::MAX);
}

#[derive(Debug, Default)]
struct OpenSession {
    owner: Option<SessionOwner>,
    closing: bool,
}

/// The sessions that sent requests since this replica became the leader.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: HashMap<SessionId, OpenSession>,
    /// Sessions whose end is prepared but not yet applied.
    closing: VecDeque<(Zxid, SessionId)>,
}

impl Sessions {
    /// Checks a request that arrived through `owner`. Fails with [`ErrorCode::SessionExpired`] if
    /// the session is not open, and with [`ErrorCode::SessionMoved`] if it has another owner. After
    /// a change of leader, the first request determines the owner.
    pub(crate) fn check(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        owner: SessionOwner,
    ) -> Result<(), ErrorCode> {
        if owner == SessionOwner::LOCAL {
            return Ok(());
        }
        let session = self.known(tree, session_id).ok_or(ErrorCode::SessionExpired)?;
        if session.closing {
            return Err(ErrorCode::SessionExpired);
        }
        if *session.owner.get_or_insert(owner) != owner {
            return Err(ErrorCode::SessionMoved);
        }
        Ok(())
    }

    fn known(&mut self, tree: &DataTree, session_id: SessionId) -> Option<&mut OpenSession> {
        if !self.open.contains_key(&session_id) {
            tree.session_timeout_ms(session_id)?;
        }
        Some(self.open.entry(session_id).or_default())
    }

    /// Moves a session to another owner. Returns false if the session is not open.
    pub(crate) fn set_owner(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        owner: SessionOwner,
    ) -> bool {
        match self.known(tree, session_id) {
            Some(session) if !session.closing => {
                session.owner = Some(owner);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn create(&mut self, session_id: SessionId, owner: SessionOwner) {
        self.open.insert(session_id, OpenSession { owner: Some(owner), closing: false });
    }

    pub(crate) fn close(&mut self, zxid: Zxid, session_id: SessionId) {
        self.open.entry(session_id).or_default().closing = true;
        self.closing.push_back((zxid, session_id));
    }

    /// Discards sessions whose end is applied.
    pub(crate) fn applied(&mut self, zxid: Zxid) {
        while let Some(&(closed, session_id)) = self.closing.front() {
            if closed > zxid {
                return;
            }
            self.closing.pop_front();
            self.open.remove(&session_id);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.open.clear();
        self.closing.clear();
    }
}

impl RequestProcessor {
    /// Prepares an error transaction with the code `notice`. It leaves the tree unchanged, and
    /// tells all replicas that a session has moved to another connection, or could not because it
    /// has expired.
    pub fn prepare_notice(
        &mut self,
        session_id: SessionId,
        xid: i32,
        notice: ErrorCode,
        time_ms: i64,
    ) -> Result<Txn, EpochUsedUp> {
        let (zxid, body) = (self.next_zxid()?, TxnBody::Error(notice.code()));
        Ok(Txn { zxid, session_id, xid, origin: TxnOrigin::default(), time_ms, body })
    }
}

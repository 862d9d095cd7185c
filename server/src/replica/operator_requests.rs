//! The requests of `znode ensemble` that ZooKeeper lacks: the transfer of the leadership, and
//! digests of the tree. The client's own replica answers them, so the protocol between replicas does
//! not know them. Like `reconfig`, they require the permission to write `/zookeeper/config`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use tracing::info;
use znodefs_core::tree::{CONFIG_PATH, DataTree, DigestScan};
use znodefs_core::txn::{Txn, TxnBody};
use znodefs_core::zab::{self, ServerId};
use znodefs_wire::{Decoder, Encode, ErrorCode, OpCode, Request, Response, SessionId, TreeDigest};

use super::submitted::{Origin, Submission};
use super::{Effects, Replica};
use crate::shared::connection::{Connection, ConnectionId};
use crate::shared::core_event::WriteRequest;
use crate::shared::database::Database;

/// The work on digests in each millisecond, as bytes to hash: some hundred znodes, which leaves most
/// of the time to clients.
const SLICE_WORK: usize = 64 << 10;

enum DigestState {
    /// Begins at the next empty multi of this session, which all replicas apply at the same zxid.
    Waiting(SessionId),
    Scanning(DigestScan),
    Complete(TreeDigest),
}

/// The digest that each connection has requested last.
#[derive(Default)]
pub(super) struct Digests {
    requested: BTreeMap<ConnectionId, DigestState>,
    next_slice_ms: u64,
}

impl Digests {
    /// Must be called before each transaction is applied.
    pub(super) fn before_applying(&mut self, tree: &DataTree, txn: &Txn) {
        for state in self.requested.values_mut() {
            let is_empty = matches!(&txn.body, TxnBody::Multi(changes) if changes.is_empty());
            match state {
                DigestState::Waiting(marker) if is_empty && *marker == txn.session_id => {
                    *state = DigestState::Scanning(DigestScan::begin(tree));
                }
                DigestState::Scanning(scan) => scan.before_applying(tree, txn),
                DigestState::Waiting(_) | DigestState::Complete(_) => {}
            }
        }
    }

    /// Continues the first incomplete digest if a slice is due.
    pub(super) fn advance(&mut self, database: &Database, now_ms: u64) {
        for state in self.requested.values_mut() {
            if let DigestState::Scanning(scan) = state
                && self.next_slice_ms <= now_ms
            {
                self.next_slice_ms = now_ms + 1;
                if let Some(digest) = scan.advance(&database.tree.read(), SLICE_WORK) {
                    *state = DigestState::Complete(digest);
                }
            }
        }
    }

    pub(super) fn next_due_ms(&self) -> u64 {
        let scans = self.requested.values().any(|state| matches!(state, DigestState::Scanning(_)));
        if scans { self.next_slice_ms } else { u64::MAX }
    }

    pub(super) fn remove(&mut self, connection: ConnectionId) {
        self.requested.remove(&connection);
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(ConnectionId) -> bool) {
        self.requested.retain(|connection, _| is_kept(*connection));
    }

    fn answer(
        &mut self,
        connection: ConnectionId,
        marker: Option<SessionId>,
    ) -> Result<Option<TreeDigest>, ErrorCode> {
        self.requested.extend(marker.map(|marker| (connection, DigestState::Waiting(marker))));
        match self.requested.get(&connection).ok_or(ErrorCode::BadArguments)? {
            DigestState::Complete(digest) => Ok(Some(*digest)),
            DigestState::Waiting(_) | DigestState::Scanning(_) => Ok(None),
        }
    }
}

impl Replica {
    /// Executes a request, whose reply then waits for its turn.
    pub(super) fn submit_operator_request(
        &mut self,
        tree: &DataTree,
        connection: &Arc<Connection>,
        request: &WriteRequest,
        effects: &mut Effects,
    ) {
        let result = self.execute_operator_request(tree, connection, request, effects);
        if let Some(audit) = &self.audit
            && request.op_code == OpCode::TransferLeader
        {
            let session_id = connection.outbox().session_id;
            audit.answered(connection, session_id, request, result.as_ref().err().copied());
        }
        let origin = Origin::of(connection, request);
        let submission = match result {
            Ok(response) => {
                let mut record = BytesMut::new();
                response.encode(&mut record);
                Submission::Answered(origin, record.freeze())
            }
            Err(error) => Submission::Refused(origin, error),
        };
        self.role_state.submitted.push(connection.id, submission);
    }

    fn execute_operator_request(
        &mut self,
        tree: &DataTree,
        connection: &Connection,
        WriteRequest { op_code, request }: &WriteRequest,
        effects: &mut Effects,
    ) -> Result<Response, ErrorCode> {
        let acl = tree.node(CONFIG_PATH).ok_or(ErrorCode::NoNode)?.acl();
        if !request.rights.may_operate(acl) {
            return Err(ErrorCode::NoAuth);
        }
        match Request::decode(*op_code, &mut Decoder::new(&request.body)) {
            Ok(Request::TransferLeader { successor }) => {
                self.check_transfer(successor)?;
                info!(client = %connection.peer, %successor, "transferring the leadership");
                effects.zab.push(zab::Event::TransferLeader(successor));
                Ok(Response::Empty)
            }
            Ok(Request::TreeDigest { marker }) => {
                self.digests.answer(connection.id, marker).map(Response::TreeDigest)
            }
            _ => Err(ErrorCode::MarshallingError),
        }
    }

    fn check_transfer(&self, successor: ServerId) -> Result<(), ErrorCode> {
        if !self.makes_transactions() {
            return Err(ErrorCode::BadVersion);
        }
        if successor == self.config.server_id {
            return Err(ErrorCode::BadArguments);
        }
        self.processor.check_successor(successor)
    }
}

//! The requests of this replica's clients that the audit log will contain, until their outcome is
//! known. They are kept even if the client disconnects, because their transactions may still be
//! committed.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use hashbrown::HashMap;
use znodefs_core::tree::{Applied, CONFIG_PATH};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::{
    Acl, CreateMode, Decoder, ErrorCode, OpCode, Request, SessionId, Zxid, condition,
};

use crate::shared::audit::{AuditEntry, AuditLog, AuditResult, user};
use crate::shared::connection::{Connection, ConnectionId};
use crate::shared::core_event::WriteRequest;

/// ZooKeeper's name for the deletion of an ephemeral znode.
const SESSION_END: &str = "ephemeralZNodeDeletionOnSessionCloseOrExpire";

struct Pending {
    session_id: SessionId,
    ip: IpAddr,
    request: WriteRequest,
}

pub(super) struct AuditTrail {
    log: Arc<AuditLog>,
    pending: HashMap<ConnectionId, VecDeque<Pending>>,
}

/// The fields of an entry that depend on the operation.
#[derive(Default)]
struct Operation<'a> {
    name: &'static str,
    path: Option<&'a str>,
    znode_type: Option<&'static str>,
    acl: Option<String>,
}

impl AuditTrail {
    pub(crate) fn new(log: Arc<AuditLog>) -> AuditTrail {
        AuditTrail { log, pending: HashMap::new() }
    }

    /// Adds a request whose transaction will follow.
    pub(crate) fn add(
        &mut self,
        connection: &Connection,
        session_id: SessionId,
        request: &WriteRequest,
    ) {
        if request.op_code != OpCode::CloseSession {
            let pending = Pending::new(connection, session_id, request);
            self.pending.entry(connection.id).or_default().push_back(pending);
        }
    }

    /// Records a request that is answered without a transaction.
    pub(crate) fn answered(
        &self,
        connection: &Connection,
        session_id: SessionId,
        request: &WriteRequest,
        error: Option<ErrorCode>,
    ) {
        let result = error.map_or(AuditResult::Success, |_| AuditResult::Failure);
        Pending::new(connection, session_id, request).write_first(&self.log, result, error, None);
    }

    /// Records a transaction of one of this replica's clients.
    pub(crate) fn applied(&mut self, txn: &Txn, applied: &Applied) {
        let connection = ConnectionId(txn.origin.connection);
        match &txn.body {
            TxnBody::CloseSession { ephemerals } => return self.session_ended(txn, ephemerals),
            // The upgrade of a local session precedes its request, which may have the same xid.
            TxnBody::CreateSession { .. } => return,
            _ => {}
        }
        let Some(queue) = self.pending.get_mut(&connection) else { return };
        let Some(pending) = queue.pop_front_if(|one| one.request.request.xid == txn.xid) else {
            return;
        };
        if queue.is_empty() {
            self.pending.remove(&connection);
        }
        match (&txn.body, applied) {
            (_, Applied::Error(error)) => {
                pending.failed(&self.log, Some(*error), Some(txn.zxid));
            }
            (TxnBody::MultiError(codes), _) => {
                let is_cause =
                    |code: &&i32| **code != 0 && **code != ErrorCode::RuntimeInconsistency.code();
                let cause =
                    codes.iter().find(is_cause).and_then(|code| ErrorCode::from_code(*code));
                pending.failed(&self.log, cause, Some(txn.zxid));
            }
            (TxnBody::Multi(changes), _) => pending.succeeded(&self.log, changes, txn.zxid),
            (TxnBody::Change(change), _) => {
                pending.succeeded(&self.log, std::slice::from_ref(change), txn.zxid);
            }
            _ => pending.succeeded(&self.log, &[], txn.zxid),
        }
    }

    /// Leader: records a transaction that no client requested.
    pub(crate) fn applied_own(&self, txn: &Txn) {
        match &txn.body {
            TxnBody::CloseSession { ephemerals } => self.session_ended(txn, ephemerals),
            TxnBody::Change(TxnChange::Delete { path }) => self.log.write_own(AuditEntry {
                operation: "delete",
                znode: Some(path),
                zxid: Some(txn.zxid.to_string()),
                ..AuditEntry::default()
            }),
            _ => {}
        }
    }

    fn session_ended(&self, txn: &Txn, ephemerals: &[String]) {
        for path in ephemerals {
            self.log.write_own(AuditEntry {
                session: Some(txn.session_id.to_string()),
                operation: SESSION_END,
                znode: Some(path),
                zxid: Some(txn.zxid.to_string()),
                ..AuditEntry::default()
            });
        }
    }

    /// Records that the outcome of all pending requests is unknown, except for kept connections.
    pub(crate) fn abandon(&mut self, is_kept: impl Fn(ConnectionId) -> bool) {
        let mut connections: Vec<_> = self.pending.keys().copied().collect();
        connections.retain(|connection| !is_kept(*connection));
        connections.sort_unstable();
        for connection in connections {
            self.abandon_connection(connection);
        }
    }

    /// Records that the outcome of a connection's pending requests is unknown.
    pub(crate) fn abandon_connection(&mut self, connection: ConnectionId) {
        for pending in self.pending.remove(&connection).unwrap_or_default() {
            pending.write_first(&self.log, AuditResult::Unknown, None, None);
        }
    }
}

impl Pending {
    fn new(connection: &Connection, session_id: SessionId, request: &WriteRequest) -> Pending {
        Pending { session_id, ip: connection.peer.ip(), request: request.clone() }
    }

    fn decode(&self) -> Option<Request<'_>> {
        let mut decoder = Decoder::new(&self.request.request.body);
        Request::decode(self.request.op_code, &mut decoder).ok()
    }

    fn write(&self, log: &AuditLog, operation: Operation<'_>, entry: AuditEntry<'_>) {
        let identities = self.request.request.rights.identities().iter();
        let user: Vec<String> = identities
            .filter(|identity| identity.scheme != "ip")
            .map(|identity| user(&identity.scheme, &identity.id))
            .collect();
        log.write(&AuditEntry {
            session: Some(self.session_id.to_string()),
            user: &user,
            ip: Some(self.ip),
            operation: operation.name,
            znode: entry.znode.or(operation.path),
            znode_type: operation.znode_type,
            acl: operation.acl,
            ..entry
        });
    }

    /// Records the request as a whole.
    fn write_first(
        &self,
        log: &AuditLog,
        result: AuditResult,
        error: Option<ErrorCode>,
        zxid: Option<Zxid>,
    ) {
        let request = self.decode();
        let operation = request.as_ref().and_then(Operation::of);
        // The request may be malformed.
        let name = self.request.op_code.name();
        let operation = operation.unwrap_or(Operation { name, ..Operation::default() });
        let error = error.map(|error| format!("{error:?}"));
        let zxid = zxid.map(|zxid| zxid.to_string());
        self.write(log, operation, AuditEntry { result, error, zxid, ..AuditEntry::default() });
    }

    fn failed(&self, log: &AuditLog, error: Option<ErrorCode>, zxid: Option<Zxid>) {
        self.write_first(log, AuditResult::Failure, error, zxid);
    }

    /// Records each change of the request. Names of sequential znodes are only in the transaction.
    fn succeeded(&self, log: &AuditLog, changes: &[TxnChange], zxid: Zxid) {
        let requests = match self.decode() {
            Some(Request::Multi(operations)) => operations,
            other => other.into_iter().collect(),
        };
        for (index, request) in requests.iter().enumerate() {
            let Some(operation) = Operation::of(request) else { continue };
            let znode = match changes.get(index) {
                Some(TxnChange::Create { path, .. }) => Some(path.as_str()),
                _ => None,
            };
            let zxid = Some(zxid.to_string());
            self.write(log, operation, AuditEntry { znode, zxid, ..AuditEntry::default() });
        }
    }
}

impl<'a> Operation<'a> {
    /// Describes a request; `None` for one that changes nothing.
    fn of(request: &Request<'a>) -> Option<Operation<'a>> {
        let (name, znode_type, acl) = match request {
            Request::Create(create) => {
                ("create", CreateMode::from_flags(create.flags).map(type_name), None)
            }
            Request::Delete { .. } => ("delete", None, None),
            Request::SetData { .. } => ("setData", None, None),
            Request::SetAcl { acl, .. } => ("setAcl", None, Some(acl_text(acl))),
            Request::Multi(_) => ("multiOperation", None, None),
            Request::Reconfig { .. } => {
                let path = Some(CONFIG_PATH);
                return Some(Operation { name: "reconfig", path, ..Operation::default() });
            }
            _ => return None,
        };
        let conditional = request.path().filter(|_| acl.is_some()).and_then(condition::parse);
        let path = conditional.map(|(znode, _)| znode).or(request.path());
        Some(Operation { name, path, znode_type, acl })
    }
}

fn type_name(mode: CreateMode) -> &'static str {
    match mode {
        CreateMode::Persistent => "persistent",
        CreateMode::Ephemeral => "ephemeral",
        CreateMode::PersistentSequential => "persistent_sequential",
        CreateMode::EphemeralSequential => "ephemeral_sequential",
        CreateMode::Container => "container",
        CreateMode::PersistentWithTtl => "persistent_with_ttl",
        CreateMode::PersistentSequentialWithTtl => "persistent_sequential_with_ttl",
    }
}

fn acl_text(acl: &[Acl]) -> String {
    let entry = |one: &Acl| format!("{}:{}", user(&one.scheme, &one.id), one.permissions);
    acl.iter().map(entry).collect::<Vec<_>>().join(",")
}

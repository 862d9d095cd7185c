//! Turns write requests into transactions (`PrepRequestProcessor`). The leader makes all checks
//! here, against the tree plus the changes that are prepared but not yet applied. No I/O, no clock.
//!
//! Every request uses up a zxid. A failed one becomes a transaction that contains only its error,
//! which keeps replies in order on every replica.

mod bounds;
mod change;
mod expiry;
mod outstanding;
mod quotas;
mod reconfig;
mod roles;
mod room;
mod rules;
mod services;
mod sessions;
mod size;
#[cfg(test)]
mod tests;
mod write_times;

use std::sync::Arc;

use bytes::Bytes;
use znodefs_wire::{Acl, ErrorCode, OpCode, SessionId, Zxid, path};
use znodefs_wire::{Decoder, Request};

use crate::rights::{Found, Rights, Writer};
use crate::scheme::SchemeSet;
use crate::tree::access::CheckedLists;
use crate::tree::{DataTree, OwnerKind};
use crate::txn::{Txn, TxnBody, TxnChange, TxnOrigin};
use outstanding::OutstandingChanges;
use quotas::Quotas;
pub use reconfig::EnsembleView;
use reconfig::Reconfiguration;
use rules::Refusals;
use services::Ledger;
pub use sessions::SessionOwner;
use sessions::Sessions;
use size::SizeLimit;
pub use write_times::{SavedWriteTimes, WriteTimes};

/// The largest total size in bytes of the ACLs of one request after the expansion of `auth`
/// entries.
const EXPANSION_LENGTH_MAX: usize = 1 << 20;

/// A request to turn into a transaction.
#[derive(Clone, Debug)]
pub struct PendingRequest<'a> {
    /// The session of the client.
    pub session_id: SessionId,
    /// The client's number for the request.
    pub xid: i32,
    pub op_code: OpCode,
    /// The record after the request header. For `createSession`, the timeout in milliseconds as an
    /// int.
    pub body: &'a Bytes,
    pub rights: &'a Rights,
    /// The connection through which it arrived.
    pub owner: SessionOwner,
}

/// Options from the configuration file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestProcessorOptions {
    /// Whether znodes may have a time to live (`extendedTypesEnabled`).
    pub extended_types_enabled: bool,
    /// Whether hard limits of quotas are enforced (`enforceQuota`).
    pub enforce_quota: bool,
    /// Whether clients may reconfigure the ensemble (`reconfigEnabled`).
    pub reconfig_enabled: bool,
    /// The largest number of ephemeral znodes of a session (`maxEphemeralsPerSession`), or 0 for no
    /// limit.
    pub ephemerals_per_session_max: usize,
    /// The schemes that ACLs may use.
    pub schemes: SchemeSet,
}

/// An epoch ran out of zxids. The leader must step down so that a new epoch begins
/// (ZOOKEEPER-1277).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("epoch {} has no zxids left", .0.epoch())]
pub struct EpochUsedUp(pub Zxid);

/// Turns requests into transactions.
#[derive(Debug)]
pub struct RequestProcessor {
    options: RequestProcessorOptions,
    last_zxid: Zxid,
    outstanding: OutstandingChanges,
    sessions: Sessions,
    size: SizeLimit,
    ledger: Ledger,
    /// The ensemble, or `None` for a standalone server.
    ensemble: Option<EnsembleView>,
    /// The reconfiguration that is prepared but not yet applied.
    reconfiguring: Option<Zxid>,
    /// The ACL of the previous request: consecutive requests mostly use the same one.
    last_acl: Arc<[Acl]>,
    /// How much of [`EXPANSION_LENGTH_MAX`] the current request has left.
    expansion_left: usize,
    /// The ACL checks since transactions were last applied.
    checked: CheckedLists,
    quotas: Quotas,
    refusals: Refusals,
}

/// The input of all checks of a request.
#[derive(Clone, Copy)]
struct RequestContext<'a> {
    tree: &'a DataTree,
    zxid: Zxid,
    time_ms: i64,
    session_id: SessionId,
    rights: &'a Rights,
    owner: SessionOwner,
    /// A creation first raises its parent's counter to this value; see [`path::COUNTER_NAME`].
    counter_min: i32,
}

impl RequestProcessor {
    /// Creates a processor, which needs [`RequestProcessor::set_last_zxid`] before it prepares
    /// transactions. `hash_seed` prevents clients from choosing colliding paths.
    pub fn new(options: RequestProcessorOptions, hash_seed: u64) -> RequestProcessor {
        RequestProcessor {
            options,
            last_zxid: Zxid::ZERO,
            outstanding: OutstandingChanges::new(hash_seed),
            sessions: Sessions::default(),
            size: SizeLimit::default(),
            ledger: Ledger::default(),
            ensemble: None,
            reconfiguring: None,
            last_acl: Acl::open().into(),
            expansion_left: 0,
            checked: CheckedLists::default(),
            quotas: Quotas::new(options.enforce_quota),
            refusals: Refusals::default(),
        }
    }

    /// Limits the [size](DataTree::size) of the tree in bytes (`maxTreeBytes`); 0 for no limit.
    pub fn limit_tree_size(&mut self, bytes_max: u64) {
        self.size = SizeLimit::new(bytes_max);
    }

    /// Returns the zxid of the last prepared transaction.
    pub fn last_zxid(&self) -> Zxid {
        self.last_zxid
    }

    /// Sets the zxid that the next transaction follows: the last one in the log, or counter 0 of a
    /// new epoch.
    pub fn set_last_zxid(&mut self, zxid: Zxid) {
        self.last_zxid = zxid;
    }

    /// Discards all prepared changes and the owners of sessions after leadership was lost.
    pub fn reset(&mut self) {
        self.outstanding.clear();
        self.sessions.clear();
        self.size.reset();
        self.ledger = Ledger::default();
        self.reconfiguring = None;
    }

    /// Discards prepared changes up to `zxid`, which must already be applied to the tree.
    pub fn applied(&mut self, zxid: Zxid) {
        self.outstanding.applied(zxid);
        self.sessions.applied(zxid);
        // Releases lists that no znode has any more.
        self.checked = CheckedLists::default();
        self.reconfiguring.take_if(|prepared| *prepared <= zxid);
    }

    /// Checks the session of a request that needs no transaction.
    pub fn check_session(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        owner: SessionOwner,
    ) -> Result<(), ErrorCode> {
        self.sessions.check(tree, session_id, owner)
    }

    /// Moves a session to `owner` (`REVALIDATE`). Returns false if the session is not open.
    pub fn set_session_owner(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        owner: SessionOwner,
    ) -> bool {
        self.sessions.set_owner(tree, session_id, owner)
    }

    /// Turns a request into a transaction. A request that fails, even because it cannot be decoded,
    /// becomes a [`TxnBody::Error`] or [`TxnBody::MultiError`]. After [`ErrorCode::SessionMoved`]
    /// the connection must be closed without a reply.
    ///
    /// `tree` must contain all transactions reported to [`RequestProcessor::applied`].
    pub fn prepare(
        &mut self,
        tree: &DataTree,
        request: &PendingRequest<'_>,
        time_ms: i64,
    ) -> Result<Txn, EpochUsedUp> {
        let zxid = self.next_zxid()?;
        let context = RequestContext {
            tree,
            zxid,
            time_ms,
            session_id: request.session_id,
            rights: request.rights,
            owner: request.owner,
            counter_min: 0,
        };
        self.checked.begin_request();
        self.ledger.sweep(&context, &self.outstanding);
        let body = self.body(&context, request);
        Ok(Txn {
            zxid,
            session_id: request.session_id,
            xid: request.xid,
            origin: TxnOrigin::default(),
            time_ms,
            body: body.unwrap_or_else(|error| TxnBody::Error(error.code())),
        })
    }

    /// Prepares the end of a session that its client closed or that expired. All later requests of
    /// the session fail.
    pub fn prepare_close_session(
        &mut self,
        tree: &DataTree,
        session_id: SessionId,
        xid: i32,
        time_ms: i64,
    ) -> Result<Txn, EpochUsedUp> {
        let zxid = self.next_zxid()?;
        let body = self.close_session(tree, zxid, session_id);
        let origin = TxnOrigin::default();
        Ok(Txn { zxid, session_id, xid, origin, time_ms, body })
    }

    /// Prepares the creation of a session.
    pub fn prepare_create_session(
        &mut self,
        session_id: SessionId,
        timeout_ms: i32,
        owner: SessionOwner,
        time_ms: i64,
    ) -> Result<Txn, EpochUsedUp> {
        let zxid = self.next_zxid()?;
        self.sessions.create(session_id, owner);
        let body = TxnBody::CreateSession { timeout_ms };
        let origin = TxnOrigin::default();
        Ok(Txn { zxid, session_id, xid: 0, origin, time_ms, body })
    }

    /// Returns what decides on the changes that the client of a request may make.
    fn writer<'a>(
        &'a mut self,
        context: &RequestContext<'a>,
    ) -> Writer<'a, impl Fn(&str) -> Found> {
        let RequestContext { tree, session_id, rights, .. } = *context;
        let outstanding = &self.outstanding;
        let find = move |path: &str| outstanding.node(tree, path).map(|it| (it.acl, it.kind));
        Writer { rights, session_id, tree, find, checked: &mut self.checked }
    }

    fn next_zxid(&mut self) -> Result<Zxid, EpochUsedUp> {
        self.last_zxid = self.last_zxid.next().ok_or(EpochUsedUp(self.last_zxid))?;
        Ok(self.last_zxid)
    }

    fn body(
        &mut self,
        context: &RequestContext<'_>,
        request: &PendingRequest<'_>,
    ) -> Result<TxnBody, ErrorCode> {
        let mut decoder = Decoder::new(request.body);
        match request.op_code {
            OpCode::CreateSession => {
                let timeout_ms = decoder.read_int().map_err(|_| ErrorCode::MarshallingError)?;
                self.sessions.create(request.session_id, request.owner);
                return Ok(TxnBody::CreateSession { timeout_ms });
            }
            OpCode::CloseSession => {
                return Ok(self.close_session(context.tree, context.zxid, request.session_id));
            }
            // `check` is allowed only in a multi (ZOOKEEPER-2623). Only the server deletes
            // containers.
            OpCode::Check | OpCode::DeleteContainer => return Err(ErrorCode::Unimplemented),
            _ => {}
        }

        self.expansion_left = EXPANSION_LENGTH_MAX;
        let decoded = Request::decode(request.op_code, &mut decoder);
        match decoded.map_err(|_| ErrorCode::MarshallingError)? {
            Request::Multi(operations) => self.multi(context, operations),
            Request::Reconfig { joining, leaving, new_members, current_config_id } => {
                let request = Reconfiguration { joining, leaving, new_members, current_config_id };
                self.reconfig(context, request)
            }
            other => self.single(context, other).map(TxnBody::Change),
        }
    }

    fn single(&mut self, context: &RequestContext<'_>, request: Request<'_>) -> Checked {
        self.outstanding.begin();
        self.size.begin();
        self.quotas.begin(std::slice::from_ref(&request));
        let checked = self.change(context, request).and_then(|change| {
            let fits = self.size.admit(context, &self.outstanding, std::slice::from_ref(&change));
            if fits { Ok(change) } else { Err(ErrorCode::QuotaExceeded) }
        });
        match checked {
            Ok(_) => self.outstanding.commit(),
            Err(_) => self.outstanding.roll_back(),
        }
        checked
    }

    /// Checks each operation against the result of the preceding ones. If one fails, none is
    /// applied.
    fn multi(
        &mut self,
        context: &RequestContext<'_>,
        operations: Vec<Request<'_>>,
    ) -> Result<TxnBody, ErrorCode> {
        let count = operations.len();
        let mut changes = Vec::with_capacity(count);
        self.outstanding.begin();
        self.size.begin();
        self.quotas.begin(&operations);

        let mut counter_min = 0;
        for operation in operations {
            let context =
                RequestContext { counter_min: std::mem::take(&mut counter_min), ..*context };
            let checked = match operation {
                Request::Check { path, version: version @ 0..=path::RAISED_COUNTER_MAX }
                    if path.rsplit('/').next() == Some(path::COUNTER_NAME) =>
                {
                    counter_min = version;
                    Ok(TxnChange::Check)
                }
                other => self.change(&context, other),
            };
            match checked {
                Ok(change) => changes.push(change),
                Err(error) => {
                    self.outstanding.roll_back();
                    if error == ErrorCode::SessionMoved {
                        return Err(error);
                    }
                    let index = self.quotas.refused().unwrap_or(changes.len());
                    return Ok(multi_error(count, index, error));
                }
            }
            self.quotas.next_operation();
        }

        if !self.size.admit(context, &self.outstanding, &changes) {
            self.outstanding.roll_back();
            let index = changes.iter().rposition(|change| size::written_path(change).is_some());
            return Ok(multi_error(count, index.unwrap_or(0), ErrorCode::QuotaExceeded));
        }

        self.outstanding.commit();
        Ok(TxnBody::Multi(changes))
    }

    fn close_session(&mut self, tree: &DataTree, zxid: Zxid, session_id: SessionId) -> TxnBody {
        let kind = OwnerKind::Ephemeral(session_id);
        let will_be_there = |path: &String| {
            self.outstanding.node(tree, path).is_some_and(|state| state.kind == kind)
        };
        let mut ephemerals: Vec<String> =
            tree.ephemerals(session_id).filter(will_be_there).collect();
        let mut pending = self.outstanding.pending_ephemerals(kind);
        pending.retain(|path| tree.node(path).is_none_or(|node| node.kind() != kind));
        ephemerals.append(&mut pending);
        ephemerals.sort();
        for path in &ephemerals {
            self.record_deletion(tree, zxid, path);
        }
        self.sessions.close(zxid, session_id);
        TxnBody::CloseSession { ephemerals }
    }

    /// Records the deletion of a znode.
    fn record_deletion(&mut self, tree: &DataTree, zxid: Zxid, path: &str) {
        let parent_path = path::parent(path).unwrap_or("/");
        if let Some(mut parent) = self.outstanding.node(tree, parent_path) {
            parent.num_children -= 1;
            self.outstanding.set(zxid, parent_path, Some(parent));
        }
        self.outstanding.set(zxid, path, None);
    }
}

/// Returns the result of `count` operations, of which the one at `index` has failed.
fn multi_error(count: usize, index: usize, error: ErrorCode) -> TxnBody {
    let mut codes = vec![ErrorCode::RuntimeInconsistency.code(); count];
    codes[..index].fill(0);
    codes[index] = error.code();
    TxnBody::MultiError(codes)
}

type Checked = Result<TxnChange, ErrorCode>;

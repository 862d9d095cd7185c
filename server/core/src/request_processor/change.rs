//! The checks of each kind of write, in ZooKeeper's order because it decides which error a client
//! gets (`PrepRequestProcessor.pRequest2Txn`). No I/O.

use std::sync::Arc;

use bytes::Bytes;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, ErrorCode, OpCode, Permissions, path};
use znodefs_wire::{CreateMode, Request, condition};

use super::bounds;
use super::outstanding::NodeState;
use super::rules::{changed_acl, check_deletion};
use super::{Checked, RequestContext, RequestProcessor, SessionOwner};
use crate::tree::{OwnerKind, TTL_MS_MAX, access, check_quota_data, ephemeral_length, is_built_in};
use crate::txn::TxnChange;

/// The largest size in bytes of the list of a session's ephemeral znodes. The transaction that
/// closes the session contains the list and must fit into a log record (ZOOKEEPER-3496,
/// ZOOKEEPER-4306).
const EPHEMERALS_LENGTH_MAX: usize = 32 << 20;

/// Returns the parent of a path that is not validated yet.
fn parent_of_any(path: &str) -> Result<&str, ErrorCode> {
    match path.rfind('/') {
        Some(slash) if !path.contains('\0') => Ok(&path[..slash]),
        _ => Err(ErrorCode::BadArguments),
    }
}

fn validate(path: &str) -> Result<(), ErrorCode> {
    path::validate(path).map_err(|_| ErrorCode::BadArguments)
}

/// Returns the version after `current` if `expected` is `current` or -1. Skips version -1, which
/// means any version in requests (ZOOKEEPER-4743).
pub(super) fn next_version(current: i32, expected: i32) -> Result<i32, ErrorCode> {
    if expected != -1 && expected != current {
        return Err(ErrorCode::BadVersion);
    }
    match current.wrapping_add(1) {
        -1 => Ok(0),
        next => Ok(next),
    }
}

impl RequestProcessor {
    /// Checks a change and records its result.
    pub(super) fn change(
        &mut self,
        context: &RequestContext<'_>,
        mut request: Request<'_>,
    ) -> Checked {
        if let Request::Check { path, .. } | Request::SetAcl { path, .. } = &mut request
            && let Some((znode, existed_at)) = condition::parse(path)
        {
            self.check_owner(context)?;
            let node =
                validate(znode).and_then(|()| self.node(context, znode).or(Err(condition::UNMET)));
            self.writer(context).may_test(znode, node.as_ref().ok().map(|node| &node.acl))?;
            let node = node?;
            if node.czxid > existed_at {
                return Err(condition::UNMET);
            }
            *path = znode;
            if let Request::Check { version, .. } = request {
                return next_version(node.aversion, version).map(|_| TxnChange::Check);
            }
        }
        let permitted = self.writer(context).may_send(&request, context.counter_min > 0);
        permitted.or_else(|error| self.check_owner(context).and(Err(error)))?;
        match request {
            Request::Create(create) => self.create(context, create),
            Request::Delete { path, version } => self.delete(context, path, version),
            Request::SetData { path, data, version } => self.set_data(context, path, data, version),
            Request::SetAcl { path, acl, version } => self.set_acl(context, path, &acl, version),
            Request::Check { path, version } => self.check_version(context, path, version),
            _ => Err(ErrorCode::Unimplemented),
        }
    }

    fn check_owner(&mut self, context: &RequestContext<'_>) -> Result<(), ErrorCode> {
        self.sessions.check(context.tree, context.session_id, context.owner)
    }

    pub(super) fn node(
        &self,
        context: &RequestContext<'_>,
        path: &str,
    ) -> Result<NodeState, ErrorCode> {
        self.outstanding.node(context.tree, path).ok_or(ErrorCode::NoNode)
    }

    fn fixup_acl(
        &mut self,
        context: &RequestContext<'_>,
        acl: &[Acl],
    ) -> Result<Arc<[Acl]>, ErrorCode> {
        // The last list is a normalized one, whose entries do not depend on the client.
        if *self.last_acl == *acl {
            return Ok(self.last_acl.clone());
        }
        let fixed = access::fixup_acl(acl, context.rights, self.options.schemes)?;
        if acl.iter().any(|entry| entry.scheme == "auth") {
            self.count_expansion(access::encoded_length(&fixed))?;
        }
        self.last_acl = fixed.clone();
        Ok(fixed)
    }

    /// Limits how much longer than its request a transaction gets through ACLs.
    pub(super) fn count_expansion(&mut self, length: usize) -> Result<(), ErrorCode> {
        let left = self.expansion_left.checked_sub(length);
        self.expansion_left = left.ok_or(ErrorCode::InvalidAcl)?;
        Ok(())
    }

    fn create(&mut self, context: &RequestContext<'_>, create: CreateRequest<'_>) -> Checked {
        let mode = CreateMode::from_flags(create.flags).ok_or(ErrorCode::BadArguments)?;
        let kind = self.kind_of_new(context, &create, mode)?;
        if kind.is_ephemeral() && context.owner == SessionOwner::LOCAL {
            return Err(ErrorCode::EphemeralOnLocalSession);
        }
        self.check_owner(context)?;
        let parent_path = parent_of_any(create.path)?;
        let asked = self.fixup_acl(context, &create.acl)?;
        let mut parent = self.node(context, parent_path)?;
        let acl = self.acl_of_new(context, &create, kind, asked, &parent.acl)?;

        parent.child_counter = parent.child_counter.max(context.counter_min);
        let mut path = create.path.to_string();
        if mode.is_sequential() {
            // The counter saturates, so further names would repeat.
            if parent.child_counter == i32::MAX {
                return Err(ErrorCode::BadArguments);
            }
            path.push_str(&format!("{:010}", parent.child_counter));
        }
        validate(&path)?;
        if self.outstanding.exists(context.tree, &path) {
            return Err(ErrorCode::NodeExists);
        }
        if parent.kind.is_ephemeral() {
            return Err(ErrorCode::NoChildrenForEphemerals);
        }
        bounds::check_path(context, &path)?;
        bounds::check_acl(context, &acl)?;
        check_quota_data(&path, create.data.as_deref())?;
        let data_length = create.data.as_ref().map_or(0, Bytes::len) as i32;
        if kind.is_ephemeral() {
            self.check_ephemerals(context, &path)?;
        }
        self.quotas.add(context, &path, 1, i64::from(data_length))?;

        parent.child_counter = parent.child_counter.saturating_add(1);
        parent.num_children += 1;
        let parent_child_counter = parent.child_counter;
        self.outstanding.set(context.zxid, parent_path, Some(parent));
        let kind = self.kind_in_bounds(context, &path, kind);
        let state = NodeState {
            kind,
            acl: acl.clone(),
            version: 0,
            aversion: 0,
            child_counter: 0,
            num_children: 0,
            data_length,
            czxid: context.zxid,
            mzxid: context.zxid,
        };
        self.record(context, &path, 0, state)?;
        Ok(TxnChange::Create {
            path,
            data: create.data,
            acl,
            ephemeral_owner: kind.to_stored(),
            parent_child_counter,
            with_stat: create.op_code != OpCode::Create,
        })
    }

    fn kind_of_new(
        &self,
        context: &RequestContext<'_>,
        create: &CreateRequest<'_>,
        mode: CreateMode,
    ) -> Result<OwnerKind, ErrorCode> {
        if mode.has_ttl() && !self.options.extended_types_enabled {
            return Err(ErrorCode::Unimplemented);
        }
        // Only `createTTL` has a time to live in its record.
        let is_ttl_operation = create.op_code == OpCode::CreateTtl;
        if mode.has_ttl() != is_ttl_operation {
            return Err(ErrorCode::BadArguments);
        }
        // The operation decides whether the znode is a container, not the mode.
        Ok(match create.op_code {
            OpCode::CreateContainer => OwnerKind::Container,
            OpCode::CreateTtl => {
                if !(1..=TTL_MS_MAX).contains(&create.ttl_ms) {
                    return Err(ErrorCode::BadArguments);
                }
                OwnerKind::Ttl { ttl_ms: create.ttl_ms }
            }
            _ if mode.is_ephemeral() => OwnerKind::Ephemeral(context.session_id),
            _ => OwnerKind::Persistent,
        })
    }

    fn delete(&mut self, context: &RequestContext<'_>, path: &str, version: i32) -> Checked {
        self.check_owner(context)?;
        let parent_path = parent_of_any(path)?;
        if is_built_in(path) {
            return Err(ErrorCode::BadArguments);
        }
        let parent = self.node(context, parent_path)?;
        self.writer(context).may_change(path, &parent.acl, Permissions::DELETE)?;
        let node = self.node(context, path)?;
        check_deletion(context, path, &node)?;
        next_version(node.version, version)?;
        if node.num_children > 0 {
            return Err(ErrorCode::NotEmpty);
        }
        self.quotas.add(context, path, -1, -i64::from(node.data_length))?;
        self.size.count(context, path, &node, -node.size(path));
        self.record_deletion(context.tree, context.zxid, path);
        Ok(TxnChange::Delete { path: path.to_string() })
    }

    fn set_data(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        data: Option<Bytes>,
        version: i32,
    ) -> Checked {
        self.check_owner(context)?;
        validate(path)?;
        let mut node = self.node(context, path)?;
        self.writer(context).may_change(path, &node.acl, Permissions::WRITE)?;
        check_quota_data(path, data.as_deref())?;
        let data_length = data.as_ref().map_or(0, Bytes::len) as i32;
        self.quotas.add(context, path, 0, i64::from(data_length) - i64::from(node.data_length))?;
        node.version = next_version(node.version, version)?;
        let old_size = node.size(path);
        node.data_length = data_length;
        node.mzxid = context.zxid;
        let version = node.version;
        self.record(context, path, old_size, node)?;
        Ok(TxnChange::SetData { path: path.to_string(), data, version })
    }

    fn set_acl(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        acl: &[Acl],
        version: i32,
    ) -> Checked {
        self.check_owner(context)?;
        validate(path)?;
        let acl = self.fixup_acl(context, acl)?;
        let mut node = self.node(context, path)?;
        self.writer(context).may_change(path, &node.acl, Permissions::ADMIN)?;
        // Before the version, like all permissions: with a wrong one, a mount asks whether it may.
        self.check_passage(context, path, &node, &acl)?;
        node.aversion = next_version(node.aversion, version)?;
        let acl = changed_acl(&mut self.refusals, context, path, &node, acl)?;
        bounds::check_acl(context, &acl)?;
        let old_size = node.size(path);
        node.acl = acl.clone();
        let aversion = node.aversion;
        self.record(context, path, old_size, node)?;
        Ok(TxnChange::SetAcl { path: path.to_string(), acl, aversion })
    }

    /// Records the new state of a znode that had `old_size` bytes.
    fn record(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        old_size: i64,
        node: NodeState,
    ) -> Result<(), ErrorCode> {
        let growth = node.size(path) - old_size;
        if growth > 0 {
            bounds::check(context, path, &node)?;
            self.ledger.charge(context, path, &node)?;
        }
        self.size.count(context, path, &node, growth);
        self.outstanding.set(context.zxid, path, Some(node));
        Ok(())
    }

    fn check_version(&mut self, context: &RequestContext<'_>, path: &str, version: i32) -> Checked {
        self.check_owner(context)?;
        let node = validate(path).and_then(|()| self.node(context, path));
        self.writer(context).may_check(path, node.as_ref().ok().map(|node| &node.acl))?;
        next_version(node?.version, version)?;
        Ok(TxnChange::Check)
    }

    fn check_ephemerals(&self, context: &RequestContext<'_>, path: &str) -> Result<(), ErrorCode> {
        let applied = context.tree.ephemerals_length(context.session_id);
        let prepared = self.outstanding.ephemerals_length();
        let length = applied + prepared + ephemeral_length(path);
        if length > EPHEMERALS_LENGTH_MAX || self.has_max_ephemerals(context) {
            return Err(ErrorCode::QuotaExceeded);
        }
        Ok(())
    }

    /// Returns whether the session has reached its maximum number of ephemeral znodes.
    fn has_max_ephemerals(&self, context: &RequestContext<'_>) -> bool {
        let max = match self.options.ephemerals_per_session_max {
            0 => return false,
            max => max,
        };
        let applied = context.tree.session_ephemerals_count(context.session_id);
        // `ephemerals_count` includes other sessions, but is cheap.
        applied + self.outstanding.ephemerals_count() >= max && {
            let kind = OwnerKind::Ephemeral(context.session_id);
            applied + self.outstanding.pending_ephemerals(kind).len() >= max
        }
    }
}

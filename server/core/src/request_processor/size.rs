//! Limits the size of the whole tree (`maxTreeBytes`). No I/O.
//!
//! The net growth of a transaction counts, so a full tree still accepts deletions and replacements.
//! Above the limit there is a *reserve* for locks. Each host may use only a fixed *share* of it, so
//! a script that leaks locks blocks only its own host. Renames may use half of the reserve for the
//! inode numbers and times that mounts add to the ACLs.

use std::collections::{BTreeMap, VecDeque};

use znodefs_wire::role::rule::LOCKS_PATH;
use znodefs_wire::stat::size;
use znodefs_wire::{Acl, Permissions, Zxid, path};

use super::RequestContext;
use super::outstanding::{NodeState, OutstandingChanges};
use crate::tree::DataTree;
use crate::tree::{OwnerKind, ZOOKEEPER_PATH};
use crate::txn::TxnChange;

/// The maximum data length of a lock or registration that is accepted although the tree is full.
pub(super) const SMALL_DATA_MAX: i32 = 4 << 10;

/// The bytes of locks that one host may add to a full tree.
const SHARE: i64 = 256 << 10;

/// Locks may exceed `maxTreeBytes` by `maxTreeBytes / RESERVE_DIVISOR`, or by `SHARES_MIN * SHARE`
/// if that is more.
const RESERVE_DIVISOR: i64 = 8;
const SHARES_MIN: i64 = 16;

/// Minimum time between two warnings.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The bytes that a request adds to the tree.
#[derive(Clone, Copy, Debug, Default)]
struct Growth {
    ordinary: i64,
    /// The part of `ordinary` that is the metadata of created and deleted znodes.
    of_metadata: i64,
    of_locks: i64,
    /// Growth from the superuser's writes below `/zookeeper`. It is never refused, so that a
    /// revocation or a quota can stop the host that fills the tree.
    exempt: i64,
}

#[derive(Debug, Default)]
pub(super) struct SizeLimit {
    /// 0 for no limit.
    bytes_max: i64,
    request: Growth,
    /// The growth of each prepared transaction that may not be applied yet, and their sum.
    prepared: VecDeque<(Zxid, i64)>,
    prepared_sum: i64,
    /// By host, the paths and czxids of the locks that this leader has accepted above the limit.
    borrowed: BTreeMap<String, BTreeMap<String, Zxid>>,
    warned_ms: Option<i64>,
}

/// Returns the znode that a change may enlarge.
pub(super) fn written_path(change: &TxnChange) -> Option<&str> {
    match change {
        TxnChange::Create { path, .. }
        | TxnChange::SetData { path, .. }
        | TxnChange::SetAcl { path, .. } => Some(path),
        _ => None,
    }
}

/// Returns whether a znode may be written to a full tree: it is small, and either not persistent or
/// at or below `/znodefs`.
fn may_use_reserve(path: &str, node: &NodeState) -> bool {
    node.data_length <= SMALL_DATA_MAX && is_of_locks(path, node.kind)
}

pub(super) fn is_of_locks(path: &str, kind: OwnerKind) -> bool {
    kind != OwnerKind::Persistent
        || path::parent(LOCKS_PATH).is_some_and(|top| path::is_within(path, top))
}

/// Returns the size of the entries that grant nothing, in which mounts store metadata.
fn metadata_size(acl: &[Acl]) -> i64 {
    let entries = acl.iter().filter(|entry| entry.permissions == Permissions::default());
    entries.map(|entry| size::of_acl(std::slice::from_ref(entry)).cast_signed()).sum()
}

impl SizeLimit {
    pub(super) fn new(bytes_max: u64) -> SizeLimit {
        SizeLimit { bytes_max: bytes_max.try_into().unwrap_or(0), ..SizeLimit::default() }
    }

    /// Forgets all transactions after leadership was lost.
    pub(super) fn reset(&mut self) {
        *self = SizeLimit { bytes_max: self.bytes_max, ..SizeLimit::default() };
    }

    /// Returns the bytes that a tree can still take, if it has a limit. They are negative above it.
    pub(super) fn room(&self, tree: &DataTree) -> Option<i64> {
        (self.bytes_max > 0).then(|| self.bytes_max - tree.size().cast_signed())
    }

    /// Begins a request.
    pub(super) fn begin(&mut self) {
        self.request = Growth::default();
    }

    /// Records that the request enlarges a znode by so many bytes.
    pub(super) fn count(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        node: &NodeState,
        bytes: i64,
    ) {
        if path::is_within(path, ZOOKEEPER_PATH) && context.rights.may_exceed_size() {
            self.request.exempt += bytes;
        } else if may_use_reserve(path, node) {
            self.request.of_locks += bytes;
        } else {
            self.request.ordinary += bytes;
            if self.bytes_max > 0 && bytes.abs() == node.size(path) {
                self.request.of_metadata += bytes.signum() * metadata_size(&node.acl);
            }
        }
    }

    /// Returns whether the tree has room for the request, whose changes `outstanding` contains.
    pub(super) fn admit(
        &mut self,
        context: &RequestContext<'_>,
        outstanding: &OutstandingChanges,
        changes: &[TxnChange],
    ) -> bool {
        if self.bytes_max == 0 {
            return true;
        }
        let Growth { mut ordinary, of_metadata, of_locks, exempt } = self.request;
        let growth = ordinary + of_locks + exempt;
        let excess = self.future_size(context) + growth - self.bytes_max;
        let reserve = (self.bytes_max / RESERVE_DIVISOR).max(SHARES_MIN * SHARE);
        // A new rule may be longer than the ACLs that it replaces.
        let sets_access = || {
            context.rights.may_exceed_size()
                && changes.iter().all(|it| matches!(it, TxnChange::SetAcl { .. }))
        };
        if excess <= 0 {
            self.borrowed.clear();
        }
        if excess <= reserve / 2 {
            ordinary -= of_metadata.max(0);
        }
        let fits = match ordinary {
            _ if excess <= 0 || sets_access() => true,
            1.. => false,
            _ if ordinary + of_locks <= 0 => true,
            _ => excess <= reserve && self.borrow(context, outstanding, changes),
        };
        if !fits {
            self.warn(context, changes);
        } else if growth != 0 {
            self.prepared.push_back((context.zxid, growth));
            self.prepared_sum += growth;
        }
        fits
    }

    /// Returns the size of the tree after all prepared requests.
    fn future_size(&mut self, context: &RequestContext<'_>) -> i64 {
        while let Some(&(zxid, growth)) = self.prepared.front()
            && zxid <= context.tree.last_applied()
        {
            self.prepared.pop_front();
            self.prepared_sum -= growth;
        }
        context.tree.size().cast_signed() + self.prepared_sum
    }

    /// Charges the locks that a request writes to its host's [`SHARE`]. Returns false if they do
    /// not fit.
    fn borrow(
        &mut self,
        context: &RequestContext<'_>,
        outstanding: &OutstandingChanges,
        changes: &[TxnChange],
    ) -> bool {
        let find = |path: &str| outstanding.node(context.tree, path);
        let own = self.borrowed.entry(context.rights.host().into()).or_default();
        let mut used = 0;
        own.retain(|path, czxid| {
            let node = find(path).filter(|node| node.czxid == *czxid);
            used += node.as_ref().map_or(0, |node| node.size(path));
            node.is_some()
        });
        let mut new = BTreeMap::new();
        for path in changes.iter().filter_map(written_path).filter(|it| !own.contains_key(*it)) {
            if let Some(node) = find(path).filter(|node| may_use_reserve(path, node))
                && new.insert(path.to_owned(), node.czxid).is_none()
            {
                used += node.size(path);
            }
        }
        if used <= SHARE {
            own.extend(new);
        }
        used <= SHARE
    }

    fn warn(&mut self, context: &RequestContext<'_>, changes: &[TxnChange]) {
        // The clock may have been set back.
        if self.warned_ms.is_none_or(|last| context.time_ms.abs_diff(last) >= WARNING_INTERVAL_MS) {
            self.warned_ms = Some(context.time_ms);
            tracing::warn!(
                host = %context.rights.host(),
                path = %changes.iter().rev().find_map(written_path).unwrap_or("/"),
                limit = self.bytes_max,
                "rejected a write: the tree is full (delete znodes, or raise maxTreeBytes)"
            );
        }
    }
}

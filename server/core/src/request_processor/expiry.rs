//! Finds and deletes expired containers and znodes with a time to live (`ContainerManager`). Ages
//! come from [`WriteTimes`], not from wall clocks. No I/O.

use znodefs_wire::SessionId;
use znodefs_wire::role::rule;

use super::{EpochUsedUp, RequestProcessor, WriteTimes};
use crate::rights::is_queue;
use crate::tree::{DataTree, NodeRef, OwnerKind};
use crate::txn::{Txn, TxnBody, TxnChange, TxnOrigin};

/// Returns whether a znode without children is expired, `idle_ms` after its data was written.
fn is_due(kind: OwnerKind, child_counter: i32, idle_ms: u64, never_used_ms_max: i64) -> bool {
    let idle_ms = i64::try_from(idle_ms).unwrap_or(i64::MAX);
    match kind {
        OwnerKind::Container => {
            child_counter > 0 || (never_used_ms_max > 0 && idle_ms > never_used_ms_max)
        }
        OwnerKind::Ttl { ttl_ms } => idle_ms > ttl_ms,
        OwnerKind::Persistent | OwnerKind::Ephemeral(_) => false,
    }
}

/// The age at which the queue of a file lock is deleted if it has never had a contender.
const UNUSED_QUEUE_MS_MAX: u64 = 60_000;

fn is_unused_queue(kind: OwnerKind, idle_ms: u64, path: impl FnOnce() -> String) -> bool {
    kind == OwnerKind::Container && idle_ms > UNUSED_QUEUE_MS_MAX && is_queue(&path())
}

/// The number of znodes searched at once, which takes at most a millisecond.
const SLICE: u32 = 4096;

/// Bytes of paths that one slice returns: deleting a znode takes longer the deeper it is.
const PATHS_LENGTH_MAX: usize = 64 << 10;

impl RequestProcessor {
    /// Searches a part of the tree for znodes that have expired, or whose time to live ends within
    /// `ahead_ms`, beginning with number `first`. Returns their paths for
    /// [`RequestProcessor::prepare_delete_container`], and the number for the next call, if there
    /// are more znodes.
    ///
    /// A container without children is expired if it had some before, or after `never_used_ms_max`
    /// unless that is 0.
    pub fn expired_nodes(
        &self,
        tree: &DataTree,
        times: &WriteTimes,
        never_used_ms_max: i64,
        ahead_ms: u64,
        first: u32,
    ) -> (Vec<String>, Option<u32>) {
        let due = |node: &NodeRef<'_>| {
            let has_ttl = matches!(node.kind(), OwnerKind::Ttl { .. });
            let idle_ms = times.age_ms(node.stat().mzxid) + if has_ttl { ahead_ms } else { 0 };
            node.num_children() == 0
                && (is_due(node.kind(), node.child_counter(), idle_ms, never_used_ms_max)
                    || is_unused_queue(node.kind(), idle_ms, || node.path()))
        };
        let (nodes, mut next) = tree.expirable_nodes(first, SLICE);
        let (mut paths, mut length) = (Vec::new(), 0);
        for (place, node) in nodes.filter(|(_, node)| due(node)) {
            let path = node.path();
            length += path.len();
            paths.push(path);
            if length >= PATHS_LENGTH_MAX {
                next = Some(place + 1);
                break;
            }
        }
        (paths, next)
    }

    /// Returns the time until a znode with a time to live expires, counting prepared changes.
    /// `None` for other znodes, and for one with children.
    pub fn time_left_ms(&self, tree: &DataTree, path: &str, times: &WriteTimes) -> Option<u64> {
        let state = self.outstanding.node(tree, path).filter(|state| state.num_children == 0)?;
        let OwnerKind::Ttl { ttl_ms } = state.kind else { return None };
        Some((ttl_ms.cast_unsigned() + 1).saturating_sub(times.age_ms(state.mzxid)))
    }

    /// Prepares the deletion of an expired znode. Returns `None` without using a zxid if prepared
    /// changes have renewed it, or if it is the top of an access rule, which would be lost.
    pub fn prepare_delete_container(
        &mut self,
        tree: &DataTree,
        path: &str,
        time_ms: i64,
        times: &WriteTimes,
        never_used_ms_max: i64,
    ) -> Result<Option<Txn>, EpochUsedUp> {
        let due = self.outstanding.node(tree, path).is_some_and(|state| {
            let idle_ms = times.age_ms(state.mzxid);
            state.num_children == 0
                && (is_due(state.kind, state.child_counter, idle_ms, never_used_ms_max)
                    || is_unused_queue(state.kind, idle_ms, || path.into()))
                && !rule::is_top(&state.acl, path)
        });
        if !due {
            return Ok(None);
        }
        let zxid = self.next_zxid()?;
        self.record_deletion(tree, zxid, path);
        let body = TxnBody::Change(TxnChange::Delete { path: path.to_string() });
        let (session_id, origin) = (SessionId(0), TxnOrigin::default());
        Ok(Some(Txn { zxid, session_id, xid: 0, origin, time_ms, body }))
    }
}

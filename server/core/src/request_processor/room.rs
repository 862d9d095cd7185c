//! Computes the maximum length to which a znode's data can grow, so that a mount can report a full
//! tree or quota at `write` instead of at `close`. No I/O.
//!
//! Any replica can compute this from its own tree and settings. The result is only a hint, since
//! the leader decides whether to accept a change.

use znodefs_wire::Permissions;

use super::RequestProcessor;
use super::size::{SMALL_DATA_MAX, is_of_locks};
use crate::rights::Rights;
use crate::tree::DataTree;

impl RequestProcessor {
    /// Returns the length up to which a client can make the data of a znode grow, if a hard quota or
    /// the size of the tree limits it. Those who may not write the znode learn nothing.
    pub fn length_max(&self, tree: &DataTree, path: &str, rights: &Rights) -> Option<u64> {
        let quota = tree.quota(path).filter(|_| self.options.enforce_quota);
        let quota = quota.filter(|quota| quota.limits.byte_hard_limit > -1);
        let in_quota = quota.map(|quota| quota.limits.byte_hard_limit - quota.bytes);
        let in_tree = self.size.room(tree);
        in_quota.or(in_tree)?;

        let node = tree.node(path).filter(|node| rights.has(Permissions::WRITE, node.acl()))?;
        let length = i64::from(node.stat().data_length);
        let with = |room: i64| length.saturating_add(room.max(0));
        let reserve = if is_of_locks(path, node.kind()) { SMALL_DATA_MAX.into() } else { 0 };
        let limits = [in_quota.map(with), in_tree.map(|room| with(room).max(reserve))];
        limits.into_iter().flatten().min().map(i64::cast_unsigned)
    }
}

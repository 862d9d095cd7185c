//! Recognizes the znodes of an earlier tree that must not return, since they belonged to locks.

use znodefs_core::tree::{DataTree, NodeRef, OwnerKind};
use znodefs_file_view::metadata;
use znodefs_wire::path;

/// Whether a znode has nothing that would have outlasted its holders, like a lock or its queue.
pub(crate) fn is_transient(tree: &DataTree, path: &str, node: NodeRef<'_>) -> bool {
    let is_ephemeral = |name| tree.node(&path::join(path, name)).is_some_and(NodeRef::is_ephemeral);
    let is_used_container = node.kind() == OwnerKind::Container && node.child_counter() > 0;
    let is_empty = || node.data().is_none_or(<[u8]>::is_empty) && node.children().all(is_ephemeral);
    node.is_ephemeral() || (is_used_container || may_be_ttl_lock(node)) && is_empty()
}

pub(crate) fn may_be_ttl_lock(node: NodeRef<'_>) -> bool {
    matches!(node.kind(), OwnerKind::Ttl { .. }) && metadata::has_ttl_lock_mark(node.acl())
}

//! The digest with which Apache ZooKeeper's servers compare their trees: the sum of a CRC-32 for
//! each znode. It covers neither access control lists nor the znodes below `/zookeeper`.

use znodefs_core::tree::{DataTree, NodeRef, ZOOKEEPER_PATH};

/// Returns the digest of a tree.
pub(crate) fn of_tree(tree: &DataTree) -> i64 {
    tree.nodes().map(|node| i64::from(of_node(node))).fold(0, i64::wrapping_add)
}

fn of_node(node: NodeRef<'_>) -> u32 {
    let path = node.path();
    if path.strip_prefix(ZOOKEEPER_PATH).is_some_and(|rest| rest.starts_with('/')) {
        return 0;
    }
    let stat = node.stat();
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(if path == "/" { b"" } else { path.as_bytes() });
    checksum.update(node.data().unwrap_or_default());
    for number in [stat.czxid.0, stat.mzxid.0, stat.pzxid.0, stat.ctime, stat.mtime] {
        checksum.update(&number.to_be_bytes());
    }
    for number in [stat.version, node.child_counter(), stat.aversion] {
        checksum.update(&number.to_be_bytes());
    }
    checksum.update(&node.kind().to_stored().to_be_bytes());
    checksum.finalize()
}

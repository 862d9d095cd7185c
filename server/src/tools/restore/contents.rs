//! Chooses the znodes of a backup that a restore into a running ensemble writes. No I/O.

use znodefs_common::subtree::{Archive, Entry, Original, Value, absolute};
use znodefs_core::tree::{DataTree, NodeRef, OwnerKind, ZOOKEEPER_PATH};
use znodefs_file_view::metadata;
use znodefs_wire::{CreateMode, path};

use crate::history::transient::{is_transient, may_be_ttl_lock};

/// A subtree of a backup, with paths relative to a chroot.
pub(super) struct Contents<'a> {
    /// Has no entries if the top is missing or transient.
    pub archive: Archive<'a>,
    /// The number of transient znodes, without and with their children.
    pub transients: usize,
    pub ephemerals: usize,
    /// Restored znodes that may have been locks with a TTL.
    pub possible_locks: Vec<String>,
}

impl<'a> Contents<'a> {
    pub(super) fn of(backup: &'a DataTree, chroot: Option<&str>, top: &str) -> Contents<'a> {
        let mut archive = Archive::in_memory(top);
        for (path, ancestor) in &mut archive.ancestors {
            if let Some(node) = backup.node(&absolute(chroot, path)) {
                *ancestor = entry(node);
            }
        }
        let mut contents =
            Contents { archive, transients: 0, ephemerals: 0, possible_locks: Vec::new() };
        let mut entries = Vec::new();
        let mut unvisited = vec![top.to_owned()];
        while let Some(path) = unvisited.pop() {
            let source = absolute(chroot, &path);
            let Some(node) = backup.node(&source).filter(|_| source != ZOOKEEPER_PATH) else {
                continue;
            };
            if is_transient(backup, &source, node) {
                contents.transients += 1;
                contents.ephemerals += 1 + node.num_children() as usize;
                contents.archive.ignored.extend((!node.is_ephemeral()).then_some(path));
                continue;
            }
            contents.possible_locks.extend(may_be_ttl_lock(node).then(|| path.clone()));
            unvisited.extend(node.children().map(|name| path::join(&path, name)));
            entries.push((path, entry(node)));
        }
        contents.archive.entries = entries.into_iter().collect();
        contents
    }
}

fn entry(node: NodeRef<'_>) -> Entry<'_> {
    let (mode, ttl_ms) = match node.kind() {
        OwnerKind::Container => (CreateMode::Container, 0),
        OwnerKind::Ttl { ttl_ms } => (CreateMode::PersistentWithTtl, ttl_ms),
        OwnerKind::Persistent | OwnerKind::Ephemeral(_) => (CreateMode::Persistent, 0),
    };
    let stat = node.stat();
    let original = Original { czxid: stat.czxid, mode, ttl_ms, counter: node.child_counter() };
    let data = node.data().map_or(Value::Null, Value::Borrowed);
    Entry { original: Some(original), ..Entry::new(data, metadata::for_copy(node.acl(), &stat)) }
}

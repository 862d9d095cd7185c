//! Updates this mount's locks when watch events arrive.

use std::sync::Arc;

use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::naming;
use znodefs_wire::{EventType, WatchedEvent, path};

use crate::ops::Filesystem;

/// Notices that another client has broken a lock, or that the holder of a lock directory is gone.
pub(crate) fn check_locks(fs: &Arc<Filesystem>, event: &WatchedEvent) {
    if event.event_type == EventType::NodeCreated {
        fs.locks.ephemerals().note_recreated(&event.path);
    }
    if event.event_type != EventType::NodeDeleted {
        return;
    }
    fs.locks.znode_deleted(&event.path, event.zxid);

    // A lock directory has a hidden ephemeral child. Once that is gone, delete the directory.
    if path::name(&event.path) != naming::HOLDER || fs.access.check_writable().is_err() {
        return;
    }
    let Some(directory) = path::parent(&event.path) else { return };
    let witnessed = fs.cache.inodes().at_path(directory).map(Inode::czxid).max();
    if witnessed.is_some() {
        let tree = fs.tree.clone();
        let directory = directory.to_string();
        // If the deletion fails, the servers delete the empty container later.
        tokio::spawn(async move { tree.reap(&directory, witnessed).await });
    }
}

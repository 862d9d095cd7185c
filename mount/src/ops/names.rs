//! Maps a name in a directory to its entry, the path of its znode, and the fences of the locks at
//! that path.

pub(crate) mod renamed_locks;
pub(crate) mod ttl;

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::FileAttr;
use znodefs_mount_core::cache::Moment;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::{Fence, LockId, ids};
use znodefs_mount_core::locks::table::LockKey;
use znodefs_mount_core::naming::{self, FileName};
use znodefs_wire::path;

use super::Filesystem;
use crate::caller::Caller;

/// The reply to a lookup. Each one raises the inode's lookup count by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LookupReply {
    /// The attributes, with the inode number in `ino`.
    pub attributes: FileAttr,
    /// Distinguishes inodes with the same number.
    pub generation: u64,
    /// The moment as of which the entry is known to be valid, if that is later than the request.
    pub as_of: Option<Moment>,
}

impl LookupReply {
    pub fn inode(&self) -> InodeNo {
        InodeNo(self.attributes.ino.0)
    }
}

/// Returns the path of the znode that a name stands for, without its suffix.
pub(super) fn path_of(fs: &Filesystem, (parent, name): (InodeNo, &OsStr)) -> Option<String> {
    let inodes = fs.cache.inodes();
    let directory = inodes.get(parent)?;
    match naming::parse(name, directory.is_root()).ok()? {
        FileName::Znode(name) | FileName::AsDirectory(name) | FileName::Creation(name, _) => {
            Some(path::join(&directory.path, &name))
        }
        FileName::Data | FileName::Status => None,
    }
}

/// Returns whether a lost lock at this path still stops its holder's changes.
pub(super) fn has_fence(fs: &Filesystem, path: &str) -> bool {
    let registry = fs.locks.registry();
    registry.at(path).any(|lock| lock.is_lost() && registry.is_fenced(lock.id()))
}

/// Returns the lost znodes at a path for which the caller is fenced.
pub(super) async fn fences_at(fs: &Filesystem, caller: Caller, path: &str) -> Vec<LockId> {
    let lost = fs.locks.lost_by(caller.thread).await;
    let registry = fs.locks.registry();
    ids(lost
        .iter()
        .filter_map(|fence| registry.get(fence.id))
        .filter(|lock| lock.is_znode_at(path)))
}

pub(super) fn fence_of(fs: &Filesystem, key: LockKey) -> Option<Arc<Fence>> {
    fs.locks.registry().of_file_lock(key).map(|lock| lock.fence.clone())
}

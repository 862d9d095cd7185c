//! The state of a [`Filesystem`] that a successor takes over. Each part of the file system saves
//! and loads its own state.

use fuser::Errno;
use serde::{Deserialize, Serialize};
use znodefs_mount_core::cache::file_times::ShownTimes;
use znodefs_mount_core::kernel::{HandleNo, ThreadId};
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::LockKind;
use znodefs_mount_core::view::saved::SavedView;
use znodefs_wire::Zxid;

use super::directories::OpenDirectory;
use super::estale::retries::EstaleRetries;
use super::{Filesystem, lock_znode, locking};
use crate::cache::recent::Recent;
use crate::files::handles::SavedHandles;
use crate::files::saved::SavedFiles;
use crate::locks::queues::take_over::Waiter;
use crate::locks::saved::{LockWork, SavedLocks};
use crate::tree::SavedTree;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFilesystem {
    tree: SavedTree,
    view: SavedView,
    locks: SavedLocks,
    files: SavedFiles,
    file_times: Vec<((Zxid, Zxid), ShownTimes)>,
    directories: SavedHandles<OpenDirectory>,
    recent: Recent,
    misses: Vec<(ThreadId, String)>,
    estale_retries: EstaleRetries,
}

/// The locks of a predecessor, which are loaded and not yet watched.
pub(crate) struct InheritedLocks(LockWork);

impl InheritedLocks {
    /// Watches the locks and their holders again. Returns the calls that wait for a lock, which
    /// must be made again.
    pub(crate) fn resume(self, fs: &Filesystem) -> Vec<Waiter> {
        let locks: Vec<_> = fs.locks.registry().all().cloned().collect();
        let waiters = fs.locks.resume(self.0, fs.cache.kernel().is_some());
        let is_read_only = |handle: &HandleNo| {
            fs.files.get(*handle).is_some_and(|file| !file.state().mode().write)
        };
        for lock in locks {
            let id = lock.id();
            match (lock.kind, lock.holder) {
                (LockKind::File(key, _), Holder::Owner(_, owner))
                    if lock.handles.iter().any(is_read_only) =>
                {
                    locking::release_after_close(fs, key, owner.pid);
                }
                (LockKind::File(..), _) => {}
                (LockKind::Znode(znode), _) => {
                    match znode.process.map(|process| fs.locks.processes.watch(process)) {
                        None => {}
                        Some(Ok(ended)) => lock_znode::end_with(fs, id, ended),
                        Some(Err(Errno::ESRCH)) => lock_znode::end_with(fs, id, Box::pin(async {})),
                        Some(Err(errno)) => tracing::error!(
                            path = %lock.path, errno = errno.code(),
                            "cannot watch a process; its znode remains until this mount ends"
                        ),
                    }
                }
            }
        }
        fs.committer.set_timer();
        waiters
    }
}

impl Filesystem {
    /// Returns whether the file system is quiesced for a take-over, with `calls` requests still
    /// pending.
    pub(crate) fn can_save(&self, calls: usize) -> bool {
        self.locks.is_quiesced(calls) && self.cache.lock().can_save()
    }

    /// The file system must be quiesced: no task runs, no replay is under way, and the only pending
    /// calls wait for locks.
    pub(crate) fn save(&self) -> SavedFilesystem {
        let view = self.cache.lock().save();
        let file_times = self.cache.file_times.lock().save();
        SavedFilesystem {
            tree: self.tree.save(),
            view,
            locks: self.locks.save(),
            files: self.committer.save(),
            file_times,
            directories: self.listings.open.save(),
            recent: self.recent.clone(),
            misses: self.misses.save(),
            estale_retries: self.estale_retries.clone(),
        }
    }

    /// Loads a predecessor's state into a new file system, which must be attached to the kernel and
    /// continue the predecessor's clock. The only outside effect is to invalidate kernel caches, so
    /// the take-over can still be aborted.
    pub(crate) fn load(&self, saved: SavedFilesystem) -> InheritedLocks {
        self.tree.load(saved.tree);
        self.cache.lock().load(saved.view);
        if self.tree.options().fresh {
            // The predecessor may have let the kernel cache dentries.
            self.cache.lock().expire_directories();
        }
        let work = self.locks.load(saved.locks);
        self.committer.load(saved.files);
        self.cache.file_times.lock().load(saved.file_times);
        self.listings.open.load(saved.directories);
        self.recent.load(saved.recent);
        for (thread, path) in saved.misses {
            self.misses.record(thread, path);
        }
        self.estale_retries.load(saved.estale_retries);
        InheritedLocks(work)
    }
}

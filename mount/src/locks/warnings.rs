//! Warnings about locks that do not do what a script expects. Scripts run in loops, so each warning
//! appears once a minute for a path.

use znodefs::path::is_within;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::LockKind;

use super::Locks;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    /// An attempt to change a lock that another mount holds in a lock area.
    ForeignLock,
    /// An attempt to create a file in a lock directory that another mount holds in a lock area.
    ForeignDirectory,
    MisspelledSuffix,
    LockedDirectory,
    RenamedFile,
    /// A bind mount of a file that was removed or replaced.
    BoundFile,
}

impl Locks {
    /// Counts a warning, and returns whether to log it.
    pub(crate) fn is_due(&self, topic: Topic, path: &str) -> bool {
        self.warnings.lock().admit_with_count((topic, path.into()), self.tree.now()).is_some()
    }

    /// Returns the inodes and paths of the file locks at and below a path.
    pub(crate) fn locked_files(&self, top: &str) -> Vec<(InodeNo, String)> {
        let registry = self.registry();
        let within = registry.fenced().filter(|lock| is_within(&lock.path, top) && !lock.is_lost());
        let files = within.filter_map(|lock| match lock.kind {
            LockKind::File(key, _) => Some((key.inode, lock.path.clone())),
            LockKind::Znode(_) => None,
        });
        files.collect()
    }

    pub(crate) fn warn_renamed(&self, path: &str) {
        if self.is_due(Topic::RenamedFile, path) {
            tracing::warn!(
                %path,
                "a locked file was renamed: the lock stays with the old name, and does not exclude \
                 a lock of the new name (lock a separate file that is never renamed)"
            );
        }
    }
}

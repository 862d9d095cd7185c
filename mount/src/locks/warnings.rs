//! Warnings about locks that do not do what a script expects. Scripts run in loops, so each warning
//! appears once a minute for a path.

use super::Locks;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Topic {
    /// An attempt to change a lock that another mount holds in a lock area.
    ForeignLock,
    /// An attempt to create a file in a lock directory that another mount holds in a lock area.
    ForeignDirectory,
    MisspelledSuffix,
    LockedDirectory,
    /// A bind mount of a file that was removed or replaced.
    BoundFile,
    LostData,
}

impl Locks {
    /// Counts a warning, and returns whether to log it.
    pub(crate) fn is_due(&self, topic: Topic, path: &str) -> bool {
        self.warnings.lock().admit_with_count((topic, path.into()), self.tree.now()).is_some()
    }
}

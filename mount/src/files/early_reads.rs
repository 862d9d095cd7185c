//! The kernel raises the inotify event for a local write at once, but the data is visible only
//! after the commit. A watcher that reads in between finds the old value, so the commit must raise
//! the event again.

use super::FileHandle;
use crate::caller::Caller;
use crate::caller::processes::Processes;

impl FileHandle {
    /// Records that a program reads the file without seeing this handle's uncommitted changes.
    pub(crate) fn value_seen(&self) {
        self.state().value_seen(|| self.is_committing());
    }

    /// Like [`FileHandle::value_seen`] for a stat(2). The writer's own calls do not count, since
    /// they show its buffered length.
    pub(crate) fn attributes_seen(&self, processes: &dyn Processes, caller: Caller) {
        let is_writable = self.state().mode().write;
        if is_writable && !processes.is_thread_of(self.opening.thread.as_pid(), caller.thread) {
            self.value_seen();
        }
    }
}

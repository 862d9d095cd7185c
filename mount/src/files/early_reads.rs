//! The kernel raises the inotify event for a local write at once, but the data is visible only
//! after the commit. A watcher that reads in between finds the old value, so the commit must raise
//! the event again.

use znodefs_mount_core::files::open_file::usage::EarlyRead;

use super::FileHandle;
use crate::caller::Caller;
use crate::caller::processes::Processes;

impl FileHandle {
    /// Records that a program reads the file without seeing this handle's uncommitted changes.
    pub(crate) fn value_seen(&self) {
        let mut state = self.state();
        if state.is_changed() || self.is_committing() {
            state.early_read = EarlyRead::MaybeAfterClose;
        }
    }

    /// Like [`FileHandle::value_seen`] for a stat(2). The writer's own calls do not count, since
    /// they show its buffered length.
    pub(crate) fn attributes_seen(&self, processes: &dyn Processes, caller: Caller) {
        let is_writable = self.state().mode().write;
        if is_writable && !processes.is_thread_of(self.opening.thread.as_pid(), caller.thread) {
            self.value_seen();
        }
    }

    /// Records a `FLUSH`. The reads so far have come before the kernel's `IN_CLOSE_WRITE`, so that
    /// event need not be raised again.
    pub(crate) fn note_flush_for_watchers(&self) {
        let mut state = self.state();
        state.early_read = state.early_read.min(EarlyRead::AfterModify);
    }

    /// Returns whether a program has read the file before the commit that has just ended. Resets
    /// that record unless further changes are buffered.
    pub(super) fn take_early_read(&self) -> EarlyRead {
        let mut state = self.state();
        if state.is_changed() { state.early_read } else { std::mem::take(&mut state.early_read) }
    }
}

//! The kernel reports a local write at once, but its data is visible only after the commit. A
//! watcher that looks in between finds the old value, so the commit must repeat the event.

use super::FileHandle;
use crate::caller::Caller;
use crate::formats::{convert, v2};

/// The last event of the kernel after which a program has found a file without its changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EarlyLook {
    /// None since the last change, whose event makes watchers look again.
    #[default]
    None,
    /// A descriptor was closed after the look, so `IN_CLOSE_WRITE` comes after it too.
    AfterModify,
    /// The kernel reports the last close before it sends `RELEASE`.
    MaybeAfterClose,
}

impl FileHandle {
    /// Records that a program asks for the value of this file's inode.
    pub(crate) fn value_seen(&self) {
        let mut state = self.state();
        if state.is_changed() || self.is_committing() {
            state.look = EarlyLook::MaybeAfterClose;
        }
    }

    /// Like [`FileHandle::value_seen`] for the attributes, in which the writer sees its own length.
    pub(crate) fn attributes_seen(&self, caller: Caller) {
        let is_writable = self.state().mode().write;
        if is_writable && !caller.belongs_to(self.opening.thread) {
            self.value_seen();
        }
    }

    /// Records that a descriptor is being closed.
    pub(crate) fn closing(&self) {
        let mut state = self.state();
        state.look = state.look.min(EarlyLook::AfterModify);
    }

    /// Returns the look that a commit has outdated. It also counts for the changes that remain.
    pub(super) fn take_look(&self) -> EarlyLook {
        let mut state = self.state();
        if state.is_changed() { state.look } else { std::mem::take(&mut state.look) }
    }
}

convert!(enum EarlyLook = v2::EarlyLook { None, AfterModify, MaybeAfterClose });

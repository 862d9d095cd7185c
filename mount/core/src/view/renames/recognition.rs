//! Decides from the events of a transaction whether it is a rename, and queues its replay.

use znodefs_wire::filter::Description;

use super::{Candidate, KernelView, Transition};
use crate::cache::Inode;
use crate::cache::inode_table::Replacement;
use crate::events::echo::ZnodeChange;
use crate::events::rename_detector::{Detected, Rename};
use crate::naming::OWN_ZNODE;
use crate::znode::Shape;

impl KernelView {
    /// Returns whether a change may be a part of a rename, as opposed to the bookkeeping of mounts.
    pub fn may_rename(&self, znode: &str) -> bool {
        !(self.options.is_whole_tree && znode.split('/').nth(1) == Some(OWN_ZNODE))
    }

    /// Processes a remote change. Returns whether it was queued as the end of a rename.
    pub(in crate::view) fn queue_if_rename(&mut self, change: &ZnodeChange) -> bool {
        self.finish_rename_unless_in(change.zxid);
        if !self.may_rename(&change.path) {
            return false;
        }
        match self.renames.detector.step(change, self.announcer.changes.next_number()) {
            Detected::Nothing => false,
            Detected::OntoData(directory, zxid) => {
                if self.renames.proofs.verdicts.get(&zxid) == Some(&true) {
                    let is_proven = self.announced().missed_of(&directory).is_none();
                    let replacement = Replacement { zxid, keeps_znode: true, is_proven };
                    self.file_replaced(&directory, replacement);
                }
                false
            }
            Detected::Mistake => {
                self.renames.stages.decide();
                self.announcer.changes.cancel_rename(change.zxid);
                false
            }
            Detected::Rename(rename) if self.is_disproved(&rename) => false,
            Detected::Rename(mut rename) => {
                // The deletion of a target that was a plain file becomes part of the rename. That
                // of a directory, a link or an ephemeral znode is replayed separately.
                let is_of_files = self.renames.special_deletion < Some(rename.zxid);
                let deletion =
                    if is_of_files { self.renames.detector.deletion_of_target() } else { None };
                rename.first = deletion.unwrap_or(rename.first);
                let replaces = rename.keeps_target || deletion.is_some();
                let is_held = !self.inodes.within(&rename.from).is_empty();
                if !(is_held || self.concerns(&rename.from) || self.concerns(&rename.to)) {
                    return false;
                }
                // Working directories move only with a replayed rename(2), so queue it even if the
                // queue is long.
                let is_needed = self.inodes.at_path(&rename.from).any(Inode::is_accessed_directory);
                let queue = &mut self.announcer.changes;
                let is_queued =
                    (is_needed || queue.is_exact()) && queue.queue_rename(&rename, change.after);
                self.renames
                    .stages
                    .apply(rename.zxid, Transition::Recognize(Candidate { rename, replaces }));
                is_queued
            }
        }
    }

    /// Returns whether a transaction that creates and deletes like a rename is known not to be one.
    fn is_disproved(&self, rename: &Rename) -> bool {
        if let Some(is_rename) = self.renames.proofs.verdicts.get(&rename.zxid) {
            return !is_rename;
        }
        // An unfiltered watch of the whole tree would have seen the marker that a mount sets with
        // each rename.
        if self.options.is_whole_tree && !self.described.is_filtered() {
            return true;
        }
        // A rename would not turn a file's data into null, nor a directory's null into data.
        let differs = |inode: &Inode| {
            let described = rename.new_path(&inode.path).and_then(|path| self.described.get(&path));
            let Some(Description::Present { is_null, .. }) = described else { return false };
            inode.shape.is_leaf() && *is_null
                || inode.shape == Shape::Directory
                    && inode.znode.null_data == Some(true)
                    && !is_null
        };
        self.inodes
            .within(&rename.from)
            .into_iter()
            .filter_map(|number| self.inodes.get(number))
            .any(differs)
    }
}

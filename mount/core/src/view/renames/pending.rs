//! Queries about remotely renamed inodes, between the watch event and the replay.

use std::sync::Arc;

use znodefs_wire::{Stat, Zxid};

use super::Moved;
use crate::cache::{Dentry, Inode};
use crate::events::rename_detector::Rename;
use crate::kernel::InodeNo;
use crate::view::KernelView;

/// Where a renamed inode is on the way to its new dentry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewName {
    /// The rename is still to be replayed.
    Pending,
    /// The replay has left it without a dentry, although programs may watch it.
    Missing,
    /// It has its dentry, needs none, or was never renamed.
    Settled,
}

impl KernelView {
    /// Returns the paths of the renamed directories at and below `path` that the replay has left
    /// without a dentry.
    pub fn nameless_directories(&self, path: &str) -> Vec<Arc<str>> {
        let held =
            self.inodes.within(path).into_iter().filter_map(|number| self.inodes.get(number));
        let nameless = held
            .filter(|inode| inode.shape.is_directory() && self.new_name(inode) == NewName::Missing);
        nameless.map(|inode| inode.path.clone()).collect()
    }

    /// Returns whether inotify may report the writes to a file under a name that it no longer has, and
    /// no queued replay will correct that.
    pub fn is_misreported(&self, number: InodeNo) -> bool {
        let is_uncorrected = |inode: &Inode| {
            inode.unreplayed_renames > 0 && self.new_name(inode) != NewName::Pending
        };
        self.inodes.is_retired(number) || self.inodes.get(number).is_some_and(is_uncorrected)
    }

    /// Returns whether a remote rename has moved the znode `found`, or its directory, while a
    /// lookup waited for the server. `directory` is a clone from before the request.
    pub(crate) fn has_moved_away(&self, directory: &Inode, dentry: Dentry, found: &Stat) -> bool {
        let is_elsewhere = |now: &Inode| now.was_renamed() && now.czxid() != directory.czxid();
        self.inodes.get(directory.number).is_some_and(is_elsewhere)
            || self
                .inodes
                .find_former(dentry)
                .is_some_and(|inode| inode.generation == found.czxid.0 as u64)
    }

    /// Returns the directory inodes that were at `path` before the renames that are still to be
    /// replayed.
    pub(crate) fn former_directories(&self, path: &str) -> Vec<&Inode> {
        let pending = self.renames.stages.all_moved().filter(|moved| moved.has_directories);
        // Follow the path through the pending renames. The last of them has created its znode.
        let mut now = path.to_string();
        let mut created = None;
        for Moved { rename, .. } in pending {
            if let Some(next) = rename.new_path(&now) {
                now = next;
                created = Some(rename.zxid);
            }
        }
        let moved = self.inodes.at_path(&now).filter(|inode| Some(inode.czxid()) == created);
        let mut found: Vec<_> = moved.collect();
        if found.is_empty() {
            found.extend(
                self.inodes
                    .at_path(path)
                    .filter(|inode| !self.renames.stages.has_directories(inode.czxid())),
            );
        }
        found.retain(|inode| inode.shape.is_directory());
        found
    }

    pub(crate) fn new_name(&self, inode: &Inode) -> NewName {
        let stages = &self.renames.stages;
        if !inode.was_renamed() {
            NewName::Settled
        } else if stages.has_directories(inode.czxid()) || stages.is_source(inode.number) {
            NewName::Pending
        } else if inode.is_accessed && !self.inodes.is_named(inode) {
            NewName::Missing
        } else {
            NewName::Settled
        }
    }

    /// Returns the inode that has moved with a remote rename, unless a local call has since removed
    /// or renamed it.
    pub(crate) fn rename_source(&self, rename: &Rename) -> Option<&Inode> {
        let inode = self.inodes.get(self.renames.stages.moved(rename.zxid)?.source?)?;
        let is_last_move = self.announcer.changes.is_renamed(&inode.path);
        (!inode.lifecycle.is_unlinked() && is_last_move).then_some(inode)
    }

    /// Returns whether watch events prove that a rename has moved this inode's znode, and not
    /// another znode at the same path.
    pub(super) fn is_moved_by(&self, inode: &Inode, rename: &Rename) -> bool {
        let known = inode.existed_at();
        let is_earlier = |zxid: Option<Zxid>| {
            zxid.is_none_or(|deleted| known < deleted && deleted < rename.zxid)
        };
        known < rename.zxid
            && !inode.was_deleted_before(rename.zxid)
            && (inode.shape.is_leaf() || !rename.keeps_target)
            && self
                .announcer
                .announced
                .missed_of(&inode.path)
                .is_none_or(|up_to| up_to >= rename.zxid)
            && !self.announcer.changes.deletions(&inode.path).any(is_earlier)
    }
}

//! Queries about remotely renamed inodes, between the watch event and the replay.

use znodefs_wire::{Stat, Zxid};

use super::{PendingRename, Renames};
use crate::cache::inode_table::InodeTable;
use crate::cache::{Dentry, Inode};
use crate::events::announcer::Announcer;
use crate::events::rename_detector::Rename;

/// The parts of the view that track remote renames until their replay.
#[derive(Clone, Copy)]
pub struct PendingRenames<'a> {
    pub(super) renames: &'a Renames,
    pub(super) inodes: &'a InodeTable,
    pub(super) announcer: &'a Announcer,
}

impl<'a> PendingRenames<'a> {
    /// Returns whether a remote rename has moved the znode `found`, or its directory, while a
    /// lookup waited for the server. `directory` is a clone from before the request.
    pub fn has_moved_away(self, directory: &Inode, dentry: Dentry, found: &Stat) -> bool {
        let is_elsewhere = |now: &Inode| now.was_renamed() && now.czxid() != directory.czxid();
        self.inodes.get(directory.number).is_some_and(is_elsewhere)
            || self
                .inodes
                .find_former(dentry)
                .is_some_and(|inode| inode.generation == found.czxid.0 as u64)
    }

    /// Returns the directory inodes that were at `path` before the renames that are still to be
    /// replayed.
    pub fn former_directories(self, path: &str) -> Vec<&'a Inode> {
        let pending = self.renames.pending.values().filter(|pending| pending.moves_directories);
        // Follow the path through the pending renames. The last of them has created its znode.
        let mut now = path.to_string();
        let mut created = None;
        for PendingRename { rename, .. } in pending {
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
                    .filter(|inode| !self.renames.moves_directories(inode.czxid())),
            );
        }
        found.retain(|inode| inode.shape.is_directory());
        found
    }

    /// Returns whether the rename that has moved an inode is still to be replayed.
    pub fn is_moving(self, inode: &Inode) -> bool {
        inode.was_renamed()
            && (self.renames.moves_directories(inode.czxid())
                || self.renames.is_source(inode.number))
    }

    /// Returns the inode that has moved with a remote rename, unless a local call has since removed
    /// or renamed it.
    pub fn source_of(self, rename: &Rename) -> Option<&'a Inode> {
        let inode = self.inodes.get(self.renames.pending.get(&rename.zxid)?.source?)?;
        let is_last_move = self.announcer.changes.is_renamed(&inode.path);
        (!inode.lifecycle.is_unlinked() && is_last_move).then_some(inode)
    }

    /// Returns whether an inode that programs may watch has no dentry although its rename was
    /// replayed.
    pub fn is_nameless(self, inode: &Inode) -> bool {
        inode.was_renamed()
            && inode.is_accessed
            && !self.inodes.is_named(inode)
            && !self.is_moving(inode)
    }

    /// Returns whether watch events prove that a rename has moved this inode's znode, and not
    /// another znode at the same path.
    pub(super) fn is_moved_by(self, inode: &Inode, rename: &Rename) -> bool {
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

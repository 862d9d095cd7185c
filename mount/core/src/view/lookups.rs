//! Maintains the kernel's lookup counts, and records which directories programs have accessed. Only
//! those directories can have inotify watches, so only their changes are replayed, and the servers
//! need not report any others.

use super::KernelView;
use crate::cache::Moment;
use crate::cache::inode_table::{Dentry, Inode};
use crate::cache::listing::EntryKind;
use crate::events::announced::{Announced, AnnouncedKind, Child};
use crate::kernel::InodeNo;
use crate::znode::{Shape, Znode};

impl KernelView {
    /// Counts a lookup that a server has answered, unless a remote rename has moved the znode or its
    /// directory meanwhile. `directory` is a clone from before the request. Without a `shape`, the
    /// znode has its natural one.
    pub fn lookup_answered(
        &mut self,
        directory: &Inode,
        dentry: Dentry,
        shape: Option<Shape>,
        path: &str,
        znode: Znode,
    ) -> Option<Inode> {
        if self.has_moved_away(directory, dentry, &znode.stat) {
            return None;
        }
        let shape =
            shape.unwrap_or_else(|| self.inodes.shape_of(dentry.parent, dentry.name, &znode));
        Some(self.add_lookup(dentry, shape, path, znode))
    }

    /// Records that the kernel looks up the inode of a name for a program, and counts the lookup.
    pub fn add_lookup(&mut self, dentry: Dentry, shape: Shape, path: &str, znode: Znode) -> Inode {
        let mut inode = self.add_replayed_lookup(dentry, shape, path, znode);
        self.accessed(inode.number);
        // A program has seen the znode, so its queued creation must not be merged with a later
        // deletion into no event.
        self.announcer.changes.stop_merging(path);
        // After a rename, an accessed inode may have a parent that is not marked as accessed yet.
        self.accessed(dentry.parent);
        inode.is_accessed = true;
        inode
    }

    /// Like [`add_lookup`](Self::add_lookup), for the replay helper.
    pub(crate) fn add_replayed_lookup(
        &mut self,
        dentry: Dentry,
        shape: Shape,
        path: &str,
        znode: Znode,
    ) -> Inode {
        self.expiring_files.found(path, znode.stat.czxid);
        let inode = self.inodes.add_lookup(dentry, shape, path, znode);
        if self.is_announcing && record_seen(&mut self.announcer.announced, inode) {
            self.effects.wake();
        }
        let inode = inode.clone();
        self.inodes.attributes_shown(inode.number, self.replies.now);
        self.sweeper().check();
        inode
    }

    /// Counts the lookup of a name that has no znode.
    pub fn add_placeholder(&mut self, dentry: Dentry, shape: Shape, path: &str) -> Inode {
        self.inodes.add_placeholder(dentry, shape, path).clone()
    }

    /// Counts another lookup of an inode, which may have lost its dentry.
    pub(crate) fn look_up_again(&mut self, number: InodeNo) -> Option<Inode> {
        self.inodes.look_up_again(number).cloned()
    }

    /// Returns the file type and inode number with which a listing shows a znode that was requested at
    /// `asked`. For a small directory it records the type, which may change before the survey.
    pub fn entry_listed(
        &mut self,
        asked: Moment,
        dentry: Dentry,
        path: &str,
        found: Option<Znode>,
        is_small: bool,
    ) -> EntryKind {
        let Some(znode) = found.filter(|znode| !znode.is_abandoned()) else {
            return EntryKind::Gone;
        };
        self.expiring_files.found(path, znode.stat.czxid);
        let shape = self.inodes.shape_of(dentry.parent, dentry.name, &znode);
        let is_current = is_small && !self.replies.has_changed(asked, path);
        if is_current && self.is_announcing && shape.is_name() {
            let child = Child::new(&znode.stat, AnnouncedKind::of(shape));
            self.announcer.announced.observe(path, child);
            self.announcer.changes.stop_merging(path);
        }
        EntryKind::Known(shape, self.inodes.show_number(dentry, shape, path, &znode))
    }

    /// Records that a program can reach an inode, and therefore the directories above it.
    pub(super) fn accessed(&mut self, mut number: InodeNo) {
        while let Some(inode) = self.inodes.access(number) {
            if self.is_announcing && inode.is_live() && inode.shape.is_directory() {
                self.announcer.announced.restart_survey(&inode.path);
                self.effects.wake();
            }
            number = inode.parent;
        }
    }

    /// Records that the inodes at and below a path have moved there.
    pub(super) fn moved_to(&mut self, path: &str) {
        if !self.is_announcing {
            return;
        }
        let moved =
            self.inodes.within(path).into_iter().filter_map(|number| self.inodes.get(number));
        for inode in moved {
            if record_seen(&mut self.announcer.announced, inode) {
                self.effects.wake();
            }
        }
    }
}

/// Adds an inode that programs see to the announced state. Returns whether it is a directory that
/// needs a survey.
fn record_seen(announced: &mut Announced, inode: &Inode) -> bool {
    if inode.shape == Shape::Data || !inode.is_live() {
        return false;
    }
    let is_new = inode.is_accessed_directory() && announced.hold(&inode.path);
    if inode.shape.is_name() {
        let kind = AnnouncedKind::of(inode.shape);
        announced.observe(&inode.path, Child::new(&inode.znode.stat, kind));
    }
    is_new
}

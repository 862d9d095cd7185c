//! Decides which dentries and attributes the kernel may cache.

use std::time::Duration;

use znodefs_wire::Permissions;

use super::KernelView;
use crate::cache::{Inode, Moment, ROOT};
use crate::kernel::InodeNo;

impl KernelView {
    /// Returns whether servers report changes of a znode and its children, which requires read
    /// permission.
    pub(crate) fn is_reported(&self, inode: &Inode) -> bool {
        let rights = self.options.identities.rights(&inode.znode.acl);
        inode.number == ROOT || rights.owner.0 & Permissions::READ.0 != 0
    }

    /// Returns whether the kernel may cache the dentry by which an inode was looked up.
    pub fn may_keep_name(
        &self,
        asked: Moment,
        parent: InodeNo,
        name: &str,
        number: InodeNo,
    ) -> bool {
        self.inodes.get(number).is_some_and(|inode| {
            // A lookup with a suffix may return the inode of another name. That dentry is not
            // cached.
            inode.parent == parent
                && name == &*inode.name
                && !(inode.shape.is_directory() && inode.znode.is_file_again())
                && !self.changes().is_pending(&inode.path)
                && self.may_keep_attributes(asked, number)
        })
    }

    /// Returns whether the kernel may cache an inode's attributes.
    pub(crate) fn may_keep_attributes(&self, asked: Moment, number: InodeNo) -> bool {
        self.inodes.get(number).is_some_and(Inode::is_live)
            && self.is_current(asked, number)
            && !self.has_old_name(number)
    }

    /// Returns an inode whose attributes the kernel may cache, and for how long.
    pub fn attributes_validity(
        &self,
        asked: Moment,
        number: InodeNo,
    ) -> Option<(&Inode, Duration)> {
        let inode = self.inodes.get(number).filter(|_| self.may_keep_attributes(asked, number))?;
        Some((inode, self.replies.acl_validity(&inode.path)))
    }

    /// Returns whether the kernel may cache the listings of a directory that are requested from now on.
    pub fn may_keep_listings(&self, directory: &Inode) -> bool {
        self.replies.may_keep(self.moment(), &directory.path) && self.is_reported(directory)
    }

    /// Returns whether a listing that was requested at `taken` is known to be current.
    pub fn is_listing_current(&self, taken: Moment, directory: &str) -> bool {
        self.replies.may_keep(taken, directory)
    }

    /// Returns whether a listing that was requested at `taken` is known to be outdated.
    pub fn is_listing_stale(&self, taken: Moment, directory: &str) -> bool {
        self.replies.is_caching && self.replies.has_changed(taken, directory)
    }

    /// Returns whether a directory that a program has accessed may be gone. After a local rmdir,
    /// the echo drops the directory from the announced state before its inode is unlinked.
    pub fn may_be_deleted(&self, directory: &str) -> bool {
        let is_released = self.is_announcing && self.announced().is_complete(directory).is_none();
        is_released || self.announced().is_outdated(directory)
    }

    /// Returns whether events show that an inode has not changed since a moment.
    pub fn is_unchanged(&self, asked: Moment, number: InodeNo) -> bool {
        if !self.is_announcing {
            return false;
        }
        self.inodes.get(number).is_some_and(|inode| {
            self.is_reported(inode) && !self.replies.has_changed(asked, &inode.path)
        })
    }

    /// Returns whether the state of an inode at a moment may still be used.
    pub fn is_current(&self, asked: Moment, number: InodeNo) -> bool {
        self.replies.is_caching && self.is_unchanged(asked, number)
    }
}

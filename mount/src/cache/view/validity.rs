//! Decides which names and attributes the kernel may cache, and which names are known to be absent.

use std::ffi::OsStr;

use znodefs::{Permissions, path};

use super::KernelView;
use crate::cache::{Inode, Moment, ROOT};
use crate::events::announced::Child;
use crate::naming::{self, FileName};

impl KernelView {
    /// Returns whether servers report changes of a znode and its children, which requires read
    /// permission.
    pub(crate) fn is_reported(&self, inode: &Inode) -> bool {
        let rights = self.options.identities.rights(&inode.znode.acl);
        inode.number == ROOT || rights.owner.0 & Permissions::READ.0 != 0
    }

    /// Returns whether the kernel may cache the name by which an inode was looked up.
    pub(crate) fn may_keep_name(
        &self,
        asked: Moment,
        parent: u64,
        name: &str,
        number: u64,
    ) -> bool {
        self.inodes.get(number).is_some_and(|inode| {
            // With a suffix, the znode has another name.
            inode.parent == parent
                && name == &*inode.name
                && !self.changes().is_pending(&inode.path)
                && self.may_keep_attributes(asked, number)
        })
    }

    /// Returns whether the kernel may cache an inode's attributes.
    pub(crate) fn may_keep_attributes(&self, asked: Moment, number: u64) -> bool {
        self.inodes.get(number).is_some_and(Inode::is_live)
            && self.is_current(asked, number)
            && !self.transit().has_old_name(number)
    }

    /// Returns whether a directory that a program has accessed may be gone. The echo of a local
    /// removal releases it before its inode loses its name.
    pub(crate) fn may_be_deleted(&self, directory: &str) -> bool {
        let is_released = self.is_announcing && self.announced().is_complete(directory).is_none();
        is_released || self.announced().is_outdated(directory)
    }

    /// Records that a lookup requested at a moment has not found a name, unless that has changed.
    pub(crate) fn keep_absence(&mut self, asked: Moment, parent: u64, name: &OsStr) {
        let Some(directory) = self.inodes.get(parent).filter(|inode| inode.is_live()) else {
            return;
        };
        let Ok(FileName::Znode(name)) = naming::parse(name, directory.is_root()) else { return };
        let znode = path::join(&directory.path, &name);
        if self.answers.may_keep(asked, &znode) {
            self.answers.absent.put(znode.into(), self.answers.journal.now());
        }
    }

    /// Returns whether events show that an inode has not changed since a moment.
    pub(crate) fn is_unchanged(&self, asked: Moment, number: u64) -> bool {
        let inode = self.inodes.get(number).filter(|_| self.is_announcing);
        inode.is_some_and(|it| self.is_reported(it) && !self.answers.has_changed(asked, &it.path))
    }

    /// Returns whether the state of an inode at a moment may still be used.
    pub(crate) fn is_current(&self, asked: Moment, number: u64) -> bool {
        self.answers.is_caching && self.is_unchanged(asked, number)
    }

    /// Returns whether a znode was deleted here or not found, without later events.
    pub(crate) fn is_known_absent(&mut self, znode: &str) -> bool {
        let as_of = self.answers.absent.get(znode).copied();
        // A listing may have shown a znode that no event reports.
        as_of.is_some_and(|as_of| self.answers.may_keep(as_of, znode))
            && self.announced().child(znode).is_none()
    }

    /// Returns whether a name in a directory is free, because all names there are known and no
    /// change of it was reported. No event reports a znode that its ACL hides from the mount, so
    /// only the servers know whether it can be created.
    pub(crate) fn seems_free(&self, znode: &str) -> bool {
        self.answers.is_caching
            && self.announced().is_absent(znode)
            && !self.changes().is_pending(znode)
            && self.inodes.at_path(znode).next().is_none()
            && !self.echoes.is_undecided(znode)
    }

    /// Records that the servers have refused to create a znode because it exists.
    pub(crate) fn note_existing(&mut self, znode: &str) {
        self.answers.absent.pop(znode);
        if self.seems_free(znode) {
            self.announcer.announced.note(znode, Child::default());
        }
    }
}

//! Inodes that another client has renamed. Such an inode gets its new znode with the event, so that
//! requests follow at once. It gets its new name from the replay or from an earlier lookup. In
//! between, only the replay helper finds it, by its *former* name.

use std::sync::Arc;

use znodefs::{Stat, Zxid};

use super::{Dentry, Inode, InodeTable};
use crate::events::rename_detector::Rename;
use crate::tree::Shape;

/// How much of its znode's stat an inode knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Knowledge {
    /// A server has described it.
    Described,
    /// Only events have told that a rename has created it.
    CreatedByRename,
    /// Only events have told that a rename has set its data. They do not show its czxid.
    SetByRename,
}

/// The format of a take-over has no field for [`Knowledge`], so the stat carries it: as this version,
/// which no ACL has, and as a czxid of zero.
const UNDESCRIBED: i32 = -2;

impl Knowledge {
    fn of(stat: &Stat) -> Knowledge {
        match (stat.czxid, stat.aversion) {
            (Zxid::ZERO, UNDESCRIBED) => Knowledge::SetByRename,
            (_, UNDESCRIBED) => Knowledge::CreatedByRename,
            _ => Knowledge::Described,
        }
    }

    /// Returns the stat of a znode that has followed a rename.
    fn stat_after(rename: &Rename, before: Stat) -> Stat {
        let czxid = if rename.keeps_target { Zxid::ZERO } else { rename.zxid };
        Stat { czxid, pzxid: rename.zxid, version: 0, aversion: UNDESCRIBED, ..before }
    }
}

/// Returns the last transaction at which a znode is known to have existed.
pub(super) fn last_zxid(stat: &Stat) -> Zxid {
    stat.czxid.max(stat.mzxid).max(stat.pzxid)
}

impl Inode {
    pub(crate) fn knowledge(&self) -> Knowledge {
        Knowledge::of(&self.znode.stat)
    }

    /// Returns whether a rename, here or elsewhere, has given it another znode than its first.
    pub(crate) fn was_renamed(&self) -> bool {
        self.generation != self.czxid().0 as u64 && !self.is_root()
    }

    /// Returns the last transaction at which its znode is known to have had its path.
    pub(crate) fn existed_at(&self) -> Zxid {
        last_zxid(&self.znode.stat)
    }

    /// Returns whether events show that its znode was gone before a transaction.
    pub(crate) fn was_deleted_before(&self, zxid: Zxid) -> bool {
        self.lifecycle
            .deleted_at()
            .is_some_and(|deleted| self.existed_at() < deleted && deleted < zxid)
    }

    /// Returns whether the znode that was found at its path is its own. Events do not tell the
    /// czxid of a target that a rename has set, but only one znode can have spanned that rename.
    pub(crate) fn is(&self, found: &Stat) -> bool {
        if self.knowledge() == Knowledge::SetByRename {
            return (found.czxid..=found.mzxid).contains(&self.existed_at());
        }
        found.czxid == self.czxid()
    }

    /// Returns whether it has the znode of an earlier copy, at the same path.
    pub(crate) fn is_in_place_of(&self, copy: &Inode) -> bool {
        self.path == copy.path && (self.czxid() == copy.czxid() || copy.is(&self.znode.stat))
    }
}

impl InodeTable {
    /// Records a deletion, so that no rename of a later znode takes the inodes at its path along.
    pub(in crate::cache) fn deleted(&mut self, path: &str, zxid: Zxid) {
        for number in self.paths.get(path).into_iter().flatten() {
            let inode = self.inodes.get_mut(number).filter(|it| !it.was_deleted_before(zxid));
            inode.into_iter().for_each(|inode| inode.lifecycle.record_deletion(zxid));
        }
    }

    /// Ends the files without a name at a path that a local rename replaces. Its znode may remain.
    pub(super) fn drop_replaced(&mut self, path: &str) {
        let replaced = self.at_path(path).filter(|it| it.shape.is_leaf());
        for number in replaced.map(|inode| inode.number).collect::<Vec<_>>() {
            self.vanish(number, false);
        }
    }

    /// Gives an inode at or below the source of a rename its new znode.
    pub(in crate::cache) fn move_along(&mut self, number: u64, rename: &Rename) {
        let Some(inode) = self.inodes.get_mut(&number) else { return };
        let Some(path) = rename.new_path(&inode.path) else { return };
        inode.znode.stat = Knowledge::stat_after(rename, inode.znode.stat);
        inode.listed = None;
        self.set_path(number, path.into());
    }

    pub(in crate::cache) fn count_unreplayed_rename(&mut self, number: u64, change: i32) {
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.unreplayed_renames = inode.unreplayed_renames.saturating_add_signed(change);
        }
    }

    /// Turns the name of an inode into its former name.
    pub(in crate::cache) fn depart(&mut self, number: u64) {
        let Some(inode) = self.get(number).filter(|inode| self.is_named(inode)) else { return };
        let name = (inode.parent, inode.name.clone());
        self.vanish(number, true);
        self.former.entry(name).or_insert(number);
    }

    /// Records that the kernel has moved a departed inode to a name that it has left again.
    pub(in crate::cache) fn pass(&mut self, number: u64, dentry: Dentry) {
        if self.get(number).is_some_and(|inode| inode.is_live() && !self.is_named(inode)) {
            let name = self.set_name(number, dentry);
            self.former.insert((dentry.parent, name), number);
        }
    }

    /// Gives a departed inode its new name, which must be free.
    pub(in crate::cache) fn arrive(&mut self, number: u64, dentry: Dentry) {
        let name = self.set_name(number, dentry);
        self.names.entry(dentry.parent).or_default().insert(name, number);
    }

    fn set_name(&mut self, number: u64, dentry: Dentry) -> Arc<str> {
        self.vanish(number, true);
        self.retired.remove(&number);
        let name: Arc<str> = dentry.name.into();
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.parent = dentry.parent;
            inode.name = name.clone();
        }
        name
    }

    /// Returns the departed inode of a znode that a lookup has found.
    pub(in crate::cache) fn departed(&self, path: &str, shape: Shape, found: &Stat) -> Option<u64> {
        let fits = |it: &&Inode| it.was_renamed() && it.shape == shape && it.is(found);
        self.at_path(path)
            .filter(fits)
            .find(|it| !self.is_named(it) && !self.is_retired(it.number))
            .map(|it| it.number)
    }

    /// Returns the inode that had a name before the renames that are still to be replayed.
    pub(crate) fn find_former(&self, Dentry { parent, name }: Dentry) -> Option<&Inode> {
        if self.former.is_empty() {
            return None;
        }
        self.get(*self.former.get(&(parent, name.into()))?)
    }

    pub(in crate::cache) fn drop_former_name(&mut self, number: u64) {
        let Some(inode) = self.get(number).filter(|it| self.has_former_name(it)) else { return };
        self.former.remove(&(inode.parent, inode.name.clone()));
    }

    pub(super) fn has_former_name(&self, inode: &Inode) -> bool {
        let found = self.find_former(Dentry::new(inode.parent, &inode.name));
        found.is_some_and(|found| found.number == inode.number)
    }

    /// Returns whether an inode's name leads to it.
    pub(crate) fn is_named(&self, inode: &Inode) -> bool {
        self.find(inode.parent, &inode.name).is_some_and(|found| found.number == inode.number)
    }
}

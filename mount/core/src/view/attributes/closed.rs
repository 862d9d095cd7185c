//! *Closed* directories: those that the mount may not read because of an ACL, such as a mistyped
//! access rule, although programs may still watch them.
//!
//! No watch event tells what happens in a closed directory. When it becomes readable again, a
//! listing finds the deleted entries. The remaining entries then become readable one by one, and
//! the ACL event of each is compared with the announced state. If an outage hides these events, the
//! comparison starts at the zxid at which access was lost.

use serde::{Deserialize, Serialize};
use znodefs_wire::{Stat, Zxid, path};

use super::{AttributeEvents, KernelView, Unreadable};
use crate::cache::inode_table::InodeTable;
use crate::events::announced::Announced;
use crate::events::announcer::Announcer;
use crate::view::effects::Effects;

/// The range of zxids in which a directory was unreadable, so that its entries caused no watch
/// events.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Gap {
    after: Zxid,
    /// `None` while the directory is still unreadable.
    until: Option<Zxid>,
}

/// The parts of the view that track directories which the mount may not read.
pub struct ClosedDirectories<'a> {
    attributes: &'a mut AttributeEvents,
    inodes: &'a InodeTable,
    announced: &'a Announced,
    effects: &'a mut Effects,
}

impl KernelView {
    pub fn closed_directories(&mut self) -> ClosedDirectories<'_> {
        let KernelView { attributes, inodes, announcer, effects, .. } = self;
        ClosedDirectories { attributes, inodes, announced: &announcer.announced, effects }
    }
}

impl ClosedDirectories<'_> {
    /// Records that a znode became unreadable after the zxid `after`, if it is a directory that the
    /// kernel holds.
    pub(super) fn close(&mut self, directory: &str, after: Zxid) {
        let is_closed = self.attributes.gaps.get(directory).is_some_and(|gap| gap.until.is_none());
        if is_closed || self.announced.is_complete(directory).is_none() {
            return;
        }
        self.attributes.gaps.insert(directory.into(), Gap { after, until: None });
        self.forget_listing(directory);
    }

    /// Marks a directory and all its announced entries as unreadable, when the watch events for
    /// their ACLs were missed.
    pub fn close_with_entries(&mut self, directory: &str, after: Zxid) {
        self.close(directory, after);
        for name in self.announced.names(directory) {
            let unreadable = Unreadable { since: after, was_readable: true };
            self.attributes.mark_unreadable(&path::join(directory, &name), unreadable);
        }
    }

    /// Records that the mount may read a znode as of a transaction.
    pub(super) fn open(&mut self, directory: &str, zxid: Zxid) {
        if let Some(gap) = self.attributes.gaps.get_mut(directory).filter(|gap| gap.until.is_none())
        {
            gap.until = Some(zxid);
            self.attributes.to_relist.insert(directory.into());
            self.forget_listing(directory);
            self.effects.wake();
        }
    }

    fn forget_listing(&mut self, directory: &str) {
        for inode in self.inodes.at_path(directory).filter(|inode| inode.shape.is_directory()) {
            self.effects.forget_listing(inode.number);
        }
    }

    /// Returns the zxid after which a directory became unreadable, unless it has been compared
    /// since.
    pub fn closed_after(&self, directory: &str) -> Option<Zxid> {
        self.attributes.gaps.get(directory).map(|gap| gap.after)
    }

    /// Records that a comparison has found all differences in a directory.
    pub fn compared(&mut self, directory: &str) {
        self.attributes.gaps.remove(directory);
    }
}

impl AttributeEvents {
    /// Returns whether a znode was created while its directory was unreadable, and is neither
    /// announced nor queued.
    pub(super) fn has_missed_creation(
        &self,
        announcer: &Announcer,
        znode: &str,
        now: &Stat,
    ) -> bool {
        let gap = path::parent(znode).and_then(|parent| self.gaps.get(parent));
        gap.is_some_and(|gap| {
            (now.czxid > gap.after || announcer.announced.lacks(znode))
                && gap.until.is_none_or(|until| now.czxid < until)
                && announcer.announced.child(znode).is_none()
                && !announcer.changes.is_pending(znode)
        })
    }
}

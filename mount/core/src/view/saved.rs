//! Saves and loads the view for a take-over: the state known to the kernel and to programs, and the
//! changes that are still to be replayed. Cached replies are dropped, both in the mount and in the
//! kernel.

use serde::{Deserialize, Serialize};
use znodefs_wire::Zxid;

use super::aliases::Relays;
use super::attributes::AttributeEvents;
use super::renames::Renames;
use super::{KernelView, StatusWatch};
use crate::cache::directory_times::DirectoryTimes;
use crate::cache::inode_table::saved::SavedInodes;
use crate::cache::inode_table::{Inode, InodeTable};
use crate::cache::journal::{Journal, Moment};
use crate::events::announcer::Announcer;
use crate::files::expiring::ExpiringFile;
use crate::kernel::InodeNo;
use crate::znode::Content;

#[derive(Serialize, Deserialize)]
pub struct SavedView {
    inodes: SavedInodes,
    forgotten: Vec<Inode>,
    removed: Vec<(InodeNo, Content)>,
    announcer: Announcer,
    renames: Renames,
    attributes: AttributeEvents,
    relays: Relays,
    directory_times: DirectoryTimes,
    expiring_files: Vec<(String, ExpiringFile)>,
    /// The dentries to expire, as parent and name.
    expiring: Vec<(InodeNo, String)>,
    unfollowed: Vec<(String, Zxid)>,
    moment: Moment,
    is_status_seen: bool,
    is_caching: bool,
}

impl KernelView {
    /// Returns false while it is undecided whether a watch event is an echo, or whether it has
    /// completed a rename.
    pub fn can_save(&self) -> bool {
        !self.echoes.holds_events() && !self.has_rename_candidate()
    }

    pub fn save(&self) -> SavedView {
        // Without `..`, so that a new field cannot be forgotten. Those with `_` are rebuilt.
        let KernelView {
            inodes,
            replies,
            announcer,
            renames,
            attributes,
            directory_times,
            expiring_files,
            relays,
            forgotten,
            effects,
            status,
            echoes: _,
            described: _,
            outdated: _,
            sweeps: _,
            last_written: _,
            options: _,
            is_announcing: _,
        } = self;
        let removed = replies.removed.iter();
        SavedView {
            inodes: inodes.save(),
            forgotten: forgotten.values().cloned().collect(),
            removed: removed.map(|(inode, value)| (*inode, value.clone())).collect(),
            announcer: announcer.clone(),
            renames: renames.clone(),
            attributes: attributes.clone(),
            relays: relays.clone(),
            directory_times: directory_times.clone(),
            expiring_files: expiring_files.save(),
            expiring: effects.expiring.pending(),
            unfollowed: effects.unfollowed.clone(),
            moment: replies.journal.now(),
            is_status_seen: *status != StatusWatch::Unseen,
            is_caching: replies.is_caching,
        }
    }

    /// Fills a new view with the predecessor's state. The kernel must be attached first.
    pub fn load(&mut self, saved: SavedView) {
        self.inodes = InodeTable::load(saved.inodes);
        let by_name = |inode: Inode| ((inode.parent, inode.name.clone()), inode);
        self.forgotten = saved.forgotten.into_iter().map(by_name).collect();
        for (inode, value) in saved.removed {
            self.replies.removed.insert(inode.into(), value, self.replies.now);
        }

        self.announcer = saved.announcer;
        self.announcer.resume();
        self.renames = saved.renames;
        self.attributes = saved.attributes;
        self.relays = saved.relays;
        self.directory_times = saved.directory_times;
        self.expiring_files.load(saved.expiring_files);
        self.replies.journal = Journal::after(saved.moment);
        if saved.is_status_seen {
            self.status_looked_up();
        }
        self.effects.expire(saved.expiring);
        self.effects.unfollowed = saved.unfollowed;
        // Only the task of a directory ends its old dentries, and it needs a name to expire.
        let expiring = &self.effects.expiring;
        self.renames.old_dentries.valid.retain(|(_, directory)| expiring.has(*directory));

        // Invalidate with the predecessor's setting, which has determined what the kernel has
        // cached.
        let is_caching = std::mem::replace(&mut self.replies.is_caching, saved.is_caching);
        self.caches().invalidate_all();
        self.replies.is_caching = is_caching;
    }

    /// Expires the dentries that a predecessor has let the kernel cache.
    pub fn expire_directories(&mut self) {
        self.caches().expire_directories();
    }

    /// Records in a loaded view that the events after a transaction were lost.
    pub fn miss_events_after(&mut self, reported_up_to: Zxid) {
        self.directory_times.missed(self.replies.now);
        self.announcer.miss(reported_up_to);
        self.effects.wake();
    }
}

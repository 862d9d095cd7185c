//! The part of the view that a successor takes over: what the kernel and programs know, and the
//! changes that are still to be reported. Cached answers are dropped, here and in the kernel.

use serde::{Deserialize, Serialize};
use znodefs::Zxid;

pub(crate) use super::moved::saved::SavedMoves;
use super::{KernelView, StatusWatch};
use crate::cache::directory_times::SavedTimes;
use crate::cache::inode_table::{Inode, InodeTable, Numbers};
use crate::cache::journal::{Journal, Moment};
use crate::events::announced::Announced;
use crate::events::announcer::Announcer;
use crate::events::remote_changes::RemoteChanges;
use crate::events::rename_detector::RenameDetector;
use crate::tree::Content;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedView {
    inodes: Vec<(Inode, bool)>,
    forgotten: Vec<Inode>,
    removed: Vec<(u64, Content)>,
    announced: Announced,
    changes: RemoteChanges,
    renames: RenameDetector,
    expiring: Vec<(u64, String)>,
    directory_times: SavedTimes,
    moment: Moment,
    is_status_seen: bool,
    is_caching: bool,
}

impl SavedView {
    /// Returns false while an event waits for the reply that tells whose change it is, or
    /// whether it has completed a rename.
    pub(crate) fn is_possible(view: &KernelView) -> bool {
        !view.echoes.holds_events() && view.moves.detected.is_none()
    }

    pub(crate) fn of(view: &KernelView) -> SavedView {
        let removed = view.answers.removed.iter();
        SavedView {
            inodes: view.inodes.save(),
            forgotten: view.forgotten.values().cloned().collect(),
            removed: removed.map(|(inode, value)| (*inode, value.clone())).collect(),
            announced: view.announced().clone(),
            changes: view.changes().clone(),
            renames: view.renames.clone(),
            expiring: view.effects.expiring.pending(),
            directory_times: view.directory_times.save(),
            moment: view.answers.journal.now(),
            is_status_seen: view.status != StatusWatch::Unseen,
            is_caching: view.answers.is_caching,
        }
    }

    /// Fills a new view, which must have its kernel.
    pub(crate) fn load(self, moves: SavedMoves, numbers: Vec<(u64, u64)>, view: &mut KernelView) {
        view.inodes = InodeTable::load(self.inodes);
        Numbers::load(&mut view.inodes, numbers);
        view.unreachable = view.inodes.missing_directories();
        let by_name = |inode: Inode| ((inode.parent, inode.name.clone()), inode);
        view.forgotten = self.forgotten.into_iter().map(by_name).collect();
        for (inode, value) in self.removed {
            view.answers.removed.insert(inode.into(), value, view.answers.now);
        }
        view.announcer = Announcer::resume(self.announced, self.changes);
        view.renames = self.renames;
        view.directory_times.load(self.directory_times);
        view.answers.journal = Journal::after(self.moment);
        if self.is_status_seen {
            view.status_looked_up();
        }
        view.effects.expire(self.expiring);
        moves.load(view);
        // The kernel has cached what the predecessor has allowed.
        let is_caching = std::mem::replace(&mut view.answers.is_caching, self.is_caching);
        view.caches().invalidate_all();
        view.answers.is_caching = is_caching;
    }

    /// Records in a loaded view that the events after a transaction were lost.
    pub(crate) fn miss(view: &mut KernelView, reported_up_to: Zxid) {
        view.directory_times.missed(view.answers.now);
        view.announcer.miss(reported_up_to);
        view.effects.wake();
    }
}

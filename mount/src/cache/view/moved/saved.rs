//! The renames that are under way when a successor takes over.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs::Zxid;

use super::{Doubt, move_inodes};
use crate::cache::inode_table::Deletion;
use crate::cache::{Dentry, Inode, KernelView};

/// What events have proved about renames and deletions. Format 3 appends it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SavedMoves {
    deletions: Vec<(u64, Deletion)>,
    unexpired: Vec<(u64, u64)>,
    unfollowed: Vec<(String, Zxid)>,
    departures: VecDeque<(u64, Duration)>,
    verdicts: BTreeMap<Zxid, bool>,
    unproven: BTreeMap<u64, bool>,
}

impl SavedMoves {
    pub(crate) fn of(view: &KernelView) -> SavedMoves {
        let deleted = view.inodes.iter().filter(|inode| inode.deletion != Deletion::default());
        SavedMoves {
            deletions: deleted.map(|inode| (inode.number, inode.deletion)).collect(),
            unexpired: view.moves.unexpired.iter().copied().collect(),
            unfollowed: view.moves.unfollowed.clone(),
            departures: view.moves.departures.clone(),
            verdicts: view.moves.verdicts.clone(),
            unproven: view.moves.unproven.iter().map(|(file, it)| (*file, it.was_empty)).collect(),
        }
    }

    /// Completes a view that has its inodes, its queue and the names to expire.
    pub(in crate::cache) fn load(self, view: &mut KernelView) {
        view.inodes.load_deletions(self.deletions);
        let unexpired =
            self.unexpired.into_iter().filter(|(_, left)| view.effects.expiring.has(*left));
        view.moves.unexpired = unexpired.collect();
        view.moves.unfollowed = self.unfollowed;
        view.moves.departures = self.departures;
        view.moves.verdicts = self.verdicts;
        // A rename leaves its zxid in the stat, and a file has no children that would change it.
        let doubt = |(file, was_empty)| {
            Some((file, Doubt { since: view.inodes.get(file)?.znode.stat.pzxid, was_empty }))
        };
        view.moves.unproven = self.unproven.into_iter().filter_map(doubt).collect();
        resume_queued(view);
    }
}

/// Continues the renames that the predecessor has queued, whether or not it has followed them.
fn resume_queued(view: &mut KernelView) {
    for rename in view.changes().renames().cloned().collect::<Vec<_>>() {
        let is_source =
            |it: &&Inode| it.was_renamed() && it.shape.is_name() && it.czxid() == rename.zxid;
        let Some(inode) = view.inodes.at_path(&rename.to).find(is_source).cloned() else {
            move_inodes(view, &rename);
            continue;
        };
        view.moves.sources.insert(rename.zxid, inode.number);
        view.inodes.pass(inode.number, Dentry::new(inode.parent, &inode.name));
        if inode.shape.is_directory() {
            view.moves.of_directories.insert(rename.zxid, rename);
        }
    }
}

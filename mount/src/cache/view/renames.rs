//! Follows remote renames. The inodes that programs hold get their new znodes before any later reply
//! is processed, while the replay still works on earlier changes under the old paths.

mod pending;
mod proofs;
pub(super) mod saved;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use znodefs::wire::filter::Description;
use znodefs::{Stat, Zxid, path};

use super::KernelView;
use super::aliases::Relayed;
use crate::cache::inode_table::{InodeTable, Knowledge, Replacement};
use crate::cache::{Dentry, Inode};
use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::events::rename_detector::{Detected, Rename};
use crate::naming::{OWN_ZNODE, has_suffix};
use crate::tree::Shape;
use pending::Transit;
use proofs::{Doubt, Proofs};

/// How long after the expiry of an old name a request may arrive from a thread that has used it.
pub(crate) const LATE_REQUEST: Duration = Duration::from_secs(1);

/// The remote renames that are under way.
#[derive(Default)]
pub(super) struct Moves {
    /// The latest transaction, if it is a rename so far. A further event would disprove that.
    pub detected: Option<Rename>,
    /// Whether that rename replaces a file.
    replaces: bool,
    /// The last transaction that has deleted a [special](super::replaced::is_special) znode.
    pub special_deletion: Option<Zxid>,
    /// The inode of the source of each rename that is still to be replayed.
    sources: BTreeMap<Zxid, u64>,
    /// Those of these renames that have moved directories.
    of_directories: BTreeMap<Zxid, Rename>,
    /// The inodes whose old names the kernel has not expired yet, with the directories of these.
    unexpired: HashSet<(u64, u64)>,
    /// Files that have moved into directories which a filtered watch may not follow.
    pub unfollowed: Vec<(String, Zxid)>,
    /// The inodes that have lost their names within [`LATE_REQUEST`], and when.
    departures: VecDeque<(u64, Duration)>,
    /// Whether each of the last transactions is a rename if it looks like one, as far as known.
    verdicts: BTreeMap<Zxid, bool>,
    /// The files that have followed a transaction without a verdict.
    pub unproven: BTreeMap<u64, Doubt>,
    /// The number of renames of each file that the kernel has not repeated. It goes on reporting the
    /// writes of older descriptors under the name that it knows.
    unrepeated: HashMap<u64, usize>,
}

impl Moves {
    /// Records that a thread may have reached an inode by an old name until now.
    pub(super) fn expect_late_requests(&mut self, number: u64, now: Duration) {
        while self.departures.pop_front_if(|(_, time)| *time + LATE_REQUEST <= now).is_some() {}
        self.departures.push_back((number, now));
    }

    /// Records that the kernel has expired the old names in a directory.
    pub(super) fn names_expired(&mut self, directory: u64, now: Duration) {
        let expired = self.unexpired.extract_if(|(_, left)| *left == directory);
        for (number, _) in expired.collect::<Vec<_>>() {
            self.expect_late_requests(number, now);
        }
    }

    /// Records that a local rename may have carried an old name into another directory.
    pub(super) fn carry_old_names(&mut self, from: u64, to: u64) {
        let left = self.unexpired.iter().filter(|(_, parent)| *parent == from);
        let carried: Vec<_> = left.map(|(inode, _)| (*inode, to)).collect();
        self.unexpired.extend(carried);
    }

    pub(super) fn forget_inode(&mut self, number: u64) {
        self.unproven.remove(&number);
        self.unrepeated.remove(&number);
    }

    fn forget_move(&mut self, rename: &Rename, inodes: &mut InodeTable) {
        self.of_directories.remove(&rename.zxid);
        let Some(number) = self.sources.remove(&rename.zxid) else { return };
        if !self.sources.values().any(|source| *source == number) {
            inodes.drop_former_name(number);
        }
    }
}

impl KernelView {
    pub(crate) fn proofs(&mut self) -> Proofs<'_> {
        let Moves { verdicts, unproven, .. } = &mut self.moves;
        Proofs { verdicts, unproven, removed: &self.answers.removed }
    }

    pub(crate) fn transit(&self) -> Transit<'_> {
        let KernelView { moves, inodes, answers, announcer, .. } = self;
        Transit { moves, inodes, answers, announcer }
    }

    /// Returns whether a change may be a part of a rename, as opposed to the bookkeeping of mounts.
    pub(crate) fn may_rename(&self, znode: &str) -> bool {
        !(self.options.is_whole_tree && znode.split('/').nth(1) == Some(OWN_ZNODE))
    }

    /// Processes a remote change. Returns whether it was queued as the end of a rename.
    pub(super) fn completes_rename(&mut self, change: &ZnodeChange) -> bool {
        self.end_transaction(change.zxid);
        if !self.may_rename(&change.path) {
            return false;
        }
        match self.renames.step(change, self.announcer.changes.next_number()) {
            Detected::Nothing => false,
            Detected::OntoData(directory, zxid) => {
                if self.moves.verdicts.get(&zxid) == Some(&true) {
                    let is_proven = self.announced().missed_of(&directory).is_none();
                    let replacement = Replacement { zxid, keeps_znode: true, is_proven };
                    self.replacements().replace(&directory, replacement);
                    self.limit_retired(&directory);
                }
                false
            }
            Detected::Mistake => {
                self.moves.detected = None;
                self.announcer.changes.cancel_rename(change.zxid);
                false
            }
            Detected::Rename(rename) if self.is_disproved(&rename) => false,
            Detected::Rename(mut rename) => {
                let is_of_files = self.moves.special_deletion < Some(rename.zxid);
                let deletion = self.renames.deletion_of_target().filter(|_| is_of_files);
                rename.first = deletion.unwrap_or(rename.first);
                self.moves.replaces = rename.keeps_target || deletion.is_some();
                let is_held = !self.inodes.within(&rename.from).is_empty();
                if !(is_held || self.concerns(&rename.from) || self.concerns(&rename.to)) {
                    return false;
                }
                // Only a replayed rename takes working directories along.
                let is_needed = self.inodes.at_path(&rename.from).any(Inode::is_accessed_directory);
                let queue = &mut self.announcer.changes;
                let is_queued =
                    (is_needed || queue.is_exact()) && queue.queue_rename(&rename, change.after);
                self.moves.detected = Some(rename);
                is_queued
            }
        }
    }

    /// Returns whether a transaction only has the operations of a rename.
    fn is_disproved(&self, rename: &Rename) -> bool {
        if let Some(is_rename) = self.moves.verdicts.get(&rename.zxid) {
            return !is_rename;
        }
        // A watch of the whole tree without a filter would have reported the marker of a mount.
        if self.options.is_whole_tree && !self.described.is_filtered() {
            return true;
        }
        let differs = |inode: &Inode| {
            let described = rename.new_path(&inode.path).and_then(|path| self.described.get(&path));
            let Some(Description::Present { is_null, .. }) = described else { return false };
            inode.shape.is_leaf() && *is_null
                || inode.shape == Shape::Directory
                    && inode.znode.null_data == Some(true)
                    && !is_null
        };
        self.inodes
            .within(&rename.from)
            .into_iter()
            .filter_map(|it| self.inodes.get(it))
            .any(differs)
    }

    /// Follows the detected rename, unless the `next` event belongs to its transaction.
    pub(super) fn end_transaction(&mut self, next: Option<Zxid>) {
        if let Some(rename) = self.moves.detected.take_if(|rename| Some(rename.zxid) != next) {
            if self.moves.replaces {
                let is_proven = self.moves.verdicts.contains_key(&rename.zxid)
                    && self.announced().missed_of(&rename.to).is_none();
                self.replacements().replace_target(&rename, is_proven);
                self.limit_retired(&rename.to);
            }
            self.move_inodes(&rename);
            if self.changes().renames().next_back() != Some(&rename) {
                self.moves.forget_move(&rename, &mut self.inodes);
            }
        }
    }

    /// Moves the inodes at a path that late answers have added after the event of their rename.
    pub(crate) fn move_late_inodes(&mut self, znode: &str) {
        let queued = self.changes().renames().filter(|rename| path::is_within(znode, &rename.from));
        for rename in queued.cloned().collect::<Vec<_>>() {
            self.move_inodes(&rename);
        }
    }

    /// Moves the inodes at and below the source of a rename, if programs may hold any. The replay
    /// calls it again for those that late answers have added.
    pub(crate) fn move_inodes(&mut self, rename: &Rename) {
        let held = self.inodes.within(&rename.from).into_iter();
        let held = held.filter_map(|number| self.inodes.get(number));
        let mut moved: Vec<_> =
            held.filter(|it| self.transit().is_moved_by(it, rename)).cloned().collect();
        // An inode that only the helper has seen would keep its number from the target.
        let is_shown = !rename.keeps_target && self.is_in_accessed_directory(&rename.to);
        if !moved.iter().any(|inode| inode.is_accessed || is_shown) {
            return;
        }
        // The helper renames the first one.
        moved.sort_by_key(|inode| self.inodes.is_retired(inode.number));
        for inode in &moved {
            if inode.path == rename.from && has_suffix(&inode.name) {
                self.relay_to(inode.number, Relayed::Move);
            } else if inode.path == rename.from && inode.shape.is_name() {
                self.depart(inode, rename);
            }
            if inode.shape.is_leaf() && !self.moves.verdicts.contains_key(&rename.zxid) {
                let doubt = Doubt { since: rename.zxid, was_empty: inode.length() == 0 };
                self.moves.unproven.entry(inode.number).or_insert(doubt);
            }
            self.inodes.move_along(inode.number, rename);
            self.effects.forget_state(inode);
        }
        if moved.iter().any(|inode| inode.shape.is_directory()) {
            self.moves.of_directories.insert(rename.zxid, rename.clone());
            self.moved_to(&rename.to);
        }
        let files = moved.iter().filter(|inode| inode.is_accessed && inode.shape.is_leaf());
        for file in files.filter_map(|file| rename.new_path(&file.path)) {
            if !self.is_in_accessed_directory(&file) {
                self.moves.unfollowed.push((file, rename.zxid));
                self.effects.wake();
            }
        }
    }

    fn depart(&mut self, inode: &Inode, rename: &Rename) {
        self.moves.sources.entry(rename.zxid).or_insert(inode.number);
        if inode.is_accessed
            && self.inodes.is_named(inode)
            && self.effects.expiring.has(inode.parent)
        {
            self.moves.unexpired.insert((inode.number, inode.parent));
        }
        if inode.is_accessed {
            self.moves.expect_late_requests(inode.number, self.answers.now);
        }
        self.inodes.depart(inode.number);
        if inode.shape.is_leaf() {
            *self.moves.unrepeated.entry(inode.number).or_default() += 1;
        }
    }

    /// Queues what has happened to a moved file before a filtered watch followed its directory.
    pub(crate) fn queue_changes_since_move(
        &mut self,
        file: &str,
        moved: Zxid,
        found: Option<Stat>,
        as_of: Zxid,
    ) {
        let kind = match found.filter(|found| found.czxid <= moved) {
            Some(found) if found.mzxid == moved => return,
            Some(_) => ZnodeChangeKind::Changed,
            None => ZnodeChangeKind::Deleted,
        };
        let is_reported = self.changes().deletions(file).any(|it| it > Some(moved));
        if !is_reported {
            self.caches().forget_attributes(file);
            // A file that was deleted unseen seems to have followed the next rename of its directory.
            let zxid = as_of.max(Zxid(moved.0.saturating_add(1)));
            self.announcer.changes.queue_event(file, kind, Some(zxid), moved);
            self.effects.wake();
        }
    }

    /// Records that the helper gives the source of a rename its new name, if that has a place.
    pub(crate) fn arrive(&mut self, rename: &Rename, to: Option<Dentry>) {
        let Some(inode) = self.transit().source_of(rename).filter(|it| it.is_live()).cloned()
        else {
            return;
        };
        let Some(to) = to else { return self.inodes.drop_former_name(inode.number) };
        self.moves
            .unrepeated
            .entry(inode.number)
            .and_modify(|count| *count = count.saturating_sub(1));
        let mut sources = self.moves.sources.range(rename.zxid..).skip(1);
        if sources.any(|(_, source)| *source == inode.number) {
            self.inodes.pass(inode.number, to);
        } else if self.inodes.find(to.parent, to.name).is_none()
            && inode.knowledge() != Knowledge::SetByRename
            && self.inodes.get(to.parent).map(|it| &*it.path) == path::parent(&inode.path)
            && path::name(&inode.path) == path::name(&rename.to)
        {
            self.inodes.arrive(inode.number, to);
        } else {
            self.inodes.drop_former_name(inode.number);
        }
        self.accessed(to.parent);
    }

    /// Records that a rename was replayed, and ends the inodes that have not followed it.
    pub(crate) fn finish_rename(&mut self, rename: &Rename) {
        let has_directories = self.moves.of_directories.contains_key(&rename.zxid);
        self.moves.forget_move(rename, &mut self.inodes);
        self.inodes.displace_within(&rename.from, rename.zxid);
        self.announcer.announced.release_within(&rename.from);
        self.moved_to(&rename.from);
        if has_directories {
            self.moved_to(&rename.to);
            // The inodes of late answers have missed these.
            for znode in self.changes().within(&rename.to) {
                let path = znode.to_string();
                let kind = ZnodeChangeKind::Created;
                let change = ZnodeChange { path, kind, zxid: None, after: Zxid::ZERO };
                self.caches().invalidate_names(&change);
            }
        }
    }
}

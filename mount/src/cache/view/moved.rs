//! Follows remote renames. The inodes that programs hold get their new znodes before any later reply
//! is processed, while the replay still works on earlier changes under the old paths.

mod proofs;
pub(super) mod saved;
mod transit;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use znodefs::wire::filter::Description;
use znodefs::{Stat, Zxid, path};

use super::KernelView;
use super::aliases::limit_retired;
use super::aliases::{Relayed, relay_to};
use crate::cache::inode_table::{InodeTable, Knowledge, retired};
use crate::cache::{Dentry, Inode};
use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::events::rename_detector::{Detected, Rename};
use crate::naming::{OWN_ZNODE, has_suffix};
use crate::tree::Shape;
use proofs::{Doubt, Proofs};
use transit::Transit;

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
}

/// Returns whether a change may be a part of a rename, as opposed to the bookkeeping of mounts.
pub(crate) fn may_rename(view: &KernelView, znode: &str) -> bool {
    !(view.options.is_whole_tree && znode.split('/').nth(1) == Some(OWN_ZNODE))
}

/// Processes a remote change. Returns whether it was queued as the end of a rename.
pub(super) fn completes_rename(view: &mut KernelView, change: &ZnodeChange) -> bool {
    end_transaction(view, change.zxid);
    if !may_rename(view, &change.path) {
        return false;
    }
    match view.renames.step(change, view.announcer.changes.next_number()) {
        Detected::Nothing => false,
        Detected::OntoData(directory, zxid) => {
            if view.moves.verdicts.get(&zxid) == Some(&true) {
                let is_proven = view.announced().missed_of(&directory).is_none();
                let replacement = retired::Replacement { zxid, keeps_znode: true, is_proven };
                view.replacements().replace(&directory, replacement);
                limit_retired(view, &directory);
            }
            false
        }
        Detected::Mistake => {
            view.moves.detected = None;
            view.announcer.changes.cancel_rename(change.zxid);
            false
        }
        Detected::Rename(rename) if is_disproved(view, &rename) => false,
        Detected::Rename(mut rename) => {
            let is_of_files = view.moves.special_deletion < Some(rename.zxid);
            let deletion = view.renames.deletion_of_target().filter(|_| is_of_files);
            rename.first = deletion.unwrap_or(rename.first);
            view.moves.replaces = rename.keeps_target || deletion.is_some();
            let is_held = !view.inodes.within(&rename.from).is_empty();
            if !(is_held || view.concerns(&rename.from) || view.concerns(&rename.to)) {
                return false;
            }
            // Only a replayed rename takes working directories along.
            let is_needed = view.inodes.at_path(&rename.from).any(Inode::is_accessed_directory);
            let queue = &mut view.announcer.changes;
            let is_queued =
                (is_needed || queue.is_exact()) && queue.queue_rename(&rename, change.after);
            view.moves.detected = Some(rename);
            is_queued
        }
    }
}

/// Returns whether a transaction only has the operations of a rename.
fn is_disproved(view: &KernelView, rename: &Rename) -> bool {
    if let Some(is_rename) = view.moves.verdicts.get(&rename.zxid) {
        return !is_rename;
    }
    // A watch of the whole tree without a filter would have reported the marker of a mount.
    if view.options.is_whole_tree && !view.described.is_filtered() {
        return true;
    }
    let differs = |inode: &Inode| {
        let described = rename.new_path(&inode.path).and_then(|path| view.described.get(&path));
        let Some(Description::Present { is_null, .. }) = described else { return false };
        inode.shape.is_leaf() && *is_null
            || inode.shape == Shape::Directory && inode.znode.null_data == Some(true) && !is_null
    };
    view.inodes.within(&rename.from).into_iter().filter_map(|it| view.inodes.get(it)).any(differs)
}

/// Moves the inodes at a path that late answers have added after the event of their rename.
pub(crate) fn move_late_inodes(view: &mut KernelView, znode: &str) {
    let queued = view.changes().renames().filter(|rename| path::is_within(znode, &rename.from));
    for rename in queued.cloned().collect::<Vec<_>>() {
        move_inodes(view, &rename);
    }
}

/// Follows the detected rename, unless the `next` event belongs to its transaction.
pub(super) fn end_transaction(view: &mut KernelView, next: Option<Zxid>) {
    if let Some(rename) = view.moves.detected.take_if(|rename| Some(rename.zxid) != next) {
        if view.moves.replaces {
            let is_proven = view.moves.verdicts.contains_key(&rename.zxid)
                && view.announced().missed_of(&rename.to).is_none();
            view.replacements().replace_target(&rename, is_proven);
            limit_retired(view, &rename.to);
        }
        move_inodes(view, &rename);
        if view.changes().renames().next_back() != Some(&rename) {
            view.moves.forget_move(&rename, &mut view.inodes);
        }
    }
}

/// Moves the inodes at and below the source of a rename, if programs may hold any. The replay
/// calls it again for those that late answers have added.
pub(crate) fn move_inodes(view: &mut KernelView, rename: &Rename) {
    let held = view.inodes.within(&rename.from).into_iter();
    let held = held.filter_map(|number| view.inodes.get(number));
    let mut moved: Vec<_> =
        held.filter(|it| view.transit().is_moved_by(it, rename)).cloned().collect();
    // An inode that only the helper has seen would keep its number from the target.
    let is_shown = !rename.keeps_target && view.is_in_accessed_directory(&rename.to);
    if !moved.iter().any(|inode| inode.is_accessed || is_shown) {
        return;
    }
    // The helper renames the first one.
    moved.sort_by_key(|inode| retired::contains(&view.inodes, inode.number));
    for inode in &moved {
        if inode.path == rename.from && has_suffix(&inode.name) {
            relay_to(view, inode.number, Relayed::Move);
        } else if inode.path == rename.from && inode.shape.is_name() {
            depart(view, inode, rename);
        }
        if inode.shape.is_leaf() && !view.moves.verdicts.contains_key(&rename.zxid) {
            let doubt = Doubt { since: rename.zxid, was_empty: inode.length() == 0 };
            view.moves.unproven.entry(inode.number).or_insert(doubt);
        }
        view.inodes.move_along(inode.number, rename);
        view.effects.forget_state(inode);
    }
    if moved.iter().any(|inode| inode.shape.is_directory()) {
        view.moves.of_directories.insert(rename.zxid, rename.clone());
        view.moved_to(&rename.to);
    }
    let files = moved.iter().filter(|inode| inode.is_accessed && inode.shape.is_leaf());
    for file in files.filter_map(|file| rename.new_path(&file.path)) {
        if !view.is_in_accessed_directory(&file) {
            view.moves.unfollowed.push((file, rename.zxid));
            view.effects.wake();
        }
    }
}

fn depart(view: &mut KernelView, inode: &Inode, rename: &Rename) {
    view.moves.sources.entry(rename.zxid).or_insert(inode.number);
    if inode.is_accessed && view.inodes.is_named(inode) && view.effects.expiring.has(inode.parent) {
        view.moves.unexpired.insert((inode.number, inode.parent));
    }
    if inode.is_accessed {
        view.moves.expect_late_requests(inode.number, view.answers.now);
    }
    view.inodes.depart(inode.number);
    if inode.shape.is_leaf() {
        *view.moves.unrepeated.entry(inode.number).or_default() += 1;
    }
}

/// Queues what has happened to a moved file before a filtered watch followed its directory.
pub(crate) fn queue_changes_since_move(
    view: &mut KernelView,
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
    let is_reported = view.changes().deletions(file).any(|it| it > Some(moved));
    if !is_reported {
        view.caches().forget_attributes(file);
        // A file that was deleted unseen seems to have followed the next rename of its directory.
        let zxid = as_of.max(Zxid(moved.0.saturating_add(1)));
        view.announcer.changes.queue_event(file, kind, Some(zxid), moved);
        view.effects.wake();
    }
}

/// Records that the helper gives the source of a rename its new name, if that has a place.
pub(crate) fn arrive(view: &mut KernelView, rename: &Rename, to: Option<Dentry>) {
    let Some(inode) = view.transit().source_of(rename).filter(|it| it.is_live()).cloned() else {
        return;
    };
    let Some(to) = to else { return view.inodes.drop_former_name(inode.number) };
    view.moves.unrepeated.entry(inode.number).and_modify(|count| *count = count.saturating_sub(1));
    let mut sources = view.moves.sources.range(rename.zxid..).skip(1);
    if sources.any(|(_, source)| *source == inode.number) {
        view.inodes.pass(inode.number, to);
    } else if view.inodes.find(to.parent, to.name).is_none()
        && inode.knowledge() != Knowledge::SetByRename
        && view.inodes.get(to.parent).map(|it| &*it.path) == path::parent(&inode.path)
        && path::name(&inode.path) == path::name(&rename.to)
    {
        view.inodes.arrive(inode.number, to);
    } else {
        view.inodes.drop_former_name(inode.number);
    }
    view.accessed(to.parent);
}

/// Records that a rename was replayed, and ends the inodes that have not followed it.
pub(crate) fn finish_rename(view: &mut KernelView, rename: &Rename) {
    let has_directories = view.moves.of_directories.contains_key(&rename.zxid);
    view.moves.forget_move(rename, &mut view.inodes);
    view.inodes.displace_within(&rename.from, rename.zxid);
    view.announcer.announced.release_within(&rename.from);
    view.moved_to(&rename.from);
    if has_directories {
        view.moved_to(&rename.to);
        // The inodes of late answers have missed these.
        for znode in view.changes().within(&rename.to) {
            let path = znode.to_string();
            let kind = ZnodeChangeKind::Created;
            let change = ZnodeChange { path, kind, zxid: None, after: Zxid::ZERO };
            view.caches().invalidate_names(&change);
        }
    }
}

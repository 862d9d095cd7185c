//! Finds out that a rename has [replaced](crate::cache::inode_table::retired) a file.

use znodefs::{SessionId, Stat, Zxid};

use super::KernelView;
use crate::cache::Inode;
use crate::cache::inode_table::retired::{self, Replacement, SavedReplacement};
use crate::events::announced::AnnouncedKind;
use crate::events::rename_detector::Rename;
use crate::tree::{Shape, Znode};

/// Counts an open file that has found the state of a transaction.
pub(crate) fn file_opened(view: &mut KernelView, number: u64, found: Zxid, is_write_only: bool) {
    retired::count_open(&mut view.inodes, number, found, is_write_only);
}

/// Records that a closed file has nothing left to commit.
pub(crate) fn file_closed(view: &mut KernelView, number: u64, is_write_only: bool) {
    retired::count_close(&mut view.inodes, number, is_write_only);
    revive(view, number);
}

/// Counts the beginning (1) or the end (-1) of an open, which must find a retired inode unchanged.
pub(crate) fn count_pending_open(view: &mut KernelView, number: u64, change: i32) {
    retired::count_pending(&mut view.inodes, number, change);
    revive(view, number);
}

fn revive(view: &mut KernelView, number: u64) {
    if retired::revive(&mut view.inodes, number) {
        view.answers.removed.remove(&number);
        view.effects.forget_attributes(number);
    }
}

/// Leaves the old file to the programs that have it open, and frees its name for the new one.
pub(crate) fn replace(view: &mut KernelView, znode: &str, replacement: Replacement) {
    for inode in retired::replace(&mut view.inodes, znode, replacement) {
        let last = view.answers.values.peek(znode);
        let old = last.filter(|it| inode.is(&it.stat) && it.stat.mzxid < replacement.zxid).cloned();
        if let Some(old) = old {
            view.answers.removed.insert(inode.number.into(), old, view.answers.now);
        }
        view.effects.expire_name_of(&inode);
    }
}

/// Like [`replace`]. If programs know the inode of the rename's source, that gets the name in any
/// case: after `mv log log.1`, logtail2 looks for its number there.
pub(super) fn replace_target(view: &mut KernelView, rename: &Rename, is_proven: bool) {
    let Rename { zxid, keeps_target: keeps_znode, .. } = *rename;
    replace(view, &rename.to, Replacement { zxid, keeps_znode, is_proven });
    let is_known = is_proven && view.inodes.at_path(&rename.from).any(|inode| inode.is_accessed);
    let has_kept_name = |inode: &&Inode| {
        inode.shape.is_leaf() && inode.is_replaced_since(zxid) && view.inodes.is_named(inode)
    };
    let kept = view.inodes.at_path(&rename.to).filter(|_| is_known).find(has_kept_name).cloned();
    if let Some(inode) = kept {
        retired::take_name(&mut view.inodes, inode.number);
        view.effects.expire_name_of(&inode);
    }
}

/// Returns the replacement that a newly found value would be, if it would retire an inode.
pub(crate) fn suspect(view: &KernelView, znode: &str, found: &Stat) -> Option<Replacement> {
    let replacement = Replacement { zxid: found.mzxid, keeps_znode: true, is_proven: false };
    let is_retired = |inode: &Inode| {
        inode.is(found) && inode.existed_at() < found.mzxid && inode.is_retired_by(replacement)
    };
    view.inodes.at_path(znode).any(is_retired).then_some(replacement)
}

/// Returns whether a znode is known to be a directory, a link or ephemeral. The watchers of these
/// learn of their deletion, even if it is a part of a rename.
pub(super) fn is_special(view: &KernelView, znode: &str) -> bool {
    let is_special =
        |shape, it: &Znode| shape != Shape::File || it.stat.ephemeral_owner != SessionId(0);
    let mirrored = view.answers.mirror.entry(znode).map(|entry| &entry.znode);
    match mirrored {
        _ if view.inodes.at_path(znode).any(|it| is_special(it.shape, &it.znode)) => true,
        Some(known) => is_special(known.shape(None), known),
        None => view.announced().child(znode).is_some_and(|it| it.kind == AnnouncedKind::Directory),
    }
}

/// Completes a view that was taken over, before its open files are counted.
pub(crate) fn load(view: &mut KernelView, saved: Vec<SavedReplacement>) {
    // A mount of 0.4 saves none, but may owe events to the watchers of replaced files.
    for rename in view.announcer.changes.renames().filter(|rename| rename.keeps_target) {
        let replacement = Replacement { zxid: rename.zxid, keeps_znode: true, is_proven: false };
        retired::replace(&mut view.inodes, &rename.to, replacement);
    }
    retired::load(&mut view.inodes, saved);
}

//! Directories that programs may watch while an ACL closes them to the mount, as a mistyped rule does.
//!
//! No event tells what happens in them. When one is opened again, a listing finds the deleted entries.
//! The others are opened after it, one by one, and the event of each is compared with what programs
//! know. If an outage hides these events, the comparison goes back to the time of the closing.

use znodefs::{Stat, Zxid, path};

use super::{Concealed, KernelView};

/// The transactions in which the mount has not heard of a directory's entries.
#[derive(Clone, Copy)]
pub(super) struct Gap {
    after: Zxid,
    /// `None` while the directory is closed.
    until: Option<Zxid>,
}

/// Records that the changes in a znode after this transaction are hidden, if it is a directory that
/// the kernel holds.
pub(crate) fn close(view: &mut KernelView, directory: &str, after: Zxid) {
    let is_closed = view.attributes.gaps.get(directory).is_some_and(|gap| gap.until.is_none());
    if is_closed || view.announced().is_complete(directory).is_none() {
        return;
    }
    view.attributes.gaps.insert(directory.into(), Gap { after, until: None });
    forget_listing(view, directory);
}

/// Like [`close`], if the events about the ACLs of its entries were missed.
pub(crate) fn close_with_entries(view: &mut KernelView, directory: &str, after: Zxid) {
    close(view, directory, after);
    for name in view.announced().names(directory) {
        let concealed = Concealed { since: after, was_readable: true };
        view.attributes.conceal(&path::join(directory, &name), concealed);
    }
}

/// Records that the mount may read a znode as of a transaction.
pub(super) fn open(view: &mut KernelView, directory: &str, zxid: Zxid) {
    if let Some(gap) = view.attributes.gaps.get_mut(directory).filter(|gap| gap.until.is_none()) {
        gap.until = Some(zxid);
        view.attributes.doubtful.insert(directory.into());
        forget_listing(view, directory);
        view.effects.wake();
    }
}

fn forget_listing(view: &mut KernelView, directory: &str) {
    for inode in view.inodes.at_path(directory).filter(|inode| inode.shape.is_directory()) {
        view.effects.forget_listing(inode.number);
    }
}

/// Returns whether a znode was created in a closed directory, and is still to be reported.
pub(super) fn has_missed_creation(view: &KernelView, znode: &str, now: &Stat) -> bool {
    let gap = path::parent(znode).and_then(|parent| view.attributes.gaps.get(parent));
    gap.is_some_and(|gap| {
        (now.czxid > gap.after || view.announced().lacks(znode))
            && gap.until.is_none_or(|until| now.czxid < until)
            && view.announced().child(znode).is_none()
            && !view.changes().is_pending(znode)
    })
}

/// Returns the transaction after which a directory was closed, if no comparison has followed.
pub(crate) fn closed_after(view: &KernelView, directory: &str) -> Option<Zxid> {
    view.attributes.gaps.get(directory).map(|gap| gap.after)
}

/// Records that a comparison has found all differences in a directory.
pub(crate) fn compared(view: &mut KernelView, directory: &str) {
    view.attributes.gaps.remove(directory);
}

/// Returns the arguments of [`close_with_entries`] for a successor.
pub(crate) fn save(view: &KernelView) -> Vec<(String, Zxid)> {
    let closed = view.attributes.gaps.iter().filter(|(_, gap)| gap.until.is_none());
    closed.map(|(directory, gap)| (directory.to_string(), gap.after)).collect()
}

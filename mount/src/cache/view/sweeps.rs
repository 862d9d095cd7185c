//! The budget for what the mount keeps beyond what programs use, and the steps of a *sweep*, which
//! forgets the rest. Only the kernel knows what is open, watched or a working directory. So a sweep
//! asks it to forget every inode, and takes what survives as in use.
//!
//! The cached answers outlive their inodes by one sweep. A file that is read often therefore gets
//! its inode back without a request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use znodefs::{escape, path};

use super::KernelView;
use crate::cache::{Inode, ROOT};
use crate::options::Budget;

/// For how long a name must have been absent before it is dropped. A program may be about to create
/// it, and dropping the name of a directory detaches the working directories in it.
const ABSENCE_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Sweeps {
    budget: Budget,
    /// The number of names that have survived the last sweep.
    in_use: usize,
    is_due: bool,
    /// Whether a sweep was made early since the last regular one.
    was_hurried: bool,
    cannot_prune: bool,
    /// The names that the kernel has found absent or removed, by directory and with the time. It
    /// keeps an entry for each, although it never uses that again, and so cannot prune the directory.
    absent: BTreeMap<(u64, String), Duration>,
}

pub(crate) fn budget(view: &KernelView) -> Budget {
    view.sweeps.budget
}

pub(crate) fn set_budget(view: &mut KernelView, budget: Budget) {
    view.sweeps.budget = budget;
    view.answers.mirror.entries_max = budget.names;
}

/// Makes the budget, and perhaps the queue, so small that a simulation overflows them.
#[cfg(any(test, feature = "harness"))]
pub(crate) fn set_small_limits(view: &mut KernelView, has_small_queue: bool) {
    use crate::events::remote_changes::Limits;
    set_budget(view, Budget { names: 12, ..Budget::default() });
    let small = has_small_queue.then_some(Limits { all: 6, exact: 3 });
    view.announcer.changes.limits = small.unwrap_or_default();
}

/// Returns the number of names in the largest table that only the kernel can shrink.
pub(crate) fn load(view: &KernelView) -> usize {
    view.inodes.len().max(view.announced().len()).max(view.sweeps.absent.len())
}

fn limit(view: &KernelView) -> usize {
    view.sweeps.in_use.saturating_add(view.sweeps.budget.names)
}

fn request(view: &mut KernelView) {
    if !std::mem::replace(&mut view.sweeps.is_due, true) {
        view.effects.sweep();
    }
}

/// Checks the budget after the tables have grown or shrunk.
pub(super) fn check(view: &mut KernelView) {
    view.sweeps.in_use = view.sweeps.in_use.min(load(view));
    if load(view) > limit(view) {
        request(view);
    }
}

/// Records that the kernel has learned that a name is absent.
pub(crate) fn kernel_found_absent(view: &mut KernelView, directory: u64, name: &str) {
    if directory != ROOT && !view.sweeps.cannot_prune {
        view.sweeps.absent.insert((directory, name.into()), view.answers.now);
        check(view);
    }
}

/// Records that the kernel has got an inode for a name. With a suffix, the inode has another name.
pub(crate) fn kernel_found_present(view: &mut KernelView, directory: u64, name: &str) {
    view.sweeps.absent.remove(&(directory, name.into()));
}

/// Returns the next absent names of one directory to drop, from the directory `first` on.
pub(crate) fn take_absent(view: &mut KernelView, first: u64) -> Option<(u64, Vec<String>)> {
    let KernelView { sweeps, inodes, answers, .. } = view;
    let is_old = |_: &(u64, String), since: &mut Duration| *since + ABSENCE_MIN <= answers.now;
    let ((directory, name), _) =
        sweeps.absent.extract_if((first, String::new()).., is_old).next()?;
    let others = (directory, String::new())..(directory.saturating_add(1), String::new());
    let others = sweeps.absent.extract_if(others, is_old).take(sweeps.budget.slice());
    let mut names: Vec<_> = others.map(|((_, name), _)| name).chain([name]).collect();
    names.retain(|name| inodes.get(directory).is_some() && inodes.find(directory, name).is_none());
    check(view);
    Some((directory, names))
}

/// Requests the regular sweep.
pub(crate) fn schedule(view: &mut KernelView) {
    view.sweeps.was_hurried = false;
    request(view);
}

/// Requests a sweep that may end a problem, unless one was tried since the last regular sweep.
pub(crate) fn hurry(view: &mut KernelView) {
    if !std::mem::replace(&mut view.sweeps.was_hurried, true) {
        request(view);
    }
}

/// Returns whether a directory with this many names may be surveyed. A large one must fit into
/// the budget or have survived a sweep, since each sweep would cause another listing otherwise.
pub(crate) fn may_survey(view: &mut KernelView, directory: &str, names: usize) -> bool {
    let may = names <= view.sweeps.budget.names / 8
        || load(view).saturating_add(names) <= limit(view)
        || view.announced().has_survived(directory);
    if !may {
        hurry(view);
    }
    may
}

/// Takes the request for a sweep.
pub(crate) fn begin(view: &mut KernelView) {
    view.sweeps.is_due = false;
}

/// Returns the directories whose changes matter to the kernel.
pub(crate) fn held_directories(view: &KernelView) -> BTreeSet<Arc<str>> {
    let mut held = BTreeSet::from_iter(view.announced().directories());
    for inode in view.inodes.iter().filter(|inode| inode.is_accessed && inode.is_live()) {
        if inode.shape.is_directory() {
            held.insert(inode.path.clone());
        } else if inode.was_renamed() {
            held.extend(path::parent(&inode.path).map(Arc::from));
        }
    }
    held
}

/// Forgets the answers that were not used since the last sweep. After a renewal of the filter,
/// `followed` has the only directories whose changes are still reported.
pub(crate) fn trim(view: &mut KernelView, followed: Option<&BTreeSet<Arc<str>>>) {
    let KernelView { answers, inodes, described, .. } = view;
    let is_followed = |directory: &str| followed.is_none_or(|all| all.contains(directory));
    answers.mirror.trim(is_followed);
    answers.values.retain(|znode| {
        let is_reported = is_followed(znode) || path::parent(znode).is_some_and(is_followed);
        inodes.has_path(znode) && is_reported
    });
    let is_held = |znode: &str| path::parent(znode).is_some_and(|it| inodes.has_path(it));
    let absent = answers.absent.iter().map(|(znode, _)| znode);
    for znode in absent.filter(|it| !is_held(it)).cloned().collect::<Vec<_>>() {
        answers.absent.pop(&znode);
    }
    if followed.is_some() {
        // The pending requests may have followed their directories before the renewal.
        answers.journal.interrupt();
        described.interrupt();
    }
}

/// Frees a part of what [`trim`] has forgotten. Returns whether more remains.
pub(crate) fn free(view: &mut KernelView) -> bool {
    view.answers.mirror.free(16 * view.sweeps.budget.slice())
}

/// Records that the kernel is about to be asked to forget every inode. Returns those to begin with,
/// whose znodes are gone.
pub(crate) fn begin_pruning(view: &mut KernelView) -> Vec<u64> {
    view.sweeps.in_use = load(view);
    view.announcer.announced.expect_pruning();
    let gone = view.inodes.iter().filter(|inode| !inode.is_live());
    let mut numbers: Vec<_> = gone.map(|inode| inode.number).collect();
    // The order of the table differs between runs. Entries go before their directories.
    numbers.sort_by_key(|it| (view.inodes.get(*it).map(|inode| inode.shape.is_directory()), *it));
    numbers
}

/// Returns the next inodes to prune; see [`InodeTable::slice`](super::InodeTable::slice).
pub(crate) fn prunable(view: &mut KernelView, cursor: &mut Option<Arc<str>>) -> Vec<u64> {
    let mut inodes = view.inodes.slice(cursor, view.sweeps.budget.slice());
    // A forgotten directory remains if its last entry has left it by a rename.
    for number in &inodes {
        view.forget(*number, 0, true);
    }
    inodes.retain(|number| !view.inodes.get(*number).is_none_or(Inode::is_root));
    inodes
}

/// Records that the kernel has forgotten what it can.
pub(crate) fn end_pruning(view: &mut KernelView, can_prune: bool) {
    view.sweeps.cannot_prune = !can_prune;
    view.inodes.shrink();
    view.announcer.announced.survey_again();
    view.effects.wake();
}

/// Describes what is degraded, for `@status/problems`.
pub(crate) fn problems(view: &KernelView) -> Vec<String> {
    let unlisted = view.announced().too_large().map(|directory| {
        format!(
            "cannot remember the names in {}: there are too many, so an outage can hide \
             deletions from its watchers (raise cache_names, or split the directory)",
            escape::whole(directory)
        )
    });
    let is_heavy = view.sweeps.cannot_prune && load(view) > view.sweeps.budget.names;
    let heavy = is_heavy.then(|| {
        "the mount holds more than cache_names names: this kernel cannot be asked to forget them \
         (keep updatedb, du and find out of the mount; mount -i -o remount frees them)"
            .to_string()
    });
    unlisted.chain(heavy).collect()
}

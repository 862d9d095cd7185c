//! Infers which processes share a particular open file description. No I/O other than through
//! [`Processes`].

use std::cmp::Reverse;

use znodefs_mount_core::locks::holder::LockedFile;
use znodefs_mount_core::process::{Opening, ProcessId, TICK};

use crate::caller::descriptors::Scans;
use crate::caller::processes::Processes;

/// Returns whether `lineage[0]` has a descriptor of this open file. `lineage` continues with
/// its ancestors, and `all` has every open file of the inode.
///
/// `/proc` shows how many open files of an inode a process has, but not which. So this ranks
/// the files that the process has opened or can have inherited. Those of the nearest ancestor
/// come first, and among these the last one that was opened or locked before the process
/// started. A process with N open files is assumed to have the first N. A file is ruled out if
/// `/proc` shows that its opener does not share it with the process.
pub(super) fn is_open_in(
    locked: &LockedFile,
    processes: &dyn Processes,
    scans: &mut Scans,
    lineage: &[ProcessId],
    all: &[LockedFile],
) -> bool {
    let process = lineage[0];
    // Ranks an open file: the lower, the more likely the process has it; `None` if it cannot.
    let rank = |file: &LockedFile| {
        let user = user_among(file, processes, lineage);
        let times = [file.opening.time, file.locking.time].into_iter();
        let last = times.filter(|time| user == Some(0) || *time < process.started + TICK).max()?;
        Some((user.unwrap_or(usize::MAX), Reverse(last)))
    };
    let Some(own) = rank(locked) else { return false };

    let has_more_than = |scans: &mut Scans, files: usize| {
        let count =
            processes.count_open_with(scans, process, locked.device, locked.opening, files + 1);
        count.map(|count| count > files)
    };
    let is_kept_apart = |scans: &mut Scans, file: &LockedFile| {
        let Opening { thread, time, .. } = file.opening;
        user_among(file, processes, lineage) != Some(0)
            && !all.iter().any(|other| other.opening.thread == thread && other.opening.time > time)
            && processes.is_apart_with(scans, process, locked.device, file.opening)
    };

    // Usually no other file ranks before this one, and then one descriptor decides.
    let mut has_file = has_more_than(scans, 0);
    if has_file == Some(true) {
        let is_preferred = |other: &&LockedFile| {
            rank(other).is_some_and(|rank| rank < own) && !is_kept_apart(scans, other)
        };
        let preferred = all.iter().filter(is_preferred).count();
        if preferred > 0 {
            has_file = has_more_than(scans, preferred);
        }
    }
    // If `/proc` hides the descriptors, only the process that has opened or locked the file
    // counts.
    let (own_distance, _) = own;
    has_file.map_or(own_distance == 0, |has_file| has_file && !is_kept_apart(scans, locked))
}

/// Returns the index in `lineage` of the nearest process that has opened or locked the file.
fn user_among(
    locked: &LockedFile,
    processes: &dyn Processes,
    lineage: &[ProcessId],
) -> Option<usize> {
    lineage.iter().position(|process| {
        let is_by = |event: &Opening| {
            process.started <= event.time && processes.is_thread_of(process.pid, event.thread)
        };
        is_by(&locked.opening) || is_by(&locked.locking)
    })
}

//! Finds the holder of a lock among the processes of the machine. No I/O other than through
//! [`Processes`].

mod file;

use std::collections::BTreeMap;
use std::time::Duration;

use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::holder::{Finding, HOLDER_GRACE_PERIOD, Holder, LockedFile};
use znodefs_mount_core::process::ProcessId;

use crate::caller::descriptors::Scans;
use crate::caller::processes::Processes;
use file::is_open_in;

/// Returns whether the lock's creator, or an ancestor that may inherit the lock, is still
/// running.
pub(crate) fn runs(holder: &Holder, processes: &dyn Processes) -> bool {
    matches!(holder, Holder::Nearest(all) if all.iter().any(|process| processes.runs(*process)))
}

/// Returns whether [`find`] can be skipped: no process of `lineage` can be the holder,
/// and there is no holder of a lost lock to determine. Never blocks.
pub(crate) fn is_foreign(
    holder: &Holder,
    is_lost: bool,
    processes: &dyn Processes,
    lineage: &[ProcessId],
) -> bool {
    match holder {
        Holder::Nearest(all) if all.iter().any(|process| lineage.contains(process)) => false,
        Holder::Nearest(all) if is_lost => {
            matches!(all[..], [holder] if processes.is_thread_of(holder.pid, ThreadId::main_of(holder.pid)))
        }
        Holder::Nearest(_) => true,
        Holder::Owner(_, process) => !lineage.contains(process),
        Holder::File(_) | Holder::Orphan(..) => false,
    }
}

/// Looks for the holder in `lineage`, a process and its ancestors. `since` is when the lock was
/// taken.
pub(crate) fn find(
    holder: &Holder,
    since: Duration,
    processes: &dyn Processes,
    scans: &mut Scans,
    lineage: &[ProcessId],
    openings: &BTreeMap<InodeNo, Vec<LockedFile>>,
) -> Finding {
    let distance = |holder| lineage.iter().position(|process| Some(*process) == holder);
    match holder {
        Holder::Nearest(candidates) => {
            let runs = |process: &ProcessId| lineage.contains(process) || processes.runs(*process);
            let holder = candidates.iter().copied().find(runs);
            // The nearest running process may be a short-lived `sudo`. It is the final holder
            // only once it or a descendant makes a call, or after `HOLDER_GRACE_PERIOD`.
            let is_creator = holder == candidates.first().copied();
            let has_passed = !is_creator && processes.now() >= since + HOLDER_GRACE_PERIOD;
            let is_settled = has_passed || holder.is_none() || distance(holder).is_some();
            let settled = is_settled.then(|| Holder::Nearest(holder.into_iter().collect()));
            Finding { distance: distance(holder), settled }
        }
        Holder::File(file) => {
            let openings = &openings[&file.opening.inode];
            let has_file =
                |index: &usize| is_open_in(file, processes, scans, &lineage[*index..], openings);
            Finding { distance: (0..lineage.len()).find(has_file), settled: None }
        }
        Holder::Owner(_, process) => Finding { distance: distance(Some(*process)), settled: None },
        Holder::Orphan(file, known) => {
            let mut has_file = |process: &ProcessId| {
                is_open_in(file, processes, scans, &[*process], &[*file])
                    && processes.runs(*process)
            };
            let is_known = known.is_some_and(|process| {
                processes.is_thread_of(process.pid, ThreadId::main_of(process.pid))
            });
            // Searching all processes is expensive. Skip it if the known holder is alive, and
            // the caller has nothing to do with the file.
            if is_known && distance(*known).is_none() && !lineage.iter().any(&mut has_file) {
                return Finding { distance: None, settled: None };
            }
            let holder =
                known.filter(&mut has_file).or_else(|| processes.all().into_iter().find(has_file));
            let settled = holder.map_or(Holder::NONE, |_| Holder::Orphan(*file, holder));
            Finding { distance: distance(holder), settled: Some(settled) }
        }
    }
}

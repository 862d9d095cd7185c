//! The holder of a lock. A process acts for a holder if the holder is the process itself or one of
//! its ancestors. No I/O other than through [`Processes`].

mod file;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::caller::descriptors::Scans;
use crate::caller::processes::{ProcessId, Processes};
use crate::kernel::{InodeNo, RawPid, ThreadId};
pub(crate) use file::LockedFile;

/// How long a new lock may take to pass from `$(sudo mkdir …)` to its script.
pub(crate) const HOLDER_GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Holder {
    /// The lock's creator and its ancestors. The first that still runs is the holder: `mkdir`
    /// exits, and leaves its lock to the script.
    Nearest(Vec<ProcessId>),
    /// Every process that has a descriptor of this open file, as with flock(2).
    File(LockedFile),
    /// The process that has taken an fcntl(2) lock through an open file.
    Owner(LockedFile, ProcessId),
    /// A process that still has a locked file of a mount process that has ended. No `RELEASE` will
    /// arrive for that file.
    Orphan(LockedFile, Option<ProcessId>),
}

/// The result of [`Holder::find`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// How many generations the holder is above the caller: 0 for the caller itself, `None` if
    /// the holder is not one of its ancestors.
    pub distance: Option<usize>,
    /// The holder, once it is certain. A lost lock then ends with that process instead of passing
    /// to an ancestor.
    pub settled: Option<Holder>,
}

impl Holder {
    pub(crate) const NONE: Holder = Holder::Nearest(Vec::new());

    /// Returns the holder of a new lock znode. `lineage` is the creator and its ancestors, and
    /// `process` is that of `@pid=N`. Two subshells that both use `@pid=$$` are different holders.
    pub(crate) fn of_creator(mut lineage: Vec<ProcessId>, process: Option<ProcessId>) -> Holder {
        const INIT: RawPid = 1;
        match process {
            Some(named) => match lineage.iter().position(|process| *process == named) {
                Some(index) => lineage.truncate(index + 1),
                None => lineage = vec![named],
            },
            // PID 1 never exits, and so must not inherit a lock.
            None => lineage.retain(|process| process.pid != INIT),
        }
        Holder::Nearest(lineage)
    }

    /// Turns the holder of an open file into a [`Holder::Orphan`], for a restarted mount. That
    /// mount does not have the file handles of the earlier process, and will get no `RELEASE` for
    /// them.
    pub(crate) fn after_restart(self) -> Holder {
        match self {
            Holder::File(file) => Holder::Orphan(file, None),
            Holder::Owner(file, process) => Holder::Orphan(file, Some(process)),
            holder => holder,
        }
    }

    /// Returns whether the lock's creator, or an ancestor that may inherit the lock, is still
    /// running.
    pub(crate) fn runs(&self, processes: &dyn Processes) -> bool {
        matches!(self, Holder::Nearest(all) if all.iter().any(|process| processes.runs(*process)))
    }

    pub(crate) fn is_one_process(&self) -> bool {
        matches!(self, Holder::Nearest(all) if all.len() == 1)
    }

    /// Returns whether [`Holder::find`] can be skipped: no process of `lineage` can be the holder,
    /// and there is no holder of a lost lock to determine. Never blocks.
    pub(crate) fn is_foreign(
        &self,
        is_lost: bool,
        processes: &dyn Processes,
        lineage: &[ProcessId],
    ) -> bool {
        match self {
            Holder::Nearest(all) if all.iter().any(|process| lineage.contains(process)) => false,
            Holder::Nearest(all) if is_lost => {
                matches!(all[..], [holder] if processes.is_thread_of(holder.pid, ThreadId::main_of(holder.pid)))
            }
            Holder::Nearest(_) => true,
            Holder::Owner(_, process) => !lineage.contains(process),
            Holder::File(_) | Holder::Orphan(..) => false,
        }
    }

    /// Returns the open file if the lock belongs to an open file, and not to a process.
    pub(crate) fn file(&self) -> Option<LockedFile> {
        if let Holder::File(file) = self { Some(*file) } else { None }
    }

    /// Looks for the holder in `lineage`, a process and its ancestors. `since` is when the lock was
    /// taken.
    pub(crate) fn find(
        &self,
        since: Duration,
        processes: &dyn Processes,
        scans: &mut Scans,
        lineage: &[ProcessId],
        openings: &BTreeMap<InodeNo, Vec<LockedFile>>,
    ) -> Finding {
        let distance = |holder| lineage.iter().position(|process| Some(*process) == holder);
        match self {
            Holder::Nearest(candidates) => {
                let runs =
                    |process: &ProcessId| lineage.contains(process) || processes.runs(*process);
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
                    |index: &usize| file.is_open_in(processes, scans, &lineage[*index..], openings);
                Finding { distance: (0..lineage.len()).find(has_file), settled: None }
            }
            Holder::Owner(_, process) => {
                Finding { distance: distance(Some(*process)), settled: None }
            }
            Holder::Orphan(file, known) => {
                let mut has_file = |process: &ProcessId| {
                    file.is_open_in(processes, scans, &[*process], &[*file])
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
                let holder = known
                    .filter(&mut has_file)
                    .or_else(|| processes.all().into_iter().find(has_file));
                let settled = holder.map_or(Holder::NONE, |_| Holder::Orphan(*file, holder));
                Finding { distance: distance(holder), settled: Some(settled) }
            }
        }
    }
}

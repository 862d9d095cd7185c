//! The holder of a lock. A process acts for a holder if the holder is the process itself or one of
//! its ancestors.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::kernel::RawPid;
use crate::process::{Opening, ProcessId};

/// How long a new lock may take to pass from `$(sudo mkdir …)` to its script.
pub const HOLDER_GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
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

/// The result of a search for the holder among a caller's ancestors.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    /// How many generations the holder is above the caller: 0 for the caller itself, `None` if
    /// the holder is not one of its ancestors.
    pub distance: Option<usize>,
    /// The holder, once it is certain. A lost lock then ends with that process instead of passing
    /// to an ancestor.
    pub settled: Option<Holder>,
}

/// An open file description that holds a lock, or must be told apart from one that does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedFile {
    pub device: Option<u64>,
    pub opening: Opening,
    /// The thread that took the lock, and the time. The opener may be a thread that has ended.
    pub locking: Opening,
}

impl Holder {
    pub const NONE: Holder = Holder::Nearest(Vec::new());

    /// Returns the holder of a new lock znode. `lineage` is the creator and its ancestors, and
    /// `process` is that of `@pid=N`. Two subshells that both use `@pid=$$` are different holders.
    pub fn of_creator(mut lineage: Vec<ProcessId>, process: Option<ProcessId>) -> Holder {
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

    pub fn is_one_process(&self) -> bool {
        matches!(self, Holder::Nearest(all) if all.len() == 1)
    }

    /// Returns the open file if the lock belongs to an open file, and not to a process.
    pub fn file(&self) -> Option<LockedFile> {
        if let Holder::File(file) = self { Some(*file) } else { None }
    }
}

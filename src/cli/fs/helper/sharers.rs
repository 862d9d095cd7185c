//! Finds the processes that have inherited an open file. Once `znode` has been killed, nothing else
//! connects them with the job.

use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};

use nix::unistd::Pid;

use crate::cli::supervise::process_tree::numbers_in;

/// From kcmp(2).
const KCMP_FILE: libc::c_long = 0;

fn descriptors_of(process: Pid) -> Vec<RawFd> {
    numbers_in(&format!("/proc/{process}/fd"))
}

/// Returns the other processes that share this open file description. Leaves out those that this
/// user may not inspect, and all if kcmp(2) is not available.
pub fn of(file: &File) -> Vec<Pid> {
    let own = Pid::this();
    let is_same = |process: Pid, number: RawFd| {
        let [own, other, ours, theirs] =
            [own.as_raw(), process.as_raw(), file.as_raw_fd(), number].map(libc::c_long::from);
        // SAFETY: the call only compares, and all its arguments are numbers.
        unsafe { libc::syscall(libc::SYS_kcmp, own, other, KCMP_FILE, ours, theirs) == 0 }
    };
    let shares = |process: &Pid| {
        *process != own && descriptors_of(*process).iter().any(|number| is_same(*process, *number))
    };
    numbers_in("/proc").into_iter().map(Pid::from_raw).filter(shares).collect()
}

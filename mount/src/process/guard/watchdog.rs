//! Triggers systemd's watchdog when the mount process hangs.
//!
//! The timer of `WatchdogSec=` would also expire while a virtual machine is paused, and after a
//! rollback to a release that sends no pings. The guard counts only the time during which the guard
//! itself is running.

use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use znodefs_common::program::service_manager;

use crate::process::kernel_mount::MountIdentity;

/// The guard waits in steps of this length, so that a pause of the machine, however long, counts as
/// one step. It exceeds the time between two heartbeats, so that no step ends while the mount works.
const STEP: Duration = Duration::from_secs(6);
/// The time between the escalating steps against a hung mount: notify systemd, send SIGKILL, abort the
/// connection.
const GRACE: Duration = Duration::from_secs(5);

/// Waits for the next command of the mount process, and ends the process if none comes within
/// `limit`.
pub(super) fn watch(
    commands: BorrowedFd<'_>,
    limit: Duration,
    process: Pid,
    mount: Option<&MountIdentity>,
) {
    let hangs_for = |time| is_silent(commands, time) && getppid() == process;
    if !hangs_for(limit) {
        return;
    }
    tracing::error!(%process, "the mount process hangs; asking systemd to restart it");
    service_manager::hung();
    if !hangs_for(GRACE) {
        return;
    }
    // Kill the process ourselves: systemd may itself be blocked on the hung mount.
    let _ = kill(process, Signal::SIGKILL);
    if hangs_for(GRACE)
        && let Some(mount) = mount
    {
        // Even the main thread has survived SIGKILL, behind an unanswered FUSE request.
        let _ = super::stuck_exit::abort(*mount);
    }
}

/// Waits for input or its end, and returns whether `time` has passed without either.
fn is_silent(pipe: BorrowedFd<'_>, mut time: Duration) -> bool {
    while !time.is_zero() {
        let step = time.min(STEP);
        let timeout = PollTimeout::try_from(step).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(pipe, PollFlags::POLLIN)], timeout) {
            Ok(0) => time -= step,
            Err(Errno::EINTR) => {}
            _ => return false,
        }
    }
    true
}

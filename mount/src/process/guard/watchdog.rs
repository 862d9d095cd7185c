//! Triggers systemd's watchdog when the mount process hangs.
//!
//! The timer of `WatchdogSec=` would also run out while a virtual machine is paused, and after a
//! rollback to a release that sends no pings. The guard counts only time in which it runs itself.

use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use parking_lot::Mutex;
use znodefs::program::service_manager;

use crate::process::kernel_mount::MountIdentity;

pub(super) const TICK_MS: u16 = 1000;
/// The seconds between the steps against a hung mount: notify systemd, send SIGKILL, force the
/// unmount.
const GRACE: u64 = 5;

/// A countdown in seconds to the forced unmount, which each heartbeat resets; 0 while disabled.
#[derive(Default)]
pub(super) struct Watchdog(Mutex<u64>);

impl Watchdog {
    pub(super) fn reset(&self, limit: Option<Duration>) {
        *self.0.lock() = limit.map_or(0, |limit| limit.as_secs() + 2 * GRACE);
    }

    pub(super) fn tick(&self, process: Pid, mount: Option<&MountIdentity>) {
        let mut ticks = self.0.lock();
        let Some(left) = ticks.checked_sub(1).filter(|_| getppid() == process) else { return };
        *ticks = left;
        if left == 2 * GRACE {
            tracing::error!(%process, "the mount process hangs; asking systemd to restart it");
            service_manager::hung();
        } else if left == GRACE {
            // Kill the process ourselves: systemd may itself be blocked on the hung mount.
            let _ = kill(process, Signal::SIGKILL);
        } else if left == 0
            && let Some(place) = mount.and_then(|mount| mount.locate())
        {
            // The process has survived SIGKILL: one of its threads is blocked in the kernel behind
            // an unanswered FUSE request. MNT_FORCE aborts that request.
            let _ = umount2(&place, MntFlags::MNT_FORCE | MntFlags::UMOUNT_NOFOLLOW);
        }
    }
}

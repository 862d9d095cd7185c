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
/// The number of ticks for which each remedy may take effect.
const GRACE: u64 = 5;

/// The ticks until the last remedy; 0 while no pulse is expected.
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
            // systemd itself may be waiting for the mount.
            let _ = kill(process, Signal::SIGKILL);
        } else if left == 0
            && let Some(place) = mount.and_then(|mount| mount.locate())
        {
            // One of its threads waits in the kernel behind an unanswered call. This aborts the call.
            let _ = umount2(&place, MntFlags::MNT_FORCE | MntFlags::UMOUNT_NOFOLLOW);
        }
    }
}

//! Checks that the successor uses the same mountpoint as its predecessor and belongs to the same
//! systemd service. Otherwise the take-over is refused, with a message that names the right
//! mountpoint or service.

use std::path::Path;

use anyhow::{Result, bail};
use znodefs_common::program::mount_table::MountEntry;
use znodefs_mount_core::kernel::RawPid;

use crate::caller::mounts::{mounts_at, mounts_of};
use crate::caller::namespaces::{ServiceUnit, notifies_service_manager};

/// Fails for a bind mount. Events, stored fences and the unmount depend on the mountpoint.
pub(super) fn check_mountpoint(mount: &MountEntry) -> Result<()> {
    let shows_root = |entry: &MountEntry| {
        entry.root == Path::new("/") && mounts_at(&entry.mountpoint).next().as_ref() == Some(entry)
    };
    // mountinfo lists the original mount before its bind mounts.
    match mounts_of(mount.device).find(shows_root) {
        Some(first) if first.mountpoint == mount.mountpoint => Ok(()),
        Some(first) => bail!(
            "it is a bind mount (run znode-mount --take-over with the mountpoint {})",
            first.mountpoint.display()
        ),
        None => bail!(
            "it is a bind mount of a subdirectory (run znode-mount --take-over where the whole \
             tree is mounted)"
        ),
    }
}

/// Fails if systemd would take the exit of the predecessor for the end of its service.
pub(super) fn check_service(predecessor: RawPid) -> Result<()> {
    let Some(unit) = ServiceUnit::of(predecessor) else { return Ok(()) };
    let is_same = ServiceUnit::of(std::process::id()).as_ref() == Some(&unit);
    // A mount that a job of cron has made is in a service too, but is not its main process.
    if is_same || !notifies_service_manager(predecessor) {
        return Ok(());
    }
    let manager = if unit.is_of_user { " --user" } else { "" };
    bail!("it belongs to a service (run systemctl{manager} reload '{}')", unit.name)
}

//! Finds a path by which the replay helper can reach a directory of the mount. Normally that is the
//! mountpoint. If it was moved or unmounted, any other mount of the file system is used, such as
//! that of a container.
//!
//! This module never opens another file system. It keeps no descriptor, since that would prevent an
//! unmount.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nix::sys::statfs::fstatfs;
use rustix::fs::{AtFlags, StatxFlags, statx};
use znodefs_common::program::mount_table::MountEntry;

use crate::caller::mounts::{foreign_mounts_of, mounts_of};
use crate::kernel::Timer;
use crate::kernel::mutex::Mutex;
use crate::kernel::system::SystemTimer;

/// A magic `f_files` that statfs(2) returns only to the mount's own helper, which recognizes its
/// file system by it. The device number is not enough, since the kernel reuses it after an unmount.
pub(crate) const OWN_MOUNT_FILES: u64 = 0x7a6e_6f64;

/// The minimum time between searches of the mount tables for a directory that the helper cannot
/// reach.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Entrances {
    mountpoint: PathBuf,
    clock: SystemTimer,
    others: Mutex<Search>,
}

/// The result of the last search for other mounts of this file system, such as bind mounts.
#[derive(Default)]
struct Search {
    found: Vec<MountEntry>,
    next_at: Duration,
}

impl Entrances {
    pub(super) fn new(mountpoint: PathBuf) -> Entrances {
        Entrances { mountpoint, clock: SystemTimer::start(), others: Mutex::default() }
    }

    /// Opens the root of a mount that contains `directory`, and returns the rest of its path. Fails
    /// with `ENODEV` if no writable mount does.
    pub(super) fn enter<'a>(
        &self,
        device: (u32, u32),
        directory: &'a str,
    ) -> Result<(OwnedFd, &'a str), Errno> {
        if let Some(root) = open_root(&self.mountpoint, device) {
            return Ok((root, directory));
        }
        let mut search = self.others.lock();
        if let Some(entered) = search.enter(directory) {
            return Ok(entered);
        }
        // A known mount should show the directory but cannot be entered, so search again at once.
        let has_moved = search.found.iter().any(|mount| path_within(mount, directory).is_some());
        if has_moved || self.clock.now() >= search.next_at {
            let all = mounts_of(device).chain(foreign_mounts_of(device));
            search.found = all.filter(|mount| !mount.is_read_only).collect();
            search.next_at = self.clock.now() + SEARCH_PAUSE;
        }
        search.enter(directory).ok_or(Errno::ENODEV)
    }
}

impl Search {
    fn enter<'a>(&self, directory: &'a str) -> Option<(OwnedFd, &'a str)> {
        self.found.iter().find_map(|mount| {
            let rest = path_within(mount, directory)?;
            let root = open_root(&mount.mountpoint, mount.device)?;
            (fstatfs(&root).ok()?.files() == OWN_MOUNT_FILES).then_some((root, rest))
        })
    }
}

/// Returns the path of a directory from the root of a mount that shows it.
fn path_within<'a>(mount: &MountEntry, directory: &'a str) -> Option<&'a str> {
    let root = mount.root.strip_prefix("/").ok()?;
    Path::new(directory).strip_prefix(root).ok()?.to_str()
}

/// Opens a mountpoint if the file system there has this device number.
fn open_root(mountpoint: &Path, device: (u32, u32)) -> Option<OwnedFd> {
    // With O_DIRECTORY, an automount point would be mounted again.
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let root = open(mountpoint, flags, Mode::empty()).ok()?;
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let found = statx(&root, "", flags, StatxFlags::TYPE).ok()?;
    ((found.stx_dev_major, found.stx_dev_minor) == device).then_some(root)
}

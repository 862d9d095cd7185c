//! `-o seal`: makes the directory below the mount immutable, as `chattr +i` does. While nothing is
//! mounted, not even root can then create a lock there that other machines would not see.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::{fs, io};

use nix::sched::{CloneFlags, unshare};
use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags, open, openat};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};
use znodefs_common::root_path::open_without_links;

use super::kernel_mount::copy_mount;
use crate::caller::mounts::mounts_at;
use crate::caller::own_descriptor_path;

/// Seals the directory below the mount at a canonical mountpoint. Returns its subdirectories, which stay
/// writable: they may be a user's data, or the mountpoints of a container.
pub(super) fn seal(mountpoint: &Path) -> io::Result<Vec<OsString>> {
    // An automount point needs no protection: each access mounts it again.
    if mounts_at(mountpoint).any(|entry| entry.kind == "autofs") {
        return Ok(Vec::new());
    }
    let directory = open_covered(mountpoint)?;
    set_immutable(&directory)?;
    subdirectories(&directory)
}

/// Opens the directory that programs find at a mountpoint after a stop.
fn open_covered(mountpoint: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    if mounts_at(mountpoint).count() < 2 {
        let (parent, name) = mountpoint.parent().zip(mountpoint.file_name()).ok_or(Errno::INVAL)?;
        let parent = open_without_links(parent)?;
        // The copy has no mounts below it, so it shows the covered directory.
        let copy = copy_mount(own_descriptor_path(&parent).as_ref())?;
        return Ok(openat(copy, name, flags, Mode::empty())?);
    }

    // It is another mount, as in a container, and no path leads to it. So a thread removes ours in a
    // namespace of its own, which would not work in a chroot.
    let mountpoint = mountpoint.to_owned();
    let thread = std::thread::Builder::new().spawn(move || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        // Otherwise the unmount would propagate to the real mount.
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        unmount(&mountpoint, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
        Ok(open(&mountpoint, flags, Mode::empty())?)
    });
    thread?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn set_immutable(directory: &OwnedFd) -> io::Result<()> {
    let flags = ioctl_getflags(directory)? | IFlags::IMMUTABLE;
    match ioctl_setflags(directory, flags) {
        Ok(()) | Err(Errno::ROFS) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

fn subdirectories(directory: &OwnedFd) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(own_descriptor_path(directory))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            names.push(entry.file_name());
        }
    }
    names.sort();
    Ok(names)
}

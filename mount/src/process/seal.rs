//! `-o seal`: makes the directory below the mount immutable, as `chattr +i` does. While nothing is
//! mounted, not even root can then take a lock there that other machines do not see.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags, openat};
use rustix::io::Errno;

use super::kernel_mount::copy_mount;
use crate::caller::mounts::mounts_at;

/// Seals the directory below the mount at a canonical mountpoint.
pub(super) fn seal(mountpoint: &Path) -> io::Result<()> {
    // An automount point needs no protection: each access mounts it again.
    if mounts_at(mountpoint).any(|entry| entry.kind == "autofs") {
        return Ok(());
    }
    let directory = open_below_mount(mountpoint)?;
    let flags = ioctl_getflags(&directory)? | IFlags::IMMUTABLE;
    match ioctl_setflags(&directory, flags) {
        Ok(()) | Err(Errno::ROFS) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

fn open_below_mount(mountpoint: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let (parent, name) = mountpoint.parent().zip(mountpoint.file_name()).ok_or(Errno::INVAL)?;
    // The copy has no mounts below it, so it shows the covered directory.
    Ok(openat(copy_mount(parent)?, name, flags, Mode::empty())?)
}

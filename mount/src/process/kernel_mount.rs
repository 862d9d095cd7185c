//! Mounts and unmounts the file system, identifies mounts, and replaces dead ones.
//!
//! `fuser` is used only to serve the device, because its own mount function has three problems. It
//! fails on systems where fusermount3 may open /dev/fuse but users may not. It opens the
//! mountpoint, which hangs on automount points. And it cannot replace a dead mount.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags};
use nix::unistd::{getegid, geteuid};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use rustix::net::RecvFlags;
use znodefs_common::program::descriptors;
use znodefs_common::root_path::open_without_links;

use super::cli::Access;
use znodefs_common::program::mount_table::is_of_dead_mount;

use crate::caller::mounts::mounts_of;
use crate::caller::own_descriptor_path;

pub(crate) const FUSE_DEVICE: &str = "/dev/fuse";

/// Allows other users and lets the kernel check the permission bits of every directory on a path.
/// The file system cannot do that, because it does not see lookups of cached dentries.
const SHARED: &str = ",allow_other,default_permissions";

/// The parameters of a mount.
#[derive(Debug, Clone)]
pub(crate) struct MountRequest {
    /// The canonical mountpoint.
    pub mountpoint: PathBuf,
    pub fsname: String,
    /// The type shown in /proc/mounts after `fuse.`.
    pub subtype: String,
    pub access: Access,
    pub no_exec: bool,
    /// The SELinux labels by the names of their options.
    pub contexts: BTreeMap<String, String>,
}

impl MountRequest {
    /// Returns the options that mount(2) and fusermount3 take alike, each after a comma.
    fn access_options(&self) -> String {
        let sharing = if self.access == Access::Owner { "" } else { SHARED };
        let contexts = self.contexts.iter().map(|(name, label)| format!(",{name}=\"{label}\""));
        std::iter::once(sharing.to_owned()).chain(contexts).collect()
    }
}

/// Identifies a mount on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct MountIdentity {
    /// The mount ID, which is unique since Linux 6.8 and was reused before.
    pub id: u64,
    /// The device number (major, minor), which is unique while the file system is in use.
    pub device: (u32, u32),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum KernelMountError {
    #[error("cannot open {FUSE_DEVICE}: {0} (load the kernel module with modprobe fuse)")]
    Device(io::Error),
    #[error("cannot mount on {}: permission denied and fusermount3 not found (install the package \
             fuse3)", .0.display())]
    NotPermitted(PathBuf),
    #[error("cannot mount on {}: {error}", mountpoint.display())]
    Refused { mountpoint: PathBuf, error: io::Error },
    #[error("cannot mount on {}: the kernel rejected the SELinux labels (check that SELinux is \
             enabled, and see dmesg)", .0.display())]
    Contexts(PathBuf),
    /// The message of fusermount3.
    #[error("{0}")]
    Helper(String),
    #[error("the mount on {} disappeared: {error}", mountpoint.display())]
    Vanished { mountpoint: PathBuf, error: io::Error },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UnmountError {
    #[error("busy: a process has open files or its working directory there")]
    Busy,
    /// The path has no mount, or a mount other than ours.
    #[error("not mounted")]
    NotMounted,
    #[error("{0}")]
    Other(String),
}

impl MountIdentity {
    /// Returns the identity of the top mount at `path`. Does not access the file system, so it
    /// works with dead and hanging mounts.
    pub(crate) fn at(path: &Path) -> io::Result<MountIdentity> {
        let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT | AtFlags::SYMLINK_NOFOLLOW;
        // Kernels before 6.8 ignore STATX_MNT_ID_UNIQUE and return the reusable mount ID.
        let mask = StatxFlags::from_bits_retain(libc::STATX_MNT_ID_UNIQUE);
        let found = statx(CWD, path, flags, mask)?;
        Ok(MountIdentity {
            id: found.stx_mnt_id,
            device: (found.stx_dev_major, found.stx_dev_minor),
        })
    }

    pub(crate) fn device_number(self) -> u64 {
        libc::makedev(self.device.0, self.device.1)
    }

    /// Returns where the mount is now: a directory above it may have been renamed. Its file system
    /// must still exist, since the kernel reuses the numbers.
    pub(crate) fn locate(self) -> Option<PathBuf> {
        let mut places = mounts_of(self.device).map(|entry| entry.mountpoint);
        places.find(|place| MountIdentity::at(place).is_ok_and(|found| found == self))
    }
}

/// Asks the file system at `path` for a reply, bypassing the kernel's cache. Fails for a FUSE mount
/// whose process has died.
pub(crate) fn probe(path: &Path) -> io::Result<()> {
    let flags = AtFlags::STATX_FORCE_SYNC | AtFlags::NO_AUTOMOUNT;
    Ok(statx(CWD, path, flags, StatxFlags::BASIC_STATS).map(drop)?)
}

/// Mounts with mount(2) if permitted, otherwise through fusermount3, and returns the device.
/// Accesses to the mount block until it is served. Replaces a dead mount; hold [`lock`] for that.
///
/// # Errors
///
/// The reason. Nothing is left mounted then.
pub(crate) fn mount(request: &MountRequest) -> Result<OwnedFd, KernelMountError> {
    let mountpoint = &request.mountpoint;
    let dead = dead_mount(mountpoint);
    let refused = |error| KernelMountError::Refused {
        mountpoint: mountpoint.clone(),
        error: io::Error::other(error),
    };
    match (mount_directly(request), dead) {
        (Some(Ok(device)), Some(dead)) => {
            replace(mountpoint, dead).map_err(refused)?;
            Ok(device)
        }
        (Some(result), _) => result,
        (None, dead) => {
            // fusermount3 rejects mountpoints that do not respond.
            dead.map_or(Ok(()), |dead| unmount(mountpoint, dead, Unmount::Detach))
                .map_err(refused)?;
            mount_through_helper(request)
        }
    }
}

/// Excludes other processes that mount at `path`, such as the guard of a dead mount, until it is
/// dropped. Locks the parent directory.
pub(crate) fn lock(path: &Path) -> Option<File> {
    /// Try for a second: a mount process holds the flock for only a few system calls. Unrelated
    /// programs may hold it indefinitely.
    const TRIES: u32 = 100;
    let directory = File::open(path.parent()?).ok()?;
    for _ in 0..TRIES {
        match directory.try_lock() {
            Ok(()) => return Some(directory),
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(10)),
            Err(TryLockError::Error(_)) => return None,
        }
    }
    None
}

/// Returns the mount on top at `path` if it is a FUSE file system whose process has died.
pub(crate) fn dead_mount(path: &Path) -> Option<MountIdentity> {
    let errno = probe(path).err().and_then(|error| error.raw_os_error());
    let is_dead = errno.map(Errno::from_raw).is_some_and(is_of_dead_mount);
    is_dead.then(|| MountIdentity::at(path).ok()).flatten()
}

/// Returns a detached bind mount of `path`, without the mounts below it.
pub(super) fn copy_mount(path: &Path) -> io::Result<OwnedFd> {
    Ok(open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
}

/// Replaces a dead mount with the new one that has just been mounted on top of it: moves the new
/// mount beneath the dead one, and then detaches the dead one. So programs that retry on ENOTCONN
/// never see the underlying directory. Linux before 6.5 lacks `MOVE_MOUNT_BENEATH`, and shows it
/// between two system calls.
fn replace(mountpoint: &Path, dead: MountIdentity) -> Result<(), UnmountError> {
    let other = |error: io::Error| UnmountError::Other(error.to_string());
    let parent = open_without_links(mountpoint.parent().unwrap_or(mountpoint)).map_err(other)?;
    let name = mountpoint.file_name().unwrap_or_default();
    let mountpoint = &*Path::new(&own_descriptor_path(&parent)).join(name);
    let copy = copy_mount(mountpoint).map_err(other)?;
    let attach = |flags| {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | flags;
        move_mount(&copy, "", CWD, mountpoint, flags).map_err(|errno| other(errno.into()))
    };
    let detach = MntFlags::UMOUNT_NOFOLLOW | MntFlags::MNT_DETACH;
    nix::mount::umount2(mountpoint, detach).map_err(|errno| other(errno.into()))?;
    let is_beneath = attach(MoveMountFlags::MOVE_MOUNT_BENEATH).is_ok();
    unmount(mountpoint, dead, Unmount::Detach)?;
    if is_beneath { Ok(()) } else { attach(MoveMountFlags::empty()) }
}

/// Mounts with mount(2). Returns `None` if that is not permitted, so that fusermount3 is needed.
fn mount_directly(request: &MountRequest) -> Option<Result<OwnedFd, KernelMountError>> {
    let device = match File::options().read(true).write(true).open(FUSE_DEVICE) {
        Ok(device) => OwnedFd::from(device),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return None,
        Err(error) => return Some(Err(KernelMountError::Device(error))),
    };
    let access = request.access_options();
    let data = format!(
        "fd={},rootmode={:o},user_id={},group_id={}{access}",
        device.as_raw_fd(),
        libc::S_IFDIR,
        geteuid(),
        getegid()
    );
    let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    flags.set(MsFlags::MS_NOEXEC, request.no_exec);
    let kind = format!("fuse.{}", request.subtype);
    // A user who owns a directory of the path may have put a link there since it was checked.
    let place = match open_without_links(&request.mountpoint) {
        Ok(place) => place,
        Err(error) => {
            let mountpoint = request.mountpoint.clone();
            return Some(Err(KernelMountError::Refused { mountpoint, error }));
        }
    };
    let result = nix::mount::mount(
        Some(request.fsname.as_str()),
        Path::new(&own_descriptor_path(&place)),
        Some(kind.as_str()),
        flags,
        Some(data.as_str()),
    );
    match result {
        Ok(()) => Some(Ok(device)),
        Err(Errno::EPERM) => None,
        Err(Errno::EINVAL) if !request.contexts.is_empty() => {
            Some(Err(KernelMountError::Contexts(request.mountpoint.clone())))
        }
        Err(error) => {
            let mountpoint = request.mountpoint.clone();
            Some(Err(KernelMountError::Refused { mountpoint, error: error.into() }))
        }
    }
}

/// fusermount3 returns the device through a socket whose descriptor is in `_FUSE_COMMFD`, here its
/// standard input.
fn mount_through_helper(request: &MountRequest) -> Result<OwnedFd, KernelMountError> {
    let program = find_fusermount()
        .ok_or_else(|| KernelMountError::NotPermitted(request.mountpoint.clone()))?;
    let failed =
        |error: io::Error| KernelMountError::Helper(format!("{}: {error}", program.display()));
    let (ours, theirs) = UnixStream::pair().map_err(failed)?;
    let mut options = format!(
        "fsname={},subtype={},nosuid,nodev",
        escape_option(&request.fsname),
        escape_option(&request.subtype)
    );
    if request.no_exec {
        options.push_str(",noexec");
    }
    options.push_str(&request.access_options());

    let mut command = helper_command(&program);
    command.arg("-o").arg(options).arg("--").arg(&request.mountpoint);
    command.env("_FUSE_COMMFD", "0").stdin(OwnedFd::from(theirs)).stdout(Stdio::null());
    let child = command.spawn().map_err(failed)?;
    // `command` also holds fusermount3's end of the socket, which would prevent EOF.
    drop(command);

    let device = receive_descriptor(&ours);
    let output = child.wait_with_output().map_err(failed)?;
    match device {
        Ok(Some(device)) => Ok(device),
        Ok(None) => Err(KernelMountError::Helper(helper_message(&program, &output))),
        Err(error) => Err(failed(error)),
    }
}

/// Returns `None` if the other end was closed without sending a descriptor.
pub(super) fn receive_descriptor(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    descriptors::receive(socket.as_fd(), &mut [0], RecvFlags::empty())
        .map(|(_, descriptor)| descriptor)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unmount {
    /// Fails while a program uses the mount.
    UnlessBusy,
    /// Detaches the mount at once. The kernel unmounts it after the last file is closed.
    Detach,
}

/// Unmounts `mountpoint` if it is still the mount `identity`.
///
/// # Errors
///
/// [`UnmountError::Busy`] only with [`Unmount::UnlessBusy`].
pub(crate) fn unmount(
    mountpoint: &Path,
    identity: MountIdentity,
    mode: Unmount,
) -> Result<(), UnmountError> {
    match MountIdentity::at(mountpoint) {
        Ok(found) if found == identity => {}
        Ok(_) => return Err(UnmountError::NotMounted),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(UnmountError::NotMounted);
        }
        Err(error) => return Err(UnmountError::Other(error.to_string())),
    }
    let mut flags = MntFlags::UMOUNT_NOFOLLOW;
    flags.set(MntFlags::MNT_DETACH, mode == Unmount::Detach);
    match nix::mount::umount2(mountpoint, flags) {
        Ok(()) => Ok(()),
        Err(Errno::EBUSY) => Err(UnmountError::Busy),
        Err(Errno::EINVAL | Errno::ENOENT) => Err(UnmountError::NotMounted),
        Err(Errno::EPERM) => unmount_through_helper(mountpoint, mode),
        Err(error) => Err(UnmountError::Other(error.to_string())),
    }
}

fn unmount_through_helper(mountpoint: &Path, mode: Unmount) -> Result<(), UnmountError> {
    let program = find_fusermount().ok_or_else(|| {
        UnmountError::Other(String::from("fusermount3 not found: install the package fuse3"))
    })?;
    let mut command = helper_command(&program);
    command.arg("-u").args((mode == Unmount::Detach).then_some("-z")).arg("--").arg(mountpoint);
    let output = command.stdin(Stdio::null()).stdout(Stdio::null()).output();
    let output =
        output.map_err(|error| UnmountError::Other(format!("{}: {error}", program.display())))?;
    if output.status.success() {
        return Ok(());
    }
    let message = helper_message(&program, &output);
    if message.to_lowercase().contains("busy") {
        Err(UnmountError::Busy)
    } else {
        Err(UnmountError::Other(message))
    }
}

/// Runs a set-user-ID program with a minimal environment and untranslated messages.
fn helper_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", FALLBACK_PATH).env("LC_ALL", "C").stderr(Stdio::piped());
    command
}

fn helper_message(program: &Path, output: &std::process::Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let text = text.trim().replace('\n', "; ");
    if text.is_empty() { format!("{} failed: {}", program.display(), output.status) } else { text }
}

const FALLBACK_PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin:/usr/local/bin:/usr/local/sbin";

/// Finds fusermount3, or fusermount of libfuse 2, in PATH or the usual directories.
pub(crate) fn find_fusermount() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories: Vec<PathBuf> = std::env::split_paths(&path)
        .chain(std::env::split_paths(OsStr::new(FALLBACK_PATH)))
        .filter(|directory| directory.is_absolute())
        .collect();
    ["fusermount3", "fusermount"].iter().find_map(|name| {
        directories.iter().map(|directory| directory.join(name)).find(|program| {
            program
                .metadata()
                .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
        })
    })
}

/// Escapes commas, which separate fusermount's options.
fn escape_option(value: &str) -> String {
    value.replace('\\', "\\\\").replace(',', "\\,")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_has_one_identity_and_another_mount_has_another() {
        let root = MountIdentity::at(Path::new("/")).unwrap();
        assert_eq!(MountIdentity::at(Path::new("/")).unwrap(), root);
        assert_ne!(MountIdentity::at(Path::new("/proc")).unwrap(), root);
    }

    #[test]
    fn foreign_mounts_are_never_unmounted() {
        let directory = tempfile::tempdir().unwrap();
        let stranger = MountIdentity { id: 0, device: (0, 0) };
        for path in [directory.path(), &directory.path().join("missing")] {
            let result = unmount(path, stranger, Unmount::Detach);
            assert!(matches!(result, Err(UnmountError::NotMounted)), "{result:?}");
        }
    }

    #[test]
    fn commas_in_a_server_list_do_not_end_the_option() {
        assert_eq!(escape_option("a:1,b:2"), "a:1\\,b:2");
        assert_eq!(escape_option("a\\b"), "a\\\\b");
    }
}

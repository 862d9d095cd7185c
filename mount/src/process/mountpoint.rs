//! Checks the mountpoint, the FUSE device and the user's permissions before mounting, so that each
//! problem gets a clear message.
//!
//! An automount point (systemd's `x-systemd.automount`) must not be opened here: that would wait
//! for the mount that is about to be made.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{AccessFlags, ForkResult, access, fork, geteuid};
use znodefs_common::program::mount_table::MountEntry;
use znodefs_common::root_path::{self, RootPathError};

use super::cli::{Access, Options};
use crate::caller::mounts::mounts_at;
use crate::process::kernel_mount::{FUSE_DEVICE, find_fusermount};
use crate::process::{channel, kernel_mount};

/// The configuration of fusermount3. The line `user_allow_other` permits users to share their
/// mounts.
const FUSE_CONFIGURATION: &str = "/etc/fuse.conf";

/// After this many milliseconds without a reply, an existing mount counts as unresponsive.
const SILENCE_MS: u32 = 1000;

/// Why a mount is impossible. The messages include the fix.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountpointError {
    #[error("missing mountpoint: name an empty directory")]
    Empty,
    #[error("mountpoint {path} does not exist: create it with mkdir -p {path}", path = .0.display())]
    Missing(PathBuf),
    #[error(
        "mountpoint {path} does not exist, and looks like a server: the servers come first, as in \
         znode-mount {path} MOUNTPOINT",
        path = .0.display()
    )]
    Servers(PathBuf),
    #[error("mountpoint {} is not a directory", .0.display())]
    NotADirectory(PathBuf),
    #[error(
        "mountpoint {} is not empty (it contains {entry:?}): use an empty directory, or hide the \
         entries with -o nonempty",
        path.display()
    )]
    NotEmpty { path: PathBuf, entry: OsString },
    #[error(
        "mountpoint {path} is a stale mount of another program: remove it with fusermount3 -u \
         {path} (as root: umount -l {path})",
        path = .0.display()
    )]
    Stale(PathBuf),
    #[error(
        "{place} is already a znodefs mount (of {source_name}): unmount it with fusermount3 -u \
         {place}, or replace its process with --take-over",
        place = path.display()
    )]
    AlreadyMounted { path: PathBuf, source_name: String },
    /// Users can only mount over directories that they own.
    #[error("mountpoint {} is not writable: use a directory that you own", .0.display())]
    NotWritable(PathBuf),
    #[error(
        "cannot mount for another user: {0} (choose a mountpoint whose path only root can change, \
         such as one in /run)"
    )]
    Redirected(RootPathError),
    #[error("mountpoint {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error(
        "{} does not exist: load the kernel module with modprobe fuse (in a container: start it with \
         --device /dev/fuse --cap-add SYS_ADMIN)",
        .0.display()
    )]
    NoDevice(PathBuf),
    #[error("{path} is not the FUSE device: recreate it with mknod -m 666 {path} c 10 229", path = .0.display())]
    NotADevice(PathBuf),
    #[error(
        "no permission to open {path}: mount as root, or run chmod 666 {path} as root",
        path = .0.display()
    )]
    DeviceClosed(PathBuf),
    #[error("fusermount3 not found: install the package fuse3, or mount as root")]
    NoFusermount,
    #[error(
        "-o {option} requires the line user_allow_other in {FUSE_CONFIGURATION}, or mounting as root"
    )]
    SharingNotAllowed { option: &'static str },
}

/// Returns the only path at which root may mount for the user of `allow_user`, who must not choose the
/// directory that the mount covers. Returns `None` for any other mount.
pub(crate) fn trusted_path(
    path: &Path,
    options: &Options,
) -> Result<Option<PathBuf>, MountpointError> {
    if options.mount.allow_user.is_none() || !geteuid().is_root() || path.as_os_str().is_empty() {
        return Ok(None);
    }
    match root_path::resolve(path) {
        Ok(resolved) => Ok(Some(resolved.path)),
        Err(RootPathError::Io(error)) => Err(access_error(path, error)),
        Err(error) => Err(MountpointError::Redirected(error)),
    }
}

/// Checks a mountpoint and returns its canonical path.
pub(crate) fn check_mountpoint(path: &Path, options: &Options) -> Result<PathBuf, MountpointError> {
    if path.as_os_str().is_empty() {
        return Err(MountpointError::Empty);
    }
    // A trailing slash would access the mounted file system.
    let path = path.components().as_path();
    if let Some(live) = live_mount(path, options).filter(|live| is_own_kind(live, options)) {
        let MountEntry { mountpoint: path, source_name, .. } = live;
        return Err(MountpointError::AlreadyMounted { path, source_name });
    }
    if kernel_mount::dead_mount(path).is_some() {
        let path = fs::canonicalize(path).map_err(|error| access_error(path, error))?;
        let is_ours = mounts_at(&path).next().is_some_and(|entry| is_own_kind(&entry, options));
        return if is_ours { Ok(path) } else { Err(MountpointError::Stale(path)) };
    }
    // The statx(2) call of fs::metadata would trigger an automount point.
    kernel_mount::probe(path).map_err(|error| access_error(path, error))?;
    let found = nix::sys::stat::stat(path).map_err(|error| access_error(path, error.into()))?;
    if found.st_mode & libc::S_IFMT != libc::S_IFDIR {
        return Err(MountpointError::NotADirectory(path.to_owned()));
    }
    let path = fs::canonicalize(path).map_err(|error| access_error(path, error))?;
    if mounts_at(&path).next().is_some_and(|entry| entry.kind == "autofs") {
        return Ok(path);
    }
    if !geteuid().is_root() && access(&path, AccessFlags::W_OK).is_err() {
        return Err(MountpointError::NotWritable(path));
    }
    if !options.allow_nonempty {
        let unreadable = |error| MountpointError::Unreadable { path: path.clone(), error };
        if let Some(entry) = fs::read_dir(&path).map_err(unreadable)?.next() {
            let entry = entry.map_err(unreadable)?.file_name();
            return Err(MountpointError::NotEmpty { path, entry });
        }
    }
    Ok(path)
}

/// Fails if a live mount of znodefs is at a canonical path.
pub(crate) fn check_vacant(path: &Path, options: &Options) -> Result<(), MountpointError> {
    match mounts_at(path).next().filter(|entry| is_own_kind(entry, options)) {
        Some(MountEntry { source_name, .. }) if kernel_mount::dead_mount(path).is_none() => {
            Err(MountpointError::AlreadyMounted { path: path.to_owned(), source_name })
        }
        _ => Ok(()),
    }
}

/// Returns the live mount of znodefs at a mountpoint. Root finds those of other users too, which it
/// may not access.
pub(crate) fn live_mount(path: &Path, options: &Options) -> Option<MountEntry> {
    let path = fs::canonicalize(path.components().as_path()).ok()?;
    let entry = mounts_at(&path).next()?;
    let is_ours = is_own_kind(&entry, options) || channel::is_offered(entry.device);
    let is_live = || is_silent(&path) || kernel_mount::dead_mount(&path).is_none();
    (is_ours && is_live()).then_some(entry)
}

/// Returns whether a mount does not answer, as when its process is stopped. A dead one fails at once.
/// Only a fatal signal ends the wait for an answer, so a child process asks.
fn is_silent(path: &Path) -> bool {
    // SAFETY: the mountpoint is checked before any thread is started.
    match unsafe { fork() } {
        Ok(ForkResult::Child) => {
            let _ = kernel_mount::probe(path);
            // SAFETY: ends the child without the parent's exit handlers.
            unsafe { libc::_exit(0) }
        }
        Ok(ForkResult::Parent { child }) => {
            let is_silent = (0..SILENCE_MS).all(|_| {
                std::thread::sleep(Duration::from_millis(1));
                waitpid(child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive)
            });
            is_silent && kill(child, Signal::SIGKILL).is_ok()
        }
        Err(_) => false,
    }
}

fn is_own_kind(entry: &MountEntry, options: &Options) -> bool {
    entry.kind.strip_prefix("fuse.") == Some(options.subtype())
}

fn access_error(path: &Path, error: io::Error) -> MountpointError {
    let path = path.to_owned();
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOENT) if looks_like_servers(&path) => MountpointError::Servers(path),
        Some(Errno::ENOENT) => MountpointError::Missing(path),
        Some(Errno::ENOTDIR) => MountpointError::NotADirectory(path),
        _ => MountpointError::Unreadable { path, error },
    }
}

/// Returns whether a path has the form `HOST:PORT[/CHROOT]`, or is an IP address.
fn looks_like_servers(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let servers = text.split('/').next().unwrap_or_default();
    servers.parse::<IpAddr>().is_ok()
        || servers.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Checks that this user can mount with the requested access.
pub(crate) fn check_system(access: Access) -> Result<(), MountpointError> {
    check_device(Path::new(FUSE_DEVICE))?;
    if geteuid().is_root() {
        return Ok(());
    }
    if nix::unistd::access(FUSE_DEVICE, AccessFlags::R_OK | AccessFlags::W_OK).is_err() {
        return Err(MountpointError::DeviceClosed(PathBuf::from(FUSE_DEVICE)));
    }
    if find_fusermount().is_none() {
        return Err(MountpointError::NoFusermount);
    }
    let option = match access {
        Access::Owner => return Ok(()),
        Access::OwnerAndRoot => "allow_root",
        Access::Everyone => "allow_other",
    };
    // fusermount3 runs as root and can read fuse.conf even if we cannot.
    match fs::read_to_string(FUSE_CONFIGURATION) {
        Ok(text) if !allows_sharing(&text) => Err(MountpointError::SharingNotAllowed { option }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(MountpointError::SharingNotAllowed { option })
        }
        _ => Ok(()),
    }
}

fn allows_sharing(configuration: &str) -> bool {
    configuration.lines().any(|line| line.trim() == "user_allow_other")
}

fn check_device(device: &Path) -> Result<(), MountpointError> {
    match fs::metadata(device) {
        Ok(metadata) if metadata.file_type().is_char_device() => Ok(()),
        Ok(_) => Err(MountpointError::NotADevice(device.to_owned())),
        Err(_) => Err(MountpointError::NoDevice(device.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &Path) -> Result<PathBuf, String> {
        check_mountpoint(path, &Options::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn symbolic_links_in_a_mountpoint_are_resolved() {
        let directory = tempfile::tempdir().unwrap();
        let real = directory.path().join("real");
        fs::create_dir(&real).unwrap();
        std::os::unix::fs::symlink(&real, directory.path().join("link")).unwrap();
        assert_eq!(
            check(&directory.path().join("link")).unwrap(),
            fs::canonicalize(&real).unwrap()
        );
    }

    #[test]
    fn errors_for_unusable_mountpoints_include_the_fix() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        assert!(check(&missing).unwrap_err().contains("mkdir -p"));
        let file = directory.path().join("file");
        fs::write(&file, "x").unwrap();
        assert!(check(&file).unwrap_err().contains("is not a directory"));
        assert!(check(&file.join("below")).unwrap_err().contains("is not a directory"));
        let message = check(directory.path()).unwrap_err();
        assert!(message.contains("is not empty (it contains \"file\")"), "{message}");
        assert!(message.contains("-o nonempty"), "{message}");
        let mut options = Options::default();
        options.allow_nonempty = true;
        check_mountpoint(directory.path(), &options).unwrap();
    }

    #[test]
    fn a_missing_or_wrong_device_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let device = directory.path().join("fuse");
        assert!(check_device(&device).unwrap_err().to_string().contains("modprobe fuse"));
        fs::write(&device, "").unwrap();
        assert!(check_device(&device).unwrap_err().to_string().contains("mknod"));
    }

    #[test]
    fn sharing_requires_its_own_line_in_fuse_conf() {
        assert!(allows_sharing("# comment\n user_allow_other \n"));
        assert!(!allows_sharing("#user_allow_other\nmount_max = 10\n"));
    }
}

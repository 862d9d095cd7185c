//! Starts the mount for `join` without root, which has no systemd unit and cannot seal a directory.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use znodefs_common::program::mount_table::is_of_dead_mount;

use crate::cli::failure::{Failure, print_message};
use crate::cli::setup::files::{self, cannot};
use crate::cli::setup::machine;

fn is_dead(mountpoint: &Path) -> bool {
    nix::sys::statvfs::statvfs(mountpoint).is_err_and(is_of_dead_mount)
}

/// Creates a mountpoint, or removes a dead mount from it. Returns its path without symbolic links.
pub(super) fn prepare(mountpoint: &Path) -> Result<PathBuf, Failure> {
    if is_dead(mountpoint) {
        run(Command::new("fusermount3").arg("-uz").arg(mountpoint), mountpoint)?;
    }
    files::create_directory(mountpoint, 0o700)?;
    mountpoint.canonicalize().map_err(cannot("open", mountpoint))
}

/// Starts a mount, or replaces the process of a running one. The directory below it stays unwritable,
/// so that no program takes a lock there while nothing is mounted.
pub(super) fn mount(source: &Path, mountpoint: &Path, options: &str) -> Result<(), Failure> {
    let mut start = machine::mount_program();
    start.args(["--take-over", "-o", options]).args([source, mountpoint]);
    if machine::mountpoints().iter().any(|mounted| mountpoint == Path::new(mounted)) {
        return run(&mut start, mountpoint);
    }

    // The descriptor still leads to this directory when the mount covers it.
    let below = File::open(mountpoint).map_err(cannot("open", mountpoint))?;
    let old = below.metadata().map_err(cannot("open", mountpoint))?.permissions().mode();
    let set_mode = |mode| {
        below
            .set_permissions(Permissions::from_mode(mode))
            .map_err(cannot("set the mode of", mountpoint))
    };
    // fusermount3 mounts only where its user may write.
    set_mode(old | 0o200)?;
    let started = run(&mut start, mountpoint);
    set_mode(if started.is_ok() { old & !0o222 } else { old })?;
    started
}

/// Gives the new key to a mount that the command does not name. An earlier job may have left that
/// mount behind, so it must not keep the next job from getting its own.
pub(super) fn reload(source: &Path, mountpoint: &Path, options: &str) {
    if !is_dead(mountpoint) && mount(source, mountpoint, options).is_err() {
        print_message(&format!("warning: the mount on {} keeps the old key", mountpoint.display()));
    }
}

/// Runs a program, which prints its own errors.
fn run(command: &mut Command, mountpoint: &Path) -> Result<(), Failure> {
    let program = Path::new(command.get_program()).to_owned();
    let status = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .status()
        .map_err(cannot("run", &program))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the key is installed, but not mounted on {}",
        mountpoint.display()
    )))
}

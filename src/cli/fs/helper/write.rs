//! Stores a value in a temporary file beside its target, and renames that. Start with [`store`].
//!
//! The temporary file is persistent, so SIGKILL leaves it behind. It cannot use `@pid`, because the
//! rename would make the target ephemeral too, nor `@ttl`, which the servers may not support.

mod metadata;

use std::fs::{File, OpenOptions};
use std::io::Seek;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use nix::sys::stat::{Mode, umask};
use znodefs_common::mount_request::{self, TEMPORARY_PREFIX};
use znodefs_file_view::{names, suffix};

use super::place::Directory;
use super::{Context, Error, Result};
use metadata::Metadata;

/// The number of attempts while others create or remove the target, and the pause between them.
const ATTEMPTS_MAX: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Finds the mistakes that should keep the command from running. Returns the longest value.
pub fn check(path: &Path) -> Result<u64> {
    Target::of(path)?.directory.value_length_max()
}

pub fn store(path: &Path, value: &File) -> Result<()> {
    let mut attempts = 1;
    loop {
        match Target::of(path)?.replace(value) {
            Err(error) if attempts < ATTEMPTS_MAX && has_lost_race(&error) => attempts += 1,
            result => return result,
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// A rename to a suffix gives `EXDEV` until the mount has handled the close of its source.
fn has_lost_race(error: &Error) -> bool {
    matches!(error.errno(), Some(Errno::EEXIST | Errno::ENOENT | Errno::EXDEV))
}

struct Target {
    directory: Directory,
    /// With the suffix.
    path: PathBuf,
    /// The file to replace; `None` with `@seq`.
    existing: Option<PathBuf>,
}

impl Target {
    fn of(path: &Path) -> Result<Target> {
        let (directory, name) = Directory::of_file(path)?;
        let path = directory.path().join(&name);
        let Some((plain, suffixes)) = name.to_str().and_then(names::split_suffix) else {
            return Ok(Target { directory, existing: Some(path.clone()), path });
        };

        let keys = || suffix::keys(suffixes);
        if let Some(key) = keys().find(|key| !["eph", "seq", "ttl"].contains(key)) {
            let reason = format!("cannot rename a file to '@{key}' (use @eph, @seq or @ttl)");
            return Err(Error::Refused(reason));
        }
        let existing = keys().all(|key| key != "seq").then(|| directory.path().join(plain));
        Ok(Target { directory, path, existing })
    }

    fn replace(&self, value: &File) -> Result<()> {
        let old = self.read_old()?;
        let is_ephemeral = old.as_ref().is_some_and(|old| old.is_ephemeral);
        let (file, mut temporary) = self.create_temporary(old.as_ref())?;
        if let Some(old) = &old {
            old.apply(&temporary)?;
        }
        fill(file, value).to("write")?;

        // A file that has appeared meanwhile has metadata of its own to keep.
        let is_new = old.is_none() && self.existing.is_some();
        let flags = if is_new { RenameFlags::RENAME_NOREPLACE } else { RenameFlags::empty() };
        // A rename to `@eph` makes a new znode, which would outlive the command of `fs register`.
        let own = self.existing.as_ref().filter(|plain| is_ephemeral && self.is_alias_of(plain));
        match renameat2(AT_FDCWD, &*temporary, AT_FDCWD, own.unwrap_or(&self.path), flags) {
            Err(Errno::ETIMEDOUT) => {
                let reason = "no answer from the servers; the value may have been stored";
                return Err(Error::Refused(reason.into()));
            }
            Err(Errno::EEXIST) if !is_new => {
                let reason = "the name is taken by another host, or has another lifetime";
                return Err(Error::Refused(reason.into()));
            }
            result => result.to("rename the temporary file")?,
        }
        temporary.disable_cleanup(true);
        Ok(())
    }

    /// Returns whether the name with its suffix shows the same inode, as it does for the file's host.
    fn is_alias_of(&self, plain: &Path) -> bool {
        let inode = |path: &Path| path.symlink_metadata().map(|found| found.ino()).ok();
        inode(plain).is_some_and(|plain| Some(plain) == inode(&self.path))
    }

    fn read_old(&self) -> Result<Option<Metadata>> {
        let Some(path) = &self.existing else { return Ok(None) };
        // Catches up, or a `chmod` that another host has just made could be undone.
        match File::open(self.directory.path()).to("open the directory") {
            Err(error) if error.is(Errno::EACCES) => {}
            directory => mount_request::catch_up(&directory?).to("catch up")?,
        }
        match Metadata::newest(path) {
            Err(error) if error.is(Errno::ENOENT) => Ok(None),
            found => found.map(Some),
        }
    }

    fn create_temporary(&self, old: Option<&Metadata>) -> Result<(File, tempfile::TempPath)> {
        let mut options = File::options();
        let mut own_umask = None;
        if let Some(old) = old {
            options.mode(old.first_mode());
            own_umask = Some(umask(Mode::empty()));
        }
        let created = create_temporary(&self.directory, options, "");
        if let Some(mask) = own_umask {
            umask(mask);
        }
        created
    }
}

/// Creates a file with a random name, which ends with `suffix`.
pub fn create_temporary(
    directory: &Directory,
    mut options: OpenOptions,
    suffix: &str,
) -> Result<(File, tempfile::TempPath)> {
    // No `O_EXCL`: in a lock area or with a suffix, it would make the file a lock.
    options.write(true).create(true).truncate(true).custom_flags(libc::O_NOFOLLOW);
    // tempfile's own errors have no error number.
    let created = tempfile::Builder::new()
        .prefix(&format!("{TEMPORARY_PREFIX}{}.", std::process::id()))
        .rand_bytes(16)
        .suffix(suffix)
        .make_in(directory.path(), |path| Ok(options.open(path)));
    let (file, temporary) = created.to("create a temporary file")?.into_parts();
    Ok((file.to("create a temporary file")?, temporary))
}

/// Commits a value, and closes the file, since only a closed one can move to a name with a suffix.
fn fill(mut file: File, mut value: &File) -> std::io::Result<()> {
    value.rewind()?;
    std::io::copy(&mut value, &mut file)?;
    file.sync_all()?;
    Ok(nix::unistd::close(file)?)
}

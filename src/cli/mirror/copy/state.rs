//! The mirror's own directory in a copy. It marks the copy as a mirror's, is locked while one runs,
//! and holds what must outlast a restart.

use std::fs::{DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{FileStat, Mode, fchmod, fstat, mkdirat};
use nix::unistd::{UnlinkatFlags, fsync, geteuid, unlinkat};
use znodefs_common::program::mounted::is_on_mount;

use super::subtree::{has_type, names_in, open_directory, stat_in};

/// Shell patterns, run-parts and the `include` of most programs skip a name with a leading dot.
pub const NAME: &str = ".znode-mirror";

/// The [`Source`](crate::cli::mirror::source::Source).
pub const SOURCE: &str = "source";
/// Exists once the copy has had all its files.
pub const COMPLETE: &str = "complete";
/// Exists from a change until the command of `--exec` has succeeded after it.
pub const CHANGED: &str = "changed";
pub const RECEIPTS: &str = "receipts";
/// The directory with files that are not published yet.
pub const STAGING: &str = "staging";
/// The directory of fsck(8) at the top of a volume. A file of this name in the state says that the
/// volume had it before the copy, so it shows no znode.
const LOST_AND_FOUND: &str = "lost+found";

pub struct State {
    pub directory: OwnedFd,
}

pub fn errno(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// Returns the canonical form of a path whose last components may be missing.
pub fn canonical(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
            Ok(canonical(parent)?.join(name))
        }
        (result, _) => result,
    }
}

/// Opens or creates the directory of a copy, and locks it. `path` is canonical. The error is the
/// reason.
pub fn claim(path: &Path) -> Result<(OwnedFd, State), String> {
    if is_on_mount(path) {
        return Err("it is on a znodefs mount (choose a local directory)".into());
    }
    if let Some(outer) = path.ancestors().skip(1).find(|ancestor| ancestor.join(NAME).exists()) {
        return Err(format!("it is inside the mirror '{}'", outer.display()));
    }
    let describe = |error: Errno| error.desc().to_string();
    let open = || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        // It stays closed until it gets the mode of its znode.
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        File::open(path).map(OwnedFd::from)
    };
    let root = open().map_err(errno).map_err(describe)?;
    if stat_in(&root, NAME) == Err(Errno::ENOENT) {
        if names_in(&root).map_err(describe)?.len() > usize::from(lost_and_found(&root).is_some()) {
            return Err(
                "it has files, and is not a mirror (choose a new or empty directory)".into()
            );
        }
        match mkdirat(&root, NAME, Mode::S_IRWXU) {
            Ok(()) | Err(Errno::EEXIST) => fsync(&root).map_err(describe)?,
            Err(error) => return Err(describe(error)),
        }
    }
    let in_state = |error: Errno| format!("{NAME}: {}", error.desc());
    let directory = open_directory(&root, NAME).map_err(in_state)?;
    if !make_private(&directory).map_err(in_state)? {
        return Err(format!("another user owns or may write {NAME} (run the mirror as its owner)"));
    }
    let file = File::from(directory);
    match file.try_lock() {
        Ok(()) => Ok((root, State { directory: file.into() })),
        Err(TryLockError::WouldBlock) => Err("another mirror is running there".into()),
        Err(TryLockError::Error(error)) => Err(in_state(errno(error))),
    }
}

fn lost_and_found(root: &OwnedFd) -> Option<FileStat> {
    stat_in(root, LOST_AND_FOUND).ok().filter(|stat| has_type(stat, libc::S_IFDIR))
}

/// Closes the state to its group, to which Kubernetes opens all of a volume (`fsGroup`). Returns
/// false if it is another user's, is open to all, or has an entry that a member of the group made.
fn make_private(state: &OwnedFd) -> nix::Result<bool> {
    let is_own = |stat: FileStat| stat.st_uid == geteuid().as_raw();
    let stat = fstat(state)?;
    if !is_own(stat) || stat.st_mode & 0o002 != 0 {
        return Ok(false);
    }
    if stat.st_mode & 0o020 == 0 {
        return Ok(true);
    }
    // Setgid stays: it gives new files the group of the volume.
    let closed = Mode::from_bits_truncate(stat.st_mode & !0o077);
    fchmod(state, closed)?;
    if !names_in(state)?.iter().all(|name| stat_in(state, name).is_ok_and(is_own)) {
        // The next start must refuse it too.
        return fchmod(state, Mode::from_bits_truncate(stat.st_mode)).map(|()| false);
    }
    open_directory(state, STAGING).map_or(Ok(()), |staging| fchmod(staging, closed)).map(|()| true)
}

impl State {
    /// Returns the inodes of the directories in `root` that are not part of the copy.
    pub fn reserved(&self, root: &OwnedFd) -> nix::Result<Vec<libc::ino_t>> {
        let found = lost_and_found(root);
        // No file is copied before the staging area exists.
        if found.is_some() && !self.has(STAGING) {
            self.write(LOST_AND_FOUND, &[])?;
        }
        let found = if found.is_some() && self.has(LOST_AND_FOUND) { found } else { None };
        Ok(found.into_iter().chain([fstat(&self.directory)?]).map(|stat| stat.st_ino).collect())
    }

    pub fn open(&self, name: &str, flags: OFlag) -> nix::Result<File> {
        let flags = flags | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        openat(&self.directory, name, flags, Mode::S_IRUSR | Mode::S_IWUSR).map(File::from)
    }

    pub fn read(&self, name: &str) -> nix::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(name, OFlag::O_RDONLY)?.read_to_end(&mut bytes).map_err(errno)?;
        Ok(bytes)
    }

    /// Replaces a file atomically and durably.
    pub fn write(&self, name: &str, bytes: &[u8]) -> nix::Result<()> {
        const NEW: &str = "new";
        let mut file = self.open(NEW, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_TRUNC)?;
        let written = file.write_all(bytes).and_then(|()| file.sync_all());
        written.map_err(errno).inspect_err(|_| self.clear(NEW))?;
        renameat(&self.directory, NEW, &self.directory, name)?;
        fsync(&self.directory)
    }

    pub fn has(&self, name: &str) -> bool {
        stat_in(&self.directory, name).is_ok()
    }

    /// Creates an empty file.
    pub fn mark(&self, name: &str) -> nix::Result<()> {
        self.open(name, OFlag::O_WRONLY | OFlag::O_CREAT).map(drop)
    }

    /// Removes a file whose staying does no harm.
    pub fn clear(&self, name: &str) {
        let _ = unlinkat(&self.directory, name, UnlinkatFlags::NoRemoveDir);
    }
}

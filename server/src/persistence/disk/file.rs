//! The real disk: the directory `znodefs-1` inside a dataDir, locked against other processes. Knows
//! nothing about file formats.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, Flock, FlockArg, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::sys::statvfs::fstatvfs;
use tracing::{info, warn};

use super::{Disk, DiskError, DiskFile, DiskOperation, UNKNOWN_SPACE};

/// The directory inside a dataDir; the number is the version of its layout.
pub(crate) const DIRECTORY_NAME: &str = "znodefs-1";

/// Access for the owner only: the files contain all values regardless of ACLs, and the session key.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The lock file, which contains the holder's process ID.
pub(crate) const LOCK_NAME: &str = "lock";

/// An error when opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum FileDiskError {
    #[error(
        "directory {} does not exist: create it, or correct dataDir or dataLogDir (is its file system mounted?)",
        .0.display()
    )]
    Missing(PathBuf),
    #[error("{} is not a directory: correct dataDir", .0.display())]
    NotDirectory(PathBuf),
    #[error("{} is in use by process {holder}: stop that process, or choose another dataDir", path.display())]
    Locked {
        path: PathBuf,
        /// The process ID in the lock file, or `unknown`.
        holder: String,
    },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// A directory of a file system, either locked or read-only.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    /// `None` if read-only.
    writable: Option<WritableDirectory>,
    syncs: Arc<AtomicU64>,
}

#[derive(Debug)]
struct WritableDirectory {
    directory: File,
    /// Released on drop, and by the kernel when the process ends.
    _lock: Flock<File>,
}

impl FileDisk {
    /// Opens and locks `znodefs-1` in the existing directory `data_dir`, creating it on first use,
    /// and removes the access of other users.
    pub fn open(data_dir: &Path) -> Result<FileDisk, FileDiskError> {
        match fs::metadata(data_dir) {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(_) => return Err(FileDiskError::NotDirectory(data_dir.to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(FileDiskError::Missing(data_dir.to_owned()));
            }
            Err(error) => {
                return Err(DiskError::new(DiskOperation::Stat, data_dir, error).into());
            }
        }
        let path = data_dir.join(DIRECTORY_NAME);
        match DirBuilder::new().mode(DIRECTORY_MODE).create(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(DiskError::new(DiskOperation::Create, path, error).into()),
        }
        // The lock file shows that an earlier process has finished this step.
        if !path.join(LOCK_NAME).exists() {
            sync_with_ancestors(data_dir)
                .map_err(|error| DiskError::new(DiskOperation::SyncDirectory, data_dir, error))?;
        }

        let directory =
            File::open(&path).map_err(|error| DiskError::new(DiskOperation::Open, &path, error))?;
        let lock = lock(&path)?;
        make_private(&path);
        let writable = Some(WritableDirectory { directory, _lock: lock });
        Ok(FileDisk { path, writable, syncs: Arc::default() })
    }

    /// Like [`FileDisk::open`], but creates a missing `data_dir`.
    pub fn create(data_dir: &Path) -> Result<FileDisk, FileDiskError> {
        create_data_dir(data_dir)
            .map_err(|error| DiskError::new(DiskOperation::Create, data_dir, error))?;
        FileDisk::open(data_dir)
    }

    /// Opens the directory at `path` read-only and without a lock.
    pub fn read_only(path: impl Into<PathBuf>) -> FileDisk {
        FileDisk { path: path.into(), writable: None, syncs: Arc::default() }
    }

    /// Fails if the disk is read-only.
    fn writable(
        &self,
        operation: DiskOperation,
        name: &str,
    ) -> Result<&WritableDirectory, DiskError> {
        self.writable.as_ref().ok_or_else(|| {
            let error = io::ErrorKind::ReadOnlyFilesystem.into();
            DiskError::new(operation, self.path.join(name), error)
        })
    }

    fn open_with(
        &self,
        name: &str,
        operation: DiskOperation,
        options: &OpenOptions,
    ) -> Result<Box<dyn DiskFile>, DiskError> {
        let path = self.path.join(name);
        match options.open(&path) {
            Ok(file) => Ok(Box::new(OsFile { file, path, syncs: Arc::clone(&self.syncs) })),
            Err(error) => Err(DiskError::new(operation, path, error)),
        }
    }
}

/// Creates a missing dataDir, accessible only to its owner, and its parents.
pub(crate) fn create_data_dir(data_dir: &Path) -> io::Result<()> {
    if let Some(parent) = data_dir.parent() {
        fs::create_dir_all(parent)?;
    }
    match DirBuilder::new().mode(DIRECTORY_MODE).create(data_dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Syncs a directory and those above it on its file system, since all may just have been created.
/// Skips those that this user may not read, which it cannot sync.
pub(crate) fn sync_with_ancestors(directory: &Path) -> io::Result<()> {
    let device = fs::metadata(directory)?.dev();
    let is_on_device = |path: &&Path| fs::metadata(path).is_ok_and(|it| it.dev() == device);
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    for ancestor in directory.ancestors().take_while(is_on_device) {
        match File::open(ancestor) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

/// Removes the access of other users to the directory and its files. Only warns on failure: the
/// file system may have no permissions, or the files another owner.
fn make_private(directory: &Path) {
    let mut changed = 0;
    let mut restrict = |path: &Path, mode: u32| -> io::Result<()> {
        // Do not follow symbolic links or block on a named pipe.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        if file.metadata()?.permissions().mode() & 0o077 != 0 {
            file.set_permissions(fs::Permissions::from_mode(mode))?;
            changed += 1;
        }
        Ok(())
    };
    let restricted = restrict(directory, DIRECTORY_MODE).and_then(|()| {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                restrict(&entry.path(), FILE_MODE)?;
            }
        }
        Ok(())
    });
    if let Err(error) = restricted {
        warn!(
            path = %directory.display(), %error,
            "cannot restrict the permissions of a directory; other users may be able to read it"
        );
    } else if changed > 0 {
        info!(path = %directory.display(), %changed, "removed the access of other users");
    }
}

fn lock(directory: &Path) -> Result<Flock<File>, FileDiskError> {
    let path = directory.join(LOCK_NAME);
    let fail = |error| DiskError::new(DiskOperation::Lock, &path, error);
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(&path)
        .map_err(fail)?;
    let mut lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => lock,
        Err((mut file, Errno::EWOULDBLOCK)) => {
            let mut holder = String::new();
            // The process ID only improves the message.
            let _ = file.read_to_string(&mut holder);
            let holder = holder.trim();
            let holder = if holder.is_empty() { "unknown" } else { holder }.to_owned();
            return Err(FileDiskError::Locked { path: directory.to_owned(), holder });
        }
        Err((_, errno)) => return Err(fail(errno.into()).into()),
    };
    lock.set_len(0).map_err(fail)?;
    lock.rewind().map_err(fail)?;
    // With a full disk the replica can still serve reads.
    let _ = writeln!(lock, "{}", std::process::id());
    Ok(lock)
}

impl Disk for FileDisk {
    fn path(&self) -> &Path {
        &self.path
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let fail = |error| DiskError::new(DiskOperation::List, &self.path, error);
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(fail)? {
            // znodefs creates only UTF-8 names.
            if let Ok(name) = entry.map_err(fail)?.file_name().into_string()
                && name != LOCK_NAME
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn exists(&self, name: &str) -> Result<bool, DiskError> {
        let path = self.path.join(name);
        path.try_exists().map_err(|error| DiskError::new(DiskOperation::Stat, path, error))
    }

    fn length(&self, name: &str) -> Result<u64, DiskError> {
        let path = self.path.join(name);
        match fs::metadata(&path) {
            Ok(metadata) => Ok(metadata.len()),
            Err(error) => Err(DiskError::new(DiskOperation::Stat, path, error)),
        }
    }

    fn modified_ms(&self, name: &str) -> Option<i64> {
        let modified = fs::metadata(self.path.join(name)).ok()?.modified().ok()?;
        Some(modified.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis() as i64)
    }

    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.writable(DiskOperation::Open, name)?;
        self.open_with(name, DiskOperation::Open, OpenOptions::new().read(true).write(true))
    }

    fn open_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.open_with(name, DiskOperation::Open, OpenOptions::new().read(true))
    }

    fn create_new(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError> {
        self.writable(DiskOperation::Create, name)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        self.open_with(name, DiskOperation::Create, &options)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.writable(DiskOperation::Rename, from)?;
        let path = self.path.join(from);
        fs::rename(&path, self.path.join(to))
            .map_err(|error| DiskError::new(DiskOperation::Rename, path, error))
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.writable(DiskOperation::Remove, name)?;
        let path = self.path.join(name);
        fs::remove_file(&path).map_err(|error| DiskError::new(DiskOperation::Remove, path, error))
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.writable(DiskOperation::SyncDirectory, "")?
            .directory
            .sync_all()
            .map_err(|error| DiskError::new(DiskOperation::SyncDirectory, &self.path, error))?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn overlap(&self, one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
        let is_spawned = thread::scope(|scope| {
            let builder = thread::Builder::new().name("znoded-sync".to_owned());
            let spawned = builder.spawn_scoped(scope, &mut *one);
            other();
            spawned.is_ok()
        });
        if !is_spawned {
            one();
        }
    }

    fn sync_count(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    fn device(&self) -> Option<u64> {
        Some(fs::metadata(&self.path).ok()?.dev())
    }

    fn free_files(&self) -> Option<u64> {
        let status = fstatvfs(&self.writable.as_ref()?.directory).ok()?;
        (status.files() > 0).then(|| status.files_available())
    }

    fn free_space(&self) -> Result<u64, DiskError> {
        // Read-only users need no space.
        let Some(writable) = &self.writable else { return Ok(0) };
        free_space_of(&writable.directory)
            .map_err(|error| DiskError::new(DiskOperation::FreeSpace, &self.path, error))
    }
}

/// Returns the free bytes of a file's file system, or [`UNKNOWN_SPACE`].
pub(crate) fn free_space_of(file: &File) -> io::Result<u64> {
    let status = fstatvfs(file)?;
    Ok(match status.blocks() {
        0 => UNKNOWN_SPACE,
        _ => status.blocks_available().saturating_mul(status.fragment_size()),
    })
}

struct OsFile {
    file: File,
    path: PathBuf,
    /// The counter of its disk.
    syncs: Arc<AtomicU64>,
}

impl OsFile {
    fn error(&self, operation: DiskOperation) -> impl Fn(io::Error) -> DiskError + '_ {
        move |error| DiskError::new(operation, &self.path, error)
    }
}

impl DiskFile for OsFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        loop {
            match self.file.read_at(buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result.map_err(self.error(DiskOperation::Read)),
            }
        }
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_all_at(bytes, offset).map_err(self.error(DiskOperation::Write))
    }

    fn preallocate(&mut self, length: u64) -> Result<(), DiskError> {
        let current = self.length()?;
        if length <= current {
            return Ok(());
        }
        let count = (length - current) as libc::off_t;
        loop {
            let flags = FallocateFlags::empty();
            match fallocate(self.file.as_fd(), flags, current as libc::off_t, count) {
                Ok(()) => return Ok(()),
                Err(Errno::EINTR) => {}
                // Without fallocate, a full disk shows at the write instead.
                Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => return self.set_length(length),
                Err(errno) => return Err(self.error(DiskOperation::Preallocate)(errno.into())),
            }
        }
    }

    fn set_length(&mut self, length: u64) -> Result<(), DiskError> {
        self.file.set_len(length).map_err(self.error(DiskOperation::SetLength))
    }

    fn sync_data(&mut self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(self.error(DiskOperation::Sync))?;
        self.syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn evict(&self, length: u64) {
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        // From the start, since an earlier call has skipped a page that its range ended in.
        let _ = posix_fadvise(&self.file, 0, length as libc::off_t, advice);
    }

    fn length(&self) -> Result<u64, DiskError> {
        match self.file.metadata() {
            Ok(metadata) => Ok(metadata.len()),
            Err(error) => Err(self.error(DiskOperation::Stat)(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_tasks_run_at_the_same_time() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(0);
        let mut received = None;
        FileDisk::read_only("/unused")
            .overlap(&mut || sender.send(7).unwrap(), &mut || received = receiver.recv().ok());
        assert_eq!(received, Some(7));
    }

    #[test]
    fn the_error_for_a_locked_directory_names_the_holder() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let error = FileDisk::open(directory.path()).unwrap_err().to_string();
        let path = directory.path().join(DIRECTORY_NAME);
        let expected = format!("{} is in use by process {}", path.display(), std::process::id());
        assert!(error.starts_with(&expected), "{error}");
        drop(disk);
        FileDisk::open(directory.path()).unwrap();
    }

    #[test]
    fn a_missing_directory_and_a_file_are_different_errors() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        assert!(matches!(FileDisk::open(&missing), Err(FileDiskError::Missing(_))));
        let file = directory.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(matches!(FileDisk::open(&file), Err(FileDiskError::NotDirectory(_))));
        FileDisk::create(&missing).unwrap();
    }

    #[test]
    fn other_users_lose_access_to_new_and_existing_directories() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("new");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let disk = FileDisk::create(&data_dir).unwrap();
        let inner = data_dir.join(DIRECTORY_NAME);
        drop(disk.create_new("log.1").unwrap());
        assert_eq!((mode(&data_dir), mode(&inner)), (0o700, 0o700));
        drop(disk);
        // The permissions of the dataDir itself do not change.
        for path in [&data_dir, &inner] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        for name in ["log.1", LOCK_NAME] {
            assert_eq!(mode(&inner.join(name)), 0o600, "{name}");
            fs::set_permissions(inner.join(name), fs::Permissions::from_mode(0o644)).unwrap();
        }
        let elsewhere = parent.path().join("elsewhere");
        fs::write(&elsewhere, "").unwrap();
        fs::set_permissions(&elsewhere, fs::Permissions::from_mode(0o644)).unwrap();
        std::os::unix::fs::symlink(&elsewhere, inner.join("link")).unwrap();
        drop(FileDisk::open(&data_dir).unwrap());
        assert_eq!((mode(&data_dir), mode(&inner)), (0o755, 0o700));
        assert_eq!((mode(&inner.join("log.1")), mode(&inner.join(LOCK_NAME))), (0o600, 0o600));
        assert_eq!(mode(&elsewhere), 0o644, "the target of a symbolic link does not change");
    }

    #[test]
    fn written_bytes_are_kept_and_preallocated_ones_are_zero() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let mut file = disk.create_new("a").unwrap();
        file.preallocate(8192).unwrap();
        file.write_at(10, b"hello").unwrap();
        file.sync_data().unwrap();
        assert_eq!(disk.length("a").unwrap(), 8192);
        let mut buffer = [1; 16];
        assert_eq!(file.read_at(8, &mut buffer).unwrap(), 16);
        assert_eq!(&buffer, b"\0\0hello\0\0\0\0\0\0\0\0\0");
        disk.rename("a", "b").unwrap();
        disk.sync_dir().unwrap();
        assert_eq!(disk.list().unwrap(), ["b"]);
        assert!(disk.open("a").err().unwrap().is_not_found());
        disk.remove("b").unwrap();
        assert!(disk.free_space().unwrap() > 0);
    }
}

//! The disk interface of persistence: one directory of files without subdirectories.
//! [`FileDisk`](file::FileDisk) is the real one, `MemoryDisk` simulates crashes and
//! faults.
//!
//! The guarantees are those of a POSIX file system: a file's bytes and length are durable after
//! [`DiskFile::sync_data`], its name after [`Disk::sync_dir`]. Until then, a crash may keep any
//! subset of the changes, with writes torn at sector boundaries.

pub(crate) mod file;
#[cfg(any(test, feature = "harness"))]
pub(crate) mod memory;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

/// The free space of a file system that reports no size, such as ramfs.
pub(crate) const UNKNOWN_SPACE: u64 = u64::MAX;

/// A disk operation, for errors and fault injection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DiskOperation {
    List,
    Stat,
    Open,
    Create,
    Read,
    Write,
    Preallocate,
    SetLength,
    Sync,
    Rename,
    Remove,
    SyncDirectory,
    FreeSpace,
    Lock,
}

impl DiskOperation {
    /// Whether a crash before the operation can differ from one after it.
    pub fn changes_disk(self) -> bool {
        use DiskOperation::*;
        matches!(
            self,
            Create | Write | Preallocate | SetLength | Sync | Rename | Remove | SyncDirectory
        )
    }
}

impl fmt::Display for DiskOperation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskOperation::List => "list",
            DiskOperation::Stat => "stat",
            DiskOperation::Open => "open",
            DiskOperation::Create => "create",
            DiskOperation::Read => "read",
            DiskOperation::Write => "write",
            DiskOperation::Preallocate => "preallocate",
            DiskOperation::SetLength => "set the length of",
            DiskOperation::Sync => "fdatasync",
            DiskOperation::Rename => "rename",
            DiskOperation::Remove => "remove",
            DiskOperation::SyncDirectory => "sync directory",
            DiskOperation::FreeSpace => "get the free space of",
            DiskOperation::Lock => "lock",
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}: {source}", path.display())]
pub struct DiskError {
    pub operation: DiskOperation,
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

impl DiskError {
    pub fn new(operation: DiskOperation, path: impl Into<PathBuf>, source: io::Error) -> DiskError {
        DiskError { operation, path: path.into(), source }
    }

    /// Whether writes fail for a temporary reason: a full disk or quota, a read-only file system,
    /// or a lack of file descriptors.
    pub fn is_full(&self) -> bool {
        use libc::{EDQUOT, EMFILE, ENFILE, ENOSPC, EROFS};
        matches!(self.source.raw_os_error(), Some(ENOSPC | EDQUOT | EROFS | EMFILE | ENFILE))
            || matches!(
                self.source.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            )
    }

    /// Whether the disk is full and the failed operation has changed no valid data, so that it can
    /// be retried. Never true for a sync, whose effect is unknown.
    pub fn is_full_before_change(&self) -> bool {
        use DiskOperation::{Create, Open, Preallocate, Remove, Rename, Write};
        self.is_full()
            && matches!(self.operation, Create | Open | Preallocate | Remove | Rename | Write)
    }

    /// Whether the file does not exist.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// A directory on a disk. File names contain no slash.
pub trait Disk: Send + Sync + 'static {
    /// Returns the directory's path, for messages.
    fn path(&self) -> &Path;

    /// Lists all files in no particular order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    fn exists(&self, name: &str) -> Result<bool, DiskError>;

    /// Returns the length of a file in bytes.
    fn length(&self, name: &str) -> Result<u64, DiskError>;

    /// Returns when a file was last written, in milliseconds since 1970, if the disk knows.
    fn modified_ms(&self, _name: &str) -> Option<i64> {
        None
    }

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Opens an existing file for reading only.
    fn open_read(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Creates a file for reading and writing; fails if it exists.
    fn create_new(&self, name: &str) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Renames a file, replacing an existing one.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Makes all creations, renames and removals durable.
    fn sync_dir(&self) -> Result<(), DiskError>;

    /// Runs two independent tasks that wait for this disk, concurrently if possible. Returns when
    /// both are done.
    fn overlap(&self, one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
        one();
        other();
    }

    /// Returns the number of completed syncs, of files and of the directory.
    fn sync_count(&self) -> u64;

    /// Returns the free space in bytes, or `u64::MAX` if the file system reports no size.
    fn free_space(&self) -> Result<u64, DiskError>;

    /// Returns how many more files can be created, if the file system limits that.
    fn free_files(&self) -> Option<u64> {
        None
    }

    /// Identifies the file system, whose directories share their free space.
    fn device(&self) -> Option<u64> {
        None
    }

    /// Returns a file's path, for messages.
    fn path_of(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    /// Reads a whole file; fails if it is longer than `length_max` bytes.
    fn read_whole(&self, name: &str, length_max: u64) -> Result<Vec<u8>, DiskError> {
        let file = self.open_read(name)?;
        let length = file.length()?;
        if length > length_max {
            let reason = format!("file of {length} bytes exceeds the limit of {length_max}");
            return Err(DiskError::new(
                DiskOperation::Read,
                self.path_of(name),
                io::Error::new(io::ErrorKind::InvalidData, reason),
            ));
        }
        let mut bytes = vec![0; length as usize];
        let filled = read_full(&*file, 0, &mut bytes)?;
        bytes.truncate(filled);
        Ok(bytes)
    }
}

/// The disks of a replica, which may be the same.
#[derive(Clone)]
pub struct Disks {
    /// Holds snapshots, epochs and the identity.
    pub data: Arc<dyn Disk>,
    /// Holds the transaction log.
    pub log: Arc<dyn Disk>,
}

pub trait DiskFile: Send {
    /// Reads into `buffer` from `offset` and returns the number of bytes; 0 at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Reserves space and makes the file at least `length` bytes long; new bytes read as zero.
    fn preallocate(&mut self, length: u64) -> Result<(), DiskError>;

    /// Makes the file exactly `length` bytes long; new bytes read as zero.
    fn set_length(&mut self, length: u64) -> Result<(), DiskError>;

    /// Makes the bytes and the length durable (fdatasync).
    fn sync_data(&mut self) -> Result<(), DiskError>;

    /// Advises the disk to free the memory that caches the first `length` bytes, which must be
    /// synced. Later writes then reuse those pages, which is faster than filling new ones, and
    /// displaces nothing that other programs have cached.
    fn evict(&self, _length: u64) {}

    /// Returns the length in bytes.
    fn length(&self) -> Result<u64, DiskError>;
}

/// Removes a file if it exists.
pub(crate) fn remove_if_exists(disk: &dyn Disk, name: &str) -> Result<(), DiskError> {
    if_found(disk.remove(name)).map(drop)
}

/// Returns the result of an operation; `None` if its file or directory does not exist.
pub(crate) fn if_found<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

/// Reads until `buffer` is full or the file ends; returns the number of bytes.
pub(crate) fn read_full(
    file: &dyn DiskFile,
    offset: u64,
    buffer: &mut [u8],
) -> Result<usize, DiskError> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(offset + filled as u64, &mut buffer[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

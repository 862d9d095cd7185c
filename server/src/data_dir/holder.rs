//! Finds the process that uses a replica's directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use procfs_core::{FromBufRead, Lock, LockType, Locks};

use crate::persistence::disk::file::LOCK_NAME;

/// Returns the process ID that holds the lock of a replica's directory, if visible to this user.
/// Reads `/proc/locks`: taking the lock to test it could keep a replica from starting.
pub(crate) fn holder(directory: &Path) -> Option<String> {
    let lock = directory.join(LOCK_NAME);
    let inode = fs::metadata(&lock).ok()?.ino();
    let pid: i32 = fs::read_to_string(&lock).ok()?.trim().parse().ok()?;
    let table = fs::read_to_string("/proc/locks").ok()?;
    // A line that cannot be parsed must not hide the others.
    let lines = table.lines().filter_map(|line| Locks::from_buf_read(line.as_bytes()).ok());
    // The device number may differ from that of stat(2) (btrfs, overlayfs).
    let holds = |it: Lock| {
        matches!(it.lock_type, LockType::FLock) && it.pid == Some(pid) && it.inode == inode
    };
    lines.flat_map(|locks| locks.0).any(holds).then(|| pid.to_string())
}

/// Returns whether a process holds the lock of a replica's directory, also one in another PID
/// namespace. Takes the lock for a moment otherwise, so ask [`holder`] first.
pub(crate) fn is_locked(directory: &Path) -> bool {
    let lock = fs::File::open(directory.join(LOCK_NAME));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::FileDisk;
    use crate::persistence::disk::file::DIRECTORY_NAME;

    #[test]
    fn finds_the_holder_without_taking_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(DIRECTORY_NAME);
        assert_eq!(holder(&path), None);
        let disk = FileDisk::open(directory.path()).unwrap();
        assert_eq!(holder(&path), Some(std::process::id().to_string()));
        drop(disk);
        assert_eq!(holder(&path), None);
    }
}

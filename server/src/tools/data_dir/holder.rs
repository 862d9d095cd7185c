//! Finds the process that uses a replica's directory, without locking it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::persistence::disk::file::LOCK_NAME;

/// Returns the process ID that holds the lock of a replica's directory, if visible to this user.
/// Reads `/proc/locks`: taking the lock to test it could keep a replica from starting.
pub(crate) fn holder(directory: &Path) -> Option<String> {
    let lock = directory.join(LOCK_NAME);
    let inode = fs::metadata(&lock).ok()?.ino().to_string();
    let pid = fs::read_to_string(&lock).ok()?;
    let pid = pid.trim();
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let holds = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let is_flock = fields.next() == Some("FLOCK");
        let mut fields = fields.skip(2);
        let has_pid = fields.next() == Some(pid);
        // The device number may differ from that of stat(2) (btrfs, overlayfs).
        let has_inode =
            fields.next().and_then(|file| file.rsplit(':').next()) == Some(inode.as_str());
        is_flock && has_pid && has_inode
    };
    locks.lines().any(holds).then(|| pid.to_owned())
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

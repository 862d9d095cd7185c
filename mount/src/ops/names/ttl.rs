//! Applies the rule for [names whose TTL has expired](znodefs_mount_core::files::expiring) to system
//! calls.

use std::time::Duration;

use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::expiring::NewFile;
use znodefs_mount_core::znode::Znode;

use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::failure::{Failure, Result, timer_expired};
use crate::ops::Filesystem;

/// Remembers the TTL of a znode that this mount is about to write.
pub(crate) fn learn(fs: &Filesystem, path: &str, znode: &Znode) {
    let changed = Duration::from_millis(znode.stat.mtime.try_into().unwrap_or(0));
    let age = fs.cache.since_epoch().saturating_sub(changed);
    fs.cache.lock().expiring().learn(path, znode, fs.tree.now(), age);
}

/// Records that a `SETATTR` has set the data of a file. The request does not say which name the
/// program has used: touch(1) has the file open, and utimes(2) has just looked it up.
pub(crate) fn note_set_data(fs: &Filesystem, caller: Caller, inode: &Inode) {
    let has_suffix = fs.recent.end(caller.thread, Act::FoundBySuffix, inode.number)
        || fs.files.of(inode.number).iter().any(|file| file.was_opened_under_other_name());
    if !has_suffix {
        fs.cache.lock().expiring().written_plainly(&inode.path);
    }
}

/// Decides about a regular file that gets a free name without a suffix.
pub(crate) fn new_file(fs: &Filesystem, directory: &Inode, path: &str) -> NewFile {
    fs.cache.lock().expiring().new_file(path, directory.czxid(), fs.tree.now())
}

/// Returns the TTL that such a file inherits. Fails if it is refused.
pub(crate) fn inherited(
    fs: &Filesystem,
    directory: &Inode,
    path: &str,
) -> Result<Option<Duration>> {
    match new_file(fs, directory, path) {
        NewFile::Permanent => Ok(None),
        NewFile::Inherits(time_to_live) => Ok(Some(time_to_live)),
        NewFile::Refused => Err(refusal(path)),
    }
}

pub(crate) fn refusal(path: &str) -> Failure {
    let reason = "the TTL of this name has expired (add the suffix @ttl=TIME to create it again, or \
                  run 'rm -f' on the name first to create a permanent file)";
    Failure::explained(timer_expired(), path, reason)
}

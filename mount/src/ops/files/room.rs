//! Refuses a `write` that a hard quota or a full tree would refuse at the close, whose error a shell
//! ignores. The reply that an open waits for anyway tells how long the file can get.

use fuser::Errno;
use znodefs_mount_core::files::open_file::OpenFile;

use crate::files::FileHandle;
use crate::ops::Filesystem;

/// Asks the servers again if a file is to grow beyond its limit. Room may have been made since.
pub(super) async fn renew(fs: &Filesystem, file: &FileHandle, length: u64) {
    if !file.state().lacks_room(length) {
        return;
    }
    // Without an answer, keep the data and let its commit decide.
    let length_max = match fs.cache.live_inode(file.inode) {
        Ok(inode) if fs.tree.has_quorum() => {
            Box::pin(fs.tree.ask_length_max(&inode.path)).await.ok().flatten()
        }
        _ => None,
    };
    file.state().room_learned(length_max);
}

/// Returns the length that a file may get, and the error for a longer one.
pub(super) fn limit(fs: &Filesystem, path: &str, file: &OpenFile) -> (usize, Errno) {
    let of_value = fs.tree.value_length_max(path);
    match file.room() {
        Some(length) if length < of_value as u64 => (length as usize, Errno::EDQUOT),
        _ => (of_value, Errno::EFBIG),
    }
}

/// Returns the error of a file whose new value was dropped because it did not fit.
pub(super) fn refusal(fs: &Filesystem, file: &OpenFile) -> Option<Errno> {
    let (_, errno) = limit(fs, "", file);
    file.is_abandoned().then_some(errno)
}

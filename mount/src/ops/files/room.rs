//! Fails a `write` early if a hard quota or a full tree would make the commit fail at the close,
//! because shells ignore errors from close(2). The maximum length of the file comes with the reply
//! for which the open waits anyway.

use std::collections::BTreeMap;

use fuser::Errno;
use futures_util::future::join_all;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::OpenFile;
use znodefs_wire::path;

use crate::files::FileHandle;
use crate::ops::Filesystem;

/// Asks the servers again if a file may be about to grow beyond its limit. Room may have been made
/// since, or other files may have taken it.
pub(super) async fn renew(fs: &Filesystem, file: &FileHandle, length: u64) {
    let taken = if length == 0 { 0 } else { fs.committer.growth.of_others(&file.growth) };
    if !file.state().lacks_room(length.saturating_add(taken)) {
        return;
    }
    fs.committer.growth.allowed_for(&file.growth);
    // Without an answer, keep the data and let its commit decide.
    let length_max = match fs.cache.live_inode(file.inode) {
        Ok(inode) if fs.tree.has_quorum() => Box::pin(ask(fs, &inode)).await,
        _ => None,
    };
    file.state().set_room(length_max);
}

/// Returns the length that a file can get if this mount's other files commit what they have buffered.
///
/// The servers do not say which quota applies. Two files share their limit if the nearest directory
/// above both has as much room as the file.
async fn ask(fs: &Filesystem, inode: &Inode) -> Option<u64> {
    let buffered = buffered_by_directory(fs, inode);
    let own = fs.tree.ask_length_max(&inode.path);
    let of_directories = join_all(buffered.keys().map(|path| fs.tree.ask_length_max(path)));
    let (own, of_directories) = tokio::join!(biased; own, of_directories);

    let length_max = own.ok()??;
    let room_at = |path: &str, length_max: u64| {
        let inodes = fs.cache.inodes();
        let length = inodes.at_path(path).find(|inode| inode.is_live()).map_or(0, Inode::length);
        length_max.saturating_sub(length as u64)
    };
    let room = room_at(&inode.path, length_max);
    let mut taken = 0;
    for ((directory, bytes), found) in buffered.into_iter().zip(of_directories) {
        if found.is_ok_and(|found| found.is_some_and(|found| room_at(directory, found) == room)) {
            taken += bytes;
        }
    }
    Some(length_max - taken.min(room))
}

/// Returns by how much the buffers of other files will lengthen them, by the nearest directory that
/// they share with this one.
fn buffered_by_directory<'a>(fs: &Filesystem, inode: &'a Inode) -> BTreeMap<&'a str, u64> {
    let mut by_file = BTreeMap::new();
    for file in fs.files.all().iter().filter(|file| file.state().is_changed()) {
        let Ok(other) = fs.cache.live_inode(file.inode) else { continue };
        let growth = file.state().buffered_growth(other.length());
        // Two new values of one file replace each other.
        let most = by_file.entry(other.path).or_insert(0);
        *most = growth.max(*most);
    }
    by_file.remove(&inode.path);

    let mut by_directory = BTreeMap::new();
    for (other, growth) in by_file {
        let shared = path::ancestry(&inode.path).find(|above| path::is_within(&other, above));
        *by_directory.entry(shared.unwrap_or("/")).or_default() += growth as u64;
    }
    by_directory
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

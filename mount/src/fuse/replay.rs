//! Answers the replay helper. Its calls change nothing at the servers, and nothing is cached.

use std::ffi::OsStr;
use std::time::Duration;

use fuser::{Errno, FileAttr};
use znodefs_file_view::FileKind;
use znodefs_mount_core::cache::Dentry;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::replay::intents::Busy;

use super::call::{Answer, Call, Space};
use crate::inotify::entrances::OWN_MOUNT_FILES;
use crate::ops::Filesystem;
use crate::ops::cacheable::{LookupOutcome, Validity};
use crate::ops::files::Opened;
use crate::ops::lookup::{LookupReply, entry};

/// The reply to every OPEN and CREATE of the helper. Its files need no state, so they share one
/// dummy file handle.
const OPENED: Opened = Opened { handle: HandleNo(u64::MAX), is_stream: false, needs_flush: false };

/// Answers a FUSE request of the helper. Returns `None` if it is to be served like that of any
/// other program.
pub(super) fn answer(
    fs: &Filesystem,
    inode: InodeNo,
    call: &Call,
    is_status: bool,
) -> Option<Result<Answer, Errno>> {
    let found = |entry| Answer::Entry(LookupOutcome::Found(entry, Validity::default()));
    Some(match call {
        Call::Open(_) => Ok(Answer::Opened(OPENED)),
        Call::Allocate => Ok(Answer::Done),
        Call::Statfs => Ok(Answer::Space(Space { files: OWN_MOUNT_FILES, ..Space::with(0) })),
        _ if is_status => return None,
        Call::Lookup(name) => lookup(fs, inode, name).map(found),
        Call::GetAttributes(_) | Call::SetAttributes(..) => {
            attributes(fs, inode).map(|attributes| Answer::Attributes((attributes, Duration::ZERO)))
        }
        Call::Mkdir(name, _) => create(fs, inode, name, FileKind::Directory).map(found),
        Call::Mknod(name, _) => create(fs, inode, name, FileKind::File).map(found),
        Call::Rename { name, new_parent, new_name, .. } => {
            rename(fs, (inode, name), (*new_parent, new_name)).map(|()| Answer::Done)
        }
        Call::Symlink(name, _) => create(fs, inode, name, FileKind::Link).map(found),
        Call::Create { name, .. } => create(fs, inode, name, FileKind::File)
            .map(|entry| Answer::Created((entry, OPENED, Duration::ZERO))),
        Call::Unlink(name) | Call::Rmdir(name) => remove(fs, inode, name).map(|()| Answer::Done),
        _ => return None,
    })
}

pub(crate) fn lookup(fs: &Filesystem, parent: InodeNo, name: &OsStr) -> Result<LookupReply, Errno> {
    let mut view = fs.cache.lock();
    let inode =
        fs.replayer.intents().lookup(&mut view, Dentry::new(parent, &name.to_string_lossy()));
    Ok(entry(fs, &mut view, &inode.ok_or(Errno::ENOENT)?))
}

pub(crate) fn create(
    fs: &Filesystem,
    parent: InodeNo,
    name: &OsStr,
    kind: FileKind,
) -> Result<LookupReply, Errno> {
    let mut view = fs.cache.lock();
    let inode =
        fs.replayer.intents().create(&mut view, Dentry::new(parent, &name.to_string_lossy()), kind);
    Ok(entry(fs, &mut view, &inode.ok_or(Errno::EBUSY)?))
}

pub(crate) fn remove(fs: &Filesystem, parent: InodeNo, name: &OsStr) -> Result<(), Errno> {
    let mut view = fs.cache.lock();
    fs.replayer
        .intents()
        .remove(&mut view, Dentry::new(parent, &name.to_string_lossy()))
        .map_err(|Busy| Errno::EBUSY)
}

pub(crate) fn rename(
    fs: &Filesystem,
    (parent, name): (InodeNo, &OsStr),
    (new_parent, new_name): (InodeNo, &OsStr),
) -> Result<(), Errno> {
    let name = name.to_string_lossy();
    let new_name = new_name.to_string_lossy();
    let mut view = fs.cache.lock();
    fs.replayer
        .intents()
        .rename(&mut view, Dentry::new(parent, &name), Dentry::new(new_parent, &new_name))
        .map_err(|Busy| Errno::EBUSY)
}

pub(crate) fn attributes(fs: &Filesystem, number: InodeNo) -> Result<FileAttr, Errno> {
    if !fs.barriers.is_settled(number) {
        return Err(Errno::ESTALE);
    }
    let mut view = fs.cache.lock();
    let inode = fs.replayer.intents().attributes(&mut view, number).ok_or(Errno::ESTALE)?;
    let known = entry(fs, &mut view, &inode).attributes;
    // With `allow_other` the kernel checks permissions, and asks again before it denies access. The
    // helper only replays completed changes, so it gets full access. The reply is not cached, so
    // other users are checked against the actual bits.
    Ok(FileAttr { perm: known.perm | 0o777, ..known })
}

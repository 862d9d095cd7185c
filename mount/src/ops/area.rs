//! Lock areas: directories in which an exclusive creation takes a lock without needing a suffix,
//! and in which other mounts refuse to change that lock. The lock is an `@eph` file or an
//! `@eph,container` directory, which [`pid_file`] may turn into an `@pid=` lock.

mod next_job;
mod pid_file;
mod renames;
mod taker;

use fuser::Errno;
use znodefs_client::recipe::lock_directory::may_be_lock_directory;
use znodefs_file_view::metadata::is_lock_area;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::naming::HOLDER;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::{Stat, path};

use super::Filesystem;
use crate::caller::Caller;
use crate::caller::processes::{inspect, inspect_thread};
use crate::caller::program::{Program, program};
use crate::failure::{Failure, Result};
use crate::locks::warnings::Topic;
pub(super) use next_job::{left_behind, note_lookup};
pub(super) use pid_file::{note_own_pid, note_removed, note_value, note_write};
pub(super) use renames::{
    adapt_lifetime, ephemeral_data, make_persistent, may_move_directory, note_renamed, set_lifetime,
};
pub(super) use taker::fence_taker;

/// The advice for a user whose `mkdir` in a lock area was not meant to take a lock.
pub(super) const NESTING: &str = "mkdir in a lock area takes a lock: for an area inside an area, \
                                  remove the lock and run 'mkdir -p' or \
                                  'znode locks --create-area PATH'";

/// Whose session keeps a znode alive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwningMount {
    ThisMount,
    OtherMount,
    /// The lock has ended.
    None,
}

pub(super) fn is_area(fs: &Filesystem, directory: InodeNo) -> bool {
    fs.cache.inodes().get(directory).is_some_and(|inode| is_lock_area(&inode.znode.acl))
}

/// Returns whether a caller's exclusive creation in a lock area is a lock. It is not for commands
/// such as `mkdir -p`, which accept an existing name, nor for those that copy files.
pub(super) async fn takes_lock(fs: &Filesystem, caller: Caller) -> bool {
    let program = inspect_thread(&fs.locks.processes, caller.thread, program).await;
    !matches!(program, Program::Idempotent | Program::Copier)
}

/// Returns whether `/proc` shows a thread in mkdir(2) or a similar call in a lock area. Its
/// `LOOKUP` must not fail with `EACCES` for another host's private lock, so that the call can fail
/// with `EEXIST`.
pub(super) async fn is_taking_lock(fs: &Filesystem, thread: ThreadId, directory: InodeNo) -> bool {
    is_area(fs, directory)
        && inspect(&fs.locks.processes, move |processes| processes.only_creates(thread)).await
            == Some(true)
}

pub(super) fn may_end_with_session(stat: &Stat) -> bool {
    stat.ephemeral_owner.0 != 0 || may_be_lock_directory(stat)
}

/// Returns the lock in a lock area to which a znode belongs: the znode itself, or the lock
/// directory that contains it.
fn lock_of(fs: &Filesystem, parent: InodeNo, path: &str, znode: &Znode) -> Option<(String, Znode)> {
    if !may_end_with_session(&znode.stat) {
        return None;
    }
    // The mark in the lock's ACL is enough: this mount's cached ACL of the directory may not show
    // yet that it is a lock area.
    if Metadata::of(&znode.acl).has_area_lock_mark || is_area(fs, parent) {
        return Some((path.into(), znode.clone()));
    }
    let directory = fs.cache.inode(parent).ok().filter(|inode| !inode.is_root())?;
    lock_of(fs, directory.parent, &directory.path, &directory.znode)
}

/// Finds out which mount's session owns a lock. Sends no transaction, since a script that is
/// refused may retry in a tight loop.
async fn owning_mount(fs: &Filesystem, path: &str, stat: &Stat) -> Result<OwningMount> {
    if fs.locks.holds(path, stat, None) {
        return Ok(OwningMount::ThisMount);
    }
    let ephemeral = if may_be_lock_directory(stat) { &path::join(path, HOLDER) } else { path };
    // Both requests are sent before the first await, so that they share a round trip.
    let caught_up = fs.tree.catch_up();
    let found = fs.tree.probe(ephemeral);
    caught_up.await?;
    // The czxid is 0 if an ACL hides the stat.
    Ok(match found.await?.filter(|found| found.czxid <= stat.czxid) {
        Some(found) if fs.tree.own_session(&found).is_some() => OwningMount::ThisMount,
        Some(_) => OwningMount::OtherMount,
        None => OwningMount::None,
    })
}

/// Returns `EPERM` for a change of another mount's lock. Once a minute, the log names the holder.
async fn refusal(fs: &Filesystem, topic: Topic, lock: (String, Znode), remedy: &str) -> Failure {
    let (path, znode) = lock;
    if !fs.locks.is_due(topic, &path) {
        return Errno::EPERM.into();
    }
    let holder = Box::pin(fs.tree.holder_name(&znode)).await;
    let holder = znodefs_client::escape::foreign(holder.as_deref().unwrap_or("a process"));
    let reason = format!("{holder} holds this lock on another mount ({remedy})");
    Failure::explained(Errno::EPERM, &path, reason)
}

/// Fails if a znode in the directory `parent` belongs to a lock that another mount holds in a lock
/// area. The change must be conditional on this very znode, since a later znode at the same path is
/// not checked. Returns whether the znode belongs to such a lock that has ended.
pub(super) async fn check_change(
    fs: &Filesystem,
    parent: InodeNo,
    path: &str,
    znode: &Znode,
) -> Result<bool> {
    let Some(lock) = lock_of(fs, parent, path, znode) else { return Ok(false) };
    let owner = Box::pin(owning_mount(fs, path, &znode.stat)).await?;
    if owner != OwningMount::OtherMount {
        return Ok(owner == OwningMount::None);
    }
    let remedy = "it ends with its host; to break it, use 'znode locks --break'";
    Err(refusal(fs, Topic::ForeignLock, lock, remedy).await)
}

/// Like [`check_change`], for the znode of an inode.
pub(super) async fn check_inode(fs: &Filesystem, number: InodeNo) -> Result<()> {
    let Some(inode) = possible_lock(fs, number) else { return Ok(()) };
    check_change(fs, inode.parent, &inode.path, &inode.znode).await.map(drop)
}

/// Returns an inode only if its znode may end with a session. This cheap test spares writes to
/// ordinary files the checks of lock areas.
fn possible_lock(fs: &Filesystem, number: InodeNo) -> Option<Box<Inode>> {
    let inodes = fs.cache.inodes();
    let inode = inodes.get(number).filter(|inode| may_end_with_session(&inode.znode.stat))?;
    inode.is_live().then(|| Box::new(inode.clone()))
}

/// Returns whether this mount's session owns a lock directory in a lock area, and so may create
/// files in it, even if a local process has broken the lock. Fails if another mount owns it.
pub(super) async fn admits_files(fs: &Filesystem, directory: &Inode) -> Result<bool> {
    let Inode { parent, path, znode, .. } = directory;
    let Some(lock) = lock_of(fs, *parent, path, znode) else { return Ok(false) };
    match owning_mount(fs, path, &znode.stat).await? {
        OwningMount::ThisMount => Ok(true),
        OwningMount::OtherMount => Err(refusal(fs, Topic::ForeignDirectory, lock, NESTING).await),
        OwningMount::None => Err(Errno::ENOENT.into()),
    }
}

//! Lifts the fence of a worker that has lost a lock in a lock area and moves on to its next job.
//!
//! Normally a fence ends when the holder tries to remove its lock. But many libraries first check
//! whether the lock exists, find it gone, and never try to remove it. So the mount also ends the
//! fence if the holder finds its lost lock gone and then takes a new lock of the same file type in
//! the same area.
//!
//! A lookup that finds the next holder's lock never counts: after `[ -d L ] || exit`, the old
//! holder believes that it still holds `L`. If that lookup is part of a cleanup, a removal follows
//! and ends the fence.
//!
//! This heuristic is wrong for a holder that finds its lock gone and continues its work anyway. A
//! nested lock then looks like its next job, and so does the temporary file of `sed -i` if the lost
//! lock was a file. A lookup below the missing lock, such as `[ -e L/stop ]`, also counts as
//! finding the lock gone.

use std::ffi::OsStr;
use std::time::Duration;

use fuser::{Errno, FileType};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::{Lock, LockId};
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::znode::Shape;
use znodefs_wire::{ErrorCode, path};

use super::{is_area, takes_lock};
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::caller::processes::{Processes, RemovalCall, inspect, inspect_thread};
use crate::caller::program::{removes_only_below, removes_silently};
use crate::failure::Result;
use crate::ops::Filesystem;
use crate::ops::names::{LookupReply, fences_at, has_fence, path_of};

/// Returns whether a holder's `LOOKUP` of its lost lock may be the only sign of a cleanup.
async fn is_cleanup(
    fs: &Filesystem,
    caller: Caller,
    (area, name): (InodeNo, &OsStr),
    found: &Result<LookupReply>,
) -> bool {
    let name = name.to_string_lossy().into_owned();
    match found {
        Err(failure) if failure.errno() == Errno::ENOENT => {
            caller_sees_absence(fs, caller, name).await
        }
        // The next holder's lock is private.
        Err(failure) if failure.code() == Some(ErrorCode::NoAuth) => {
            tries_to_remove(fs, caller, name, &[RemovalCall::Rmdir, RemovalCall::Unlink]).await
        }
        // The kernel itself refuses to remove the files in another user's lock, and in a sticky
        // area the lock too.
        Ok(LookupReply { attributes, .. }) if caller.uid != 0 && caller.uid != attributes.uid => {
            let stopped: &[RemovalCall] = match (is_sticky(fs, area), attributes.kind) {
                (false, _) => &[],
                (true, FileType::Directory) => &[RemovalCall::Rmdir],
                (true, _) => &[RemovalCall::Unlink],
            };
            tries_to_remove(fs, caller, name, stopped).await
        }
        _ => false,
    }
}

/// Returns whether a failed lookup tells the caller that the name is gone. `touch L`, `mkdir L` and
/// `rm -f L/tmp` do not show that result.
async fn caller_sees_absence(fs: &Filesystem, caller: Caller, name: String) -> bool {
    let is_silent = move |processes: &dyn Processes, thread| {
        removes_silently(processes, thread) && removes_only_below(processes, thread, &name)
    };
    !inspect(&fs.locks.processes, move |processes| processes.writes_at_path(caller.thread)).await
        && !inspect_thread(&fs.locks.processes, caller.thread, is_silent).await
}

/// Returns whether the caller's command or system call removes a name. `stopped` lists the system
/// calls that fail after the lookup, so that their removal never reaches the mount.
async fn tries_to_remove(
    fs: &Filesystem,
    caller: Caller,
    name: String,
    stopped: &[RemovalCall],
) -> bool {
    let processes = &fs.locks.processes;
    let operand = name.clone();
    if inspect(processes, move |processes| processes.is_removing(caller.thread, &operand)).await {
        return true;
    }
    let call = inspect(processes, move |processes| processes.removal_call(caller.thread)).await;
    call.is_some_and(|call| stopped.contains(&call))
        && !inspect_thread(processes, caller.thread, move |processes, thread| {
            removes_only_below(processes, thread, &name)
        })
        .await
}

fn is_sticky(fs: &Filesystem, directory: InodeNo) -> bool {
    let Ok(directory) = fs.cache.inode(directory) else { return false };
    let permissions = fs.access.ownership_of_directory(&directory.znode.acl).permissions;
    u32::from(permissions) & libc::S_ISVTX != 0
}

/// Records a `LOOKUP` with which a holder cleans up its lost lock.
pub(crate) async fn note_lookup(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    began: Duration,
    found: &Result<LookupReply>,
) {
    if fs.locks.registry().fenced().next().is_none() || !is_area(fs, parent) {
        return;
    }
    let is_lock = |path: &String| fs.locks.registry().at(path).next().is_some();
    let Some(path) = path_of(fs, (parent, name)).filter(is_lock) else { return };
    // The mount may have missed the watch event for the lock's deletion.
    if fs.tree.is_connected() {
        let _ = Box::pin(fs.locks.verify()).await;
    }
    if has_fence(fs, &path) {
        Box::pin(note_result(fs, caller, (parent, name), &path, began, found)).await;
    }
}

/// Records the result of a holder's `LOOKUP` of its lost lock.
///
/// If the revalidation of a dentry fails, the kernel looks the name up again, and the program sees
/// only the second result. So a lookup that finds the next holder's lock cancels the miss just
/// before it.
async fn note_result(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    path: &str,
    began: Duration,
    found: &Result<LookupReply>,
) {
    let thread = caller.thread;
    let follows_miss = fs.recent.take(thread, Act::MissedLock, parent, began).is_some();
    if is_cleanup(fs, caller, (parent, name), found).await {
        for lost in fences_at(fs, caller, path).await {
            let is_first = fs.locks.registry().found_gone(lost);
            if is_first && found.is_err() {
                fs.recent.record(thread, Act::MissedLock, parent, fs.cache.moment(), fs.tree.now());
            }
        }
    } else if follows_miss
        && found.is_ok()
        && !inspect(&fs.locks.processes, move |processes| processes.writes_at_path(thread)).await
    {
        let lost = fences_at(fs, caller, path).await;
        fs.locks.registry().found_again(&lost);
    }
}

/// Returns the lost locks that a caller gives back if it creates this name exclusively and with
/// this type, each with the path under which it was taken.
pub(crate) async fn left_behind(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    shape: Shape,
) -> Vec<(LockId, String)> {
    if !fs.locks.registry().is_any_found_gone() || !is_area(fs, parent) {
        return Vec::new();
    }
    let Ok(area) = fs.cache.inode(parent) else { return Vec::new() };

    let lost = Box::pin(fs.locks.lost_by(caller.thread)).await;
    let left: Vec<_> = {
        let registry = fs.locks.registry();
        let is_left = |lock: &&Lock| {
            registry.was_found_gone(lock.id())
                && path::parent(&lock.path) == Some(&area.path)
                && lock.znode().is_some_and(|znode| znode.has_type(shape))
        };
        let left = lost.iter().filter_map(|fence| registry.get(fence.id)).filter(is_left);
        left.filter_map(|lock| Some((lock.id(), lock.znode()?.requested.clone()))).collect()
    };

    let is_lock = match naming::parse(name, area.is_root()) {
        Ok(FileName::Znode(_)) => !left.is_empty() && takes_lock(fs, caller).await,
        Ok(FileName::Creation(_, suffix)) => suffix.is_limited() && !suffix.sequential,
        _ => false,
    };
    if is_lock { left } else { Vec::new() }
}

//! Decides whether a call that has timed out or was interrupted makes a lock of this mount one of
//! the [leftovers](crate::locks::leftovers).
//!
//! A cleanup often fails before it reaches `RMDIR`: at a lookup, at the stat of `rm -rf`, or even
//! at a directory above the lock. The decision therefore depends on the caller's system call, not
//! on the FUSE request that failed. Any change by the holder counts, and so does a removal by any
//! process. A read does not count, since a holder may just be checking its lock.

use std::ffi::OsStr;

use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::registry::Lock;
use znodefs_wire::path;

use crate::caller::Caller;
use crate::caller::processes::{Processes, inspect};
use crate::locks::leftovers::Cause;
use crate::ops::Filesystem;
use crate::ops::names::path_of;

/// What a call does to the tree.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    None,
    Removal,
    OtherChange,
}

/// Returns the lock of this mount that is at a path, or that contains it.
fn lock_around(fs: &Filesystem, path: &str) -> Option<Lock> {
    let registry = fs.locks.registry();
    let held = |path| registry.at(path).rfind(|lock| !lock.is_lost() && lock.excludes());
    held(path).or_else(|| held(path::parent(path)?)).cloned()
}

/// Returns whether a lock stays until a program removes it.
fn needs_cleanup(lock: &Lock) -> bool {
    let is_registration = lock.znode().is_some_and(|znode| znode.is_registration);
    lock.excludes() && !lock.ends_by_itself() && !is_registration
}

fn is_changing(processes: &dyn Processes, thread: ThreadId) -> bool {
    processes.removal_call(thread).is_some() || processes.writes_at_path(thread)
}

/// Records a failed call about an inode, or about a name in it. Call it before the reply, while the
/// caller still exists.
pub(crate) async fn note(
    fs: &Filesystem,
    Caller { thread, .. }: Caller,
    (inode, name): (InodeNo, Option<&OsStr>),
    effect: Effect,
) -> Option<()> {
    let path = match name {
        Some(name) => path_of(fs, (inode, name))?,
        None => fs.cache.live_inode(inode).ok()?.path.to_string(),
    };
    let Some(lock) = lock_around(fs, &path) else {
        if effect == Effect::None {
            note_above(fs, thread, &path).await;
        }
        return None;
    };

    let is_lock_itself = lock.path == path;
    let operand = match name {
        Some(name) if is_lock_itself => name.to_string_lossy().into_owned(),
        _ => path::name(&lock.path).to_string(),
    };
    let is_removal = is_lock_itself && effect == Effect::Removal
        || inspect(&fs.locks.processes, move |processes| {
            is_lock_itself && processes.removal_call(thread).is_some()
                || processes.is_removing(thread, &operand)
        })
        .await;

    if is_removal {
        fs.locks.add_leftover(lock.own_znode()?, Cause::Removal);
    } else if needs_cleanup(&lock)
        && (effect != Effect::None
            || inspect(&fs.locks.processes, move |processes| is_changing(processes, thread)).await)
        && !fs.locks.held_by(thread, |_| vec![lock.id()]).await.is_empty()
    {
        fs.locks.add_leftover(lock.own_znode()?, Cause::Use);
    }
    Some(())
}

/// Records a failed `FLUSH`. Its caller may be in execve(2) and is not inspected: whoever writes
/// in a lock counts as its holder.
pub(crate) fn note_close(fs: &Filesystem, inode: InodeNo) -> Option<()> {
    let path = fs.cache.live_inode(inode).ok()?.path.clone();
    let lock = lock_around(fs, &path).filter(needs_cleanup)?;
    fs.locks.add_leftover(lock.own_znode()?, Cause::Use);
    Some(())
}

/// Records a call that has failed at a directory, perhaps on its way to a lock below.
async fn note_above(fs: &Filesystem, thread: ThreadId, directory: &str) {
    for fence in fs.locks.held_by(thread, |registry| registry.within(directory)).await {
        let lock = fs.locks.registry().get(fence.id).filter(|lock| lock.excludes()).cloned();
        let Some(lock) = lock else { continue };
        let name = path::name(&lock.path).to_string();
        let needs_cleanup = needs_cleanup(&lock);
        let cause = inspect(&fs.locks.processes, move |processes| {
            if processes.is_removing(thread, &name) {
                return Some(Cause::Removal);
            }
            (needs_cleanup && is_changing(processes, thread)).then_some(Cause::Use)
        });
        if let Some((znode, cause)) = lock.own_znode().zip(cause.await) {
            fs.locks.add_leftover(znode, cause);
        }
    }
}

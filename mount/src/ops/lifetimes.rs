//! Applies the rules for znodes that serve as locks to system calls: names with a suffix, lock
//! directories, and fences.

use std::ffi::OsStr;
use std::time::Duration;

use fuser::Errno;
use znodefs_client::recipe::lock_directory::may_be_lock_directory;
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::metadata::{Expiry, Metadata};
use znodefs_mount_core::naming;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::process::Opening;
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::Stat;

use super::lock_znode::late_cleanup;
use super::names::{fences_at, has_fence, path_of};
use super::{Filesystem, area};
use crate::caller::Caller;
use crate::caller::processes::{RemovalCall, inspect, inspect_thread};
use crate::caller::program::removes_only_files;
use crate::failure::{Failure, Result};
use crate::locks::related::Extent;

/// What a change does to a name in a directory.
#[derive(Clone, Copy)]
pub(crate) enum Mutation<'a> {
    Creates(InodeNo, &'a OsStr, Shape),
    /// `O_CREAT` without `O_EXCL`.
    OpensOrCreates(InodeNo, &'a OsStr),
    Removes(InodeNo, &'a OsStr),
    Other,
}

/// Runs a change, unless its caller has lost a lock. Such a caller may still take the lock again,
/// or [go on to another](area::left_behind). An attempt to remove the lock lifts its fence.
pub(crate) async fn guard<T>(
    fs: &Filesystem,
    caller: Caller,
    mutation: Mutation<'_>,
    change: impl Future<Output = Result<T>>,
) -> Result<T> {
    let left = match mutation {
        Mutation::Creates(parent, name, shape) => {
            area::left_behind(fs, caller, (parent, name), shape).await
        }
        _ => Vec::new(),
    };
    let retaken = match mutation {
        _ if !left.is_empty() => left.first().map(|(_, requested)| requested.clone()),
        Mutation::Creates(parent, name, _) if area::is_area(fs, parent) => {
            retaken_in_area(fs, caller, (parent, name)).await
        }
        Mutation::Creates(parent, name, _) | Mutation::OpensOrCreates(parent, name)
            if name.to_str().is_some_and(naming::has_suffix) =>
        {
            path_of(fs, (parent, name))
        }
        _ => None,
    };

    let extent = match mutation {
        Mutation::Creates(..) | Mutation::OpensOrCreates(..) => Extent::Newest,
        Mutation::Removes(..) | Mutation::Other => Extent::All,
    };
    let result = fs.locks.guard(caller.thread, retaken, extent, change).await;
    if result.is_ok() {
        for (id, _) in left {
            fs.locks.registry().unfence(id);
        }
    } else if let Mutation::Removes(parent, name) = mutation {
        late_cleanup::note_failed_removal(fs, (parent, name));
        Box::pin(give_back_if_lost(fs, caller, (parent, name))).await;
    }
    result
}

/// Returns the path of the lock that a creation in an area may take again. `mkdir -p L/tmp` takes
/// none: it would make `L` a persistent directory.
async fn retaken_in_area(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
) -> Option<String> {
    let path = path_of(fs, (parent, name))?;
    let was_lock = fs.locks.registry().at(&path).next().is_some();
    let has_suffix = name.to_str().is_some_and(naming::has_suffix);
    (!was_lock || has_suffix || Box::pin(area::takes_lock(fs, caller)).await).then_some(path)
}

/// Ends the fence of a lost znode, if the caller is its holder.
async fn give_back(fs: &Filesystem, caller: Caller, path: &str) {
    for id in fences_at(fs, caller, path).await {
        fs.locks.registry().unfence(id);
    }
}

/// Ends the fence of a holder whose removal of its lost lock, or of a file in it, has failed.
async fn give_back_if_lost(fs: &Filesystem, caller: Caller, (parent, name): (InodeNo, &OsStr)) {
    // The removal itself may have shown that the lock was lost.
    if fs.tree.is_connected() {
        let _ = fs.locks.verify().await;
    }
    if let Some(path) = path_of(fs, (parent, name)).filter(|path| has_fence(fs, path)) {
        return give_back(fs, caller, &path).await;
    }

    // The old holder's `rm -r lock` fails at the next holder's files and never reaches rmdir(2),
    // but must lift the fence. `rm lock/pid` must not. Only `rm -r` has the directory open.
    let directory = fs.cache.inode(parent).ok().filter(|directory| has_fence(fs, &directory.path));
    let Some(Inode { number, path, .. }) = directory else { return };
    let device = fs.locks.device.get().copied();
    let count = inspect(&fs.locks.processes, move |processes| {
        let opening = Opening { inode: number, thread: caller.thread, time: Duration::MAX };
        processes.count_open(*processes.lineage(caller.thread).first()?, device, opening)
    });
    // The `rm` of uutils 0.12 opens the parent directory even without `-r`.
    if count.await > Some(0)
        && !inspect_thread(&fs.locks.processes, caller.thread, removes_only_files).await
    {
        give_back(fs, caller, &path).await;
    }
}

/// Notices a fenced holder that tries to remove its lost lock, whose znode no longer exists.
///
/// The kernel sends no `UNLINK` or `RMDIR` after a failed `LOOKUP`. So a fenced holder in such a
/// system call gets a placeholder inode, with one lookup counted. The next request either removes
/// the placeholder, or walks through it as `rm lock/pid` does. The program gets `ENOENT` in both
/// cases.
pub(super) async fn find_lock_placeholder(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
) -> Option<Inode> {
    // Most lookups end here: no lock is fenced, or none was taken at this path.
    fs.locks.registry().fenced().next()?;
    let path = path_of(fs, (parent, name))?;
    fs.locks.registry().at(&path).next()?;

    let name = name.to_str()?;
    let processes = &fs.locks.processes;
    let owned = name.to_string();
    let is_certain =
        inspect(processes, move |processes| processes.is_removing(caller.thread, &owned)).await;
    let call = if is_certain {
        None
    } else {
        Some(inspect(processes, move |processes| processes.removal_call(caller.thread)).await?)
    };

    // The mount may have missed the watch event for the lock's deletion.
    let _ = Box::pin(fs.locks.verify()).await;
    let shape = match call {
        Some(RemovalCall::Rmdir) => Shape::Directory,
        // Only a symbolic link can be both unlinked and walked through.
        Some(RemovalCall::Unlink) => Shape::Link,
        // The command line proves the removal, so the fence ends without a placeholder.
        None => {
            Box::pin(give_back(fs, caller, &path)).await;
            return None;
        }
    };
    Box::pin(fences_at(fs, caller, &path)).await.first()?;
    Some(fs.cache.lock().add_placeholder(Dentry::new(parent, name), shape, ""))
}

/// Returns whether an inode is the placeholder for a lost lock from [`find_lock_placeholder`].
pub(crate) fn is_lock_placeholder(fs: &Filesystem, inode: InodeNo) -> bool {
    fs.cache.inodes().get(inode).is_some_and(|inode| inode.path.is_empty())
}

/// Returns whether this mount holds a znode as a lock, and for process N if the suffix is `@pid=N`.
/// A file with a TTL that is no lock belongs to every host.
pub(super) async fn holds(
    fs: &Filesystem,
    caller: Caller,
    path: &str,
    found: &Stat,
    suffix: Suffix,
) -> bool {
    let Some(pid) = suffix.process else {
        if fs.locks.holds(path, found, None) {
            return true;
        }
        let is_renewable = |znode: Znode| znode.stat.czxid == found.czxid && znode.is_renewable();
        return suffix.time_to_live.is_some()
            && fs.tree.fetch(path, None).await.ok().flatten().is_some_and(is_renewable);
    };
    if fs.locks.registry().held(path, found).is_none() {
        return false;
    }
    // Resolve the PID as root, since any user may look up a lock by its `@pid=N`.
    let caller = Caller { uid: 0, ..caller };
    let process =
        inspect(&fs.locks.processes, move |processes| processes.find(caller, pid).ok()).await;
    process.is_some() && fs.locks.holds(path, found, process)
}

/// Returns whether a znode is of the kind that a suffix creates: ephemeral, a lock directory, or
/// neither.
pub(super) async fn fits(
    fs: &Filesystem,
    suffix: Suffix,
    path: &str,
    znode: &Znode,
) -> Result<bool> {
    let is_ephemeral = suffix.is_ephemeral() && !suffix.container;
    Ok(is_ephemeral == (znode.stat.ephemeral_owner.0 != 0)
        && suffix.is_lock_directory() == fs.tree.is_lock_directory(path, znode).await?)
}

/// Returns whether an inode is a lock directory, including one that this mount has lost and that no
/// mark identifies any more.
async fn is_lock_directory(fs: &Filesystem, Inode { path, znode, .. }: &Inode) -> Result<bool> {
    let stat = &znode.stat;
    let is_lost = may_be_lock_directory(stat) && fs.locks.registry().has_earlier(path, stat);
    Ok(is_lost || fs.tree.is_lock_directory(path, znode).await?)
}

/// Returns whether an inode was found by a name with a suffix although this mount does not hold it.
pub(super) fn is_of_other_holder(inode: &Inode) -> bool {
    naming::has_suffix(&inode.name) && !inode.znode.is_renewable()
}

/// Returns whether a file is named with another TTL than the one that it has.
pub(super) fn has_other_ttl(suffix: Suffix, znode: &Znode) -> bool {
    let stored = Metadata::of(&znode.acl).expiry;
    let differs = stored.is_some_and(|stored| Some(stored) != Expiry::of(suffix));
    suffix.time_to_live.is_some() && differs && znode.shape(None) == Shape::File
}

/// Returns how to create a znode in a directory. Everything in a lock directory is ephemeral.
pub(super) async fn suffix_within(
    fs: &Filesystem,
    directory: &Inode,
    suffix: Suffix,
) -> Result<Suffix> {
    let path = &*directory.path;
    let stat = &directory.znode.stat;
    let refuse = |errno, reason| Err(Failure::explained(errno, path, reason));
    let is_held = || fs.locks.registry().held(path, stat).is_some();
    if stat.ephemeral_owner.0 != 0 {
        let reason = "an ephemeral directory cannot hold files: create it as NAME@eph,container or \
                      NAME@pid=N,container, and not inside a lock";
        refuse(Errno::EPERM, reason)
    } else if !is_lock_directory(fs, directory).await? {
        Ok(suffix)
    } else if !is_held() && !Box::pin(area::admits_files(fs, directory)).await? {
        let is_late = fs.locks.registry().has_earlier(path, stat);
        let errno = if is_late { Errno::ESTALE } else { Errno::EPERM };
        refuse(errno, "only the mount that holds a lock directory creates files in it")
    } else if suffix.container || suffix.time_to_live.is_some() {
        refuse(Errno::EINVAL, "everything in a lock directory ends with it")
    } else {
        Ok(Suffix { ephemeral: true, ..suffix })
    }
}

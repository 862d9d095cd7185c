//! Detects that a program cleans up an ephemeral znode which has already ended with its
//! session, so that `@status/problems` stops advising to create it again. `mkdir l@eph` may be a
//! lock or a registration, and only the cleanup distinguishes the two. Fences do not depend on
//! this.
//!
//! If a program tries to remove a znode that has expired, the mount also forgets the TTL of that
//! name.

use std::ffi::OsStr;

use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::{Registry, ids};

use crate::caller::Caller;
use crate::caller::processes::{inspect, inspect_thread};
use crate::caller::program::removes_only_below;
use crate::ops::Filesystem;
use crate::ops::names::path_of;

/// Returns the path of a name whose znode has ended with a session or a TTL, or may do so in this
/// outage.
fn missed_path(fs: &Filesystem, name: (InodeNo, &OsStr)) -> Option<String> {
    let is_cut_off = !fs.tree.is_connected();
    let has_ttls = !fs.cache.lock().expiring().is_empty();
    if !is_cut_off && !has_ttls && !fs.locks.ephemerals().has_missing() {
        return None;
    }
    let path = path_of(fs, name)?;
    let is_due = fs.cache.lock().expiring().is_due(&path, fs.tree.now());
    let ephemerals = fs.locks.ephemerals();
    (is_due || ephemerals.is_missing(&path) || is_cut_off && ephemerals.is_live(&path))
        .then_some(path)
}

fn give_back(fs: &Filesystem, path: &str) {
    fs.locks.ephemerals().given_back(path);
    fs.cache.lock().expiring().forget(path);
}

/// Records a failed `UNLINK` or `RMDIR`.
pub(crate) fn note_failed_removal(fs: &Filesystem, name: (InodeNo, &OsStr)) {
    if let Some(path) = missed_path(fs, name) {
        give_back(fs, &path);
    }
}

/// Records a `LOOKUP` that is part of a removal, or with which a holder looks for its lost lock, as
/// in `[ -d L ] && rmdir L`. The kernel sends no removal for an absent name.
pub(crate) async fn note_lookup(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
) {
    let Some(path) = missed_path(fs, (parent, name)) else { return };
    let thread = caller.thread;
    let name = name.to_string_lossy().into_owned();

    // A heartbeat such as `touch L`, and `rm L/tmp`, show that the program still wants `L`.
    let operand = name.clone();
    if inspect(&fs.locks.processes, move |processes| processes.writes_at_path(thread)).await
        || inspect_thread(&fs.locks.processes, thread, move |processes, thread| {
            removes_only_below(processes, thread, &operand)
        })
        .await
    {
        return;
    }

    let removes = inspect(&fs.locks.processes, move |processes| {
        processes.removal_call(thread).is_some() || processes.is_removing(thread, &name)
    });
    // A fenced lock is listed until its fence ends.
    let lost = |registry: &Registry| {
        ids(registry
            .at(&path)
            .filter(|lock| lock.is_lost() && lock.excludes() && !registry.is_fenced(lock.id())))
    };
    if removes.await {
        give_back(fs, &path);
    } else if !Box::pin(fs.locks.held_by(thread, lost)).await.is_empty() {
        // The name keeps an expired TTL: `[ -e L ] || touch L` must not make the lock permanent.
        fs.locks.ephemerals().given_back(&path);
    }
}

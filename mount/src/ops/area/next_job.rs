//! Frees a worker that has lost a lock in an area, and goes on to another. Libraries look before
//! they remove, find the lock gone, and send no removal that could end the fence. So a holder that
//! has looked up its lost lock, and then takes a new one in that area, has given the old one back.

use std::ffi::OsStr;

use znodefs::path;

use super::{is_area, takes_lock};
use crate::caller::Caller;
use crate::locks::registry::{Lock, LockId};
use crate::naming::{self, FileName};
use crate::ops::Filesystem;
use crate::ops::lifetimes::{fences_at, has_fence, path_of};

/// Records a `LOOKUP` if it is that of a lost lock by its holder.
pub(crate) async fn note_lookup(fs: &Filesystem, caller: Caller, name: (u64, &OsStr)) {
    if fs.locks.registry().fenced().next().is_none() || !is_area(fs, name.0) {
        return;
    }
    let is_lock = |path: &String| fs.locks.registry().at(path).next().is_some();
    let Some(path) = path_of(fs, name).filter(is_lock) else { return };
    // The mount may have missed the watch event for the lock's deletion.
    if fs.tree.is_connected() {
        let _ = Box::pin(fs.locks.verify()).await;
    }
    if has_fence(fs, &path) {
        let lost = Box::pin(fences_at(fs, caller, &path)).await;
        fs.locks.registry().looked_up.extend(lost);
    }
}

/// Returns the lost locks that a caller gives back if it creates this name exclusively, each with
/// the path under which it was taken.
pub(crate) async fn left_behind(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (u64, &OsStr),
) -> Vec<(LockId, String)> {
    if fs.locks.registry().looked_up.is_empty() || !is_area(fs, parent) {
        return Vec::new();
    }
    let Ok(area) = fs.cache.inode(parent) else { return Vec::new() };
    let lost = Box::pin(fs.locks.lost_by(caller.thread)).await;
    let left: Vec<_> = {
        let registry = fs.locks.registry();
        let is_left = |lock: &&Lock| {
            registry.looked_up.contains(&lock.id()) && path::parent(&lock.path) == Some(&area.path)
        };
        let left = lost.iter().filter_map(|fence| registry.get(fence.id)).filter(is_left);
        left.filter_map(|lock| Some((lock.id(), lock.znode()?.requested.clone()))).collect()
    };
    let is_lock = match naming::parse(name, area.is_root()) {
        Ok(FileName::Znode(_)) => !left.is_empty() && takes_lock(caller).await,
        Ok(FileName::Creation(_, suffix)) => suffix.is_limited() && !suffix.sequential,
        _ => false,
    };
    if is_lock { left } else { Vec::new() }
}

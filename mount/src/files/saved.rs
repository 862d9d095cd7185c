//! Saves open files for a take-over, and loads them in the successor. No commit may be pending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};
use znodefs_mount_core::files::incomplete::Gap;
use znodefs_mount_core::files::losses::Losses;
use znodefs_mount_core::locks::registry::Fence;
use znodefs_wire::Zxid;

use super::FileHandle;
use super::close_queue::SavedClose;
use super::commit::Committer;
use super::handles::SavedHandles;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFiles {
    open: SavedHandles<FileHandle>,
    closes: Vec<SavedClose>,
    incomplete: Vec<(String, Gap)>,
    losses: Losses,
}

impl Committer {
    pub(crate) fn save(&self) -> SavedFiles {
        let incomplete = self.incomplete.lock().save();
        let losses = self.losses.lock().clone();
        SavedFiles { open: self.files.save(), closes: self.closes.save(), incomplete, losses }
    }

    /// Loads the open files of a predecessor, whose inodes and locks must be loaded already.
    pub(crate) fn load(&self, saved: SavedFiles) {
        self.files.load(saved.open);
        self.closes.load(saved.closes, &self.files);
        self.incomplete.lock().load(saved.incomplete);
        *self.losses.lock() = saved.losses;

        // Each reference to a fence was saved as a copy. Share one fence again, so that the loss of
        // a lock reaches all of its handles.
        let key = |fence: &Fence| (fence.id, fence.is_raised(fence.session.unwrap_or_default()));
        let mut shared = BTreeMap::new();
        for lock in self.locks.registry().all() {
            shared.insert(key(&lock.fence), lock.fence.clone());
        }
        let mut share = |fence: &mut Arc<Fence>| {
            *fence = shared.entry(key(fence)).or_insert(fence.clone()).clone();
        };

        let mut files = self.files.all();
        files.sort_by_key(|file| (file.last_change(), file.opening.time));
        for file in &files {
            let is_write_only = !file.state().mode().read;
            self.cache.lock().file_opened(file.inode, Zxid::ZERO, is_write_only);
            if let Some(mark) = &mut *file.lock_mark() {
                share(&mut mark.fence);
            }
            let mut fences = file.fences().clone();
            for fence in fences.all.iter_mut().chain(&mut fences.unfenced) {
                share(fence);
            }
            self.set_fences(file, fences);
        }
        self.changes.store(files.last().map_or(0, |file| file.last_change()), Relaxed);
    }
}

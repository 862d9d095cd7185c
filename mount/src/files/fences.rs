//! Ties buffered changes to the locks that their writer held. When such a lock is released, the
//! changes are committed, and when it is lost, they are dropped. Other buffers are not affected.

use std::sync::{Arc, Weak};

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{NO_THREAD, ThreadId};
use znodefs_mount_core::locks::registry::{By, Fence, Lock, LockId};
use znodefs_mount_core::locks::table::LockKey;
use znodefs_mount_core::process::{Opening, TICK};

use super::FileHandle;
use super::close_queue::Close;
use super::commit::Committer;
use super::file_handle::{Fences, Writer};
use crate::caller::descriptors::Scans;
use crate::caller::processes::{Processes, inspect};
use crate::failure::Result;
use crate::tree::outage::POLL_PAUSE;

impl Committer {
    fn writer(&self, thread: ThreadId) -> Writer {
        let tick = (self.locks.processes.now().as_millis() / TICK.as_millis()) as u64;
        Writer { thread, generation: self.locks.registry().generation(), tick }
    }

    /// Returns the locks under which a thread changes a file.
    pub(crate) async fn fences_of(&self, thread: ThreadId) -> Fences {
        let writer = Some(self.writer(thread));
        let all = self.locks.fences_of(thread).await;
        let mut unfenced = Vec::new();
        if self.is_hard() {
            let session = *self.closes.session.lock();
            unfenced = Box::pin(self.locks.unfenced_of(thread, session)).await;
        }
        Fences { all, writer, unfenced }
    }

    /// Records that a thread is about to change an open file. Fails if it has lost a lock.
    pub(crate) async fn admit_writer(
        &self,
        file: &Arc<FileHandle>,
        thread: ThreadId,
    ) -> Result<()> {
        let writer = self.writer(thread);
        // `NO_THREAD` is the kernel's writeback of mapped pages, which belongs to no process.
        if thread == NO_THREAD || file.fences().writer == Some(writer) {
            return Ok(());
        }

        let fences = self.fences_of(thread).await;
        let has_data = file.state().has_data() || file.is_committing();
        if let Err(refusal) = self.locks.check_kept(&fences.all, "") {
            // In `job > f`, the shell's truncation is still buffered. Fence it too, or it would
            // erase what the next holder writes.
            if !has_data {
                self.set_fences(file, Fences { writer: None, ..fences.clone() });
            }
            Box::pin(self.locks.note_refusal(thread, &fences.all)).await;
            return Err(refusal);
        }

        if has_data && !file.fences().is_under(&fences.all) {
            // The buffer was written under other locks. Commit it under those, before the handle
            // gets this writer's fences.
            self.commit_named(Trigger::OtherLocks, file).await?;
            if file.fences().all.iter().any(|fence| self.locks.has_lost(fence)) {
                if file.state().has_data() {
                    self.report_loss(file, "written under a lock that was lost");
                }
                file.state().discard_data();
            }
        }
        self.set_fences(file, fences);
        Ok(())
    }

    pub(crate) fn set_fences(&self, file: &Arc<FileHandle>, fences: Fences) {
        if !fences.all.is_empty() {
            let mut files = self.fenced.lock();
            files.retain(|other| other.strong_count() > 0 && other.as_ptr() != Arc::as_ptr(file));
            files.push(Arc::downgrade(file));
        }
        *file.fences() = fences;
    }

    /// Puts the buffered truncations of a thread's inherited files under its new lock, so that
    /// losing the lock drops them. In `flock lock job > file`, the truncation is still buffered
    /// when the lock is taken. Committed after a loss, it would erase what the next holder writes.
    pub(crate) async fn fence_truncations(&self, thread: ThreadId, fence: &Arc<Fence>) {
        let is_unfenced = |file: &Arc<FileHandle>| {
            let is_free = file.lock_mark().is_none() && file.fences().all.is_empty();
            let state = file.state();
            is_free && state.is_truncating() && !state.has_data()
        };

        let mut files = self.files.all();
        files.retain(is_unfenced);
        if files.is_empty() {
            return;
        }

        let openings: Vec<Opening> = files.iter().map(|file| file.opening).collect();
        let device = self.locks.device.get().copied();
        let inherited = inspect(&self.locks.processes, move |processes: &dyn Processes| {
            let process = processes.lineage(thread).first().copied();
            let scans = &mut Scans::default();
            let mut count =
                |opening| processes.count_open_with(scans, process?, device, opening, 1);
            openings.into_iter().map(|opening| count(opening) > Some(0)).collect::<Vec<_>>()
        });

        for (file, is_inherited) in files.iter().zip(inherited.await) {
            if is_inherited && is_unfenced(file) {
                self.set_fences(file, Fences { all: vec![fence.clone()], ..Fences::default() });
            }
        }
    }

    /// Commits what was written under a lock. Fails only after a timeout. After other errors the
    /// changes stay buffered, and the writer's own commit reports the error.
    pub(crate) async fn commit_under(&self, fence: &Fence) -> Result<()> {
        let mut files = self.files_under(fence);
        files.retain(|file| file.fences().writer.is_some());
        files.sort_by_cached_key(|file| file.last_change());
        for file in files {
            match self.commit_named(Trigger::OtherLocks, &file).await {
                Err(failure) if failure.errno() == Errno::ETIMEDOUT => return Err(failure),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the files that the end of a lock would commit.
    pub(super) fn uncommitted_under(&self, fence: &Fence) -> Vec<Arc<FileHandle>> {
        let mut files = self.files_under(fence);
        files.retain(|file| file.has_uncommitted() && file.fences().writer.is_some());
        files
    }

    pub(crate) fn has_uncommitted_under(&self, fence: &Fence) -> bool {
        !self.uncommitted_under(fence).is_empty()
    }

    /// Returns the file lock that a `FLUSH` ends, or the locks of the handle of a `RELEASE`.
    pub(crate) fn locks_ended_by(&self, Close { handle, flush }: Close) -> Vec<Lock> {
        let registry = self.locks.registry();
        match flush {
            Some((_, key)) => registry.of_file_lock(key).into_iter().cloned().collect(),
            None => registry.find(By::Handle(handle)).cloned().collect(),
        }
    }

    /// With `-o hard`, waits for the commits that must precede the end of a lock for which the
    /// kernel sends no request.
    pub(crate) async fn wait_for_commits_under(&self, id: LockId) {
        let fence = self.locks.registry().get(id).map(|lock| lock.fence.clone());
        let Some(fence) = fence else { return };
        if !self.is_hard() {
            return;
        }

        let ticket = self.closes.ticket();
        let is_ready = || {
            !self.closes.blocks_change(ticket)
                && (self.tree.has_quorum() || !self.has_uncommitted_under(&fence))
        };
        loop {
            self.wait_until(is_ready).await;
            let _delay = self.locks.delay_take_over();
            if self.commit_under(&fence).await.is_ok() {
                return;
            }
            self.tree.sleep(POLL_PAUSE).await;
        }
    }

    /// Returns whether calls wait out an outage. After taking over from a `hard` mount, they do so
    /// even without that option until the inherited closes are done.
    pub(crate) fn is_hard(&self) -> bool {
        self.tree.options().hard || self.closes.has_kept()
    }

    /// Waits for a condition on the queue of closes and the connection.
    pub(crate) async fn wait_until(&self, is_ready: impl Fn() -> bool) {
        loop {
            // Subscribe before the check, so that no notification is missed.
            let advanced = self.closes.advanced.notified();
            if is_ready() {
                return;
            }
            tokio::select! {
                biased;
                () = advanced => {}
                () = self.tree.sleep(POLL_PAUSE) => {}
            }
        }
    }

    /// Removes a file lock from the registry at once. The returned future commits what was written
    /// under the lock.
    pub(crate) fn end_file_lock(&self, key: LockKey) -> impl Future<Output = ()> {
        let mut registry = self.locks.registry();
        let id = registry.of_file_lock(key).map(Lock::id);
        let ended = id.and_then(|id| registry.end(id));
        async move {
            if let Some(lock) = ended {
                self.end_lock(&lock).await;
            }
        }
    }

    /// Commits what was written under a lock that has ended. Data that does not reach the servers
    /// before the next holder gets the lock is dropped.
    pub(crate) async fn end_lock(&self, lock: &Lock) {
        let fence = &lock.fence;
        if self.commit_under(fence).await.is_err() {
            fence.raise();
        }

        let is_lost = fence.is_raised(self.tree.live_session());
        // A handle with changes that are still due keeps the fence, which decides the fate of its
        // next commit.
        for file in self.files_under(fence) {
            let is_due = file.state().is_changed() && (is_lost || file.fences().writer.is_some());
            if !is_due {
                file.fences().all.retain(|other| other.id != fence.id);
            }
        }

        for file in lock.handles.iter().filter_map(|handle| self.files.get(*handle)) {
            if !(is_lost && file.state().is_changed()) {
                file.lock_mark().take_if(|mark| mark.fence.id == fence.id);
            }
        }
    }

    fn files_under(&self, fence: &Fence) -> Vec<Arc<FileHandle>> {
        let files = self.fenced.lock().iter().filter_map(Weak::upgrade).collect::<Vec<_>>();
        let is_under =
            |file: &Arc<FileHandle>| file.fences().all.iter().any(|other| other.id == fence.id);
        files.into_iter().filter(is_under).collect()
    }
}

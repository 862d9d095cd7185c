//! File locks: `SETLK` and `GETLK`, and the effect of closing a file. Writes are committed before a
//! lock is released, and reads after acquiring it return new data.

use std::sync::Arc;

use fuser::Errno;
use znodefs::recipe::{LockMode, LockTicket};

use super::files::Closed;
use super::{Filesystem, status};
use crate::kernel::caller::Caller;
use crate::locks::table::{LockKey, Range};
use crate::locks::{LockRequest, Obstacle};
use crate::open_file::handle_table::FileHandle;

/// The work that remains after a close: commit, then release the lock.
pub struct Closing {
    inode: u64,
    process: u32,
    closed: Closed,
    held: Vec<LockTicket>,
}

impl Filesystem {
    /// `SETLK` and `SETLKW` for locking.
    pub async fn lock(&self, caller: Caller, request: LockRequest) -> Result<(), Errno> {
        let number = request.key.inode;
        if status::is_status(number) {
            return Err(Errno::EOPNOTSUPP);
        }
        let path = self.inode(number)?.path;
        let file = self.handles.file(request.handle);
        if let Some(file) = &file {
            self.check_lock(file)?;
        }
        if request.mode == LockMode::Shared && self.locks.holds(request.key) {
            // Converting an exclusive lock lets readers in.
            self.commit_before_unlock(caller, number, request.handle).await?;
        }
        self.locks.lock(&path, request).await?;
        if let Some(file) = &file {
            file.lock.locked(self.znodes.service().session_id(), request.process);
        }
        // The value read at open may be older than the last holder's changes.
        for other in self.handles.files_of(number) {
            let is_same = file.as_ref().is_some_and(|file| Arc::ptr_eq(file, &other));
            let mut open_file = other.file.lock();
            match is_same || open_file.is_opened_by(request.process) {
                true => open_file.forget_value(),
                false => open_file.synced(),
            }
        }
        Ok(())
    }

    /// `SETLK` for unlocking.
    pub async fn unlock(
        &self,
        caller: Caller,
        key: LockKey,
        handle: u64,
        range: Range,
    ) -> Result<(), Errno> {
        if !self.locks.holds(key) {
            return Ok(());
        }
        let path = self.inode(key.inode)?.path;
        let committed = self.commit_before_unlock(caller, key.inode, handle).await;
        let handles = self.locks.handles_of(key);
        self.locks.unlock(&path, key, range).await;
        if !self.locks.holds(key) {
            self.note_unlocked(&handles);
        }
        committed
    }

    /// Commits what the caller has written through this and its other open files.
    async fn commit_before_unlock(
        &self,
        caller: Caller,
        inode: u64,
        handle: u64,
    ) -> Result<(), Errno> {
        let mut process = None;
        let mut result = Ok(());
        for file in self.handles.files_of(inode) {
            if !file.file.lock().is_changed() {
                continue;
            }
            let process = *process.get_or_insert_with(|| caller.process());
            let is_own = file.file.lock().is_written_by(process)
                || self.handles.file(handle).is_some_and(|own| Arc::ptr_eq(&own, &file));
            if is_own {
                result = result.and(self.commit(&file).await);
            }
        }
        result
    }

    /// `GETLK`: returns a conflicting lock.
    pub async fn obstacle(&self, request: LockRequest) -> Result<Option<Obstacle>, Errno> {
        if status::is_status(request.key.inode) {
            return Err(Errno::EOPNOTSUPP);
        }
        let path = self.inode(request.key.inode)?.path;
        self.locks.obstacle(&path, request.key, request.mode).await
    }

    /// Releases the fcntl locks of a process that closes any descriptor of a file. The kernel sends
    /// no unlock for that.
    pub fn locks_closed(&self, key: LockKey) -> Option<LockTicket> {
        if !self.locks.holds(key) {
            return None;
        }
        let handles = self.locks.handles_of(key);
        let held = self.locks.take(key);
        self.note_unlocked(&handles);
        held
    }

    fn note_unlocked(&self, handles: &[u64]) {
        let session = self.znodes.service().session_id();
        for file in handles.iter().filter_map(|handle| self.handles.file(*handle)) {
            file.lock.unlocked(session);
        }
    }

    /// `RELEASE`: the last descriptor was closed, which ends the locks of the open file. Call it
    /// before processing the kernel's next request, so that a later open waits for the commit.
    /// Returns `None` if there is nothing to do.
    pub fn close(&self, handle: u64) -> Option<Closing> {
        let file = self.handles.file(handle);
        let (inode, process) = file.map_or((0, 0), |file| (file.inode, file.lock.process()));
        let held = self.locks.take_of_closed(handle);
        match self.release(handle) {
            Closed::Done if held.is_empty() => None,
            closed => Some(Closing { inode, process, closed, held }),
        }
    }

    /// Completes a close.
    pub async fn finish_close(&self, closing: Closing) {
        match closing.closed {
            Closed::Done => {}
            Closed::MustCommit(file, unsettled) => self.commit_released(&file, unsettled).await,
            Closed::MustEnd(ending) => self.end_closed(ending).await,
        }
        self.end_locks(closing.inode, closing.process, closing.held).await;
    }

    /// Releases a process's locks that ended with a close.
    pub async fn end_locks(
        &self,
        inode: u64,
        process: u32,
        held: impl IntoIterator<Item = LockTicket>,
    ) {
        for held in held {
            // It may have written through another descriptor, whose close reports errors.
            let _ = self.commit_files(inode, |file| file.is_written_by(process)).await;
            self.locks.release(held).await;
        }
    }

    /// Returns an error if the file's lock was lost, because another process may hold it now.
    pub(super) fn check_lock(&self, file: &FileHandle) -> Result<(), Errno> {
        match file.lock.is_lost(self.znodes.service().session_id()) {
            true => Err(Errno::ESTALE),
            false => Ok(()),
        }
    }
}

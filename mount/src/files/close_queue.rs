//! With `-o hard`, the queue of the closes that must commit data, or release a lock after a commit.
//! It is in the order of arrival. No I/O: each close runs in the task of its own request.
//!
//! While a server is reachable, closes run concurrently. A close that runs into an outage is
//! *kept*: all later closes and changes wait for it. Its file stays open and its locks stay held
//! until it has committed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use znodefs::SessionId;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::locks::table::LockKey;

use super::{FileHandle, OpenFiles};
use crate::caller::Caller;
use crate::kernel::mutex::{Mutex, order};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Close {
    pub handle: HandleNo,
    /// The arguments of a `FLUSH`; `None` for a `RELEASE`.
    pub flush: Option<(Caller, LockKey)>,
}

/// The position of a request in the order of arrival, relative to the queued closes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

struct Entry {
    ticket: Ticket,
    close: Close,
    file: Arc<FileHandle>,
    /// Whether close(2) has returned, so that the program assumes the file is written.
    has_returned: bool,
    is_kept: bool,
    /// Whether a task serves this close. False during a take-over, until the request is resumed.
    has_task: bool,
}

/// A queued close in a take-over.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedClose {
    close: Close,
    has_returned: bool,
}

#[derive(Default)]
struct State {
    next: Ticket,
    entries: Vec<Entry>,
}

#[derive(Default)]
pub(crate) struct CloseQueue {
    state: Mutex<State, order::Closes>,
    /// Notified whenever a close leaves the queue.
    pub advanced: Notify,
    /// The session in which a request last found the servers with a quorum.
    pub session: Mutex<SessionId>,
}

/// A place in the queue of closes. Dropping this value removes the close from the queue.
pub(crate) struct QueuedClose<'a> {
    queue: &'a CloseQueue,
    ticket: Ticket,
}

impl CloseQueue {
    pub(crate) fn push(&self, close: Close, file: Arc<FileHandle>) -> QueuedClose<'_> {
        let has_returned = close.flush.is_none();
        // The kernel delays further `RELEASE` requests while 64 have no reply. So a `RELEASE` that
        // arrives now may be older than the calls that wait for the outage to end, and must precede
        // them.
        let is_kept = has_returned && file.has_uncommitted() && self.has_kept();
        let mut state = self.state.lock();
        let ticket = state.next;
        state.next.0 += 1;
        state.entries.push(Entry { ticket, close, file, has_returned, is_kept, has_task: true });
        QueuedClose { queue: self, ticket }
    }

    /// Continues a close that was [suspended](QueuedClose::suspend).
    pub(crate) fn resume(&self, close: Close) -> Option<QueuedClose<'_>> {
        let mut state = self.state.lock();
        let entry =
            state.entries.iter_mut().find(|entry| !entry.has_task && entry.close == close)?;
        entry.has_task = true;
        Some(QueuedClose { queue: self, ticket: entry.ticket })
    }

    /// Returns the ticket of a call that arrives now.
    pub(crate) fn ticket(&self) -> Ticket {
        self.state.lock().next
    }

    fn any(&self, matches: impl Fn(&Entry) -> bool) -> bool {
        self.state.lock().entries.iter().any(matches)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        self.any(|entry| entry.file.has_uncommitted())
    }

    pub(crate) fn has_kept(&self) -> bool {
        self.any(|entry| entry.is_kept)
    }

    pub(crate) fn count_of(&self, file: &FileHandle) -> usize {
        self.state.lock().entries.iter().filter(|entry| std::ptr::eq(&*entry.file, file)).count()
    }

    /// Returns whether a close of a handle is queued for which no program waits any more.
    pub(crate) fn has_returned(&self, file: &FileHandle) -> bool {
        self.any(|entry| entry.has_returned && std::ptr::eq(&*entry.file, file))
    }

    /// Returns whether the `RELEASE` of a handle is queued, so that no program has it open.
    pub(crate) fn is_released(&self, file: &FileHandle) -> bool {
        self.any(|entry| entry.close.flush.is_none() && std::ptr::eq(&*entry.file, file))
    }

    /// Returns whether a change of the tree must wait: for any kept close, or for an earlier
    /// close(2) that has returned before its commit.
    pub(crate) fn blocks_change(&self, ticket: Ticket) -> bool {
        self.any(|entry| entry.is_kept || entry.has_returned && entry.ticket < ticket)
    }

    /// Returns whether a read of an inode must wait for the commit of a close(2) that has returned.
    pub(crate) fn blocks_read(&self, ticket: Ticket, inode: InodeNo) -> bool {
        self.any(|entry| {
            let is_earlier = entry.has_returned && (entry.is_kept || entry.ticket < ticket);
            is_earlier && entry.file.inode == inode && entry.file.has_uncommitted()
        })
    }

    /// Returns the queued `FLUSH` requests that already have their reply, with their handles. The
    /// kernel will not send them again after a take-over.
    pub(crate) fn answered_flushes(&self) -> Vec<((Caller, LockKey), HandleNo)> {
        let state = self.state.lock();
        let answered = state.entries.iter().filter(|entry| entry.has_returned);
        answered.filter_map(|entry| Some((entry.close.flush?, entry.close.handle))).collect()
    }

    pub(crate) fn save(&self) -> Vec<SavedClose> {
        let save =
            |entry: &Entry| SavedClose { close: entry.close, has_returned: entry.has_returned };
        self.state.lock().entries.iter().map(save).collect()
    }

    pub(crate) fn load(&self, saved: Vec<SavedClose>, files: &OpenFiles) {
        for SavedClose { close, has_returned } in saved {
            let Some(file) = files.get(close.handle) else { continue };
            let queued = self.push(close, file);
            queued.with(|entry| {
                entry.has_returned = has_returned;
                entry.is_kept = true;
            });
            queued.suspend();
        }
    }
}

impl QueuedClose<'_> {
    fn with<T>(&self, access: impl FnOnce(&mut Entry) -> T) -> T {
        let mut state = self.queue.state.lock();
        access(
            state.entries.iter_mut().find(|entry| entry.ticket == self.ticket).expect("its entry"),
        )
    }

    pub(crate) fn file(&self) -> Arc<FileHandle> {
        self.with(|entry| entry.file.clone())
    }

    pub(crate) fn is_kept(&self) -> bool {
        self.with(|entry| entry.is_kept)
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.with(|entry| entry.has_returned && entry.close.flush.is_some())
    }

    /// Returns whether this close must wait for an earlier one: any that is kept, or a close(2) of
    /// the same inode that has returned.
    pub(crate) fn is_blocked(&self) -> bool {
        let inode = self.with(|entry| entry.file.inode);
        let precedes =
            |entry: &Entry| entry.is_kept || entry.has_returned && entry.file.inode == inode;
        self.queue.any(|entry| entry.ticket < self.ticket && precedes(entry))
    }

    /// Marks this close and all earlier ones as delayed by an outage, so that later closes and
    /// changes wait for them.
    pub(crate) fn keep(&self) {
        let mut state = self.queue.state.lock();
        for entry in state.entries.iter_mut().filter(|entry| entry.ticket <= self.ticket) {
            entry.is_kept = true;
        }
    }

    /// Records that close(2) has returned before its commit, which continues in the background.
    pub(crate) fn detach(&self) {
        self.with(|entry| entry.has_returned = true);
        self.keep();
    }

    /// Leaves the close in the queue without a task, until its request is resumed after a
    /// take-over.
    pub(crate) fn suspend(self) {
        self.with(|entry| entry.has_task = false);
        std::mem::forget(self);
    }
}

impl Drop for QueuedClose<'_> {
    fn drop(&mut self) {
        self.queue.state.lock().entries.retain(|entry| entry.ticket != self.ticket);
        self.queue.advanced.notify_waiters();
    }
}

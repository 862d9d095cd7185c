//! Shares the [queue of closes](znodefs_mount_core::files::close_queue) between the tasks of their
//! requests, wakes those tasks, and saves the queue for a take-over.
//!
//! After an outage, the first kept close also commits the data of the closes that follow it, in a
//! [batch](super::batch).

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use znodefs_mount_core::files::close_queue::{self, FileId, Program, Stage, Ticket};
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::locks::table::LockKey;
use znodefs_wire::SessionId;

use super::{FileHandle, OpenFiles};
use crate::caller::Caller;
use crate::kernel::mutex::{Mutex, order};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Close {
    pub handle: HandleNo,
    /// The arguments of a `FLUSH`; `None` for a `RELEASE`.
    pub flush: Option<(Caller, LockKey)>,
}

/// A close for a batch.
pub(super) struct KeptClose {
    pub ticket: Ticket,
    pub close: Close,
    pub file: Arc<FileHandle>,
}

struct Payload {
    close: Close,
    file: Arc<FileHandle>,
    /// Notified when the close's turn may have come.
    turn: Arc<Notify>,
}

type State = close_queue::CloseQueue<Payload>;

/// A queued close in a take-over.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedClose {
    close: Close,
    has_returned: bool,
}

fn id_of(file: &FileHandle) -> FileId {
    FileId(std::ptr::from_ref(file).addr())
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
        let has_data = file.has_uncommitted();
        let queued = close_queue::Close {
            inode: file.inode,
            handle: close.handle,
            file: id_of(&file),
            program: if close.flush.is_some() { Program::Waits } else { Program::HasReleased },
            payload: Payload { close, file, turn: Arc::default() },
        };
        let ticket = self.state.lock().push(queued, has_data);
        QueuedClose { queue: self, ticket }
    }

    /// Continues a close that was [suspended](QueuedClose::suspend).
    pub(crate) fn resume(&self, close: Close) -> Option<QueuedClose<'_>> {
        let ticket = self.state.lock().resume(close.handle, |queued| queued.close == close)?;
        Some(QueuedClose { queue: self, ticket })
    }

    /// Returns the ticket of a call that arrives now.
    pub(crate) fn ticket(&self) -> Ticket {
        self.state.lock().ticket()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().all().next().is_none()
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        self.state.lock().all().any(|queued| queued.payload.file.has_uncommitted())
    }

    pub(crate) fn has_kept(&self) -> bool {
        self.state.lock().has_kept()
    }

    pub(crate) fn count_of(&self, file: &FileHandle) -> usize {
        self.state.lock().of_file(id_of(file)).count()
    }

    pub(crate) fn has_returned(&self, file: &FileHandle) -> bool {
        self.state.lock().has_returned(id_of(file))
    }

    pub(super) fn is_late(&self, file: &FileHandle, has_reconnected: bool) -> bool {
        self.state.lock().is_late(id_of(file), has_reconnected)
    }

    /// Returns whether the `RELEASE` of a handle is queued, so that no program has it open.
    pub(crate) fn is_released(&self, file: &FileHandle) -> bool {
        self.state.lock().of_file(id_of(file)).any(|queued| queued.program == Program::HasReleased)
    }

    pub(crate) fn blocks_change(&self, ticket: Ticket) -> bool {
        self.state.lock().blocks_change(ticket)
    }

    /// Returns whether a read of an inode must wait for the commit of a close(2) that has returned.
    pub(crate) fn blocks_read(&self, ticket: Ticket, inode: InodeNo) -> bool {
        let state = self.state.lock();
        state.before_read(ticket, inode).any(|queued| queued.payload.file.has_uncommitted())
    }

    /// Returns the queued `FLUSH` requests that already have their reply, with their handles. The
    /// kernel will not send them again after a take-over.
    pub(crate) fn answered_flushes(&self) -> Vec<((Caller, LockKey), HandleNo)> {
        let state = self.state.lock();
        let answered = state.all().filter(|queued| queued.program == Program::HasReturned);
        answered.filter_map(|queued| Some((queued.payload.close.flush?, queued.handle))).collect()
    }

    pub(crate) fn save(&self) -> Vec<SavedClose> {
        let save = |queued: &close_queue::Close<Payload>| SavedClose {
            close: queued.payload.close,
            has_returned: queued.program != Program::Waits,
        };
        self.state.lock().all().map(save).collect()
    }

    pub(crate) fn load(&self, saved: Vec<SavedClose>, files: &OpenFiles) {
        for SavedClose { close, has_returned } in saved {
            let Some(file) = files.get(close.handle) else { continue };
            let queued = self.push(close, file);
            if has_returned {
                queued.detach();
            }
            queued.keep();
            queued.suspend();
        }
    }

    /// Runs a step, and wakes the closes that it returns.
    fn step(&self, step: impl FnOnce(&mut State) -> Vec<Ticket>) {
        let mut state = self.state.lock();
        for ticket in step(&mut state) {
            state.get(ticket).payload.turn.notify_one();
        }
    }
}

impl QueuedClose<'_> {
    pub(crate) fn file(&self) -> Arc<FileHandle> {
        self.queue.state.lock().get(self.ticket).payload.file.clone()
    }

    /// Returns whether this close is kept, and no batch has committed it.
    pub(crate) fn is_overdue(&self) -> bool {
        self.queue.state.lock().stage(self.ticket) == Stage::Kept
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.queue.state.lock().get(self.ticket).program == Program::HasReturned
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.queue.state.lock().is_blocked(self.ticket)
    }

    /// Waits until no earlier close blocks this one. From now until [`QueuedClose::begin_attempt`],
    /// a batch may commit its file.
    pub(crate) async fn wait_for_turn(&self) {
        self.queue.state.lock().begin_waiting(self.ticket);
        let turn = self.queue.state.lock().get(self.ticket).payload.turn.clone();
        while self.is_blocked() {
            turn.notified().await;
        }
    }

    pub(crate) fn begin_attempt(&self) {
        self.queue.state.lock().begin_attempt(self.ticket);
    }

    /// If this close is the first kept one, returns it and the idle closes that follow.
    pub(super) fn next_batch(&self) -> Vec<KeptClose> {
        let state = self.queue.state.lock();
        let kept = |ticket| {
            let Payload { close, file, .. } = &state.get(ticket).payload;
            KeptClose { ticket, close: *close, file: file.clone() }
        };
        state.next_batch(self.ticket).into_iter().map(kept).collect()
    }

    /// Records that a batch has committed these closes, which begin with this one.
    pub(super) fn end_batch(&self, committed: &[KeptClose]) {
        let tickets: Vec<_> = committed.iter().map(|kept| kept.ticket).collect();
        self.queue.step(|state| state.end_batch(&tickets));
    }

    pub(super) fn limit_batch(&self, closes: usize) {
        self.queue.state.lock().limit_batch(closes);
    }

    pub(super) fn pause_batches(&self) {
        self.queue.state.lock().pause_batches(self.ticket);
    }

    pub(crate) fn keep(&self) {
        self.queue.state.lock().keep(self.ticket);
    }

    pub(crate) fn detach(&self) {
        self.queue.state.lock().detach(self.ticket);
    }

    /// Leaves the close in the queue without a task, until its request is resumed after a
    /// take-over.
    pub(crate) fn suspend(self) {
        self.queue.state.lock().suspend(self.ticket);
        std::mem::forget(self);
    }
}

impl Drop for QueuedClose<'_> {
    fn drop(&mut self) {
        self.queue.step(|state| state.remove(self.ticket));
        self.queue.advanced.notify_waiters();
    }
}

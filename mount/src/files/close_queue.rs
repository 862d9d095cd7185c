//! With `-o hard`, queues the closes that must commit data or release a lock after a commit, in the
//! order of their arrival. No I/O: each close runs in the task of its own request.
//!
//! While a server is reachable, closes run concurrently. A close that runs into an outage is
//! *kept*, which means that all later closes and changes wait for it. Its file stays open and its
//! locks stay held until its data is committed.
//!
//! After the outage, the first kept close also commits the data of the closes that follow it, in a
//! [batch](super::batch). Those closes are then *committed*: they no longer delay the closes of
//! other files, and finish concurrently. Thousands of closes may be kept, so each close wakes only
//! those that can run next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::locks::table::LockKey;
use znodefs_wire::SessionId;

use super::{FileHandle, OpenFiles};
use crate::caller::Caller;
use crate::kernel::mutex::{Mutex, order};

/// The maximum number of closes in a batch. A file usually has two: a `FLUSH` and a `RELEASE`.
const BATCH_MAX: Limit = Limit::new(512, 3);
/// The number of closes from which a batch is worth trying.
pub(super) const BATCH_MIN: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Close {
    pub handle: HandleNo,
    /// The arguments of a `FLUSH`; `None` for a `RELEASE`.
    pub flush: Option<(Caller, LockKey)>,
}

/// The position of a request in the order of arrival, relative to the queued closes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// A close for a batch.
pub(super) struct KeptClose {
    pub ticket: Ticket,
    pub close: Close,
    pub file: Arc<FileHandle>,
}

struct Entry {
    close: Close,
    file: Arc<FileHandle>,
    /// Whether close(2) has returned, so that the program assumes the file is written.
    has_returned: bool,
    /// Whether the close will not touch its file before its turn, so that a batch may commit it.
    is_idle: bool,
    /// Notified when the close's turn may have come.
    turn: Arc<Notify>,
}

/// A queued close in a take-over.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedClose {
    close: Close,
    has_returned: bool,
}

/// The tickets of the queued closes, by something that they share.
type Index<K> = BTreeSet<(K, Ticket)>;

fn tickets_of<K: Copy + Ord>(index: &Index<K>, key: K) -> impl Iterator<Item = Ticket> {
    index.range((key, Ticket(0))..=(key, Ticket(u64::MAX))).map(|(_, ticket)| *ticket)
}

fn address(file: &FileHandle) -> usize {
    std::ptr::from_ref(file).addr()
}

#[derive(Default)]
struct State {
    next: Ticket,
    entries: BTreeMap<Ticket, Entry>,
    by_inode: Index<InodeNo>,
    by_file: Index<usize>,
    /// The closes that no task serves during a take-over, until their requests are resumed.
    suspended: Index<HandleNo>,
    /// The closes with earlier tickets are kept.
    kept_below: Ticket,
    /// A batch has committed the closes with earlier tickets.
    committed_below: Ticket,
    /// The size of the next batch, after one has failed.
    batch_limit: Option<usize>,
}

impl State {
    fn of_inode(&self, inode: InodeNo) -> impl Iterator<Item = (Ticket, &Entry)> {
        tickets_of(&self.by_inode, inode).map(|ticket| (ticket, &self.entries[&ticket]))
    }

    fn of_file(&self, file: &FileHandle) -> impl Iterator<Item = &Entry> {
        tickets_of(&self.by_file, address(file)).map(|ticket| &self.entries[&ticket])
    }

    fn has_kept(&self) -> bool {
        self.entries.keys().next().is_some_and(|first| *first < self.kept_below)
    }

    /// Returns the first kept close that no batch has committed. All later closes wait for it.
    fn head(&self) -> Option<Ticket> {
        let (first, _) = self.entries.range(self.committed_below..).next()?;
        (*first < self.kept_below).then_some(*first)
    }

    /// Returns whether the later closes of the same inode wait for a close.
    fn holds_inode(&self, ticket: Ticket, entry: &Entry) -> bool {
        ticket < self.kept_below || entry.has_returned
    }

    fn keep_up_to(&mut self, ticket: Ticket) {
        self.kept_below = self.kept_below.max(Ticket(ticket.0 + 1));
    }

    /// Wakes the closes from a ticket on that do not wait for the head.
    fn wake_from(&self, first: Ticket) {
        let last = self.head().unwrap_or(self.next);
        for (_, entry) in self.entries.range(first..).take_while(|(ticket, _)| **ticket <= last) {
            entry.turn.notify_one();
        }
    }

    fn remove(&mut self, ticket: Ticket) {
        let was_head = self.head() == Some(ticket);
        let Some(Entry { file, .. }) = self.entries.remove(&ticket) else { return };
        self.by_inode.remove(&(file.inode, ticket));
        self.by_file.remove(&(address(&file), ticket));
        if was_head {
            self.wake_from(ticket);
        }
        for (ticket, entry) in self.of_inode(file.inode) {
            entry.turn.notify_one();
            if self.holds_inode(ticket, entry) {
                break;
            }
        }
        if !self.has_kept() {
            self.batch_limit = None;
        }
    }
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
        let has_data = file.has_uncommitted();
        let mut state = self.state.lock();
        let ticket = state.next;
        state.next.0 += 1;
        // The kernel delays further `RELEASE` requests while `max_background` have no reply. So a
        // `RELEASE` that arrives now may be older than the calls that wait for the outage to end,
        // and must precede them.
        if has_returned && has_data && state.has_kept() {
            state.keep_up_to(ticket);
        }
        state.by_inode.insert((file.inode, ticket));
        state.by_file.insert((address(&file), ticket));
        let entry = Entry { close, file, has_returned, is_idle: false, turn: Arc::default() };
        state.entries.insert(ticket, entry);
        QueuedClose { queue: self, ticket }
    }

    /// Continues a close that was [suspended](QueuedClose::suspend).
    pub(crate) fn resume(&self, close: Close) -> Option<QueuedClose<'_>> {
        let mut state = self.state.lock();
        let ticket = tickets_of(&state.suspended, close.handle)
            .find(|ticket| state.entries[ticket].close == close)?;
        state.suspended.remove(&(close.handle, ticket));
        Some(QueuedClose { queue: self, ticket })
    }

    /// Returns the ticket of a call that arrives now.
    pub(crate) fn ticket(&self) -> Ticket {
        self.state.lock().next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        self.state.lock().entries.values().any(|entry| entry.file.has_uncommitted())
    }

    pub(crate) fn has_kept(&self) -> bool {
        self.state.lock().has_kept()
    }

    pub(crate) fn count_of(&self, file: &FileHandle) -> usize {
        self.state.lock().of_file(file).count()
    }

    /// Returns whether a close of a handle is queued for which no program waits any more.
    pub(crate) fn has_returned(&self, file: &FileHandle) -> bool {
        self.state.lock().of_file(file).any(|entry| entry.has_returned)
    }

    /// Returns whether the `RELEASE` of a handle is queued, so that no program has it open.
    pub(crate) fn is_released(&self, file: &FileHandle) -> bool {
        self.state.lock().of_file(file).any(|entry| entry.close.flush.is_none())
    }

    /// Returns whether a change of the tree must wait: for any kept close, or for an earlier
    /// close(2) that has returned before its commit.
    pub(crate) fn blocks_change(&self, ticket: Ticket) -> bool {
        let state = self.state.lock();
        state.has_kept() || state.entries.range(..ticket).any(|(_, entry)| entry.has_returned)
    }

    /// Returns whether a read of an inode must wait for the commit of a close(2) that has returned.
    pub(crate) fn blocks_read(&self, ticket: Ticket, inode: InodeNo) -> bool {
        let state = self.state.lock();
        let mut earlier =
            state.of_inode(inode).take_while(|(other, _)| *other < ticket.max(state.kept_below));
        earlier.any(|(_, entry)| entry.has_returned && entry.file.has_uncommitted())
    }

    /// Returns the queued `FLUSH` requests that already have their reply, with their handles. The
    /// kernel will not send them again after a take-over.
    pub(crate) fn answered_flushes(&self) -> Vec<((Caller, LockKey), HandleNo)> {
        let state = self.state.lock();
        let answered = state.entries.values().filter(|entry| entry.has_returned);
        answered.filter_map(|entry| Some((entry.close.flush?, entry.close.handle))).collect()
    }

    pub(crate) fn save(&self) -> Vec<SavedClose> {
        let save =
            |entry: &Entry| SavedClose { close: entry.close, has_returned: entry.has_returned };
        self.state.lock().entries.values().map(save).collect()
    }

    pub(crate) fn load(&self, saved: Vec<SavedClose>, files: &OpenFiles) {
        for SavedClose { close, has_returned } in saved {
            let Some(file) = files.get(close.handle) else { continue };
            let queued = self.push(close, file);
            queued.with(|entry| entry.has_returned = has_returned);
            queued.keep();
            queued.suspend();
        }
    }
}

impl QueuedClose<'_> {
    fn with<T>(&self, access: impl FnOnce(&mut Entry) -> T) -> T {
        access(self.queue.state.lock().entries.get_mut(&self.ticket).expect("its entry"))
    }

    pub(crate) fn file(&self) -> Arc<FileHandle> {
        self.with(|entry| entry.file.clone())
    }

    /// Returns whether this close is kept, and no batch has committed it.
    pub(crate) fn is_overdue(&self) -> bool {
        let state = self.queue.state.lock();
        (state.committed_below..state.kept_below).contains(&self.ticket)
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.with(|entry| entry.has_returned && entry.close.flush.is_some())
    }

    /// Returns whether this close must wait for an earlier one: the head of the kept ones, or one of
    /// the same inode that is kept or has returned.
    pub(crate) fn is_blocked(&self) -> bool {
        let state = self.queue.state.lock();
        let inode = state.entries[&self.ticket].file.inode;
        let mut earlier = state.of_inode(inode).take_while(|(ticket, _)| *ticket < self.ticket);
        state.head().is_some_and(|head| head < self.ticket)
            || earlier.any(|(ticket, entry)| state.holds_inode(ticket, entry))
    }

    /// Waits until no earlier close blocks this one. From now until [`QueuedClose::begin_attempt`],
    /// a batch may commit its file.
    pub(crate) async fn wait_for_turn(&self) {
        self.with(|entry| entry.is_idle = true);
        let turn = self.with(|entry| entry.turn.clone());
        while self.is_blocked() {
            turn.notified().await;
        }
    }

    pub(crate) fn begin_attempt(&self) {
        self.with(|entry| entry.is_idle = false);
    }

    /// If this close is the head of the kept ones, returns it and the idle closes that follow.
    pub(super) fn next_batch(&self) -> Vec<KeptClose> {
        let state = self.queue.state.lock();
        if state.head() != Some(self.ticket) {
            return Vec::new();
        }
        let kept = state.entries.range(self.ticket..state.kept_below);
        kept.take_while(|(ticket, entry)| **ticket == self.ticket || entry.is_idle)
            .take(state.batch_limit.unwrap_or(usize::MAX).min(BATCH_MAX.get()))
            .map(|(&ticket, Entry { close, file, .. })| KeptClose {
                ticket,
                close: *close,
                file: file.clone(),
            })
            .collect()
    }

    /// Records that a batch has committed these closes, which begin with this one.
    pub(super) fn end_batch(&self, committed: &[KeptClose]) {
        let Some(KeptClose { ticket, .. }) = committed.last() else { return };
        let mut state = self.queue.state.lock();
        state.committed_below = Ticket(ticket.0 + 1);
        state.batch_limit = state.batch_limit.map(|limit| limit.max(2 * committed.len()));
        state.wake_from(self.ticket);
    }

    /// Limits the next batch to this number of closes. The limit grows again with each success.
    pub(super) fn limit_batch(&self, closes: usize) {
        self.queue.state.lock().batch_limit = Some(closes.max(BATCH_MIN));
    }

    /// Marks this close and all earlier ones as delayed by an outage, so that later closes and
    /// changes wait for them.
    pub(crate) fn keep(&self) {
        self.queue.state.lock().keep_up_to(self.ticket);
    }

    /// Records that close(2) has returned before its commit, which continues in the background.
    pub(crate) fn detach(&self) {
        self.with(|entry| entry.has_returned = true);
        self.keep();
    }

    /// Leaves the close in the queue without a task, until its request is resumed after a
    /// take-over.
    pub(crate) fn suspend(self) {
        let handle = self.with(|entry| {
            entry.is_idle = true;
            entry.close.handle
        });
        self.queue.state.lock().suspended.insert((handle, self.ticket));
        std::mem::forget(self);
    }
}

impl Drop for QueuedClose<'_> {
    fn drop(&mut self) {
        self.queue.state.lock().remove(self.ticket);
        self.queue.advanced.notify_waiters();
    }
}

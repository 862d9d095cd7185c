//! The order of the closes that must commit data, or release a lock after a commit, on a `hard` mount.
//! No I/O: each close runs in a task of its own, and a step returns the closes to wake.
//!
//! ```text
//! prompt ──an outage delays it, or a later close──▶ kept ──a batch stores its data──▶ committed
//! ```
//!
//! A close leaves the queue from any [`Stage`], and is never in a later stage than an earlier close.
//! The first kept close is the *head*. Thousands of closes may wait for it, so a step wakes only those
//! that can run next.

use std::collections::{BTreeMap, BTreeSet};

use crate::kernel::{HandleNo, InodeNo};
use crate::limit::Limit;

/// The maximum number of closes in a batch. A file usually has two: a `FLUSH` and a `RELEASE`.
const BATCH_MAX: Limit = Limit::new(512, 3);
/// The number of closes from which a batch is worth trying.
pub const BATCH_MIN: usize = 2;

/// The position of a request in the order of arrival, relative to the queued closes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// Identifies an open file while one of its closes is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId(pub usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The close runs concurrently with others.
    Prompt,
    /// All later closes and changes wait for it. Its file stays open, and its locks stay held.
    Kept,
    /// It no longer delays the closes of other files, and finishes concurrently with them.
    Committed,
}

/// What the program of a close does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// It waits in close(2) for the result of this `FLUSH`.
    Waits,
    /// The `FLUSH` has had its reply, so the program assumes that the file is written.
    HasReturned,
    /// The close is a `RELEASE`, for which no program waits.
    HasReleased,
}

/// What the task of a close does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// It may use the file.
    Attempts,
    /// It will not touch the file before its turn, so a batch may commit the file.
    Idles,
    /// The close has no task during a take-over, until its request is resumed.
    Suspended,
}

/// A queued close. `T` is what the caller keeps with it.
pub struct Close<T> {
    pub inode: InodeNo,
    pub handle: HandleNo,
    pub file: FileId,
    pub program: Program,
    pub payload: T,
}

struct Entry<T> {
    close: Close<T>,
    stage: Stage,
    task: Task,
}

impl<T> Entry<T> {
    /// Returns whether the later closes of the same inode wait for this one.
    fn holds_inode(&self) -> bool {
        self.stage != Stage::Prompt || self.close.program != Program::Waits
    }
}

/// The tickets of the queued closes, by something that they share.
type Index<K> = BTreeSet<(K, Ticket)>;

fn tickets_of<K: Copy + Ord>(index: &Index<K>, key: K) -> impl Iterator<Item = Ticket> {
    index.range((key, Ticket(0))..=(key, Ticket(u64::MAX))).map(|(_, ticket)| *ticket)
}

/// Methods that take the ticket of a close panic unless that close is queued.
pub struct CloseQueue<T> {
    next: Ticket,
    entries: BTreeMap<Ticket, Entry<T>>,
    by_stage: Index<Stage>,
    by_inode: Index<InodeNo>,
    by_file: Index<FileId>,
    suspended: Index<HandleNo>,
    pace: Pace,
}

/// How the batches of one recovery have adapted to their failures.
#[derive(Default)]
struct Pace {
    /// The size of the next batch, after one has failed.
    limit: Option<usize>,
    /// The closes with earlier tickets are committed one by one.
    resumes_at: Ticket,
    /// How many closes the last pause has spanned, unless a batch has succeeded since.
    pause: u64,
}

impl<T> Default for CloseQueue<T> {
    fn default() -> CloseQueue<T> {
        CloseQueue {
            next: Ticket(0),
            entries: BTreeMap::new(),
            by_stage: Index::new(),
            by_inode: Index::new(),
            by_file: Index::new(),
            suspended: Index::new(),
            pace: Pace::default(),
        }
    }
}

impl<T> CloseQueue<T> {
    /// Returns the ticket of a call that arrives now.
    pub fn ticket(&self) -> Ticket {
        self.next
    }

    pub fn get(&self, ticket: Ticket) -> &Close<T> {
        &self.entries[&ticket].close
    }

    pub fn stage(&self, ticket: Ticket) -> Stage {
        self.entries[&ticket].stage
    }

    pub fn all(&self) -> impl Iterator<Item = &Close<T>> {
        self.entries.values().map(|entry| &entry.close)
    }

    pub fn of_file(&self, file: FileId) -> impl Iterator<Item = &Close<T>> {
        tickets_of(&self.by_file, file).map(|ticket| self.get(ticket))
    }

    /// Returns whether a close that an outage has delayed is still queued.
    pub fn has_kept(&self) -> bool {
        self.entries.values().next().is_some_and(|first| first.stage != Stage::Prompt)
    }

    /// Returns whether a close of a file is queued for which no program waits any more.
    pub fn has_returned(&self, file: FileId) -> bool {
        self.of_file(file).any(|close| close.program != Program::Waits)
    }

    /// Returns whether the commit of a file is [late](super::open_file): it has waited for a server,
    /// and its program has gone on. `has_reconnected` tells whether a connection broke after the close.
    pub fn is_late(&self, file: FileId, has_reconnected: bool) -> bool {
        (self.has_kept() || has_reconnected) && self.has_returned(file)
    }

    /// Returns whether a close must wait for an earlier one: the head, or one of the same inode that
    /// is not prompt or has returned.
    pub fn is_blocked(&self, ticket: Ticket) -> bool {
        let of_inode = self.of_inode(self.get(ticket).inode);
        self.head().is_some_and(|head| head < ticket)
            || of_inode.take_while(|(other, _)| *other < ticket).any(|(_, it)| it.holds_inode())
    }

    /// Returns whether a change of the tree must wait: for any kept close, or for an earlier
    /// close(2) that has returned before its commit.
    pub fn blocks_change(&self, arrival: Ticket) -> bool {
        let mut earlier = self.entries.range(..arrival);
        self.has_kept() || earlier.any(|(_, entry)| entry.close.program != Program::Waits)
    }

    /// Returns the closes whose data a read of an inode must see.
    pub fn before_read(&self, arrival: Ticket, inode: InodeNo) -> impl Iterator<Item = &Close<T>> {
        self.of_inode(inode)
            .take_while(move |(ticket, entry)| *ticket < arrival || entry.stage != Stage::Prompt)
            .map(|(_, entry)| &entry.close)
            .filter(|close| close.program != Program::Waits)
    }

    /// Adds a close. `has_data` tells whether its file has uncommitted changes.
    pub fn push(&mut self, close: Close<T>, has_data: bool) -> Ticket {
        let ticket = self.next;
        self.next.0 += 1;
        // The kernel delays further `RELEASE` requests while `max_background` have no reply. So a
        // `RELEASE` that arrives now may be older than the calls that wait for the outage to end,
        // and must precede them.
        let is_kept = close.program == Program::HasReleased && has_data && self.has_kept();
        self.by_stage.insert((Stage::Prompt, ticket));
        self.by_inode.insert((close.inode, ticket));
        self.by_file.insert((close.file, ticket));
        self.entries.insert(ticket, Entry { close, stage: Stage::Prompt, task: Task::Attempts });
        if is_kept {
            self.keep(ticket);
        }
        ticket
    }

    /// Records that an outage delays a close, and so all earlier ones.
    pub fn keep(&mut self, ticket: Ticket) {
        self.advance(Stage::Prompt, Stage::Kept, ticket);
    }

    /// Records that close(2) has returned before its commit, which continues in the background.
    pub fn detach(&mut self, ticket: Ticket) {
        let close = &mut self.entry(ticket).close;
        if close.program == Program::Waits {
            close.program = Program::HasReturned;
        }
        self.keep(ticket);
    }

    pub fn begin_waiting(&mut self, ticket: Ticket) {
        self.entry(ticket).task = Task::Idles;
    }

    pub fn begin_attempt(&mut self, ticket: Ticket) {
        self.entry(ticket).task = Task::Attempts;
    }

    /// Leaves a close without a task, for a take-over.
    pub fn suspend(&mut self, ticket: Ticket) {
        self.entry(ticket).task = Task::Suspended;
        self.suspended.insert((self.get(ticket).handle, ticket));
    }

    /// Continues the first suspended close of a handle that `matches`.
    pub fn resume(&mut self, handle: HandleNo, matches: impl Fn(&T) -> bool) -> Option<Ticket> {
        let ticket =
            tickets_of(&self.suspended, handle).find(|it| matches(&self.get(*it).payload))?;
        self.suspended.remove(&(handle, ticket));
        self.begin_waiting(ticket);
        Some(ticket)
    }

    /// If a close is the head, returns it and the kept closes after it that a batch may commit.
    pub fn next_batch(&self, head: Ticket) -> Vec<Ticket> {
        if self.head() != Some(head) || head < self.pace.resumes_at {
            return Vec::new();
        }
        tickets_of(&self.by_stage, Stage::Kept)
            .take_while(|ticket| *ticket == head || self.entries[ticket].task != Task::Attempts)
            .take(self.pace.limit.unwrap_or(usize::MAX).min(BATCH_MAX.get()))
            .collect()
    }

    /// Records that a batch has committed these closes. Returns the closes to wake.
    pub fn end_batch(&mut self, committed: &[Ticket]) -> Vec<Ticket> {
        let Some((&first, &last)) = committed.first().zip(committed.last()) else {
            return Vec::new();
        };
        self.advance(Stage::Kept, Stage::Committed, last);
        self.pace.limit = self.pace.limit.map(|limit| limit.max(2 * committed.len()));
        if committed.len() > BATCH_MIN {
            self.pace.pause = 0;
        }
        self.up_to_head(first)
    }

    /// Records that no batch could commit the head. If the next files fail too, as when all exceed a
    /// quota, each would pay for a batch in vain. So batches pause, for twice as many closes each time.
    pub fn pause_batches(&mut self, head: Ticket) {
        self.pace.pause = self.pace.pause.saturating_mul(2).max(BATCH_MIN as u64);
        self.pace.resumes_at = Ticket(head.0.saturating_add(self.pace.pause));
    }

    /// Limits the next batch to this number of closes. The limit grows again with each success.
    pub fn limit_batch(&mut self, closes: usize) {
        self.pace.limit = Some(closes.max(BATCH_MIN));
    }

    /// Removes a close that has ended. Returns the closes to wake.
    pub fn remove(&mut self, ticket: Ticket) -> Vec<Ticket> {
        let was_head = self.head() == Some(ticket);
        let Some(Entry { close, stage, .. }) = self.entries.remove(&ticket) else {
            return Vec::new();
        };
        self.by_stage.remove(&(stage, ticket));
        self.by_inode.remove(&(close.inode, ticket));
        self.by_file.remove(&(close.file, ticket));
        if !self.has_kept() {
            self.pace = Pace::default();
        }

        let mut woken = if was_head { self.up_to_head(ticket) } else { Vec::new() };
        for (ticket, entry) in self.of_inode(close.inode) {
            woken.push(ticket);
            if entry.holds_inode() {
                break;
            }
        }
        woken
    }

    fn entry(&mut self, ticket: Ticket) -> &mut Entry<T> {
        self.entries.get_mut(&ticket).expect("a queued close")
    }

    fn of_inode(&self, inode: InodeNo) -> impl Iterator<Item = (Ticket, &Entry<T>)> {
        tickets_of(&self.by_inode, inode).map(|ticket| (ticket, &self.entries[&ticket]))
    }

    fn head(&self) -> Option<Ticket> {
        tickets_of(&self.by_stage, Stage::Kept).next()
    }

    /// Moves the closes of a stage to the next one, up to and including `last`.
    fn advance(&mut self, from: Stage, to: Stage, last: Ticket) {
        let moved = self.by_stage.extract_if((from, Ticket(0))..=(from, last), |_| true);
        for (_, ticket) in moved.collect::<Vec<_>>() {
            self.entry(ticket).stage = to;
            self.by_stage.insert((to, ticket));
        }
    }

    /// Returns the closes from a ticket on that do not wait for the head.
    fn up_to_head(&self, first: Ticket) -> Vec<Ticket> {
        let last = self.head().unwrap_or(self.next);
        let tickets = self.entries.range(first..).map(|(ticket, _)| *ticket);
        tickets.take_while(|ticket| *ticket <= last).collect()
    }
}

#[cfg(test)]
mod tests;

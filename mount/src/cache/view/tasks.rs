//! Schedules the work for remote changes that takes too long for a reply to the kernel. The
//! replayer requests one task at a time.

use std::sync::Arc;

use znodefs::Zxid;

use super::{KernelView, ViewEffect};
use crate::cache::remote_changes::{PendingChange, ReplayBatch};

/// A task of the replayer.
#[derive(Debug)]
pub(crate) enum Task {
    /// Replay these changes.
    Replay(ReplayBatch),
    /// Announce in `@status/state` that the session's state has changed.
    Status,
    /// Compare everything that was reported with the servers.
    Compare,
    /// List the children of this directory.
    Survey(Arc<str>),
    /// Expire names in this directory.
    ExpireNames(u64),
    /// Expire all names of a kernel without epochs.
    DropNames,
}

/// The kinds of tasks that can be started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskCapacity {
    /// Another replay.
    pub replays: bool,
    /// Another listing.
    pub surveys: bool,
}

impl KernelView {
    /// Returns the next task that can be started. `batch_max` limits the number of changes in a
    /// batch.
    pub(crate) fn next_task(&mut self, batch_max: usize, capacity: TaskCapacity) -> Option<Task> {
        if let Some(directory) = self.expiring.next() {
            return Some(Task::ExpireNames(directory));
        }
        if std::mem::take(&mut self.due.names) {
            return Some(Task::DropNames);
        }
        if std::mem::take(&mut self.due.status) {
            return Some(Task::Status);
        }
        if std::mem::take(&mut self.due.comparison) {
            return Some(Task::Compare);
        }
        let batch = capacity.replays.then(|| self.changes.take(batch_max)).flatten();
        if let Some(batch) = batch {
            return Some(Task::Replay(batch));
        }
        // Missed changes have priority.
        let may_survey = capacity.surveys && self.announced.missed().is_none();
        may_survey.then(|| self.announced.next_unsurveyed()).flatten().map(Task::Survey)
    }

    /// Records that changes after a transaction are not reported individually, so that a comparison
    /// is needed.
    pub(crate) fn missed_changes(&mut self, after: Zxid) {
        self.announced.miss(after);
        self.due.comparison = true;
    }

    pub(crate) fn compare_again(&mut self) {
        self.effects.push(ViewEffect::Wake);
        self.due.comparison = true;
    }

    /// Records a difference found by a comparison. Returns false if the queue is full; retry
    /// after the next replay.
    pub(crate) fn note_compared(&mut self, znode: &str, reported_up_to: Zxid) -> bool {
        self.effects.push(ViewEffect::Wake);
        self.announced.found(znode, reported_up_to);
        self.changes.note_compared(znode, reported_up_to)
    }

    /// Schedules another attempt to replay a change.
    pub(crate) fn replay_again(&mut self, znode: &str, remote: PendingChange) {
        if !self.changes.put_back(znode, remote) {
            self.missed_changes(remote.after);
        }
    }

    /// Records that a batch of a directory was replayed.
    pub(crate) fn batch_done(&mut self, directory: &str) {
        self.changes.done(directory);
        self.effects.push(ViewEffect::Wake);
    }
}

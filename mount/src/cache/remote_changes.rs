//! Remote changes that were not replayed yet, merged by znode and queued by directory, so that a
//! blocked request in one directory does not delay others. A state machine without I/O.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use znodefs::{Zxid, path};

use crate::cache::echo::ZnodeChangeKind;

/// The maximum number of znodes to remember. Beyond that, everything is compared with the servers.
pub(crate) const ZNODES_MAX: usize = 1 << 16;

/// The changes of a znode since the last replay. Bursts are merged: only the first and last state
/// matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingChange {
    /// Whether the znode existed before: the first creation or deletion was a deletion.
    pub was_there: bool,
    /// The last creation or deletion.
    pub last: Option<ZnodeChangeKind>,
    /// Whether the data was set after it.
    pub is_changed: bool,
    /// The last zxid, if the server sends it.
    pub zxid: Option<Zxid>,
    /// Whether to report the name although this mount created it, because the program has requested
    /// another name.
    pub is_announced: bool,
    /// If a comparison found the change, the transaction up to which everything was reported. The
    /// difference to the reported state matters then.
    pub compared: Option<Zxid>,
    /// Everything up to this transaction was reported or recorded elsewhere.
    pub after: Zxid,
    /// The number of previous attempts.
    pub attempts: u32,
}

impl PendingChange {
    /// Merges later changes.
    fn merge(&mut self, newer: PendingChange) {
        if let Some(last) = newer.last {
            if self.last.is_none() {
                self.was_there = newer.was_there;
            }
            self.last = Some(last);
            self.is_changed = newer.is_changed;
        } else {
            self.is_changed |= newer.is_changed;
        }
        self.zxid = self.zxid.max(newer.zxid);
        self.is_announced |= newer.is_announced;
        self.compared = self.compared.or(newer.compared);
        self.after = self.after.min(newer.after);
        self.attempts = self.attempts.max(newer.attempts);
    }
}

/// Changes of a directory to replay in this order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReplayBatch {
    /// The directory. Pass it to [`RemoteChanges::done`].
    pub directory: Arc<str>,
    /// The paths of znodes with their changes.
    pub changes: Vec<(Arc<str>, PendingChange)>,
}

#[derive(Debug, Default)]
struct ChangeQueue {
    order: VecDeque<Arc<str>>,
    changes: HashMap<Arc<str>, PendingChange>,
    /// The changes that are being replayed.
    in_progress: HashSet<Arc<str>>,
}

/// All changes to replay.
#[derive(Debug, Default)]
pub(crate) struct RemoteChanges {
    directories: HashMap<Arc<str>, ChangeQueue>,
    /// Directories with changes that are not being replayed.
    ready: VecDeque<Arc<str>>,
    count: usize,
}

fn directory_of(znode: &str) -> &str {
    path::parent(znode).unwrap_or(znode)
}

impl RemoteChanges {
    /// Records a change of a znode after the transaction `after`. Returns false if there is no
    /// space.
    pub(crate) fn note(
        &mut self,
        znode: &str,
        kind: ZnodeChangeKind,
        zxid: Option<Zxid>,
        after: Zxid,
    ) -> bool {
        let (was_there, is_changed) =
            (kind == ZnodeChangeKind::Deleted, kind == ZnodeChangeKind::Changed);
        let (last, nothing) = ((!is_changed).then_some(kind), PendingChange::default());
        self.put(znode, PendingChange { was_there, last, is_changed, zxid, after, ..nothing })
    }

    /// Records that a znode's file type may have changed.
    pub(crate) fn note_shape(&mut self, znode: &str, after: Zxid) -> bool {
        self.put(znode, PendingChange { after, ..PendingChange::default() })
    }

    /// Records that a znode created here must be reported under its actual name.
    pub(crate) fn note_announcement(&mut self, znode: &str, after: Zxid) -> bool {
        self.put(znode, PendingChange { is_announced: true, after, ..PendingChange::default() })
    }

    /// Records a difference found by a comparison. Everything up to `reported_up_to` was reported.
    pub(crate) fn note_compared(&mut self, znode: &str, reported_up_to: Zxid) -> bool {
        let compared = Some(reported_up_to);
        self.put(
            znode,
            PendingChange { compared, after: reported_up_to, ..PendingChange::default() },
        )
    }

    /// Requeues a change that could not be replayed. Changes recorded meanwhile are newer.
    pub(crate) fn put_back(&mut self, znode: &str, remote: PendingChange) -> bool {
        let queue = self.directories.get_mut(directory_of(znode));
        let Some(known) = queue.and_then(|queue| queue.changes.get_mut(znode)) else {
            return self.put(znode, remote);
        };
        let newer = std::mem::replace(known, remote);
        known.merge(newer);
        true
    }

    fn queue(&self, znode: &str) -> Option<&ChangeQueue> {
        self.directories.get(directory_of(znode))
    }

    fn put(&mut self, znode: &str, remote: PendingChange) -> bool {
        let directory = directory_of(znode);
        if !self.directories.contains_key(directory) {
            self.directories.insert(directory.into(), ChangeQueue::default());
        }
        let Some(queue) = self.directories.get_mut(directory) else { return false };
        if let Some(known) = queue.changes.get_mut(znode) {
            known.merge(remote);
            return true;
        }
        if self.count >= ZNODES_MAX {
            return false;
        }
        if queue.order.is_empty() && queue.in_progress.is_empty() {
            self.ready.push_back(directory.into());
        }
        let znode: Arc<str> = znode.into();
        queue.order.push_back(znode.clone());
        queue.changes.insert(znode, remote);
        self.count += 1;
        true
    }

    /// Returns the next changes, at most `length_max` of one directory, which is then locked until
    /// they are done. The deletion of a directory follows the deletions of its entries.
    pub(crate) fn take(&mut self, length_max: usize) -> Option<ReplayBatch> {
        for _ in 0..self.ready.len() {
            let directory = self.ready.pop_front()?;
            let count = self.ready_length(&directory, length_max);
            if count == 0 {
                self.ready.push_back(directory);
                continue;
            }
            let queue = self.directories.get_mut(&directory)?;
            let mut changes = Vec::with_capacity(count);
            for znode in queue.order.drain(..count) {
                let Some(remote) = queue.changes.remove(&znode) else { continue };
                queue.in_progress.insert(znode.clone());
                changes.push((znode, remote));
            }
            self.count -= changes.len();
            return Some(ReplayBatch { directory, changes });
        }
        None
    }

    /// Returns how many changes of a directory precede the first one that must wait.
    fn ready_length(&self, directory: &str, length_max: usize) -> usize {
        let Some(queue) = self.directories.get(directory) else { return 0 };
        let may_be_reported = |znode: &&Arc<str>| {
            let is_gone = queue
                .changes
                .get(*znode)
                .is_some_and(|remote| remote.last == Some(ZnodeChangeKind::Deleted));
            // The queue of the root also contains its children.
            !is_gone || &***znode == directory || !self.directories.contains_key(*znode)
        };
        queue.order.iter().take(length_max).take_while(may_be_reported).count()
    }

    /// Records that the changes of a directory were replayed.
    pub(crate) fn done(&mut self, directory: &str) {
        let Some(queue) = self.directories.get_mut(directory) else { return };
        queue.in_progress.clear();
        if queue.order.is_empty() {
            self.directories.remove(directory);
        } else {
            self.ready.push_back(directory.into());
        }
    }

    /// Returns whether a znode has changes to replay.
    pub(crate) fn is_pending(&self, znode: &str) -> bool {
        self.queue(znode).is_some_and(|queue| {
            queue.changes.contains_key(znode) || queue.in_progress.contains(znode)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(changes: &mut RemoteChanges, znode: &str, kind: ZnodeChangeKind, zxid: i64) {
        assert!(changes.note(znode, kind, Some(Zxid(zxid)), Zxid(zxid - 1)));
    }

    #[test]
    fn a_burst_is_merged_into_its_beginning_and_end() {
        let mut changes = RemoteChanges::default();
        note(&mut changes, "/a", ZnodeChangeKind::Changed, 1);
        note(&mut changes, "/a", ZnodeChangeKind::Deleted, 2);
        note(&mut changes, "/a", ZnodeChangeKind::Created, 3);
        note(&mut changes, "/a", ZnodeChangeKind::Changed, 4);
        let batch = changes.take(10).unwrap();
        let expected = PendingChange {
            was_there: true,
            last: Some(ZnodeChangeKind::Created),
            is_changed: true,
            zxid: Some(Zxid(4)),
            after: Zxid(0),
            ..PendingChange::default()
        };
        assert_eq!(batch.changes, [("/a".into(), expected)]);
        changes.done(&batch.directory);
        assert!(changes.directories.is_empty());
    }

    #[test]
    fn each_directory_has_its_own_queue_in_order() {
        let mut changes = RemoteChanges::default();
        for znode in ["/a/1", "/b/1", "/a/2", "/a/3"] {
            note(&mut changes, znode, ZnodeChangeKind::Created, 1);
        }
        let names = |batch: &ReplayBatch| -> Vec<String> {
            batch.changes.iter().map(|(znode, _)| znode.to_string()).collect()
        };
        let first = changes.take(2).unwrap();
        assert_eq!(names(&first), ["/a/1", "/a/2"]);
        let second = changes.take(2).unwrap();
        assert_eq!(names(&second), ["/b/1"]);
        assert_eq!(changes.take(2), None, "the rest waits for the first of its directory");
        assert!(changes.is_pending("/a/1") && changes.is_pending("/a/3"));
        changes.done(&first.directory);
        assert!(!changes.is_pending("/a/1"));
        assert_eq!(names(&changes.take(2).unwrap()), ["/a/3"]);
    }

    #[test]
    fn a_directory_ends_after_what_was_in_it() {
        let mut changes = RemoteChanges::default();
        note(&mut changes, "/d", ZnodeChangeKind::Created, 1);
        note(&mut changes, "/e", ZnodeChangeKind::Changed, 2);
        note(&mut changes, "/e/f", ZnodeChangeKind::Deleted, 3);
        note(&mut changes, "/e", ZnodeChangeKind::Deleted, 4);
        note(&mut changes, "/g", ZnodeChangeKind::Created, 5);
        let top = changes.take(10).unwrap();
        assert_eq!(top.changes.len(), 1, "the deletion of /e and later changes wait");
        let inside = changes.take(10).unwrap();
        assert_eq!(&*inside.changes[0].0, "/e/f");
        changes.done(&top.directory);
        assert_eq!(changes.take(10), None);
        changes.done(&inside.directory);
        let rest = changes.take(10).unwrap();
        let names: Vec<_> = rest.changes.iter().map(|(znode, _)| &**znode).collect();
        assert_eq!(names, ["/e", "/g"]);
        changes.done(&rest.directory);
        assert!(changes.directories.is_empty());
    }

    #[test]
    fn changes_during_a_replay_are_replayed_later() {
        let mut changes = RemoteChanges::default();
        note(&mut changes, "/a", ZnodeChangeKind::Changed, 1);
        let batch = changes.take(10).unwrap();
        note(&mut changes, "/a", ZnodeChangeKind::Deleted, 2);
        assert_eq!(changes.take(10), None);
        changes.put_back("/a", batch.changes[0].1);
        changes.done(&batch.directory);
        let again = changes.take(10).unwrap();
        assert_eq!(again.changes[0].1.last, Some(ZnodeChangeKind::Deleted));
        assert!(again.changes[0].1.was_there && !again.changes[0].1.is_changed);
    }

    #[test]
    fn memory_is_bounded_and_known_znodes_are_still_merged() {
        let mut changes = RemoteChanges::default();
        for number in 0..ZNODES_MAX {
            note(&mut changes, &format!("/d/{number}"), ZnodeChangeKind::Created, 1);
        }
        assert!(!changes.note("/d/one-more", ZnodeChangeKind::Created, None, Zxid(1)));
        assert!(changes.note("/d/1", ZnodeChangeKind::Changed, None, Zxid(1)));
    }
}

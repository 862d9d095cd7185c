//! Records what each thread has just done. One system call can cause several FUSE requests, and
//! FUSE does not say which of them belong together, so the mount guesses from the thread ID. Each
//! [`Act`] documents the cost of a wrong guess.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_mount_core::cache::Moment;
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::limit::Limit;

use crate::kernel::mutex::Mutex;

/// The maximum number of entries.
const ENTRIES_MAX: Limit = Limit::new(1024, 32);

/// What a thread has done with an inode.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Act {
    /// The thread has looked the inode up as `NAME@eph` or the like, so the commits of its next
    /// open also cause inotify events for `NAME`. The record has no timeout: it lasts until that
    /// open or a lookup of `NAME`. If the thread opens a cached dentry `NAME` instead, watchers get
    /// those events twice, and the write does not make a heartbeat of a file with a TTL.
    FoundBySuffix,
    /// The result of a `LOOKUP` also answers the `GETATTR` of the same stat(2), unless a watch
    /// event came between. A wrong guess costs a request, or gives an ACL that is 5 ms old.
    LookedUp,
    /// The result of an `OPEN` also answers the fstat(2) after it. A wrong guess gives an ACL that
    /// is at most as old as cached attributes.
    Opened,
    /// The thread has created an entry in this directory and will probably create more, so its
    /// `LOOKUP` of a name that no watch event has reported needs no request. A wrong guess costs a
    /// request, or misses a znode that the mount may not read.
    CreatedIn,
    /// Like `CreatedIn`, for lookups in a directory that the thread has just created.
    CreatedDirectory,
    /// The thread's `LOOKUP` was the first to find that a lost lock in this area is gone. Its next
    /// `LOOKUP` may belong to the same system call. A wrong guess keeps a fence until the lock is
    /// released.
    MissedLock,
}

/// The last act of each kind by thread.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Recent(Mutex<Entries>);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Entries {
    #[serde(with = "znodefs_mount_core::state::pairs")]
    by_act: HashMap<(ThreadId, Act), Entry>,
}

/// One act of a thread.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Entry {
    inode: InodeNo,
    time: Duration,
    /// The moment before the request.
    asked: Moment,
}

impl Entry {
    /// Returns the entry's moment if it is for this inode and recent enough for the act.
    fn moment(self, act: Act, inode: InodeNo, now: Duration) -> Option<Moment> {
        // A `GETATTR` of the same stat(2) follows at once, and is answered even with `-o nocache`. The
        // other acts span several calls of a program.
        let age_max = Duration::from_millis(if act == Act::LookedUp { 5 } else { 1000 });
        (self.inode == inode && now.saturating_sub(self.time) < age_max).then_some(self.asked)
    }
}

impl Recent {
    pub(crate) fn load(&self, saved: Recent) {
        *self.0.lock() = saved.0.into_inner();
    }

    pub(crate) fn record(
        &self,
        thread: ThreadId,
        act: Act,
        inode: InodeNo,
        asked: Moment,
        now: Duration,
    ) {
        let entries = &mut self.0.lock().by_act;
        if entries.len() >= ENTRIES_MAX.get() {
            // The mount does not learn when a thread ends. Keep the newest lookups by suffix, which affect
            // inotify events, but free half of the table so that this is rare. The loss of any other entry
            // costs no more than a wrong guess.
            let mut kept: Vec<_> =
                entries.drain().filter(|((_, act), _)| *act == Act::FoundBySuffix).collect();
            kept.sort_by_key(|(_, entry)| Reverse(entry.time));
            entries.extend(kept.into_iter().take(ENTRIES_MAX.get() / 2));
        }
        entries.insert((thread, act), Entry { inode, time: now, asked });
    }

    pub(crate) fn has(&self, thread: ThreadId, act: Act, inode: InodeNo, now: Duration) -> bool {
        self.0
            .lock()
            .by_act
            .get(&(thread, act))
            .and_then(|last| last.moment(act, inode, now))
            .is_some()
    }

    /// Removes the thread's entry, and returns its moment if it is recent and for this inode. One
    /// request uses the entry up, since a second belongs to another system call.
    pub(crate) fn take(
        &self,
        thread: ThreadId,
        act: Act,
        inode: InodeNo,
        now: Duration,
    ) -> Option<Moment> {
        self.0.lock().by_act.remove(&(thread, act))?.moment(act, inode, now)
    }

    /// Removes the thread's entry if it is for this inode, however old, and returns whether it was.
    pub(crate) fn end(&self, thread: ThreadId, act: Act, inode: InodeNo) -> bool {
        let entries = &mut self.0.lock().by_act;
        entries.get(&(thread, act)).is_some_and(|entry| entry.inode == inode)
            && entries.remove(&(thread, act)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use znodefs_mount_core::cache::journal::Journal;

    #[test]
    fn a_lookup_answers_one_getattr_of_the_same_thread_and_inode() {
        let (lookups, asked) = (Recent::default(), Journal::default().now());
        let now = Duration::from_secs(100);
        lookups.record(ThreadId(1), Act::LookedUp, InodeNo(10), asked, now);
        assert_eq!(
            lookups.take(ThreadId(2), Act::LookedUp, InodeNo(10), now),
            None,
            "another thread"
        );
        assert_eq!(lookups.take(ThreadId(1), Act::LookedUp, InodeNo(10), now), Some(asked));
        assert_eq!(
            lookups.take(ThreadId(1), Act::LookedUp, InodeNo(10), now),
            None,
            "the second time"
        );
        lookups.record(ThreadId(1), Act::LookedUp, InodeNo(10), asked, now);
        assert_eq!(
            lookups.take(ThreadId(1), Act::LookedUp, InodeNo(11), now),
            None,
            "another inode"
        );
    }

    #[test]
    fn an_expired_lookup_is_not_reused() {
        let (lookups, asked) = (Recent::default(), Journal::default().now());
        let now = Duration::from_secs(100);
        lookups.record(ThreadId(1), Act::LookedUp, InodeNo(10), asked, now);
        assert_eq!(
            lookups.take(ThreadId(1), Act::LookedUp, InodeNo(10), now + Duration::from_millis(10)),
            None
        );
    }

    #[test]
    fn the_table_is_bounded_and_keeps_lookups_by_suffix() {
        let (lookups, asked) = (Recent::default(), Journal::default().now());
        let now = Duration::from_secs(100);
        lookups.record(ThreadId(1), Act::FoundBySuffix, InodeNo(10), asked, Duration::ZERO);
        for thread in 0..10_000 {
            lookups.record(ThreadId(thread), Act::LookedUp, InodeNo(10), asked, now);
        }
        assert!(lookups.0.lock().by_act.len() <= ENTRIES_MAX.get());
        let ended =
            [11, 10, 10].map(|inode| lookups.end(ThreadId(1), Act::FoundBySuffix, InodeNo(inode)));
        assert_eq!(ended, [false, true, false]);
    }
}

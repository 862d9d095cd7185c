//! The inodes that a repeated system call may change wherever they are by now. No I/O.
//!
//! After `ESTALE` the kernel resolves a path again, but only once. FUSE does not mark that repetition,
//! so the mount assumes it for the next lookups of the thread. They catch up first, and no name of
//! their inodes is cached meanwhile. So even a later call reaches these inodes only by present names,
//! and a wrong assumption only costs time.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

/// How long a thread may pause between two requests of a repetition.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The most inodes of one repetition. No request shows where a stat(2) ends.
const INODES_MAX: usize = 48;

/// By thread.
#[derive(Default)]
pub(crate) struct Repetitions(Mutex<HashMap<u32, Repetition>>);

struct Repetition {
    /// Those of the refused request, and one for each lookup since.
    inodes: Vec<u64>,
    until: Duration,
    /// Whether the call is a change, which waits for a server in any case.
    is_change: bool,
    /// What the last lookup has found.
    last: Option<Option<u64>>,
}

impl Repetitions {
    /// Records that a thread's request about these inodes has got `ESTALE`.
    pub(crate) fn begin(&self, thread: u32, inodes: &[u64], now: Duration) {
        let repetition = Repetition {
            inodes: inodes.into(),
            until: now + PAUSE_MAX,
            is_change: false,
            last: None,
        };
        self.0.lock().insert(thread, repetition);
    }

    /// Records that the refused request was a change.
    pub(crate) fn expect_change(&self, thread: u32) {
        self.0.lock().entry(thread).and_modify(|it| it.is_change = true);
    }

    /// Returns whether the thread's lookups must catch up. In an outage, those of a read use memory.
    pub(crate) fn must_catch_up(&self, thread: u32, is_connected: bool, now: Duration) -> bool {
        self.0.lock().get(&thread).is_some_and(|it| {
            now < it.until && it.inodes.len() < INODES_MAX && (is_connected || it.is_change)
        })
    }

    /// Records a lookup that has caught up, with the inode that it has found.
    pub(crate) fn looked_up(&self, thread: u32, found: Option<u64>, now: Duration) {
        if let Some(Repetition { inodes, until, last, .. }) = self.0.lock().get_mut(&thread) {
            *last = Some(found);
            inodes.push(found.unwrap_or(inodes[0]));
            *until = now + PAUSE_MAX;
        }
    }

    /// Returns whether a thread has reached an inode by a name that it had during the present call,
    /// or by none.
    pub(crate) fn has_reached(&self, thread: u32, inode: u64, now: Duration) -> bool {
        self.0.lock().get(&thread).is_some_and(|it| now < it.until && it.inodes.contains(&inode))
    }

    /// Returns whether an open of an inode belongs to a later call, since the repetition would have
    /// looked it up last.
    pub(crate) fn has_gone_on(&self, thread: u32, inode: u64) -> bool {
        self.0.lock().get(&thread).is_some_and(|it| it.last.is_some_and(|last| last != Some(inode)))
    }

    /// Returns whether the kernel may cache a name of an inode.
    pub(crate) fn allows_caching(&self, inode: u64, now: Duration) -> bool {
        let mut all = self.0.lock();
        all.retain(|_, it| now < it.until);
        all.values().all(|it| !it.inodes.contains(&inode))
    }

    pub(crate) fn end(&self, thread: u32) {
        self.0.lock().remove(&thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    #[test]
    fn only_refused_and_looked_up_inodes_are_reached_and_none_of_them_is_cached() {
        let repetitions = Repetitions::default();
        repetitions.looked_up(1, Some(30), NOW);
        repetitions.begin(1, &[10], NOW);
        repetitions.looked_up(1, Some(20), NOW);
        assert_eq!([10, 20, 30].map(|it| repetitions.has_reached(1, it, NOW)), [true, true, false]);
        assert_eq!(
            [10, 20, 30].map(|it| repetitions.allows_caching(it, NOW)),
            [false, false, true]
        );
        assert_eq!([10, 20].map(|it| repetitions.has_gone_on(1, it)), [true, false]);
        assert!(!repetitions.has_reached(2, 10, NOW), "another thread");
        assert!(!repetitions.has_reached(1, 10, NOW + PAUSE_MAX));
        assert!(repetitions.allows_caching(10, NOW + PAUSE_MAX));
    }

    #[test]
    fn a_thread_that_only_looks_up_names_stops_catching_up() {
        let repetitions = Repetitions::default();
        repetitions.begin(1, &[10], NOW);
        for _ in 1..INODES_MAX {
            assert!(repetitions.must_catch_up(1, true, NOW));
            repetitions.looked_up(1, None, NOW);
        }
        assert!(!repetitions.must_catch_up(1, true, NOW));
    }
}

//! Recent lookups and opens, by thread. If the kernel may not cache attributes, a stat(2) arrives
//! as a lookup followed by a getattr from the same thread, which is answered from the lookup. The
//! same applies to the fstat(2) that most programs call after open(2).

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::view::journal::Moment;

/// The maximum number of threads to remember. Others ask the servers twice.
const THREADS_MAX: usize = 256;

/// The last lookup of each thread.
pub(crate) struct RecentLookups {
    lookups: Mutex<HashMap<u32, Lookup>>,
    age_max: Duration,
}

struct Lookup {
    inode: u64,
    when: Duration,
    asked: Moment,
}

impl RecentLookups {
    /// Creates an empty table whose entries are valid for `age_max`.
    pub(crate) fn new(age_max: Duration) -> RecentLookups {
        RecentLookups { lookups: Mutex::default(), age_max }
    }

    /// Records that a thread got the attributes of an inode, as of this moment.
    pub(crate) fn note(&self, thread: u32, inode: u64, asked: Moment, now: Duration) {
        let mut lookups = self.lookups.lock();
        if lookups.len() >= THREADS_MAX {
            lookups.clear();
        }
        lookups.insert(thread, Lookup { inode, when: now, asked });
    }

    /// Returns whether the thread's entry is for this inode.
    pub(crate) fn has(&self, thread: u32, inode: u64, now: Duration) -> bool {
        self.lookups
            .lock()
            .get(&thread)
            .is_some_and(|last| last.inode == inode && now.saturating_sub(last.when) < self.age_max)
    }

    /// Removes the thread's entry if it is for this inode, and returns its moment.
    pub(crate) fn take(&self, thread: u32, inode: u64, now: Duration) -> Option<Moment> {
        let taken = self.lookups.lock().remove(&thread)?;
        (taken.inode == inode && now.saturating_sub(taken.when) < self.age_max)
            .then_some(taken.asked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::journal::Journal;

    const AGE_MAX: Duration = Duration::from_secs(5);

    #[test]
    fn a_lookup_answers_one_getattr_of_the_same_thread_and_inode() {
        let (lookups, asked) = (RecentLookups::new(AGE_MAX), Journal::default().now());
        let now = Duration::from_secs(100);
        lookups.note(1, 10, asked, now);
        assert_eq!(lookups.take(2, 10, now), None, "another thread");
        assert_eq!(lookups.take(1, 10, now), Some(asked));
        assert_eq!(lookups.take(1, 10, now), None, "the second time");
        lookups.note(1, 10, asked, now);
        assert_eq!(lookups.take(1, 11, now), None, "another inode");
    }

    #[test]
    fn an_old_lookup_answers_nothing() {
        let (lookups, asked) = (RecentLookups::new(AGE_MAX), Journal::default().now());
        let now = Duration::from_secs(100);
        lookups.note(1, 10, asked, now);
        assert_eq!(lookups.take(1, 10, now + 2 * AGE_MAX), None);
    }

    #[test]
    fn the_number_of_remembered_threads_is_limited() {
        let (lookups, asked) = (RecentLookups::new(AGE_MAX), Journal::default().now());
        let now = Duration::from_secs(100);
        for thread in 0..10_000 {
            lookups.note(thread, 10, asked, now);
        }
        assert!(lookups.lookups.lock().len() <= THREADS_MAX);
    }
}

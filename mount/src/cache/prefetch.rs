//! Requests znodes before the kernel asks for them. A program that accesses the entries of a
//! directory one after another (`ls -l`, `find`, `rm -r`, `cp -r`) would otherwise wait for the
//! servers each time. From the second entry on, the next ones are requested too, and more of them
//! with every hit.
//!
//! Each answer is used once, within a second, and only if no change was reported since the request.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use znodefs::client::{Operations, ReplyFuture};
use znodefs::{Acl, Stat, Zxid};

use super::{Cache, Moment};
use crate::failure::Result;
use crate::tree::{PendingReply, Tree, Znode};

/// The number of directories for which accesses are tracked.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(16).unwrap();

/// The maximum number of concurrent requests.
const WINDOW: usize = 256;

/// The maximum number of answers to keep for programs that use another order.
const ASKED_MAX: usize = 16 * WINDOW;

/// The maximum number of entries to remember per directory.
const ENTRIES_MAX: usize = 1 << 16;

/// The maximum age of an answer, since servers do not report changes of ACLs.
const AGE_MAX: Duration = Duration::from_secs(1);

/// An entry that may be accessed.
#[derive(Clone, Debug)]
pub(crate) struct PrefetchEntry {
    pub name: Arc<str>,
    pub path: Arc<str>,
    /// Whether the data set by this transaction is null, if known.
    pub null_data: Option<(Zxid, bool)>,
}

/// A pending request or its answer.
struct Asked {
    answer: ReplyFuture<PendingReply, (Vec<Acl>, Stat)>,
    /// As in [`PrefetchEntry`].
    null_data: Option<(Zxid, bool)>,
    /// When it was requested, in the order of changes and by the clock.
    moment: Moment,
    since: Duration,
}

/// A directory whose entries a program accesses.
#[derive(Default)]
struct PrefetchDirectory {
    /// The entries in the order in which they were listed or accessed.
    entries: Vec<PrefetchEntry>,
    places: HashMap<Arc<str>, usize>,
    /// The index of the next entry to request.
    next: usize,
    asked: HashMap<Arc<str>, Asked>,
    /// The number of answers that should be pending or available.
    window: usize,
    last_look: Option<(Arc<str>, Duration)>,
}

impl PrefetchDirectory {
    fn add(&mut self, entry: PrefetchEntry) {
        if self.entries.len() < ENTRIES_MAX && !self.places.contains_key(&entry.name) {
            self.places.insert(entry.name.clone(), self.entries.len());
            self.entries.push(entry);
        }
    }

    /// Records an access. Returns the answer, if available, and how many more entries to request.
    fn look(&mut self, name: &str, now: Duration) -> (Option<Asked>, usize) {
        let is_recent = |since: Duration| now.saturating_sub(since) < AGE_MAX;
        let last = self.last_look.replace((name.into(), now));
        let follows = last.is_some_and(|(last, since)| *last != *name && is_recent(since));
        let at_hand = self.asked.len();
        self.asked.retain(|_, asked| is_recent(asked.since));
        let found = self.asked.remove(name);
        if !follows {
            self.window = 1;
            return (found, 0);
        }
        // Unused answers have expired: the program is slower, or accesses other entries.
        let is_too_fast = self.asked.len() + 1 < at_hand;
        self.window = if is_too_fast { self.window / 4 } else { self.window * 2 }.clamp(1, WINDOW);
        let more = match found {
            // Refill in batches: each one costs a write and a wakeup on both sides.
            Some(_) if self.asked.len() > self.window / 2 => 0,
            Some(_) => self.window.saturating_sub(self.asked.len()),
            None => {
                // Continue after this entry.
                self.next = self.places.get(name).map_or(self.entries.len(), |place| place + 1);
                self.window.min(ASKED_MAX.saturating_sub(self.asked.len()))
            }
        };
        (found, more)
    }
}

pub(crate) struct Prefetcher {
    tree: Tree,
    cache: Arc<Cache>,
    directories: Mutex<LruCache<u64, PrefetchDirectory>>,
}

impl Prefetcher {
    pub(crate) fn new(tree: Tree, cache: Arc<Cache>) -> Prefetcher {
        Prefetcher { tree, cache, directories: Mutex::new(LruCache::new(DIRECTORIES_MAX)) }
    }

    /// Records that a program was given these entries of a directory.
    pub(crate) fn note_listed(&self, directory: u64, entries: Vec<PrefetchEntry>) {
        if self.cache.lock().is_caching() {
            let mut directories = self.directories.lock();
            let known = directories.get_or_insert_mut(directory, PrefetchDirectory::default);
            entries.into_iter().for_each(|entry| known.add(entry));
        }
    }

    /// Records that a program starts to read a directory.
    pub(crate) fn forget_listed(&self, directory: u64) {
        self.directories.lock().pop(&directory);
    }

    /// Like [`Tree::fetch`] for an entry of a directory. Uses the answer if it was already
    /// requested, and requests the entries that are likely to follow.
    pub(crate) async fn fetch(
        &self,
        (directory, name): (u64, &str),
        path: &str,
        known: Option<&Znode>,
    ) -> Result<Option<Znode>> {
        if let Some(Asked { answer, null_data, moment, .. }) = self.look_ahead(directory, name)
            && let Ok((acl, stat)) = answer.await
            && self.cache.lock().may_keep(moment, path)
        {
            let null_data = null_data.filter(|(mzxid, _)| *mzxid == stat.mzxid);
            let null_data = null_data.map(|(_, is_null)| is_null);
            return self.tree.complete(path, stat, null_data, known, Some(acl)).await;
        }
        self.tree.fetch(path, known).await
    }

    fn look_ahead(&self, directory: u64, name: &str) -> Option<Asked> {
        let moment = Some(self.cache.lock()).filter(|view| view.is_caching())?.moment();
        let since = self.cache.clock.now();
        let mut directories = self.directories.lock();
        let known = directories.get_or_insert_mut(directory, PrefetchDirectory::default);
        let (found, count) = known.look(name, since);
        let PrefetchDirectory { entries, next, asked, .. } = known;
        for PrefetchEntry { name, path, null_data } in entries.iter().skip(*next).take(count) {
            *next += 1;
            asked.entry(name.clone()).or_insert_with(|| {
                let answer = self.tree.get_acl(path);
                Asked { answer, null_data: *null_data, moment, since }
            });
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_prefetched_entries_grows() {
        let (mut directory, start) = (PrefetchDirectory::default(), Duration::from_secs(100));
        let mut look = |name: &str, ms| directory.look(name, start + Duration::from_millis(ms)).1;
        assert_eq!(look("a", 0), 0, "a single lookup");
        assert_eq!([look("b", 1), look("c", 2), look("d", 3)], [2, 4, 8]);
        assert_eq!(look("d", 4), 0, "a program that waits for a change of one file");
        assert_eq!(look("e", 2000), 0, "another program, or another time");
        for round in 0..100 {
            assert!(look(["a", "b"][round % 2], 2001) <= WINDOW);
        }
    }
}

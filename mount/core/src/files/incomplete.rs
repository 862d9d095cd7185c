//! Tracks the files for which this mount has dropped buffered data, until they are written again.
//! Such a file must not be renamed over another: `gen > t && mv t f` would publish partial or empty
//! output. No I/O.
//!
//! A file counts as incomplete even if it still has its old value, since that value may be the
//! partial output of an earlier run.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use serde::{Deserialize, Serialize};
use znodefs_wire::{Stat, Zxid};

const FILES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// After this time, an append ends the gap of a file.
const LOG_GAP_TIME: Duration = Duration::from_secs(60 * 60);

/// The incomplete files by path, since the kernel may forget an inode before the rename.
pub struct IncompleteFiles(LruCache<String, Gap>);

/// The record that a file lacks data.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Gap {
    /// A znode with a later mzxid has been written again.
    as_of: Zxid,
    /// When the data was lost.
    time: Duration,
}

impl Default for IncompleteFiles {
    fn default() -> IncompleteFiles {
        IncompleteFiles(LruCache::sparse(FILES_MAX))
    }
}

impl IncompleteFiles {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the znode at a path lacks data.
    pub fn contains(&self, path: &str, stat: &Stat) -> bool {
        self.0.peek(path).is_some_and(|gap| stat.mzxid <= gap.as_of)
    }

    /// Records a loss. `as_of` is the last transaction that the mount has seen.
    pub fn dropped(&mut self, path: &str, as_of: Zxid, time: Duration) {
        self.0.put(path.into(), Gap { as_of, time });
    }

    /// Records a change that begins a new value, so that the file counts as complete again.
    pub fn rewritten(&mut self, path: &str) {
        self.0.pop(path);
    }

    /// Records an append. It fills no gap, as in `gen > t; echo footer >> t`. But a log is never
    /// written again, and its rotation must not fail for ever: so an append ends an old gap.
    pub fn appended(&mut self, path: &str, now: Duration) {
        if self.0.peek(path).is_some_and(|gap| gap.time + LOG_GAP_TIME <= now) {
            self.0.pop(path);
        }
    }

    /// Records a transaction that has set a znode's data without filling the gap, as `touch` does.
    pub fn kept(&mut self, path: &str, before: &Stat, zxid: Zxid) {
        if let Some(gap) = self.0.peek_mut(path).filter(|gap| before.mzxid <= gap.as_of) {
            gap.as_of = gap.as_of.max(zxid);
        }
    }

    /// Records that a rename has moved a znode, no later than the transaction `zxid`.
    pub fn moved(&mut self, from: &str, before: &Stat, to: &str, zxid: Zxid) {
        if let Some(gap) = self.0.pop(from).filter(|gap| before.mzxid <= gap.as_of) {
            self.dropped(to, zxid, gap.time);
        }
    }

    pub fn save(&self) -> Vec<(String, Gap)> {
        self.0.iter().rev().map(|(path, gap)| (path.clone(), *gap)).collect()
    }

    pub fn load(&mut self, saved: Vec<(String, Gap)>) {
        for (path, gap) in saved {
            self.0.put(path, gap);
        }
    }
}

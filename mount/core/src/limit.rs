//! The size limits of tables, batches and retry loops. Each limit also has a tiny value, which the
//! simulator selects to test what happens at the limit.

use std::time::Duration;

#[derive(Clone, Copy)]
pub struct Limit {
    usual: usize,
    tiny: usize,
}

#[cfg(any(test, feature = "harness"))]
thread_local! {
    /// Whether all limits have their tiny values. Thread-local, since each simulation runs in one
    /// thread.
    pub static ARE_TINY: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

impl Limit {
    pub const fn new(usual: usize, tiny: usize) -> Limit {
        Limit { usual, tiny }
    }

    pub fn get(self) -> usize {
        #[cfg(any(test, feature = "harness"))]
        let is_tiny = ARE_TINY.get();
        #[cfg(not(any(test, feature = "harness")))]
        let is_tiny = false;
        if is_tiny { self.tiny } else { self.usual }
    }
}

/// The cache limits for inodes and replies that no program holds open or watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// `cache_names=`: the maximum number of unused entries in each cache.
    pub names: usize,
    /// `cache_time=`: the time between two sweeps.
    pub time: Duration,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { names: 1 << 17, time: Duration::from_secs(4 * 60) }
    }
}

impl Budget {
    /// Returns the batch size, in entries, for long jobs such as a sweep.
    pub fn slice(self) -> usize {
        (self.names / 128).clamp(2, 1024)
    }
}

//! The clocks of a replica behind a trait, which tests and the simulator replace. The only module
//! that reads the system's clocks.

#[cfg(any(test, feature = "harness"))]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use znodefs_wire::Epoch;

/// A source of time.
pub trait Clock: Send + Sync + 'static {
    /// Returns a monotonic time in milliseconds, for timeouts.
    fn monotonic_ms(&self) -> u64;
    /// Returns the same time in microseconds, for measurements.
    fn monotonic_us(&self) -> u64 {
        self.monotonic_ms() * 1000
    }
    /// Returns the Unix time in milliseconds, for the times of znodes; may jump.
    fn wall_ms(&self) -> i64;
}

/// 2020-01-01 as Unix time in seconds.
const EPOCHS_SINCE: i64 = 1_577_836_800;
/// Maximum epoch derived from a clock, which leaves as many for later elections.
const CLOCK_EPOCH_MAX: i64 = 1 << 30;

/// Returns an epoch derived from the wall clock: the seconds since 2020, at most 2^30. It is higher
/// than any epoch that clients have seen, even if that history was lost.
///
/// An epoch is the upper half of a zxid, a positive 64-bit number, and so must stay below 2^31.
pub(crate) fn epoch_at(wall_ms: i64) -> Epoch {
    Epoch((wall_ms / 1_000 - EPOCHS_SINCE).clamp(0, CLOCK_EPOCH_MAX) as u32)
}

#[derive(Debug)]
pub(crate) struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts at 0.
    #[allow(clippy::disallowed_methods, reason = "the source of time for all others")]
    pub(crate) fn new() -> SystemClock {
        SystemClock { start: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    fn monotonic_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    fn monotonic_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    #[allow(clippy::disallowed_methods, reason = "the source of time for all others")]
    fn wall_ms(&self) -> i64 {
        let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        since_1970.unwrap_or_default().as_millis() as i64
    }
}

/// A clock for tests that only moves on request.
#[derive(Debug)]
#[cfg(any(test, feature = "harness"))]
pub struct ManualClock {
    now_ms: AtomicU64,
}

#[cfg(any(test, feature = "harness"))]
impl ManualClock {
    /// Creates a clock with `now_ms` as both monotonic and wall time.
    pub fn at(now_ms: u64) -> ManualClock {
        ManualClock { now_ms: AtomicU64::new(now_ms) }
    }

    pub fn advance(&self, by: std::time::Duration) {
        self.now_ms.fetch_add(by.as_millis() as u64, Ordering::SeqCst);
    }
}

#[cfg(any(test, feature = "harness"))]
impl Clock for ManualClock {
    fn monotonic_ms(&self) -> u64 {
        self.now_ms.load(Ordering::SeqCst)
    }

    fn wall_ms(&self) -> i64 {
        self.monotonic_ms() as i64
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Zxid;

    use super::*;

    #[test]
    fn clock_epochs_increase_every_second_and_stay_in_range() {
        let now_ms = 1_700_000_000_000;
        assert_eq!(epoch_at(now_ms).0 + 1, epoch_at(now_ms + 1_000).0);
        // Extreme settings of the clock.
        for (wall_ms, epoch) in [(i64::MIN, 0), (0, 0), (i64::MAX, 1 << 30)] {
            assert_eq!(epoch_at(wall_ms), Epoch(epoch));
        }
        assert!(Zxid::new(Epoch(2 * epoch_at(i64::MAX).0 - 1), u32::MAX) > Zxid::ZERO);
    }
}

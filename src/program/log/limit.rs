//! Rate-limits log lines by their place in the source, so that neither a long outage nor a
//! malicious client can fill the disk. No I/O; the time is an argument.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// The number of lines that one place may log per window.
pub(super) const LINES_PER_WINDOW: u32 = 20;

pub(super) const WINDOW: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Limiter<P> {
    windows: HashMap<P, Window>,
    has_suppressed: bool,
}

#[derive(Debug)]
struct Window {
    began: Duration,
    written: u32,
    suppressed: u64,
}

impl<P: Clone + Eq + Hash> Limiter<P> {
    pub(crate) fn new() -> Limiter<P> {
        Limiter { windows: HashMap::new(), has_suppressed: false }
    }

    /// Counts a line and returns whether `place` may log it.
    pub(crate) fn admits(&mut self, place: P, now: Duration) -> bool {
        let fresh = Window { began: now, written: 0, suppressed: 0 };
        let window = self.windows.entry(place).or_insert(fresh);
        if now >= window.began + WINDOW && window.suppressed == 0 {
            *window = Window { began: now, written: 0, suppressed: 0 };
        }
        if window.written == LINES_PER_WINDOW {
            window.suppressed += 1;
            self.has_suppressed = true;
            return false;
        }
        window.written += 1;
        true
    }

    /// Returns whether there are suppressed lines to [report](Self::take_report).
    pub(crate) fn has_suppressed(&self) -> bool {
        self.has_suppressed
    }

    /// Returns the places whose window has ended, with the number of suppressed lines, and resets
    /// them.
    pub(crate) fn take_report(&mut self, now: Duration) -> Vec<(P, u64)> {
        if !self.has_suppressed {
            return Vec::new();
        }
        let mut report = Vec::new();
        self.windows.retain(|place, window| {
            let is_over = now >= window.began + WINDOW;
            if is_over && window.suppressed > 0 {
                report.push((place.clone(), window.suppressed));
            }
            !is_over
        });
        self.has_suppressed = self.windows.values().any(|window| window.suppressed > 0);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_suppressed_and_counted() {
        let mut limiter = Limiter::new();
        let second = Duration::from_secs(1);
        assert!((0..LINES_PER_WINDOW).all(|_| limiter.admits("here", second)));
        assert!(!limiter.has_suppressed());
        assert!((0..1000).all(|_| !limiter.admits("here", second)));
        assert!(limiter.admits("there", second), "each place has its own limit");
        assert!(limiter.has_suppressed() && limiter.take_report(second).is_empty());
        let later = second + WINDOW;
        assert!(!limiter.admits("here", later), "the count is reported first");
        assert_eq!(limiter.take_report(later), [("here", 1001)]);
        assert!(!limiter.has_suppressed() && limiter.admits("here", later));
    }
}

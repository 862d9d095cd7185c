//! Rate-limits log lines by a key, such as their place in the source or their text, so that neither
//! a long outage nor a malicious client can fill the disk. No I/O; the time is an argument.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Maximum number of keys to remember. Above it all are forgotten, which only makes the log longer.
const KEYS_MAX: usize = 1024;

/// Admits a number of lines per key and window, and counts the others.
#[derive(Debug)]
pub struct Limiter<K> {
    lines_max: u32,
    length: Duration,
    windows: HashMap<K, Window>,
    has_suppressed: bool,
}

#[derive(Debug)]
struct Window {
    ends: Duration,
    written: u32,
    suppressed: u64,
}

impl<K: Clone + Eq + Hash> Limiter<K> {
    pub(super) fn new(lines_max: u32, length: Duration) -> Limiter<K> {
        Limiter { lines_max, length, windows: HashMap::new(), has_suppressed: false }
    }

    /// Admits one line per key and minute.
    pub fn once_per_minute() -> Limiter<K> {
        Limiter::new(1, Duration::from_secs(60))
    }

    /// Counts a line. Returns the number of lines suppressed before it, for the caller to report in
    /// the line itself, or `None` to suppress this one too.
    pub fn admit_with_count(&mut self, key: K, now: Duration) -> Option<u64> {
        let ended = self.windows.get_mut(&key).filter(|window| now >= window.ends);
        let suppressed = ended.map_or(0, |window| std::mem::take(&mut window.suppressed));
        self.admits(key, now).then_some(suppressed)
    }

    /// Counts a line and returns whether to log it. A window lasts until its count is reported.
    pub(super) fn admits(&mut self, key: K, now: Duration) -> bool {
        if self.windows.len() >= KEYS_MAX && !self.windows.contains_key(&key) {
            self.windows.clear();
        }
        let fresh = || Window { ends: now + self.length, written: 0, suppressed: 0 };
        let window = self.windows.entry(key).or_insert_with(fresh);
        if now >= window.ends && window.suppressed == 0 {
            *window = fresh();
        }
        if window.written == self.lines_max {
            window.suppressed += 1;
            self.has_suppressed = true;
            return false;
        }
        window.written += 1;
        true
    }

    /// Returns whether there are suppressed lines to [report](Self::take_report).
    pub(super) fn has_suppressed(&self) -> bool {
        self.has_suppressed
    }

    /// Returns the keys whose window has ended, with the number of suppressed lines, and resets
    /// them.
    pub(super) fn take_report(&mut self, now: Duration) -> Vec<(K, u64)> {
        if !self.has_suppressed {
            return Vec::new();
        }
        let mut report = Vec::new();
        self.windows.retain(|key, window| {
            let is_over = now >= window.ends;
            if is_over && window.suppressed > 0 {
                report.push((key.clone(), window.suppressed));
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
        let mut limiter = Limiter::new(20, Duration::from_secs(10));
        let second = Duration::from_secs(1);
        assert!((0..20).all(|_| limiter.admits("here", second)));
        assert!(!limiter.has_suppressed());
        assert!((0..1000).all(|_| !limiter.admits("here", second)));
        assert!(limiter.admits("there", second), "each place has its own limit");
        assert!(limiter.has_suppressed() && limiter.take_report(second).is_empty());
        let later = 11 * second;
        assert!(!limiter.admits("here", later), "the count is reported first");
        assert_eq!(limiter.take_report(later), [("here", 1001)]);
        assert!(!limiter.has_suppressed() && limiter.admits("here", later));
    }

    #[test]
    fn an_admitted_line_can_carry_the_count() {
        let mut limiter = Limiter::once_per_minute();
        let mut admit = |key, second| limiter.admit_with_count(key, Duration::from_secs(second));
        assert_eq!(admit("a", 5), Some(0));
        assert!((6..65).all(|second| admit("a", second).is_none()));
        assert_eq!([admit("b", 64), admit("a", 65), admit("a", 66)], [Some(0), Some(59), None]);
    }

    #[test]
    fn memory_is_bounded() {
        let mut limiter = Limiter::once_per_minute();
        for key in 0..10 * KEYS_MAX {
            assert!(limiter.admits(key, Duration::ZERO) && limiter.windows.len() <= KEYS_MAX);
        }
    }
}

//! Limits repeated log lines: each is written at first, then once per minute with the number of
//! suppressed ones. A misconfigured peer or client may connect many times per second. No I/O; time
//! is an argument.

use std::collections::HashMap;
use std::time::Duration;

/// Minimum time between two equal lines.
pub(crate) const SILENCE: Duration = Duration::from_secs(60);
/// Maximum number of lines to remember. Above it all are forgotten, which only makes the log
/// longer.
const KEPT_MAX: usize = 256;

/// The lines written recently.
#[derive(Debug, Default)]
pub(crate) struct Complaints {
    written: HashMap<String, WrittenLine>,
}

#[derive(Debug)]
struct WrittenLine {
    at: Duration,
    suppressed: u64,
}

impl Complaints {
    /// Returns the number of equal lines suppressed since the last one, or `None` to suppress this
    /// one too.
    pub(crate) fn record(&mut self, complaint: &str, now: Duration) -> Option<u64> {
        if let Some(last) = self.written.get_mut(complaint) {
            if now.saturating_sub(last.at) < SILENCE {
                last.suppressed += 1;
                return None;
            }
            let suppressed = std::mem::take(&mut last.suppressed);
            last.at = now;
            return Some(suppressed);
        }
        if self.written.len() >= KEPT_MAX {
            self.written.clear();
        }
        self.written.insert(complaint.to_string(), WrittenLine { at: now, suppressed: 0 });
        Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_written_once_per_minute() {
        let mut complaints = Complaints::default();
        let at = Duration::from_secs;
        assert_eq!(complaints.record("a", at(5)), Some(0));
        for second in 6..65 {
            assert_eq!(complaints.record("a", at(second)), None);
        }
        assert_eq!(complaints.record("b", at(64)), Some(0));
        assert_eq!(complaints.record("a", at(65)), Some(59));
        assert_eq!(complaints.record("a", at(66)), None);
    }

    #[test]
    fn memory_is_bounded() {
        let mut complaints = Complaints::default();
        for number in 0..10 * KEPT_MAX {
            assert_eq!(complaints.record(&number.to_string(), Duration::ZERO), Some(0));
            assert!(complaints.written.len() <= KEPT_MAX);
        }
    }
}

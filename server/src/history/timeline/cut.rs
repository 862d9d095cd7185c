//! Finds the last transaction at or before a wall-clock time, for `--to TIME`. Timestamps come from
//! the leaders' clocks. If they run backwards after that point, the answer is ambiguous and an
//! error is returned. No I/O.

use znodefs_common::timestamp::format_time;
use znodefs_wire::Zxid;

/// The tolerated clock skew between two leaders.
const SKEW_MS: i64 = 1_000;
/// How far the clock of a leader may be ahead of this machine's.
const AHEAD_MS: i64 = 60_000;

pub(super) struct TimeCutoff {
    time_ms: i64,
    /// The transaction before `next`.
    last: Zxid,
    /// The first transaction whose timestamp is after `time_ms`, with that timestamp.
    next: Option<(Zxid, i64)>,
    /// The first transaction after `next` whose timestamp shows that the clock went backwards.
    contradiction: Option<(Zxid, i64)>,
    /// The last transaction whose timestamp is at or before `time_ms`.
    last_in_time: Zxid,
}

impl TimeCutoff {
    pub(super) fn new(after: Zxid, time_ms: i64) -> TimeCutoff {
        TimeCutoff { time_ms, last: after, next: None, contradiction: None, last_in_time: after }
    }

    /// Takes the next transaction of the log.
    pub(super) fn note(&mut self, zxid: Zxid, time_ms: i64) {
        let is_in_time = time_ms <= self.time_ms;
        if is_in_time {
            self.last_in_time = zxid;
        }
        match self.next {
            None if is_in_time => self.last = zxid,
            None => self.next = Some((zxid, time_ms)),
            Some((_, next_ms)) if is_in_time || time_ms < next_ms.saturating_sub(SKEW_MS) => {
                self.contradiction.get_or_insert((zxid, time_ms));
            }
            Some(_) => {}
        }
    }

    pub(super) fn is_found(&self) -> bool {
        self.next.is_some()
    }

    /// Returns the last transaction at or before the requested time, or a message if wrong clocks
    /// make that ambiguous.
    pub(super) fn last(&self, now_ms: i64) -> Result<Zxid, String> {
        let Some((next, next_ms)) = self.next else { return Ok(self.last) };
        let evidence = match self.contradiction {
            Some((later, time_ms)) => format!("but the later {later} has {}", format_time(time_ms)),
            None if next_ms > now_ms.saturating_add(AHEAD_MS) => "which is in the future".into(),
            None => return Ok(self.last),
        };
        Err(format!(
            "cannot find the tree of {}: a leader's clock was wrong, since transaction {next} has the \
             time {}, {evidence} (choose a zxid with `znoded history`; if that clock was ahead, try \
             --to {})",
            format_time(self.time_ms),
            format_time(next_ms),
            self.last_in_time.max(next)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transaction 1 has the first time, and so on. All times are seconds, and it is 100 now.
    fn last(times: &[i64], time: i64) -> Result<i64, String> {
        let mut cut = TimeCutoff::new(Zxid::ZERO, time * 1000);
        (1..).zip(times).for_each(|(zxid, time)| cut.note(Zxid(zxid), time * 1000));
        cut.last(100_000).map(|zxid| zxid.0)
    }

    #[test]
    fn a_time_is_refused_only_if_a_wrong_clock_may_have_moved_its_place() {
        let ahead = [10, 20, 90, 40, 50, 95];
        assert_eq!([last(&ahead, 15), last(&ahead, 92), last(&ahead, 99)], [Ok(1), Ok(5), Ok(6)]);
        assert!(last(&ahead, 45).unwrap_err().ends_with("--to 0x4)"));
        assert!(last(&ahead, 35).unwrap_err().ends_with("--to 0x3)"));
        assert!(last(&[10, 500], 50).unwrap_err().contains("future"));
        assert!(last(&[10, 50, 5, 60], 20).is_err(), "a clock that was behind");
        assert_eq!(last(&[10, 51, 50, 60], 20), Ok(1), "two leaders");
    }
}

//! Limits how often `-o stale` fetches a large value that keeps changing, such as a log, when no
//! program asks for it. No I/O; time is an input.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The rate limit for refetching one znode, in bytes a second. Values below this length are always
/// fetched.
const RATE: u64 = 16 << 10;

/// The burst allowance: how far the downloads of a znode may run ahead of the rate limit.
const BURST: Duration = Duration::from_secs(48);

#[derive(Default)]
pub(super) struct Downloads {
    /// When the past downloads of each znode would have ended at the rate limit.
    paid_at: BTreeMap<Arc<str>, Duration>,
    /// When to retry each znode whose download the rate limit has postponed.
    postponed: BTreeMap<Arc<str>, Duration>,
}

impl Downloads {
    /// Returns whether a value of about this length may be fetched now, within the rate limit of
    /// the znode `payer`.
    pub(super) fn allow(
        &mut self,
        znode: &Arc<str>,
        payer: &str,
        length: usize,
        now: Duration,
    ) -> bool {
        let cost = Duration::from_secs(length as u64 / RATE);
        if cost.is_zero() {
            return true;
        }
        self.paid_at.retain(|_, paid_at| *paid_at > now);
        let paid_at = self.paid_at.entry(payer.into()).or_insert(now);
        if *paid_at > now + BURST {
            self.postponed.insert(znode.clone(), *paid_at - BURST);
            return false;
        }
        *paid_at += cost;
        true
    }

    /// Removes and returns the znodes whose postponed download is due.
    pub(super) fn take_postponed(&mut self, now: Duration) -> Vec<Arc<str>> {
        self.postponed.extract_if(.., |_, time| *time <= now).map(|(znode, _)| znode).collect()
    }

    pub(super) fn next_time(&self) -> Option<Duration> {
        self.postponed.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_that_keeps_changing_is_fetched_rarely_and_once_more_at_the_end() {
        let (mut downloads, log) = (Downloads::default(), Arc::from("/log"));
        let times = (0..1200).map(|half| Duration::from_millis(500 * half));
        let fetched = times.filter(|now| downloads.allow(&log, "/log", 500_000, *now)).count();
        assert!((20..=23).contains(&fetched), "{fetched} times in ten minutes");
        let time = downloads.next_time().unwrap();
        assert_eq!(downloads.take_postponed(time), [Arc::from("/log")]);
        assert!(downloads.allow(&log, "/log", 500_000, time) && downloads.next_time().is_none());
        assert!((0..1000).all(|_| downloads.allow(&log, "/log", 1000, time)));
    }
}

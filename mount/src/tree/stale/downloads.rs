//! Limits what `-o stale` fetches when no program asks for it: a large value that keeps changing,
//! such as a log, and the files that no program has read. No I/O; time is an input.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// The rate limit of one account, in bytes a second. Values below this length are *small*, and are
/// always fetched if a program has read them.
const RATE: u64 = 16 << 10;

/// The burst allowance: how far the downloads of an account may run ahead of the rate limit.
const BURST: Duration = Duration::from_secs(48);

/// Files that are deleted while they wait would accumulate.
const POSTPONED_MAX: usize = 1 << 16;

/// The accounts, by the znode that pays and whether they are for small values. A new rule in a
/// directory must not wait for the large files beside it.
#[derive(Default)]
pub(super) struct Downloads(BTreeMap<(Arc<str>, bool), Account>);

#[derive(Default)]
struct Account {
    /// When the past downloads would have ended at the rate limit.
    paid_at: Duration,
    /// The downloads that wait, with their turns and costs.
    postponed: BTreeSet<(Duration, Arc<str>, Duration)>,
    /// The paths in `postponed`.
    paths: HashSet<Arc<str>>,
}

impl Account {
    /// Fair queueing: a download's turn is when it would end if all that wait shared the rate. So a
    /// new rule does not wait for a bulk copy, and busy small files starve no larger one.
    fn postpone(&mut self, znode: &Arc<str>, cost: Duration, now: Duration) {
        if self.paths.insert(znode.clone()) {
            self.postponed.insert((now + cost * self.paths.len() as u32, znode.clone(), cost));
        }
        if self.postponed.len() > POSTPONED_MAX
            && let Some((_, last, _)) = self.postponed.pop_last()
        {
            self.paths.remove(&last);
        }
    }
}

impl Downloads {
    /// Returns whether a value of about this length may be fetched now. `payer` is the directory
    /// whose rate limit applies, if no program has read the value.
    pub(super) fn allow(
        &mut self,
        znode: &Arc<str>,
        payer: Option<&str>,
        length: usize,
        now: Duration,
    ) -> bool {
        let is_small = (length as u64) < RATE;
        if length == 0 || is_small && payer.is_none() {
            return true;
        }
        let cost = Duration::from_micros(length as u64 * 1_000_000 / RATE);
        let account = self.0.entry((payer.unwrap_or(znode).into(), is_small)).or_default();
        let is_allowed = account.paid_at <= now + BURST;
        if is_allowed {
            account.paid_at = account.paid_at.max(now) + cost;
        } else {
            account.postpone(znode, cost, now);
        }
        is_allowed
    }

    /// Removes and returns as many postponed downloads as the rate limits allow now.
    pub(super) fn take_postponed(&mut self, now: Duration) -> Vec<Arc<str>> {
        let mut due = Vec::new();
        self.0.retain(|_, account| {
            let mut paid_at = account.paid_at.max(now);
            while paid_at <= now + BURST
                && let Some((_, znode, cost)) = account.postponed.pop_first()
            {
                paid_at += cost;
                account.paths.remove(&znode);
                due.push(znode);
            }
            paid_at > now
        });
        due
    }

    pub(super) fn next_time(&self) -> Option<Duration> {
        let waiting = self.0.values().filter(|account| !account.postponed.is_empty());
        waiting.map(|account| account.paid_at.saturating_sub(BURST)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_that_keeps_changing_is_fetched_rarely_and_once_more_at_the_end() {
        let (mut downloads, log) = (Downloads::default(), Arc::from("/log"));
        let times = (0..1200).map(|half| Duration::from_millis(500 * half));
        let fetched = times.filter(|now| downloads.allow(&log, None, 500_000, *now)).count();
        assert!((20..=23).contains(&fetched), "{fetched} times in ten minutes");
        let time = downloads.next_time().unwrap();
        assert_eq!(downloads.take_postponed(time), [Arc::from("/log")]);
        assert!(downloads.allow(&log, None, 500_000, time) && downloads.next_time().is_none());
        assert!((0..1000).all(|_| downloads.allow(&log, None, 1000, time)));
    }

    #[test]
    fn unread_files_take_turns_and_small_ones_do_not_wait_for_large_ones() {
        let mut downloads = Downloads::default();
        let mut allow = |name: usize, length| {
            downloads.allow(&format!("/d/{name}").into(), Some("/d"), length, Duration::ZERO)
        };
        assert!(allow(1000, 1_000_000) && !allow(1001, 1_000_000));
        assert_eq!((0..200).filter(|name| allow(*name, 8 << 10)).count(), 97);
        assert!(!allow(999, 5));
        let due = downloads.take_postponed(Duration::from_secs(1));
        assert_eq!(due, ["/d/999".into(), "/d/97".into()]);
    }

    #[test]
    fn busy_files_do_not_starve_a_larger_one() {
        let (mut downloads, rule) = (Downloads::default(), Arc::from("/d/rule"));
        let is_fetched = |second: u64| {
            let now = Duration::from_secs(second);
            let mut due = downloads.take_postponed(now);
            due.extend((0..10).map(|busy| format!("/d/{busy}").into()));
            due.extend((second == 30).then(|| Arc::clone(&rule)));
            let length = |znode: &Arc<str>| if *znode == rule { 8_000 } else { 6_000 };
            due.retain(|znode| downloads.allow(znode, Some("/d"), length(znode), now));
            due.contains(&rule)
        };
        assert!((0..60).position(is_fetched).is_some_and(|second| second > 30));
    }
}

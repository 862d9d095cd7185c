//! Limits what `-o stale` fetches when no program asks for it: a large value that keeps changing,
//! such as a log, and the files that no program has read. No I/O; time is an input.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;

/// The rate limit of one account, in bytes a second. Values below this length are *small*, and are
/// always fetched if a program has read them.
const RATE: u64 = 16 << 10;

/// Values up to this length never wait. They cost about as much as the attributes of a new name, which
/// have no limit either.
const FREE_LENGTH: usize = 512;

/// The burst allowance: how far the downloads of an account may run ahead of the rate limit.
const BURST: Duration = Duration::from_secs(48);

/// Files that are deleted while they wait would accumulate.
const POSTPONED_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).unwrap();

/// The accounts, by the znode that pays and whether they are for small values. A new rule in a
/// directory must not wait for the large files beside it.
#[derive(Default)]
pub(super) struct Downloads(BTreeMap<(Arc<str>, bool), Account>);

struct Account {
    /// When the past downloads would have ended at the rate limit.
    paid_at: Duration,
    /// The downloads that wait, oldest first, with their costs.
    postponed: LruCache<Arc<str>, Duration>,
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
        if length <= FREE_LENGTH || is_small && payer.is_none() {
            return true;
        }
        let cost = Duration::from_micros(length as u64 * 1_000_000 / RATE);
        let new = || Account { paid_at: now, postponed: LruCache::sparse(POSTPONED_MAX) };
        let account = self.0.entry((payer.unwrap_or(znode).into(), is_small)).or_insert_with(new);
        let is_allowed = account.paid_at <= now + BURST;
        if is_allowed {
            account.paid_at = account.paid_at.max(now) + cost;
        } else if !account.postponed.contains(znode) {
            account.postponed.put(znode.clone(), cost);
        }
        is_allowed
    }

    /// Removes and returns as many postponed downloads as the rate limits allow now.
    pub(super) fn take_postponed(&mut self, now: Duration) -> Vec<Arc<str>> {
        let mut due = Vec::new();
        self.0.retain(|_, account| {
            let mut paid_at = account.paid_at.max(now);
            while paid_at <= now + BURST
                && let Some((znode, cost)) = account.postponed.pop_lru()
            {
                paid_at += cost;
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
        assert!(allow(999, FREE_LENGTH), "a new rule does not wait for a bulk copy");
        assert_eq!(
            downloads.take_postponed(Duration::from_secs(1)),
            ["/d/97".into(), "/d/98".into()]
        );
    }
}

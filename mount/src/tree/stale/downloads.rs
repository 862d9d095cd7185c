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

fn is_small(length: usize) -> bool {
    (length as u64) < RATE
}

/// The accounts, by the znode that pays and whether they are for small values. A new rule in a
/// directory must not wait for the large files beside it.
#[derive(Default)]
pub(super) struct Downloads(BTreeMap<(Arc<str>, bool), Account>);

struct Account {
    /// When the past downloads would have ended at the rate limit.
    paid_at: Duration,
    /// The downloads that wait, oldest first. No other passes them.
    postponed: LruCache<Arc<str>, ()>,
}

impl Account {
    fn has_credit(&self, now: Duration) -> bool {
        self.paid_at <= now + BURST
    }

    /// Large values pay only for whole seconds.
    fn charge(&mut self, length: usize, now: Duration) {
        let cost = match length as u64 {
            small @ ..RATE => Duration::from_micros(small * 1_000_000 / RATE),
            large => Duration::from_secs(large / RATE),
        };
        self.paid_at = self.paid_at.max(now) + cost;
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
        if length <= FREE_LENGTH || is_small(length) && payer.is_none() {
            return true;
        }
        let new = || Account { paid_at: now, postponed: LruCache::sparse(POSTPONED_MAX) };
        let key = (payer.unwrap_or(znode).into(), is_small(length));
        let account = self.0.entry(key).or_insert_with(new);
        let is_allowed = account.postponed.is_empty() && account.has_credit(now);
        if is_allowed {
            account.charge(length, now);
        } else if !account.postponed.contains(znode) {
            account.postponed.put(znode.clone(), ());
        }
        is_allowed
    }

    /// Allows and returns up to `count` postponed downloads whose turn has come. `missing_length`
    /// returns the length of a value that is still needed; the others cost nothing.
    pub(super) fn take_postponed(
        &mut self,
        count: usize,
        missing_length: impl Fn(&str) -> Option<usize>,
        now: Duration,
    ) -> Vec<Arc<str>> {
        let mut allowed = Vec::new();
        self.0.retain(|(_, is_for_small), account| {
            while allowed.len() < count
                && account.has_credit(now)
                && let Some((znode, ())) = account.postponed.pop_lru()
            {
                // Each new length comes to `allow`, so a value that has grown waits in its new account.
                if let Some(length) = missing_length(&znode)
                    && is_small(length) == *is_for_small
                {
                    account.charge(length, now);
                    allowed.push(znode);
                }
            }
            account.paid_at > now || !account.postponed.is_empty()
        });
        allowed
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
        let mut fetched = 0;
        for now in (0..1200).map(|half| Duration::from_millis(500 * half)) {
            fetched += downloads.take_postponed(8, |_| Some(500_000), now).len();
            fetched += usize::from(downloads.allow(&log, None, 500_000, now));
        }
        assert!((20..=23).contains(&fetched), "{fetched} times in ten minutes");
        let time = downloads.next_time().unwrap();
        assert_eq!(downloads.take_postponed(8, |_| Some(500_000), time), [Arc::from("/log")]);
        assert!(downloads.next_time().is_none());
        assert!((0..1000).all(|_| downloads.allow(&log, None, 1000, time)));
    }

    #[test]
    fn a_value_below_twice_the_rate_is_fetched_every_second() {
        let (mut downloads, status) = (Downloads::default(), Arc::from("/status"));
        let mut times = (0..1000).map(Duration::from_secs);
        assert!(times.all(|now| downloads.allow(&status, None, 32_000, now)));
    }

    /// Returns the downloads after 200 new files of 8 KiB in `/d`, of which the first 97 are allowed.
    fn with_backlog() -> Downloads {
        let mut downloads = Downloads::default();
        let mut allow = |name: usize, length| {
            downloads.allow(&format!("/d/{name}").into(), Some("/d"), length, Duration::ZERO)
        };
        assert!(allow(1000, 1_000_000) && !allow(1001, 1_000_000));
        assert_eq!((0..200).filter(|name| allow(*name, 8 << 10)).count(), 97);
        assert!(allow(999, FREE_LENGTH), "a new rule does not wait for a bulk copy");
        downloads
    }

    #[test]
    fn unread_files_take_turns_and_small_ones_do_not_wait_for_large_ones() {
        let (mut downloads, now) = (with_backlog(), Duration::from_secs(1));
        assert!(!downloads.allow(&"/d/busy".into(), Some("/d"), 8 << 10, now));
        let allowed = downloads.take_postponed(8, |_| Some(8 << 10), now);
        assert_eq!(allowed, ["/d/97".into(), "/d/98".into()]);
    }

    #[test]
    fn files_that_were_deleted_while_they_waited_delay_no_other() {
        let missing_length = |znode: &str| (znode == "/d/199").then_some(8 << 10);
        let allowed = with_backlog().take_postponed(8, missing_length, Duration::from_secs(1));
        assert_eq!(allowed, ["/d/199".into()]);
    }

    #[test]
    fn small_files_do_not_pay_for_one_that_has_grown_while_it_waited() {
        let missing_length = |znode: &str| Some(if znode == "/d/97" { 900_000 } else { 8 << 10 });
        let allowed = with_backlog().take_postponed(8, missing_length, Duration::from_secs(1));
        assert_eq!(allowed, ["/d/98".into(), "/d/99".into()]);
    }

    #[test]
    fn what_exceeds_the_count_keeps_its_turn() {
        let (mut downloads, now) = (with_backlog(), Duration::from_secs(1000));
        assert_eq!(downloads.take_postponed(1, |_| Some(8 << 10), now), ["/d/97".into()]);
        assert_eq!(downloads.take_postponed(1, |_| Some(8 << 10), now), ["/d/98".into()]);
    }
}

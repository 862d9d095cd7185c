//! Tracks when the entries of a directory change, in order to provide its `mtime`. ZooKeeper counts
//! these changes, but records no time for them.
//!
//! A change gets the time at which its watch event arrives. A change that the mount did not see
//! gets the latest time at which it can have happened: the start of the mount, or the first time
//! that a server was seen to have applied its zxid. Times therefore never decrease, and a program
//! that removes old directories never removes one that has changed recently.
//!
//! Many directories get the same assumed time, and `ls -t` would sort them by chance. So each gets a
//! time that is up to [`SPREAD`] earlier, the more the older the directory is.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;
use znodefs_wire::{Stat, Zxid};

use crate::limit::Limit;
use crate::metadata::Dated;

const DIRECTORIES_MAX: Limit = Limit::new(1 << 16, 2);

/// The minimum time between two samples of the zxid that the server has applied.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of zxid samples at which the older ones are thinned out.
const SAMPLES_MAX: usize = 1024;

const SPREAD: Duration = Duration::from_millis(5);

/// By how much the two clocks must have moved against each other to count as a step of the wall clock.
const STEP_MIN: Duration = Duration::from_secs(1);

/// The last changes of directories. Durations are times of the monotonic clock.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct DirectoryTimes {
    /// Each directory's last change and LRU counter, by the hash of its path. Entries outlive a
    /// tree walk, so allocating a path for each would fragment the heap.
    directories: HashMap<u64, (LastChange, u64)>,
    uses: u64,
    /// Changes before this time may be missing in `directories`.
    complete_since: Duration,
    /// Transactions, each with a time at which it had been applied, in ascending order.
    samples: Vec<(Zxid, Duration)>,
    /// The last transaction that a server is known to have applied.
    #[serde(skip)]
    newest: Zxid,
    /// The time since 1970 at which the monotonic clock was zero. The two clocks are not read at the
    /// same instant, so a new difference for each directory would disturb their order.
    #[serde(default, skip_serializing_if = "crate::state::is_for_last_release")]
    origin: Duration,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct LastChange {
    at: Duration,
    /// Whether a watch event has set `at` since `pzxid` and `mtime` were last computed.
    is_pending: bool,
    /// The transaction of the last event, if the server has sent it.
    reported: Option<Zxid>,
    pzxid: Option<Zxid>,
    mtime: i64,
    /// The nanoseconds by which `mtime` was rounded up. Only an assumed time has any.
    #[serde(default, skip_serializing_if = "crate::state::is_for_last_release")]
    rounding: u32,
}

impl LastChange {
    /// Sets the time since 1970, unless that would move it back.
    fn advance_to(&mut self, time: Duration) {
        let mtime = time.as_nanos().div_ceil(1_000_000) as i64;
        let rounding = (1_000_000 - time.subsec_nanos() % 1_000_000) % 1_000_000;
        if mtime > self.mtime || mtime == self.mtime && rounding < self.rounding {
            (self.mtime, self.rounding) = (mtime, rounding);
        }
    }
}

/// Returns how long before its assumed time a directory of this age is dated. The scale is
/// logarithmic, and tells ages apart that differ by one part in 180,000, up to 30 years.
fn head_start(age: Duration) -> Duration {
    let nanoseconds = 180_000.0 * (age.as_secs_f64() * 1000.0).ln_1p();
    Duration::from_nanos(nanoseconds as u64).min(SPREAD)
}

/// Returns the key of a directory. Keys cross a take-over, so the function is a specified one.
fn hash(path: &str) -> u64 {
    xxh3_64(path.as_bytes())
}

impl DirectoryTimes {
    pub(crate) fn new() -> DirectoryTimes {
        DirectoryTimes {
            directories: HashMap::new(),
            uses: 0,
            complete_since: Duration::ZERO,
            samples: Vec::new(),
            newest: Zxid::ZERO,
            origin: Duration::ZERO,
        }
    }

    /// Records that an entry of a directory was created or deleted.
    pub(crate) fn entries_changed(&mut self, directory: &str, zxid: Option<Zxid>, now: Duration) {
        let last = self.last_change(directory, now);
        last.at = now;
        last.is_pending = true;
        last.reported = zxid;
    }

    /// Records that a server has applied a transaction.
    pub(crate) fn applied(&mut self, zxid: Zxid, now: Duration) {
        self.newest = self.newest.max(zxid);
        if self.samples.last().is_none_or(|(last, at)| *last < zxid && *at + SAMPLE_INTERVAL <= now)
        {
            self.sample(zxid, now);
        }
    }

    fn sample(&mut self, zxid: Zxid, now: Duration) {
        if self.samples.len() >= SAMPLES_MAX {
            self.thin_out_samples(now);
        }
        self.samples.push((zxid, now));
    }

    /// Removes samples, more of the old than of the recent ones. Afterwards the estimated time of a
    /// zxid is late by at most a sixteenth of its age.
    fn thin_out_samples(&mut self, now: Duration) {
        let mut next_kept = now;
        for index in (1..self.samples.len()).rev() {
            let (_, previous) = self.samples[index - 1];
            if next_kept - previous < (now - next_kept) / 16 {
                self.samples.remove(index);
            } else {
                (_, next_kept) = self.samples[index];
            }
        }
    }

    /// Returns the earliest time at which a transaction is known to have been applied.
    fn applied_by(&self, zxid: Zxid) -> Option<Duration> {
        let first = self.samples.partition_point(|(sampled, _)| *sampled < zxid);
        self.samples.get(first).map(|(_, at)| *at)
    }

    /// Records that events may have been lost until now.
    pub(crate) fn missed(&mut self, now: Duration) {
        self.complete_since = now;
    }

    /// Returns a directory's stat with an `mtime` from which
    /// [`natural_time`](crate::metadata::natural_time) computes the time of its last change.
    /// `wall` is the time since 1970 at `now`.
    pub(crate) fn date(
        &mut self,
        directory: &str,
        stat: Stat,
        now: Duration,
        wall: Duration,
    ) -> Dated {
        if stat.cversion == 0 {
            return Dated::from(&stat);
        }
        let mut last = *self.last_change(directory, now);
        // Compute the mtime only once for each pzxid, so that it does not drift between calls.
        if last.pzxid < Some(stat.pzxid) {
            self.update(&mut last, &stat, now, wall);
            *self.last_change(directory, now) = last;
        }
        if last.mtime <= stat.mtime {
            return Dated::from(&stat);
        }
        let rounding = Duration::from_nanos(last.rounding.into());
        Dated { stat: Stat { mtime: last.mtime, ..stat }, rounding }
    }

    /// Dates a change of a directory that has no time yet.
    fn update(&mut self, last: &mut LastChange, stat: &Stat, now: Duration, wall: Duration) {
        let event = std::mem::take(&mut last.is_pending).then_some(last.at);
        // Only servers that report every change send events without a zxid.
        let is_unreported = event.is_none() || last.reported.is_some_and(|zxid| zxid < stat.pzxid);
        if is_unreported && self.applied_by(stat.pzxid).is_none() && stat.pzxid <= self.newest {
            // Otherwise the directories that have just changed would sort in the order of their calls.
            self.sample(self.newest, now);
        }

        let applied_by = self.applied_by(stat.pzxid);
        let latest =
            if event.is_none() && last.pzxid.is_some() { now } else { self.complete_since };
        last.at = last.at.max(latest.min(applied_by.unwrap_or(latest)));
        if is_unreported {
            // The time to assume for a zxid that is newer than all samples.
            let unsampled = if self.samples.is_empty() { Duration::ZERO } else { now };
            last.at = last.at.max(applied_by.unwrap_or(unsampled));
        }
        last.pzxid = Some(stat.pzxid);

        // `natural_time` adds a microsecond for each change of the entries, so subtract them here.
        let counted = Duration::from_micros((stat.cversion as u32).into());
        if event == Some(last.at) {
            let time = wall.saturating_sub(now.saturating_sub(last.at) + counted);
            return last.advance_to(Duration::from_millis(time.as_millis() as u64));
        }
        if self.origin.abs_diff(wall.saturating_sub(now)) >= STEP_MIN {
            self.origin = wall.saturating_sub(now);
        }
        let assumed = (self.origin + last.at).min(wall);
        let created = Duration::from_millis(stat.ctime.try_into().unwrap_or(0));
        last.advance_to(
            assumed.saturating_sub(head_start(assumed.saturating_sub(created)) + counted),
        );
    }

    fn last_change(&mut self, directory: &str, now: Duration) -> &mut LastChange {
        let key = hash(directory);
        if self.directories.len() >= DIRECTORIES_MAX.get() && !self.directories.contains_key(&key) {
            self.evict(now);
        }
        self.touch(key)
    }

    fn touch(&mut self, key: u64) -> &mut LastChange {
        self.uses += 1;
        let (last, used) = self.directories.entry(key).or_default();
        *used = self.uses;
        last
    }

    /// Drops the eighth of the directories that was used least recently.
    fn evict(&mut self, now: Duration) {
        let mut uses: Vec<_> = self.directories.values().map(|(_, used)| *used).collect();
        let (_, &mut newest, _) = uses.select_nth_unstable(self.directories.len() / 8);
        for (_, (dropped, _)) in self.directories.extract_if(|_, (_, used)| *used <= newest) {
            // Add a millisecond, so that rounding cannot move an evicted directory's `mtime` back.
            self.complete_since = self.complete_since.max(dropped.at + Duration::from_millis(1));
            // From now on, a sample dates the directory. That must not come before its event.
            if let Some(pzxid) = dropped.pzxid.filter(|_| dropped.rounding == 0) {
                let earliest = (dropped.at + SPREAD).min(now);
                let first = self.samples.partition_point(|(sampled, _)| *sampled < pzxid);
                for (_, at) in self.samples[first..].iter_mut().take_while(|(_, at)| *at < earliest)
                {
                    *at = earliest;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::natural_time;

    /// Returns the time of `/d` after some changes, in seconds since the start of the mount.
    fn time(times: &mut DirectoryTimes, changes: i32, now: u64) -> i64 {
        let stat = Stat { cversion: changes, pzxid: Zxid(changes.into()), ..Stat::default() };
        let (now, wall) = (Duration::from_secs(now), Duration::from_secs(1000 + now));
        (times.date("/d", stat, now, wall).stat.mtime + 500) / 1000 - 1000
    }

    #[test]
    fn a_change_has_the_time_of_its_event() {
        let mut times = DirectoryTimes::new();
        times.entries_changed("/d", None, Duration::from_secs(5));
        assert_eq!(time(&mut times, 1, 60), 5);
        times.missed(Duration::from_secs(70));
        assert_eq!(time(&mut times, 1, 80), 5, "unchanged during the outage");
    }

    #[test]
    fn a_change_without_an_event_has_the_latest_possible_time() {
        let mut times = DirectoryTimes::new();
        assert_eq!(time(&mut times, 1, 10), 0);
        assert_eq!(time(&mut times, 2, 20), 20);
        times.entries_changed("/d", None, Duration::from_secs(30));
        times.missed(Duration::from_secs(40));
        assert_eq!(time(&mut times, 4, 50), 40);
    }

    #[test]
    fn a_change_that_a_filter_has_dropped_has_the_time_of_the_next_sample() {
        const MONTH: i32 = 30 * 24 * 3600;
        for changed in [1, 1000, MONTH / 2, MONTH - 100] {
            let mut times = DirectoryTimes::new();
            for second in (1..=MONTH).step_by(30) {
                times.applied(Zxid(second.into()), Duration::from_secs(second as u64));
            }
            assert!(times.samples.len() <= SAMPLES_MAX);
            let found = time(&mut times, changed, MONTH as u64) as i32;
            let latest = changed + 30 + (MONTH - changed) / 16;
            assert!((changed..=latest).contains(&found), "{changed}: {found}");
        }
    }

    #[test]
    fn an_outage_does_not_make_an_old_directory_young() {
        let mut times = DirectoryTimes::new();
        times.applied(Zxid(7), Duration::from_secs(1));
        times.missed(Duration::from_secs(500));
        times.applied(Zxid(9), Duration::from_secs(501));
        assert_eq!(time(&mut times, 3, 600), 1);
        assert_eq!(time(&mut times, 8, 700), 501, "changed during the outage");
    }

    const START: Duration = Duration::from_secs(1_800_000_000);

    /// Returns the time since 1970 of a directory that was created `age` before the mount's start.
    fn shown(times: &mut DirectoryTimes, age_ms: i64, changes: i32, now: Duration) -> Duration {
        let ctime = START.as_millis() as i64 - age_ms;
        let stat =
            Stat { ctime, mtime: ctime, cversion: changes, pzxid: Zxid(5), ..Stat::default() };
        // The wall clock is read a little later than the other.
        let wall = START + now + Duration::from_micros(changes as u64 % 7);
        let dated = times.date(&format!("/{age_ms}"), stat, now, wall);
        natural_time(dated, true).duration_since(std::time::UNIX_EPOCH).unwrap()
    }

    #[test]
    fn directories_with_the_same_assumed_time_sort_by_their_creation() {
        const DAY: i64 = 24 * 3600 * 1000;
        let ages = [3650 * DAY, 30 * DAY + 60_000, 30 * DAY, DAY + 1000, DAY, 1001, 1000, 10];
        // The change is older than the first sample, or newer than the last one.
        for sampled in [Zxid(9), Zxid(1)] {
            let mut times = DirectoryTimes::new();
            times.applied(sampled, Duration::ZERO);
            times.applied(Zxid(9), Duration::from_millis(1));
            let mut all = Vec::new();
            for (index, age) in (1..).zip(ages.into_iter().rev()) {
                let now = Duration::from_millis(index);
                all.push(shown(&mut times, age, [1, 2000, 37][index as usize % 3], now));
                assert!(all[all.len() - 1] <= START + now);
            }
            assert!(all.is_sorted_by(|newer, older| newer > older), "{all:?}");
            assert!(all[0] - all[all.len() - 1] <= SPREAD);
        }
    }

    #[test]
    fn a_sample_right_after_an_event_does_not_move_an_evicted_time_back() {
        let (mut times, second) = (DirectoryTimes::new(), Duration::from_secs(1));
        times.entries_changed("/1000000", Some(Zxid(5)), second);
        times.applied(Zxid(5), second);
        let before = shown(&mut times, 1_000_000, 7, second);
        for other in 0..=DIRECTORIES_MAX.get() {
            times.entries_changed(&format!("/d{other}"), None, 2 * second);
        }
        assert!((before..before + 2 * SPREAD).contains(&shown(
            &mut times,
            1_000_000,
            7,
            3 * second
        )));
    }

    #[test]
    fn the_time_of_an_evicted_directory_does_not_go_back() {
        let mut times = DirectoryTimes::new();
        times.entries_changed("/d", None, Duration::from_secs(5));
        for other in 0..=DIRECTORIES_MAX.get() {
            times.entries_changed(&format!("/{other}"), None, Duration::from_secs(6));
        }
        assert!((5..=6).contains(&time(&mut times, 1, 60)));
    }
}

//! Delays the leader's proposals to enlarge group commits on a slow disk, like PostgreSQL's
//! `commit_delay`. No I/O.
//!
//! Clients that wait for each reply fall into two alternating groups: one is being synced while the
//! other queues, so each write takes two `fdatasync`s. To merge the groups, the leader proposes
//! nothing during a sync, and then waits briefly for the next writes of the clients that it has
//! just answered. A delay in each member's log would form different groups on each. Other workloads
//! gain nothing, so the delay is suspended if those writes do not arrive.

use std::ops::RangeInclusive;

use znodefs_wire::Zxid;

/// The durations of `fdatasync`, in microseconds, at which the delay is used. A faster sync ends
/// before a client could send its next write, and a slower one is a fault.
const SYNC_US: RangeInclusive<u64> = 1_500..=200_000;

/// The numbers of concurrent writes at which the delay is used. Two may come from a single program.
/// With many, the CPU work has to overlap with the sync.
const WRITES: RangeInclusive<usize> = 3..=64;

/// The delay starts after this many consecutive syncs within [`SYNC_US`] and [`WRITES`].
const STEADY_SYNCS: u32 = 4;

/// Score: +2 if a delay times out, -1 if the expected writes arrive. At this score, the delay is
/// suspended.
const MISSES_MAX: u32 = 8;

/// The number of syncs for which the delay is suspended after [`MISSES_MAX`].
const PAUSE_SYNCS: u32 = 128;

/// The progress of the current group commit. Times are in microseconds.
#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// A group that ends with `last` is being synced. `later` transactions were proposed after it.
    Syncing { last: Zxid, txns: usize, later: usize, since: u64 },
    /// The next group is delayed until it has `txns` transactions, or the time is `until`.
    Waiting { txns: usize, until: u64 },
}

#[derive(Debug, Default)]
pub(super) struct GroupCommitDelay {
    stage: Stage,
    /// The time that the last group took.
    sync_us: u64,
    /// The number of consecutive syncs within [`SYNC_US`] and [`WRITES`].
    steady: u32,
    misses: u32,
    /// The number of syncs for which the delay remains suspended.
    pause: u32,
}

impl GroupCommitDelay {
    /// Records the proposal of `txns` transactions up to `last`.
    pub(super) fn proposed(&mut self, now_us: u64, last: Zxid, txns: usize) {
        match &mut self.stage {
            Stage::Syncing { later, .. } => *later += txns,
            stage => *stage = Stage::Syncing { last, txns, later: 0, since: now_us },
        }
    }

    /// Returns whether to delay the proposal of the `prepared` transactions, at most until
    /// [`Self::due_us`]. `synced` is the last zxid on the leader's disk, or on those of a quorum.
    pub(super) fn holds(&mut self, now_us: u64, synced: Zxid, prepared: usize) -> bool {
        if let Stage::Syncing { last, txns, later, since } = self.stage
            && last <= synced
        {
            self.sync_us = now_us.saturating_sub(since);
            let suits =
                SYNC_US.contains(&self.sync_us) && WRITES.contains(&(txns + later + prepared));
            self.steady = if suits { self.steady.saturating_add(1) } else { 0 };
            self.pause = self.pause.saturating_sub(1);
            self.stage = if self.is_active() {
                Stage::Waiting { txns: txns + prepared, until: now_us + self.sync_us * 3 / 4 }
            } else {
                Stage::Idle
            };
        }
        if let Stage::Waiting { txns, until } = self.stage
            && (prepared >= txns || until <= now_us)
        {
            self.stage = Stage::Idle;
            self.misses =
                if prepared >= txns { self.misses.saturating_sub(1) } else { self.misses + 2 };
            if self.misses >= MISSES_MAX {
                (self.misses, self.pause) = (0, PAUSE_SYNCS);
            }
        }
        now_us < self.due_us() && prepared <= *WRITES.end()
    }

    /// Returns the time at which the current delay ends; 0 if there is none.
    pub(super) fn due_us(&self) -> u64 {
        match self.stage {
            Stage::Syncing { since, .. } if self.is_active() => since + 2 * self.sync_us,
            Stage::Waiting { until, .. } => until,
            Stage::Syncing { .. } | Stage::Idle => 0,
        }
    }

    fn is_active(&self) -> bool {
        self.steady >= STEADY_SYNCS && self.pause == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: u64 = 5_000;

    /// Returns the mean time of a write in syncs. `next` takes the times of a write and of its
    /// reply, and returns that of the writer's next write.
    fn syncs_per_write(writers: u64, next: fn(u64, u64) -> u64) -> f64 {
        let mut coming = Vec::from_iter((0..writers).map(|writer| writer * 1_200));
        let (mut group_commit, mut sent, mut syncing) =
            (GroupCommitDelay::default(), Vec::<u64>::new(), None::<(usize, u64)>);
        let (mut proposed, mut synced, mut waited) = (0, 0, 0);
        for now in (0..1_000 * SYNC).step_by(100) {
            if let Some((last, _)) = syncing.take_if(|(_, end)| *end <= now) {
                for at in &sent[synced..last] {
                    waited += now - at;
                    coming.push(next(*at, now));
                }
                synced = last;
            }
            sent.extend(coming.extract_if(.., |at| *at <= now));
            let prepared = sent.len() - proposed;
            if !group_commit.holds(now, Zxid(synced as i64), prepared) && prepared > 0 {
                proposed = sent.len();
                group_commit.proposed(now, Zxid(proposed as i64), prepared);
            }
            syncing = syncing.or((proposed > synced).then_some((proposed, now + SYNC)));
        }
        waited as f64 / (synced as u64 * SYNC) as f64
    }

    #[test]
    fn eight_writers_share_a_sync_and_a_lone_one_never_waits() {
        let soon = |sent, answered| answered + 500 + sent % 1_100;
        assert!(syncs_per_write(8, soon) < 1.2);
        assert!(syncs_per_write(1, soon) <= 1.0);
    }

    #[test]
    fn writes_at_a_fixed_rate_take_one_and_a_half_syncs_as_without_the_delay() {
        assert!(syncs_per_write(40, |sent, _| sent + 48_100) < 1.55);
    }
}

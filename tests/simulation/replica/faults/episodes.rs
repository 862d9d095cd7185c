//! Runs with one fault at a time and the timeouts of real ensembles. Since the fault is known, so is
//! what the ensemble must do about it:
//!
//! - No election happens without a cause. The only cause is a leader that has failed or has lost
//!   its connections to a quorum.
//! - A connected majority serves in bounded time, while the fault lasts.
//!
//! A third of the episodes combine [bad disks](super::bad_disks) with another fault. A ninth have a
//! [full link](super::full_link). Some runs have the episodes of [`margins`](super::margins) instead.

use crate::replica::invariants::violation;
use crate::replica::world::{Happening, World};

/// The time for an election after a failure was noticed, in microseconds.
const ELECTION_US: u64 = 2_000_000;
/// The additional time for each candidate that cannot lead, in microseconds.
const WITHDRAWAL_US: u64 = 1_000_000;
/// The syncs of an election: pending ones, both epochs, a truncation, and history in a new segment.
const ELECTION_SYNCS: u64 = 10;
/// The time between two looks at whether all members are back, in microseconds.
const LOOK_US: u64 = 200_000;

/// The next step of an episode.
#[derive(Clone, Copy, Debug)]
pub enum Episode {
    /// Waits until all members serve, at most until this time.
    Recover { until: u64 },
    /// The fault begins.
    Begin,
    /// A majority must serve.
    Judge,
    /// The fault ends.
    End,
}

impl World {
    /// Takes a step of an episode and schedules the next one.
    pub fn continue_episode(&mut self, step: Episode) {
        if self.is_healed() {
            return;
        }
        let (delay, next) = match step {
            Episode::Recover { until } => self.recover(until),
            Episode::Begin if !self.count_fault() => return,
            Episode::Begin if let Some(margins) = self.plan.margins => {
                (self.begin_trial(margins), Episode::End)
            }
            Episode::Begin if self.fault_random.one_in(3) => (self.begin_bad_disks(), Episode::End),
            Episode::Begin if self.fault_random.one_in(6) => (self.begin_full_link(), Episode::End),
            Episode::Begin => (self.begin_episode(), Episode::Judge),
            Episode::Judge => {
                self.check_service();
                (self.fault_random.between(0, 3_000_000), Episode::End)
            }
            Episode::End => {
                // A slow sync that has begun would add to the next fault.
                let last_sync_us = self.nodes.iter().map(|one| one.slowness_us).max().unwrap_or(0);
                (last_sync_us, Episode::Recover { until: self.end_episode() + last_sync_us })
            }
        };
        self.disturb(self.agenda.now() + delay);
        self.agenda.schedule_in(delay, Happening::Episode(next));
    }

    /// Checks that there is a cause for the election or the resignation of a leader.
    pub fn check_cause(&mut self, node: usize, what: &str) {
        if self.agenda.now() > self.election_excused_until && !self.is_healed() {
            self.check(violation(
                "no election happens without a cause",
                format!("node {node} {what}"),
            ));
        }
    }

    pub(super) fn serves(&self, node: usize) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.serving)
    }

    fn recover(&mut self, until: u64) -> (u64, Episode) {
        let Some(absent) = (0..self.nodes.len()).find(|node| !self.serves(*node)) else {
            self.election_excused_until = self.agenda.now();
            // Long enough for a ping, after which `quorum.peerTimeout` applies.
            return (self.fault_random.between(500_000, 1_500_000), Episode::Begin);
        };
        if self.agenda.now() > until {
            let detail = format!("node {absent} does not serve");
            self.check(violation("all members return after a fault", detail));
        }
        (LOOK_US, Episode::Recover { until })
    }

    fn check_service(&mut self) {
        self.counts.episodes_judged += 1;
        let serving: Vec<usize> = (0..self.plan.voters).filter(|node| self.serves(*node)).collect();
        let leads = |node: &usize| self.nodes[*node].process.as_ref().is_some_and(|one| one.leads);
        if serving.len() <= self.plan.voters / 2 || !serving.iter().any(leads) {
            let detail = format!("only the voters {serving:?} serve");
            self.check(violation("a connected majority serves in bounded time", detail));
        }
    }

    /// Injects a fault, on slow disks in a third of the cases. Returns the time after which a
    /// majority must serve.
    fn begin_episode(&mut self) -> u64 {
        let Some(leader) = self.leader() else { return 0 };
        let limit_us = self.plan.sync_limit_us();
        let mut slowness_us = 0;
        if self.fault_random.one_in(3) {
            slowness_us = self.fault_random.between(100_000, 2_100_000);
            (0..self.nodes.len()).for_each(|node| self.set_slowness(node, slowness_us));
        }
        let node = self.fault_random.below(self.nodes.len());
        let node = if self.fault_random.percent(50) { leader } else { node };
        let time = self.fault_random.between(300_000, 6_000_000);
        let mut candidates_lost = 0;
        match self.fault_random.below(10) {
            0 => self.pause_all(time),
            1 => self.slow_down_links(time),
            2 => self.keep_busy(node, time),
            3 if slowness_us == 0 => {
                self.nodes[node].disk_hangs_until = self.agenda.now() + time.min(limit_us * 3 / 4);
                self.log.fault(self.agenda.now(), || format!("node {node}: its disk hangs"));
            }
            3 => {}
            4 => self.kill(node),
            5 if self.plan.voters >= 5 => {
                self.kill(leader);
                self.nodes[node].port_blocked_until = u64::MAX;
                self.log.fault(self.agenda.now(), || format!("node {node}: its port is blocked"));
                candidates_lost = 2;
            }
            _ => candidates_lost = self.cut_around_a_majority(),
        }
        if self.keeps_quorum(leader) {
            return time + 1_000_000;
        }
        let bound_us = self.plan.silence_us()
            + ELECTION_US
            + candidates_lost * WITHDRAWAL_US
            + ELECTION_SYNCS * slowness_us;
        self.election_excused_until = self.agenda.now() + bound_us;
        bound_us
    }

    /// Ends a process until the end of the episode.
    pub(super) fn kill(&mut self, node: usize) {
        self.counts.crashes += 1;
        self.log.fault(self.agenda.now(), || format!("node {node} is killed"));
        self.end_process(node, false);
    }

    /// Cuts random pairs of members apart, but none within a random majority. Returns the number of
    /// the other voters.
    fn cut_around_a_majority(&mut self) -> u64 {
        self.counts.partial_partitions += 1;
        let mut majority: Vec<usize> = (0..self.plan.voters).collect();
        while majority.len() > self.plan.voters / 2 + 1 {
            majority.remove(self.fault_random.below(majority.len()));
        }
        let percent = self.fault_random.pick(&[40, 70, 90]);
        for one in 0..self.nodes.len() {
            for other in 0..one {
                let is_kept = majority.contains(&one) && majority.contains(&other);
                if !is_kept && self.fault_random.percent(percent) {
                    self.set_way(one, other, true);
                    self.set_way(other, one, true);
                }
            }
        }
        (self.plan.voters - majority.len()) as u64
    }

    fn keeps_quorum(&self, leader: usize) -> bool {
        let runs = |node: usize| self.nodes[node].process.is_some();
        let is_reached = |node: &usize| runs(*node) && self.network.is_connected(leader, *node);
        runs(leader) && (0..self.plan.voters).filter(is_reached).count() > self.plan.voters / 2
    }

    /// Ends the fault. Returns the time at which all members must serve.
    fn end_episode(&mut self) -> u64 {
        self.log.fault(self.agenda.now(), || "the fault ends".to_owned());
        self.free_all_ways();
        for node in 0..self.nodes.len() {
            self.nodes[node].slowness_us = 0;
            self.nodes[node].disk_hangs_until = 0;
            self.nodes[node].port_blocked_until = 0;
            self.start(node);
        }
        self.agenda.now() + 2 * self.plan.sync_limit_us()
    }
}

//! Runs a seed with complete replicas, and reduces failures.

use std::panic::{AssertUnwindSafe, catch_unwind};

use znodefs_core::mutation;

use super::invariants::Violation;
use super::log::{Detail, Log};
use super::mutation::Mutation;
use super::plan::{Limits, Plan};
use super::world::World;

/// The maximum number of runs to reduce a failure.
const SHRINKING_RUNS: usize = 24;

macro_rules! counts {
    ($($name:ident),* $(,)?) => {
        /// The number of events in a run.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $(pub $name: u64,)*
            /// The time from the last fault to the recovery in microseconds.
            pub recovery_us: u64,
        }

        impl Counts {
            /// Adds the counts of another run. Of the recovery times, the longest is kept.
            pub fn add(&mut self, other: &Counts) {
                $(self.$name += other.$name;)*
                self.recovery_us = self.recovery_us.max(other.recovery_us);
            }
        }
    };
}

counts!(
    events,
    turns,
    effects,
    messages,
    log_works,
    requests,
    answers,
    events_heard,
    committed,
    writes,
    failures,
    reads,
    syncs,
    pipelined_syncs,
    watches_restored,
    moved_writes,
    sessions_moved,
    clients_kept,
    clients_given_up,
    sessions_lost,
    sessions_expired,
    expiries_judged,
    faults,
    crashes,
    starts,
    refused_starts,
    stops,
    handovers,
    transfers,
    jumps,
    wipes,
    restores,
    refused_restores,
    revoked_keys_rejected,
    disk_failures,
    full_disks,
    rotten_bits,
    misdirected_writes,
    reconfigurations,
    read_only_services,
    read_only_sessions,
    read_only_resumed,
    read_only_answers,
    read_only_refusals,
    read_only_turned_away,
    read_only_returns,
    quorums_lost,
    slow_syncs,
    slow_links,
    full_links,
    backlogs_dropped,
    busy_cores,
    pauses_of_all,
    partial_partitions,
    episodes_judged,
    bad_disks_judged,
    margins_judged,
    elections,
    leaders,
    truncations,
    log_reads,
    snapshots_taken,
    snapshots_sent,
    snapshots_installed,
    snapshots_given_up,
);

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The number of events.
    pub counts: Counts,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The related events.
    pub about: Vec<String>,
    /// All events, if requested.
    pub lines: Vec<String>,
}

/// Runs a seed.
pub fn run(seed: u64, mutation: Option<Mutation>, limits: Limits, detail: Detail) -> Outcome {
    mutation::choose(mutation.and_then(Mutation::in_core));
    let mut world = World::new(Plan::new(seed, mutation, limits), Log::new(detail));
    let ran = catch_unwind(AssertUnwindSafe(|| world.run()));
    mutation::choose(None);
    if let Err(panic) = ran {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let detail = text.unwrap_or_else(|| "no message".to_owned());
        world.violation = Some(Violation { invariant: "nothing panics", detail });
    }
    let mut counts = world.counts;
    counts.messages = world.network.sent;
    let invariants = &world.invariants;
    counts.committed = invariants.order.length() as u64;
    counts.leaders = invariants.order.leaders() as u64;
    counts.reconfigurations = invariants.membership.changes();
    counts.writes = invariants.requests.writes;
    counts.failures = invariants.requests.failures;
    counts.reads = invariants.requests.reads;
    counts.syncs = invariants.requests.syncs;
    counts.sessions_expired = invariants.sessions.expired;
    counts.expiries_judged = invariants.sessions.judged;
    counts.watches_restored = world.clients.iter().map(|client| client.watches.restored).sum();
    let violation = world.violation.take();
    let about = violation.as_ref().map(|violation| world.log.about(violation));
    let about = about.unwrap_or_default().into_iter().map(str::to_owned).collect();
    let lines = if detail == Detail::Last { world.log.lines() } else { Vec::new() };
    // After a panic, the process may be in any state.
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(world)));
    let _ = dropped;
    Outcome { counts, violation, about, lines }
}

/// Reduces a failing run while it has the same violation.
pub fn shrink(seed: u64, mutation: Option<Mutation>, limits: Limits, invariant: &str) -> Limits {
    let mut best = limits;
    let mut runs = 0;
    let mut fails = |limits: Limits| {
        runs += 1;
        runs <= SHRINKING_RUNS
            && run(seed, mutation, limits, Detail::Nothing)
                .violation
                .is_some_and(|violation| violation.invariant == invariant)
    };
    for seconds in [2, 5, 10, 20, 40] {
        let limits = Limits { duration_us: seconds * 1_000_000, ..best };
        if fails(limits) {
            best = limits;
            break;
        }
    }
    for clients in 1..4 {
        let limits = Limits { clients, ..best };
        if fails(limits) {
            best = limits;
            break;
        }
    }
    for faults in [0, 1, 2, 3, 5, 8, 13, 21, 34] {
        let limits = Limits { faults, ..best };
        if fails(limits) {
            best = limits;
            break;
        }
    }
    best
}

/// Describes a failed seed: the violation, its history, and the command to repeat it.
pub fn describe(seed: u64, mutation: Option<Mutation>, limits: Limits) -> String {
    let Some(violation) = run(seed, mutation, limits, Detail::Nothing).violation else {
        return format!("seed {seed} does not fail");
    };
    let limits = if limits == Limits::NONE || limits == Limits::SMALL {
        shrink(seed, mutation, limits, violation.invariant)
    } else {
        limits
    };
    let outcome = run(seed, mutation, limits, Detail::Last);
    let Some(violation) = &outcome.violation else {
        return format!("seed {seed} does not fail a second time: the run is not deterministic");
    };
    let flag =
        mutation.map(|mutation| format!(" --mutation {}", mutation.name())).unwrap_or_default();
    format!(
        "{}\nseed {seed} violates \"{}\": {}\nagain, with every step: scripts/campaigns/simulate --seeds \
         {seed}..{}{flag}{} --trace\n",
        outcome.about.join("\n"),
        violation.invariant,
        violation.detail,
        seed + 1,
        limits.arguments(),
    )
}

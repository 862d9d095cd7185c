//! Deterministic simulation of ensembles: a fixed number of seeds, and the proof that the simulator
//! finds mutations. `scripts/campaigns/simulate` runs any number of seeds.

#![allow(missing_docs, reason = "a test")]

mod agenda;
mod crash_point;
mod kept_clients;
mod listed;
mod mount;
mod network;
mod networked;
mod random;
mod replica;
mod scenarios;
mod silent_faults;

use mount::Level;
use network::Latency;
use replica::log::{Detail, Log};
use replica::mutation::Mutation;
use replica::plan::{FIRST_MARGINS_SEED, Limits, Plan};
use replica::report::{Counts, describe, run};
use replica::world::World;
use znodefs_core::mutation::Mutation as CoreMutation;

/// A part of each run, in simulated seconds.
const SHORT: Limits = Limits { duration_us: 20_000_000, ..Limits::NONE };

/// The seeds of the short test.
const FEW_SEEDS: u64 = 4;

fn total_of(seeds: std::ops::Range<u64>, limits: Limits) -> Counts {
    let mut total = Counts::default();
    for seed in seeds {
        let outcome = run(seed, None, limits, Detail::Nothing);
        assert!(outcome.violation.is_none(), "{}", describe(seed, None, limits));
        total.add(&outcome.counts);
    }
    total
}

#[test]
fn invariants_hold_for_a_few_seeds() {
    assert!(total_of(0..FEW_SEEDS, SHORT).writes > 0);
}

#[test]
fn invariants_hold_for_a_fixed_set_of_seeds() {
    let total = total_of(FEW_SEEDS..34, SHORT);
    // Check that all kinds of faults occurred.
    let tried = [
        total.writes,
        total.reads,
        total.syncs,
        total.pipelined_syncs,
        total.events_heard,
        total.watches_restored,
        total.sessions_moved,
        total.clients_kept,
        total.clients_given_up,
        total.sessions_expired,
        total.crashes,
        total.wipes,
        total.disk_failures,
        total.snapshots_taken,
        total.snapshots_installed,
        total.reconfigurations,
        total.read_only_answers,
        total.read_only_refusals,
        total.read_only_turned_away,
        total.read_only_returns,
    ];
    assert!(!tried.contains(&0), "{total:#?}");
}

#[test]
fn nothing_is_given_up_without_need() {
    for seed in (FIRST_MARGINS_SEED..).step_by(7).take(6) {
        assert!(total_of(seed..seed + 1, SHORT).margins_judged > 0, "seed {seed}");
    }
}

#[test]
fn invariants_hold_while_members_fail_more_often_than_clients_write() {
    let total = total_of(0..50, Limits::SMALL);
    let tried = [
        total.truncations,
        total.log_reads,
        total.snapshots_installed,
        total.wipes,
        total.restores,
        total.refused_restores,
        total.revoked_keys_rejected,
        total.handovers,
        total.transfers,
        total.syncs,
        total.reconfigurations,
        total.slow_syncs,
        total.slow_links,
        total.full_links,
        total.busy_cores,
        total.pauses_of_all,
        total.partial_partitions,
        total.episodes_judged,
        total.bad_disks_judged,
    ];
    assert!(!tried.contains(&0), "{total:#?}");
}

#[test]
fn one_seed_is_one_run() {
    for limits in [SHORT, Limits::SMALL] {
        let run = || run(1, None, limits, Detail::Last);
        assert_eq!(run(), run());
    }
}

/// The mutations of replicas that a few short runs detect.
const EARLY: [Mutation; 9] = [
    Mutation::Core(CoreMutation::AckBeforeFsync),
    Mutation::Core(CoreMutation::CommitOnMinority),
    Mutation::Core(CoreMutation::ReuseEpoch),
    Mutation::Core(CoreMutation::StaleUpToDate),
    Mutation::Core(CoreMutation::WatchFiresTwice),
    Mutation::Core(CoreMutation::ClosingSessionStillWrites),
    Mutation::Core(CoreMutation::PatienceFromElection),
    Mutation::ReadOvertakesWrite,
    Mutation::ReadOnlyAcknowledgesWrites,
];

fn assert_caught(mutation: Mutation, seeds: u64, limits: Limits) {
    let fails = |seed| run(seed, Some(mutation), limits, Detail::Nothing).violation.is_some();
    assert!((0..seeds).any(fails), "{} is not caught", mutation.name());
}

#[test]
fn mutations_are_caught() {
    for mutation in EARLY {
        assert_caught(mutation, 60, SHORT);
    }
}

#[test]
fn a_sync_that_is_confirmed_too_early_is_caught() {
    let mutation = Some(Mutation::SyncSharesEarlierAnswer);
    let found = (0..60).find_map(|seed| run(seed, mutation, SHORT, Detail::Nothing).violation);
    let invariant = found.map(|violation| violation.invariant);
    assert_eq!(invariant, Some("a sync shows all that was committed before it"));
}

#[test]
#[ignore = "needs hundreds of seeds; scripts/campaigns/simulate --mutation all checks the same faster"]
fn all_other_mutations_are_caught() {
    for mutation in Mutation::all().into_iter().filter(|mutation| !EARLY.contains(mutation)) {
        assert_caught(mutation, 1000, Limits::NONE);
    }
}

/// The number of seeds to run with mounts.
const MOUNT_SEEDS: u64 = 100;

/// The first of them, for the short suite, whose build is not optimized.
const FEW_MOUNT_SEEDS: u64 = 2;

fn total_of_mounts(seeds: impl IntoIterator<Item = u64>) -> mount::Counts {
    total_at(Level::Mount, seeds)
}

fn total_at(level: Level, seeds: impl IntoIterator<Item = u64>) -> mount::Counts {
    let mut total = mount::Counts::default();
    for seed in seeds {
        let outcome = mount::run(level, seed, None, Detail::Nothing);
        assert!(outcome.violation.is_none(), "{}", mount::report::describe(level, seed, None));
        total.add(&outcome.counts);
    }
    total
}

#[test]
fn mounts_hold_their_invariants_for_a_few_seeds() {
    assert!(total_of_mounts(0..FEW_MOUNT_SEEDS).changes > 0);
}

#[test]
fn mounts_hold_their_invariants_for_a_fixed_set_of_seeds() {
    let total = total_of_mounts(FEW_MOUNT_SEEDS..MOUNT_SEEDS);
    let mount::Counts { looks, changes, events, outages, expiries, renames, locks, .. } = total;
    let mount::Counts { stale_looks, fences, .. } = total;
    let tried = [looks, changes, events, outages, expiries, renames, locks, stale_looks, fences];
    assert!(!tried.contains(&0) && total.take_overs > 0 && total.kept_commits > 0, "{total:?}");
    assert!(total.failed_locks > 0, "{total:?}");
}

#[test]
fn mounts_act_like_a_local_disk_for_a_few_seeds() {
    for level in [Level::Oracle, Level::Fresh] {
        assert!(total_at(level, 0..FEW_MOUNT_SEEDS).changes > 0);
    }
}

#[test]
fn mounts_act_like_a_local_disk_for_a_fixed_set_of_seeds() {
    for level in [Level::Oracle, Level::Fresh] {
        let total = total_at(level, FEW_MOUNT_SEEDS..MOUNT_SEEDS);
        assert!(total.outages > 0 && total.take_overs > 0, "{total:?}");
    }
}

#[test]
fn one_seed_is_one_run_of_mounts() {
    for (level, seed) in Level::ALL.into_iter().flat_map(|it| (0..10).map(move |seed| (it, seed))) {
        let run = || mount::run(level, seed, None, Detail::Last).lines;
        assert_eq!(run(), run());
    }
}

#[test]
fn mutations_between_mounts_and_kernels_are_caught() {
    let is_missed = mount::report::prove(&(0..MOUNT_SEEDS));
    assert!(!is_missed, "a mutation is not caught within {MOUNT_SEEDS} seeds");
}

/// Returns the median time without writes after the leader of three replicas has ended, over
/// several seeds, in simulated microseconds. The latencies are those of a single machine, with
/// syncs of 0.1 to 2 ms.
fn interruption_us(end: impl Fn(&mut World, usize)) -> u64 {
    let interruption = |seed| {
        let mut plan = Plan::new(seed, None, Limits { faults: 0, clients: 0, ..Limits::NONE });
        (plan.voters, plan.observers, plan.joiners) = (3, 0, 0);
        (plan.tick_ms, plan.init_limit, plan.sync_limit) = (2_000, 10, 5);
        plan.latency = Latency { min_us: 50, max_us: 500, spike_one_in: 0 };
        (plan.loss_percent, plan.reconfiguration_percent, plan.read_only_nodes) = (0, 0, 0);
        let mut world = World::new(plan, Log::new(Detail::Nothing));
        world.run_until(10_000_000);
        let leader = world.leader().expect("ten seconds are enough for an election");
        let incarnation = world.nodes[leader].incarnation;
        end(&mut world, leader);
        let before = world.agenda.now();
        // A leader that restarts quickly may be elected again.
        let has_led = |node: usize, world: &World| {
            node == leader && world.nodes[node].incarnation == incarnation
        };
        while world.leader().is_none_or(|next| has_led(next, &world)) {
            assert!(world.violation.is_none(), "{:?}", world.violation);
            let next = world.agenda.next_at().expect("a replica always has a pending event");
            world.run_until(next);
        }
        world.agenda.now() - before
    };
    let mut interruptions: Vec<u64> = (0..21).map(interruption).collect();
    interruptions.sort_unstable();
    interruptions[interruptions.len() / 2]
}

#[test]
fn leader_that_dies_is_replaced_within_a_tenth_of_a_second() {
    let interruption = interruption_us(|world, leader| world.crash(leader, true));
    println!("{interruption} us");
    assert!(interruption < 100_000, "{interruption} us");
}

#[test]
fn leader_that_shuts_down_is_replaced_within_a_twentieth_of_a_second() {
    let interruption = interruption_us(World::shut_down);
    println!("{interruption} us");
    assert!(interruption < 50_000, "{interruption} us");
}

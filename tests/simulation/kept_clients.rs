//! Runs with only the faults for members that keep their clients: all invariants hold, and each
//! deliberate bug violates the one that is meant for it.

use znodefs_core::mutation::{self, Mutation};

use crate::network::Latency;
use crate::replica::log::{Detail, Log};
use crate::replica::plan::{Limits, Plan};
use crate::replica::world::World;

const DURATION_US: u64 = 10_000_000;

/// The nodes that keep clients in an ensemble that is being upgraded.
const MIXED: u64 = 0b1011;

fn run(seed: u64, holding_nodes: u64, bug: Option<Mutation>) -> World {
    let mut plan = Plan::new(seed, None, Limits::NONE);
    (plan.voters, plan.observers, plan.joiners, plan.has_groups) = (3, 1, 0, false);
    (plan.tick_ms, plan.init_limit, plan.sync_limit, plan.hold_ms) = (500, 10, 5, 2_000);
    (plan.loss_percent, plan.reconfiguration_percent, plan.read_only_nodes) = (0, 0, 0);
    plan.latency = Latency { min_us: 50, max_us: 500, spike_one_in: 0 };
    (plan.clients, plan.client_mean_us, plan.snapshot_txns) = (4, 100_000, 10);
    (plan.has_episodes, plan.fault_mean_us, plan.surprise_percent) = (false, 200_000, 100);
    (plan.holding_nodes, plan.margins) = (holding_nodes, None);
    mutation::choose(bug);
    let mut world = World::new(plan, Log::new(Detail::Nothing));
    world.run_until(DURATION_US);
    mutation::choose(None);
    world
}

#[test]
fn invariants_hold_through_elections_in_quick_succession() {
    for (seed, holding_nodes) in (0..6).zip([u64::MAX, MIXED].into_iter().cycle()) {
        let world = run(seed, holding_nodes, None);
        assert_eq!(world.violation, None, "seed {seed}");
        assert!(world.counts.clients_kept > 0 && world.counts.clients_given_up > 0, "seed {seed}");
    }
}

#[test]
fn each_trap_of_keeping_clients_is_caught() {
    const GIVEN_UP: &str = "a write that was given up does not appear later";
    for (bug, holding_nodes, invariant) in [
        (Mutation::AnswerWithoutLeader, u64::MAX, "a member without a leader answers nothing"),
        (Mutation::ResendAppliedWrites, u64::MAX, "a request takes effect once"),
        (Mutation::ResumeWithoutConfirmation, u64::MAX, "a request takes effect once"),
        (Mutation::KeepMovedSessions, u64::MAX, GIVEN_UP),
        (
            Mutation::KeepClientsWithoutLoggedMoves,
            MIXED,
            "a session's requests take effect in their order",
        ),
        (
            Mutation::KeepClientsAfterSnapshot,
            u64::MAX,
            "an event comes before any answer beyond it",
        ),
    ] {
        let violated =
            |seed| run(seed, holding_nodes, Some(bug)).violation.map(|one| one.invariant);
        let first = (0..600).find(|seed| violated(*seed) == Some(invariant));
        println!("{bug:?}: seed {first:?}");
        assert!(first.is_some(), "{bug:?} is not caught");
    }
}

//! Faults that cause no error and close no connection: with the default settings, service returns
//! in bounded time while the fault lasts.

use crate::network::Latency;
use crate::replica::log::{Detail, Log};
use crate::replica::mutation::Mutation;
use crate::replica::plan::{Limits, Plan};
use crate::replica::world::World;

const SEEDS: u64 = 12;

/// Longer than any test waits, in microseconds.
const LASTING_US: u64 = 45_000_000;

/// Starts an ensemble with clients, and returns it with its leader.
fn start(seed: u64, voters: usize) -> (World, usize) {
    start_with(seed, voters, |_| {})
}

fn start_with(seed: u64, voters: usize, change: impl FnOnce(&mut Plan)) -> (World, usize) {
    let mut plan = Plan::new(seed, None, Limits { faults: 0, clients: 2, ..Limits::NONE });
    (plan.voters, plan.observers, plan.joiners, plan.has_groups) = (voters, 0, 0, false);
    (plan.tick_ms, plan.init_limit, plan.sync_limit) = (3_000, 10, 5);
    (plan.peer_timeout_ms, plan.peer_timeout_nodes) = (1_000, u64::MAX);
    plan.latency = Latency { min_us: 50, max_us: 500, spike_one_in: 0 };
    (plan.loss_percent, plan.reconfiguration_percent, plan.read_only_nodes) = (0, 0, 0);
    change(&mut plan);
    let mut world = World::new(plan, Log::new(Detail::Nothing));
    world.run_until(5_000_000 + seed * 37_000);
    let leader = world.leader().expect("some seconds are enough for an election");
    (world, leader)
}

fn serves(world: &World, node: usize) -> bool {
    world.nodes[node].process.as_ref().is_some_and(|process| process.serving)
}

/// Returns whether a node other than `former` leads.
fn is_replaced(world: &World, former: usize) -> bool {
    let leads = |node: usize| world.nodes[node].process.as_ref().is_some_and(|one| one.leads);
    (0..world.nodes.len()).any(|node| node != former && leads(node))
}

/// Runs until the condition holds, which must take at most `limit_ms` of simulated time.
#[track_caller]
fn within(limit_ms: u64, world: &mut World, condition: impl Fn(&World) -> bool) {
    let end = world.agenda.now() + limit_ms * 1_000;
    while !condition(world) {
        let next = world.agenda.next_at().expect("a replica always has a pending event");
        assert!(next <= end, "seed {}: not within {limit_ms} ms", world.plan.seed);
        world.run_until(next);
        assert!(world.violation.is_none(), "seed {}: {:?}", world.plan.seed, world.violation);
    }
}

#[test]
fn a_suspended_leader_is_replaced_within_one_and_a_half_seconds() {
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 3);
        world.nodes[leader].paused_until = world.agenda.now() + LASTING_US;
        within(1_500, &mut world, |world| is_replaced(world, leader));
    }
}

#[test]
fn an_isolated_leader_stops_serving_when_it_is_replaced() {
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 5);
        world.cut_off(leader, 5, LASTING_US);
        within(1_500, &mut world, |world| is_replaced(world, leader));
        // The clocks differ by some percent.
        within(100, &mut world, |world| !serves(world, leader));
    }
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_returns_with_the_disk() {
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 3);
        world.nodes[leader].disk_hangs_until = u64::MAX;
        let logged = |world: &World| {
            world.nodes[leader].process.as_ref().map(|process| process.driver.zab().last_logged())
        };
        let before = logged(&world);
        within(30_000, &mut world, |world| logged(world) > before);
        // syncLimit is 15 s.
        within(16_000, &mut world, |world| is_replaced(world, leader) && !serves(world, leader));
        let process = world.nodes[leader].process.as_ref().expect("it keeps running");
        assert!(process.service.status.borrow().disk_stalled);
        world.nodes[leader].disk_hangs_until = 0;
        within(1_500, &mut world, |world| serves(world, leader));
    }
}

#[test]
fn candidates_with_a_blocked_quorum_port_let_the_others_elect_a_leader() {
    for seed in 0..SEEDS {
        for (voters, blocked, limit_ms) in [(3, 1, 2_500), (5, 2, 6_000)] {
            let (mut world, leader) = start(seed, voters);
            // The former leader may have a longer log, and the highest ID wins among equal ones.
            let best = [leader].into_iter().chain((0..voters).rev().filter(|one| *one != leader));
            best.take(blocked).for_each(|node| world.nodes[node].port_blocked_until = u64::MAX);
            (0..voters).for_each(|node| world.end_process(node, true));
            (0..voters).for_each(|node| world.start(node));
            within(limit_ms, &mut world, |world| (0..voters).all(|node| serves(world, node)));
        }
    }
}

#[test]
fn a_leader_that_reaches_one_of_four_followers_is_replaced_within_two_seconds() {
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 5);
        for follower in (0..5).filter(|node| *node != leader).cycle().skip(seed as usize).take(3) {
            world.block_for(LASTING_US, leader, follower);
            world.block_for(LASTING_US, follower, leader);
        }
        within(2_000, &mut world, |world| is_replaced(world, leader));
    }
}

#[test]
fn an_election_of_idle_members_takes_the_time_of_two_syncs() {
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 3);
        world.clients.iter_mut().for_each(|client| client.silent_until = u64::MAX);
        world.run_until(world.agenda.now() + 500_000);
        (0..3).for_each(|node| world.set_slowness(node, 2_100_000));
        world.end_process(leader, false);
        // It may take a second to notice the end of the leader.
        within(1_500 + 2 * 2_100, &mut world, |world| is_replaced(world, leader));
    }
}

#[test]
fn members_that_are_paused_busy_or_behind_slow_links_keep_their_leader() {
    let faults: [fn(&mut World, usize); 4] = [
        |world, _| world.pause_all(900_000),
        |world, _| world.pause_all(6_000_000),
        |world, leader| world.keep_busy(leader, 6_000_000),
        |world, _| {
            world.slow_down_links(6_000_000);
            (0..3).for_each(|node| world.set_slowness(node, 1_500_000));
        },
    ];
    for seed in 0..SEEDS {
        let (mut world, leader) = start(seed, 3);
        world.disturb(u64::MAX / 2);
        world.election_excused_until = 0;
        for fault in faults {
            fault(&mut world, leader);
            world.run_until(world.agenda.now() + 8_000_000);
            assert!(world.violation.is_none(), "seed {seed}: {:?}", world.violation);
        }
        assert_eq!(world.leader(), Some(leader));
    }
}

/// Returns the invariant that is violated while a member is behind a full link.
fn violated_on_a_full_link(seed: u64, mutation: Option<Mutation>) -> Option<&'static str> {
    let (mut world, leader) = start_with(seed, 3, |plan| {
        (plan.clients, plan.client_mean_us, plan.mutation) = (5, 100_000, mutation);
        (plan.tick_ms, plan.sync_limit) = (2_000, 2);
    });
    world.disturb(u64::MAX / 2);
    world.fill_link((leader + seed as usize) % 3, LASTING_US);
    world.run_until(world.agenda.now() + LASTING_US);
    world.violation.map(|violation| violation.invariant)
}

#[test]
fn a_full_link_ends_no_session_and_misleads_clients_only_without_leases() {
    for seed in 0..3 {
        assert_eq!(violated_on_a_full_link(seed, None), None, "seed {seed}");
    }
    let misled = Some("no client is told that its session lives while it expires");
    let mut found = (0..12).map(|seed| violated_on_a_full_link(seed, Some(Mutation::NoLeases)));
    assert!(found.any(|violated| violated == misled));
}

#[test]
fn a_follower_whose_disk_hangs_delays_an_election_by_half_a_second() {
    let ends: [fn(&mut World, usize); 2] =
        [World::shut_down, |world, leader| world.nodes[leader].paused_until = u64::MAX];
    for seed in 0..SEEDS {
        for (end, limit_ms) in ends.into_iter().zip([1_000, 2_000]) {
            let (mut world, leader) = start(seed, 5);
            let best = if leader == 4 { 3 } else { 4 };
            world.nodes[best].disk_hangs_until = u64::MAX;
            let leaders = world.invariants.order.leaders();
            end(&mut world, leader);
            // A leader that has shut down may return and win.
            within(limit_ms, &mut world, |world| world.invariants.order.leaders() > leaders);
        }
    }
}

#[test]
fn a_member_that_is_ahead_of_its_disk_survives_a_full_disk_or_a_power_failure() {
    for seed in 0..SEEDS {
        let (mut world, _) = start(seed, 3);
        let node = seed as usize % 3;
        world.nodes[node].disk_hangs_until = u64::MAX;
        within(14_000, &mut world, |world| {
            let zab = world.nodes[node].process.as_ref().expect("it runs").driver.zab();
            zab.delivered().0 > zab.durable().0 + 10
        });
        world.nodes[node].disk_hangs_until = 0;
        if seed % 2 == 0 {
            world.end_process(node, true);
            world.start(node);
        } else {
            world.nodes[node].disk_fails = true;
            world.nodes[node].log_disk.set_capacity(Some(0));
            world.run_until(world.agenda.now() + 500_000);
            world.make_room(node);
        }
        let last = world.invariants.order.last();
        within(3_000, &mut world, |world| serves(world, node) && world.nodes[node].durable >= last);
    }
}

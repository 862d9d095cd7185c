//! Chaos tests with real processes, a separate network and separate disks: members are killed,
//! suspended, isolated, removed and added while clients record what they observe. The history is
//! checked, and in the end all members must be equal. `scripts/campaigns/chaos` runs for longer.

#![allow(missing_docs, reason = "a test")]

mod clients;
mod members;
mod nemesis;
mod plan;
mod progress;
mod raw_client;
mod record;
mod requests;
mod run;

use std::time::Duration;

use znodefs_core::mutation::Mutation;
use znodefs_tests::{Feature, Random, number_in};

use plan::Plan;
use progress::Progress;
use run::{Failure, run};

/// The duration of a test.
const TIME: Duration = Duration::from_secs(20);

/// The maximum duration of a sync on disks that lose unsynced data.
const SYNC_MAX: Duration = Duration::from_millis(25);

/// The time within which clients must detect a deliberate bug. Usually it takes seconds.
const MUTATION_TIME: Duration = Duration::from_secs(300);

fn seed() -> u64 {
    number_in("ZNODEFS_SEED").unwrap_or_else(|| Random::from_system().next_u64())
}

#[track_caller]
fn assert_keeps_promises(plan: &Plan) {
    if !Feature::NetworkNamespaces.is_available() || !Feature::Tmpfs.is_available() {
        return;
    }
    eprintln!("once more: {}", plan.command());
    match run(plan, &mut Progress::new(None)) {
        Ok(summary) => println!("{summary}"),
        Err(failure) => panic!("{failure}"),
    }
}

#[test]
fn three_members_keep_their_guarantees_under_faults() {
    assert_keeps_promises(&Plan { has_slow_disks: true, ..Plan::new(seed(), 3, 0, TIME) });
}

#[test]
fn five_voters_two_observers_and_tls_keep_their_guarantees_under_faults() {
    let plan = Plan::new(seed(), 5, 2, TIME);
    assert_keeps_promises(&Plan { tls: true, ..plan });
}

#[test]
fn acknowledged_writes_survive_power_failures() {
    let plan = Plan::new(seed(), 3, 1, TIME);
    assert_keeps_promises(&Plan { forgets: Some(SYNC_MAX), ..plan });
}

/// Checks a bug that members do not notice themselves, but clients do within seconds.
/// `scripts/campaigns/chaos --mutation` tries others, which may take minutes.
#[track_caller]
fn assert_clients_notice(mutation: Mutation) {
    if !Feature::NetworkNamespaces.is_available() || !Feature::Tmpfs.is_available() {
        return;
    }
    let plan = Plan::new(seed(), 3, 0, MUTATION_TIME);
    let plan = Plan { mutation: Some(mutation), round: MUTATION_TIME, ..plan };
    match run(&plan, &mut Progress::new(None)) {
        Err(Failure::Promise(report)) => {
            let violation = &report.violations[0];
            println!("{}: {}: {}", mutation.name(), violation.rule, violation.description);
        }
        Err(Failure::Other(other)) => {
            panic!("{}: found by something else: {other}", mutation.name())
        }
        Ok(summary) => panic!("{} is not found: {summary}", mutation.name()),
    }
}

#[test]
fn clients_detect_a_watch_that_fires_twice() {
    assert_clients_notice(Mutation::WatchFiresTwice);
}

#[test]
fn clients_detect_a_change_missed_by_a_restored_watch() {
    assert_clients_notice(Mutation::SetWatchesNotComparing);
}

#[test]
fn clients_detect_a_write_of_a_closing_session() {
    assert_clients_notice(Mutation::ClosingSessionStillWrites);
}

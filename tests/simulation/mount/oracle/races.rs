//! Races that random runs find only once in thousands of seeds, as steps. Each runs with several
//! lags and timings, and the oracle judges every step.

use znodefs_tests::local_disk::Command::*;
use znodefs_tests::local_disk::Operation::{Create, Delete, Set};
use znodefs_tests::local_disk::{Command, Operation, Round};

use super::{Step, simulate};
use crate::mount::{Level, run_program};
use crate::replica::log::Detail;

/// The seeds choose servers, limits and timings.
const TIMINGS: u64 = 24;

#[track_caller]
fn check(level: Level, steps: &[Step]) {
    for seed in 0..TIMINGS {
        let program = |settings, idle| simulate(settings, idle, Some(steps.to_vec()));
        let outcome = run_program(level, seed, None, Detail::Last, program);
        assert!(
            outcome.violation.is_none(),
            "{:?}\n{}",
            outcome.violation,
            outcome.lines.join("\n")
        );
        assert!(outcome.counts.changes > 0);
    }
}

fn on(host: usize, command: Command) -> Step {
    Step::Round(Round::Commands(vec![(host, command)]))
}

fn race(commands: [(usize, Command); 2]) -> Step {
    Step::Round(Round::Commands(commands.into()))
}

fn transaction<const N: usize>(operations: [Operation; N]) -> Step {
    Step::Round(Round::Transaction(operations.into()))
}

fn write(name: &'static str, number: u32) -> Command {
    Write(name, format!("<{number}>"))
}

#[test]
fn a_rename_of_a_name_that_another_mount_has_renamed_away() {
    let steps = [
        on(1, MakeDirectory("a")),
        on(1, write("a/c", 1)),
        on(0, Move("a/c", "b")),
        on(0, write("a/c", 2)),
        on(1, Move("a/c", "b")),
        on(1, Read("b")),
        on(1, Stat("a/c")),
    ];
    check(Level::Oracle, &steps);
}

#[test]
fn a_lookup_that_outlasts_the_old_name_of_its_directory() {
    let steps = [
        on(1, MakeDirectory("a")),
        on(0, write("a/c", 1)),
        race([(0, Move("a", "b")), (1, Stat("a/c"))]),
        on(1, Lock),
        on(1, Stat("a/c")),
        on(1, write("a/c", 2)),
    ];
    check(Level::Oracle, &steps);
}

#[test]
fn a_rename_to_the_source_of_one_that_is_being_replayed() {
    let steps = [
        on(1, MakeDirectory("b")),
        on(1, write("a", 1)),
        on(0, Move("a", "b/c")),
        on(1, Move("b/c", "a")),
        on(1, Stat("b/c")),
        on(1, Read("a")),
    ];
    check(Level::Oracle, &steps);
}

#[test]
fn a_second_outage_before_the_comparison() {
    let steps = [
        on(1, MakeDirectory("a")),
        on(1, List("a")),
        Step::Cut(1),
        on(0, RemoveDirectory("a")),
        on(1, Lock),
        Step::Cut(1),
        on(1, List("a")),
        on(1, Stat("a")),
    ];
    check(Level::Oracle, &steps);
}

#[test]
fn a_removal_during_a_read_of_a_file_that_was_just_renamed() {
    for read in [Read("b"), Stat("b")] {
        let steps = [
            on(1, write("a", 1)),
            on(0, Move("a", "b")),
            on(1, Read("b")),
            on(0, write("b", 2)),
            race([(1, read), (2, Remove("b"))]),
        ];
        check(Level::Fresh, &steps);
    }
}

#[test]
fn an_fchmod_of_a_file_that_has_replaced_another_and_was_removed() {
    let steps = [
        on(1, write("b", 1)),
        on(0, Hold("a")),
        on(1, Move("a", "b")),
        transaction([Set("b", "<2>".into()), Delete("b")]),
        transaction([Create("a", Some("<3>".into()))]),
        on(0, ChmodHeld(0o750)),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_chmod_of_a_file_whose_creation_has_looked_like_a_rename() {
    let steps = [
        on(0, write("a", 1)),
        on(0, Hold("a")),
        transaction([Create("b", Some("<2>".into())), Delete("a")]),
        on(0, Chmod("b", 0o700)),
        on(0, WriteHeld("<3>".into())),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_rename_back_to_the_name_of_an_open_file() {
    let steps = [
        on(2, MakeDirectory("a")),
        transaction([Create("b", Some("<1>".into()))]),
        on(1, Hold("b")),
        on(2, Move("b", "a/c")),
        on(1, Move("a/c", "b")),
        on(1, Read("b")),
        on(1, ChmodHeld(0o755)),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_rename_of_a_file_before_its_creation_has_returned() {
    let steps = [
        Step::Stall(1),
        race([(1, Hold("a")), (0, Move("a", "b"))]),
        on(1, WriteHeld("<1>".into())),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_second_rename_before_the_first_has_returned() {
    for second in [Move("b/c", "a"), Move("b", "a")] {
        let steps = [
            on(1, MakeDirectory("b")),
            on(1, Hold("a")),
            Step::Stall(1),
            race([(1, Move("a", "b/c")), (0, second)]),
            on(1, WriteHeld("<1>".into())),
        ];
        check(Level::Fresh, &steps);
    }
}

#[test]
fn a_rename_of_a_directory_before_its_creation_has_returned() {
    let steps = [
        Step::Stall(1),
        race([(1, MakeDirectory("a")), (0, Move("a", "b"))]),
        on(1, write("a/c", 1)),
        on(1, write("b/c", 2)),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_rename_of_a_directory_before_a_creation_in_it_has_returned() {
    let steps = [
        on(1, MakeDirectory("a")),
        Step::Stall(1),
        race([(1, write("a/c", 1)), (0, Move("a", "b"))]),
        on(1, write("b/c", 2)),
        on(1, Read("b/c")),
    ];
    check(Level::Fresh, &steps);
}

#[test]
fn a_rename_of_a_file_whose_creation_has_looked_like_one() {
    let lookalike =
        [Create("b", None), Create("b/c", Some("<2>".into())), Delete("a/c"), Delete("a")];
    // Only some hosts have a server that gives no verdict.
    for host in 0..3 {
        let steps = [
            on(host, MakeDirectory("a")),
            on(host, Hold("a/c")),
            on(host, WriteHeld("<1>".into())),
            transaction(lookalike.clone()),
            on(host, write("a", 3)),
            on(host, Move("b/c", "a")),
            on(host, WriteHeld("<4>".into())),
        ];
        check(Level::Fresh, &steps);
    }
}

//! fsx: random reads, writes, truncations, closes and syncs of a file up to the maximum length,
//! with verified reads.

use std::process::Command;

use znodefs_tests::binaries::{source_directory, tool};
use znodefs_tests::{Backend, Directory, World, on_restarts};

use crate::{LIMIT, rounds};

/// The number of operations per round, which takes a few seconds.
const OPERATIONS: &str = "600";

/// Runs fsx with a seed on a file.
fn fsx(world: &World, seed: u64) {
    let artifacts = Directory::new();
    let mut command = Command::new(tool("fsx"));
    command.args(["-N", OPERATIONS, "-S", &seed.to_string(), "-P"]).arg(&*artifacts);
    command.arg("-f").arg(source_directory().join("tests/mount/conformance/fsx.toml"));
    command.arg("file").env("RUST_BACKTRACE", "0");
    let said = world.mount.shell().time_limit(LIMIT).run(&mut command);
    assert_eq!(said.code, 0, "seed {seed}: {said:#?}");
    assert!(said.stdout.contains("All operations completed A-OK!"), "seed {seed}: {said:#?}");
}

#[track_caller]
fn files_contain_what_was_written(backend: Backend) {
    for seed in 1..=rounds() {
        // Each one needs its own server: ZooKeeper keeps the last 500 transactions in memory, which
        // are 500 MB here.
        fsx(&World::new(backend), seed);
    }
}

#[test]
fn files_contain_what_was_written_on_znoded() {
    files_contain_what_was_written(Backend::Znoded);
}

#[test]
fn files_contain_what_was_written_on_an_embedded_replica() {
    files_contain_what_was_written(Backend::Embedded);
}

#[test]
fn files_contain_what_was_written_on_zookeeper() {
    files_contain_what_was_written(Backend::ZooKeeper);
}

fn files_contain_what_was_written_with_one_seed(world: &World) {
    fsx(world, 1);
}

on_restarts![
    |server| &znodefs_tests::World::of(server, &[]);
    files_contain_what_was_written_with_one_seed,
];

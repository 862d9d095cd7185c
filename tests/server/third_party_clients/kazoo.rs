//! kazoo, the Python client.

use std::process::Command;

use znodefs_tests::binaries::{python, source_directory};
use znodefs_tests::{Ran, Server, Shell, on_every_server};

/// Runs a step of `kazoo_client.py` with the server at `address`.
#[track_caller]
pub fn kazoo(address: &str, step: &[&str]) -> Ran {
    let script = source_directory().join("tests/common/clients/kazoo_client.py");
    let shell = Shell::new(&std::env::temp_dir());
    shell.run(Command::new(python()).arg("-B").arg(script).arg(address).args(step))
}

fn kazoo_creates_reads_and_deletes(server: &mut dyn Server) {
    kazoo(&server.address(), &["create_read_delete"]).ok();
}

fn kazoo_gets_watch_events(server: &mut dyn Server) {
    kazoo(&server.address(), &["watches"]).ok();
}

fn kazoo_transactions_are_atomic(server: &mut dyn Server) {
    kazoo(&server.address(), &["transactions"]).ok();
}

fn kazoo_authenticates_with_a_digest(server: &mut dyn Server) {
    kazoo(&server.address(), &["access"]).ok();
}

fn kazoo_runs_its_recipes(server: &mut dyn Server) {
    kazoo(&server.address(), &["recipes"]).ok();
}

on_every_server![
    kazoo_creates_reads_and_deletes,
    kazoo_gets_watch_events,
    kazoo_transactions_are_atomic,
    kazoo_authenticates_with_a_digest,
    kazoo_runs_its_recipes,
];

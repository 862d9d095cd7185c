//! Starts servers and two consoles for the scenarios in `browser.py`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::binaries::{python, source_directory};
use znodefs_tests::{DebianZooKeeper, Ensemble, Production, Server, Shell, Znoded};

use crate::Console;

fn run(servers: &str, scenarios: &[&str]) {
    run_with(&[(); 2].map(|()| Console::start(servers, &[])), servers, scenarios);
}

fn run_with(consoles: &[Console; 2], servers: &str, scenarios: &[&str]) {
    let mut command = Command::new(python());
    command.arg(source_directory().join("tests/cli/web/browser.py"));
    command.args(consoles.iter().map(|one| format!("http://{}/#token={}", one.address, one.token)));
    command.env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION"));
    let shell = Shell::new(Path::new("/")).time_limit(Duration::from_secs(280));
    shell.run(command.arg(servers).args(scenarios)).ok();
}

/// The scenarios that depend on the server.
const PAGES: [&str; 6] = ["changes", "two_tabs", "files", "access", "locks", "ensemble"];

#[test]
fn every_page_works() {
    let others = ["wrong_token", "hostile_names", "interruptions", "proxy", "mounts"];
    run(&Znoded::start().address(), &[&PAGES[..], &others].concat());
}

#[test]
fn every_page_works_with_zookeeper() {
    run(&DebianZooKeeper::start().address(), &PAGES);
}

#[test]
fn a_directory_of_100_000_children_is_shown_page_by_page() {
    run(&Znoded::start().address(), &["large_directory"]);
}

#[test]
fn without_a_quorum_the_missing_servers_are_named() {
    let mut ensemble = Ensemble::start(3, 0);
    ensemble.kill_at_once(&[2, 3]);
    run(&[1, 2, 3].map(|id| ensemble.address(id)).join(","), &["no_quorum"]);
}

#[test]
fn an_administrator_sees_warnings_versions_and_hosts() {
    let production = Production::start_with("maxTreeBytes=1048576\n4lw.commands.whitelist=mntr\n");
    let admin = production.host("admin");
    let identity = format!("--tls-cert={}", admin.certificate().display());
    let authority = format!("--tls-ca={}", admin.certificate().with_file_name("ca.pem").display());
    let consoles = [(); 2].map(|()| Console::start(&admin.servers(), &[&identity, &authority]));
    run_with(&consoles, &production.address(), &["operator"]);
}

//! Starts servers and two consoles for the scenarios in `browser.py` and the files beside it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::binaries::{python, source_directory};
use znodefs_tests::{DebianZooKeeper, Ensemble, Mount, Production, Server, Shell, Znoded, binary};

use crate::Console;

fn run(servers: &str, scenarios: &[&str]) {
    run_in(shell(), servers, scenarios);
}

fn shell() -> Shell {
    Shell::new(Path::new("/")).time_limit(Duration::from_secs(280))
}

fn run_in(shell: Shell, servers: &str, scenarios: &[&str]) {
    run_with(shell, &[(); 2].map(|()| Console::start(servers, &[])), servers, scenarios);
}

fn run_with(shell: Shell, consoles: &[Console; 2], servers: &str, scenarios: &[&str]) {
    let mut command = Command::new(python());
    command.arg("-B").arg(source_directory().join("tests/cli/web/browser.py"));
    command.args(consoles.iter().map(|one| format!("http://{}/#token={}", one.address, one.token)));
    command.env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION")).env("ZNODE", binary("znode"));
    shell.run(command.arg(servers).args(scenarios)).ok();
}

fn console_of(production: &Production, host: &str) -> Console {
    let host = production.host(host);
    let identity = format!("--tls-cert={}", host.certificate().display());
    let authority = format!("--tls-ca={}", host.certificate().with_file_name("ca.pem").display());
    Console::start(&host.servers(), &[&identity, &authority])
}

/// The scenarios that depend on the server.
const PAGES: [&str; 6] = ["changes", "two_tabs", "files", "access", "locks", "ensemble"];

#[test]
fn every_page_works() {
    run(&Znoded::start().address(), &PAGES);
}

#[test]
fn the_console_copes_with_bad_input_and_connections() {
    let scenarios = ["wrong_token", "hostile_names", "interruptions", "proxy", "mounts"];
    run(&Znoded::start().address(), &scenarios);
}

#[test]
fn every_page_works_with_zookeeper() {
    run(&DebianZooKeeper::start().address(), &[&PAGES[..], &["no_history"]].concat());
}

fn the_console_asks_before_it_harms(server: &dyn Server, others: &[&str]) {
    let mount = Mount::of(&server.address(), &[]);
    let scenarios = ["new_places", "new_children", "held_locks", "conflicts", "deleted_file"];
    let shell = shell().variable("MOUNT", mount.display());
    run_in(shell, &server.address(), &[&scenarios, others].concat());
}

#[test]
fn the_console_asks_before_it_harms_on_znoded() {
    the_console_asks_before_it_harms(&Znoded::start(), &["degraded_mount"]);
}

#[test]
fn the_console_asks_before_it_harms_on_zookeeper() {
    the_console_asks_before_it_harms(&DebianZooKeeper::start(), &[]);
}

fn run_with_outages(scenarios: &[&str]) {
    let mut server = Znoded::start();
    let shell = shell().variable("SERVER_PID", server.process().pid());
    run_in(shell, &server.address(), scenarios);
}

#[test]
fn dialogs_and_searches_outlast_interruptions() {
    run_with_outages(&["leaving", "lost_replies", "stalled_server"]);
}

#[test]
fn buttons_wait_until_their_page_has_loaded() {
    run_with_outages(&["unloaded_page"]);
}

#[test]
fn the_message_of_an_outage_ends_with_it() {
    run_with_outages(&["passing_messages"]);
}

#[test]
fn a_change_that_was_never_sent_is_not_in_doubt() {
    run_with_outages(&["unsent_change"]);
}

#[test]
fn a_byte_order_mark_and_joined_emoji_are_edited_as_text() {
    run(&Znoded::start().address(), &["invisible_characters"]);
}

#[test]
fn a_second_enter_opens_no_dialog() {
    run(&Znoded::start().address(), &["second_enter"]);
}

#[test]
fn a_locked_file_shows_its_holders_and_their_limit() {
    let server = Znoded::start();
    let servers = server.address();
    let mount = Mount::of(&servers, &[]);
    mount.shell().sh("mkdir jobs").ok();
    let consoles = [servers.clone(), format!("{servers}/jobs")].map(|it| Console::start(&it, &[]));
    run_with(shell().variable("MOUNT", mount.display()), &consoles, &servers, &["holders"]);
}

#[test]
fn the_history_is_listed_and_restored() {
    let server = Znoded::owner_only();
    let servers = server.address();
    let consoles = [Console::start(&servers, &[]), Console::start(&servers, &["--view-only"])];
    let scenarios = ["versions", "deletions", "long_history", "harmful_version", "viewed_history"];
    run_with(shell(), &consoles, &servers, &scenarios);
}

#[test]
fn the_history_is_that_of_the_consoles_key() {
    let production = Production::start();
    let script = "set -e; znode access /app --read all --write web1
        znode create /app/key former; znode set /app/key present";
    production.host("admin").sh(script).ok();
    let consoles = ["admin", "reader"].map(|host| console_of(&production, host));
    run_with(shell(), &consoles, &production.address(), &["hidden_history"]);
}

#[test]
fn a_copy_out_of_a_rule_is_asked_about() {
    let production = Production::start();
    let admin = production.host("admin");
    let script = "set -e; znode access /app --read all --write web1
        znode access /app/secrets --read web1 --write web1; znode create /app/secrets/key s3cret";
    admin.sh(script).ok();
    let consoles = ["admin", "reader"].map(|host| console_of(&production, host));
    run_with(shell(), &consoles, &production.address(), &["rules"]);
    assert_eq!(production.host("reader").sh("znode get --sync /app/key").ok(), "s3cret");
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
    let consoles = [(); 2].map(|()| console_of(&production, "admin"));
    run_with(shell(), &consoles, &production.address(), &["operator"]);
}

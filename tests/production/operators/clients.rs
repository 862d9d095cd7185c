//! `znode ensemble clients`, and the hosts of sessions in other commands.

use std::collections::BTreeSet;

use serde_json::Value;
use znodefs::path::clients;
use znodefs::wire::{Request, Response};
use znodefs::{CreateMode, ErrorCode};
use znodefs_tests::binaries::LastRelease;
use znodefs_tests::{Background, DebianZooKeeper, Ran, Server, Shell, WireClient, Znoded, binary};

use super::{shell_for, start, top_until, wait_for_output};

const CLIENTS: &str = "znode ensemble clients";

fn rows(ran: &Ran) -> Vec<Value> {
    ran.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn clients_of(server: &dyn Server, options: &str) -> Ran {
    let (znode, address) = (binary("znode"), server.address());
    Shell::new("/".as_ref())
        .sh(&format!("{} -s {address} {options} ensemble clients --json", znode.display()))
}

#[test]
fn the_busiest_host_comes_first_and_a_dead_replica_is_named() {
    let mut production = start("");
    let admin = production.host("admin").shell();
    let _idle = production.host("web1").mount(&[]);
    let busy = production.host("web2").mount(&[]);
    let flood = Background::in_shell(&busy.shell(), "while :; do echo x > f; done");
    wait_for_output(&admin, &format!("{CLIENTS} | awk 'NR == 2 && $5 > 1 {{ print $1 }}'"), "web2");
    assert!(top_until(&admin, "web2").contains(env!("CARGO_PKG_VERSION")));
    drop(flood);

    production.ensemble.kill(3);
    (1..=2).for_each(|id| production.ensemble.wait_until_serving(id));
    wait_for_output(&admin, CLIENTS, "web1");
    admin
        .sh(CLIENTS)
        .ends_saying(1, &[&format!("{}: clients not listed", production.secure_address(3))]);
}

#[test]
fn only_a_superuser_learns_the_host_of_a_session() {
    let mut production = start("");
    let [admin, web1] = ["admin", "web1"].map(|host| production.host(host).shell());
    let mut holder = production.client_of("web3");
    holder.create("/job", None);
    holder.create_with("/job/a__lock__", None, CreateMode::EphemeralSequential).unwrap();
    holder.call(&Request::GetData { path: "/job", watch: true }).unwrap();
    holder.call(&Request::GetChildren { path: "/job", watch: true }).unwrap();

    let listed = rows(&admin.sh(&format!("{CLIENTS} --json")));
    let row = listed.iter().find(|row| row["host"] == "web3").unwrap();
    assert_eq!(row["session"], holder.session_id.to_string());
    assert_eq!(row["replica"], production.secure_address(1));
    assert_eq!([&row["requests_per_second"], &row["watches"], &row["ephemerals"]], [0, 2, 1]);

    let locks = format!(
        "znode -s {} locks /job | awk 'NR > 1 {{ print $7, $8 }}'",
        production.secure_address(2)
    );
    wait_for_output(&admin, &locks, "web3 web3\n");
    assert_eq!(web1.sh(&locks).output(), "- \n");
    assert_eq!(holder.get(&clients::path(0)), Err(ErrorCode::NoAuth));
    let refused = web1.sh(CLIENTS);
    refused.ends_saying(1, &["superuser", "4lw.commands.whitelist"]);
    assert_eq!(refused.stdout, "");
}

#[test]
fn a_long_list_has_each_session_once_and_keeps_the_order_of_replies() {
    znodefs_common::program::descriptors::raise_limit();
    let settings = "maxClientCnxns=0\nmaxSessionsPerAddress=0\nforceSync=no\nminSessionTimeout=300000\n\
        maxSessionTimeout=300000\nDigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
    let server = Znoded::configured(settings, "");
    let mut all: Vec<_> = (0..1010).map(|_| WireClient::connect(&server.address())).collect();
    let listed = rows(&clients_of(&server, "--auth digest:super:test"));
    let sessions: BTreeSet<_> = listed.iter().filter_map(|row| row["session"].as_str()).collect();
    assert!(all.iter().all(|client| sessions.contains(&*client.session_id.to_string())));
    assert_eq!(sessions.len(), listed.len());
    assert!(listed.iter().all(|row| row["watches"] == 0));

    let path = &clients::path(0);
    let write = Request::SetData { path: "/", data: None, version: -1 };
    let [read, page] = ["/", path].map(|path| Request::GetData { path, watch: false });
    let answers = all[0].try_call_all(&[write.clone(), read, page.clone(), page, write]).unwrap();
    let errors: Vec<_> = answers.iter().map(|answer| answer.clone().err()).collect();
    assert_eq!(errors, [None, None, Some(ErrorCode::NoAuth), Some(ErrorCode::NoAuth), None]);
    assert!(matches!(answers[1], Ok(Response::Data { stat, .. }) if stat.version == 1));
}

#[test]
fn top_draws_while_a_server_refuses_its_session_for_the_list() {
    let server = Znoded::configured("maxSessionsPerAddress=1", "");
    let shell = shell_for(&server.address()).variable("OPTIONS", "--connect-timeout 1h");
    assert!(top_until(&shell, "SERVER").contains("standalone"));
}

#[test]
fn skipping_acls_does_not_bypass_the_whitelist() {
    let server = Znoded::configured("skipACL=yes\n4lw.commands.whitelist=ruok", "");
    clients_of(&server, "").ends_saying(1, &["not permitted", "4lw.commands.whitelist"]);
}

#[test]
fn cons_stands_in_on_zookeeper() {
    let server = DebianZooKeeper::start();
    let mut client = WireClient::connect(&server.address());
    // This would decode as an empty list.
    client.create(&clients::path(0), Some(&[0; 12]));
    let ran = clients_of(&server, "");
    ran.ends_saying(0, &["unknown", "Apache ZooKeeper"]);
    assert!(
        rows(&ran).iter().any(|row| row["session"] == client.session_id.to_string()),
        "{ran:?}"
    );
}

#[test]
fn a_replica_of_the_last_release_is_no_warning_and_keeps_the_asking_connection() {
    let Some(release) = LastRelease::find() else { return };
    let mut production = start("");
    production.ensemble.stop(3);
    production.ensemble.set_program(release.binary("znoded"), Vec::new());
    production.ensemble.start_member(3);
    let admin = production.host("admin").shell();
    let [major, minor] = release.version();
    wait_for_output(
        &admin,
        "znode ensemble status --strict > table && cat table",
        &format!(" {major}.{minor}."),
    );

    let old = production.secure_address(3);
    assert_eq!(admin.sh(&format!("znode -s {old} lock /a znode locks /a | wc -l")).output(), "2\n");
    assert!(!production.ensemble.log_text(3).contains("operation not available"));
}

//! How `znode` finds its servers: unresponsive members, unused addresses, and the supported formats
//! of server lists.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use znodefs_tests::{free_port, on_znoded};

use crate::znode::Service;

/// Returns a member that accepts connections and never answers, like a suspended process.
fn silent_member() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("its address").to_string();
    (listener, address)
}

/// The order of the members is random, so several runs are needed.
#[allow(clippy::disallowed_methods, reason = "measures the command in real time")]
fn members_that_never_answer_do_not_fail_a_command(service: &Service) {
    let silent = [silent_member(), silent_member()];
    let servers = format!("{},{},{}", silent[0].1, silent[1].1, service.server.address());
    for _ in 0..8 {
        let begun = Instant::now();
        service.sh(&format!("znode -s {servers} ls /")).ok();
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    }
}

fn a_host_is_reached_at_its_second_address_if_the_first_refuses(service: &Service) {
    let address = service.server.address();
    let port = address.rsplit(':').next().expect("a port");
    service.sh(&format!("znode -s localhost:{port} ls /")).ok();
    service.sh(&format!("znode -s LOCALHOST:{port} ls /")).ok();
    let unreachable = format!("[::1]:{port},no-such-host.invalid:{port},127.0.0.1:{}", free_port());
    service.sh(&format!("znode -s {unreachable},{address} ls /")).ok();
}

fn server_lists_are_accepted_in_the_format_of_other_programs(service: &Service) {
    let address = service.server.address();
    service.sh("znode create -p /app/x value").ok();
    for line in [
        "znode get /app/x -s ADDRESS",
        "znode get -s ADDRESS, //app//x/",
        "znode get /x -s zk://ADDRESS/app/",
        "znode get /x --servers ' ADDRESS , ADDRESS /app'",
    ] {
        let line = line.replace(" /app'", "/app'").replace("ADDRESS", &address);
        assert_eq!(service.sh(&line).ok(), "value", "{line}");
    }
    assert_eq!(service.sh("znode acl /app").ok(), service.sh("znode acl get /app").ok());
}

fn a_missing_chroot_is_reported_with_the_command_that_creates_it(service: &Service) {
    let address = service.server.address();
    for command in ["get /x", "create /x", "ls", "rm /x", "lock /x true", "register /x true"] {
        let ran = service.sh(&format!("znode -s {address}/no/app {command}"));
        let fix = format!("znode -s {address} create -p /no/app");
        ran.ends_saying(1, &["chroot /no/app does not exist", &fix]);
    }
    service.sh(&format!("znode -s {address} create -p /no/app")).ok();
    service.sh(&format!("znode -s {address}/no/app create /x")).ok();
}

on_znoded![steady; |server| &crate::znode::Service::of(server);
    members_that_never_answer_do_not_fail_a_command,
    a_host_is_reached_at_its_second_address_if_the_first_refuses,
    server_lists_are_accepted_in_the_format_of_other_programs,
    a_missing_chroot_is_reported_with_the_command_that_creates_it,
];

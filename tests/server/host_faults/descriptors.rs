//! Exhausted file descriptors.

use std::net::TcpStream;
use std::process::Command;

use znodefs_tests::{Directory, Ensemble, Server, Shell, WireClient, Znoded, binary, wait_until};

use crate::{SOON, Writers, start_through_shell};

/// Takes snapshots and starts log files frequently, which requires descriptors.
const SETTINGS: &str = "maxClientCnxns=0\nsnapCount=300\n";

/// The member's log message when it cannot write.
const LEAVES: &str = "leaving the ensemble until";

/// Sets the soft limit of a running process.
fn limit_descriptors(process: u32, limit: u64) {
    let mut command = Command::new("prlimit");
    command.arg("--pid").arg(process.to_string()).arg(format!("--nofile={limit}:"));
    assert!(command.status().expect("prlimit of util-linux").success());
}

#[test]
fn exhausting_the_descriptors_affects_neither_service_nor_data() {
    let mut ensemble = Ensemble::configure(3, 0, SETTINGS);
    start_through_shell(&mut ensemble, "ulimit -n 200;", "");
    let writers = Writers::start(&ensemble);
    let mut clients = Vec::new();
    for id in ensemble.ids() {
        let mut rejected = 0;
        while rejected < 5 {
            match WireClient::try_connect(&ensemble.address(id)) {
                Ok(client) => clients.push(client),
                Err(_) => rejected += 1,
            }
            assert!(clients.len() < 600, "more clients than descriptors");
        }
    }
    writers.wait_for(1500);
    for id in ensemble.ids() {
        assert!(ensemble.process(id).exit_status().is_none(), "member {id} has ended");
        let said = ensemble.log_text(id).matches("no file descriptors left").count();
        assert_eq!(said, 1, "member {id} logs it once");
    }
    clients.clear();
    for id in ensemble.ids() {
        ensemble.wait_until_serving(id);
        let rejected = ensemble.monitored(id, "zk_connection_rejected");
        assert!(rejected.is_some_and(|count| count != "0"), "member {id}");
    }

    // Now the leader cannot open any file.
    let leader = ensemble.leader();
    let process = ensemble.process(leader).pid();
    limit_descriptors(process, 3);
    wait_until("the leader leaves", SOON, || ensemble.log_text(leader).contains(LEAVES));
    writers.wait_for(500);
    assert!(ensemble.process(leader).exit_status().is_none(), "it has ended");
    limit_descriptors(process, 200);
    ensemble.wait_until_serving(leader);
    writers.find_nothing_lost(&ensemble);
}

#[test]
fn silent_connections_that_take_all_descriptors_do_not_block_clients() {
    let mut ensemble = Ensemble::configure(1, 0, SETTINGS);
    start_through_shell(&mut ensemble, "ulimit -n 200;", "");
    let address = ensemble.address(1);
    let _silent: Vec<_> = (0..150).map(|_| TcpStream::connect(&address).unwrap()).collect();
    WireClient::try_connect(&address).expect("a session").create("/served", None);
}

#[test]
fn the_descriptor_limit_is_not_raised_for_commands_of_users() {
    let mut ensemble = Ensemble::configure(1, 0, "");
    start_through_shell(&mut ensemble, "ulimit -Sn 100; ulimit -Hn 900;", "");
    let limits = format!("/proc/{}/limits", ensemble.process(1).pid());
    let limits = std::fs::read_to_string(limits).expect("the limits of a running process");
    let files = limits.lines().find(|line| line.starts_with("Max open files"));
    let values: Vec<&str> = files.expect("the limit").split_whitespace().skip(3).collect();
    assert_eq!(values, ["900", "900", "files"]);

    let znoded = Znoded::start();
    let directory = Directory::new();
    let command = format!(
        "ulimit -Sn 100; '{}' -s {} lock /lock sh -c 'ulimit -Sn'",
        binary("znode").display(),
        znoded.address()
    );
    assert_eq!(Shell::new(&directory).sh(&command).ok(), "100\n");
}

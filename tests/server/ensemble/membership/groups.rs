//! Hierarchical quorums: `group.N` and `weight.N`, from `zoo.cfg` and by reconfiguration.

use std::time::Duration;

use znodefs_tests::{Directory, Ensemble, WireClient, wait_until};

use crate::membership::reconfig::{settings, znode};

const SOON: Duration = Duration::from_secs(40);

#[track_caller]
fn wait_until_it_stops_serving(ensemble: &Ensemble, id: u8) {
    wait_until(&format!("member {id} has no quorum"), SOON, || !ensemble.is_serving(id));
}

#[test]
fn a_majority_of_groups_decides_not_a_majority_of_servers() {
    let groups = "group.1=1:2\ngroup.2=3:4\ngroup.3=5\ntickTime=400\nsyncLimit=3\n";
    let mut ensemble = Ensemble::start_with(5, 0, groups);
    // Three of five servers are left, but they have a majority only in the second group.
    ensemble.kill_at_once(&[1, 5]);
    for id in 2..=4 {
        wait_until_it_stops_serving(&ensemble, id);
    }
    let reason = ensemble.word(2, "srvr").expect("an answer");
    assert!(reason.contains("waiting for"), "{reason}");
    ensemble.start_member(5);
    for id in 2..=5 {
        ensemble.wait_until_serving(id);
    }
    WireClient::connect(&ensemble.address(2)).create("/written", None);
}

#[test]
fn a_server_with_most_votes_decides_alone_and_one_without_votes_never_leads() {
    let groups = "group.1=1:2:3\nweight.1=2\nweight.3=0\ntickTime=400\nsyncLimit=3\n";
    let mut ensemble = Ensemble::start_with(3, 0, groups);
    assert_eq!(ensemble.role(3).as_deref(), Some("observer"), "weight.3=0");
    ensemble.kill_at_once(&[2, 3]);
    ensemble.wait_until_serving(1);
    assert_eq!(ensemble.leader(), 1);
    WireClient::connect(&ensemble.address(1)).create("/alone", None);
    ensemble.start_member(2);
    ensemble.start_member(3);
    for id in [2, 3] {
        ensemble.wait_until_serving(id);
    }
    ensemble.kill(1);
    for id in [2, 3] {
        wait_until_it_stops_serving(&ensemble, id);
    }
}

#[test]
fn groups_are_changed_and_removed_by_reconfiguration() {
    let founded = format!("{}\ngroup.1=1:2\ngroup.2=3\nweight.2=0\n", settings());
    let ensemble = Ensemble::start_with(3, 0, &founded);
    let servers = ensemble.connect_string();
    let config = znode(&servers, &["config"]).ok();
    let expected = "group.1=1:2\ngroup.2=3\nweight.1=1\nweight.2=0\nweight.3=1\nversion=";
    assert!(config.contains(expected), "{config}");

    let refused = znode(&servers, &["reconfig", "--remove", "2"]).fails("invalid arguments");
    assert!(refused.contains("--members"), "{refused}");

    let directory = Directory::new();
    let file = directory.join("members");
    let change = |from: &str, to: &str| {
        let config = znode(&servers, &["config"]).ok();
        std::fs::write(&file, config.replace(from, to)).expect("a file");
        znode(&servers, &["reconfig", "--members", file.to_str().expect("a path")])
    };
    let config = change("weight.2=0", "weight.2=3").ok();
    assert!(config.contains("weight.2=3\n"), "{config}");
    wait_until("member 2 votes", SOON, || {
        ensemble.role(2).is_some_and(|role| role == "follower" || role == "leader")
    });
    change("group.2=3\n", "").fails("invalid arguments");
    let config = change("group", "#group").fails("invalid arguments");
    assert!(!config.is_empty());

    let lines: Vec<&str> = (1..=3).map(|id| ensemble.line(id)).collect();
    std::fs::write(&file, lines.join("\n")).expect("a file");
    let majority = znode(&servers, &["reconfig", "--members", file.to_str().expect("a path")]);
    assert!(!majority.ok().contains("group"));
    znode(&servers, &["reconfig", "--remove", "2"]).ok();
}

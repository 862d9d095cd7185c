//! Mistakes in the network that a replica names before, or while, they stop an election.

use znodefs::wire::membership::parse_line;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Ensemble, Feature, Network, wait_until};

use super::steadiness::start_in_namespaces;
use crate::membership::reconfig::znode;

#[test]
fn a_filtered_quorum_port_of_a_follower_is_reported_while_all_serve() {
    if !Feature::NetworkNamespaces.is_available() {
        return;
    }
    let ensemble = start_in_namespaces(&[1, 2, 3]);
    let leader = ensemble.leader();
    let follower = ensemble.follower();
    let (_, port, _) = parse_line(ensemble.line(follower)).unwrap().addresses[0];
    let filter = |drops: bool| {
        ensemble.network().unwrap().filter_port(follower, port, drops);
        wait_until("the metric follows", SERVICE_LIMIT, || {
            ensemble.monitored(leader, "zk_unreachable_voters") == Some(u8::from(drops).to_string())
        });
        znode(&ensemble.connect_string(), &["ensemble", "status"]).ok()
    };
    let warning = format!("voter {follower} runs, but its quorum port is unreachable");
    assert!(filter(true).contains(&warning));
    filter(false);
    let log = ensemble.log_text(leader);
    assert!(log.contains(&warning) && !log.contains("rejected a connection"), "{log}");
}

#[test]
fn a_replica_on_loopback_says_that_other_machines_cannot_reach_it() {
    if !Feature::NetworkNamespaces.is_available() {
        return;
    }
    let network = Network::new(&[1, 2, 3]);
    network.become_client();
    let own = network.address(1);
    let mut ensemble = Ensemble::configure_on(Some(network), 3, 0, "");
    ensemble.set_line(1, &ensemble.line(1).replacen(&own, "localhost", 1));
    ensemble.start_member(1);
    let cause = "resolves to the loopback address 127.0.0.1";
    wait_until("it names the cause", SERVICE_LIMIT, || {
        ensemble.log_text(1).contains(cause) && ensemble.word(1, "srvr").is_some()
    });
    assert!(znode(&ensemble.address(1), &["ensemble", "status"]).output().contains(cause));
}

//! Settings that restrict what a replica serves or keeps.

use znodefs::CreateMode;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Ensemble, Server, WireClient, Znoded, wait_until};

#[test]
fn only_followers_accept_clients_if_the_leader_must_not_serve() {
    let mut ensemble = Ensemble::configure(3, 0, "leaderServes=no\n");
    ensemble.ids().into_iter().for_each(|id| ensemble.start_member(id));
    let follower = ensemble.follower();
    ensemble.wait_until_serving(follower);
    WireClient::connect(&ensemble.address(follower)).create("/a", None);
    assert!(WireClient::try_connect(&ensemble.address(ensemble.leader())).is_err());
}

#[test]
fn a_container_that_never_had_children_is_deleted_if_configured() {
    let settings =
        "znode.container.checkIntervalMs=100\nznode.container.maxNeverUsedIntervalMs=200\n";
    let replica = Znoded::configured(settings, "");
    let mut client = WireClient::connect(&replica.address());
    client.create_with("/c", None, CreateMode::Container).expect("a container");
    wait_until("the container is deleted", SERVICE_LIMIT, || client.stat("/c").is_none());
}

//! Values above 1 MiB with a higher `jute.maxbuffer` are replicated, logged and included in
//! snapshots.

use znodefs::OpCode;
use znodefs::wire::{MultiResult, Request};
use znodefs_tests::{Ensemble, WireClient};

const VALUE: usize = 7 << 20;

fn assert_whole(ensemble: &Ensemble, id: u8) {
    let mut client = WireClient::connect(&ensemble.address(id));
    client.call(&Request::Sync { path: "/" }).expect("a sync");
    for (path, byte) in [("/created", 1), ("/set", 2), ("/in-multi", 3)] {
        let data = client.data(path).expect("a value");
        assert!(data.len() == VALUE && data.iter().all(|one| *one == byte), "{path} at {id}");
    }
}

#[test]
fn values_up_to_jute_maxbuffer_reach_every_member_and_survive_restarts() {
    let mut ensemble = Ensemble::start_with(3, 0, "jute.maxbuffer=8388608\n");
    let follower = ensemble.follower();
    let mut client = WireClient::connect(&ensemble.address(follower));
    client.create("/created", Some(&vec![1; VALUE]));
    client.create("/set", Some(b""));
    client.set("/set", Some(&vec![2; VALUE]));
    client.create("/in-multi", Some(b""));
    let data = Some(vec![3; VALUE].into());
    let written = client.multi(vec![Request::SetData { path: "/in-multi", data, version: -1 }]);
    assert!(matches!(written[..], [MultiResult::Ok(OpCode::SetData, _)]));
    (1..=3).for_each(|id| assert_whole(&ensemble, id));
    // From the log.
    for id in 1..=3 {
        ensemble.kill(id);
        ensemble.start_member(id);
        ensemble.wait_until_serving(id);
        assert_whole(&ensemble, id);
    }
    // With a snapshot from the leader.
    let follower = ensemble.follower();
    ensemble.kill(follower);
    ensemble.wipe(follower);
    ensemble.start_member(follower);
    ensemble.wait_until_serving(follower);
    assert_whole(&ensemble, follower);
}

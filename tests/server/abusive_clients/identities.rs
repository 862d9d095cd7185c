//! Limits on the number and length of identities, which are sent to the leader with each request.

use std::time::Duration;

use znodefs::ErrorCode;
use znodefs::wire::Request;
use znodefs_tests::WireClient;

use crate::bystander::Bystander;
use crate::target::{ensemble, monitored};

#[test]
fn long_identities_do_not_disconnect_a_follower_or_its_clients() {
    let target = ensemble("");
    let follower = target.follower();
    let address = target.address(follower);
    let bystander = Bystander::start(&address);

    let mut greedy = WireClient::connect(&address);
    let credential = vec![b'x'; 900_000].into();
    let request = Request::Auth { scheme: "digest", credential };
    assert_eq!(greedy.call(&request), Err(ErrorCode::AuthFailed));
    assert!(greedy.is_closed_within(Duration::from_secs(10)));

    let mut client = WireClient::connect(&address);
    let mut accepted = 0;
    let refused = (0..1000).find_map(|number| {
        let credential = format!("user{number}:{}", "x".repeat(900));
        let request = Request::Auth { scheme: "digest", credential: credential.into() };
        accepted += 1;
        client.call(&request).err()
    });
    assert_eq!(refused, Some(ErrorCode::AuthFailed));
    assert!((2..100).contains(&accepted), "{accepted} identities");
    assert_eq!(monitored(&target, follower, "zk_limited_identities"), 2);

    let mut client = WireClient::connect(&address);
    for number in 0..20 {
        let credential = format!("user{number}:{}", "x".repeat(900));
        let request = Request::Auth { scheme: "digest", credential: credential.into() };
        client.call(&request).expect("an identity");
    }
    client.create("/written", None);
    let set = Request::SetData { path: "/written", data: None, version: -1 };
    let requests = vec![&set; 2000];
    client.send(&requests).expect("requests");
    for request in &requests {
        client.receive(request).expect("an answer").expect("a write");
    }
    assert_eq!(target.follower(), follower);
    bystander.finish("auth");
}

//! Local sessions (`localSessionsEnabled`) and their upgrade.

use std::time::Duration;

use bytes::Bytes;
use znodefs::acl::{Acl, digest_id};
use znodefs::client::Operations;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{ConnectRequest, MultiResult, Request};
use znodefs::{CreateMode, ErrorCode, Permissions, SessionId};
use znodefs_tests::{Ensemble, WireClient, wait_until};

use crate::load::client_of;

const LOCAL: &str = "localSessionsEnabled=true\ntickTime=500\n";
const UPGRADED: &str =
    "localSessionsEnabled=true\nlocalSessionsUpgradingEnabled=true\ntickTime=500\n";

fn create(path: &str, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest::new(path, None, Acl::open(), mode, 0))
}

/// Returns a request to continue the session of a client.
fn again(client: &WireClient) -> ConnectRequest {
    ConnectRequest {
        timeout_ms: 10_000,
        session_id: client.session_id,
        password: Some(client.password.clone()),
        ..ConnectRequest::default()
    }
}

fn number(ensemble: &Ensemble, id: u8, key: &str) -> u64 {
    ensemble.monitored(id, key).and_then(|value| value.parse().ok()).expect(key)
}

#[test]
fn opening_and_closing_a_local_session_makes_no_transaction() {
    let ensemble = Ensemble::start_with(3, 0, LOCAL);
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    let before = ensemble.monitored(leader, "zk_last_zxid");
    for id in [leader, follower] {
        let open: Vec<_> = (0..10).map(|_| WireClient::connect(&ensemble.address(id))).collect();
        assert_eq!(number(&ensemble, id, "zk_local_sessions"), 10);
        assert!(ensemble.word(id, "dump").expect("an answer").contains("Session Sets"));
        drop(open);
        wait_until("all are closed", Duration::from_secs(20), || {
            number(&ensemble, id, "zk_local_sessions") == 0
        });
    }
    assert_eq!(ensemble.monitored(leader, "zk_last_zxid"), before);
    assert_eq!(number(&ensemble, leader, "zk_global_sessions"), 0);
}

#[test]
fn a_local_session_writes_with_its_identities_but_creates_no_ephemeral_znode() {
    let ensemble = Ensemble::start_with(3, 0, LOCAL);
    for id in [ensemble.leader(), ensemble.follower()] {
        let mut client = WireClient::connect(&ensemble.address(id));
        let auth = Request::Auth { scheme: "digest", credential: Bytes::from_static(b"bob:pw") };
        client.call(&auth).expect("a user");
        let path = format!("/of-bob-{id}");
        let (permissions, scheme) = (Permissions::ALL, "digest".into());
        let acl = Acl { permissions, scheme, id: digest_id("bob:pw") };
        let own = CreateRequest::new(&path, None, vec![acl], CreateMode::Persistent, 0);
        client.call(&Request::Create(own)).expect("a znode");
        // The leader gets the identities with each request.
        client.set(&path, Some(b"1"));
        client.set(&path, Some(b"2"));
        let mut other = WireClient::connect(&ensemble.address(id));
        let refused = other.call(&Request::SetData { path: &path, data: None, version: -1 });
        assert_eq!(refused, Err(ErrorCode::NoAuth));

        let ephemeral = create("/ephemeral", CreateMode::Ephemeral);
        let refused = client.call(&ephemeral);
        assert_eq!(refused, Err(ErrorCode::EphemeralOnLocalSession));
        let results = client.multi(vec![create("/a", CreateMode::Persistent), ephemeral]);
        let code = ErrorCode::EphemeralOnLocalSession.code();
        assert!(matches!(results[1], MultiResult::Error(found) if found == code), "{results:?}");
        assert!(client.stat("/a").is_none());
    }
}

#[test]
fn a_local_session_stays_with_its_member_and_survives_an_election() {
    let mut ensemble = Ensemble::start_with(3, 0, LOCAL);
    let (leader, follower) = (ensemble.leader(), ensemble.follower());
    let client = WireClient::connect(&ensemble.address(follower));
    let (session_id, request) = (client.session_id, again(&client));
    client.abandon();
    let elsewhere = WireClient::connect_with(&ensemble.address(leader), &request);
    assert_eq!(elsewhere.expect("an answer").session_id, SessionId(0), "as in ZooKeeper");
    ensemble.kill(leader);
    // The connection may still be accepted before the member notices.
    wait_until("another member leads", Duration::from_secs(40), || {
        ensemble.monitored(follower, "zk_leader_id") != Some(leader.to_string())
            && ensemble.is_serving(follower)
    });
    let resumed = WireClient::connect_with(&ensemble.address(follower), &request);
    assert_eq!(resumed.expect("an answer").session_id, session_id);
}

#[test]
fn an_abandoned_local_session_expires() {
    let ensemble = Ensemble::start_with(3, 0, LOCAL);
    let follower = ensemble.follower();
    let short = ConnectRequest { timeout_ms: 1000, ..ConnectRequest::default() };
    let client = WireClient::connect_with(&ensemble.address(follower), &short).expect("a session");
    let request = again(&client);
    client.abandon();
    wait_until("it expires", Duration::from_secs(20), || {
        number(&ensemble, follower, "zk_local_sessions") == 0
    });
    let late = WireClient::connect_with(&ensemble.address(follower), &request);
    assert_eq!(late.expect("an answer").session_id, SessionId(0));
}

#[test]
fn requests_after_the_end_of_a_local_session_have_no_effect() {
    let ensemble = Ensemble::start_with(3, 0, LOCAL);
    for id in [ensemble.leader(), ensemble.follower()] {
        let (before, after) = (format!("/before-{id}"), format!("/after-{id}"));
        let mut client = WireClient::connect(&ensemble.address(id));
        let first = create(&before, CreateMode::Persistent);
        let late = create(&after, CreateMode::Persistent);
        client.send(&[&first, &Request::CloseSession, &late]).expect("a connection");
        client.receive(&first).expect("an answer").expect("a znode");
        client.receive(&Request::CloseSession).expect("an answer").expect("a close");
        assert!(client.is_closed_within(Duration::from_secs(10)));
        let mut other = WireClient::connect(&ensemble.address(id));
        other.call(&Request::Sync { path: "/" }).expect("a sync");
        assert!(other.stat(&before).is_some() && other.stat(&after).is_none());
    }
}

#[test]
fn zookeeper_2725_an_ephemeral_znode_makes_a_session_global() {
    let mut ensemble = Ensemble::start_with(3, 0, UPGRADED);
    let leader = ensemble.leader();
    for (number, id) in ensemble.ids().into_iter().enumerate() {
        let mut client = WireClient::connect(&ensemble.address(id));
        let (first, second) = (format!("/first-{id}"), format!("/second-{id}"));
        match number {
            // Also in a multi, and with requests that do not wait for the upgrade.
            0 => drop(client.multi(vec![create(&first, CreateMode::Ephemeral)])),
            _ => {
                let (one, two) = (
                    create(&first, CreateMode::EphemeralSequential),
                    create(&second, CreateMode::Ephemeral),
                );
                client.send(&[&one, &two]).expect("a connection");
                client.receive(&one).expect("an answer").expect("an ephemeral znode");
                client.receive(&two).expect("an answer").expect("another one");
            }
        }
        let request = again(&client);
        client.abandon();
        let next = ensemble.ids().into_iter().find(|other| *other != id).expect("a member");
        let mut moved =
            WireClient::connect_with(&ensemble.address(next), &request).expect("an answer");
        assert_eq!(moved.session_id, request.session_id, "the whole ensemble knows it");
        // The request named no zxid, so this member may lag.
        moved.call(&Request::Sync { path: "/" }).expect("a sync");
        let path = if number == 0 { &first } else { &second };
        let owner = moved.stat(path).expect("the ephemeral znode").ephemeral_owner;
        assert_eq!(owner, request.session_id);
        moved.call(&Request::CloseSession).expect("a close");
        let mut other = WireClient::connect(&ensemble.address(id));
        other.call(&Request::Sync { path: "/" }).expect("a sync");
        assert!(other.stat(path).is_none(), "deleted with its session");
    }
    // The client library keeps such a session when its member dies.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = client_of(&ensemble.connect_string()).await;
        let created = client.create("/alive", None, Acl::open(), CreateMode::Ephemeral);
        created.await.expect("an ephemeral znode");
        ensemble.kill(leader);
        client.sync("/alive").await.expect("a sync");
        assert!(client.exists("/alive", false).await.expect("a read").is_some());
    });
}

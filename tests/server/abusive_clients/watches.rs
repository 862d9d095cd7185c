//! Limits on watches, sessions and ephemeral znodes. Removing them must not delay other clients.

use std::io::{Read, Write};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use znodefs::wire::{ConnectRequest, Encode, Request, WatchSets, put_frame};
use znodefs::{CreateMode, ErrorCode, Zxid};
use znodefs_tests::{WireClient, wait_until};

use crate::bystander::Bystander;
use crate::target::{LIMIT, connect_from, monitored, replica};

#[test]
fn watches_per_address_are_limited_and_removed_without_delay() {
    const MOST: usize = 100_000;
    let target = replica(&format!("maxWatchesPerAddress={MOST}\n"));
    let address = target.address(1);
    let bystander = Bystander::start(&address);
    let mut client = WireClient::connect(&address);
    let paths: Vec<String> = (0..MOST).map(|number| format!("/absent{number}")).collect();
    for part in paths.chunks(MOST / 4) {
        let exists = part.iter().map(String::as_str).collect();
        let sets = WatchSets { relative_zxid: Zxid(i64::MAX), exists, ..WatchSets::default() };
        client.call(&Request::SetWatches(sets)).expect("watches");
    }
    assert_eq!(monitored(&target, 1, "zk_watch_count") as usize, MOST);
    let one_more = Request::Exists { path: "/absent", watch: true };
    assert_eq!(client.call(&one_more), Err(ErrorCode::QuotaExceeded));
    assert_eq!(
        client.call(&Request::Exists { path: "/absent", watch: false }),
        Err(ErrorCode::NoNode)
    );
    assert_eq!(monitored(&target, 1, "zk_limited_watches"), 1);
    client.abandon();
    wait_until("the watches are removed", LIMIT, || monitored(&target, 1, "zk_watch_count") == 0);
    let mut client = WireClient::connect(&address);
    assert_eq!(client.call(&one_more), Err(ErrorCode::NoNode));
    bystander.finish("watches");
}

#[test]
fn ephemeral_znodes_of_a_session_are_limited() {
    let target = replica("maxEphemeralsPerSession=100\n");
    let address = target.address(1);
    let bystander = Bystander::start(&address);
    let mut client = WireClient::connect(&address);
    let mut create = |number: usize| {
        client.create_with(&format!("/e{number}"), None, CreateMode::Ephemeral).map(drop)
    };
    (0..100).for_each(|number| create(number).expect("room"));
    assert_eq!(create(100), Err(ErrorCode::QuotaExceeded));
    assert_eq!(monitored(&target, 1, "zk_limited_quotas"), 1);
    let mut other = WireClient::connect(&address);
    other.create_with("/other", None, CreateMode::Ephemeral).expect("a session of its own");
    client.delete("/e0").expect("it is there");
    client.create_with("/e0", None, CreateMode::Ephemeral).expect("room again");
    bystander.finish("ephemeral znodes");
}

#[test]
fn open_sessions_per_address_are_limited() {
    let target = replica("maxSessionsPerAddress=50\n");
    let address = target.address(1);
    let bystander = Bystander::start(&address);
    let request = ConnectRequest {
        timeout_ms: 10_000,
        password: Some(Bytes::from_static(&[0; 16])),
        ..ConnectRequest::default()
    };
    let mut frame = BytesMut::new();
    put_frame(&mut frame, |out| request.encode(out));
    let begins_session = || {
        let mut stream = connect_from(2, &address);
        stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
        stream.write_all(&frame).expect("a request");
        stream.read(&mut [0; 64]).expect("an answer or the end") > 0
    };
    assert!((0..50).all(|_| begins_session()));
    assert!(!begins_session());
    assert_eq!(monitored(&target, 1, "zk_limited_sessions"), 1);
    drop(WireClient::connect(&address));
    wait_until("sessions expire and make room", Duration::from_secs(20), begins_session);
    bystander.finish("sessions");
}

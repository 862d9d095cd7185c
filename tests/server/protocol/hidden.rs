//! No request reveals when a znode has changed to a client that may not read it.

use bytes::Bytes;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{EventType, MultiResult, Request, WatchSets, WatcherType, condition};
use znodefs::{Acl, CreateMode, ErrorCode, Permissions, Zxid};
use znodefs_tests::{Server, WireClient, Znoded};

const KEY: &str = "/key";

fn log_in(client: &mut WireClient) {
    let credential = Bytes::from_static(b"owner:secret");
    client.call(&Request::Auth { scheme: "digest", credential }).expect("any password");
}

/// Returns a client that has created [`KEY`] for itself alone.
fn owner(server: &Znoded) -> WireClient {
    let mut owner = WireClient::connect(&server.address());
    log_in(&mut owner);
    let acl = Acl::parse_list("auth::cdrwa").expect("an ACL");
    let create = CreateRequest::new(KEY, None, acl, CreateMode::Persistent, 0);
    owner.call(&Request::Create(create)).expect("a new znode");
    owner
}

fn change(owner: &mut WireClient, child: &str) {
    owner.set(KEY, Some(b"new"));
    owner.create(&format!("{KEY}/{child}"), None);
}

fn watches_since(relative_zxid: Zxid) -> WatchSets<'static> {
    WatchSets { relative_zxid, data: vec![KEY], children: vec![KEY], ..WatchSets::default() }
}

/// Returns whether the client has a watch for the data, and one for the children.
fn has_watches(client: &mut WireClient) -> [bool; 2] {
    [WatcherType::Data, WatcherType::Children].map(|kind| {
        client.call(&Request::CheckWatches { path: KEY, watcher_type: kind.code() }).is_ok()
    })
}

fn events(client: &mut WireClient) -> Vec<EventType> {
    client.call(&Request::Sync { path: "/" }).expect("a sync");
    client.events_so_far().into_iter().map(|(event_type, _)| event_type).collect()
}

#[test]
fn restored_watches_behave_the_same_for_every_zxid() {
    let server = Znoded::start();
    let mut owner = owner(&server);
    change(&mut owner, "child");
    let last = owner.last_zxid.0;
    for zxid in last - 3..=last {
        for request in [Request::SetWatches, Request::SetWatches2] {
            let mut stranger = WireClient::connect(&server.address());
            let sets = WatchSets { exists: vec![KEY], ..watches_since(Zxid(zxid)) };
            stranger.call(&request(sets)).expect("no error");
            assert_eq!(has_watches(&mut stranger), [true, true], "{zxid}");
            assert_eq!(events(&mut stranger), [], "{zxid}");
        }
    }
}

#[test]
fn a_watch_outlasts_hidden_changes_and_reports_the_first_visible_one() {
    let server = Znoded::start();
    let mut owner = owner(&server);
    let mut stranger = WireClient::connect(&server.address());
    stranger.call(&Request::SetWatches(watches_since(owner.last_zxid))).expect("no error");
    change(&mut owner, "hidden");
    assert_eq!((events(&mut stranger), has_watches(&mut stranger)), (vec![], [true, true]));
    log_in(&mut stranger);
    change(&mut owner, "visible");
    let expected = vec![EventType::NodeDataChanged, EventType::NodeChildrenChanged];
    assert_eq!((events(&mut stranger), has_watches(&mut stranger)), (expected, [false, false]));
}

#[test]
fn a_reader_gets_the_events_that_it_has_missed() {
    let server = Znoded::start();
    let mut owner = owner(&server);
    let seen = owner.last_zxid;
    change(&mut owner, "child");
    owner.call(&Request::SetWatches(watches_since(seen))).expect("no error");
    assert_eq!(events(&mut owner), [EventType::NodeDataChanged, EventType::NodeChildrenChanged]);
}

fn check(client: &mut WireClient, existed_at: i64, version: i32) -> Option<ErrorCode> {
    let path = &condition::path(KEY, Zxid(existed_at));
    match client.multi(vec![Request::Check { path, version }])[0] {
        MultiResult::Ok(..) => None,
        MultiResult::Error(code) => ErrorCode::from_code(code),
    }
}

#[test]
fn a_condition_reveals_neither_the_creation_nor_the_version_of_the_acl() {
    let server = Znoded::start();
    let mut owner = owner(&server);
    let created = owner.last_zxid.0;
    let mut stranger = WireClient::connect(&server.address());
    let cases = [
        (created - 1, -1, Some(condition::UNMET)),
        (created, 1, Some(ErrorCode::BadVersion)),
        (created, 0, None),
    ];
    for (existed_at, version, for_owner) in cases {
        assert_eq!(check(&mut owner, existed_at, version), for_owner);
        assert_eq!(check(&mut stranger, existed_at, version), Some(ErrorCode::NoAuth));
        let path = &condition::path(KEY, Zxid(existed_at));
        let set = stranger.call(&Request::SetAcl { path, acl: Acl::open(), version });
        assert_eq!(set, Err(ErrorCode::NoAuth));
    }
}

#[test]
fn a_condition_works_with_any_permission_and_for_the_session_of_its_znode() {
    let server = Znoded::start();
    for (permissions, mode) in
        [(Permissions::CREATE, CreateMode::Persistent), (Permissions(0), CreateMode::Ephemeral)]
    {
        let mut client = WireClient::connect(&server.address());
        let create = CreateRequest::new(KEY, None, vec![Acl::world(permissions)], mode, 0);
        client.call(&Request::Create(create)).expect("a new znode");
        let created = client.last_zxid.0;
        assert_eq!(check(&mut client, created, 0), None, "{mode:?}");
        client.delete(KEY).expect("the root is open");
    }
}

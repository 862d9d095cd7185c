//! The limit of the tree's size, and the bounds of queues and markers.

use znodefs_wire::CreateMode::{Container, Ephemeral, Persistent};
use znodefs_wire::ErrorCode::QuotaExceeded;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, Request};

use super::rules::replica;
use crate::testing::{SESSION, TestReplica, acl, create, create_mode, delete, multi_codes};

const LIMIT: u64 = 100_000;

fn with_data(path: &str, length: usize, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest::new(path, Some(vec![0; length].into()), Acl::open(), mode, 0))
}

fn set(path: &str, length: usize) -> Request<'_> {
    Request::SetData { path, data: Some(vec![0; length].into()), version: -1 }
}

/// Returns a tree that has reached its limit exactly, with the file `/f` of 1000 bytes.
fn full() -> TestReplica {
    let mut replica = replica();
    replica.by("ci", &with_data("/f", 1000, Persistent)).unwrap();
    replica.processor.limit_tree_size(replica.tree.size());
    replica
}

#[test]
fn prepared_creations_count_with_their_names() {
    let mut replica = TestReplica::new();
    replica.processor.limit_tree_size(LIMIT);
    for number in 0..200 {
        replica.prepare_as(SESSION, &create(&format!("/{number:01000}")));
    }
    replica.apply_all();
    assert!((LIMIT - 1300..=LIMIT).contains(&replica.tree.size()), "{}", replica.tree.size());
}

#[test]
fn a_full_tree_takes_what_does_not_enlarge_it_and_what_stops_a_host() {
    let mut replica = full();
    let longer = acl("role:writer:cdrwa,world:anyone:r");
    let longer = Request::SetAcl { path: "/f", acl: longer, version: -1 };
    for request in [&create("/g"), &set("/f", 1001), &longer, &with_data("/g", 5000, Ephemeral)] {
        assert_eq!(replica.by("ci", request), Err(QuotaExceeded), "{request:?}");
    }
    let rename = |from, to| Request::Multi(vec![with_data(to, 1000, Persistent), delete(from)]);
    let refused = replica.write(&rename("/f", "/longer")).unwrap();
    assert_eq!(multi_codes(refused)[0], QuotaExceeded.code());
    assert_eq!(replica.by("admin", &create("/g")), Err(QuotaExceeded));
    replica.by("admin", &longer).unwrap();
    replica.by("admin", &create("/zookeeper/revoked")).unwrap();
    for request in [set("/f", 1000), rename("/f", "/g"), delete("/g"), create("/new")] {
        replica.by("ci", &request).unwrap();
    }
}

#[test]
fn a_host_that_uses_up_its_reserve_leaves_that_of_the_others() {
    for mode in [Ephemeral, Container] {
        let mut replica = full();
        let mut lock = |number| replica.by("ci", &with_data(&format!("/{number}"), 4000, mode));
        assert_eq!((0..100).filter(|number| lock(*number).is_ok()).count(), 62);
        for _ in 0..100 {
            replica.by("writer", &with_data("/lock", 4000, mode)).unwrap();
            replica.by("writer", &delete("/lock")).unwrap();
        }
        replica.by("ci", &delete("/0")).unwrap();
        replica.by("ci", &with_data("/next", 4000, mode)).unwrap();
    }
}

#[test]
fn queues_and_markers_store_nothing_large_or_lasting() {
    let mut replica = replica();
    replica.add_rule("/web", "all", "web");
    let queue = "/znodefs/locks/%2Fweb%2Fmissing";
    let contender = format!("{queue}/holder");
    let marker = format!("/zookeeper/znodefs-{:x}-1", SESSION.0);
    for path in ["/znodefs", "/znodefs/locks", queue] {
        replica.by("web1", &with_data(path, 0, Persistent)).unwrap();
    }
    replica.pass_time(61_000);
    assert_eq!(replica.expired_nodes(0), [queue]);
    replica.by("web1", &create_mode(&marker, Ephemeral)).unwrap();
    for request in [
        set(queue, 1),
        set(&marker, 1025),
        with_data("/znodefs/locks/%2Fweb", 1, Container),
        with_data(&contender, 0, Persistent),
        with_data(&contender, 1025, Ephemeral),
        with_data(&format!("{contender}{:01024}", 0), 0, Ephemeral),
    ] {
        assert_eq!(replica.by("web1", &request), Err(QuotaExceeded), "{request:?}");
    }
    assert_eq!(replica.by("ci", &create("/zookeeper/mine")), Err(QuotaExceeded));
    replica.by("web1", &with_data(&contender, 1024, Ephemeral)).unwrap();
}

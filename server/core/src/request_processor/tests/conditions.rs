//! Conditions on the identity of a znode.

use znodefs_wire::condition::{self, UNMET};
use znodefs_wire::{Acl, ErrorCode, MultiResult, Permissions, Request, Response};

use crate::testing::*;

/// Returns the error of a multi that sets `/a` after a check.
fn set_if(replica: &mut TestReplica, path: &str, version: i32) -> Option<ErrorCode> {
    let operations = vec![Request::Check { path, version }, set_data("/a", "new", -1)];
    match replica.write(&Request::Multi(operations)) {
        Ok(Response::Multi(results)) => match results[0] {
            MultiResult::Ok(..) => None,
            MultiResult::Error(code) => ErrorCode::from_code(code),
        },
        other => panic!("not the reply to a multi: {other:?}"),
    }
}

#[test]
fn a_condition_holds_until_its_znode_is_deleted() {
    let mut replica = TestReplica::new();
    replica.write(&create("/a")).unwrap();
    let first = condition::path("/a", replica.last_zxid());
    assert_eq!(set_if(&mut replica, &first, -1), None);
    assert_eq!(set_if(&mut replica, &first, 0), None);
    assert_eq!(set_if(&mut replica, &first, 1), Some(ErrorCode::BadVersion));
    replica.write(&delete("/a")).unwrap();
    assert_eq!(set_if(&mut replica, &first, -1), Some(UNMET));
    replica.write(&create("/a")).unwrap();
    let second = condition::path("/a", replica.last_zxid());
    assert_eq!(set_if(&mut replica, &first, -1), Some(UNMET));
    assert_eq!(set_if(&mut replica, &second, -1), None);
}

#[test]
fn an_acl_is_set_only_on_the_znode_of_its_condition() {
    let mut replica = TestReplica::new();
    replica.write(&create("/a")).unwrap();
    let first = condition::path("/a", replica.last_zxid());
    replica.write(&Request::Multi(vec![delete("/a"), create("/a")])).unwrap();
    let second = condition::path("/a", replica.last_zxid());
    let mut set = |path: &str, version| {
        let acl = vec![Acl::world(Permissions::READ)];
        replica.write(&Request::SetAcl { path, acl, version }).err()
    };
    assert_eq!(set(&first, 0), Some(UNMET));
    assert_eq!(set(&second, 1), Some(ErrorCode::BadVersion));
    assert_eq!(set(&second, 0), None);
    assert_eq!(set(&second, 1), Some(ErrorCode::NoAuth), "the condition grants nothing");
}

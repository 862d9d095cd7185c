//! Creations of locks that time out after a lost reply, or a lost request.

use super::*;

const LOCKS: [(&str, OpCode); 2] =
    [("/l@eph", OpCode::Create2), ("/l@eph,container", OpCode::Multi)];

/// Lets a `mkdir` time out after the servers have applied it.
async fn time_out(mount: &Mount, name: &str, op_code: OpCode) {
    mount.tree.lose_reply(op_code);
    mount.tree.time_out(op_code);
    assert_eq!(mount.mkdir(name).await, Err(Errno::ETIMEDOUT), "{name}");
}

/// Waits for the end of the doubt, and returns the number of listed locks.
async fn listed(mount: &Mount) -> usize {
    mount.filesystem.locks.wait_while_in_doubt("/l").await.unwrap();
    left_locks(&mount.filesystem).len()
}

#[tokio::test]
async fn a_retry_neither_finds_nor_loses_the_lock_of_the_failed_call() {
    for (name, op_code) in LOCKS {
        let mount = Mount::new();
        time_out(&mount, name, op_code).await;
        assert_eq!(mount.walk(name).await, Err(Errno::ENOENT), "{name}");

        time_out(&mount, name, op_code).await;
        mount.mkdir(name).await.unwrap();
        assert_eq!(listed(&mount).await, 0);
        assert!(mount.tree.stat("/l").is_some(), "{name}");
    }
}

#[tokio::test]
async fn a_request_that_is_still_on_its_way_can_no_longer_set_its_marker() {
    let mount = Mount::new();
    mount.tree.lose_request(OpCode::Create2);
    mount.tree.time_out(OpCode::Create2);
    assert_eq!(mount.mkdir("/l@eph").await, Err(Errno::ETIMEDOUT));
    assert_eq!(listed(&mount).await, 0);
    assert_eq!(mount.tree.markers(), Vec::<String>::new());
}

#[tokio::test]
async fn a_lock_that_no_marker_proves_is_listed_and_stays() {
    for (name, op_code) in LOCKS {
        let mount = Mount::new();
        lose(&mount, op_code, true, |tree| tree.delete(&tree.markers()[0]));
        mount.tree.time_out(OpCode::Sync);
        assert_eq!(mount.mkdir(name).await, Err(Errno::ETIMEDOUT), "{name}");
        assert_eq!(listed(&mount).await, 1, "{name}");
        assert!(mount.tree.stat("/l").is_some(), "{name}");

        let mount = Mount::new();
        mount.tree.forbid_markers();
        mount.tree.lose_reply(op_code);
        mount.tree.time_out(OpCode::Sync);
        assert_eq!(mount.mkdir(name).await, Err(Errno::ETIMEDOUT), "{name}");
        assert_eq!(listed(&mount).await, 1, "{name}");

        mount.tree.renew_session(SessionId(99));
        assert_eq!(listed(&mount).await, 0, "{name}");
    }
}

#[tokio::test]
async fn a_lock_with_a_ttl_is_listed_and_stays() {
    let mount = Mount::new();
    time_out(&mount, "/l@ttl=1h", OpCode::CreateTtl).await;
    assert_eq!(listed(&mount).await, 1);
    assert!(mount.tree.stat("/l").is_some());
}

#[tokio::test]
async fn a_lock_that_the_servers_refuse_to_delete_is_listed() {
    let mount = Mount::new();
    mount.tree.lose_reply(OpCode::Create2);
    mount.tree.time_out(OpCode::Create2);
    mount.tree.reject(OpCode::Delete, znodefs_wire::ErrorCode::SystemError);
    assert_eq!(mount.mkdir("/l@eph").await, Err(Errno::ETIMEDOUT));
    assert_eq!(listed(&mount).await, 1);
}

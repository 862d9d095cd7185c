//! Servers that reject a request.

use znodefs_wire::ErrorCode;

use super::*;

#[tokio::test]
async fn a_rejected_change_fails_with_its_errno_and_may_be_retried() {
    for (code, errno) in [
        (ErrorCode::NoChildrenForEphemerals, Errno::EPERM),
        (ErrorCode::SessionMoved, Errno::ESTALE),
        (ErrorCode::NotReadOnly, Errno::EROFS),
        (ErrorCode::EphemeralOnLocalSession, Errno::EOPNOTSUPP),
        (ErrorCode::OperationTimeout, Errno::ETIMEDOUT),
        (ErrorCode::ThrottledOp, Errno::EAGAIN),
        (ErrorCode::Unknown(-999), Errno::EIO),
    ] {
        let mount = Mount::new();
        mount.tree.reject(OpCode::Create2, code);
        assert_eq!(mount.mkdir("/d").await, Err(errno), "{code:?}");
        mount.mkdir("/d").await.unwrap();
    }
}

#[tokio::test]
async fn marks_and_inode_numbers_are_omitted_if_the_servers_reject_them() {
    let mount = Mount::new();
    mount.tree.reject(OpCode::Create2, ErrorCode::InvalidAcl);
    mount.write_file("/f", 0, "x").await.unwrap();
    assert_eq!(mount.tree.acl("/f"), "world:anyone:cdrwa");
    mount.tree.reject(OpCode::Multi, ErrorCode::InvalidAcl);
    mount.rename("/f", "/g").await.unwrap();
    assert!(!mount.tree.acl("/g").contains(";ino"));
    mount.rename("/g", "/h").await.unwrap();
    assert!(mount.tree.acl("/h").contains(";ino"));
}

#[tokio::test]
async fn a_server_that_cannot_count_znodes_is_asked_once() {
    let mount = Mount::new();
    mount.tree.lose_request(OpCode::GetAllChildrenNumber);
    for requests in [1, 0] {
        let space = mount.filesystem.statfs().await;
        assert_eq!((space.files_free, mount.tree.take_log().len()), (space.files, requests));
    }
}

#[tokio::test]
async fn a_close_returns_although_its_znode_cannot_be_deleted() {
    for code in [ErrorCode::SystemError, ErrorCode::UnknownSession] {
        let mount = Mount::new();
        let handle = mount.create("/f@fd", libc::O_EXCL).await.unwrap().1.handle;
        mount.tree.reject(OpCode::Delete, code);
        mount.close(handle).await.unwrap();
        assert_eq!(mount.tree.stat("/f").unwrap().ephemeral_owner, OURS);
    }
}

#[tokio::test]
async fn rmdir_finds_a_directory_not_empty_that_is_large_or_cannot_be_listed() {
    for (children, acl) in [(1, "world:anyone:cdwa"), (1025, "world:anyone:cdrwa")] {
        let mount = Mount::new();
        mount.tree.create("/d", None);
        for name in 0..children {
            mount.tree.create(&format!("/d/{name}"), None);
        }
        mount.tree.before(OpCode::GetChildren2, move |tree| tree.set_acl("/d", acl));
        assert_eq!(mount.rmdir("/d").await, Err(Errno::ENOTEMPTY));
    }
}

#[tokio::test]
async fn a_length_that_ends_each_connection_is_not_sent_again() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    mount.tree.close_connections_above(50_000);
    for _ in 0..2 {
        mount.tree.take_log();
        let written = mount.write_file("/f", libc::O_TRUNC, &"x".repeat(100_000)).await;
        assert_eq!((written, mount.tree.data("/f").as_deref()), (Err(Errno::EFBIG), Some("old")));
    }
    assert!(!mount.tree.take_log().contains(&"setData /f".into()));
    mount.write_file("/f", libc::O_TRUNC, &"x".repeat(40_000)).await.unwrap();
    assert!(mount.tree.take_log().contains(&"setData /f".into()));
}

#[tokio::test]
async fn a_length_is_tried_again_if_the_server_fails_during_the_trial() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    mount.tree.forbid_markers();
    mount.tree.lose_request(OpCode::SetData);
    mount.tree.lose_request(OpCode::Exists);
    let value = "x".repeat(100_000);
    mount.write_file("/f", libc::O_TRUNC, &value).await.unwrap();
    assert_eq!(mount.tree.data("/f"), Some(value));
}

#[tokio::test]
async fn a_rename_that_the_servers_find_too_long_lets_mv_copy() {
    let mount = Mount::new();
    mount.tree.create("/f", Some(&"x".repeat(100_000)));
    mount.tree.close_connections_above(50_000);
    assert_eq!(mount.rename("/f", "/g").await, Err(Errno::EXDEV));
    assert_eq!(mount.names("/").await, ["f"]);
}

#[tokio::test]
async fn a_change_needs_no_marker_that_the_mount_may_not_write() {
    let mount = Mount::new();
    mount.tree.before(OpCode::Create2, |tree| {
        let (marker, acl) = (&tree.markers()[0], Acl::parse_list("world:anyone:r").unwrap());
        tree.delete(marker);
        tree.create_with(marker, None, CreateMode::Persistent, acl);
    });
    mount.mkdir("/d").await.unwrap();
    assert_eq!((mount.names("/").await, mount.tree.markers()), (vec!["d".into()], vec![]));
}

#[tokio::test]
async fn markers_are_open_if_the_servers_do_not_know_the_mounts_identity() {
    let tree = TestTree::new();
    let identities = vec![("x509".into(), "CN=web1".into())];
    let options = MountOptions { identities, ..MountOptions::default() };
    let filesystem = filesystem_of(&tree, &options);
    let mount = Mount { tree, filesystem };
    mount.tree.create("/f", Some("old"));
    mount.write_file("/f", libc::O_TRUNC, "new").await.unwrap();
    assert_eq!(mount.tree.markers().len(), 1);
}

#[tokio::test]
async fn a_failure_of_the_client_has_its_errno() {
    let (scheme, chroot, servers) = Default::default();
    let code = |code| Error::Service { code, operation: OpCode::Sync, path: "/".into() };
    for (error, errno) in [
        (Error::AuthFailed { scheme }, Errno::EACCES),
        (Error::MissingChroot { chroot, servers }, Errno::ENOENT),
        (znodefs_wire::path::validate("relative").unwrap_err().into(), Errno::EINVAL),
        (code(ErrorCode::NodeExists), Errno::EEXIST),
        (code(ErrorCode::NotEmpty), Errno::ENOTEMPTY),
    ] {
        let mount = Mount::new();
        mount.tree.fail(OpCode::Sync, error);
        assert_eq!(mount.call(ROOT, Call::FsyncDirectory).await.err(), Some(errno));
    }
}

#[tokio::test]
async fn calls_that_linux_answers_itself_have_its_results() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    mount.rename("/f", "/f").await.unwrap();
    assert_eq!(mount.mkdir("/@status").await, Err(Errno::EEXIST));
    let long = format!("/{}", "x".repeat(NAME_LENGTH_MAX + 1));
    assert_eq!(mount.mkdir(&long).await, Err(Errno::ENAMETOOLONG));
    assert_eq!(mount.names("/").await, ["f"]);
}

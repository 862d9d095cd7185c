//! Another client acts between two requests of one operation.

mod sweeps;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;

const OTHER_ACL: &str = "world:anyone:cdrwa,ip:10.0.0.1:r";

fn before_1970() -> SystemTime {
    UNIX_EPOCH - Duration::from_secs(5)
}

/// Does what `cp -p` does before it closes `/f`.
async fn begin_a_copy(mount: &Mount) -> HandleNo {
    let handle = mount.create("/f", libc::O_WRONLY | libc::O_EXCL).await.unwrap().1.handle;
    mount.write(handle, 0, "copy").await.unwrap();
    let (atime, mtime) = (Some(TimeOrNow::Now), Some(TimeOrNow::SpecificTime(before_1970())));
    mount
        .set_attributes("/f", AttributeChange { atime, mtime, ..Default::default() })
        .await
        .unwrap();
    handle
}

#[tokio::test]
async fn a_copy_keeps_its_time_after_a_change_of_its_value_or_acl() {
    let changes: [fn(&TestTree); 2] = [|it| it.set("/f", "x"), |it| it.set_acl("/f", OTHER_ACL)];
    for change in changes {
        let mount = Mount::new();
        let handle = begin_a_copy(&mount).await;
        mount.tree.before(OpCode::SetAcl, change);
        mount.close(handle).await.unwrap();
        assert_eq!(mount.tree.data("/f").as_deref(), Some("copy"));
        assert_eq!(mount.walk("/f").await.unwrap().mtime, before_1970());
    }
}

#[tokio::test]
async fn the_time_of_a_failed_copy_does_not_reach_another_file() {
    let mount = Mount::new();
    let handle = begin_a_copy(&mount).await;
    mount.tree.delete("/f");
    mount.tree.create("/f", Some(""));
    assert_eq!(mount.close(handle).await, Err(Errno::ESTALE));
    // A time is stored in the ACL.
    let new_file = mount.tree.stat("/f").unwrap();
    assert_eq!((new_file.aversion, new_file.version), (0, 0));
}

#[tokio::test]
async fn the_time_of_a_rejected_copy_does_not_reach_the_next_value() {
    let mount = Mount::new();
    let handle = begin_a_copy(&mount).await;
    mount.tree.reject(OpCode::SetData, znodefs_wire::ErrorCode::QuotaExceeded);
    assert_eq!(mount.close(handle).await, Err(Errno::EDQUOT));
    // The other client's value gets the version that the rejected copy would have written.
    mount.tree.set("/f", "other");
    assert_eq!(mount.tree.stat("/f").unwrap().version, 1);
    assert_ne!(mount.walk("/f").await.unwrap().mtime, before_1970());
}

#[tokio::test]
async fn chmod_keeps_a_concurrent_acl_and_spares_a_later_znode() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    mount.tree.before(OpCode::SetAcl, |tree| tree.set_acl("/f", OTHER_ACL));
    mount.set_attributes("/f", mode(0o755)).await.unwrap();
    assert_eq!(mount.walk("/f").await.unwrap().perm, 0o755);
    assert!(mount.tree.acl("/f").contains("ip:10.0.0.1:r"));

    mount.tree.before(OpCode::SetAcl, |tree| {
        tree.delete("/f");
        tree.create("/f", Some("y"));
    });
    assert_eq!(mount.set_attributes("/f", mode(0o700)).await, Err(Errno::ESTALE));
    assert_eq!(mount.walk("/f").await.unwrap().perm, 0o644);
}

#[tokio::test]
async fn a_rename_to_data_moves_the_newest_value() {
    let mount = Mount::new();
    mount.tree.create("/d", None);
    mount.tree.create("/f", Some("old"));
    mount.tree.before(OpCode::Multi, |tree| tree.set("/f", "new"));
    mount.rename("/f", "/d/@data").await.unwrap();
    assert_eq!((mount.tree.data("/d").as_deref(), mount.tree.stat("/f")), (Some("new"), None));
}

#[tokio::test]
async fn a_rename_gives_up_on_a_file_that_keeps_changing() {
    fn keep_writing(tree: &TestTree) {
        tree.set("/f", "busy");
        tree.before(OpCode::Multi, keep_writing);
    }
    let mount = Mount::new();
    mount.tree.create("/f", Some(""));
    keep_writing(&mount.tree);
    assert_eq!(mount.rename("/f", "/g").await, Err(Errno::EBUSY));
    assert_eq!((mount.tree.data("/f").as_deref(), mount.tree.stat("/g")), (Some("busy"), None));
}

/// Returns a mount with `/secret`, and with `/d/f` in a directory that admits no new znode.
async fn secret_and_kept_target() -> Mount {
    let mount = Mount::new();
    mount.tree.create("/d", None);
    mount.tree.create("/d/f", Some("public"));
    mount.tree.create("/secret", Some("secret"));
    mount.set_attributes("/secret", mode(0o600)).await.unwrap();
    mount.tree.set_acl("/d", "world:anyone:drwa");
    mount
}

#[tokio::test]
async fn a_target_that_cannot_be_created_again_is_restricted_before_it_gets_a_secret() {
    for kind in [RenameKind::Replace, RenameKind::Exchange] {
        let mount = secret_and_kept_target().await;
        let (sender, seen) = std::sync::mpsc::channel();
        mount.tree.before(OpCode::Multi, move |tree| {
            sender.send((tree.acl("/d/f"), tree.data("/d/f").unwrap())).unwrap();
        });
        mount.rename_as("/secret", "/d/f", kind).await.unwrap();

        let (acl, data) = seen.try_recv().unwrap();
        let ownership = mount.filesystem.access.ownership(&Acl::parse_list(&acl).unwrap(), false);
        assert_eq!((ownership.permissions, &*data), (0o600, "public"));
        assert_eq!(mount.tree.data("/d/f").as_deref(), Some("secret"));
    }
}

#[tokio::test]
async fn a_target_is_not_restricted_for_a_source_that_has_become_public() {
    for kind in [RenameKind::Replace, RenameKind::Exchange] {
        let mount = secret_and_kept_target().await;
        mount.tree.before(OpCode::Sync, |tree| tree.set_acl("/secret", "world:anyone:cdrwa"));
        mount.rename_as("/secret", "/d/f", kind).await.unwrap();
        assert_eq!(mount.tree.data("/d/f").as_deref(), Some("secret"));
        assert_eq!(mount.walk("/d/f").await.unwrap().perm, 0o644);
    }
}

#[tokio::test]
async fn a_rename_succeeds_although_its_target_is_deleted_before_it_gets_its_times() {
    let mount = secret_and_kept_target().await;
    mount.tree.before(OpCode::Multi, |_| {});
    mount.tree.before(OpCode::Exists, |tree| tree.delete("/d/f"));
    mount.rename("/secret", "/d/f").await.unwrap();
    assert_eq!([mount.tree.stat("/secret"), mount.tree.stat("/d/f")], [None; 2]);
}

#[tokio::test]
async fn a_file_that_gets_a_child_during_its_rename_moves_with_it() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("x"));
    mount.tree.before(OpCode::GetData, |tree| tree.create("/f/child", None));
    mount.rename("/f", "/g").await.unwrap();
    assert_eq!(mount.names("/g").await, ["@data", "child"]);
}

#[tokio::test]
async fn chmod_of_a_file_that_changes_and_goes_succeeds_only_if_it_was_applied() {
    let changes: [fn(&TestTree); 2] = [|it| it.set("/f", "y"), |it| it.set_acl("/f", OTHER_ACL)];
    for (change, is_applied) in changes.into_iter().zip([true, false]) {
        let mount = Mount::new();
        mount.tree.create("/f", Some("x"));
        mount.tree.before(OpCode::SetAcl, change);
        mount.tree.before(OpCode::GetAcl, |tree| tree.delete("/f"));
        assert_eq!(mount.set_attributes("/f", mode(0o755)).await.is_ok(), is_applied);
        assert_eq!(mount.tree.stat("/f"), None);
    }
}

#[tokio::test]
async fn chmod_does_not_revive_the_times_in_an_acl_that_a_client_has_copied() {
    let mount = Mount::new();
    mount.close(begin_a_copy(&mount).await).await.unwrap();
    let acl = Acl::parse_list(&mount.tree.acl("/f")).unwrap();
    mount.tree.create_with("/g", Some(""), CreateMode::Persistent, acl);
    mount.tree.set("/g", "the same version");
    mount.set_attributes("/g", mode(0o755)).await.unwrap();
    assert_ne!(mount.walk("/g").await.unwrap().mtime, before_1970());
}

#[tokio::test]
async fn a_removal_reaches_a_new_file_of_its_name_but_not_a_new_directory() {
    for is_directory_new in [false, true] {
        let mount = Mount::new();
        mount.tree.create("/d", None);
        mount.tree.create("/d/f", Some("x"));
        let directory = mount.inode("/d").await;
        mount.tree.before(OpCode::Delete, |tree| tree.delete("/d/f"));
        mount.tree.before(OpCode::GetAcl, move |tree| {
            if is_directory_new {
                tree.delete("/d");
                tree.create("/d", None);
            }
            tree.create("/d/f", Some("next"));
        });
        let removed = mount.call(directory, Call::Unlink("f".into())).await;
        assert_eq!([removed.is_err(), mount.tree.stat("/d/f").is_some()], [is_directory_new; 2]);
    }
}

//! Another client acts between two requests of one operation.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;

const OTHER_ACL: &str = "world:anyone:cdrwa,ip:10.0.0.1:r";

fn before_1970() -> SystemTime {
    UNIX_EPOCH - Duration::from_secs(5)
}

/// Does what `cp -p` does before it closes `/f`.
async fn begin_a_copy(mount: &Mount) -> u64 {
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
    // The time would apply to the version that the copy would have written.
    mount.tree.set("/f", "other");
    assert_ne!(mount.walk("/f").await.unwrap().mtime, before_1970());
}

#[tokio::test]
async fn chmod_keeps_a_concurrent_acl_and_spares_a_successor() {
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

#[tokio::test]
async fn a_target_that_cannot_be_created_again_is_restricted_before_it_gets_a_secret() {
    for kind in [RenameKind::Replace, RenameKind::Exchange] {
        let mount = Mount::new();
        mount.tree.create("/d", None);
        mount.tree.create("/d/f", Some("public"));
        mount.tree.create("/secret", Some("secret"));
        mount.set_attributes("/secret", mode(0o600)).await.unwrap();
        mount.tree.set_acl("/d", "world:anyone:drwa");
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

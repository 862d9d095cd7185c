//! What znodes inherit from their directory, and ACLs that must stay as they are.

use super::*;

fn acl(text: &str) -> Vec<Acl> {
    Acl::parse_list(text).unwrap()
}

fn private() -> Mount {
    let mount = Mount::with(|options| options.identities = vec![("digest".into(), "me:h".into())]);
    mount.tree.authenticate("digest", "me:h");
    let readers = acl("digest:me:h:cdrwa,digest:bob:h:r");
    mount.tree.create_with("/private", None, CreateMode::Persistent, readers);
    mount
}

fn stored(mount: &Mount, path: &str) -> String {
    Acl::format_list(&znodefs_mount_core::metadata::Metadata::without(&acl(&mount.tree.acl(path))))
}

#[tokio::test]
async fn a_private_directory_keeps_its_contents_private() {
    let mount = private();
    mount.create("/private/new", libc::O_WRONLY).await.unwrap();
    mount.set_attributes("/private/new", mode(0o666)).await.unwrap();
    mount.mkdir("/private/d").await.unwrap();
    mount.create("/private/d/deep", libc::O_WRONLY).await.unwrap();
    mount.tree.create("/public", Some("x"));
    mount.rename("/public", "/private/moved").await.unwrap();
    for name in ["new", "d", "d/deep", "moved"] {
        assert_eq!(stored(&mount, &format!("/private/{name}")), "digest:me:h:cdrwa,digest:bob:h:r");
    }
}

#[tokio::test]
async fn a_rename_does_not_store_a_masked_hash() {
    let mount = Mount::new();
    let text = "world:anyone:r,digest:alice:h:cdrwa";
    mount.tree.create_with("/k", Some("x"), CreateMode::Persistent, acl(text));
    assert_eq!(mount.rename("/k", "/k2").await, Err(Errno::EACCES));
    assert_eq!((stored(&mount, "/k").as_str(), mount.tree.stat("/k2")), (text, None));
}

#[tokio::test]
async fn nometadata_leaves_acls_alone() {
    let mount = Mount::with(|options| options.metadata = false);
    mount.create("/f", libc::O_WRONLY).await.unwrap();
    let mtime = Some(fuser::TimeOrNow::SpecificTime(std::time::UNIX_EPOCH));
    mount
        .set_attributes("/f", AttributeChange { mode: Some(0o700), mtime, ..Default::default() })
        .await
        .unwrap();
    mount.rename("/f", "/g").await.unwrap();
    assert_eq!(mount.tree.acl("/g"), "world:anyone:cdrwa");
}

#[tokio::test]
async fn chmod_of_a_directory_closes_a_file_whose_acl_changes_meanwhile() {
    let identities = [("digest", "me:h"), (znodefs_wire::role::SCHEME, "writer")];
    let identities = identities.map(|(scheme, id)| (scheme.into(), id.into()));
    let mount = Mount::with(|options| options.identities = identities.into());
    mount.tree.create("/d", None);
    mount.tree.create("/d/f", Some("x"));
    mount.tree.before(OpCode::SetAcl, |tree| tree.set_acl("/d/f", "world:anyone:rwa"));
    mount.set_attributes("/d", mode(0o700)).await.unwrap();
    assert!(!stored(&mount, "/d/f").contains("world"), "{}", stored(&mount, "/d/f"));
}

#[tokio::test]
async fn a_mount_that_only_the_servers_identify_keeps_a_directory_closed() {
    let mount = Mount::new();
    mount.tree.authenticate("digest", "me:h");
    mount.tree.create_with("/d", None, CreateMode::Persistent, acl("digest:me:h:cdrwa"));
    mount.mkdir("/d/new").await.unwrap();
    assert_eq!(stored(&mount, "/d/new"), "digest:me:h:cdrwa");
}

#[tokio::test]
async fn a_file_is_private_in_a_directory_that_has_become_unreadable() {
    let mount = private();
    mount.tree.create("/d", None);
    let directory = mount.inode("/d").await;
    mount.tree.set_acl("/d", "world:anyone:c");
    mount.filesystem.mkdir(ROOT_USER, directory, OsStr::new("new"), 0o755).await.unwrap();
    assert_eq!(stored(&mount, "/d/new"), "digest:me:h:cdrwa");
}

#[tokio::test]
async fn the_creator_of_a_read_only_file_writes_it_unless_its_acl_changes() {
    for is_widened in [false, true] {
        let mount = private();
        let flags = libc::O_CREAT | libc::O_WRONLY;
        let created = mount.filesystem.create(ROOT_USER, ROOT, OsStr::new("f"), 0o444, flags).await;
        let handle = created.unwrap().1.handle;
        mount.write(handle, 0, "x").await.unwrap();
        let expected = if is_widened {
            mount.tree.before(OpCode::SetAcl, |_| {});
            mount.tree.time_out(OpCode::SetAcl);
            (Ok(()), Some("x"))
        } else {
            mount.tree.reject(OpCode::SetAcl, znodefs_wire::ErrorCode::BadVersion);
            (Err(Errno::EACCES), Some(""))
        };
        let synced = mount.filesystem.fsync(handle).await;
        assert_eq!((synced, mount.tree.data("/f").as_deref()), expected);
    }
}

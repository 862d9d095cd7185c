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
    Acl::format_list(&crate::metadata::Metadata::without(&acl(&mount.tree.acl(path))))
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

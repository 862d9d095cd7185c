//! Renaming: a single multi, or EXDEV so that mv copies.

use znodefs::CreateMode;
use znodefs_tests::{World, on_every_backend};

fn errno(result: std::io::Result<()>) -> Option<i32> {
    result.unwrap_err().raw_os_error()
}

fn a_file_gets_another_name(world: &World) {
    world.sh("echo value > old; mv old new").ok();
    assert_eq!(world.sh("ls; cat new").ok(), "new\nzookeeper\nvalue\n");
}

fn a_rename_replaces_its_target_in_one_transaction(world: &World) {
    let mut client = world.client();
    world.sh("echo old > target; echo new > temporary").ok();
    let before = client.stat("/target").unwrap();
    world.sh("mv temporary target").ok();
    let after = client.stat("/target").unwrap();
    assert_eq!(after.czxid, before.czxid, "the target is still the same znode");
    assert_eq!(after.version, before.version + 1);
    assert_eq!(client.stat("/").unwrap().pzxid, after.mzxid, "set and deleted by one transaction");
    assert_eq!(client.data("/target").as_deref(), Some(&b"new\n"[..]));
    assert_eq!(client.stat("/temporary"), None);
}

fn a_small_subtree_is_moved_with_its_data(world: &World) {
    let mut client = world.client();
    world.sh("mkdir --parents a/b/c z; echo 1 > a/@data; echo 2 > a/b/file; touch a/empty").ok();
    world.sh("mv a z/moved").ok();
    assert_eq!(client.data("/z/moved").as_deref(), Some(&b"1\n"[..]));
    assert_eq!(client.data("/z/moved/b/file").as_deref(), Some(&b"2\n"[..]));
    assert_eq!(client.data("/z/moved/empty").as_deref(), Some(&b""[..]));
    assert_eq!(client.data("/z/moved/b/c"), None);
    assert_eq!(client.stat("/a"), None);
    assert_eq!(client.stat("/z/moved").unwrap().czxid, client.stat("/").unwrap().pzxid);
}

fn a_rename_over_another_file_type_is_rejected(world: &World) {
    world.sh("mkdir empty directory full; touch full/child file; echo x > directory/y").ok();
    let rename = |from: &str, to: &str| std::fs::rename(world.path(from), world.path(to));
    assert_eq!(errno(rename("file", "empty")), Some(libc::EISDIR));
    assert_eq!(errno(rename("directory", "file")), Some(libc::ENOTDIR));
    assert_eq!(errno(rename("directory", "full")), Some(libc::ENOTEMPTY));
    assert_eq!(errno(rename("missing", "new")), Some(libc::ENOENT));
    assert_eq!(errno(rename("directory", "directory/inside")), Some(libc::EINVAL));
    rename("directory", "empty").unwrap();
    assert_eq!(world.sh("cat empty/y; ls").ok(), "x\nempty\nfile\nfull\nzookeeper\n");
}

fn mv_copies_a_subtree_too_large_for_one_transaction(world: &World) {
    world.sh("mkdir big; for i in $(seq 40); do head -c 50000 /dev/zero > big/$i; done").ok();
    let rename = std::fs::rename(world.path("big"), world.path("moved"));
    assert_eq!(errno(rename), Some(libc::EXDEV));
    assert_eq!(world.client().children("/big").len(), 40, "nothing has moved");
    world.sh("mv big moved").ok();
    assert_eq!(world.client().children("/moved").len(), 40);
    assert_eq!(world.client().stat("/big"), None);
}

fn mv_refuses_an_ephemeral_znode_of_another_session(world: &World) {
    let mut client = world.client();
    client.create_with("/theirs", Some(b"x"), CreateMode::Ephemeral).unwrap();
    let rename = std::fs::rename(world.path("theirs"), world.path("ours"));
    assert_eq!(errno(rename), Some(libc::EBUSY));
    assert!(client.stat("/theirs").is_some());
}

/// The kernel refuses this itself. `cache/lagging.rs` has a target that it does not know yet.
fn mv_no_clobber_keeps_a_known_target(world: &World) {
    world.sh("echo one > a; echo two > b").ok();
    let ran = world.sh("mv --no-clobber a b");
    // GNU coreutils 9.4 reports the skip as a failure.
    assert!(ran.code == 0 || ran.stderr == "mv: not replacing 'b'\n", "{ran:#?}");
    assert_eq!(world.sh("cat a b").ok(), "one\ntwo\n");
}

fn open_files_remain_valid_after_a_rename(world: &World) {
    let script = "exec 9>a; echo one >&9; mv a b; echo two >&9; exec 9>&-; cat b; ls";
    assert_eq!(world.sh(script).ok(), "one\ntwo\nb\nzookeeper\n");
}

on_every_backend![
    a_file_gets_another_name,
    a_rename_replaces_its_target_in_one_transaction,
    a_small_subtree_is_moved_with_its_data,
    a_rename_over_another_file_type_is_rejected,
    mv_copies_a_subtree_too_large_for_one_transaction,
    mv_refuses_an_ephemeral_znode_of_another_session,
    mv_no_clobber_keeps_a_known_target,
    open_files_remain_valid_after_a_rename,
];

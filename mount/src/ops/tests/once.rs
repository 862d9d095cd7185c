//! Changes whose request or reply is lost, on servers that allow markers.

mod failed_calls;

use super::*;

/// Loses a reply or a request, and lets another client act before the retry.
fn lose(mount: &Mount, op_code: OpCode, reply: bool, act: impl FnOnce(&TestTree) + Send + 'static) {
    if reply {
        mount.tree.lose_reply(op_code)
    } else {
        mount.tree.lose_request(op_code)
    }
    mount.tree.before(op_code, act);
}

#[tokio::test]
async fn a_creation_reports_who_made_the_znode() {
    let mount = Mount::new();
    lose(&mount, OpCode::Create2, true, |_| {});
    mount.mkdir("/ours").await.unwrap();
    lose(&mount, OpCode::Create2, false, |tree| tree.create("/theirs", None));
    assert_eq!(mount.mkdir("/theirs").await, Err(Errno::EEXIST));
    lose(&mount, OpCode::Create2, true, |tree| tree.create("/ours/n0000000007", None));
    mount.mkdir("/ours/n@seq").await.unwrap();
    assert_eq!(mount.names("/ours").await, ["n0000000000", "n0000000007"]);
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.mkdir("/lock@eph,container").await.unwrap();
}

#[tokio::test]
async fn a_write_is_not_repeated() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("a"));
    lose(&mount, OpCode::SetData, true, |tree| tree.set("/f", "newer"));
    mount.write_file("/f", libc::O_WRONLY | libc::O_TRUNC, "older").await.unwrap();
    assert_eq!(mount.tree.data("/f").as_deref(), Some("newer"));
    for reply in [true, false] {
        mount.tree.set("/f", "x");
        // The other client appends the same byte.
        lose(&mount, OpCode::SetData, reply, |tree| {
            tree.set("/f", &(tree.data("/f").unwrap() + "x"));
        });
        mount.write_file("/f", libc::O_WRONLY | libc::O_APPEND, "x").await.unwrap();
        assert_eq!(mount.tree.data("/f").as_deref(), Some("xxx"));
    }
}

#[tokio::test]
async fn removals_and_renames_report_who_made_them() {
    let mount = Mount::new();
    for name in ["a", "b"] {
        mount.tree.create(&format!("/{name}"), Some(name));
    }
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.rename_as("/a", "/b", RenameKind::Exchange).await.unwrap();
    assert_eq!(mount.tree.data("/a").as_deref(), Some("b"));
    lose(&mount, OpCode::Multi, true, |tree| tree.delete("/c"));
    mount.rename("/a", "/c").await.unwrap();
    lose(&mount, OpCode::Delete, false, |tree| tree.delete("/b"));
    assert_eq!(mount.unlink("/b").await, Err(Errno::ENOENT));
}

#[tokio::test]
async fn a_descriptor_stays_with_its_file_when_a_replacement_loses_the_reply() {
    let mount = Mount::new();
    mount.tree.create("/config", Some("old"));
    mount.tree.create("/new", Some("new"));
    let [replaced, moved] = [
        mount.open("/config", libc::O_WRONLY | libc::O_APPEND).await.unwrap(),
        mount.open("/new", libc::O_WRONLY | libc::O_APPEND).await.unwrap(),
    ];
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.rename("/new", "/config").await.unwrap();
    let _ = mount.write(replaced, 0, " lost").await;
    let _ = mount.close(replaced).await;
    mount.write(moved, 0, " kept").await.unwrap();
    mount.close(moved).await.unwrap();
    assert_eq!(mount.tree.data("/config").as_deref(), Some("new kept"));
}

#[tokio::test]
async fn a_file_is_readable_after_its_replacement_has_lost_the_reply() {
    let mount = Mount::new();
    mount.tree.create("/config", Some("old"));
    mount.tree.create("/new", Some("new"));
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.rename("/new", "/config").await.unwrap();
    let handle = mount.open("/config", libc::O_RDONLY).await.unwrap();
    assert_eq!(mount.read(handle, 0).await, "new");
}

#[tokio::test]
async fn files_are_readable_after_an_exchange_with_a_replaced_one_has_lost_the_reply() {
    for (one, other) in [("/new", "/replaced"), ("/replaced", "/new")] {
        let mount = Mount::new();
        mount.tree.create("/replaced", Some("old"));
        mount.inode("/replaced").await;
        mount.tree.delete("/replaced");
        mount.tree.create("/replaced", Some("theirs"));
        mount.tree.create("/new", Some("ours"));
        mount.inode("/new").await;
        let (one, other) = (mount.place(one).await, mount.place(other).await);
        lose(&mount, OpCode::Multi, true, |_| {});
        mount.filesystem.rename(ROOT_USER, one, other, RenameKind::Exchange).await.unwrap();
        for (path, content) in [("/replaced", "ours"), ("/new", "theirs")] {
            let handle = mount.open(path, libc::O_RDONLY).await.unwrap();
            assert_eq!(mount.read(handle, 0).await, content);
        }
    }
}

/// What another client can do to the markers of a mount without credentials.
const INTERFERENCES: [fn(&TestTree, &str); 3] = [
    |tree, marker| tree.set(marker, ""),
    |tree, marker| tree.delete(marker),
    |tree, marker| {
        let data = tree.data(marker).unwrap();
        tree.delete(marker);
        tree.create(marker, Some(""));
        tree.set(marker, &format!("{}\n1", data.lines().next().unwrap()));
    },
];

#[tokio::test]
async fn a_lock_has_one_holder_whatever_others_do_to_the_marker() {
    for interfere in INTERFERENCES {
        for (name, op_code) in [("/l@eph", OpCode::Create2), ("/l@eph,container", OpCode::Multi)] {
            let mount = Mount::new();
            lose(&mount, op_code, false, move |tree| {
                interfere(tree, &tree.markers()[0]);
                tree.create_with("/l", None, CreateMode::Ephemeral, Acl::open());
            });
            assert_eq!(mount.mkdir(name).await, Err(Errno::EEXIST), "{name}");
            for reply in [true, false] {
                let mount = Mount::new();
                lose(&mount, op_code, reply, move |tree| interfere(tree, &tree.markers()[0]));
                mount.mkdir(name).await.unwrap();
                mount.rmdir(name).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_write_only_succeeds_if_it_was_made() {
    let results = [Ok(()), Err(Errno::ETIMEDOUT), Err(Errno::ETIMEDOUT)];
    for (interfere, expected) in INTERFERENCES.into_iter().zip(results) {
        let mount = Mount::new();
        mount.tree.create("/f", Some("old"));
        lose(&mount, OpCode::SetData, false, move |tree| interfere(tree, &tree.markers()[0]));
        assert_eq!(mount.write_file("/f", libc::O_TRUNC, "new").await, expected);
        // After `ETIMEDOUT`, the `RELEASE` retries the commit.
        assert_eq!(mount.tree.data("/f").unwrap(), "new");
        // The next change has a marker again.
        lose(&mount, OpCode::Create2, true, |_| {});
        mount.mkdir("/d").await.unwrap();
    }
}

#[tokio::test]
async fn a_long_value_survives_many_lost_requests() {
    let mount = Mount::new();
    mount.tree.create("/f", Some("old"));
    for _ in 0..10 {
        mount.tree.lose_request(OpCode::SetData);
    }
    let value = "x".repeat(600_000);
    mount.write_file("/f", libc::O_TRUNC, &value).await.unwrap();
    assert!(mount.tree.data("/f") == Some(value));
}

#[tokio::test]
async fn a_rename_takes_a_lock_in_an_area_without_its_reply() {
    let mount = Mount::new();
    let area = znodefs_file_view::metadata::as_lock_area(&Acl::open(), &Default::default());
    mount.tree.create_with("/run", None, CreateMode::Persistent, area);
    mount.mkdir("/run/new").await.unwrap();
    lose(&mount, OpCode::Multi, true, |_| {});
    mount.rename("/run/new", "/run/lock").await.unwrap();
    let lock = mount.inode("/run/lock").await;
    mount.tree.delete(&format!("/run/lock/{}", znodefs_mount_core::naming::HOLDER));
    let late = mount.filesystem.create(ROOT_USER, lock, OsStr::new("pid"), 0o644, 0).await;
    assert_eq!(late.map(drop), Err(Errno::ENOENT), "the lock was broken");
}

#[test]
fn versions_skip_the_one_that_means_any() {
    let next = [0, i32::MAX, -2].map(crate::tree::next_version);
    assert_eq!(next, [1, i32::MIN, 0]);
}

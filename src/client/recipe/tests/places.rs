//! The paths at which a lock is refused, and the marks by which it recognizes the locks of mounts.

use super::lock_directory::{HOLDER, is_lock_directory, is_marked, may_be_lock_directory};
use super::tree::Tree;
use super::*;
use crate::acl::metadata_entry::has_ttl_lock_mark;

const FILE: Option<&str> = Some("/p is a file");
const LOCK: Option<&str> = Some("/p is ephemeral or a mkdir lock");

fn with_fields(fields: &str) -> Vec<Acl> {
    acl(&format!("world:anyone:cdrwa,digest:znodefs;{fields}:x:"))
}

/// Creates `/p` with the stat of a lock directory, but without a mark.
fn put_lock_directory(tree: &mut Tree) {
    let stat = &mut tree.put("/p").stat;
    (stat.version, stat.cversion) = (1, 1);
}

/// Creates `/p` with data that was never set.
fn put_data(tree: &mut Tree, data: &'static str) {
    let znode = tree.put("/p");
    (znode.data, znode.stat.data_length) = (Some(data.into()), data.len() as i32);
}

/// What `/p` is, and the refusals of a lock at it and below it.
type Case = (&'static str, fn(&mut Tree), [Option<&'static str>; 2]);

async fn check(cases: impl IntoIterator<Item = Case>) {
    for (what, prepare, refusals) in cases {
        for (path, refusal) in [("/p", refusals[0]), ("/p/a/l", refusals[1])] {
            let (mut server, client) = Server::start();
            prepare(&mut server.tree);
            let before = server.tree.zxid;
            match (server.run(client.lock(path)).await, refusal) {
                (Ok(_), None) => {}
                (Err(RecipeError::Refused(reason)), Some(start)) if reason.starts_with(start) => {
                    assert_eq!(server.tree.zxid, before);
                }
                (result, _) => panic!("{path}, where /p is {what}: {result:?}"),
            }
        }
    }
}

#[tokio::test]
async fn no_queue_is_created_in_the_lock_of_a_mount_or_in_place_of_data() {
    let cases: [Case; _] = [
        ("missing", |_| {}, [None, None]),
        ("a directory of a mount", |tree| tree.put("/p").acl = with_fields("uid=1"), [None, None]),
        ("an idle queue of kazoo", |tree| put_data(tree, ""), [None, None]),
        ("a znode with data", |tree| put_data(tree, "text"), [FILE, None]),
        ("an ephemeral znode", |tree| drop(tree.put_ephemeral("/p", "")), [LOCK, LOCK]),
        ("a lock with a TTL", |tree| tree.put("/p").acl = with_fields("a;lock=ttl"), [LOCK, LOCK]),
        ("like a lock directory", put_lock_directory, [None, None]),
        (
            "a lock directory",
            |tree| {
                put_lock_directory(tree);
                tree.at("/p").acl = with_fields("uid=1;lock=directory");
            },
            [LOCK, LOCK],
        ),
    ];
    check(cases).await;
}

#[tokio::test]
async fn no_queue_is_created_in_an_empty_file() {
    let cases: [Case; _] = [
        (
            "an emptied file",
            |tree| {
                put_data(tree, "text");
                tree.set("/p", "");
            },
            [FILE, FILE],
        ),
        (
            "an empty file of a mount",
            |tree| {
                put_data(tree, "");
                tree.at("/p").acl = with_fields("uid=1");
            },
            [FILE, FILE],
        ),
        (
            "a former parent with data",
            |tree| {
                put_data(tree, "text");
                tree.at("/p").stat.cversion = 2;
            },
            [None, None],
        ),
        (
            "an empty znode under flock",
            |tree| {
                put_data(tree, "");
                tree.put_ephemeral("/znodefs/locks/%2Fp/a__lock__", "flock");
            },
            [FILE, FILE],
        ),
        (
            "an empty znode that was under flock",
            |tree| {
                put_data(tree, "");
                tree.put("/znodefs/locks/%2Fp");
            },
            [None, None],
        ),
        (
            "a parent under flock",
            |tree| {
                tree.put("/p/child");
                tree.put_ephemeral("/znodefs/locks/%2Fp/a__lock__", "flock");
            },
            [None, None],
        ),
    ];
    check(cases).await;
}

#[tokio::test]
async fn only_the_nearest_znode_below_the_root_decides() {
    let (mut server, client) = Server::start();
    server.tree.set("/", "");
    server.tree.at("/").stat.cversion = 0;
    let _top = server.run(client.lock("/l")).await.unwrap();

    server.tree.put("/p/q");
    server.tree.at("/p").acl = with_fields("lock=ttl");
    let _below = server.run(client.lock("/p/q/l")).await.unwrap();
}

#[test]
fn only_the_entry_of_a_mount_has_marks() {
    assert!(has_ttl_lock_mark(&with_fields("lock=ttl;uid=1")));
    for other in
        ["digest:znodefs;lock=ttl:x:r", "digest:ann;lock=ttl:x:", "sasl:znodefs;lock=ttl:x:"]
    {
        assert!(!has_ttl_lock_mark(&acl(other)), "{other}");
    }
    assert!(!has_ttl_lock_mark(&with_fields("lock=ttl2")));
}

#[test]
fn a_lock_directory_has_its_stat_and_its_mark() {
    use crate::{Stat, Zxid};
    let (stat, marked) =
        (Stat { version: 1, cversion: 1, ..Stat::default() }, with_fields("lock=directory"));
    assert!(is_marked(&stat, &marked));
    assert!(!is_marked(&stat, &with_fields("uid=1")));
    assert!(!is_marked(&stat, &acl("sasl:znodefs;lock=directory:x:")));
    for other in [
        Stat { version: 0, ..stat },
        Stat { version: 2, ..stat },
        Stat { mzxid: Zxid(2), ..stat },
        Stat { data_length: 1, ..stat },
        Stat { cversion: 0, ..stat },
    ] {
        assert!(!may_be_lock_directory(&other) && !is_marked(&other, &marked), "{other:?}");
    }
}

#[tokio::test]
async fn a_lock_directory_is_found_by_its_mark_or_its_holder() {
    let (mut server, client) = Server::start();
    let holder = format!("/p/{HOLDER}");
    let ask = async |server: &mut Server, acl: Option<&[Acl]>| {
        let stat = server.tree.at("/p").stat;
        let found = server.run(is_lock_directory(&client, "/p", &stat, acl)).await;
        (found.unwrap(), server.take_requests().len())
    };
    server.tree.put("/p");
    assert_eq!(ask(&mut server, None).await, (false, 0));
    put_lock_directory(&mut server.tree);
    assert_eq!(ask(&mut server, None).await, (false, 1));
    assert_eq!(ask(&mut server, Some(&with_fields("lock=directory"))).await, (true, 0));

    server.tree.put_ephemeral(&holder, "");
    assert_eq!(ask(&mut server, None).await, (false, 2), "another transaction has created it");
    server.tree.at(&holder).stat.czxid = server.tree.at("/p").stat.czxid;
    assert_eq!(ask(&mut server, Some(&Acl::open())).await, (true, 1));
    server.tree.at(&holder).acl = unreadable();
    server.tree.at("/p").acl = unreadable();
    assert_eq!(ask(&mut server, None).await, (true, 2));
    server.tree.at("/p").acl = with_fields("lock=directory");
    assert_eq!(ask(&mut server, None).await, (true, 1));
}

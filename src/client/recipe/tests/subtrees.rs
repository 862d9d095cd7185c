//! [`Client::create_all`], [`Client::delete_all`] and the walks of [`subtree`].

use super::subtree::remove::remove_subtree;
use super::subtree::walk::TreeWalk;
use super::subtree::{WINDOW, absolute, is_acl_pin, is_marker, pipeline};
use super::*;
use crate::CreateMode;
use crate::wire::filter::MARKER_PREFIX;

fn with_znodes(paths: &[&str]) -> (Server, Client) {
    let (mut server, client) = Server::start();
    for path in paths {
        server.tree.put(path);
    }
    server.take_requests();
    (server, client)
}

/// Returns `PATH DEPTH` for each visit, with `last` for a last sibling, and `PATH failed`.
async fn visits(server: &mut Server, mut walk: TreeWalk<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        lines.push(match server.run(walk.next()).await {
            Ok(Some(visit)) => {
                let last = if visit.is_last { " last" } else { "" };
                format!("{} {}{last}", visit.path, visit.depth)
            }
            Ok(None) => return lines,
            Err((path, _)) => format!("{path} failed"),
        });
    }
}

#[tokio::test]
async fn a_walk_is_depth_first_and_takes_a_round_trip_for_each_level() {
    let (mut server, client) = with_znodes(&["/t/b/y", "/t/b/x/deep", "/t/a/z"]);
    let all = [
        "/t 0 last",
        "/t/a 1",
        "/t/a/z 2 last",
        "/t/b 1 last",
        "/t/b/x 2",
        "/t/b/x/deep 3 last",
        "/t/b/y 2 last",
    ];
    assert_eq!(visits(&mut server, TreeWalk::new(&client, "/t")).await, all);
    assert_eq!((server.round_trips, server.requests.len()), (4, all.len()));

    let top = server.run(TreeWalk::new(&client, "/t").next()).await.unwrap().unwrap();
    assert_eq!(top.stat, server.tree.at("/t").stat);
    assert!(server.tree.watches.is_empty());
}

#[tokio::test]
async fn a_walk_stops_at_its_depth_and_at_unwanted_znodes() {
    let (mut server, client) = with_znodes(&["/t/a/x", "/t/b/y"]);
    assert_eq!(visits(&mut server, TreeWalk::with_depth(&client, "/t", 0)).await, ["/t 0 last"]);
    let shallow = visits(&mut server, TreeWalk::with_depth(&client, "/t", 1)).await;
    assert_eq!(shallow, ["/t 0 last", "/t/a 1", "/t/b 1 last"]);
    let chosen =
        visits(&mut server, TreeWalk::new(&client, "/t").only(|path| path != "/t/b")).await;
    assert_eq!(chosen, ["/t 0 last", "/t/a 1 last", "/t/a/x 2 last"]);
}

#[tokio::test]
async fn a_walk_skips_deleted_znodes_and_continues_after_errors() {
    let (mut server, client) = with_znodes(&["/t/a/hidden", "/t/b", "/t/c"]);
    server.tree.at("/t/a").acl = unreadable();
    server.on(OpCode::GetChildren2, Fault::None);
    server.before(OpCode::GetChildren2, |tree| tree.delete("/t/b"));
    let found = visits(&mut server, TreeWalk::new(&client, "/t")).await;
    assert_eq!(found, ["/t 0 last", "/t/a failed", "/t/c 1 last"]);
    assert_eq!(visits(&mut server, TreeWalk::new(&client, "/no")).await, ["/no failed"]);
}

#[tokio::test]
async fn a_walk_passes_over_pins_also_in_a_chroot() {
    let [pin, own_pin, marker] =
        ["acl-1", "7-acl-1", "7"].map(|end| format!("{MARKER_PREFIX}{end}"));
    assert!(is_acl_pin(&pin) && is_acl_pin(&own_pin) && !is_acl_pin(&marker));
    for (chroot, top) in [("", "/zookeeper"), ("/zookeeper", "/")] {
        let (mut server, client) = Server::with(chroot, ClientOptions::default());
        server.tree.put(&pin);
        server.tree.put(&marker);
        let found = visits(&mut server, TreeWalk::new(&client, top)).await;
        assert_eq!(found[1..], [format!("{} 1 last", &marker[chroot.len()..])]);
        assert_eq!(is_marker(&client, &marker), chroot.is_empty());
        assert!(!is_marker(&client, top));
        assert_eq!(absolute(client.chroot(), top), "/zookeeper");
    }
}

#[tokio::test]
async fn a_pipeline_keeps_a_window_of_requests_in_flight_until_it_fails() {
    let (sent, mut received) = (Cell::new(0), Vec::new());
    let send = |number: &usize| std::future::ready(sent.replace(sent.get() + 1) + number);
    let result = pipeline(0..2 * WINDOW, send, |number, reply| {
        received.push((reply, sent.get()));
        if number == 1 { Err("failed") } else { Ok(()) }
    });
    assert_eq!(result.await, Err("failed"));
    assert_eq!(received, [(0, WINDOW), (2, WINDOW + 1)]);
}

#[tokio::test]
async fn create_all_creates_only_what_is_missing() {
    let (mut server, client) = with_znodes(&["/closed/open"]);
    server.tree.at("/closed").acl = acl("world:anyone:r");
    server.tree.at("/closed/open").acl = unreadable();
    let entries = acl("ip:10.0.0.1:cr");
    for _ in 0..2 {
        assert_eq!(
            server.run(client.create_all("/closed/open/a/b", entries.clone())).await,
            Ok(())
        );
    }
    assert_eq!(server.count(OpCode::Create2), 2);
    assert!(server.tree.watches.is_empty());
    for path in ["/closed/open/a", "/closed/open/a/b"] {
        let znode = server.tree.at(path);
        assert_eq!(
            (znode.mode, &znode.data, &znode.acl),
            (CreateMode::Persistent, &None, &entries)
        );
    }
    let refused = server.run(client.create_all("/closed/other", entries)).await;
    assert_eq!(code(refused), Some(ErrorCode::NoAuth));
}

#[tokio::test]
async fn create_all_is_right_beside_other_clients_and_reports_errors() {
    let (mut server, client) = with_znodes(&["/a/b"]);
    server.before(OpCode::Sync, |tree| tree.delete("/a"));
    server.before(OpCode::Create2, |tree| tree.put("/a").data = None);
    assert_eq!(server.run(client.create_all("/a/b", Acl::open())).await, Ok(()));
    assert!(server.tree.has("/a/b"));

    for operation in [OpCode::Sync, OpCode::Exists] {
        server.on(operation, Fault::Refuse(ErrorCode::BadArguments));
        let result = server.run(client.create_all("/a/b", Acl::open())).await;
        assert_eq!(code(result), Some(ErrorCode::BadArguments));
    }
}

#[tokio::test]
async fn delete_all_accepts_a_missing_znode_and_spares_the_root_of_a_chroot() {
    let (mut server, client) = Server::with("/app", ClientOptions::default());
    server.tree.put("/app/t/a/b");
    server.tree.put("/app/t-sibling");
    assert!(server.run(client.delete_all("/")).await.is_err());
    for _ in 0..2 {
        assert_eq!(server.run(client.delete_all("/t")).await, Ok(()));
    }
    assert_eq!(server.tree.children("/app"), ["/app/t-sibling"]);
}

#[tokio::test]
async fn a_znode_that_may_not_be_deleted_keeps_its_children() {
    let (mut server, client) = with_znodes(&["/t/a/x", "/t/b"]);
    server.tree.at("/t").acl = acl("world:anyone:r");
    assert_eq!(code(server.run(client.delete_all("/t/a")).await), Some(ErrorCode::NoAuth));
    assert!(server.tree.has("/t/a/x"));
}

#[tokio::test]
async fn a_removal_continues_after_a_failure_and_returns_the_first() {
    let (mut server, client) = with_znodes(&["/t/a", "/t/b/x"]);
    server.tree.at("/t/b").acl = acl("world:anyone:r");
    let mut progress = Vec::new();
    let removal = remove_subtree(&client, "/t", |done, total| progress.push((done, total)));
    let (path, error) = server.run(removal).await.unwrap_err();
    assert_eq!((path.as_str(), error.code()), ("/t/b/x", Some(ErrorCode::NoAuth)));
    assert_eq!(progress, [(1, 4), (2, 4), (3, 4), (4, 4)]);
    assert_eq!(server.tree.children("/t"), ["/t/b"]);

    server.tree.at("/t/b").acl = unreadable();
    assert_eq!(code(server.run(client.delete_all("/t")).await), Some(ErrorCode::NoAuth));
}

#[tokio::test]
async fn a_removal_is_right_beside_other_clients() {
    let (mut server, client) = with_znodes(&["/t/a", "/t/b", "/u/a"]);
    server.on(OpCode::Delete, Fault::None);
    server.before(OpCode::Delete, |tree| {
        tree.delete("/t/a");
        tree.put("/t/new");
    });
    assert_eq!(server.run(remove_subtree(&client, "/t", |_, _| {})).await, Ok(()));
    server.before(OpCode::GetChildren2, |tree| tree.delete("/u"));
    assert_eq!(server.run(remove_subtree(&client, "/u", |_, _| {})).await, Ok(()));
    assert_eq!(server.tree.children("/"), [""; 0]);
}

#[tokio::test]
async fn a_removal_gives_up_after_ten_rounds() {
    let (mut server, client) = with_znodes(&["/t"]);
    for _ in 0..20 {
        server.on(OpCode::Delete, Fault::Refuse(ErrorCode::NotEmpty));
    }
    assert_eq!(code(server.run(client.delete_all("/t")).await), Some(ErrorCode::NotEmpty));
    assert_eq!(server.count(OpCode::GetChildren2), 10);
}

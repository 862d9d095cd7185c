//! [`Client::watch`], [`Client::watch_subtree`] and [`Changes`].

use super::tree::{Tree, Watch};
use super::*;
use crate::Zxid;
use crate::wire::EventType;
use crate::wire::filter::MARKER_PREFIX;

const NOTHING: [&str; 0] = [];
/// The number of events that a stream keeps for its reader.
const BACKLOG: usize = 10_000;

/// Returns all that a stream has to report. Drops each wait.
async fn items(server: &mut Server, changes: &mut Changes) -> Vec<WatchItem> {
    let mut items = Vec::new();
    server.settle().await;
    loop {
        items.extend(std::iter::from_fn(|| poll_once(changes.next())?).map(Result::unwrap));
        let before = server.round_trips;
        server.settle().await;
        if server.round_trips == before {
            return items;
        }
    }
}

async fn lines(server: &mut Server, changes: &mut Changes) -> Vec<String> {
    let line = |item| match item {
        WatchItem::Change { kind, path, .. } => format!("{} {path}", kind.name()),
        WatchItem::Ready(_) => "ready".into(),
        WatchItem::Disconnected => "disconnected".into(),
        WatchItem::CaughtUp { is_new_session: true, changes, .. } => format!("renewed {changes}"),
        WatchItem::CaughtUp { changes, .. } => format!("caught up {changes}"),
    };
    items(server, changes).await.into_iter().map(line).collect()
}

/// Returns the streams of the subtree and of the single znode `/t`, after they are ready.
async fn watching(server: &mut Server, client: &Client) -> (Changes, Changes) {
    let mut all = server.run(client.watch_subtree("/t")).await.unwrap();
    let mut top = server.run(client.watch("/t")).await.unwrap();
    for changes in [&mut all, &mut top] {
        assert_eq!(lines(server, changes).await.last().unwrap(), "ready");
    }
    (all, top)
}

fn flood(tree: &mut Tree, path: &str) {
    (0..BACKLOG + 5).for_each(|_| tree.set(path, "hot"));
}

#[tokio::test]
async fn existing_znodes_come_first_and_items_have_their_zxids() {
    let (mut server, client) = Server::start();
    server.tree.put("/t/a");
    server.tree.set("/t", "text");
    let mut changes = server.run(client.watch_subtree("/t")).await.unwrap();
    let change = |kind, path: &str, zxid: Option<i64>| WatchItem::Change {
        kind,
        path: path.into(),
        zxid: zxid.map(Zxid),
    };
    let present = |path, zxid| change(ChangeKind::Present, path, Some(zxid));
    let first = [present("/t", 4), present("/t/a", 3), WatchItem::Ready(Zxid(4))];
    assert_eq!(items(&mut server, &mut changes).await, first);

    server.tree.delete("/t/a");
    server.tree.put("/t/b");
    server.settle().await;
    server.cut();
    server.tree.delete("/t/b");
    server.tree.put("/t/c");
    server.tree.set("/t/c", "text");
    let outage = Duration::from_millis(5);
    tokio::time::sleep(outage).await;
    server.mend();
    let mut later = items(&mut server, &mut changes).await;
    assert!(
        matches!(later.pop(), Some(WatchItem::CaughtUp { outage: time, .. }) if time >= outage)
    );
    let expected = [
        change(ChangeKind::Deleted, "/t/a", Some(5)),
        change(ChangeKind::Created, "/t/b", Some(6)),
        WatchItem::Disconnected,
        change(ChangeKind::Deleted, "/t/b", None),
        change(ChangeKind::Created, "/t/c", Some(8)),
    ];
    assert_eq!(later, expected);
}

#[tokio::test]
async fn streams_of_one_client_get_their_own_changes_once() {
    for is_old in [false, true] {
        let (mut server, client) = Server::start();
        server.tree.is_old = is_old;
        let (mut all, mut top) = watching(&mut server, &client).await;
        let _everything = server.run(client.watch_subtree("/")).await.unwrap();
        server.settle().await;
        server.tree.put("/t-sibling");
        server.tree.put("/t/a/b");
        server.tree.set("/t/a", "text");
        server.tree.set("/t", "text");
        server.take_requests();
        let created =
            ["created /t", "created /t/a", "created /t/a/b", "changed /t/a", "changed /t"];
        assert_eq!(lines(&mut server, &mut all).await, created);
        assert_eq!(lines(&mut server, &mut top).await, ["created /t", "children /t", "changed /t"]);
        assert_eq!(server.requests.is_empty(), !is_old, "only old servers need more requests");

        server.close();
        assert_eq!(lines(&mut server, &mut all).await, ["disconnected", "caught up 0"]);
        assert_eq!(lines(&mut server, &mut top).await, ["disconnected", "caught up 0"]);
        server.tree.delete("/t");
        let deleted = ["deleted /t/a/b", "deleted /t/a", "deleted /t"];
        assert_eq!(lines(&mut server, &mut all).await, deleted);
        assert_eq!(lines(&mut server, &mut top).await, ["children /t", "deleted /t"]);
    }
}

#[tokio::test]
async fn on_old_servers_other_watches_take_nothing_from_a_stream() {
    let (mut server, client) = Server::start();
    server.tree.is_old = true;
    server.tree.put("/t");
    let mut top = server.run(client.watch("/t")).await.unwrap();
    lines(&mut server, &mut top).await;
    server.run(client.get_children("/t", true)).await.unwrap();
    server.settle().await;
    server.tree.put("/t/a");
    server.tree.put("/t/b");
    assert_eq!(lines(&mut server, &mut top).await, ["children /t", "children /t"]);

    let (mut all, _second) = watching(&mut server, &client).await;
    server.run(client.exists("/t", true)).await.unwrap();
    server.tree.set("/t/a", "text");
    assert_eq!(lines(&mut server, &mut all).await, ["changed /t/a"]);
    server.take_requests();
    server.run(client.get_children("/t", true)).await.unwrap();
    server.run(client.get_data("/t", false)).await.unwrap();
    server.run(client.get_data("/t/a", true)).await.unwrap();
    assert_eq!(server.count(OpCode::AddWatch), 0);
}

#[tokio::test]
async fn on_old_servers_a_deletion_beside_a_recursive_watch_changes_the_children_once() {
    let (mut server, client) = Server::start();
    server.tree.is_old = true;
    server.tree.put("/t/a");
    let (_all, mut top) = watching(&mut server, &client).await;
    server.tree.delete("/t/a");
    assert_eq!(lines(&mut server, &mut top).await, ["children /t"]);
}

#[tokio::test]
async fn a_new_stream_gets_no_event_from_before_its_watch() {
    let (mut server, client) = Server::start();
    let _earlier = watching(&mut server, &client).await;
    server.before(OpCode::AddWatch, |tree| tree.put("/t").data = None);
    let mut changes = server.run(client.watch("/t")).await.unwrap();
    assert_eq!(lines(&mut server, &mut changes).await, ["present /t", "ready"]);
}

#[tokio::test]
async fn the_last_stream_of_a_watch_removes_it_and_ends_the_session() {
    let (mut server, client) = Server::start();
    let (all, top) = watching(&mut server, &client).await;
    drop(watching(&mut server, &client).await);
    drop((client, top));
    server.settle().await;
    assert_eq!(server.tree.watches, [("/t".into(), Watch::Recursive)].into());
    assert_eq!(server.count(OpCode::CloseSession), 0);

    drop(all);
    server.settle().await;
    assert!(server.tree.watches.is_empty() && server.count(OpCode::CloseSession) == 1);
}

#[tokio::test]
async fn a_waiting_reader_is_woken() {
    let (mut server, client) = Server::start();
    let (mut all, _top) = watching(&mut server, &client).await;
    let reader = spawn(async move { all.next().await });
    server.settle().await;
    server.tree.put("/t");
    assert!(server.run(reader).await.unwrap().is_some());
}

#[tokio::test]
async fn after_an_outage_only_the_results_are_reported() {
    for (end, last) in [(Server::mend as fn(&mut _), "caught up"), (Server::expire, "renewed")] {
        let (mut server, client) = Server::start();
        server.tree.put("/t/replaced/child");
        let (mut all, mut top) = watching(&mut server, &client).await;
        server.cut();
        server.tree.set("/t", "one");
        server.tree.set("/t", "two");
        server.tree.delete("/t/replaced");
        server.tree.put("/t/replaced");
        end(&mut server);

        let replaced = ["deleted /t/replaced/child", "deleted /t/replaced", "created /t/replaced"];
        let found = lines(&mut server, &mut all).await;
        assert_eq!(
            found,
            [&["disconnected", "changed /t"][..], &replaced, &[&format!("{last} 4")]].concat()
        );
        let found = lines(&mut server, &mut top).await;
        assert_eq!(found, ["disconnected", "changed /t", "children /t", &format!("{last} 2")]);
    }
}

#[tokio::test]
async fn a_connection_that_is_lost_during_a_comparison_belongs_to_the_same_outage() {
    let (mut server, client) = Server::start();
    server.tree.put("/t/a");
    let (mut all, _top) = watching(&mut server, &client).await;
    server.expire();
    server.tree.set("/t", "text");
    server.tree.set("/t/a", "text");
    server.on(OpCode::GetChildren2, Fault::None);
    server.on(OpCode::GetChildren2, Fault::LoseReply);
    let expected = ["disconnected", "changed /t", "disconnected", "changed /t/a", "renewed 2"];
    assert_eq!(lines(&mut server, &mut all).await, expected);
}

#[tokio::test]
async fn what_a_restore_has_undone_is_reported_also_to_a_slow_reader() {
    for is_slow in [false, true] {
        let (mut server, client) = Server::start();
        for path in ["/t/back/child", "/t/changed", "/t/replaced", "/t/same"] {
            server.tree.put(path);
        }
        let backup = server.tree.znodes.clone();
        server.tree.delete("/t/back");
        let (mut all, mut top) = watching(&mut server, &client).await;
        server.tree.set("/t/changed", "bad");
        server.tree.delete("/t/replaced");
        server.tree.put("/t/replaced");
        server.tree.put("/t/later");
        lines(&mut server, &mut all).await;
        lines(&mut server, &mut top).await;

        if is_slow {
            flood(&mut server.tree, "/t/changed");
            server.settle().await;
        }
        server.expire();
        server.tree.znodes = backup;
        let found = lines(&mut server, &mut all).await;
        let expected = [
            "deleted /t/later",
            "deleted /t/replaced",
            "created /t/replaced",
            "changed /t/changed",
            "created /t/back",
            "created /t/back/child",
            "renewed 6",
        ];
        assert_eq!(found[if is_slow { BACKLOG } else { 1 }..], expected);
        assert_eq!(
            lines(&mut server, &mut top).await,
            ["disconnected", "children /t", "renewed 1"]
        );
    }
}

#[tokio::test]
async fn an_expiry_during_the_first_comparison_creates_nothing() {
    let (mut server, client) = Server::start();
    server.tree.put("/t");
    let mut changes = server.run(client.watch("/t")).await.unwrap();
    server.expire();
    let expected = ["disconnected", "present /t", "renewed 1", "ready"];
    assert_eq!(lines(&mut server, &mut changes).await, expected);
}

#[tokio::test]
async fn unreadable_znodes_are_left_out_until_they_become_readable() {
    let (mut server, client) = Server::start();
    server.tree.put("/t/hidden").acl = unreadable();
    let mut changes = server.run(client.watch_subtree("/t")).await.unwrap();
    assert_eq!(lines(&mut server, &mut changes).await, ["present /t", "ready"]);
    server.expire();
    assert_eq!(lines(&mut server, &mut changes).await, ["disconnected", "renewed 0"]);

    // The event has a later zxid than the stat. Within a session, that does not mean a restore.
    server.tree.at("/t/hidden").acl = Acl::open();
    server.tree.zxid.0 += 1;
    server.tree.notify(EventType::NodeCreated, "/t/hidden");
    assert_eq!(lines(&mut server, &mut changes).await, ["created /t/hidden"]);
    server.close();
    assert_eq!(lines(&mut server, &mut changes).await, ["disconnected", "caught up 0"]);
}

#[tokio::test]
async fn a_subtree_that_becomes_readable_again_is_compared() {
    let (mut server, client) = Server::start();
    server.tree.put("/t/a");
    let (mut all, mut top) = watching(&mut server, &client).await;
    server.tree.znodes.remove("/t/a");
    server.tree.notify(EventType::NodeCreated, "/t");
    assert_eq!(lines(&mut server, &mut all).await, ["deleted /t/a"]);
    assert_eq!(lines(&mut server, &mut top).await, ["created /t"]);

    // It is closed again at once, which is an error only after an outage.
    server.tree.at("/t").acl = unreadable();
    server.tree.notify(EventType::NodeCreated, "/t");
    assert_eq!(lines(&mut server, &mut all).await, NOTHING);
    server.close();
    assert_eq!(server.run(all.next()).await, Some(Ok(WatchItem::Disconnected)));
    assert_eq!(code(server.run(all.next()).await.unwrap()), Some(ErrorCode::NoAuth));
}

#[tokio::test]
async fn markers_are_hidden_unless_their_directory_is_watched() {
    let (mut server, client) = Server::start();
    let marker = format!("{MARKER_PREFIX}1");
    server.tree.put(&marker);
    let mut root = server.run(client.watch_subtree("/")).await.unwrap();
    let mut directory = server.run(client.watch_subtree("/zookeeper")).await.unwrap();
    assert_eq!(lines(&mut server, &mut root).await, ["present /", "present /zookeeper", "ready"]);
    assert_eq!(lines(&mut server, &mut directory).await.len(), 3);
    server.tree.set(&marker, "text");
    assert_eq!(lines(&mut server, &mut root).await, NOTHING);
    assert_eq!(lines(&mut server, &mut directory).await, [format!("changed {marker}")]);
}

#[tokio::test]
async fn a_reader_that_falls_behind_gets_the_differences_unless_it_keeps_all_events() {
    let (mut server, client) = Server::start();
    server.tree.put("/t");
    let (mut all, top) = watching(&mut server, &client).await;
    let mut top = top.unbounded();
    flood(&mut server.tree, "/t");
    server.tree.put("/t/new");
    let found = lines(&mut server, &mut all).await;
    assert_eq!(found[BACKLOG..], ["changed /t", "created /t/new", "caught up 2"]);
    assert_eq!(lines(&mut server, &mut top).await[BACKLOG + 5..], ["children /t"]);

    server.tree.delete("/t/new");
    assert_eq!(lines(&mut server, &mut all).await, ["deleted /t/new"]);
}

#[tokio::test]
async fn a_comparison_that_is_overtaken_by_events_finishes_and_is_repeated() {
    for is_reconnected in [false, true] {
        let (mut server, client) = Server::start();
        server.tree.put("/t/a/cold");
        let (mut all, _top) = watching(&mut server, &client).await;
        server.close();
        server.tree.set("/t/a/cold", "text");
        server.on(OpCode::GetChildren2, Fault::None);
        server.on(OpCode::GetChildren2, Fault::Stall);
        assert_eq!(lines(&mut server, &mut all).await, ["disconnected"]);

        flood(&mut server.tree, "/t");
        server.settle().await;
        server.resume();
        // A request that fails without a reply would never end the comparison.
        if is_reconnected {
            server.cut();
            server.time_out();
            server.mend();
        }
        let mut expected = ["changed /t/a/cold", "changed /t", "caught up 2"];
        if is_reconnected {
            expected.swap(0, 1);
        }
        assert_eq!(lines(&mut server, &mut all).await[BACKLOG..], expected);
    }
}

#[tokio::test]
async fn a_comparison_is_pipelined_in_windows() {
    let (mut server, client) = Server::start();
    for number in 0..=subtree::WINDOW {
        server.tree.put(&format!("/t/{number}"));
    }
    let mut changes = server.run(client.watch_subtree("/t")).await.unwrap();
    server.take_requests();
    assert_eq!(lines(&mut server, &mut changes).await.len(), subtree::WINDOW + 3);
    assert_eq!((server.round_trips, server.tree.watches.len()), (3, 1));
}

#[tokio::test]
async fn a_stream_ends_after_its_first_error() {
    let options =
        ClientOptions { frame_length_max: 200, reply_length_max: 200, ..Default::default() };
    let (mut server, client) = Server::with("", options);
    server.on(OpCode::AddWatch, Fault::Refuse(ErrorCode::Unimplemented));
    assert_eq!(code(server.run(client.watch("/t")).await), Some(ErrorCode::Unimplemented));

    server.tree.put("/closed").acl = unreadable();
    let mut refused = server.run(client.watch("/closed")).await.unwrap();
    assert_eq!(code(server.run(refused.next()).await.unwrap()), Some(ErrorCode::NoAuth));

    server.tree.put(&format!("/large/{}", "x".repeat(200)));
    let mut large = server.run(client.watch_subtree("/large")).await.unwrap();
    assert!(matches!(server.run(large.next()).await, Some(Err(Error::ReplyTooLarge { .. }))));

    let (mut expired, _top) = watching(&mut server, &client).await;
    server.expire();
    assert_eq!(server.run(expired.next()).await, Some(Ok(WatchItem::Disconnected)));
    assert_eq!(server.run(expired.next()).await, Some(Err(Error::SessionExpired)));
    for mut changes in [refused, large, expired] {
        assert_eq!(poll_once(changes.next()), Some(None));
    }
}

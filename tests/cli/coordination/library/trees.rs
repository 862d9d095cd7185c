//! Registrations, streams of changes, and recursive creation and deletion.

use std::time::Duration;

use znodefs::client::{Error, Operations};
use znodefs::recipe::{Changes, RecipeError, WatchItem};
use znodefs::wire::Request;
use znodefs::{Acl, Permissions};

use super::support::*;
use crate::world::Service;

async fn next_line(changes: &mut Changes) -> String {
    match soon(changes.next()).await.unwrap().unwrap() {
        WatchItem::Change { kind, path, .. } => format!("{} {path}", kind.name()),
        WatchItem::Ready(_) => "ready".into(),
        WatchItem::CaughtUp { .. } => "caught up".into(),
        other => format!("{other:?}"),
    }
}

async fn expect(changes: &mut Changes, lines: &[&str]) {
    for line in lines {
        assert_eq!(next_line(changes).await, *line, "in {lines:?}");
    }
}

async fn a_registration_comes_back_and_ends_when_it_is_dropped(service: &Service<'_>) {
    let (client, proxy) = connect_through_proxy(service, renewing()).await;
    let first = client.register("/group/a", Some("one".into())).await.unwrap();
    expire(service, &client, &proxy).await;
    service.wait_for_children("/group", 0);
    proxy.mend();
    service.wait_for_children("/group", 1);

    let taken = client.register("/group/a", None).with_max_wait(Duration::ZERO).await;
    assert!(matches!(taken, Err(RecipeError::Held { .. })), "{taken:?}");
    assert_eq!(service.client().data("/group/a").unwrap(), "one");

    drop(first);
    let second = soon(client.register("/group/a", Some("two".into()))).await.unwrap();
    assert_eq!(service.client().data("/group/a").unwrap(), "two");

    service.sh("znode rm /group/a; znode create /group/a successor").ok();
    assert_eq!(soon(second.lost()).await, RecipeError::Deleted { path: "/group/a".into() });
    soon(second.release()).await;
    assert_eq!(service.client().data("/group/a").unwrap(), "successor");
}

async fn a_registration_whose_reply_is_lost_has_one_znode(service: &Service<'_>) {
    let client = connect_to(&losing_reply_with(service, "n-0000000001").await, lasting()).await;
    let register = || client.register("/workers/n-", None).sequential();
    let (first, second) = (register().await.unwrap(), soon(register()).await.unwrap());
    assert_eq!(second.path(), "/workers/n-0000000001");

    drop(drop_after(0, register()).await);
    soon(second.release()).await;
    assert!(first.path().ends_with(&service.wait_for_children("/workers", 1)[0]));
}

async fn recipes_end_with_a_session_that_is_not_renewed(service: &Service<'_>) {
    let (client, proxy) = connect_through_proxy(service, lasting()).await;
    let registration = client.register("/member", None).await.unwrap();
    let (mut changes, mut leaders) =
        (client.watch("/no").await.unwrap(), client.watch_leader("/no"));
    expect(&mut changes, &["ready"]).await;
    assert_eq!(soon(leaders.next()).await, Some(Ok(None)));

    expire(service, &client, &proxy).await;
    proxy.mend();
    expect(&mut changes, &["Disconnected"]).await;
    assert_eq!(soon(changes.next()).await, Some(Err(Error::SessionExpired)));
    assert_eq!(soon(leaders.next()).await, Some(Err(Error::SessionExpired)));
    assert_eq!((changes.next().await, leaders.next().await), (None, None));
    assert_eq!(soon(registration.lost()).await, Error::SessionExpired.into());
}

async fn streams_share_a_client_and_catch_up(service: &Service<'_>) {
    let (client, proxy) = connect_through_proxy(service, renewing()).await;
    client.create_all("/s/a", Acl::open()).await.unwrap();
    let mut all = client.watch_subtree("/s").await.unwrap();
    let (mut top, mut leaf) =
        (client.watch("/s").await.unwrap(), client.watch("/s/a").await.unwrap());
    expect(&mut all, &["present /s", "present /s/a", "ready"]).await;
    expect(&mut top, &["present /s", "ready"]).await;
    expect(&mut leaf, &["present /s/a", "ready"]).await;

    // Neither takes the watch away from the others.
    drop(client.watch_subtree("/s").await.unwrap());
    client.get_data("/s", true).await.unwrap();
    client.sync("/").await.unwrap();
    service.sh("znode create /sibling x; znode create /s/a/b x; znode create /s/c x").ok();
    service.sh("znode set /s x; znode set /s/a x").ok();
    expect(&mut all, &["created /s/a/b", "created /s/c", "changed /s", "changed /s/a"]).await;
    expect(&mut top, &["children /s", "changed /s"]).await;
    expect(&mut leaf, &["children /s/a", "changed /s/a"]).await;

    client.sync("/").await.unwrap();
    expire(service, &client, &proxy).await;
    service.sh("znode rm -r /s/a").ok();
    proxy.mend();
    expect(&mut all, &["Disconnected", "deleted /s/a/b", "deleted /s/a", "caught up"]).await;
    expect(&mut top, &["Disconnected", "children /s", "caught up"]).await;
    expect(&mut leaf, &["Disconnected", "deleted /s/a", "caught up"]).await;
}

async fn a_leader_is_seen_beside_a_stream_of_its_election(service: &Service<'_>) {
    let (client, proxy) = connect_through_proxy(service, lasting()).await;
    client.create_all("/vacant", Acl::open()).await.unwrap();
    let mut changes = client.watch_subtree("/vacant").await.unwrap();
    let mut leaders = client.watch_leader("/vacant");
    expect(&mut changes, &["present /vacant", "ready"]).await;
    assert_eq!(soon(leaders.next()).await, Some(Ok(None)));

    // The new connection sets the recursive watch last.
    proxy.cut();
    expect(&mut changes, &["Disconnected"]).await;
    proxy.mend();
    expect(&mut changes, &["caught up"]).await;

    let _guard = connect(service).await.elect("/vacant", "ann").await.unwrap();
    assert_eq!(soon(leaders.next()).await, Some(Ok(Some("ann".into()))));
}

async fn a_slow_reader_gets_the_result_instead_of_every_event(service: &Service<'_>) {
    let client = connect(service).await;
    client.create_all("/hot/a/b/cold", Acl::open()).await.unwrap();
    let mut changes = client.watch_subtree("/hot").await.unwrap();
    expect(
        &mut changes,
        &["present /hot", "present /hot/a", "present /hot/a/b", "present /hot/a/b/cold", "ready"],
    )
    .await;
    let flood = async || {
        for _ in 0..11 {
            let set = Request::SetData { path: "/hot", data: None, version: -1 };
            client.multi(vec![set; 1000]).await.unwrap();
        }
    };

    // The second overflow happens during the comparison for the first one.
    flood().await;
    client.delete("/hot/a/b/cold", None).await.unwrap();
    expect(&mut changes, &vec!["changed /hot"; 10_001]).await;
    flood().await;
    client.create_all("/hot/new", Acl::open()).await.unwrap();

    let mut lines = Vec::new();
    while lines.last().is_none_or(|line| line != "caught up") {
        lines.push(next_line(&mut changes).await);
    }
    assert!(lines.len() < 10_010, "{}", lines.len());
    lines.retain(|line| line != "changed /hot");
    assert_eq!(lines, ["deleted /hot/a/b/cold", "created /hot/new", "caught up"]);
}

async fn subtrees_are_created_and_deleted_below_a_closed_parent(service: &Service<'_>) {
    let client = connect(service).await;
    client.create_all("/closed/open", Acl::open()).await.unwrap();
    client.set_acl("/closed", vec![Acl::world(Permissions::READ)], None).await.unwrap();
    for path in ["/closed/open", "/closed/open/a/b/c", "/closed/open/a/b"] {
        client.create_all(path, Acl::open()).await.unwrap();
    }
    let _member = client.register("/closed/open/a/d/e", None).await.unwrap();
    assert_eq!(client.all_children_number("/closed/open").await, Ok(5));
    assert!(client.create_all("/closed/other", Acl::open()).await.is_err());

    for _ in 0..2 {
        client.delete_all("/closed/open/a").await.unwrap();
    }
    assert!(client.delete_all("/").await.is_err());
    assert_eq!(client.all_children_number("/closed").await, Ok(1));
}

on_both_servers![
    a_registration_comes_back_and_ends_when_it_is_dropped,
    a_registration_whose_reply_is_lost_has_one_znode,
    recipes_end_with_a_session_that_is_not_renewed,
    streams_share_a_client_and_catch_up,
    a_leader_is_seen_beside_a_stream_of_its_election,
    a_slow_reader_gets_the_result_instead_of_every_event,
    subtrees_are_created_and_deleted_below_a_closed_parent,
];

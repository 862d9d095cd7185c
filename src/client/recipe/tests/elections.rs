//! [`Client::elect`], [`Client::leader`] and [`Client::watch_leader`].

use super::*;

async fn next(server: &mut Server, leaders: &mut Leaders) -> Option<String> {
    server.run(leaders.next()).await.unwrap().unwrap()
}

/// Checks that the stream has nothing to report, and drops each wait.
async fn assert_quiet(server: &mut Server, leaders: &mut Leaders) {
    for _ in 0..5 {
        assert_eq!(poll_once(leaders.next()), None);
        server.settle().await;
    }
}

#[tokio::test]
async fn the_leader_is_the_first_candidate() {
    let (mut server, client) = Server::start();
    assert_eq!(server.run(client.leader("/e")).await, Ok(None));
    server.tree.put("/e/unrelated");
    assert_eq!(server.run(client.leader("/e")).await, Ok(None));

    let ann = server.run(client.elect("/e", "ann")).await.unwrap();
    let bob = spawn(client.elect("/e", "bob"));
    server.settle().await;
    assert_eq!(server.run(client.leader("/e")).await, Ok(Some("ann".into())));
    assert!(!bob.is_finished());
    drop(ann);
    assert_eq!(server.run(client.leader("/e")).await, Ok(Some("bob".into())));
}

#[tokio::test]
async fn a_leader_that_has_left_is_not_returned() {
    for operation in [OpCode::Sync, OpCode::GetData] {
        let (mut server, client) = Server::start();
        let ann = server.tree.put_ephemeral("/e/z__lock__", "ann");
        server.tree.put_ephemeral("/e/a__lock__", "bob");
        server.before(operation, move |tree| tree.delete(&ann));
        assert_eq!(server.run(client.leader("/e")).await, Ok(Some("bob".into())));
        assert!(server.tree.watches.is_empty());
    }
}

#[tokio::test]
async fn a_leader_without_a_readable_name_is_named_after_its_znode() {
    let (mut server, client) = Server::start();
    server.tree.is_old = true;
    let (leader, name) = (server.tree.put_ephemeral("/e/a__lock__", ""), "a__lock__0000000000");
    assert_eq!(server.run(client.leader("/e")).await, Ok(Some(name.into())));

    server.tree.set(&leader, "secret");
    server.tree.at(&leader).acl = unreadable();
    let mut leaders = client.watch_leader("/e");
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), name);
    server.tree.delete(&leader);
    assert_eq!(next(&mut server, &mut leaders).await, None);
}

#[tokio::test]
async fn an_observer_gets_each_change_once_and_no_event_for_other_candidates() {
    let (mut server, client) = Server::start();
    let mut leaders = client.watch_leader("/e");
    assert_eq!(next(&mut server, &mut leaders).await, None);
    server.tree.put("/e");
    assert_quiet(&mut server, &mut leaders).await;
    let ann = server.tree.put_ephemeral("/e/a__lock__", "ann");
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), "ann");

    server.take_requests();
    let bob = server.tree.put_ephemeral("/e/b__lock__", "bob");
    assert_quiet(&mut server, &mut leaders).await;
    assert_eq!(server.requests, [""; 0]);
    server.tree.set(&ann, "renamed");
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), "renamed");

    // A slow reader never sees bob.
    server.tree.put_ephemeral("/e/c__lock__", "cy");
    server.tree.delete(&ann);
    server.settle().await;
    server.tree.delete(&bob);
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), "cy");
}

#[tokio::test]
async fn an_observer_misses_no_change_between_its_requests() {
    for operation in [OpCode::Exists, OpCode::GetChildren2, OpCode::GetData] {
        let (mut server, client) = Server::start();
        match operation {
            OpCode::GetChildren2 => {
                server.tree.put("/e");
                server.on(operation, Fault::None);
            }
            OpCode::GetData => drop(server.tree.put_ephemeral("/e/a__lock__", "ann")),
            _ => {}
        }
        server.before(operation, |tree| {
            tree.end_session(OTHER);
            tree.put_ephemeral("/e/b__lock__", "bob");
        });
        let leader = next(&mut server, &mut client.watch_leader("/e")).await;
        assert_eq!(leader.as_deref(), Some("bob"), "{operation:?}");
    }
}

#[tokio::test]
async fn an_observer_continues_after_outages_and_expiries() {
    let (mut server, client) = Server::start();
    let mut leaders = client.watch_leader("/e");
    server.cut();
    server.time_out();
    assert_quiet(&mut server, &mut leaders).await;
    server.mend();
    assert_eq!(next(&mut server, &mut leaders).await, None);

    server.expire();
    server.tree.put_ephemeral("/e/a__lock__", "ann");
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), "ann");
}

#[tokio::test]
async fn an_observer_ends_after_its_first_error() {
    let (mut server, client) = Server::without_renewal();
    server.tree.put("/closed").acl = unreadable();
    let mut refused = client.watch_leader("/closed");
    assert_eq!(code(server.run(refused.next()).await.unwrap()), Some(ErrorCode::NoAuth));

    let mut expired = client.watch_leader("/e");
    next(&mut server, &mut expired).await;
    server.expire();
    assert_eq!(server.run(expired.next()).await, Some(Err(Error::SessionExpired)));
    assert_eq!((poll_once(refused.next()), poll_once(expired.next())), (Some(None), Some(None)));
}

#[tokio::test]
async fn on_old_servers_a_recursive_watch_wakes_the_observer_of_a_vacant_election() {
    let (mut server, client) = Server::start();
    server.tree.is_old = true;
    server.tree.put("/e");
    let mut leaders = client.watch_leader("/e");
    assert_eq!(next(&mut server, &mut leaders).await, None);
    let _changes = server.run(client.watch_subtree("/e")).await.unwrap();
    server.tree.put_ephemeral("/e/a__lock__", "ann");
    assert_eq!(next(&mut server, &mut leaders).await.unwrap(), "ann");
}

//! [`Client::register`] and [`Registration`].

use std::sync::mpsc;

use super::*;
use crate::CreateMode;

async fn registered() -> (Server, Client, Registration) {
    let (mut server, client) = Server::start();
    let registration = server.run(client.register("/g/m", Some("up".into()))).await.unwrap();
    server.settle().await;
    server.take_requests();
    (server, client, registration)
}

async fn wait_until_owned(server: &mut Server, client: &Client) {
    let is_own = |znode: &tree::Znode| znode.stat.ephemeral_owner == client.session_id();
    server.until(|server| server.tree.znodes.get("/g/m").is_some_and(is_own)).await;
}

fn deleted() -> RecipeError {
    RecipeError::Deleted { path: "/g/m".into() }
}

#[tokio::test]
async fn the_znode_has_its_acl_and_missing_parents_are_open() {
    let (mut server, client) = Server::start();
    let request = client.register("/a/b/m", None).with_acl(acl("world:anyone:r"));
    assert_eq!(server.run(request).await.unwrap().path(), "/a/b/m");
    let znode = server.tree.at("/a/b/m");
    assert_eq!((znode.mode, &znode.acl), (CreateMode::Ephemeral, &acl("world:anyone:r")));
    assert_eq!(server.tree.at("/a/b").acl, Acl::open());

    let _default = server.run(client.register("/m", None)).await.unwrap();
    assert_eq!(server.tree.at("/m").acl, Acl::open());
}

#[tokio::test]
async fn a_registration_keeps_the_session_open_and_ends_when_it_is_dropped() {
    let (mut server, client, registration) = registered().await;
    drop(client);
    server.close();
    server.settle().await;
    assert!(server.tree.has("/g/m") && poll_once(registration.lost()).is_none());

    server.cut();
    server.time_out();
    drop(registration);
    server.settle().await;
    server.mend();
    server.until(|server| server.count(OpCode::Delete) == 1).await;
}

#[tokio::test]
async fn the_znode_comes_back_with_its_first_data_also_if_its_deletion_is_seen_first() {
    let (mut server, client, registration) = registered().await;
    for expire in [Server::expire, Server::expire_unnoticed] {
        server.tree.set("/g/m", "changed");
        server.settle().await;
        expire(&mut server);
        wait_until_owned(&mut server, &client).await;
        assert_eq!(server.tree.at("/g/m").data, Some("up".into()));
        assert_eq!(poll_once(registration.lost()), None);
    }
}

#[tokio::test]
async fn the_znode_comes_back_after_a_second_outage() {
    let (mut server, client, _registration) = registered().await;
    server.on(OpCode::Create2, Fault::Stall);
    server.expire();
    server.settle().await;
    server.cut();
    server.time_out();
    server.settle().await;
    server.mend();
    wait_until_owned(&mut server, &client).await;
}

#[tokio::test]
async fn a_sequential_znode_gets_a_new_counter_in_each_session() {
    let (mut server, client) = Server::start();
    let registration = server.run(client.register("/g/m-", None).sequential()).await.unwrap();
    assert_eq!(registration.path(), "/g/m-0000000000");
    server.expire();
    server.settle().await;
    assert_eq!(server.tree.children("/g"), ["/g/m-0000000002"]);
    assert_eq!(registration.path(), "/g/m-0000000002");
}

#[tokio::test]
async fn a_path_that_was_taken_in_an_outage_is_waited_for_without_a_limit() {
    let (mut server, client) = Server::start();
    let (sender, notices) = mpsc::channel();
    let request = client.register("/g/m", None).with_max_wait(Duration::ZERO);
    let request = request.on_notice(move |notice| sender.send(format!("{notice:?}")).unwrap());
    let registration = server.run(request).await.unwrap();
    server.expire();
    server.tree.put_ephemeral("/g/m", "other");
    server.settle().await;
    server.run(tokio::time::sleep(Duration::from_millis(5))).await;
    server.tree.set("/g/m", "changed");
    server.settle().await;
    assert_eq!(poll_once(registration.lost()), None);

    server.tree.delete("/g/m");
    wait_until_owned(&mut server, &client).await;
    let waiting = RegistrationNotice::Waiting { path: "/g/m", owner: OTHER };
    let expected = [waiting, RegistrationNotice::Renewed { path: "/g/m" }];
    assert_eq!(notices.try_iter().collect::<Vec<_>>(), expected.map(|one| format!("{one:?}")));
}

#[tokio::test]
async fn a_path_that_is_taken_is_waited_for_three_timeouts_by_default() {
    let timeout = Duration::from_millis(30);
    let (mut server, client) =
        Server::unconnected("", ClientOptions::default().with_session_timeout(timeout));
    server.tree.put_ephemeral("/g/m", "other");
    let held = RecipeError::Held { path: "/g/m".into(), holder: format!("session {OTHER}") };
    let began = Instant::now();
    assert_eq!(server.run(client.register("/g/m", None)).await.err(), Some(held.clone()));
    assert!(began.elapsed() >= 3 * timeout);

    let (mut server, client) = Server::start();
    server.tree.put_ephemeral("/g/m", "other");
    let impatient = client.register("/g/m", None).with_max_wait(Duration::ZERO);
    assert_eq!(server.run(impatient).await.err(), Some(held));
    server.before(OpCode::Exists, |tree| tree.delete("/g/m"));
    assert!(server.run(client.register("/g/m", None)).await.is_ok());
}

#[tokio::test]
async fn a_request_fails_for_a_bad_path_and_in_a_long_outage() {
    let (mut server, client) = Server::start();
    assert!(poll_once(client.register("/g/", None).sequential()).unwrap().is_err());
    server.tree.put("/persistent");
    let result = server.run(client.register("/persistent", None)).await;
    assert!(matches!(result, Err(RecipeError::Refused(_))), "{result:?}");
    server.tree.at("/persistent").acl = acl("world:anyone:r");
    let result = server.run(client.register("/persistent/m", None)).await;
    assert_eq!(recipe_code(result), Some(ErrorCode::NoAuth));

    server.tree.delete("/persistent");
    server.cut();
    server.time_out();
    let result = server.run(client.register("/m", None)).await;
    assert!(matches!(result, Err(RecipeError::Client(Error::TimedOut { .. }))), "{result:?}");
}

#[tokio::test]
async fn a_missing_chroot_is_an_error() {
    let (mut server, client) = Server::with("/app", ClientOptions::default());
    server.tree.delete("/app");
    let result = server.run(client.register("/m", None)).await;
    assert_eq!(recipe_code(result), Some(ErrorCode::NoNode));
}

#[tokio::test]
async fn a_dropped_request_deletes_its_znode_although_the_reply_is_lost() {
    let (mut server, client) = Server::start();
    server.tree.put("/g");
    server.on(OpCode::Create2, Fault::Stall);
    server.on(OpCode::Create2, Fault::LoseReply);
    let request = spawn(client.register("/g/m-", None).sequential());
    server.settle().await;
    request.abort();
    server.resume();
    server.settle().await;
    assert_eq!(server.tree.at("/g").stat.cversion, 2);
}

#[tokio::test]
async fn after_a_lost_request_or_reply_a_registration_finds_only_its_own_znode() {
    for entries in [Acl::open(), unreadable()] {
        for fault in [Fault::LoseRequest, Fault::LoseReply] {
            let (mut server, client) = Server::start();
            let register = |path| client.register(path, None).sequential();
            let first = server.run(register("/g/m-")).await.unwrap();
            // Their names begin like ours, and sort after it.
            let _longer = server.run(register("/g/m-9")).await.unwrap();
            let _letters = server.run(client.register("/g/m-abcdefghij", None)).await.unwrap();

            server.take_requests();
            server.on(OpCode::Create2, fault);
            let second = server.run(register("/g/m-").with_acl(entries.clone())).await.unwrap();
            assert_eq!(second.path(), "/g/m-0000000003");
            assert_eq!((server.tree.children("/g").len(), server.count(OpCode::Sync)), (4, 1));

            server.settle().await;
            assert_eq!(server.run(second.try_release()).await, Ok(()));
            assert!(!server.tree.has("/g/m-0000000003") && server.tree.has(&first.path()));
        }
    }
}

#[tokio::test]
async fn simultaneous_registrations_do_not_take_each_others_znodes() {
    let (mut server, client) = Server::start();
    server.tree.put("/g");
    server.on(OpCode::Create2, Fault::LoseReply);
    let [one, other] = [(); 2].map(|()| spawn(client.register("/g/m-", None).sequential()));
    let (one, other) = (server.run(one).await.unwrap(), server.run(other).await.unwrap());
    assert_eq!(server.tree.children("/g"), [one.unwrap().path(), other.unwrap().path()]);

    server.on(OpCode::Create2, Fault::LoseReply);
    let single = client.register("/g/single", None).with_max_wait(Duration::ZERO);
    assert_eq!(server.run(single).await.unwrap().path(), "/g/single");
}

#[tokio::test]
async fn a_deleted_znode_stays_deleted_and_its_successor_is_spared() {
    for has_successor in [false, true] {
        let (mut server, client, registration) = registered().await;
        server.tree.delete("/g/m");
        if has_successor {
            server.tree.put_ephemeral("/g/m", "successor");
            server.tree.at("/g/m").stat.ephemeral_owner = client.session_id();
        }
        assert_eq!(server.run(registration.lost()).await, deleted());
        server.run(registration.release()).await;
        assert_eq!(server.tree.has("/g/m"), has_successor);
    }
}

#[tokio::test]
async fn a_registration_is_lost_if_the_servers_refuse_it_or_the_client_ends() {
    let (mut server, _client, registration) = registered().await;
    server.tree.at("/g").acl = acl("world:anyone:r");
    server.expire();
    assert_eq!(
        recipe_code::<()>(Err(server.run(registration.lost()).await)),
        Some(ErrorCode::NoAuth)
    );

    let (mut server, client, registration) = registered().await;
    drop(client.close());
    assert_eq!(server.run(registration.lost()).await, Error::Closed.into());

    let (mut server, client) = Server::without_renewal();
    let registration = server.run(client.register("/m", None)).await.unwrap();
    server.expire();
    assert_eq!(server.run(registration.lost()).await, Error::SessionExpired.into());
    assert_eq!(server.run(registration.try_release()).await, Ok(()));
}

#[tokio::test]
async fn a_release_waits_through_an_outage() {
    let (mut server, _client, registration) = registered().await;
    server.cut();
    server.time_out();
    let release = spawn(registration.release());
    server.settle().await;
    assert!(!release.is_finished());
    server.mend();
    server.run(release).await.unwrap();
    assert!(!server.tree.has("/g/m"));
}

#[tokio::test]
async fn a_release_spares_a_successor_that_a_lagging_server_hides() {
    let (mut server, _client, registration) = registered().await;
    server.before(OpCode::Sync, |tree| {
        tree.delete("/g/m");
        tree.put_ephemeral("/g/m", "successor");
    });
    assert_eq!(server.run(registration.try_release()).await, Ok(()));
    assert!(server.tree.has("/g/m"));
}

#[tokio::test]
async fn nothing_is_decided_without_the_leader() {
    let (mut server, client, registration) = registered().await;
    server.on(OpCode::Sync, Fault::Refuse(ErrorCode::NotReadOnly));
    assert_eq!(code(server.run(registration.try_release()).await), Some(ErrorCode::NotReadOnly));
    assert_eq!(server.count(OpCode::Delete), 0);

    server.on(OpCode::Create2, Fault::LoseReply);
    server.on(OpCode::Sync, Fault::Refuse(ErrorCode::NotReadOnly));
    let result = server.run(client.register("/g/other", None)).await;
    assert_eq!(recipe_code(result), Some(ErrorCode::NotReadOnly));
    server.settle().await;
    assert!(
        !server.tree.has("/g/other") && server.tree.watches.iter().all(|(path, _)| path == "/g/m")
    );
}

#[tokio::test]
async fn a_release_fails_only_if_it_is_refused() {
    for (refusal, error) in
        [(ErrorCode::NoAuth, Some(ErrorCode::NoAuth)), (ErrorCode::NoNode, None)]
    {
        let (mut server, _client, registration) = registered().await;
        server.on(OpCode::Delete, Fault::Refuse(refusal));
        assert_eq!(code(server.run(registration.try_release()).await), error);
    }

    let (mut server, client, registration) = registered().await;
    drop(client.close());
    assert_eq!(server.run(registration.try_release()).await, Ok(()));
}

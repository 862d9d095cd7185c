//! [`Client::lock`], [`Client::lock_file`] and the options of [`LockRequest`].

use super::*;
use crate::CreateMode;

fn held(holder: &str) -> Option<RecipeError> {
    Some(RecipeError::Held { path: "/l".into(), holder: holder.into() })
}

#[tokio::test]
async fn a_missing_lock_is_created_and_stays() {
    let (mut server, client) = Server::start();
    let guard = server.run(client.lock("/a/b/l")).await.unwrap();
    let contender = server.tree.at(guard.contender()).clone();
    assert_eq!(contender.mode, CreateMode::EphemeralSequential);
    assert_eq!(contender.acl, Acl::open());
    let name = guard.contender().strip_prefix("/a/b/l/").unwrap();
    assert!(u128::from_str_radix(&name[..32], 16).is_ok() && &name[32..] == "__lock__0000000000");

    server.run(guard.release()).await;
    for path in ["/a", "/a/b", "/a/b/l"] {
        let znode = server.tree.at(path);
        assert_eq!((znode.mode, &znode.data), (CreateMode::Persistent, &None), "{path}");
    }
}

#[tokio::test]
async fn only_the_missing_znode_of_the_lock_itself_becomes_a_container() {
    let (mut server, client) = Server::start();
    server.tree.put("/old");
    for path in ["/a/l", "/old"] {
        drop(server.run(client.lock(path).in_container()).await.unwrap());
    }
    let modes = ["/a", "/a/l", "/old"].map(|path| server.tree.at(path).mode);
    assert_eq!(modes, [CreateMode::Persistent, CreateMode::Container, CreateMode::Persistent]);
}

#[tokio::test]
async fn a_container_that_the_servers_delete_too_early_is_created_again() {
    let (mut server, client) = Server::start();
    server.on(OpCode::Create2, Fault::None);
    server.before(OpCode::Create2, |tree| tree.delete("/l"));
    let _guard = server.run(client.lock("/l").in_container()).await.unwrap();
    assert_eq!(server.count(OpCode::CreateContainer), 2);
}

#[tokio::test]
async fn the_queue_takes_the_mode_that_the_servers_accept() {
    let (mut server, client) = Server::start();
    server.on(OpCode::CreateContainer, Fault::Refuse(ErrorCode::Unimplemented));
    let _guard = server.run(client.lock("/old").in_container()).await.unwrap();
    assert_eq!(server.tree.at("/old").mode, CreateMode::Persistent);

    let full = || Fault::Refuse(ErrorCode::QuotaExceeded);
    server.on(OpCode::Create2, Fault::None);
    server.on(OpCode::Create2, full());
    let _guard = server.run(client.lock("/full")).await.unwrap();
    assert_eq!(server.tree.at("/full").mode, CreateMode::Container);

    server.on(OpCode::CreateContainer, full());
    let result = server.run(client.lock("/fuller").in_container()).await;
    assert_eq!(recipe_code(result), Some(ErrorCode::QuotaExceeded));
}

#[tokio::test]
async fn a_queue_is_as_private_as_its_parent_and_its_contenders_are_read_only() {
    let (mut server, client) =
        Server::with("", ClientOptions::default().with_auth("digest", "a:b"));
    server.tree.put("/private").acl = acl("ip:10.0.0.1:cr");
    let guard = server.run(client.lock("/private/a/l")).await.unwrap();
    assert_eq!(server.tree.at("/private/a").acl, acl("ip:10.0.0.1:cdr"));
    assert_eq!(server.tree.at("/private/a/l").acl, acl("ip:10.0.0.1:cdr"));
    assert_eq!(server.tree.at(guard.contender()).acl, acl("world:anyone:r"));

    server.tree.put("/hidden").acl = unreadable();
    let _own = server.run(client.lock("/hidden/own")).await.unwrap();
    assert_eq!(server.tree.at("/hidden/own").acl, acl("auth::cdrwa"));

    server.on(OpCode::Create2, Fault::None);
    server.on(OpCode::Create2, Fault::Refuse(ErrorCode::InvalidAcl));
    let _anonymous = server.run(client.lock("/hidden/anonymous")).await.unwrap();
    assert_eq!(server.tree.at("/hidden/anonymous").acl, Acl::open());
}

#[tokio::test]
async fn a_free_lock_takes_four_round_trips_and_its_release_one() {
    let (mut server, client) = Server::start();
    server.tree.put("/a/l");
    server.take_requests();
    let guard = server.run(client.lock("/a/l")).await.unwrap();
    assert_eq!(server.round_trips, 4, "{:?}", server.requests);
    server.run(guard.release()).await;
    assert_eq!(server.round_trips, 5, "{:?}", server.requests);
    assert!(server.tree.watches.is_empty());
}

#[tokio::test]
async fn tasks_of_one_client_get_the_lock_in_turn_with_increasing_tokens() {
    let (mut server, client) = Server::start();
    let mut holder = server.run(client.lock("/l")).await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..3 {
        waiters.push(spawn(client.lock("/l")));
        server.settle().await;
    }

    while !waiters.is_empty() {
        assert!(!waiters.iter().any(JoinHandle::is_finished));
        let token = holder.fencing_token();
        server.take_requests();
        drop(holder);
        holder = server.run(waiters.remove(0)).await.unwrap().unwrap();
        server.settle().await;
        assert!(holder.fencing_token() > token);
        assert_eq!(server.count(OpCode::GetChildren2), 1, "only the next waiter wakes up");
    }
}

#[tokio::test]
async fn shared_holders_exclude_only_exclusive_ones() {
    let (mut server, client) = Server::start();
    let attempt = || client.lock("/l").with_max_wait(Duration::ZERO);
    let first = server.run(attempt().shared().with_name("ann")).await.unwrap();
    let second = server.run(attempt().shared()).await.unwrap();
    assert!(first.contender().contains("__rlock__"));
    assert_eq!(server.run(attempt()).await.err(), held("ann"));

    drop((first, second));
    let _writer = server.run(attempt().with_name("bob")).await.unwrap();
    assert_eq!(server.run(attempt().shared()).await.err(), held("bob"));
}

#[tokio::test]
async fn a_counted_lock_admits_a_waiter_when_any_holder_leaves() {
    for leaving in 0..2 {
        let (mut server, client) = Server::start();
        let request = || client.lock("/l").with_max_holders(2);
        let mut holders = vec![server.run(request()).await, server.run(request()).await];
        let waiter = spawn(request());
        server.settle().await;
        assert!(!waiter.is_finished());
        drop(holders.remove(leaving).unwrap());
        assert!(server.run(waiter).await.unwrap().is_ok());
    }
}

#[tokio::test]
async fn a_holder_is_named_after_its_host_process_and_program() {
    let (mut server, client) = Server::start();
    let guard = server.run(client.lock("/l")).await.unwrap();
    let host = nix::sys::utsname::uname().unwrap().nodename().display().to_string();
    let process = format!("{host}:{}", std::process::id());
    assert_eq!(holder_name("/usr/bin/job".as_ref()), format!("{process}:job"));
    let own = holder_name(std::env::current_exe().unwrap().as_os_str());
    assert_eq!(server.tree.at(guard.contender()).data, Some(own.into()));
}

#[tokio::test]
async fn a_wait_with_a_limit_names_the_holder_and_leaves_the_queue() {
    let (mut server, client) = Server::start();
    let holder = server.tree.put_ephemeral("/l/a__lock__", "ann");
    let waiter = server.tree.put_ephemeral("/l/b__lock__", "bob");
    for limit in [Duration::ZERO, Duration::from_millis(50)] {
        let began = Instant::now();
        assert_eq!(server.run(client.lock("/l").with_max_wait(limit)).await.err(), held("ann"));
        assert!(began.elapsed() >= limit);
        assert_eq!(server.tree.children("/l"), [holder.as_str(), &waiter]);
    }

    server.tree.set(&holder, "");
    let result = server.run(client.lock("/l").with_max_wait(Duration::ZERO)).await;
    assert_eq!(result.err(), held("a__lock__0000000000"));
    assert!(server.tree.watches.iter().all(|(path, _)| *path == waiter), "no herd effect");
}

#[tokio::test]
async fn silent_servers_end_a_wait_with_a_limit_but_not_within_three_seconds() {
    let (mut server, client) = Server::start();
    server.on(OpCode::GetChildren2, Fault::Stall);
    let began = Instant::now();
    let result = server.run(client.lock("/l").with_max_wait(Duration::ZERO)).await;
    assert_eq!(result.err(), Some(RecipeError::NoAnswer { path: "/l".into() }));
    assert!(began.elapsed() >= Duration::from_secs(3));

    server.resume();
    server.settle().await;
    assert_eq!(server.tree.children("/l"), [""; 0]);
}

#[tokio::test]
async fn a_wait_that_is_dropped_at_any_point_leaves_the_queue() {
    for operation in [OpCode::Create2, OpCode::GetChildren2, OpCode::Sync, OpCode::Delete] {
        let (mut server, client) = Server::start();
        server.tree.put("/l");
        server.on(operation, Fault::Stall);
        let waiter = spawn(async move { client.lock("/l").await.unwrap().release().await });
        server.settle().await;
        assert!(!waiter.is_finished());

        waiter.abort();
        server.resume();
        server.settle().await;
        assert_eq!(server.tree.at("/l").stat.cversion, 2, "{operation:?}");
        assert!(server.count(OpCode::Delete) > 0, "{operation:?}");
    }
}

#[tokio::test]
async fn a_waiter_keeps_its_place_in_an_outage() {
    let (mut server, client) = Server::start();
    let holder = server.tree.put_ephemeral("/l/a__lock__", "ann");
    let waiter = spawn(client.lock("/l"));
    server.settle().await;
    let place = server.tree.children("/l").remove(1);

    server.cut();
    server.tree.delete(&holder);
    server.mend();
    assert_eq!(server.run(waiter).await.unwrap().unwrap().contender(), place);
}

#[tokio::test]
async fn a_wait_outlasts_a_long_outage_and_a_single_attempt_does_not() {
    let (mut server, client) = Server::start();
    server.cut();
    server.time_out();
    let waiter = spawn(client.lock("/l"));
    let attempt = server.run(client.lock("/l").with_max_wait(Duration::ZERO)).await;
    assert!(matches!(attempt, Err(RecipeError::Client(Error::TimedOut { .. }))), "{attempt:?}");

    server.mend();
    assert!(server.run(waiter).await.unwrap().is_ok());
}

#[tokio::test]
async fn after_an_expiry_a_waiter_queues_again_or_fails_with_its_client() {
    for expire in [Server::expire, Server::expire_unnoticed] {
        for ((mut server, client), error) in
            [(Server::start(), None), (Server::without_renewal(), Some(Error::SessionExpired))]
        {
            let holder = server.tree.put_ephemeral("/l/a__lock__", "ann");
            let waiter = spawn(client.lock("/l"));
            server.settle().await;
            expire(&mut server);
            server.tree.delete(&holder);
            assert_eq!(server.run(waiter).await.unwrap().err(), error.map(Into::into));
        }
    }
}

#[tokio::test]
async fn a_waiter_fails_if_another_client_deletes_its_znode() {
    let (mut server, client) = Server::start();
    let deleted = Some(RecipeError::Deleted { path: "/l".into() });
    server.tree.put_ephemeral("/l/a__lock__", "ann");
    let waiter = spawn(client.lock("/l"));
    server.settle().await;
    server.tree.delete("/l");
    assert_eq!(server.run(waiter).await.unwrap().err(), deleted);

    // It is first in the queue, but not confirmed yet.
    server.before(OpCode::Sync, |tree| tree.delete("/l"));
    assert_eq!(server.run(client.lock("/l")).await.err(), deleted);
}

#[tokio::test]
async fn a_lost_request_or_reply_gives_one_contender() {
    for (fault, is_of_queue) in
        [(Fault::LoseRequest, false), (Fault::LoseReply, false), (Fault::LoseReply, true)]
    {
        let (mut server, client) = Server::start();
        if is_of_queue {
            server.on(OpCode::Create2, Fault::None);
        } else {
            server.tree.put_ephemeral("/l/a__rlock__", "ann");
        }
        server.on(OpCode::Create2, fault);
        let guard = server.run(client.lock("/l").shared()).await.unwrap();
        assert_eq!(server.tree.at(guard.contender()).stat.ephemeral_owner, client.session_id());
        assert_eq!(server.tree.at("/l").stat.cversion, if is_of_queue { 1 } else { 2 });
    }
}

#[tokio::test]
async fn a_refusal_ends_the_wait_and_leaves_the_queue() {
    for operation in [OpCode::GetAcl, OpCode::Create2, OpCode::GetChildren2, OpCode::Sync] {
        let (mut server, client) = Server::start();
        server.tree.put("/l");
        server.on(operation, Fault::Refuse(ErrorCode::BadArguments));
        let result = server.run(client.lock("/l")).await;
        assert_eq!(recipe_code(result), Some(ErrorCode::BadArguments), "{operation:?}");
        server.settle().await;
        assert_eq!(server.tree.children("/l"), [""; 0]);
    }
}

#[tokio::test]
async fn the_lock_of_a_file_is_a_container_outside_the_chroot() {
    let (mut server, client) = Server::with("/app", ClientOptions::default());
    let queue = "/znodefs/locks/%2Fapp%2Fa-b_c.d~%20%C3%A9";
    let flock = server.tree.put_ephemeral(&format!("{queue}/a__lock__"), "flock");
    let waiter = spawn(client.lock_file("/a-b_c.d~ é"));
    server.settle().await;
    assert!(!waiter.is_finished());

    server.tree.delete(&flock);
    let guard = server.run(waiter).await.unwrap().unwrap();
    server.tree.delete(guard.contender());
    assert_eq!(server.run(guard.lost()).await, RecipeError::Deleted { path: "/a-b_c.d~ é".into() });

    let _root = server.run(client.lock_file("/")).await.unwrap();
    assert_eq!(server.tree.at("/znodefs/locks/%2Fapp").mode, CreateMode::Container);
    assert_eq!(server.tree.at("/app").stat.cversion, 0);
}

#[tokio::test]
async fn the_lock_of_a_file_works_in_a_chroot_that_contains_its_queue() {
    let (mut server, client) = Server::with("/znodefs", ClientOptions::default());
    let guard = server.run(client.lock_file("/f")).await.unwrap();
    server.tree.delete("/znodefs/locks");
    assert_eq!(server.run(guard.lost()).await, RecipeError::Deleted { path: "/f".into() });
}

#[tokio::test]
async fn invalid_requests_fail_without_asking_the_servers() {
    let (_server, client) = Server::start();
    for (request, reason) in [
        (client.lock("/"), "the root"),
        (client.lock_file("relative"), "relative"),
        (client.lock("/l").with_max_holders(0), "at least 1"),
        (client.lock_file("/l").with_max_holders(2), "has 1"),
        (client.lock("/l").shared().with_max_holders(2), "no limit"),
    ] {
        let error = poll_once(request).expect(reason).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

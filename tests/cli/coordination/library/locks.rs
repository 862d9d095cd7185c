//! Locks and elections, also against `znode`, kazoo and `flock`.

use std::time::Duration;

use znodefs::client::{Error, Operations};
use znodefs::recipe::{LockRequest, RecipeError};
use znodefs::{Acl, ErrorCode, Permissions};

use super::support::*;
use crate::kazoo::kazoo;
use crate::world::Service;

async fn holder(request: LockRequest) -> String {
    match request.with_max_wait(Duration::ZERO).await {
        Err(RecipeError::Held { holder, .. }) => holder,
        other => panic!("the lock should be held: {other:?}"),
    }
}

async fn guards_exclude_each_other_and_znode_lock_and_kazoo(service: &Service<'_>) {
    let client = connect(service).await;
    let first = client.lock("/a/l").with_name("ann").await.unwrap();
    assert_eq!(holder(client.lock("/a/l").shared()).await, "ann");
    service.sh("znode lock -n /a/l true").says_only(1, &["held by ann"]);

    let token = first.fencing_token();
    std::thread::spawn(|| drop(first)).join().unwrap();
    let reader = client.lock("/a/l").shared().with_max_wait(Duration::ZERO).await.unwrap();
    let next = service.sh("znode lock -s /a/l printenv ZNODE_LOCK_ZXID").ok();
    assert!([token + 1, reader.fencing_token(), next.trim().parse().unwrap()].is_sorted());

    let _writer = kazoo(service, "WriteLock", "/a/l");
    service.wait_for_children("/a/l", 2);
    assert_eq!(service.read("in"), "");
    reader.release().await;
    service.wait_for_line("in", "WriteLock");
    assert_eq!(holder(client.lock("/a/l")).await, "kazoo");
}

async fn bad_requests_are_refused(service: &Service<'_>) {
    let client = connect(service).await;
    service.sh("znode create /file text").ok();
    for (request, reason) in [
        (client.lock("/file"), "is a file"),
        (client.lock("/"), "the root"),
        (client.lock_file("relative"), "relative"),
        (client.lock("/none").with_max_holders(0), "at least 1"),
        (client.lock_file("/file").with_max_holders(2), "has 1"),
        (client.lock("/none").shared().with_max_holders(2), "no limit"),
    ] {
        let error = request.await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(client.stat("/file", false).await.unwrap().cversion, 0);
}

async fn a_broken_or_closed_lock_is_lost_and_fences_transactions(service: &Service<'_>) {
    let client = connect(service).await;
    let guard = client.lock("/broken").await.unwrap();
    client.multi(vec![guard.check()]).await.unwrap();
    service.client().set(guard.contender(), Some(b"renamed"));
    client.sync("/").await.unwrap();
    assert!(!guard.is_lost());

    service.client().delete(guard.contender()).unwrap();
    assert_eq!(soon(guard.lost()).await, RecipeError::Deleted { path: "/broken".into() });
    assert_eq!(
        client.multi(vec![guard.check()]).await.unwrap_err().code(),
        Some(ErrorCode::NoNode)
    );

    let guard = client.lock("/broken").await.unwrap();
    drop(client.close());
    assert_eq!(drop_after(0, guard.lost()).await, Some(Error::Closed.into()));
}

async fn a_refused_release_is_returned(service: &Service<'_>) {
    let client = connect(service).await;
    let guard = client.lock("/refused").await.unwrap();
    let member = client.register("/refused/member", None).await.unwrap();
    client.set_acl("/refused", vec![Acl::world(Permissions::READ)], None).await.unwrap();
    for result in [guard.try_release().await, member.try_release().await] {
        assert_eq!(result.unwrap_err().code(), Some(ErrorCode::NoAuth));
    }

    assert_eq!(service.client().children("/refused").len(), 2);
    client.close().await.unwrap();
    service.wait_for_children("/refused", 0);
}

async fn a_leader_that_is_cut_off_is_lost_before_the_next_one_leads(service: &Service<'_>) {
    let short = renewing().with_session_timeout(Duration::from_secs(4));
    let ((ann, proxy), bob) = (connect_through_proxy(service, short).await, connect(service).await);
    let mut leaders = bob.watch_leader("/election");
    assert_eq!(soon(leaders.next()).await, Some(Ok(None)));
    let old = ann.elect("/election", "ann").await.unwrap();
    assert_eq!(soon(leaders.next()).await, Some(Ok(Some("ann".into()))));

    proxy.fall_silent();
    let mut next = bob.elect("/election", "bob").into_future();
    tokio::select! {
        biased;
        loss = old.lost() => assert_eq!(loss, RecipeError::NoAnswer { path: "/election".into() }),
        _ = &mut next => panic!("two leaders"),
    }

    let _new = soon(next).await.unwrap();
    assert_eq!(soon(leaders.next()).await, Some(Ok(Some("bob".into()))));
    assert_eq!(bob.leader("/election").await, Ok(Some("bob".into())));
    proxy.speak();
}

async fn a_waiter_queues_again_if_its_session_is_renewed(service: &Service<'_>) {
    for (options, error) in [(renewing(), None), (lasting(), Some(Error::SessionExpired.into()))] {
        let guard = connect(service).await.lock("/again").await.unwrap();
        let (client, proxy) = connect_through_proxy(service, options).await;
        let waiter = tokio::spawn(client.lock("/again").into_future());
        service.wait_for_children("/again", 2);

        expire(service, &client, &proxy).await;
        proxy.mend();
        drop(guard);
        assert_eq!(soon(waiter).await.unwrap().err(), error);
        service.wait_for_children("/again", 0);
    }
}

async fn the_lock_of_a_file_and_flock_exclude_each_other(service: &Service<'_>) {
    let mount = service.server.mount(&[]);
    mount.sh("mkdir app; echo text > 'app/é f'").ok();
    let file = mount.join("app/é f");
    for (chroot, path) in [("", "/app/é f"), ("/app", "/é f")] {
        let client = connect_to(&(service.server.address() + chroot), lasting()).await;
        let guard = client.lock_file(path).shared().await.unwrap();
        mount.sh("! flock -n 'app/é f' true && flock -s 'app/é f' true").ok();
        guard.release().await;

        let flocked = std::fs::File::open(&file).unwrap();
        flocked.lock().unwrap();
        assert_ne!(holder(client.lock_file(path)).await, "");
        let waiter = tokio::spawn(client.lock_file(path).into_future());
        service.wait_for_children("/znodefs/locks/%2Fapp%2F%C3%A9%20f", 2);
        flocked.unlock().unwrap();

        let guard = soon(waiter).await.unwrap().unwrap();
        assert_eq!(mount.sh("! flock -ns 'app/é f' true && cat 'app/é f'").ok(), "text\n");
        service.client().delete(guard.contender()).unwrap();
        assert_eq!(soon(guard.lost()).await, RecipeError::Deleted { path: path.into() });
    }
}

on_both_servers![
    guards_exclude_each_other_and_znode_lock_and_kazoo,
    bad_requests_are_refused,
    a_broken_or_closed_lock_is_lost_and_fences_transactions,
    a_refused_release_is_returned,
    a_leader_that_is_cut_off_is_lost_before_the_next_one_leads,
    a_waiter_queues_again_if_its_session_is_renewed,
    the_lock_of_a_file_and_flock_exclude_each_other,
];

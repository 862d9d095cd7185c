//! `LockQueue` with dropped futures, ended sessions and limits.

use std::future::{pending, ready};
use std::pin::pin;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use znodefs::Acl;
use znodefs::client::{Client, Error, Operations};
use znodefs::recipe::LockMode::Exclusive;
use znodefs::recipe::{EventHub, LockError, LockQueue};
use znodefs_tests::{Proxy, wait_until};

use super::support::*;
use crate::world::{SOON, Service};

async fn queue_at(servers: &str, path: &str) -> (Client, LockQueue<Client>) {
    let (events, servers) = (EventHub::new(), servers.parse().unwrap());
    let client = Client::connect_with_sink(&servers, lasting(), events.clone()).await.unwrap();
    (client.clone(), LockQueue::new(client, events, path.into(), "test".into()))
}

async fn a_dropped_wait_leaves_the_queue_and_a_dropped_ticket_does_not(service: &Service<'_>) {
    let (client, queue) = queue_at(&service.server.address(), "/dropped").await;
    let held = queue.acquire(Exclusive, pending()).await.unwrap().contender;

    drop(queue.enter(Exclusive));
    for waits in 0..5 {
        let waiting = drop_after(waits, queue.acquire(Exclusive, pending()));
        assert_eq!(timeout(Duration::from_millis(100), waiting).await.ok().flatten(), None);
    }

    client.sync("/").await.unwrap();
    assert!(held.ends_with(&service.wait_for_children("/dropped", 1)[0]));
}

async fn a_dropped_contender_is_deleted_although_its_reply_is_lost(service: &Service<'_>) {
    let (client, queue) = queue_at(&losing_reply_with(service, "__lock__").await, "/lost").await;
    client.create_all("/lost", Acl::open()).await.unwrap();
    assert_eq!(drop_after(0, queue.acquire(Exclusive, pending())).await, None);

    let mut other = service.client();
    wait_until("it came and went", SOON, || other.stat("/lost").unwrap().cversion == 2);
    assert!(!client.has_ended());
}

async fn every_wait_ends_with_the_session(service: &Service<'_>) {
    let proxy = Proxy::of(&service.server.address());
    let (client, queue) = queue_at(proxy.address(), "/ended").await;
    let leader = queue.acquire(Exclusive, pending()).await.unwrap();
    let mut waiter = queue.entered(queue.enter(Exclusive), || true).await.unwrap();

    let expiry = async {
        client.sync("/").await.unwrap();
        expire(service, &client, &proxy).await;
        proxy.mend();
    };
    let all = async { tokio::join!(queue.is_deleted(&leader), queue.wait(&mut waiter), expiry) };
    assert_eq!(soon(all).await, (true, Err(Error::SessionExpired), ()));

    assert!(soon(queue.is_deleted(&leader)).await);
    let entered = soon(queue.entered(queue.enter(Exclusive), || true)).await;
    assert_eq!(entered, Err(Error::SessionExpired));
}

async fn a_limit_ends_a_wait_in_an_outage_but_not_an_attempt(service: &Service<'_>) {
    let proxy = Proxy::of(&service.server.address());
    let (client, queue) = queue_at(proxy.address(), "/limit").await;
    // Five round trips, which take longer than silence may.
    proxy.delay(Duration::from_millis(700));
    queue.acquire(Exclusive, sleep(Duration::from_millis(100))).await.expect("the lock is free");
    proxy.delay(Duration::ZERO);

    // The client itself would notice the silence after 40 s.
    proxy.fall_silent();
    let mut single = pin!(queue.acquire(Exclusive, ready(())));
    let result = tokio::select! {
        biased;
        result = &mut single => panic!("an attempt without a wait has given up: {result:?}"),
        result = soon(queue.acquire(Exclusive, sleep(Duration::from_secs(2)))) => result,
    };
    assert!(matches!(result, Err(LockError::Client(Error::TimedOut { .. }))), "{result:?}");

    proxy.speak();
    assert!(matches!(soon(single).await, Err(LockError::Held { .. })));
    client.sync("/").await.unwrap();
    service.wait_for_children("/limit", 1);
}

on_both_servers![
    a_dropped_wait_leaves_the_queue_and_a_dropped_ticket_does_not,
    a_dropped_contender_is_deleted_although_its_reply_is_lost,
    every_wait_ends_with_the_session,
    a_limit_ends_a_wait_in_an_outage_but_not_an_attempt,
];

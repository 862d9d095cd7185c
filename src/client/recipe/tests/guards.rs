//! [`LockGuard`]: its loss, its lease and its release.

use super::lease::{Lease, Renewal};
use super::*;
use crate::wire::{EventType, Request};

async fn holding() -> (Server, Client, LockGuard) {
    let (mut server, client) = Server::start();
    let guard = server.run(client.lock("/l")).await.unwrap();
    server.settle().await;
    server.take_requests();
    (server, client, guard)
}

fn no_answer() -> RecipeError {
    RecipeError::NoAnswer { path: "/l".into() }
}

fn deleted() -> RecipeError {
    RecipeError::Deleted { path: "/l".into() }
}

#[tokio::test]
async fn the_token_and_the_check_belong_to_the_contender() {
    let (mut server, _client, guard) = holding().await;
    assert_eq!(server.tree.children("/l"), [guard.contender()]);
    assert_eq!(guard.fencing_token(), server.tree.at(guard.contender()).stat.czxid.0 as u64);
    assert_eq!(guard.check(), Request::Check { path: guard.contender(), version: -1 });
    assert!(format!("{guard:?}").contains(guard.contender()));
}

#[tokio::test]
async fn a_guard_keeps_the_session_open() {
    let (mut server, client, guard) = holding().await;
    drop(client);
    server.settle().await;
    assert!(!guard.is_lost() && server.tree.has(guard.contender()));

    drop(guard);
    server.settle().await;
    assert_eq!(server.count(OpCode::CloseSession), 1);
}

#[tokio::test]
async fn a_broken_lock_is_lost_without_a_further_reply() {
    let (mut server, _client, mut guard) = holding().await;
    // The watch is set again after other events.
    server.tree.set(guard.contender(), "renamed");
    server.settle().await;
    assert!(!guard.is_lost());

    server.stall();
    server.tree.delete(guard.contender());
    assert_eq!(server.run(guard.lost()).await, deleted());
    assert!(guard.is_lost());

    server.resume();
    server.settle().await;
    assert!(matches!(guard.next_renewal().await, Renewal::Ended(reason) if reason == deleted()));
    assert!(matches!(guard.next_renewal().await, Renewal::Ended(_)));
}

#[tokio::test]
async fn a_renewal_finds_a_deletion_that_no_event_has_reported() {
    let (mut server, _client, guard) = holding().await;
    server.tree.watches.clear();
    server.tree.delete(guard.contender());
    server.tree.watches.insert((guard.contender().into(), tree::Watch::Data));
    server.tree.notify(EventType::NodeDataChanged, guard.contender());
    assert_eq!(server.run(guard.lost()).await, deleted());
}

#[tokio::test]
async fn a_guard_is_lost_with_its_session_or_its_client() {
    let (mut server, _client, guard) = holding().await;
    server.expire();
    assert_eq!(server.run(guard.lost()).await, Error::SessionExpired.into());
    server.settle().await;
    assert_eq!(poll_once(guard.lost()), Some(Error::SessionExpired.into()));

    let (_server, client, guard) = holding().await;
    drop(client.close());
    assert_eq!(poll_once(guard.lost()), Some(Error::Closed.into()));
}

#[tokio::test]
async fn the_renewals_end_with_the_session() {
    let (mut server, client) = Server::without_renewal();
    let mut guard = server.run(client.lock("/l")).await.unwrap();
    server.expire();
    server.settle().await;
    let renewal = guard.next_renewal().await;
    assert!(matches!(renewal, Renewal::Ended(RecipeError::Client(Error::SessionExpired))));
}

#[tokio::test]
async fn a_guard_is_lost_after_two_thirds_of_the_timeout_although_no_task_has_run() {
    let (_server, _client, guard) = holding().await;
    suspend_for(TIMEOUT * 65 / 100);
    assert!(!guard.is_lost() && poll_once(guard.lost()).is_none());
    suspend_for(TIMEOUT * 2 / 100);
    assert!(guard.is_lost());
    assert_eq!(poll_once(guard.lost()), Some(no_answer()));
}

#[tokio::test]
async fn a_waiting_holder_notices_that_the_machine_was_suspended() {
    let (mut server, _client, guard) = holding().await;
    let lost = spawn(async move { guard.lost().await });
    server.settle().await;
    suspend_for(TIMEOUT);
    assert_eq!(server.run(lost).await.unwrap(), no_answer());
}

#[tokio::test]
async fn a_reconnection_within_half_the_timeout_has_no_effect() {
    let (mut server, _client, guard) = holding().await;
    for _ in 0..3 {
        server.cut();
        server.settle().await;
        suspend_for(TIMEOUT / 2);
        server.mend();
        server.settle().await;
        assert!(!guard.is_lost());
    }
}

#[tokio::test]
async fn a_lost_guard_stays_lost_for_its_first_reason_and_blocks_others() {
    let (mut server, _client, guard) = holding().await;
    server.cut();
    suspend_for(TIMEOUT * 3 / 4);
    server.mend();
    server.settle().await;
    assert!(guard.lease().terminate_at() > boot_time(), "the lease was renewed");
    assert_eq!(poll_once(guard.lost()), Some(no_answer()));

    server.tree.delete(guard.contender());
    server.settle().await;
    assert_eq!(poll_once(guard.lost()), Some(no_answer()));
}

#[tokio::test]
async fn a_lease_begins_when_its_request_is_sent_and_needs_the_leader() {
    let (mut server, _client, guard) = holding().await;
    server.on(OpCode::Sync, Fault::Stall);
    server.tree.set(guard.contender(), "renamed");
    server.settle().await;
    suspend_for(TIMEOUT / 2);

    // Only the late request gets its reply. The next renewal is due at once, and must not succeed.
    server.on(OpCode::Sync, Fault::None);
    server.on(OpCode::Sync, Fault::Stall);
    server.resume();
    server.settle().await;
    assert_eq!(server.count(OpCode::Sync), 1);

    suspend_for(TIMEOUT / 5);
    assert!(guard.is_lost());
}

#[tokio::test]
async fn a_slow_first_confirmation_is_repeated() {
    let (mut server, client) = Server::start();
    server.before(OpCode::Sync, |_| suspend_for(TIMEOUT * 3 / 4));
    let guard = server.run(client.lock("/l")).await.unwrap();
    assert!(!guard.is_lost());
    assert_eq!(server.count(OpCode::Sync), 2);
}

#[tokio::test]
async fn the_lease_is_renewed_every_sixth_of_the_timeout() {
    let (start, timeout) = (Duration::from_secs(100), Duration::from_millis(60));
    let lease = Lease::new(start, timeout);
    assert_eq!(lease.renew_at(), start + timeout / 6);
    assert!(lease.has_run_out(lease.terminate_at()));

    let options = ClientOptions::default().with_session_timeout(timeout);
    let (mut server, client) = Server::unconnected("", options);
    let _guard = server.run(client.lock("/l")).await.unwrap();
    server.on(OpCode::Sync, Fault::Refuse(ErrorCode::NoAuth));
    let began = Instant::now();
    server.take_requests();
    server.until(|server| server.count(OpCode::Sync) >= 4).await;
    assert!(began.elapsed() >= timeout / 3);
}

#[tokio::test]
async fn a_refused_renewal_is_reported_and_does_not_extend_the_lease() {
    let (mut server, _client, mut guard) = holding().await;
    let lease = guard.lease();
    server.on(OpCode::Sync, Fault::Refuse(ErrorCode::NoAuth));
    server.tree.set(guard.contender(), "renamed");
    assert!(matches!(server.run(guard.next_renewal()).await, Renewal::Failed(_)));
    server.settle().await;
    assert!(guard.lease() == lease && !guard.is_lost());

    server.tree.set(guard.contender(), "again");
    assert!(matches!(server.run(guard.next_renewal()).await, Renewal::Renewed));
    assert!(guard.lease().terminate_at() > lease.terminate_at());
}

#[tokio::test]
async fn a_release_waits_for_its_reply_and_ends_the_renewals() {
    let (mut server, _client, guard) = holding().await;
    server.run(guard.release()).await;
    assert_eq!(server.tree.children("/l"), [""; 0]);
    server.close();
    server.settle().await;
    assert_eq!((server.count(OpCode::Delete), server.count(OpCode::Sync)), (1, 0));
}

#[tokio::test]
async fn a_guard_can_be_dropped_on_any_thread() {
    let (mut server, _client, guard) = holding().await;
    server.on(OpCode::Delete, Fault::LoseRequest);
    std::thread::spawn(|| drop(guard)).join().unwrap();
    server.until(|server| server.tree.children("/l").is_empty()).await;
}

#[tokio::test]
async fn a_release_continues_after_an_outage_also_if_it_is_dropped() {
    for is_dropped in [false, true] {
        let (mut server, _client, guard) = holding().await;
        server.cut();
        server.time_out();
        if is_dropped {
            assert_eq!(poll_once(guard.release()), None);
        } else {
            assert!(server.run(guard.try_release()).await.unwrap_err().is_outage());
        }
        server.settle().await;
        server.mend();
        server.until(|server| server.tree.children("/l").is_empty()).await;
    }
}

#[tokio::test]
async fn a_refused_release_is_returned_and_not_repeated() {
    let (mut server, _client, guard) = holding().await;
    server.on(OpCode::Delete, Fault::Refuse(ErrorCode::NoAuth));
    assert_eq!(code(server.run(guard.try_release()).await), Some(ErrorCode::NoAuth));
    server.settle().await;
    assert_eq!(server.tree.children("/l").len(), 1);
}

#[tokio::test]
async fn the_release_of_a_lock_that_has_ended_succeeds() {
    let (mut server, _client, guard) = holding().await;
    server.tree.delete(guard.contender());
    assert_eq!(server.run(guard.try_release()).await, Ok(()));

    let (mut server, _client, guard) = holding().await;
    server.expire();
    assert_eq!(server.run(guard.try_release()).await, Ok(()));

    let (mut server, _client, guard) = holding().await;
    server.expire();
    server.settle().await;
    assert_eq!(poll_once(guard.try_release()), Some(Ok(())));

    let (_server, client, guard) = holding().await;
    drop(client.close());
    assert_eq!(poll_once(guard.try_release()), Some(Ok(())));
}

//! Tests of the lock queue against an in-memory server that loses replies and serves stale reads.

use std::future::{Ready, ready};
use std::sync::{Arc, Mutex, MutexGuard};

use super::*;
use crate::Reply;
use crate::wire::{OpCode, Request, Response};
use crate::zxid::Zxid;

const SESSION: SessionId = SessionId(7);

/// Has one queue, `/l`.
#[derive(Clone, Default)]
struct FakeServer(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The contenders known to the leader, in the order of their creation.
    contenders: Vec<String>,
    /// The number of contenders created so far.
    created: usize,
    /// The contenders known to the connected server.
    seen: Vec<String>,
    /// The number of creations that succeed without a reply.
    replies_to_lose: usize,
    /// The number of later requests that time out.
    outage: usize,
    /// The first contender leaves right after the next listing.
    holder_leaves: bool,
    /// The paths with a watch.
    watches: Vec<String>,
}

impl FakeServer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn queue(&self) -> LockQueue<FakeServer> {
        LockQueue::new(self.clone(), EventHub::new(), "/l".into(), "test".into())
    }
}

impl Operations for FakeServer {
    type Pending = Ready<Result<Reply, Error>>;

    fn submit(&self, request: &Request<'_>) -> Self::Pending {
        let mut state = self.state();
        let operation = request.op_code();
        let path = request.path().unwrap_or_default().to_string();
        let reason = "test".to_string();
        if state.outage > 0 && state.created > 0 {
            state.outage -= 1;
            let waited = Duration::ZERO;
            return ready(Err(Error::TimedOut { operation, path, waited, reason }));
        }
        let response = match request {
            Request::Create(_) => {
                let path = format!("{path}{:010}", state.created);
                state.created += 1;
                state.contenders.push(path::name(&path).into());
                if state.replies_to_lose > 0 {
                    state.replies_to_lose -= 1;
                    return ready(Err(Error::ConnectionLoss { operation, path, reason }));
                }
                state.seen = state.contenders.clone();
                Response::Created {
                    path,
                    stat: Stat { ephemeral_owner: SESSION, ..Stat::default() },
                }
            }
            Request::Sync { .. } => {
                state.seen = state.contenders.clone();
                Response::Path(path)
            }
            Request::GetChildren2 { .. } => {
                let names = state.seen.clone();
                if std::mem::take(&mut state.holder_leaves) {
                    state.contenders.remove(0);
                    state.seen = state.contenders.clone();
                }
                Response::Children { names, stat: Stat::default() }
            }
            Request::Delete { .. } => {
                state.contenders.retain(|name| name != path::name(&path));
                state.seen = state.contenders.clone();
                Response::Empty
            }
            Request::GetData { watch, .. } | Request::Exists { watch, .. } => {
                let exists = state.seen.iter().any(|name| name == path::name(&path));
                if *watch && (exists || operation == OpCode::Exists) {
                    state.watches.push(path.clone());
                }
                if !exists {
                    return ready(Err(Error::Service { code: ErrorCode::NoNode, operation, path }));
                }
                match operation {
                    OpCode::Exists => Response::Stat(Stat::default()),
                    _ => Response::Data { data: Some("another".into()), stat: Stat::default() },
                }
            }
            other => panic!("unexpected request {other:?}"),
        };
        ready(Ok(Reply { zxid: Zxid(1), response, length_max: None }))
    }

    fn session_id(&self) -> SessionId {
        SESSION
    }
}

/// Regression test: the contender was created twice, and the second one waited for the first
/// forever.
#[tokio::test]
async fn a_contender_is_found_on_a_lagging_server_after_a_lost_reply() {
    let server = FakeServer::default();
    server.state().replies_to_lose = 1;
    let acquired = server.queue().acquire(LockMode::Exclusive, ready(())).await;
    let ticket = acquired.expect("the lock is free");
    assert_eq!(server.state().contenders, [path::name(&ticket.contender)]);
    assert_eq!(server.state().created, 1);
    leave(&server, ticket).await;
    assert!(server.state().contenders.is_empty());
}

#[tokio::test]
async fn the_search_for_a_contender_continues_during_an_outage() {
    let server = FakeServer::default();
    *server.state() = State { replies_to_lose: 1, outage: 3, ..State::default() };
    let queue = server.queue();
    let ticket = queue.entered(queue.enter(LockMode::Shared), || true).await.expect("a place");
    assert_eq!(ticket.mode, LockMode::Shared);
    assert_eq!(server.state().created, 1);
}

#[tokio::test]
async fn an_abandoned_contender_is_deleted() {
    let server = FakeServer::default();
    *server.state() = State { replies_to_lose: 1, outage: 3, ..State::default() };
    let error = server.queue().acquire(LockMode::Exclusive, ready(())).await.unwrap_err();
    assert!(matches!(error, LockError::Client(Error::TimedOut { .. })), "{error}");
    assert_eq!(server.state().contenders.len(), 1);
    while !server.state().contenders.is_empty() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[tokio::test]
async fn a_failed_attempt_names_the_holder_and_leaves_the_queue() {
    let server = FakeServer::default();
    let holder = server.queue().acquire(LockMode::Exclusive, ready(())).await.expect("free");
    let error = server.queue().acquire(LockMode::Exclusive, ready(())).await.unwrap_err();
    assert_eq!(error.to_string(), "/l: lock held by another");
    assert_eq!(server.state().contenders, [path::name(&holder.contender)]);
    let second = server.queue().with_limit(2).acquire(LockMode::Exclusive, ready(())).await;
    assert!(second.is_ok());
}

#[tokio::test]
async fn no_watch_is_set_on_a_contender_that_has_left() {
    let server = FakeServer::default();
    let queue = server.queue();
    let first = queue.acquire(LockMode::Exclusive, ready(())).await.expect("free");
    server.state().holder_leaves = true;
    queue.acquire(LockMode::Exclusive, std::future::pending()).await.expect("the holder has left");
    assert!(queue.is_deleted(&first).await);
    assert_eq!(confirm(&server, &first.contender).await, Ok(None));
    assert_eq!(server.state().watches, [""; 0]);
}

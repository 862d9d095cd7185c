//! A test for each promise in the documentation of the recipes. A real client talks to the
//! in-memory [`Server`], so a test decides the order of all replies, events and failures.

mod changes;
mod elections;
mod guards;
mod locks;
mod places;
mod queues;
mod registrations;
mod server;
mod subtrees;
mod tree;

use std::cell::Cell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;
use crate::{Acl, ClientOptions, ErrorCode, OpCode, Permissions};
use server::{Fault, Server};

/// The session timeout. No lease runs out unless a test lets the machine sleep.
const TIMEOUT: Duration = Duration::from_secs(6000);
/// The session of another client.
const OTHER: SessionId = SessionId(99);

thread_local! {
    /// The time that is added to [`boot_time`].
    pub(super) static TIME_ASLEEP: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Advances the clock of leases, but not tokio's timers, as the suspension of a machine does.
fn suspend_for(time: Duration) {
    TIME_ASLEEP.set(TIME_ASLEEP.get() + time);
}

fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: IntoFuture<IntoFuture: Send + 'static, Output: Send + 'static>,
{
    tokio::spawn(future.into_future())
}

/// Polls a future once, and drops it.
fn poll_once<F: IntoFuture>(future: F) -> Option<F::Output> {
    match pin!(future.into_future()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

fn acl(text: &str) -> Vec<Acl> {
    Acl::parse_list(text).unwrap()
}

fn unreadable() -> Vec<Acl> {
    vec![Acl::world(Permissions::CREATE)]
}

fn code<T>(result: Result<T, Error>) -> Option<ErrorCode> {
    result.err()?.code()
}

fn recipe_code<T>(result: Result<T, RecipeError>) -> Option<ErrorCode> {
    match result {
        Err(RecipeError::Client(error)) => error.code(),
        _ => None,
    }
}

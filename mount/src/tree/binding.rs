//! What the changes of a system call depend on: a session, and conditions. Both are checked before
//! each attempt to send a change, since much may have happened while a reply was lost.

use std::cell::Cell;
use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::oneshot;
use znodefs::SessionId;
use znodefs::client::Error;

use super::Tree;
use crate::failure::Result;
use crate::kernel::Waiting;

tokio::task_local! {
    /// The only session in which the current system call may change the tree.
    static SESSION: Option<SessionId>;
    static CONDITIONS: Vec<Condition>;
    /// Wakes the request that follows the next change.
    static SENT: Cell<Option<oneshot::Sender<()>>>;
}

/// A check that may read the tree, but not change it.
#[derive(Clone)]
pub(crate) struct Condition(Arc<dyn Fn() -> Waiting<Result<()>> + Send + Sync>);

impl Condition {
    pub(crate) fn new<F>(check: impl Fn() -> F + Send + Sync + 'static) -> Condition
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        Condition(Arc::new(move || Box::pin(check())))
    }

    pub(crate) fn check(&self) -> Waiting<Result<()>> {
        self.0()
    }

    /// Runs `work`, whose changes fail if this check does.
    pub(crate) async fn applied_to<F: Future>(self, work: F) -> F::Output {
        let mut all = conditions();
        all.push(self);
        CONDITIONS.scope(all, work).await
    }
}

fn conditions() -> Vec<Condition> {
    CONDITIONS.try_with(Vec::clone).unwrap_or_default()
}

fn session() -> Option<SessionId> {
    SESSION.try_with(|session| *session).ok().flatten()
}

pub(super) fn note_sent() {
    let _ = SENT.try_with(|sent| sent.take().map(|sent| sent.send(())));
}

impl Tree {
    /// Runs `work`, and `next` as soon as a change has passed its checks and was sent with a marker.
    pub(crate) async fn followed_by<F: Future, N: Future>(
        &self,
        work: F,
        next: impl FnOnce() -> N,
    ) -> (F::Output, Option<N::Output>) {
        let (sent, was_sent) = oneshot::channel();
        let next = async { Some(was_sent.await.ok().map(|()| next())?.await) };
        join(SENT.scope(Cell::new(Some(sent)), work), next).await
    }

    /// Runs `work`, whose changes fail once this session has ended.
    pub(crate) async fn bound_to<F: Future>(&self, only: Option<SessionId>, work: F) -> F::Output {
        SESSION.scope(session().or(only), work).await
    }

    pub(super) async fn check_binding(&self) -> Result<()> {
        for condition in conditions() {
            condition.check().await?;
        }
        let has_ended = session().is_some_and(|session| session != self.live_session());
        if has_ended { Err(Error::SessionExpired.into()) } else { Ok(()) }
    }
}

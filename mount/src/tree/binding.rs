//! The preconditions of a system call's changes: the session to which the call is bound, and the
//! caller's locks. Both are checked before each attempt to send a change, since they may have ended
//! between two attempts.

use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::oneshot;
use znodefs_client::Error;
use znodefs_wire::{ErrorCode, SessionId, condition};

use super::barriers::Barrier;
use super::context::Context;
use super::{Target, Tree};
use crate::failure::Result;
use crate::kernel::Waiting;
use crate::kernel::mutex::Mutex;

/// A precondition of changes, such as that the caller still has its locks. The check may read the
/// tree, but not change it. It returns the znodes, by paths that include the chroot, whose deletion
/// could change its result.
#[derive(Clone)]
pub(crate) struct Condition(Arc<dyn Fn() -> Waiting<Result<Vec<Target>>> + Send + Sync>);

impl Condition {
    pub(crate) fn new<F>(check: impl Fn() -> F + Send + Sync + 'static) -> Condition
    where
        F: Future<Output = Result<Vec<Target>>> + Send + 'static,
    {
        Condition(Arc::new(move || Box::pin(check())))
    }

    pub(crate) fn check(&self) -> Waiting<Result<Vec<Target>>> {
        self.0()
    }

    /// Runs `work`, and checks this precondition before each change that it sends.
    pub(crate) async fn applied_to<F: Future>(self, work: F) -> F::Output {
        let mut context = Context::current();
        context.conditions.push(self);
        context.scope(work).await
    }
}

/// Starts the second request of [`Tree::send_before`], if the current task has one.
pub(super) fn wake_next_request() {
    if let Some(sent) = Context::current().on_send.and_then(|sent| sent.lock().take()) {
        let _ = sent.send(());
    }
}

impl Tree {
    /// Pipelines two requests: runs `work`, and starts `next` as soon as `work` has sent a change
    /// with a marker. If it sends none, `next` does not run.
    pub(crate) async fn send_before<F: Future, N: Future>(
        &self,
        work: F,
        next: impl FnOnce() -> N,
    ) -> (F::Output, Option<N::Output>) {
        let (sent, was_sent) = oneshot::channel();
        let next = async {
            was_sent.await.ok()?;
            Some(next().await)
        };
        let mut context = Context::current();
        context.on_send = Some(Arc::new(Mutex::new(Some(sent))));
        join(context.scope(work), next).await
    }

    /// Runs `work`, whose changes fail once the session `only` has ended.
    pub(crate) async fn bound_to<F: Future>(&self, only: Option<SessionId>, work: F) -> F::Output {
        let mut context = Context::current();
        context.session = context.session.or(only);
        context.scope(work).await
    }

    /// Fails if the current task may not send changes, because its session or one of its locks is
    /// lost. Returns the lock znodes that must still exist when a change is applied.
    pub(crate) async fn check_binding(&self) -> Result<Vec<Target>> {
        let Context { session, conditions, .. } = Context::current();
        let mut locks = Vec::new();
        for condition in conditions {
            locks.extend(condition.check().await?);
        }
        let has_ended = session.is_some_and(|session| session != self.live_session());
        if has_ended { Err(Error::SessionExpired.into()) } else { Ok(locks) }
    }
}

/// What a change assumes about the tree, through all attempts to send it.
pub(super) struct Assumptions<'a> {
    tree: &'a Tree,
    /// The znodes that must not have been deleted or recreated. Their paths include the chroot.
    targets: Vec<Target>,
    /// The caller's lock znodes that were found deleted. The next `check_binding` decides whether
    /// the caller is fenced.
    deleted: Vec<Target>,
    /// Whether `check` operations can be added to the request. If not, the mount reads and compares
    /// the znodes before it sends the change.
    pub has_room: bool,
    /// Keeps the mount's deletion of an expired lock from overlapping with this change. Taken
    /// before the mount first checks the znodes itself.
    turn: Option<Barrier>,
}

impl Assumptions<'_> {
    pub(super) fn new<'a>(tree: &'a Tree, targets: &[Target]) -> Assumptions<'a> {
        let targets = targets.iter().map(|target| target.absolute(tree));
        let targets = targets.filter(|target| target.condition().is_some()).collect();
        Assumptions { tree, targets, deleted: Vec::new(), has_room: true, turn: None }
    }

    /// Checks the caller's session and locks before an attempt. Returns the znodes that the leader
    /// must verify in the multi: none if it cannot, in which case they are verified here.
    pub(super) async fn prepare(&mut self) -> Result<Vec<Target>> {
        loop {
            let mut all = self.tree.check_binding().await?;
            all.retain(|lock| !self.deleted.contains(lock));
            all.extend(self.targets.iter().cloned());
            if self.has_room && self.tree.has_conditions() {
                return Ok(all);
            }

            if self.turn.is_none() {
                self.turn = Some(self.tree.take_turn(self.targets.clone()).await);
            }
            match self.tree.compare_targets(&all).await? {
                Some((target, code)) => self.condition_failed(target, code)?,
                // Watch events that arrived while the znodes were read may have reported a lost
                // lock, so check again.
                None => return self.tree.check_binding().await.map(|_| Vec::new()),
            }
        }
    }

    /// Handles a failed check of a znode's identity. Returns `Ok` if the change should be retried.
    pub(super) fn condition_failed(&mut self, target: &Target, code: ErrorCode) -> Result<()> {
        match code {
            // A leader without the extension takes the condition's virtual path for a missing
            // znode.
            ErrorCode::NoNode => self.tree.pause_conditions(),
            condition::UNMET if self.targets.contains(target) => return Err(target.missing()),
            condition::UNMET => {
                self.deleted.push(target.clone());
                self.tree.note_missed_events();
            }
            _ => return Err(target.failure(code)),
        }
        Ok(())
    }
}

//! Grants a lock whose file was renamed while the request waited. Later requests queue under the new
//! name, so the waiter needs two names: the one that it has asked for, and the present one.
//!
//! It never waits while it holds one of them, since another waiter may need them in the opposite
//! order. When it gets one name, it tries the other. If that is taken, it releases the first, waits
//! for the other, and starts again.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use znodefs_mount_core::locks::table::LocalUse;

use super::*;

/// The longest pause of a waiter that keeps colliding is 2 to this power times its last try.
const BACKOFF_EXPONENT_MAX: u32 = 8;
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Others can keep both names busy for ever, so the log explains the wait after this many tries.
const COLLISIONS_WARNED: u32 = 4;

/// The contenders of a granted request.
pub(super) struct Grant {
    /// For the name that the request has asked for.
    pub first: LockTicket,
    /// For the present name of the file, if that is another one.
    pub present: Option<LockTicket>,
}

/// A lock request with the queues of its file.
pub(super) struct Claimant<'a, F> {
    pub queues: &'a Queues,
    pub waiter: Waiter,
    pub terms: LockTerms,
    /// Returns the path of the file, unless it was removed.
    pub present_path: F,
}

/// What a request does after it has got one name.
enum Step {
    Granted(Grant),
    /// It releases that name, and waits in the queue with this path.
    WaitIn(String),
}

impl<F: Fn() -> Option<Arc<str>>> Claimant<'_, F> {
    /// Waits until the request holds the name `znode_path` and the present name of its file.
    pub(super) async fn acquire(
        &self,
        znode_path: &str,
        mut shared_before: Option<LockTicket>,
    ) -> Result<Grant> {
        let Claimant { queues, waiter, .. } = *self;
        let tree = &queues.tree;
        let asked = lock_path(tree.service().chroot(), znode_path);
        let (first, mut awaited) = queues.queues_of_call(waiter.id, asked);
        let mut collisions = 0;
        loop {
            let held = queues.acquire(self.queue(&awaited), waiter, shared_before.take()).await?;
            let began = tree.now();
            awaited = match self.complete(&first, &awaited, held.clone()).await {
                Step::Granted(grant) => return Ok(grant),
                Step::WaitIn(queue) => queue,
            };
            leave(tree, held).await;
            require(waiter.request.waiting.is_some(), Errno::EAGAIN)?;

            // Two waiters that each hold the other's name could change places for ever.
            let random = BuildHasherDefault::<DefaultHasher>::default().hash_one((
                tree.session_id().0,
                waiter.id,
                collisions,
            ));
            let tries = random as u32 % (1 << collisions.min(BACKOFF_EXPONENT_MAX));
            let pause = (tree.now().saturating_sub(began) * tries).min(PAUSE_MAX);
            collisions += 1;
            if collisions == COLLISIONS_WARNED {
                tracing::warn!(
                    path = %znode_path,
                    "the file was renamed, and its lock waits until both names are free at once"
                );
            }
            tokio::select! {
                biased;
                () = interrupted(waiter.request.waiting) => return Err(Errno::EINTR.into()),
                () = tree.sleep(pause) => {}
            }
        }
    }

    fn queue(&self, path: &str) -> LockQueue<Tree> {
        let limit = if self.waiter.request.mode == LockMode::Shared { self.terms.limit } else { 1 };
        self.queues.queue_at(path.into(), &self.terms.who).with_limit(limit)
    }

    /// Tries the name that the request still lacks. `held` holds the queue `awaited`.
    async fn complete(&self, first: &str, awaited: &str, held: LockTicket) -> Step {
        let queues = self.queues;
        let LockRequest { key, mode, .. } = self.waiter.request;
        let chroot = queues.tree.service().chroot();
        let present = (self.present_path)().map(|path| lock_path(chroot, &path));
        let present = present.filter(|present| present != first);

        if awaited != first {
            if present.as_deref() == Some(awaited)
                && let Ok(Some(first)) = Box::pin(queues.try_lock(&self.queue(first), mode)).await
            {
                return Step::Granted(Grant { first, present: Some(held) });
            }
            return Step::WaitIn(first.into());
        }

        // A lock that is converted has followed its file by itself.
        let Some(present) = present.filter(|_| !queues.table().holds(key)) else {
            return Step::Granted(Grant { first: held, present: None });
        };
        let local = queues.table().use_of_name(key.inode, &present, &held);
        let second = match local {
            LocalUse::Shares(contender) => Some(contender),
            LocalUse::Held => None,
            LocalUse::None => match Box::pin(queues.try_lock(&self.queue(&present), mode)).await {
                Ok(Some(contender)) => Some(contender),
                Ok(None) => return Step::WaitIn(present),
                Err(error) if error.is_outage() || Failure::from(error.clone()).is_transient() => {
                    return Step::WaitIn(first.into());
                }
                // The mount may not lock that name, which `@status/problems` will say.
                Err(_) => None,
            },
        };
        Step::Granted(Grant { first: held, present: second })
    }
}

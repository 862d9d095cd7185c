//! Keeps a change that was begun under a lock from landing after the lock's release.
//!
//! A killed caller gets EINTR at once and exits, which may release its lock while the work of its call
//! continues. It can then no longer be inspected for the locks that it held. So once any lock of the
//! mount has ended or was lost, such a call sends no further change. What it has sent precedes the
//! release, since the requests of a session keep their order.
//!
//! A caller that still waits must get its result, so an unlock waits for the changes of the holder's
//! other threads and children.

use std::sync::{Arc, Weak};

use fuser::Errno;
use znodefs_mount_core::kernel::ThreadId;
use znodefs_mount_core::locks::registry::LockId;

use super::Locks;
use crate::tree::{CallProgress, Condition};

/// A change in progress. It holds the mutex until it ends.
#[derive(Clone)]
pub(super) struct InFlight {
    thread: ThreadId,
    running: Weak<tokio::sync::Mutex<()>>,
}

impl Locks {
    /// Runs the change of a thread, from now on as one that may be under a lock. Its precondition must
    /// be checked last, since the others may wait out an outage.
    pub(super) fn track<F: Future>(
        self: &Arc<Self>,
        thread: ThreadId,
        change: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let running = Arc::new(tokio::sync::Mutex::new(()));
        let mut in_flight = self.in_flight.lock();
        in_flight.retain(|other| other.running.strong_count() > 0);
        in_flight.push(InFlight { thread, running: Arc::downgrade(&running) });
        drop(in_flight);
        let running = running.try_lock_owned();

        let (locks, releases) = (self.clone(), self.registry().releases());
        let condition = Condition::new(move || {
            let is_orphan = CallProgress::current().is_some_and(|call| call.is_orphan());
            let is_late = is_orphan && locks.registry().releases() != releases;
            // As after any timeout, buffers are kept and a lock in doubt is taken back.
            std::future::ready(if is_late { Err(Errno::ETIMEDOUT.into()) } else { Ok(Vec::new()) })
        });
        async move {
            let _running = running;
            condition.applied_to(change).await
        }
    }

    /// Call it before a program's request releases or weakens a file lock.
    pub(crate) async fn finish_changes_under(&self, id: LockId) {
        self.registry().count_release();
        let changes = self.in_flight.lock().clone();
        for InFlight { thread, running } in changes {
            if running.strong_count() > 0
                && !self.held_by(thread, |_| vec![id]).await.is_empty()
                && let Some(running) = running.upgrade()
            {
                drop(running.lock().await);
            }
        }
    }
}

//! The context of one attempt to serve a FUSE request. It is task-local, because the requests to the
//! servers pass through the client's `Operations`, which has no argument for it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::oneshot;
use znodefs_wire::SessionId;

use super::Condition;
use super::barriers::Barrier;
use super::once::lost_reply::LostReply;
use crate::kernel::mutex::Mutex;

tokio::task_local! {
    static CONTEXT: Context;
}

/// The task-local state of a FUSE request. Nested work can run with a copy that has more
/// preconditions. Background tasks start with the default.
#[derive(Clone, Default)]
pub(super) struct Context {
    pub attempt: Option<Arc<CallProgress>>,
    /// The only session in which changes may be sent.
    pub session: Option<SessionId>,
    /// Preconditions, such as that the caller still has its locks. Checked before each change is
    /// sent.
    pub conditions: Vec<Condition>,
    /// Notified when the next change is sent, so that another request can be pipelined after it.
    pub on_send: Option<Arc<Mutex<Option<oneshot::Sender<()>>>>>,
}

impl Context {
    pub(super) fn current() -> Context {
        CONTEXT.try_with(Context::clone).unwrap_or_default()
    }

    /// Runs `work` with this context. Not an `async fn`, whose future would store `work` twice.
    pub(super) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(self, work)
    }
}

/// What has happened so far in one attempt to serve a FUSE request.
#[derive(Default)]
pub(crate) struct CallProgress {
    /// The caller, whom the markers of its changes name for the history.
    pub(super) uid: Option<u32>,
    /// The number of changes that may have reached a server. Each counts when it is sent, and until it
    /// is known not to have been applied, or is undone. The attempt may be retried only at zero.
    pub(super) changes: AtomicUsize,
    /// Whether the attempt has had the reply to a write or a `sync`, so that it needs no further
    /// `sync`.
    pub(super) has_caught_up: AtomicBool,
    pub(super) lost_reply: Mutex<Option<LostReply>>,
    /// Raised when a reply is lost, and dropped with the attempt.
    pub(super) unsettled: OnceLock<Barrier>,
    /// The limit that the last reply to a write or a `sync` has named for its znode.
    pub(super) length_max: Mutex<Option<u64>>,
    /// Whether the caller gets an error, whatever becomes of the attempt's changes.
    has_failed: AtomicBool,
    /// Whether the call removes or renames a lock.
    is_release: AtomicBool,
}

impl CallProgress {
    pub(crate) fn of_user(uid: Option<u32>) -> Arc<CallProgress> {
        Arc::new(CallProgress { uid, ..CallProgress::default() })
    }

    pub(crate) fn current() -> Option<Arc<CallProgress>> {
        CONTEXT.try_with(|context| context.attempt.clone()).ok().flatten()
    }

    pub(crate) fn run<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        Context { attempt: Some(self.clone()), ..Context::default() }.scope(work)
    }

    /// Returns whether a retry could apply a change twice.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.changes.load(Ordering::Relaxed) > 0
    }

    /// Records that the mount undoes the attempt's changes, so that a retry is safe.
    pub(crate) fn all_changes_undone(&self) {
        self.changes.store(0, Ordering::Relaxed);
    }

    /// Records that one of the changes was not applied.
    pub(super) fn one_change_unapplied(&self) {
        let less = |changes: usize| changes.checked_sub(1);
        let _ = self.changes.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    pub(crate) fn take_lost_reply(&self) -> Option<LostReply> {
        self.lost_reply.lock().take()
    }

    pub(crate) fn fail(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn note_release(&self) {
        self.is_release.store(true, Ordering::Relaxed);
    }

    /// Returns whether the call goes on without its caller, and is not the cleanup of a lock.
    pub(crate) fn is_orphan(&self) -> bool {
        self.has_failed() && !self.is_release.load(Ordering::Relaxed)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

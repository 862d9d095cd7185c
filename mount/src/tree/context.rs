//! The context of one attempt to serve a FUSE request. It is task-local, because the requests to the
//! servers pass through the client's `Operations`, which has no argument for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::oneshot;
use znodefs::SessionId;

use super::Condition;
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
    /// The number of changes that may have reached a server.
    pub(super) changes: AtomicUsize,
    /// Whether the attempt has had the reply to a write or a `sync`, so that it needs no further
    /// `sync`.
    pub(super) has_caught_up: AtomicBool,
}

impl CallProgress {
    pub(super) fn current() -> Option<Arc<CallProgress>> {
        CONTEXT.try_with(|context| context.attempt.clone()).ok().flatten()
    }

    pub(crate) fn run<F: Future>(self: &Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        Context { attempt: Some(self.clone()), ..Context::default() }.scope(work)
    }

    /// Returns whether a retry could apply a change twice.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.changes.load(Ordering::Relaxed) > 0
    }
}

//! Signals that interrupt a caller's wait for its FUSE reply. A trait, so that the simulator can
//! supply its own.

use std::time::Duration;

use znodefs_mount_core::kernel::ThreadId;

use crate::caller::signals;
use crate::kernel::Waiting;

/// The signals of the threads that wait for a reply.
pub trait Signals: Send + Sync {
    /// Waits until a thread is killed, or has been closing its files at exit for a second.
    fn killed(&self, thread: ThreadId) -> Waiting<()>;

    /// Like [`Signals::killed`]. After `grace`, a handled signal counts too if it asks the program
    /// to stop, such as SIGINT or SIGTERM.
    fn asked_to_stop(&self, thread: ThreadId, _grace: Duration) -> Waiting<()> {
        self.killed(thread)
    }
}

pub(super) struct ProcSignals;

impl Signals for ProcSignals {
    fn killed(&self, thread: ThreadId) -> Waiting<()> {
        Box::pin(signals::killed(thread))
    }

    fn asked_to_stop(&self, thread: ThreadId, grace: Duration) -> Waiting<()> {
        Box::pin(signals::asked_to_stop(thread, grace))
    }
}

/// Never reports a signal. For simulated callers, whose thread IDs do not exist in `/proc`.
#[cfg(any(test, feature = "harness"))]
pub(crate) struct NoSignals;

#[cfg(any(test, feature = "harness"))]
impl Signals for NoSignals {
    fn killed(&self, _: ThreadId) -> Waiting<()> {
        Box::pin(std::future::pending())
    }
}

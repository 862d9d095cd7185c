//! What ends a caller's wait for its reply, behind a trait so that the simulator can bring its own.

use crate::caller::signals;
use crate::kernel::Waiting;

/// The signals of the threads that wait for a reply.
pub trait Signals: Send + Sync {
    /// Waits until a thread is killed, or has been closing its files at exit for a second.
    fn killed(&self, thread: u32) -> Waiting<()>;

    /// Like [`Signals::killed`]. A handled signal counts too if it asks a program to give up.
    fn asked_to_stop(&self, thread: u32) -> Waiting<()> {
        self.killed(thread)
    }
}

pub(super) struct ProcSignals;

impl Signals for ProcSignals {
    fn killed(&self, thread: u32) -> Waiting<()> {
        Box::pin(signals::killed(thread))
    }

    fn asked_to_stop(&self, thread: u32) -> Waiting<()> {
        Box::pin(signals::asked_to_stop(thread))
    }
}

/// For threads that are not those of this machine.
#[cfg(any(test, feature = "harness"))]
pub(crate) struct NoSignals;

#[cfg(any(test, feature = "harness"))]
impl Signals for NoSignals {
    fn killed(&self, _: u32) -> Waiting<()> {
        Box::pin(std::future::pending())
    }
}

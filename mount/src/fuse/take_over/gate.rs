//! Quiesces FUSE requests for a take-over. `fuser` cannot pause, so the FUSE thread blocks here
//! between two requests, and further requests queue in the kernel.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Condvar;

use crate::kernel::mutex::{Mutex, MutexGuard};

#[derive(Default)]
pub(crate) struct Gate {
    state: Mutex<Admission>,
    opened: Condvar,
    /// The number of calls that were read and are not finished.
    calls: AtomicUsize,
    /// Incremented when the FUSE thread starts a request and when it is free again: odd means busy.
    steps: AtomicUsize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Admission {
    #[default]
    Open,
    /// The FUSE thread will block after its next request.
    Closing,
    Closed,
}

/// Keeps a call counted as pending until this value is dropped.
pub(crate) struct Admitted(Arc<Gate>);

/// Keeps the FUSE thread from reading requests until this value is dropped.
pub(crate) struct ClosedGate(Arc<Gate>);

impl Gate {
    pub(crate) fn admit(self: &Arc<Self>) -> Admitted {
        self.calls.fetch_add(1, Ordering::AcqRel);
        Admitted(self.clone())
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls.load(Ordering::Acquire)
    }

    /// Runs the synchronous start of a call, and marks the FUSE thread as busy meanwhile.
    pub(in crate::fuse) fn occupy(&self, work: impl FnOnce()) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        work();
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns a sequence number of the request that the FUSE thread is busy with, if any.
    pub(in crate::fuse) fn current_request(&self) -> Option<usize> {
        Some(self.steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    /// Blocks the FUSE thread while a take-over keeps the gate closed.
    pub(in crate::fuse) fn pass(&self) {
        let mut state = self.state.lock();
        while *state != Admission::Open {
            *state = Admission::Closed;
            self.opened.wait(MutexGuard::for_wait(&mut state));
        }
    }

    pub(in crate::fuse) fn close(self: &Arc<Self>) -> ClosedGate {
        *self.state.lock() = Admission::Closing;
        ClosedGate(self.clone())
    }
}

impl ClosedGate {
    /// Returns whether the FUSE thread has blocked at the gate. On an idle mount, the thread only
    /// gets there after one more request.
    pub(crate) fn has_stopped(&self) -> bool {
        *self.0.state.lock() == Admission::Closed
    }
}

impl Drop for ClosedGate {
    fn drop(&mut self) {
        *self.0.state.lock() = Admission::Open;
        self.0.opened.notify_one();
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::AcqRel);
    }
}

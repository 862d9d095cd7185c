//! Brings the kernel's requests to rest. `fuser` cannot pause, so the thread that reads them waits
//! here after a request, and further ones wait in the kernel.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(crate) struct Gate {
    state: Mutex<Admission>,
    opened: Condvar,
    /// The number of calls that were read and are not finished.
    calls: AtomicUsize,
    /// Counts when the reader begins a request and when it is free again.
    steps: AtomicUsize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Admission {
    #[default]
    Open,
    /// The reader stops after its next request.
    Closing,
    Closed,
}

/// Counts a call until it is dropped.
pub(crate) struct Admitted(Arc<Gate>);

/// Dropping it opens the gate.
pub(crate) struct ClosedGate(Arc<Gate>);

impl Gate {
    pub(crate) fn admit(self: &Arc<Self>) -> Admitted {
        self.calls.fetch_add(1, Ordering::AcqRel);
        Admitted(self.clone())
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls.load(Ordering::Acquire)
    }

    /// Runs the part of a call that occupies the reader of requests.
    pub(super) fn occupy(&self, work: impl FnOnce()) {
        self.steps.fetch_add(1, Ordering::Relaxed);
        work();
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Identifies the request that occupies the reader.
    pub(super) fn occupant(&self) -> Option<usize> {
        Some(self.steps.load(Ordering::Relaxed)).filter(|steps| steps % 2 == 1)
    }

    /// Blocks the reader of requests while the gate is not open.
    pub(super) fn pass(&self) {
        let mut state = self.state.lock();
        while *state != Admission::Open {
            *state = Admission::Closed;
            self.opened.wait(&mut state);
        }
    }

    pub(super) fn close(self: &Arc<Self>) -> ClosedGate {
        *self.state.lock() = Admission::Closing;
        ClosedGate(self.clone())
    }
}

impl ClosedGate {
    /// Returns whether the reader has stopped. On an idle mount it needs a request for that.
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

//! The file system's source of time. The simulator provides its own.

use std::time::{Duration, Instant};

use crate::kernel::Waiting;

/// Measures elapsed time and sleeps.
pub trait Timer: Send + Sync + 'static {
    /// Returns the time since some moment before the mount.
    fn now(&self) -> Duration;

    /// Waits.
    fn sleep(&self, duration: Duration) -> Waiting<()>;
}

/// The timer based on the system's monotonic clock.
pub struct SystemTimer {
    start: Instant,
}

impl SystemTimer {
    /// Starts the timer.
    #[allow(clippy::disallowed_methods, reason = "the file system's only source of time")]
    pub fn start() -> SystemTimer {
        SystemTimer { start: Instant::now() }
    }
}

impl Timer for SystemTimer {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

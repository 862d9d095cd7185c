//! The file system's source of time. The simulator provides its own.

use std::time::{Duration, Instant, SystemTime};

use crate::kernel::Waiting;

/// Reads clocks and sleeps.
pub trait Timer: Send + Sync + 'static {
    /// Returns the time since some moment before the mount.
    fn now(&self) -> Duration;

    /// Returns the time of the wall clock.
    fn wall(&self) -> SystemTime;

    fn sleep(&self, duration: Duration) -> Waiting<()>;
}

/// The timer based on the system's clocks.
pub(crate) struct SystemTimer {
    start: Instant,
}

impl SystemTimer {
    #[allow(clippy::disallowed_methods, reason = "the file system's only source of time")]
    pub(crate) fn start() -> SystemTimer {
        SystemTimer { start: Instant::now() }
    }
}

impl Timer for SystemTimer {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    #[allow(clippy::disallowed_methods, reason = "the file system's only source of time")]
    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

//! The timing that keeps two jobs from overlapping when a job of `znode` loses its lock. The side
//! that takes the lock away waits for the job to end, so a clean release needs no delay.
//!
//! `znode fs flock` learns of a loss or a stop from the mount, with `mount_request::check_lock`.

use std::time::Duration;

/// How often a holder checks its lock.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The longest time between SIGTERM and SIGKILL when the mount or `znode` ends.
pub const TERMINATION_GRACE: Duration = Duration::from_secs(2);

/// How long `znode locks --break` keeps the next holder waiting, and a mount that stops waits for its
/// jobs. A job whose mount or `znode` has just died learns of no break, so this covers the grace, and
/// a check and SIGKILL on a busy machine.
pub const HANDOVER_DELAY: Duration = TERMINATION_GRACE.saturating_add(Duration::from_secs(1));

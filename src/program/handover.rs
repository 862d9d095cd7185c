//! How a lock is taken from a job of `znode` without a second job starting beside it: whoever takes
//! the lock away waits, and a clean release needs no pause.
//!
//! `znode fs flock` checks its lock by reading the locked file at [`CHECK_OFFSET`]. The mount fails
//! that read with `ESTALE` if the lock is lost, and with `ENOTCONN` from the moment it begins to stop.

use std::time::Duration;

/// Past the end of every file.
pub const CHECK_OFFSET: u64 = 1 << 40;

/// How often a holder checks its lock.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The longest time between SIGTERM and SIGKILL when the mount or `znode` ends.
pub const TERMINATION_GRACE: Duration = Duration::from_secs(2);

/// How long `znode locks --break` keeps the next holder waiting. It covers a check and SIGKILL, also
/// on a busy machine.
pub const BREAK_DELAY: Duration = Duration::from_secs(1);

/// How long a mount that stops waits for the jobs to let go of their locks.
pub const STOP_DELAY: Duration = TERMINATION_GRACE.saturating_add(BREAK_DELAY);

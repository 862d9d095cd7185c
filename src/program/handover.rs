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

/// How long `znode locks --break` keeps the next holder waiting, and a mount that stops waits for its
/// jobs. A job whose mount or `znode` has just died learns of no break, so this covers the grace, and
/// a check and SIGKILL on a busy machine.
pub const HANDOVER_DELAY: Duration = TERMINATION_GRACE.saturating_add(Duration::from_secs(1));

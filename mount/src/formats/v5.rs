//! What format 5 appends, from 0.6.0: queued closes and redirections.

use serde::{Deserialize, Serialize};

use super::v1::{Caller, Fence, LockKey, SavedHandles};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format5 {
    pub closes: Vec<SavedClose>,
    /// The handles of redirections, each with its last writer.
    pub redirections: Vec<(u64, Option<u32>)>,
    /// The last path that each thread has missed.
    pub misses: Vec<(u32, String)>,
    /// The unfenced locks under which each open file was written.
    pub unfenced: SavedHandles<Vec<Fence>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedClose {
    pub close: Close,
    pub has_returned: bool,
}

/// A `FLUSH` with its arguments, or a `RELEASE`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Close {
    pub handle: u64,
    pub flush: Option<(Caller, LockKey)>,
}

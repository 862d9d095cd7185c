//! Open files: their state ([`open_file`]), when their changes are committed ([`policy`]) and how
//! ([`commit`]), also while they stay open ([`timer`]), and what other programs see until then
//! ([`length`], [`early_reads`]).
//!
//! The modules form layers, from the lowest: the state of a file, the policy, the commits, and the
//! events that start a commit. `mount/README.md` lists them.

pub(crate) mod close_queue;
pub(crate) mod closes;
pub(crate) mod commit;
pub(crate) mod early_reads;
pub(crate) mod fences;
mod file_handle;
pub(crate) mod handles;
pub(crate) mod length;
pub(crate) mod saved;
pub(crate) mod timer;

pub(crate) use file_handle::{FileHandle, LockMark, OpenFiles, PendingTimes};

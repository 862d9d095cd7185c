//! Rebuilds a replica from its files, which may be damaged. `survey` reads and checks all files,
//! `plan` decides what can be recovered, and `state` rebuilds the tree and writes new directories
//! with an `origin`.

pub(super) mod log_scan;
pub(super) mod origin;
pub(super) mod plan;
pub(super) mod state;
pub(super) mod survey;

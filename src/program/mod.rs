//! Process-level code shared by `znoded`, `znode-mount` and `znode`: logging ([`log`]), standard
//! output ([`output`]), the limit of file descriptors ([`descriptors`]), unused memory ([`memory`]),
//! shell completion and manual pages ([`packaging`]), and systemd ([`service_manager`]).
//!
//! Programs must keep working if their log or output cannot be written, so nothing here panics.

pub mod descriptors;
pub mod log;
pub mod memory;
pub mod output;
pub mod packaging;
pub mod service_manager;

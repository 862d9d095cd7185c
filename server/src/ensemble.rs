//! Runs a member of an ensemble: one thread drives [`Zab`](znodefs_core::zab::Zab) and the
//! [`Replica`](crate::replica::Replica), and connects them to the links, the log and the snapshots.
//!
//! Contains neither the protocol (`znodefs_core::zab`), nor sockets (`link`), nor files
//! (`persistence`). Start with `core`, the event loop, `driver`, which processes an event, and
//! `effects`, which executes the protocol's effects.

mod core;
mod disk;
mod driver;
mod heartbeat;
mod leases;
pub(crate) mod log_read;
pub(crate) mod member_io;
pub(crate) mod membership;
mod origin;
mod read_only;
mod recovery;
mod running_time;
pub(crate) mod snapshot_transfer;
mod start;
pub(crate) mod storage_backend;
#[cfg(test)]
mod tests;

#[cfg(feature = "harness")]
pub use driver::Driver;
pub(crate) use start::start;
pub use start::{RecoveredMember, recover};
#[cfg(feature = "harness")]
pub use start::{assemble, show_server_lines};

/// The result of the core thread: a clean shutdown or a fatal error.
pub(crate) type CoreResult = Result<(), crate::error::FatalError>;

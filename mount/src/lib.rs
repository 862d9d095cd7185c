//! Mounts a ZooKeeper tree as a file system, as a FUSE client of the ZooKeeper protocol.
//!
//! Start with [`serve()`], which connects a session ([`Service`]) with a mountpoint.
//! `kernel::fuse` decodes the kernel's requests and calls `filesystem`, which operates on znodes.
//! `view` is the state machine of what the kernel knows; `naming`, `open_file`, `metadata` and
//! `locks::table` are state machines and functions without I/O. `docs/semantics.md` describes the
//! effect of each system call. Only tests need the module `harness`.

// These macros panic when the output cannot be written: see `znodefs::program`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "used only in this repository")]
#![cfg_attr(feature = "harness", warn(unreachable_pub))]

mod clock;
mod filesystem;
#[cfg(feature = "harness")]
pub mod harness;
mod kernel;
mod lifetimes;
mod locks;
mod metadata;
mod naming;
mod open_file;
mod replay;
mod service;
mod view;

pub use filesystem::{CACHED_BYTES_MAX_DEFAULT, MountOptions};
pub use kernel::mounted::{Served, Watching, serve};
pub use replay::ReplayHelper;
pub use service::Service;
pub use service::client::{ClientService, RootEvents};
pub use service::events::EventStream;

/// The entry point of the replay helper: `znode-mount` starts itself as one.
pub mod replay_helper {
    pub use crate::replay::{is_helper, run};
}

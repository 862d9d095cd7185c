//! The state machines of a replica: the tree of znodes, the request processor, sessions, and the
//! Zab protocol between replicas.
//!
//! This crate never accesses sockets, files, clocks or random numbers. `znodefs-server` drives it
//! in production, and the simulator in tests. Start reading at [`request_processor`], which turns
//! requests into transactions, and at [`tree`], which applies them.
//! This crate is internal: the supported API is `znodefs-client`.

#![allow(missing_docs, reason = "used only in this repository")]
#![warn(unreachable_pub)]

pub mod authentication;
pub mod codec;
#[cfg(any(test, feature = "mutations"))]
pub mod mutation;
pub mod request_processor;
pub mod rights;
pub mod scheme;
pub mod session_id;
pub mod session_tracker;
#[cfg(test)]
mod testing;
pub mod tree;
pub mod txn;
pub mod zab;

// The state machines that a replica drives. Tests of the simulator put a deliberate bug around
// them.
#[cfg(any(test, feature = "mutations"))]
pub use mutation::{RequestProcessor, WatchManager, Zab};
#[cfg(not(any(test, feature = "mutations")))]
pub use {request_processor::RequestProcessor, tree::WatchManager, zab::Zab};

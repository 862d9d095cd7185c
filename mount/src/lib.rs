//! Mounts a ZooKeeper tree as a file system, as a FUSE client of the ZooKeeper protocol.
//!
//! Start with [`run`], which connects a session with a mountpoint.
//! The state machines are in `znodefs-mount-core`. `mount/README.md` shows the layers of the modules, whose imports run one way, and
//! `docs/semantics.md` the effect of each system call. Only tests need the module `harness`.
//! This crate is internal: the supported API is `znodefs-client`.

// `println!` and `eprintln!` panic when the output cannot be written: see `znodefs_common::program`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "used only in this repository")]
#![cfg_attr(feature = "harness", warn(unreachable_pub))]

mod cache;
mod caller;
mod failure;
mod files;
mod fuse;
#[cfg(any(test, feature = "harness"))]
pub mod harness;
mod inotify;
mod kernel;
mod locks;
mod ops;
mod options;
mod process;
mod tree;

pub use fuse::session::EventStream;
pub use options::MountOptions;
pub use process::run;
pub use tree::Service;

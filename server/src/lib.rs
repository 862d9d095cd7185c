//! The replica `znoded`: runs the state machines of `znodefs-core` with sockets, files, clocks and
//! randomness.
//!
//! Start with `server`, which starts and stops everything. `net` serves clients, `replica` orders
//! and applies transactions on one thread, `ensemble` drives Zab over `link`, and `persistence`
//! keeps the log and snapshots. Imports run one way; `server/README.md` shows the layers.
//! `znode-mount` embeds a [`Server`]; only tests need the module `harness`.
//! This crate is internal: the supported API is `znodefs-client`.

// These macros panic when the output cannot be written: see `znodefs_common::program`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "used only in this repository")]
#![cfg_attr(feature = "harness", warn(unreachable_pub))]

mod base;
pub mod cli;
mod config;
mod data_dir;
mod ensemble;
mod error;
#[cfg(feature = "harness")]
pub mod harness;
mod history;
mod link;
mod monitoring;
mod net;
mod persistence;
mod replica;
mod security;
mod server;
mod shared;
mod tools;

pub use config::ServerConfig;
pub use error::StartError;
pub use server::Server;

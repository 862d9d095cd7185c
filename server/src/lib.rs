//! The replica `znoded`: runs the state machines of `znodefs-core` with sockets, files, clocks and
//! randomness.
//!
//! Start with `server`, which starts and stops everything. `net` serves clients, `replica` orders
//! and applies transactions on one thread, `ensemble` drives Zab over `link`, and `persistence`
//! keeps the log and snapshots. `znode-mount` embeds a [`Server`]; only tests need the module
//! `harness`.

// These macros panic when the output cannot be written: see `znodefs::program`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "used only in this repository")]
#![cfg_attr(feature = "harness", warn(unreachable_pub))]
#![cfg_attr(
    not(feature = "harness"),
    allow(dead_code, unused_imports, reason = "the harness uses more")
)]

mod admin;
mod audit;
pub mod cli;
mod clock;
mod complaints;
mod config;
mod connection;
mod core_event;
mod database;
mod ensemble;
mod environment;
mod foreign_protocol;
mod four_letter_word;
#[cfg(feature = "harness")]
pub mod harness;
mod limits;
mod link;
mod local_request;
mod mailbox;
mod metrics;
mod net;
mod persistence;
mod reload;
mod replica;
mod sasl;
mod server;
mod shared_state;
mod start_error;
mod status;
mod tls;
mod tools;

pub use config::ServerConfig;
pub use server::Server;
pub use start_error::StartError;

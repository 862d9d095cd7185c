//! The library shared by `znoded`, `znode-mount` and `znode`: a ZooKeeper [`client`], coordination
//! recipes on top of it ([`recipe`]), [`tls`], logging and other process-level code ([`program`]),
//! and escaping of untrusted text ([`escape`]). The wire protocol is a crate of its own, without
//! I/O: [`wire`].
//!
//! A program that needs only the client, the recipes and TLS depends on `znodefs-client`, which
//! builds without the dependencies of the command line.
//!
//! The server is in `znodefs-server`, the FUSE file system in `znodefs-mount`.

// These macros panic if the output cannot be written. Use `program::output` and `program::log`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![warn(unreachable_pub)]

pub mod calendar;
pub mod connection;
pub mod credential;
pub mod difference;
pub mod duration;
pub mod metadata;
pub mod own_access;
pub mod program;
#[doc(hidden)]
pub mod subtree;

pub use client::{escape, recipe, text_file, tls, wire};
pub use credential::{Credential, CredentialsError};
pub use wire::{
    Acl, CreateMode, Epoch, ErrorCode, OpCode, Permissions, SessionId, Stat, Zxid, acl, path, stat,
    zxid,
};
pub use znodefs_client as client;

//! What `znoded`, `znode-mount` and `znode` share: logs and output, connection options, the formats
//! in which they talk to each other, and operations on subtrees. Imports run one way;
//! `src/README.md` shows the layers. This crate is internal: the supported API is `znodefs-client`.

// These macros panic if the output cannot be written. Use `program::output` and `program::log`.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![allow(missing_docs, reason = "used only in this repository")]
#![warn(unreachable_pub)]

pub mod claims;
pub mod connection;
pub mod difference;
pub mod history;
pub mod mount_report;
pub mod mount_request;
pub mod own_access;
pub mod program;
pub mod properties;
pub mod root_path;
pub mod subtree;
pub mod timestamp;

//! The ZooKeeper [`client`] and the [`wire`] protocol of znodefs, beside the command `znode`.
//!
//! This crate only re-exports them. A program that depends on `znodefs-client` instead builds
//! without the dependencies of the command.

pub use client::{recipe, tls, wire};
pub use wire::{
    Acl, CreateMode, Epoch, ErrorCode, OpCode, Permissions, SessionId, Stat, Zxid, acl, path, stat,
    zxid,
};
pub use znodefs_client as client;

//! The ZooKeeper client protocol: frames, records, opcodes and error codes, and the types they
//! contain ([`path`], [`zxid`], [`acl`], [`stat`]). Servers and clients share one encoder and
//! decoder for each record.
//!
//! Start with [`request`] and [`response`]; [`jute`] has the encoding. This crate does no I/O.
//! Decoding never panics, and its allocations are bounded by the length of the frame.
//!
//! This crate and `znodefs-client` are the supported API of znodefs. Items that are hidden from
//! this documentation exist only for its own programs.

pub mod acl;
#[doc(hidden)]
pub mod connect;
#[doc(hidden)]
pub mod digest_md5;
mod error_code;
#[doc(hidden)]
pub mod escape;
#[doc(hidden)]
pub mod filter;
pub mod jute;
#[doc(hidden)]
pub mod lock;
pub mod membership;
mod op_code;
pub mod path;
pub mod request;
pub mod response;
#[doc(hidden)]
pub mod role;
pub mod stat;
pub mod watch;
pub mod zxid;

#[cfg(test)]
mod tests;

pub use acl::digest::DigestAlgorithm;
pub use acl::{Acl, Permissions};
pub use connect::{ConnectRequest, ConnectResponse};
pub use error_code::ErrorCode;
pub use jute::frame::{FRAME_LENGTH_MAX_DEFAULT, put_frame, take_frame};
pub use jute::{Decoder, Encode, WireError};
pub use op_code::{CreateMode, OpCode};
pub use path::condition;
#[doc(hidden)]
pub use path::report;
pub use request::{MultiOp, Request, RequestHeader, WatchSets};
pub use response::{MultiResult, ReplyHeader, Response, TreeDigest};
pub use stat::Stat;
pub use watch::{AddWatchMode, EventType, KeeperState, SessionState, WatchedEvent, WatcherType};
pub use zxid::{Epoch, SessionId, Zxid};

/// Reserved request numbers. Ordinary requests count up from 1.
pub mod xid {
    /// A watch event.
    pub const NOTIFICATION: i32 = -1;
    /// A ping and its reply.
    pub const PING: i32 = -2;
    /// An authentication request and its reply.
    pub const AUTH: i32 = -4;
    /// A request that sets watches again after a reconnection, and its reply.
    pub const SET_WATCHES: i32 = -8;
    /// A request for a [`filter`](crate::filter) after a reconnection, and its reply.
    #[doc(hidden)]
    pub const FILTER: i32 = -16;
}

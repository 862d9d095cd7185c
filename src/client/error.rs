//! Errors of the client. [`ErrorCode`] has the texts of the errors that servers report.

mod failure;

use std::time::Duration;

use crate::path::PathError;
use crate::wire::{ErrorCode, OpCode};
pub use failure::{ConnectionFailure, FailureKind};

/// The failure of a request or of the whole client. Paths are those that the caller gave; empty if
/// the operation has none.
#[allow(missing_docs)] // Most fields are named for what they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server reported an error. The operation had no effect.
    #[error("{}: {code}", operation_at(*.operation, path))]
    Service { code: ErrorCode, operation: OpCode, path: String },
    /// One operation of a multi failed. None of its operations had an effect.
    #[error(
        "multi: operation {} failed: {}: {code} (no operation was applied)",
        index + 1, operation_at(*.operation, path)
    )]
    MultiFailed { index: usize, code: ErrorCode, operation: OpCode, path: String },
    /// The connection was lost after the request was sent, so its outcome is unknown.
    #[error(
        "{}: connection lost before the reply: {reason} (the operation may have been applied: check \
         before retrying)", operation_at(*.operation, path)
    )]
    ConnectionLoss { operation: OpCode, path: String, reason: String },
    /// No server was available for the session timeout. The request was not sent.
    #[error(
        "{}: no server available for {:.1} s: {reason} (the request was not sent)",
        operation_at(*.operation, path), waited.as_secs_f64()
    )]
    TimedOut {
        operation: OpCode,
        path: String,
        /// The time since the connection was lost.
        waited: Duration,
        reason: String,
    },
    /// The servers ended the session and deleted its ephemeral znodes and watches.
    #[error("session expired: its ephemeral znodes and watches are deleted")]
    SessionExpired,
    /// The server rejected a credential and ended the session.
    #[error(
        "authentication failed: the server rejected the credential or does not support the scheme \
         '{scheme}' (znoded also limits a connection to 32 identities of 1 KiB)"
    )]
    AuthFailed { scheme: String },
    /// The client was closed.
    #[error("client closed")]
    Closed,
    /// The request exceeds the client's limit and was not sent.
    #[error(
        "{}: request too large: {length} bytes, client limit {limit} (set JUTE_MAXBUFFER to the \
         servers' jute.maxbuffer)",
        operation_at(*.operation, path)
    )]
    RequestTooLarge {
        operation: OpCode,
        path: String,
        /// The length of the encoded request in bytes.
        length: usize,
        limit: usize,
    },
    /// The reply exceeds the client's limit.
    #[error(
        "{}: reply too large: {length} bytes, client limit {limit} (set JUTE_MAXBUFFER to at least \
         {length})",
        operation_at(*.operation, path)
    )]
    ReplyTooLarge { operation: OpCode, path: String, length: usize, limit: usize },
    /// The path is not a valid znode path.
    #[error(transparent)]
    InvalidPath(#[from] PathError),
    /// The reply is malformed or does not belong to the operation.
    #[error("{}: malformed reply: {reason}", operation_at(*.operation, path))]
    UnexpectedReply { operation: OpCode, path: String, reason: String },
    /// No session could be opened on any server.
    #[error(
        "no ZooKeeper server answered within {:.1} s: {}", waited.as_secs_f64(),
        format_attempts(attempts)
    )]
    NoServer {
        waited: Duration,
        /// All servers tried, each with its last failure.
        attempts: Vec<(String, ConnectionFailure)>,
    },
    /// The chroot does not exist, so no znode can be created below it.
    #[error(
        "chroot {chroot} does not exist (create it with 'znode -s {servers} create -p {chroot}')"
    )]
    MissingChroot {
        chroot: String,
        /// The servers, without the chroot.
        servers: String,
    },
    /// The connect string is invalid.
    #[error(
        "invalid server list '{text}': {reason} \
         (expected HOST[:PORT],…[/CHROOT], such as 10.0.0.1:2181,10.0.0.2:2181/app)"
    )]
    InvalidConnectString { text: String, reason: String },
}

impl Error {
    /// Returns the error that the server reported, if any.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Error::Service { code, .. } | Error::MultiFailed { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the operation may have been applied although it failed.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::ConnectionLoss { .. })
    }

    /// Returns whether a retry can succeed after the servers are reachable again, possibly in a new
    /// session.
    pub fn is_outage(&self) -> bool {
        matches!(
            self,
            Error::SessionExpired | Error::TimedOut { .. } | Error::ConnectionLoss { .. }
        )
    }
}

fn operation_at(operation: OpCode, path: &str) -> String {
    if path.is_empty() { operation.name().into() } else { format!("{} {path}", operation.name()) }
}

fn format_attempts(attempts: &[(String, ConnectionFailure)]) -> String {
    let attempts: Vec<_> =
        attempts.iter().map(|(address, reason)| format!("{address}: {reason}")).collect();
    attempts.join("; ")
}

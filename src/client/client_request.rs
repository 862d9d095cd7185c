//! Requests between submission and reply. No I/O.

use bytes::Bytes;

use super::error::Error;
use crate::wire::{Decoder, ErrorCode, OpCode, Request};

#[derive(Debug)]
pub(super) struct ClientRequest<T> {
    pub request_id: u64,
    pub xid: i32,
    pub op_code: OpCode,
    /// The caller's paths are absolute although the client has a chroot.
    pub is_absolute: bool,
    /// The encoded frame, a slice of [`RequestBatch::bytes`].
    pub frame: Bytes,
    /// How often the request was sent again after a lost connection.
    pub resends: u8,
    /// Receives the result.
    pub completion: T,
}

/// Requests taken from the queue together.
pub(super) struct RequestBatch<T> {
    /// The concatenated frames.
    pub bytes: Bytes,
    pub requests: Vec<ClientRequest<T>>,
}

impl<T> ClientRequest<T> {
    /// Returns whether the request can be retried safely, even in another session.
    pub(super) fn is_retryable(&self) -> bool {
        use OpCode::*;
        matches!(
            self.op_code,
            Exists
                | GetData
                | GetAcl
                | GetChildren
                | GetChildren2
                | Sync
                | MultiRead
                | GetEphemerals
                | GetAllChildrenNumber
                | WhoAmI
                | CheckWatches
        )
    }

    /// Calls `use_path` with the absolute path of the request; empty if it has none.
    pub(super) fn with_server_path<R>(&self, use_path: impl FnOnce(&str) -> R) -> R {
        // Skip the frame's length (4 bytes) and the request header (8 bytes).
        let record = self.frame.slice(12..);
        let request = Request::decode(self.op_code, &mut Decoder::new(&record));
        use_path(request.ok().and_then(|request| request.path()).unwrap_or_default())
    }

    /// Returns the path as the caller gave it.
    pub(super) fn path(&self, chroot: &str) -> String {
        let chroot = if self.is_absolute { "" } else { chroot };
        self.with_server_path(|path| below_chroot(path, chroot).unwrap_or(path).to_string())
    }
}

/// Converts an absolute path to one relative to the chroot; `None` if it is outside.
pub(super) fn below_chroot<'a>(path: &'a str, chroot: &str) -> Option<&'a str> {
    match path.strip_prefix(chroot)? {
        "" => Some("/"),
        rest if rest.starts_with('/') || chroot.is_empty() => Some(rest),
        _ => None,
    }
}

/// Converts an error code in a reply to the error for the caller.
pub(super) fn reply_error<T>(code: ErrorCode, request: &ClientRequest<T>, chroot: &str) -> Error {
    match code {
        ErrorCode::SessionExpired => Error::SessionExpired,
        ErrorCode::ConnectionLoss => Error::ConnectionLoss {
            operation: request.op_code,
            path: request.path(chroot),
            reason: "server lost the request".into(),
        },
        code => Error::Service { code, operation: request.op_code, path: request.path(chroot) },
    }
}

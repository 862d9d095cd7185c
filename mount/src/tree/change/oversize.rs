//! Detects a change that is larger than the servers accept. A server closes the connection without
//! an answer if a request exceeds its `jute.maxbuffer`, and the protocol offers no way to query
//! that limit. Such a change looks like one whose reply was lost, and would otherwise be retried
//! forever.
//!
//! A server closes the connection as soon as it has read the request's length. A connection that
//! ends later says nothing about the limit: on a slow link, the client or the server may have timed
//! out.

use std::future::ready;
use std::time::Duration;

use bytes::BytesMut;
use znodefs_client::Error;
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_wire::{Encode, OpCode, Request};

use crate::kernel::mutex::Mutex;
use crate::tree::{PendingReply, Tree};

/// Requests up to this length are assumed to fit any usable server's `jute.maxbuffer`.
const LENGTH_MIN: usize = 1024;

/// The length of a request's xid and opcode.
const HEADER_LENGTH: usize = 8;

/// How many test requests in a row must each lose a working connection before their length counts
/// as too large. A single loss may be a failure of the server or the network.
const TRIALS: usize = 3;

/// For how long requests of a rejected length fail without being sent. The servers' limit may be
/// raised later.
const REJECTION_VALIDITY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(in crate::tree) struct Oversize {
    /// The shortest length that the servers have rejected, and when.
    rejected: Mutex<Option<(usize, Duration)>>,
    /// Serializes the tests for oversized requests, since each may close the connection that
    /// another is using.
    trying: tokio::sync::Mutex<()>,
}

impl Tree {
    fn is_rejected(&self, length: usize) -> bool {
        let rejected = *self.shared.oversize.rejected.lock();
        rejected.is_some_and(|(shortest, at)| {
            length >= shortest && self.now() < at + REJECTION_VALIDITY
        })
    }

    /// Returns whether the servers close the connection on a harmless test request of this length.
    async fn is_too_long(&self, path: &str, length: usize) -> bool {
        let _turn = self.shared.oversize.trying.lock().await;
        if self.is_rejected(length) {
            return true;
        }
        // The test request changes nothing: no znode has the bare marker prefix as its path.
        let trial = |length| Request::SetData {
            path: MARKER_PREFIX,
            data: Some(vec![0; length].into()),
            version: i32::MAX,
        };
        let trial = trial(length - length_of(&trial(0)));
        for _ in 0..TRIALS {
            // A short request shows that the connection works, and measures the round trip.
            let asked = self.now();
            let short = self.service.submit_absolute(&Request::Exists { path: "/", watch: false });
            if short.await.is_err_and(|error| error.code().is_none()) {
                return false;
            }
            let sent = self.now();
            // The client gives a connection up after a quarter of the session timeout at the earliest.
            let latest = sent + 2 * (sent - asked) + self.service.session_timeout() / 5;
            let reply = self.service.submit_absolute(&trial).await;
            if !matches!(reply, Err(Error::ConnectionLoss { .. })) || self.now() > latest {
                return false;
            }
        }
        tracing::warn!(
            %path,
            length,
            "request too large: the servers close the connection (mount with \
             -o jute_maxbuffer=BYTES to match their jute.maxbuffer, or raise that)"
        );
        *self.shared.oversize.rejected.lock() = Some((length, self.now()));
        true
    }

    /// Sends a request with `send`. Its reply is [`Error::RequestTooLarge`] instead of a lost
    /// connection if its length is the cause. `chroot` is added to each of its paths.
    pub(in crate::tree) fn send_within_limit(
        &self,
        request: &Request<'_>,
        chroot: &str,
        send: impl FnOnce() -> PendingReply,
    ) -> PendingReply {
        let paths = match request {
            Request::Multi(operations) => operations.len(),
            Request::Create(_) | Request::SetData { .. } | Request::SetAcl { .. } => 1,
            _ => return send(),
        };
        let length = length_of(request) + paths * chroot.len();
        if length <= LENGTH_MIN {
            return send();
        }

        let operation = request.op_code();
        let path = match request {
            Request::Multi(operations) => operations.last().and_then(Request::path),
            request => request.path(),
        };
        let path = path.unwrap_or_default().to_string();
        if self.is_rejected(length) {
            return Box::pin(ready(Err(too_large(operation, path, length))));
        }

        let tree = self.clone();
        // If the connection is lost after this time, the length is not the cause, and a test
        // request would only occupy a slow link again.
        let latest = self.now() + self.service.session_timeout() / 2;
        let pending = send();
        Box::pin(async move {
            match pending.await {
                Err(Error::ConnectionLoss { .. })
                    if tree.now() <= latest && tree.is_too_long(&path, length).await =>
                {
                    Err(too_large(operation, path, length))
                }
                reply => reply,
            }
        })
    }
}

fn length_of(request: &Request<'_>) -> usize {
    let mut encoded = BytesMut::new();
    request.encode(&mut encoded);
    HEADER_LENGTH + encoded.len()
}

fn too_large(operation: OpCode, path: String, length: usize) -> Error {
    Error::RequestTooLarge { operation, path, length, limit: length - 1 }
}

//! Finds out whether a change is longer than the servers accept. A server closes the connection
//! without an answer if a request exceeds its `jute.maxbuffer`, and the protocol does not tell that
//! limit. Such a change looks like one whose reply was lost, and would be repeated for ever.

use std::future::ready;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use znodefs::OpCode;
use znodefs::client::Error;
use znodefs::wire::{Encode, Request};

use crate::naming::MARKER_PREFIX;
use crate::tree::{PendingReply, Tree};

/// No server with a lower limit can be used.
const LENGTH_MIN: usize = 1024;

/// The length of a request's number and opcode.
const HEADER_LENGTH: usize = 8;

/// How many trials in a row must end a connection that has just answered. A failing server or
/// network ends one.
const TRIALS: usize = 3;

/// How long a rejected length fails without a request. Servers may get a higher limit.
const REJECTION_VALIDITY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(in crate::tree) struct Oversize {
    /// The shortest length that the servers have rejected, and when.
    rejected: Mutex<Option<(usize, Duration)>>,
    /// Makes other changes wait, whose connection a trial would end.
    trying: tokio::sync::Mutex<()>,
}

impl Tree {
    fn is_rejected(&self, length: usize) -> bool {
        let rejected = *self.shared.oversize.rejected.lock();
        rejected.is_some_and(|(shortest, at)| {
            length >= shortest && self.now() < at + REJECTION_VALIDITY
        })
    }

    /// Tries a request of the same length that changes nothing.
    async fn is_too_long(&self, path: &str, length: usize) -> bool {
        let _turn = self.shared.oversize.trying.lock().await;
        if self.is_rejected(length) {
            return true;
        }
        // No marker has this name.
        let trial = |length| Request::SetData {
            path: MARKER_PREFIX,
            data: Some(vec![0; length].into()),
            version: i32::MAX,
        };
        let trial = trial(length - length_of(&trial(0)));
        for _ in 0..TRIALS {
            let short = self.service.submit_absolute(&Request::Exists { path: "/", watch: false });
            if short.await.is_err_and(|error| error.code().is_none()) {
                return false;
            }
            let reply = self.service.submit_absolute(&trial).await;
            if !matches!(reply, Err(Error::ConnectionLoss { .. })) {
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
        let pending = send();
        Box::pin(async move {
            match pending.await {
                Err(Error::ConnectionLoss { .. }) if tree.is_too_long(&path, length).await => {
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

//! The queue between callers and the connection task. Callers encode their requests into one shared
//! buffer, which the task takes as a whole, so that many requests become one write. No I/O.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::BytesMut;
use tokio::sync::{Notify, oneshot};

use super::client_request::{ClientRequest, RequestBatch};
use super::error::Error;
use crate::path::{self, PathError};
use crate::wire::request::{CreateRequest, put_request_below};
use crate::wire::{CreateMode, OpCode, Request, Response, filter, xid};
use crate::zxid::Zxid;

/// A successful reply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The last transaction that the server had applied; for a write, its own transaction.
    pub zxid: Zxid,
    /// The record. Its data shares the memory of the receive buffer.
    pub response: Response,
    /// The length up to which the znode's data can grow, if a filtered watch
    /// has been told one.
    #[doc(hidden)]
    pub length_max: Option<u64>,
}

pub(super) type Completion = oneshot::Sender<Result<Reply, Error>>;

/// A future for the result of a submitted request. Dropping it does not cancel the request.
#[must_use = "the request is sent, but only this reports whether it succeeds"]
#[derive(Debug)]
pub struct PendingResponse {
    request_id: u64,
    state: PendingState,
}

#[derive(Debug)]
enum PendingState {
    Submitted(oneshot::Receiver<Result<Reply, Error>>),
    Rejected(Option<Error>),
}

impl PendingResponse {
    /// Returns the ID that identifies the request in [`Delivery::Reply`](super::Delivery::Reply).
    /// IDs count up from 1.
    pub fn request_id(&self) -> u64 {
        self.request_id
    }
}

impl Future for PendingResponse {
    type Output = Result<Reply, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.state {
            // The sender is dropped without a result only when the runtime shuts down.
            PendingState::Submitted(receiver) => Pin::new(receiver)
                .poll(context)
                .map(|result| result.unwrap_or_else(|_| Err(Error::Closed))),
            PendingState::Rejected(error) => {
                Poll::Ready(Err(error.take().unwrap_or(Error::Closed)))
            }
        }
    }
}

pub(super) struct RequestQueue {
    chroot: String,
    frame_length_max: usize,
    queue: Mutex<QueuedRequests>,
    submitted: Notify,
}

#[derive(Default)]
struct QueuedRequests {
    bytes: BytesMut,
    queued: Vec<QueuedRequest>,
    last_request_id: u64,
    last_xid: i32,
    /// Whether requests tell a filtered watch what to follow.
    follows: bool,
    /// All further requests fail with this error.
    closed: Option<Error>,
}

struct QueuedRequest {
    request_id: u64,
    xid: i32,
    op_code: OpCode,
    is_absolute: bool,
    /// The end of the frame in the buffer.
    end: usize,
    completion: Completion,
}

impl RequestQueue {
    pub(crate) fn new(chroot: Option<String>, frame_length_max: usize) -> RequestQueue {
        RequestQueue {
            chroot: chroot.unwrap_or_default(),
            frame_length_max,
            queue: Mutex::default(),
            submitted: Notify::new(),
        }
    }

    pub(crate) fn frame_length_max(&self) -> usize {
        self.frame_length_max
    }

    fn lock(&self) -> MutexGuard<'_, QueuedRequests> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the chroot; empty for the real root.
    pub(crate) fn chroot(&self) -> &str {
        &self.chroot
    }

    /// Queues a request whose paths are relative to the chroot.
    pub(crate) fn submit(&self, request: &Request<'_>) -> PendingResponse {
        self.submit_below(&self.chroot, request, true)
    }

    /// Queues a request whose paths are absolute.
    pub(crate) fn submit_absolute(&self, request: &Request<'_>) -> PendingResponse {
        self.submit_below("", request, true)
    }

    /// Queues a request whose directories a filtered watch need not follow.
    pub(crate) fn submit_unfollowed(
        &self,
        request: &Request<'_>,
        is_absolute: bool,
    ) -> PendingResponse {
        self.submit_below(if is_absolute { "" } else { &self.chroot }, request, false)
    }

    pub(crate) fn start_following(&self) {
        self.lock().follows = true;
    }

    fn submit_below(&self, root: &str, request: &Request<'_>, follows: bool) -> PendingResponse {
        let invalid = validate(request).err();
        let mut queue = self.lock();
        queue.last_request_id += 1;
        let request_id = queue.last_request_id;
        let state = match invalid.map(Error::from).or_else(|| queue.closed.clone()) {
            Some(error) => PendingState::Rejected(Some(error)),
            None => match queue.push(request, root, self, follows) {
                Err(error) => PendingState::Rejected(Some(error)),
                Ok(receiver) => {
                    // The first request wakes the task, which then takes the whole queue.
                    if queue.queued.len() == 1 {
                        // The task may run at once, and needs the lock.
                        drop(queue);
                        self.submitted.notify_one();
                    }
                    PendingState::Submitted(receiver)
                }
            },
        };
        PendingResponse { request_id, state }
    }

    /// Queues a request to close the session and rejects all later requests.
    pub(crate) fn close(&self) -> PendingResponse {
        let pending = self.submit(&Request::CloseSession);
        self.reject_all(Error::Closed);
        pending
    }

    /// Rejects all further requests with this error, unless an earlier call has set one.
    pub(crate) fn reject_all(&self, error: Error) {
        self.lock().closed.get_or_insert(error);
    }

    /// Returns the error with which all further requests fail.
    pub(crate) fn final_error(&self) -> Option<Error> {
        self.lock().closed.clone()
    }

    /// Waits until the queue may have requests.
    pub(crate) async fn submitted(&self) {
        self.submitted.notified().await;
    }

    /// Takes all queued requests; `None` if the queue is empty.
    pub(crate) fn take(&self) -> Option<RequestBatch<Completion>> {
        let (bytes, queued) = {
            let mut queue = self.lock();
            if queue.queued.is_empty() {
                return None;
            }
            (queue.bytes.split().freeze(), std::mem::take(&mut queue.queued))
        };
        let mut start = 0;
        let requests = queued
            .into_iter()
            .map(|queued| {
                let frame = bytes.slice(start..queued.end);
                start = queued.end;
                let QueuedRequest { request_id, xid, op_code, is_absolute, completion, .. } =
                    queued;
                ClientRequest {
                    request_id,
                    xid,
                    op_code,
                    is_absolute,
                    frame,
                    resends: 0,
                    completion,
                }
            })
            .collect();
        Some(RequestBatch { bytes, requests })
    }
}

impl QueuedRequests {
    fn push(
        &mut self,
        request: &Request<'_>,
        root: &str,
        queue: &RequestQueue,
        follows: bool,
    ) -> Result<oneshot::Receiver<Result<Reply, Error>>, Error> {
        // `root` is the chroot or empty.
        let is_absolute = root.len() != queue.chroot.len();
        let limit = queue.frame_length_max;
        let flag = if follows && self.follows { filter::FOLLOW } else { 0 };
        let op_code = request.op_code();
        let xid = match op_code {
            OpCode::Auth => xid::AUTH,
            _ => (self.last_xid % (filter::FOLLOW - 1) + 1) | flag,
        };
        let start = self.bytes.len();
        put_request_below(&mut self.bytes, xid, root, request);
        let length = self.bytes.len() - start - 4;
        if length > limit {
            self.bytes.truncate(start);
            let path = request.path().unwrap_or_default().to_string();
            return Err(Error::RequestTooLarge { operation: op_code, path, length, limit });
        }
        if xid > 0 {
            self.last_xid = xid & !filter::FOLLOW;
        }
        let (completion, receiver) = oneshot::channel();
        let request_id = self.last_request_id;
        let end = self.bytes.len();
        self.queued.push(QueuedRequest { request_id, xid, op_code, is_absolute, end, completion });
        Ok(receiver)
    }
}

/// Validates all paths of a request.
fn validate(request: &Request<'_>) -> Result<(), PathError> {
    match request {
        Request::Multi(operations) | Request::MultiRead(operations) => {
            operations.iter().try_for_each(validate)
        }
        Request::Create(create) => validate_create(create),
        other => other.path().map_or(Ok(()), path::validate),
    }
}

/// Validates the path of a creation. A sequential one may end with a slash.
fn validate_create(create: &CreateRequest<'_>) -> Result<(), PathError> {
    let mode = CreateMode::from_flags(create.flags);
    match create.path.strip_suffix('/') {
        Some("") if mode.is_some_and(CreateMode::is_sequential) => Ok(()),
        Some(parent) if mode.is_some_and(CreateMode::is_sequential) => path::validate(parent),
        _ => path::validate(create.path),
    }
}

//! The mount's interface to a ZooKeeper session. Implemented by the client and by an in-memory tree
//! for tests. Independent of files.

pub(crate) mod client;
pub(crate) mod errno;
pub(crate) mod events;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use znodefs::client::{Error, Operations, Reply, SessionState};
use znodefs::recipe::EventHub;
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{FRAME_LENGTH_MAX_DEFAULT, Request};
use znodefs::{Acl, CreateMode, SessionId, Zxid};

use crate::clock::Timer;

/// A pending request. It is executed even if the future is dropped.
pub type PendingReply = Pin<Box<dyn Future<Output = Result<Reply, Error>> + Send>>;

/// A session with an ensemble, renewed after it has expired.
pub trait Service: Send + Sync + 'static {
    /// Sends a request. Requests are executed and answered in the order of the calls.
    fn submit(&self, request: &Request<'_>) -> PendingReply;

    /// Like [`Service::submit`], with paths from the real root.
    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply;

    /// Returns the chroot, or an empty string.
    fn chroot(&self) -> &str;

    /// Returns the source of watch events, with paths from the real root. Waiting tasks are woken
    /// when the session ends.
    fn events(&self) -> &EventHub;

    /// Returns the current session, which changes after an expiry.
    fn session_id(&self) -> SessionId;

    /// Returns the state of the session.
    fn state(&self) -> SessionState;

    /// Returns the negotiated session timeout.
    fn session_timeout(&self) -> Duration;

    /// Returns the connected server.
    fn server(&self) -> Option<SocketAddr>;

    /// Returns the last zxid seen.
    fn last_zxid(&self) -> Zxid;

    /// Returns the maximum request length in bytes.
    fn request_length_max(&self) -> usize {
        FRAME_LENGTH_MAX_DEFAULT
    }
}

/// The typed [`Operations`] of the mount's session, with a request counter.
#[derive(Clone)]
pub(crate) struct Znodes {
    service: Arc<dyn Service>,
    clock: Arc<dyn Timer>,
    is_absolute: bool,
    /// The number of requests sent.
    sent: Arc<AtomicU64>,
}

impl Znodes {
    /// Creates the operations of a session.
    pub(crate) fn new(service: Arc<dyn Service>, clock: Arc<dyn Timer>) -> Znodes {
        Znodes { service, clock, is_absolute: false, sent: Arc::default() }
    }

    /// Returns the number of requests sent.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the same operations with paths from the real root.
    pub(crate) fn at_real_root(&self) -> Znodes {
        Znodes { is_absolute: true, ..self.clone() }
    }

    pub(crate) fn service(&self) -> &dyn Service {
        &*self.service
    }
}

impl Operations for Znodes {
    type Pending = PendingReply;

    fn submit(&self, request: &Request<'_>) -> PendingReply {
        self.sent.fetch_add(1, Ordering::Relaxed);
        match self.is_absolute {
            true => self.service.submit_absolute(request),
            false => self.service.submit(request),
        }
    }

    fn session_id(&self) -> SessionId {
        self.service.session_id()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.clock.sleep(duration)
    }
}

/// A znode to create.
#[derive(Clone, Debug)]
pub(crate) struct NewZnode<'a> {
    /// The requested path.
    pub path: &'a str,
    /// The data; `None` is null.
    pub data: Option<Bytes>,
    pub acl: Vec<Acl>,
    /// The type of the znode.
    pub mode: CreateMode,
    /// The TTL in milliseconds, if any.
    pub ttl_ms: i64,
}

impl<'a> NewZnode<'a> {
    /// Returns the request that creates it.
    pub(crate) fn record(&self) -> CreateRequest<'a> {
        let NewZnode { path, data, acl, mode, ttl_ms } = self.clone();
        CreateRequest::new(path, data, acl, mode, ttl_ms)
    }
}

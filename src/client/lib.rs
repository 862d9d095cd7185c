//! An asynchronous ZooKeeper client. It pipelines requests on one connection, moves its session and
//! watches to another server when the connection is lost, and can pass everything that servers send
//! to a [`Sink`] in order.
//!
//! In the examples, `servers` is a connect string such as `"zk1:2181,zk2:2181/app"`.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! use znodefs_client::{Acl, Client, ClientOptions, CreateMode, Operations};
//!
//! let client = Client::connect(&servers.parse()?, ClientOptions::default()).await?;
//! client.create("/greeting", Some("hello".into()), Acl::open(), CreateMode::Persistent).await?;
//! // Both requests are sent before the first reply arrives.
//! let set = client.set_data("/greeting", Some("hi".into()), None);
//! let get = client.get_data("/greeting", false);
//! set.await?;
//! let (data, stat) = get.await?;
//! assert_eq!((data.as_deref(), stat.version), (Some(&b"hi"[..]), 1));
//! client.close().await?;
//! # server.stop().await; Ok(()) }
//! ```
//!
//! [`Operations`] has the requests, [`recipe`] locks and elections, and [`tls`] the certificates.
//! This crate and [`wire`] are the supported API of znodefs. Items that are hidden from this
//! documentation exist only for its own programs.
//!
//! # Watch a znode
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! use znodefs_client::recipe::EventHub;
//! use znodefs_client::{Acl, Client, ClientOptions, CreateMode, Operations};
//!
//! let events = EventHub::new();
//! let options = ClientOptions::default();
//! let client = Client::connect_with_sink(&servers.parse()?, options, events.clone()).await?;
//! client.create("/color", Some("red".into()), Acl::open(), CreateMode::Persistent).await?;
//!
//! // Subscribe before the read that sets the watch, or the event can be missed.
//! let changed = events.next_event("/color");
//! client.get_data("/color", true).await?;
//! client.set_data("/color", Some("green".into()), None).await?;
//! # let limit = std::time::Duration::from_secs(60);
//! # let changed = async { tokio::time::timeout(limit, changed).await.expect("an event") };
//! changed.await?;
//!
//! // A watch fires once and carries no data: read again, which sets the next one.
//! let (data, _) = client.get_data("/color", true).await?;
//! assert_eq!(data, Some("green".into()));
//! # server.stop().await; Ok(()) }
//! ```
//!
//! # Change znodes in one transaction
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! use znodefs_client::wire::Request;
//! use znodefs_client::{Acl, Client, ClientOptions, CreateMode, Error, ErrorCode, Operations};
//!
//! let client = Client::connect(&servers.parse()?, ClientOptions::default()).await?;
//! for path in ["/host", "/port"] {
//!     client.create(path, None, Acl::open(), CreateMode::Persistent).await?;
//! }
//! let set = |path, text: &'static str, version| {
//!     Request::SetData { path, data: Some(text.into()), version }
//! };
//! client.multi(vec![set("/host", "db1", 0), set("/port", "5432", 0)]).await?;
//!
//! // Both znodes have version 1. The second operation fails, so neither takes effect.
//! let stale = client.multi(vec![set("/host", "db2", 1), set("/port", "6432", 0)]).await;
//! assert!(matches!(stale, Err(Error::MultiFailed { index: 1, code: ErrorCode::BadVersion, .. })));
//! assert_eq!(client.get_data("/host", false).await?.0, Some("db1".into()));
//! # server.stop().await; Ok(()) }
//! ```
//!
//! # Hold a lock
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! use std::future::{pending, ready};
//! use znodefs_client::recipe::{EventHub, LockError, LockMode, LockQueue, lock};
//! use znodefs_client::{Client, ClientOptions};
//!
//! let events = EventHub::new();
//! let options = ClientOptions::default();
//! let client = Client::connect_with_sink(&servers.parse()?, options, events.clone()).await?;
//! let [backup, cleanup] = ["backup", "cleanup"]
//!     .map(|name| LockQueue::new(client.clone(), events.clone(), "/lock".into(), name.into()));
//!
//! // The second argument cancels the wait: `pending()` never does, and `ready(())` at once.
//! let ticket = backup.acquire(LockMode::Exclusive, pending()).await?;
//! let refused = cleanup.acquire(LockMode::Exclusive, ready(())).await;
//! assert!(matches!(refused, Err(LockError::Held { holder, .. }) if holder == "backup"));
//!
//! // Dropping the ticket would not release the lock.
//! lock::leave(&client, ticket).await;
//! let ticket = cleanup.acquire(LockMode::Exclusive, ready(())).await?;
//! lock::leave(&client, ticket).await;
//! # server.stop().await; Ok(()) }
//! ```
//!
//! A holder loses the lock when its session expires. To fence a write, put it into a transaction
//! with a [`Request::Check`] of [`recipe::LockTicket::contender`].
//!
//! # Internals
//!
//! Callers encode requests into the `request_queue`. The `connection` task sends them and drives
//! `session`, a state machine without I/O; in tests, `OfflineConnection` replaces the task. The
//! encoding of records and frames is in [`wire`].

// These macros panic if the output cannot be written.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![warn(unreachable_pub)]

#[doc(hidden)]
pub mod escape;
pub mod recipe;
#[doc(hidden)]
pub mod text_file;
pub mod tls;

mod client_request;
mod connect_string;
mod connection;
mod delivery;
mod error;
mod four_letter_word;
mod offline;
mod operations;
mod options;
mod request_queue;
mod session;
mod ticket;

#[cfg(test)]
mod tests;

// Each example above runs against an in-process replica.
#[cfg(doctest)]
use znodefs_server as _;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch as watch_channel;

pub use connect_string::{ConnectString, PORT_DEFAULT, format_address};
#[doc(hidden)]
pub use delivery::FilterNews;
pub use delivery::{Delivery, SessionState, Sink};
pub use error::Error;
pub use four_letter_word::four_letter_word;
#[doc(hidden)]
pub use offline::OfflineConnection;
pub use operations::{Operations, ReplyFuture, if_exists, multi_records};
pub use options::{ClientOptions, JUTE_MAXBUFFER};
pub use request_queue::{PendingResponse, Reply};
#[doc(hidden)]
pub use ticket::SessionTicket;
pub use wire::{
    Acl, CreateMode, Epoch, ErrorCode, OpCode, Permissions, SessionId, Stat, Zxid, acl, path, stat,
    zxid,
};
pub use znodefs_wire as wire;

use request_queue::RequestQueue;
use wire::{Request, WatcherType, filter};

/// A client with one session. Clones share the session. [`Client::close`] closes it, and so does
/// dropping the last clone, in the background.
///
/// Each request is sent when its method is called, not when the result is awaited, so requests take
/// effect in the order of the calls.
#[derive(Clone)]
pub struct Client {
    shared: Arc<ClientState>,
    _guard: Arc<CloseOnDrop>,
}

/// State shared by the clones of a client and the connection task.
struct ClientState {
    request_queue: RequestQueue,
    status: SessionStatus,
    /// See [`Client::abandon_writes_on_slow_servers`].
    abandons_writes: AtomicBool,
    has_identity: bool,
    auth: Vec<(String, bytes::Bytes)>,
    tls: Option<tls::ClientTls>,
}

/// Written by the connection task.
struct SessionStatus {
    state: watch_channel::Sender<SessionState>,
    session_id: AtomicI64,
    timeout_ms: AtomicU64,
    last_zxid: AtomicI64,
    last_event_zxid: AtomicI64,
    /// That of a session which the ensemble knows.
    password: Mutex<Option<bytes::Bytes>>,
    is_read_only: AtomicBool,
    is_barred: AtomicBool,
    is_filtered: AtomicBool,
    has_overflowed: AtomicBool,
    server: Mutex<Option<SocketAddr>>,
    /// The last server that has accepted a connection, as written in the connect string.
    server_name: Mutex<String>,
    attempts: connection::Attempts,
}

/// Closes the session when the last clone of the client is dropped.
struct CloseOnDrop(Arc<ClientState>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        drop(self.0.request_queue.close());
    }
}

impl Client {
    /// Opens a session and waits until it is established. Fails with [`Error::NoServer`] if no
    /// server can be reached within the connect timeout, and with [`Error::AuthFailed`] if a
    /// credential is rejected. Dropping the future ends the attempt.
    pub async fn connect(servers: &ConnectString, options: ClientOptions) -> Result<Client, Error> {
        Client::connect_with_sink(servers, options, |_: Delivery<'_>| {}).await
    }

    /// Like [`connect`](Self::connect), and passes everything that servers send to `sink` in order.
    pub async fn connect_with_sink(
        servers: &ConnectString,
        options: ClientOptions,
        sink: impl Sink,
    ) -> Result<Client, Error> {
        let client = Client::new(servers, &options);
        connection::start(servers, options, client.shared.clone(), Box::new(sink), None)?.await?;
        Ok(client)
    }

    /// Returns the ticket of the current session. To pass the session on, end this process without
    /// closing or dropping the client: two clients take the session from each other.
    #[doc(hidden)]
    pub fn ticket(&self) -> SessionTicket {
        let status = &self.shared.status;
        let password = status.password.lock().unwrap_or_else(PoisonError::into_inner).clone();
        SessionTicket {
            id: if password.is_some() { self.session_id() } else { SessionId(0) },
            password,
            timeout: self.negotiated_timeout(),
            last_zxid: self.last_zxid(),
            last_event_zxid: Zxid(status.last_event_zxid.load(Ordering::Relaxed)),
            first_server: None,
        }
    }

    /// Makes [`resume`](Self::resume) with this ticket try this client's server first, if its
    /// connect string has that server. It then waits for no name server and no server that hangs.
    #[doc(hidden)]
    pub fn recommend_server(&self, ticket: &mut SessionTicket) {
        let name = self.shared.status.server_name.lock().unwrap_or_else(PoisonError::into_inner);
        ticket.first_server = self.server_address().map(|address| (name.clone(), address));
    }

    /// Continues a session as after a lost connection: returns at once with a client that is
    /// [`Suspended`](SessionState::Suspended) until a server answers. If the ticket has no session,
    /// the client opens one.
    ///
    /// Watches belong to connections. Every connection of this client has persistent recursive
    /// watches of the absolute paths `watched` from its start.
    #[doc(hidden)]
    pub fn resume(
        servers: &ConnectString,
        options: ClientOptions,
        ticket: &SessionTicket,
        watched: &[&str],
        sink: impl Sink,
    ) -> Result<Client, Error> {
        let client = Client::new(servers, &options);
        let status = &client.shared.status;
        status.state.send_replace(SessionState::Suspended);
        status.session_id.store(ticket.id.0, Ordering::Relaxed);
        status.timeout_ms.store(ticket.timeout.as_millis() as u64, Ordering::Relaxed);
        status.last_zxid.store(ticket.last_zxid.0, Ordering::Relaxed);
        status.last_event_zxid.store(ticket.last_event_zxid.0, Ordering::Relaxed);
        *status.password.lock().unwrap_or_else(PoisonError::into_inner) = ticket.password.clone();
        let shared = client.shared.clone();
        // The task starts at once; the future only waits for the connection.
        drop(connection::start(servers, options, shared, Box::new(sink), Some((ticket, watched)))?);
        Ok(client)
    }

    fn new(servers: &ConnectString, options: &ClientOptions) -> Client {
        let status = SessionStatus {
            state: watch_channel::Sender::new(SessionState::Connecting),
            session_id: AtomicI64::new(0),
            timeout_ms: AtomicU64::new(options.session_timeout.as_millis() as u64),
            last_zxid: AtomicI64::new(0),
            last_event_zxid: AtomicI64::new(0),
            password: Mutex::new(None),
            is_read_only: AtomicBool::new(false),
            is_barred: AtomicBool::new(false),
            is_filtered: AtomicBool::new(false),
            has_overflowed: AtomicBool::new(false),
            server: Mutex::new(None),
            server_name: Mutex::default(),
            attempts: connection::Attempts::default(),
        };
        let request_queue = RequestQueue::new(servers.chroot.clone(), options.frame_length_max);
        let has_certificate = options.tls.as_ref().is_some_and(|tls| tls.subject().is_some());
        let has_identity = has_certificate || !options.auth.is_empty();
        let shared = Arc::new(ClientState {
            request_queue,
            status,
            abandons_writes: false.into(),
            has_identity,
            auth: options.auth.clone(),
            tls: options.tls.clone(),
        });
        Client { shared: shared.clone(), _guard: Arc::new(CloseOnDrop(shared)) }
    }

    /// Returns the IDs that the `digest` credentials of the options may have in an ACL: one for each
    /// algorithm.
    #[doc(hidden)]
    pub fn digest_ids(&self) -> Vec<String> {
        let mut ids = Vec::new();
        for (_, credential) in self.shared.auth.iter().filter(|(scheme, _)| scheme == "digest") {
            let text = String::from_utf8_lossy(credential);
            ids.extend(wire::DigestAlgorithm::all().map(|algorithm| algorithm.id(&text)));
        }
        ids
    }

    /// Sends a request, whether or not the result is awaited. Paths are relative to the chroot.
    ///
    /// A failed multi is a successful reply whose [`MultiResult`](wire::MultiResult)s
    /// contain the error; [`Operations::multi`] returns an error instead.
    pub fn submit(&self, request: &Request<'_>) -> PendingResponse {
        self.shared.request_queue.submit(request)
    }

    /// Like [`submit`](Self::submit), but with absolute paths that ignore the chroot. Events of
    /// watches outside the chroot are delivered as [`Delivery::OutsideEvent`].
    pub fn submit_absolute(&self, request: &Request<'_>) -> PendingResponse {
        self.shared.request_queue.submit_absolute(request)
    }

    /// Lets the client leave a server that has fallen behind even while writes wait for it. These
    /// fail with [`Error::ConnectionLoss`], so the caller must be able to find out their outcome.
    ///
    /// A client whose requests get no reply for a quarter of the session timeout moves to a server
    /// that is ahead of its own. By default it does so only if it can send all of them again.
    #[doc(hidden)]
    pub fn abandon_writes_on_slow_servers(&self) {
        self.shared.abandons_writes.store(true, Ordering::Relaxed);
    }

    /// Asks this and every later server to [filter] the recursive watch on the
    /// chroot, which must be set. Returns whether this server does; others report every change.
    ///
    /// A filtered watch reports the changes in the directories that later requests on the same
    /// connection have read or written, except for requests of
    /// [`submit_unfollowed`](Self::submit_unfollowed). So the caller must read again after each
    /// reconnection, and after the deletion of a directory.
    #[doc(hidden)]
    pub async fn filter_watch(&self) -> Result<bool, Error> {
        self.shared.request_queue.start_following();
        let path = &filter::request_path(self.chroot().unwrap_or("/"));
        let request = Request::CheckWatches { path, watcher_type: WatcherType::Any.code() };
        match self.submit_unfollowed(&request, true).await {
            Err(error) if error.code() == Some(ErrorCode::NoWatcher) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Like [`submit`](Self::submit) or, if `is_absolute`, like
    /// [`submit_absolute`](Self::submit_absolute), for a request whose result is not cached. A
    /// filtered watch does not report more because of it.
    #[doc(hidden)]
    pub fn submit_unfollowed(&self, request: &Request<'_>, is_absolute: bool) -> PendingResponse {
        self.shared.request_queue.submit_unfollowed(request, is_absolute)
    }

    /// Returns whether the recursive watch is filtered; see [`FilterNews::IsFiltered`].
    #[doc(hidden)]
    pub fn is_filtered(&self) -> bool {
        self.shared.status.is_filtered.load(Ordering::Relaxed)
    }

    /// Returns whether the watch has lost its filter; see [`FilterNews::Overflowed`].
    #[doc(hidden)]
    pub fn has_filter_overflowed(&self) -> bool {
        self.shared.status.has_overflowed.load(Ordering::Relaxed)
    }

    /// Returns each server that the client has tried since it lost its connection, with the reason
    /// of the last failure. Empty while it is connected.
    pub fn connection_failures(&self) -> Vec<(String, String)> {
        match self.state() {
            SessionState::Connected => Vec::new(),
            _ => self.shared.status.attempts.list(),
        }
    }

    /// Returns whether a server has rejected the client's certificate as revoked or expired, and
    /// none has accepted the client since.
    pub fn is_barred(&self) -> bool {
        self.shared.status.is_barred.load(Ordering::Relaxed)
    }

    /// Returns whether each of the [`connection_failures`](Self::connection_failures) is a rejected
    /// certificate, of the client or of the server.
    #[doc(hidden)]
    pub fn is_rejected(&self) -> bool {
        self.state() != SessionState::Connected && self.shared.status.attempts.are_all_rejected()
    }

    /// Returns the TLS settings of its options.
    pub fn tls(&self) -> Option<&tls::ClientTls> {
        self.shared.tls.as_ref()
    }

    /// Returns the state of the session.
    pub fn state(&self) -> SessionState {
        *self.shared.status.state.borrow()
    }

    /// Returns a channel with the state of the session. Short-lived states may be skipped.
    pub fn state_changes(&self) -> watch_channel::Receiver<SessionState> {
        self.shared.status.state.subscribe()
    }

    /// Returns whether the client is connected to a server without a quorum. See
    /// [`ClientOptions::read_only`].
    pub fn is_read_only(&self) -> bool {
        self.state() == SessionState::Connected
            && self.shared.status.is_read_only.load(Ordering::Relaxed)
    }

    /// Returns the session ID; 0 before the first session.
    pub fn session_id(&self) -> SessionId {
        SessionId(self.shared.status.session_id.load(Ordering::Relaxed))
    }

    /// Returns the session timeout that the server granted.
    pub fn negotiated_timeout(&self) -> Duration {
        Duration::from_millis(self.shared.status.timeout_ms.load(Ordering::Relaxed))
    }

    /// Returns the address of the current server; `None` while disconnected.
    pub fn server_address(&self) -> Option<SocketAddr> {
        *self.shared.status.server.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Returns the znode that this client uses as its root; `None` for the real root.
    pub fn chroot(&self) -> Option<&str> {
        Some(self.shared.request_queue.chroot()).filter(|chroot| !chroot.is_empty())
    }

    /// Returns the maximum length of a request in bytes.
    pub fn request_length_max(&self) -> usize {
        self.shared.request_queue.frame_length_max()
    }

    /// Returns the newest transaction in any reply.
    pub fn last_zxid(&self) -> Zxid {
        Zxid(self.shared.status.last_zxid.load(Ordering::Relaxed))
    }
}

//! An asynchronous ZooKeeper client. It pipelines requests on one connection, and moves its session
//! and watches to another server when the connection is lost.
//!
//! | to | call |
//! |---|---|
//! | connect | [`Client::connect_from_host_config`], or [`Client::connect`] with [`ClientOptions`] |
//! | read and write | [`Operations`], [`Client::create_all`], [`Client::delete_all`] |
//! | hold a lock | [`Client::lock`], [`Client::lock_file`] |
//! | elect a leader | [`Client::elect`], [`Client::leader`], [`Client::watch_leader`] |
//! | join a group | [`Client::register`] |
//! | follow changes | [`Client::watch`], [`Client::watch_subtree`] |
//!
//! This crate and [`wire`] are the supported API of znodefs. Items that are hidden from this
//! documentation exist only for its own programs.
//!
//! # Hold a lock
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! # let client = znodefs_client::Client::connect(&servers.parse()?, Default::default()).await?;
//! # async fn work(_: u64) -> std::io::Result<()> { Ok(()) }
//! use std::time::Duration;
//! use znodefs_client::recipe::RecipeError;
//!
//! let guard = client.lock("/locks/nightly").await?;
//! tokio::select! {
//!     result = work(guard.fencing_token()) => result?,
//!     reason = guard.lost() => return Err(reason.into()),
//! }
//!
//! let second = client.lock("/locks/nightly").with_max_wait(Duration::ZERO).await;
//! assert!(matches!(second, Err(RecipeError::Held { .. })));
//! // Dropping the guard releases the lock too, without waiting for the reply.
//! guard.release().await;
//! # server.stop().await; Ok(()) }
//! ```
//!
//! # Follow the members of a group
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let config = znodefs_server::ServerConfig::standalone(data.path(), "127.0.0.1:0".parse()?);
//! # let server = znodefs_server::Server::start(config).await?;
//! # let servers = server.address().to_string();
//! # let client = znodefs_client::Client::connect(&servers.parse()?, Default::default()).await?;
//! use znodefs_client::recipe::WatchItem;
//!
//! let mut changes = client.watch_subtree("/web").await?;
//! let _registration = client.register("/web/one", Some("10.0.0.1:80".into())).await?;
//! while let Some(item) = changes.next().await {
//!     if let WatchItem::Change { kind, path, .. } = item? {
//!         println!("{} {path}", kind.name());
//! #       if path == "/web/one" { break; }
//!     }
//! }
//! # server.stop().await; Ok(()) }
//! ```
//!
//! # Read and write
//!
//! `servers` is a connect string such as `"zk1:2181,zk2:2181/app"`.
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
//! # Internals
//!
//! Callers encode requests into the `request_queue`. The `connection` task sends them and drives
//! `session`, a state machine without I/O; in tests, `OfflineConnection` replaces the task. The
//! encoding of records and frames is in [`wire`].

// These macros panic if the output cannot be written.
#![warn(clippy::print_stdout, clippy::print_stderr)]
#![warn(unreachable_pub)]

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
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch as watch_channel;
use tokio::time::Instant;

pub use connect_string::{ConnectString, PORT_DEFAULT, format_address};
#[doc(hidden)]
pub use delivery::FilterNews;
pub use delivery::{Delivery, Sink};
pub use error::{ConnectionFailure, Error, FailureKind};
#[doc(hidden)]
pub use four_letter_word::answer;
pub use four_letter_word::{four_letter_word, four_letter_word_within};
#[doc(hidden)]
pub use offline::OfflineConnection;
pub use operations::{Operations, ReplyFuture, if_exists, multi_records};
pub use options::{ClientOptions, ConnectError, HostConfig, JUTE_MAXBUFFER};
#[doc(hidden)]
pub use options::{config_file, credential};
pub use request_queue::{PendingResponse, Reply};
#[doc(hidden)]
pub use ticket::SessionTicket;
#[doc(inline)]
pub use wire::SessionState;
#[doc(hidden)]
pub use wire::escape;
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
    dispatcher: AssertUnwindSafe<OnceLock<recipe::Dispatcher>>,
}

impl ClientState {
    fn notify_recipes(&self, delivery: Delivery<'_>) {
        if let Some(dispatcher) = self.dispatcher.get() {
            dispatcher.deliver(delivery);
        }
    }
}

/// Written by the connection task.
struct SessionStatus {
    state: watch_channel::Sender<SessionState>,
    suspended_at: Mutex<Option<Instant>>,
    session_id: AtomicI64,
    timeout_ms: AtomicU64,
    /// The longer timeout of a ticket, while the servers still have it. The next ticket has it too.
    kept_timeout: Mutex<Option<Duration>>,
    last_zxid: AtomicI64,
    last_event_zxid: AtomicI64,
    /// That of a session which the ensemble knows.
    password: Mutex<Option<bytes::Bytes>>,
    is_read_only: AtomicBool,
    /// The certificate that a server has rejected as revoked or expired since the last connection.
    barred: Mutex<Option<CertificateDer<'static>>>,
    is_filtered: AtomicBool,
    has_overflowed: AtomicBool,
    server: Mutex<Option<SocketAddr>>,
    /// The last server that has accepted a connection, as written in the connect string.
    server_name: Mutex<String>,
    attempts: connection::Attempts,
}

impl SessionStatus {
    fn kept_timeout(&self) -> std::sync::MutexGuard<'_, Option<Duration>> {
        self.kept_timeout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn barred(&self) -> std::sync::MutexGuard<'_, Option<CertificateDer<'static>>> {
        self.barred.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_state(&self, state: SessionState) {
        if state == SessionState::Suspended {
            *self.suspended_at.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Instant::now());
        }
        self.state.send_replace(state);
    }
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
            timeout: status.kept_timeout().unwrap_or_else(|| self.negotiated_timeout()),
            last_zxid: self.last_zxid(),
            last_event_zxid: Zxid(status.last_event_zxid.load(Ordering::Relaxed)),
            first_server: None,
            shorter_timeout: None,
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
        status.set_state(SessionState::Suspended);
        status.session_id.store(ticket.id.0, Ordering::Relaxed);
        status.timeout_ms.store(ticket.first_timeout().as_millis() as u64, Ordering::Relaxed);
        *status.kept_timeout() = ticket.shorter_timeout.map(|_| ticket.timeout);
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
            suspended_at: Mutex::new(None),
            session_id: AtomicI64::new(0),
            timeout_ms: AtomicU64::new(options.session_timeout.as_millis() as u64),
            kept_timeout: Mutex::new(None),
            last_zxid: AtomicI64::new(0),
            last_event_zxid: AtomicI64::new(0),
            password: Mutex::new(None),
            is_read_only: AtomicBool::new(false),
            barred: Mutex::new(None),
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
            dispatcher: Default::default(),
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
        let pending = self.shared.request_queue.submit(request);
        if let Some(dispatcher) = self.shared.dispatcher.get() {
            dispatcher.inboxes.restore_watch(request, &self.shared.request_queue);
        }
        pending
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

    /// Returns whether the watch has exceeded a limit of its filter; see [`FilterNews::Overflowed`].
    #[doc(hidden)]
    pub fn has_filter_overflowed(&self) -> bool {
        self.shared.status.has_overflowed.load(Ordering::Relaxed)
    }

    /// Returns each server that the client has tried since it lost its connection, with the reason
    /// of the last failure. Empty while it is connected.
    pub fn connection_failures(&self) -> Vec<(String, ConnectionFailure)> {
        match self.state() {
            SessionState::Connected => Vec::new(),
            _ => self.shared.status.attempts.list(),
        }
    }

    /// Returns whether a server has rejected the client's certificate as revoked or expired, and
    /// none has accepted the client since.
    pub fn is_barred(&self) -> bool {
        self.shared.status.barred().is_some()
    }

    /// Returns whether all servers that the client reaches reject its present certificate as revoked.
    /// Expiry counts only for one that was issued for a day or less, which is meant to end access:
    /// a whole fleet can miss the renewal of the others.
    #[doc(hidden)]
    pub fn is_revoked(&self) -> bool {
        let Some(barred) = self.shared.status.barred().clone() else { return false };
        let kinds: &[_] = if tls::certificate::is_short_lived(&barred) {
            &[FailureKind::Revoked, FailureKind::Expired]
        } else {
            &[FailureKind::Revoked]
        };
        self.shared.status.attempts.all_reached_failed_as(kinds)
            && self.tls().is_some_and(|tls| tls.certificates().first() == Some(&barred))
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

    /// Returns the time since the session last became [`Suspended`](SessionState::Suspended).
    #[doc(hidden)]
    pub fn since_suspension(&self) -> Option<Duration> {
        let at = *self.shared.status.suspended_at.lock().unwrap_or_else(PoisonError::into_inner);
        at.map(|at| at.elapsed())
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

//! The client's side of a session as a state machine: orders requests, matches replies, and decides
//! what survives a lost connection or an expired session.
//!
//! No I/O, clock or source of randomness: takes requests, received bytes, the time and a key for
//! nonces; produces bytes to send, replies and events. Times are durations since the client was
//! created. The folder has the parts of the state machine; `connection` drives it.

mod packet;
mod progress;
mod sasl_login;
mod watch_registry;

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use self::progress::Upload;
use self::sasl_login::SaslLogin;
use self::watch_registry::{SetWatchesKind, WatchRegistry};
use super::client_request::{ClientRequest, RequestBatch};
use super::delivery::{Delivery, FilterNews};
use super::error::{ConnectionFailure, Error};
use super::request_queue::Reply;
use super::{ClientOptions, ConnectString, SessionTicket};
use crate::SessionState;
use crate::wire::request::put_request;
use crate::wire::{
    ConnectRequest, ConnectResponse, Decoder, Encode, FRAME_LENGTH_MAX_DEFAULT, OpCode,
    ReplyHeader, Request, Response, put_frame, take_frame, xid,
};
use crate::zxid::{SessionId, Zxid};

/// How long a closing client waits for the server's confirmation.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum length of a `ConnectResponse`. A longer first frame is not from a ZooKeeper server.
const CONNECT_RESPONSE_LENGTH_MAX: usize = 1024;
/// How often to send a request again after a lost connection. After that, the request is the likely
/// cause.
const RESENDS_MAX: u8 = 3;

/// Receives the output of a session.
pub(super) trait SessionHandler<T> {
    /// The server accepted the session. One that `is_read_only` has no quorum.
    fn attached(&mut self, session_id: SessionId, timeout: Duration, is_read_only: bool);
    /// The password of the accepted session; `None` if only a read-only server knows it.
    fn note_password(&mut self, _password: Option<Bytes>) {}
    /// Passes the next item of the ordered stream to the sink.
    fn deliver(&mut self, delivery: Delivery<'_>);
    /// Returns the result of a request to its caller.
    fn complete(&mut self, completion: T, result: Result<Reply, Error>);
}

/// The client options that affect the session.
#[derive(Debug)]
pub(super) struct SessionConfig {
    pub session_timeout: Duration,
    pub read_only: bool,
    pub retry_reads: bool,
    pub renew_session: bool,
    pub only_reads: bool,
    pub reply_length_max: usize,
    /// Empty for the real root.
    pub chroot: String,
    /// A secret key, which gives an unpredictable nonce for each login.
    nonces: RandomState,
}

impl SessionConfig {
    pub(crate) fn new(
        servers: &ConnectString,
        options: &ClientOptions,
        nonces: RandomState,
    ) -> SessionConfig {
        SessionConfig {
            // The protocol has 31 bits for the timeout.
            session_timeout: options.session_timeout.min(Duration::from_millis(i32::MAX as u64)),
            read_only: options.read_only,
            retry_reads: options.retry_reads,
            renew_session: options.renew_session,
            only_reads: options.only_reads,
            reply_length_max: options.reply_length_max.max(options.frame_length_max),
            chroot: servers.chroot.clone().unwrap_or_default(),
            nonces,
        }
    }
}

#[derive(Debug)]
enum SessionPhase {
    Disconnected,
    /// Waiting for the connect response until `started + timeout`.
    Handshaking {
        started: Duration,
        timeout: Duration,
    },
    /// Logging in with SASL until `started + timeout`.
    LoggingIn {
        login: SaslLogin,
        started: Duration,
        timeout: Duration,
    },
    Attached,
    /// Final; all further requests fail with this error.
    Over(Error),
}

pub(super) struct ClientSession<T> {
    pub(super) config: SessionConfig,
    /// The longest timeout on which a resumed session may rely, whatever a server grants. A new leader
    /// knows only the one with which the session began, until the client reaches it.
    pub(super) timeout_max: Option<Duration>,
    phase: SessionPhase,
    session_id: SessionId,
    password: Option<Bytes>,
    /// The negotiated timeout.
    timeout: Duration,
    /// The ensemble knows the session, so it outlives the connection.
    is_global: bool,
    /// The server in use has no quorum.
    is_read_only: bool,
    /// The next or current handshake asks for a new session, in case its server is read-only. The
    /// present session is given up only if it is.
    is_probing: bool,
    /// The server may belong to another ensemble, so its refusal counts for nothing: it neither
    /// ends the session nor starts a probe.
    pub(super) doubts_server: bool,
    /// No write of an earlier connection can still take effect.
    is_settled: bool,
    /// The newest transaction in any reply.
    last_zxid: Zxid,
    /// The newest transaction in any event. Other events of that transaction may be missing.
    last_event_zxid: Zxid,
    auth: Vec<(String, Bytes)>,
    /// The credential for SASL, `user:password`.
    sasl: Option<Bytes>,
    watches: WatchRegistry,
    /// Requests to send on the next connection.
    unsent: VecDeque<ClientRequest<T>>,
    /// Requests sent, in the order of the expected replies.
    in_flight: VecDeque<ClientRequest<T>>,
    /// Auth requests sent, which servers answer independently of others. `None` stands for a
    /// credential sent again after a reconnection.
    auth_in_flight: VecDeque<Option<ClientRequest<T>>>,
    /// Bytes to write to the connection.
    pub outgoing: VecDeque<Bytes>,
    last_sent: Duration,
    last_received: Duration,
    last_ping: Duration,
    /// Since when the server has had requests, and no request or reply has advanced.
    waiting_since: Duration,
    upload: Option<Upload>,
    /// The server has been silent since a ping that no request precedes.
    is_ping_first: bool,
    /// When a request was last seen to advance on its way to the server.
    last_progress: Duration,
    /// The server has been silent for too long, and only an upload keeps the connection.
    is_suspended: bool,
    disconnected_since: Duration,
    last_failure: String,
    closing_deadline: Option<Duration>,
    /// The number of bytes of an oversized reply still to discard.
    skipping: usize,
}

impl<T> ClientSession<T> {
    pub(crate) fn new(config: SessionConfig, auth: Vec<(String, Bytes)>) -> ClientSession<T> {
        let (sasl, auth): (Vec<_>, _) =
            auth.into_iter().partition(|(scheme, _)| scheme == sasl_login::SCHEME);
        ClientSession {
            timeout: config.session_timeout,
            timeout_max: None,
            config,
            phase: SessionPhase::Disconnected,
            session_id: SessionId(0),
            password: None,
            is_global: false,
            is_read_only: false,
            is_probing: false,
            doubts_server: false,
            is_settled: true,
            last_zxid: Zxid::ZERO,
            last_event_zxid: Zxid::ZERO,
            auth,
            // A connection has one SASL user.
            sasl: sasl.into_iter().next().map(|(_, credential)| credential),
            watches: WatchRegistry::default(),
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            auth_in_flight: VecDeque::new(),
            outgoing: VecDeque::new(),
            last_sent: Duration::ZERO,
            last_received: Duration::ZERO,
            last_ping: Duration::ZERO,
            waiting_since: Duration::ZERO,
            upload: None,
            is_ping_first: false,
            last_progress: Duration::ZERO,
            is_suspended: false,
            disconnected_since: Duration::ZERO,
            last_failure: "no connection attempt has finished yet".into(),
            closing_deadline: None,
            skipping: 0,
        }
    }

    /// Makes this the session of a ticket, with recursive watches, before its first connection.
    pub(crate) fn resume(&mut self, ticket: &SessionTicket, watched: &[&str]) {
        self.session_id = ticket.id;
        self.is_settled = false;
        self.password = ticket.password.clone();
        self.is_global = ticket.password.is_some();
        self.timeout = ticket.first_timeout();
        self.timeout_max = (ticket.id != SessionId(0)).then_some(self.timeout);
        self.last_zxid = ticket.last_zxid;
        self.last_event_zxid = ticket.last_event_zxid;
        for path in watched {
            self.watches.insert(SetWatchesKind::PersistentRecursive, path);
        }
    }

    /// Returns the final error once the session is over.
    pub(crate) fn final_error(&self) -> Option<&Error> {
        match &self.phase {
            SessionPhase::Over(error) => Some(error),
            _ => None,
        }
    }

    /// Returns whether the session is attached and all credentials were accepted.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_attached() && !self.auth_in_flight.iter().any(Option::is_none)
    }

    /// Returns whether the next connection resumes a session.
    pub(crate) fn has_session(&self) -> bool {
        self.session_id != SessionId(0) && !self.is_probing
    }

    /// Returns whether the next connection should go to the server that has just refused the
    /// session, to ask it for a read-only one.
    pub(crate) fn is_probing(&self) -> bool {
        self.is_probing
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.is_attached() && self.is_read_only
    }

    pub(crate) fn is_attached(&self) -> bool {
        matches!(self.phase, SessionPhase::Attached)
    }

    /// Returns since when the server has had requests, and no request or reply has advanced.
    pub(crate) fn waiting_since(&self) -> Option<Duration> {
        (!self.in_flight.is_empty()).then_some(self.waiting_since)
    }

    /// Returns whether no request would fail if the connection were dropped now.
    pub(crate) fn can_retry_all(&self) -> bool {
        self.in_flight.iter().all(|request| self.may_send_again(request))
    }

    /// Returns the negotiated timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends the connect request on a new connection. The server must answer within `timeout`.
    pub(crate) fn connection_opened(&mut self, now: Duration, timeout: Duration) {
        self.phase = SessionPhase::Handshaking { started: now, timeout };
        let password = if self.is_probing { None } else { self.password.clone() };
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: self.last_zxid.max(self.last_event_zxid),
            timeout_ms: i32::try_from(self.config.session_timeout.as_millis()).unwrap_or(i32::MAX),
            session_id: if self.is_probing { SessionId(0) } else { self.session_id },
            password: Some(password.unwrap_or(Bytes::from_static(&[0; 16]))),
            read_only: Some(self.config.read_only),
        };
        let mut out = BytesMut::new();
        put_frame(&mut out, |out| {
            request.encode(out);
            if self.config.only_reads {
                out.put_u8(ConnectRequest::LOCAL);
            } else if self.has_session() && self.is_settled {
                out.put_u8(ConnectRequest::SETTLED);
            }
        });
        self.outgoing.push_back(out.freeze());
    }

    /// Sends requests, or queues them for the next connection.
    pub(crate) fn submit(
        &mut self,
        batch: RequestBatch<T>,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) {
        if self.in_flight.is_empty() {
            self.waiting_since = now;
            self.ping_before_upload(batch.bytes.len(), now);
        }
        for request in batch.requests {
            if request.op_code == OpCode::CloseSession {
                self.closing_deadline.get_or_insert(now + CLOSE_TIMEOUT);
            }
            match &self.phase {
                SessionPhase::Over(error) => {
                    handler.complete(request.completion, Err(error.clone()))
                }
                SessionPhase::Attached => self.expect_reply(request),
                SessionPhase::Disconnected
                | SessionPhase::Handshaking { .. }
                | SessionPhase::LoggingIn { .. } => self.unsent.push_back(request),
            }
        }
        match self.phase {
            SessionPhase::Over(_) => {}
            SessionPhase::Attached => {
                self.outgoing.push_back(batch.bytes);
                self.last_sent = now;
            }
            SessionPhase::Disconnected
            | SessionPhase::Handshaking { .. }
            | SessionPhase::LoggingIn { .. } => {
                let never_established = self.session_id.0 == 0;
                if self.closing_deadline.is_some() && never_established {
                    self.end(Error::Closed, SessionState::Closed, handler);
                } else {
                    self.fail_unsent_after_timeout(now, handler);
                }
            }
        }
    }

    fn expect_reply(&mut self, request: ClientRequest<T>) {
        match request.op_code {
            OpCode::Auth => self.auth_in_flight.push_back(Some(request)),
            _ => self.in_flight.push_back(request),
        }
    }

    /// Handles received bytes. On an error, the caller must drop the connection.
    pub(crate) fn receive(
        &mut self,
        input: &mut BytesMut,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), ConnectionFailure> {
        self.last_received = now;
        self.is_ping_first = false;
        if std::mem::take(&mut self.is_suspended) {
            handler.deliver(Delivery::State(SessionState::Connected));
        }
        loop {
            if self.skipping > 0 {
                let skipped = self.skipping.min(input.len());
                input.advance(skipped);
                self.skipping -= skipped;
            }
            match self.phase {
                SessionPhase::Handshaking { .. } => {
                    let Some(frame) = take_frame(input, CONNECT_RESPONSE_LENGTH_MAX)
                        .map_err(|_| "not a ZooKeeper server".to_string())?
                    else {
                        return Ok(());
                    };
                    self.handshake(&frame, now, handler)?;
                }
                SessionPhase::LoggingIn { .. } => {
                    let frame = take_frame(input, self.config.reply_length_max);
                    let Some(frame) = frame.map_err(|error| error.to_string())? else {
                        return Ok(());
                    };
                    self.handle_login_token(&frame, now, handler)?;
                }
                SessionPhase::Attached => {
                    if self.skip_oversized(input, handler)? {
                        continue;
                    }
                    let frame = take_frame(input, self.config.reply_length_max);
                    let Some(frame) = frame.map_err(|error| error.to_string())? else {
                        if self.is_receiving_reply(input) {
                            self.waiting_since = now;
                        }
                        return Ok(());
                    };
                    let unanswered = self.in_flight.len();
                    self.handle_packet(&frame, handler)?;
                    if self.in_flight.len() < unanswered {
                        self.waiting_since = now;
                    }
                }
                SessionPhase::Disconnected | SessionPhase::Over(_) => return Ok(()),
            }
        }
    }

    fn handshake(
        &mut self,
        frame: &Bytes,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), ConnectionFailure> {
        let response = ConnectResponse::decode(&mut Decoder::new(frame))
            .map_err(|error| format!("malformed connect response: {error}"))?;
        let is_confirmed = response.timeout_ms > 0 && response.session_id == self.session_id;
        if self.doubts_server && !is_confirmed {
            return Err("the server at its last address does not know the session".into());
        }
        if response.is_unrelated_tree() {
            if self.session_id != SessionId(0) {
                let _ = self.handle_expiry(handler);
            }
            return Err(ConnectionFailure::UNRELATED_TREE);
        }
        if response.timeout_ms <= 0 {
            return Ok(self.handle_expiry(handler)?);
        }
        let read_only = response.read_only == Some(true);
        if read_only && !self.config.read_only {
            return Err(ConnectionFailure::READ_ONLY);
        }
        if self.is_probing {
            if !read_only {
                // The new session has nothing in it, and expires by itself.
                return Err(ConnectionFailure::QUORUM_IS_BACK);
            }
            self.is_probing = false;
            self.forget_session(handler);
        }
        self.session_id = response.session_id;
        self.password = Some(response.password);
        self.is_global |= !read_only && !self.config.only_reads;
        self.is_read_only = read_only;
        let granted = Duration::from_millis(response.timeout_ms as u64);
        self.timeout = self.timeout_max.map_or(granted, |most| most.min(granted));
        match self.sasl.clone() {
            Some(credential) => {
                let nonce = format!("{:016x}", self.config.nonces.hash_one(now));
                let login = SaslLogin::new(credential, nonce);
                let timeout = self.timeout;
                self.phase = SessionPhase::LoggingIn { login, started: now, timeout };
                self.send_login_token(Bytes::new());
            }
            None => self.attach(now, handler),
        }
        Ok(())
    }

    /// Begins to serve requests.
    fn attach(&mut self, now: Duration, handler: &mut impl SessionHandler<T>) {
        self.phase = SessionPhase::Attached;
        self.last_sent = now;
        self.waiting_since = now;
        handler.note_password(if self.is_global { self.password.clone() } else { None });
        handler.attached(self.session_id, self.timeout, self.is_read_only);
        handler.deliver(Delivery::State(SessionState::Connected));
        self.send_backlog();
    }

    fn send_login_token(&mut self, token: Bytes) {
        let mut out = BytesMut::new();
        put_request(&mut out, xid::AUTH, &Request::Sasl { token });
        self.outgoing.push_back(out.freeze());
    }

    /// Handles the server's answer to a token of the login.
    fn handle_login_token(
        &mut self,
        frame: &Bytes,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        let SessionPhase::LoggingIn { login, .. } = &mut self.phase else { return Ok(()) };
        let (header, mut decoder) = take_header(frame)?;
        let step = match Response::decode(OpCode::Sasl, &mut decoder) {
            Ok(Response::Token(token)) if header.error == 0 => login.handle_token(&token),
            _ => sasl_login::LoginStep::Failed,
        };
        match step {
            sasl_login::LoginStep::Send(token) => self.send_login_token(token),
            sasl_login::LoginStep::Done => self.attach(now, handler),
            sasl_login::LoginStep::Failed => {
                let error = Error::AuthFailed { scheme: sasl_login::SCHEME.into() };
                self.end(error, SessionState::AuthFailed, handler);
                return Err("authentication failed".into());
            }
        }
        Ok(())
    }

    /// Sends the credentials, the watches and then the queued requests.
    fn send_backlog(&mut self) {
        let mut out = BytesMut::new();
        for (scheme, credential) in &self.auth {
            let credential = credential.clone();
            put_request(&mut out, xid::AUTH, &Request::Auth { scheme, credential });
            self.auth_in_flight.push_back(None);
        }
        self.watches.put_set_watches(&mut out, self.last_zxid);
        while let Some(request) = self.unsent.pop_front() {
            out.extend_from_slice(&request.frame);
            self.expect_reply(request);
        }
        if !out.is_empty() {
            self.outgoing.push_back(out.freeze());
        }
    }

    /// Handles the server's message that the session does not exist.
    fn handle_expiry(&mut self, handler: &mut impl SessionHandler<T>) -> Result<(), String> {
        if self.closing_deadline.is_some() {
            self.confirm_close(handler);
            self.end(Error::Closed, SessionState::Closed, handler);
            return Err("session already closed".into());
        }
        if !self.config.renew_session {
            self.end(Error::SessionExpired, SessionState::Expired, handler);
            return Err("session expired".into());
        }
        self.phase = SessionPhase::Disconnected;
        self.forget_session(handler);
        // Writes may depend on the old session, reads do not.
        for request in std::mem::take(&mut self.unsent) {
            if request.is_retryable() {
                self.unsent.push_back(request);
            } else {
                handler.complete(request.completion, Err(Error::SessionExpired));
            }
        }
        Err("session expired".into())
    }

    /// Completes a queued close request of a session that has already ended.
    fn confirm_close(&mut self, handler: &mut impl SessionHandler<T>) {
        // A close request is always the last one.
        if self.unsent.back().is_some_and(|request| request.op_code == OpCode::CloseSession)
            && let Some(request) = self.unsent.pop_back()
        {
            let reply = Reply { zxid: self.last_zxid, response: Response::Empty, length_max: None };
            handler.complete(request.completion, Ok(reply));
        }
    }

    fn record_reply_zxid(&mut self, zxid: Zxid) {
        self.last_zxid = self.last_zxid.max(zxid);
    }

    /// Records the zxid of an event, so that the client connects to no server behind it. Watches
    /// are still set again relative to the last reply, since other events of the same transaction
    /// may have been lost.
    fn record_event_zxid(&mut self, zxid: Zxid) {
        self.last_event_zxid = self.last_event_zxid.max(zxid);
    }

    /// Handles a lost connection or a failed connection attempt.
    pub(crate) fn connection_lost(
        &mut self,
        reason: &str,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) {
        self.last_failure = reason.to_string();
        self.outgoing.clear();
        self.skipping = 0;
        self.upload = None;
        let was_suspended = std::mem::take(&mut self.is_suspended);
        if let SessionPhase::Over(_) = self.phase {
            return;
        }
        let was_attached = self.is_attached();
        let was_refused =
            matches!(self.phase, SessionPhase::Handshaking { .. }) && !self.doubts_server;
        self.phase = SessionPhase::Disconnected;
        if !self.is_global {
            self.session_id = SessionId(0);
            self.password = None;
        }
        if was_attached {
            self.disconnected_since = now;
            if self.watches.filter.is_some() {
                handler.deliver(Delivery::Filter(FilterNews::IsFiltered(true)));
            }
            if !was_suspended {
                handler.deliver(Delivery::State(SessionState::Suspended));
            }
            self.requeue_in_flight(reason, handler);
        }
        self.fail_unsent_after_timeout(now, handler);
        self.is_probing = was_refused && !self.is_probing && self.may_replace_session(now);
    }

    /// Returns whether a read-only server, which accepts only new sessions, may replace the session:
    /// the client accepts such servers, renews sessions, and has had no connection for the timeout.
    fn may_replace_session(&self, now: Duration) -> bool {
        let is_timed_out = now.saturating_sub(self.disconnected_since) >= self.timeout;
        is_timed_out && self.config.read_only && self.config.renew_session && self.is_global
    }

    fn forget_session(&mut self, handler: &mut impl SessionHandler<T>) {
        self.session_id = SessionId(0);
        self.password = None;
        self.is_global = false;
        self.timeout_max = None;
        self.watches.clear_one_shot();
        handler.deliver(Delivery::State(SessionState::Expired));
    }

    /// Queues the requests in flight that can be sent again and fails the others, whose outcome is
    /// unknown.
    fn requeue_in_flight(&mut self, reason: &str, handler: &mut impl SessionHandler<T>) {
        let auth = std::mem::take(&mut self.auth_in_flight).into_iter().flatten();
        let in_flight = std::mem::take(&mut self.in_flight);
        let mut requeued = VecDeque::new();
        for mut request in auth.chain(in_flight) {
            if request.op_code == OpCode::RemoveWatches {
                // The server removed all watches with the connection, so do not set this one again.
                self.remove_watches(&request);
                let reply =
                    Reply { zxid: self.last_zxid, response: Response::Empty, length_max: None };
                handler.complete(request.completion, Ok(reply));
            } else if self.may_send_again(&request) {
                request.resends += 1;
                requeued.push_back(request);
            } else {
                self.is_settled &= request.is_retryable();
                let error = self.connection_loss(&request, reason);
                handler.complete(request.completion, Err(error));
            }
        }
        // `unsent` was empty, since the session was attached.
        self.unsent = requeued;
    }

    fn may_send_again(&self, request: &ClientRequest<T>) -> bool {
        // If the first close took effect, the next server rejects the session, which confirms it.
        let idempotent =
            matches!(request.op_code, OpCode::Auth | OpCode::AddWatch | OpCode::CloseSession);
        let may_retry = idempotent || self.config.retry_reads && request.is_retryable();
        may_retry && request.resends < RESENDS_MAX
    }

    fn connection_loss(&self, request: &ClientRequest<T>, reason: &str) -> Error {
        let path = request.path(&self.config.chroot);
        let length = request.frame.len().saturating_sub(4);
        // Servers close the connection as soon as they read a length above their limit.
        let is_prompt = self.disconnected_since < self.last_received + self.timeout / 2;
        let reason = if length > FRAME_LENGTH_MAX_DEFAULT && is_prompt {
            format!("{reason}; the {length}-byte request may exceed its jute.maxbuffer")
        } else {
            reason.to_string()
        };
        Error::ConnectionLoss { operation: request.op_code, path, reason }
    }

    /// Fails the queued requests after a session timeout without a connection.
    fn fail_unsent_after_timeout(&mut self, now: Duration, handler: &mut impl SessionHandler<T>) {
        if now.saturating_sub(self.disconnected_since) >= self.timeout {
            self.fail_unsent(now, handler);
        }
    }

    fn fail_unsent(&mut self, now: Duration, handler: &mut impl SessionHandler<T>) {
        let waited = now.saturating_sub(self.disconnected_since);
        while let Some(request) = self.unsent.pop_front() {
            if request.resends > 0 && request.op_code == OpCode::CloseSession {
                let error = self.connection_loss(&request, &self.last_failure);
                handler.complete(request.completion, Err(error));
                continue;
            }
            let error = Error::TimedOut {
                operation: request.op_code,
                path: request.path(&self.config.chroot),
                waited,
                reason: self.last_failure.clone(),
            };
            handler.complete(request.completion, Err(error));
        }
    }

    /// Returns when to call [`tick`](Self::tick).
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let deadline = match self.phase {
            SessionPhase::Over(_) => return None,
            SessionPhase::Handshaking { started, timeout }
            | SessionPhase::LoggingIn { started, timeout, .. } => Some(started + timeout),
            SessionPhase::Attached => {
                let silent_at = if self.is_suspended { self.dead_at() } else { self.silent_at() };
                Some(self.ping_at().min(silent_at))
            }
            SessionPhase::Disconnected => None,
        };
        let has_unsent = !self.is_attached() && !self.unsent.is_empty();
        let unsent_deadline = has_unsent.then_some(self.disconnected_since + self.timeout);
        [deadline, unsent_deadline, self.closing_deadline].into_iter().flatten().min()
    }

    /// Returns when the next ping is due. A client that keeps sending requests also pings if it
    /// receives nothing, since the replies may wait for a slow disk.
    fn ping_at(&self) -> Duration {
        self.last_sent.min(self.last_received.max(self.last_ping)) + self.timeout / 3
    }

    fn ping(&mut self, now: Duration) {
        let mut out = BytesMut::new();
        put_request(&mut out, xid::PING, &Request::Ping);
        self.outgoing.push_back(out.freeze());
        (self.last_sent, self.last_ping) = (now, now);
        self.is_ping_first |= self.in_flight.is_empty();
    }

    /// Returns when the session is in doubt, since the server has been silent.
    fn silent_at(&self) -> Duration {
        self.last_received + self.timeout * 2 / 3
    }

    /// Handles expired deadlines and sends pings. On an error, the caller must drop the connection.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        handler: &mut impl SessionHandler<T>,
    ) -> Result<(), String> {
        if self.closing_deadline.is_some_and(|deadline| deadline <= now) {
            self.fail_unsent(now, handler);
            self.end(Error::Closed, SessionState::Closed, handler);
            return Err("timed out waiting for the session to close".into());
        }
        match self.phase {
            SessionPhase::Handshaking { started, timeout } if started + timeout <= now => {
                let seconds = timeout.as_secs_f64();
                return Err(format!("no response to the connect request within {seconds:.1} s"));
            }
            SessionPhase::LoggingIn { started, timeout, .. } if started + timeout <= now => {
                let seconds = timeout.as_secs_f64();
                return Err(format!("no response to the SASL login within {seconds:.1} s"));
            }
            SessionPhase::Attached if self.dead_at() <= now => {
                let seconds = now.saturating_sub(self.last_received).as_secs_f64();
                return Err(format!("no data received for {seconds:.1} s"));
            }
            SessionPhase::Attached => {
                if self.silent_at() <= now && !std::mem::replace(&mut self.is_suspended, true) {
                    handler.deliver(Delivery::State(SessionState::Suspended));
                }
                if self.ping_at() <= now {
                    self.ping(now);
                }
            }
            _ => self.fail_unsent_after_timeout(now, handler),
        }
        Ok(())
    }

    /// Ends the session and fails all requests with `error`.
    pub(crate) fn end(
        &mut self,
        error: Error,
        state: SessionState,
        handler: &mut impl SessionHandler<T>,
    ) {
        let was_over = self.final_error().is_some();
        self.phase = SessionPhase::Over(error.clone());
        self.is_suspended = false;
        if was_over {
            return;
        }
        handler.deliver(Delivery::State(state));
        let auth = std::mem::take(&mut self.auth_in_flight).into_iter().flatten();
        for request in auth.chain(std::mem::take(&mut self.in_flight)) {
            let error = if request.is_retryable() || request.op_code == OpCode::Auth {
                error.clone()
            } else {
                self.connection_loss(&request, &error.to_string())
            };
            handler.complete(request.completion, Err(error));
        }
        for request in std::mem::take(&mut self.unsent) {
            handler.complete(request.completion, Err(error.clone()));
        }
    }
}

/// Decodes the header of a packet and returns the decoder for the rest.
fn take_header<'a>(frame: &'a Bytes) -> Result<(ReplyHeader, Decoder<'a>), String> {
    let mut decoder = Decoder::new(frame);
    let header = ReplyHeader::decode(&mut decoder)
        .map_err(|error| format!("malformed reply header: {error}"))?;
    Ok((header, decoder))
}

#[cfg(test)]
mod tests;

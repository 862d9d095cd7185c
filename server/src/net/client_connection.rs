//! Processes the input of a connection: decodes requests, answers reads and passes writes to the
//! core. No I/O: a task or the simulator reads and writes the data.

mod client_list;
mod history;
mod long_listing;
mod pings;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::MutexGuard;
use rustls::pki_types::CertificateDer;
use znodefs_core::WatchManager;
use znodefs_core::tree::{DataTree, LISTED_AT_ONCE_MAX};
use znodefs_wire::{
    ConnectRequest, Decoder, Encode, ErrorCode, OpCode, Request, RequestHeader, Response, Stat,
    WireError, take_frame,
};

use super::login::Login;
use crate::link::foreign_protocol::Protocol;
use crate::replica::local_request::{self, NeedsRoom, may_touch_watches, needs_core};
use crate::shared::SharedState;
use crate::shared::connection::{
    Connection, Outbox, PENDING_REPLY_BYTES_LIMIT, Phase, RawRequest, UnansweredRequest,
};
use crate::shared::core_event::{CoreEvent, WriteRequest};
use crate::shared::limits::BufferShare;
use crate::shared::metrics::Limit;
use long_listing::{LongListing, is_long_listing};

/// The largest number of requests decoded at once.
const BATCH_MAX: usize = 256;
/// The amount of work under one lock, as the number of bytes that could be copied in this time,
/// about a millisecond.
const WORK_MAX: usize = 1 << 20;
/// The number of watches removed under one lock.
const REMOVED_WATCHES_MAX: usize = 1000;
/// The largest input buffer kept by an idle connection.
const IDLE_INPUT_MAX: usize = 128 << 10;
/// The largest output buffer kept by an idle connection.
const IDLE_OUTPUT_MAX: usize = 16 << 10;

/// The reason why a connection ends.
#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    #[error("closed by the client")]
    ByClient,
    /// The replica closed the connection after sending all data.
    #[error("closed by the replica")]
    ByReplica,
    #[error("{0}")]
    Socket(#[from] io::Error),
    /// The client sent a negative or too large frame length.
    #[error("invalid frame length {length}, the limit is {limit} (jute.maxbuffer)")]
    FrameLength {
        /// The received length.
        length: i32,
        /// The largest allowed length.
        limit: usize,
    },
    /// The first bytes belong to another protocol.
    #[error("{}", .0.at_client_port())]
    Foreign(Protocol),
    /// The setting with this key limits new connections.
    #[error("too many new connections ({0})")]
    Throttled(&'static str),
    /// The TLS handshake failed.
    #[error("TLS handshake failed: {0}")]
    Tls(String),
    #[error("a session requires a certificate (ssl.roles)")]
    NoCertificate,
    /// The client sent an undecodable request.
    #[error("malformed request: {0}")]
    NotARequest(WireError),
    /// The client sent no ConnectRequest in time.
    #[error("no ConnectRequest within {} ms", .0.as_millis())]
    NoConnectRequest(Duration),
    /// A newer connection replaced it before it sent a ConnectRequest.
    #[error("replaced by a newer connection before it sent a ConnectRequest")]
    Replaced,
    /// The client does not read its replies and events.
    #[error("slow client: {0}")]
    SlowClient(&'static str),
}

impl From<WireError> for CloseReason {
    fn from(error: WireError) -> CloseReason {
        match error {
            WireError::FrameLength { length, limit } => CloseReason::FrameLength { length, limit },
            other => CloseReason::NotARequest(other),
        }
    }
}

/// A connection without its socket.
pub struct ClientConnection {
    pub(super) shared: Arc<SharedState>,
    pub(super) connection: Arc<Connection>,
    pub(super) input: BytesMut,
    output: BytesMut,
    login: Login,
    /// Decoded headers and undecoded records of requests that are not processed yet.
    batch: VecDeque<(RequestHeader, Bytes)>,
    /// The monotonic time in microseconds at which they arrived.
    received_us: u64,
    /// The monotonic time in milliseconds from which pings are answered ahead of pending requests.
    /// While only a session move is pending, they are answered at once.
    overdue_at_ms: u64,
    /// The monotonic time in milliseconds of the last out-of-order ping reply, or else of the
    /// connection's start.
    kept_alive_at_ms: u64,
    /// The length of the incomplete request at the end of the input, at the last look.
    incomplete_length: usize,
    /// The monotonic time in milliseconds until which the next request is delayed, because it is a
    /// superuser login after failed ones.
    held_until_ms: Option<u64>,
    /// The missing buffer memory for the next request in bytes.
    pub(super) needs_room: Option<usize>,
    listing: Option<LongListing>,
    history: history::HistoryQuery,
    sent_bytes: u64,
}

/// The condition that a connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// Send the remaining output and close the connection.
    ToFinish,
    /// Let other tasks run, then continue.
    Turn,
    /// Wait for the socket or for `Connection::wake`.
    For {
        /// Whether to read more input.
        input: bool,
        /// Whether there is unsent output.
        output: bool,
    },
}

impl ClientConnection {
    /// Creates the state for an accepted connection.
    pub fn new(shared: Arc<SharedState>, connection: Arc<Connection>) -> ClientConnection {
        let login = Login::new(&shared.config, &connection);
        connection.outbox().rights = login.rights();
        ClientConnection {
            kept_alive_at_ms: shared.clock.monotonic_ms(),
            shared,
            connection,
            input: BytesMut::new(),
            output: BytesMut::new(),
            login,
            batch: VecDeque::new(),
            received_us: 0,
            overdue_at_ms: 0,
            incomplete_length: 0,
            held_until_ms: None,
            needs_room: None,
            listing: None,
            history: history::HistoryQuery::default(),
            sent_bytes: 0,
        }
    }

    /// Returns the shared state of the connection.
    #[cfg(any(test, feature = "harness"))]
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Returns the input buffer, to which new data must be appended.
    pub fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    /// Passes the ConnectRequest to the core. Returns false if it is incomplete.
    pub fn take_connect_request(&mut self) -> Result<bool, CloseReason> {
        let limit = self.shared.config.frame_length_max;
        let Some(frame) = take_frame(&mut self.input, limit)? else { return Ok(false) };
        self.note_received(1, 4 + frame.len());
        self.connection.outbox().stats.received += 1;
        let mut decoder = Decoder::new(&frame);
        let request = ConnectRequest::decode(&mut decoder)?;
        let rest = &frame[frame.len() - decoder.remaining()..];
        self.connection.outbox().is_settled =
            request.session_id.0 == 0 || rest == [ConnectRequest::SETTLED];
        self.connection.outbox().wants_local_session = rest == [ConnectRequest::LOCAL];
        if self.shared.config.authentication.has_roles() && self.connection.outbox().key.is_none() {
            return Err(CloseReason::NoCertificate);
        }
        if !self.shared.connections.mark_connect_request(&self.connection) {
            return Err(CloseReason::Replaced);
        }
        if !self.shared.connections.count_for_service(&self.connection) {
            self.shared.metrics.connections_rejected.add(1);
            return Err(CloseReason::Throttled("maxClientCnxns"));
        }
        let connection = Arc::clone(&self.connection);
        pass_to_core(&self.shared, CoreEvent::Connect { connection, request }, 0);
        Ok(true)
    }

    /// Notes that the client uses TLS, and the identities in its verified certificate.
    pub(super) fn uses_tls(
        &mut self,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Result<(), CloseReason> {
        let mut outbox = self.connection.outbox();
        outbox.uses_tls = true;
        let Some(certificate) = certificate else { return Ok(()) };
        let added =
            self.login.add_certificate(&self.shared, &self.connection, certificate, &mut outbox);
        added.map_err(|reason| CloseReason::Tls(reason.into()))
    }

    /// Counts received data.
    pub(super) fn note_received(&self, packets: usize, bytes: usize) {
        self.shared.metrics.packets_received.add(packets as u64);
        self.shared.metrics.bytes_received.add(bytes as u64);
    }

    /// Returns the number of bytes written to the socket.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Returns the number of unsent bytes.
    pub fn unsent_bytes(&self) -> u64 {
        (self.output.len() + self.connection.outbox().buffer.len()) as u64
    }

    /// Returns whether the next request waits for buffer memory.
    pub fn needs_memory(&self) -> bool {
        self.needs_room.is_some()
    }

    /// Returns the units of buffer memory that the next request must wait for.
    pub fn missing_memory(&self) -> Option<u32> {
        let bytes = self.needs_room?;
        self.connection.outbox().reserve_buffer(bytes).err()
    }

    /// Adds buffer memory that became available.
    pub fn add_memory(&mut self, share: BufferShare) {
        self.connection.outbox().add_share(share);
    }

    /// Processes input and output until it has to wait. `write` sends data to the client like a
    /// non-blocking socket: it may accept a part, or fail with
    /// [`WouldBlock`](io::ErrorKind::WouldBlock).
    pub fn work(
        &mut self,
        mut write: impl FnMut(&[u8]) -> io::Result<usize>,
    ) -> Result<(), CloseReason> {
        loop {
            self.needs_room = None;
            let lists = self.continue_listing();
            self.answer_history();
            self.answer_deferred();
            self.answer_waiting_pings();
            let more_input = self.take_requests()?;
            if !self.batch.is_empty() && self.needs_room.is_none() {
                self.process_batch();
            }
            let written = self.write_output(&mut write)?;
            let is_stuck = self.missing_memory().is_some();
            if lists || is_stuck || !written || !(self.has_deferred() || self.can_take(more_input))
            {
                return Ok(());
            }
        }
    }

    /// Returns what to wait for after [`work`](Self::work).
    pub fn waits_for(&self) -> Result<WaitReason, CloseReason> {
        let mut outbox = self.connection.outbox();
        outbox.is_idle = false;
        outbox.close_if_finished();
        if outbox.overflowed {
            return Err(CloseReason::SlowClient("too many unread events or replies"));
        }
        let throttled = !outbox.pending.is_empty()
            && self.shared.metrics.outstanding() > self.shared.config.outstanding_max as u64;
        if outbox.phase == Phase::Closing {
            return Ok(WaitReason::ToFinish);
        }
        if self.listing.is_some() {
            return Ok(WaitReason::Turn);
        }
        if throttled {
            self.shared.metrics.throttle_waits.add(1);
        }
        let input = outbox.takes_requests() && !throttled && self.needs_room.is_none();
        let output = !self.output.is_empty();
        outbox.is_idle = input && !output;
        let input = input || self.reads_for_pings(&outbox);
        Ok(WaitReason::For { input, output })
    }

    /// Returns the remaining delay of the next request, if there is one.
    pub fn held_for(&self) -> Option<Duration> {
        let left_ms = self.held_until_ms?.saturating_sub(self.shared.clock.monotonic_ms());
        (left_ms > 0).then(|| Duration::from_millis(left_ms))
    }

    /// Delays a superuser login after failed ones from the same address. Delays all later requests
    /// too, because their replies would reveal the result.
    fn is_held(&mut self) -> bool {
        let Some((header, body)) = self.batch.front() else { return false };
        let shared = &self.shared;
        if self.held_until_ms.is_none()
            && Login::is_password_attempt(&shared.config, header.op_code, body)
        {
            let (peer, now_ms) = (self.connection.peer.ip(), shared.clock.monotonic_ms());
            self.held_until_ms = Some(now_ms + shared.failed_attempts.delay_ms(peer, now_ms));
        }
        self.held_for().is_some()
    }

    /// Returns whether received requests can be processed now.
    fn can_take(&self, more_input: bool) -> bool {
        (more_input || !self.batch.is_empty())
            && self.held_for().is_none()
            && self.connection.outbox().takes_requests()
    }

    /// Decodes requests from the input. Returns true if there may be more.
    fn take_requests(&mut self) -> Result<bool, CloseReason> {
        if self.input.len() < 4 || !self.batch.is_empty() {
            return Ok(self.input.len() >= 4);
        }
        if !self.connection.outbox().takes_requests() {
            return Ok(true);
        }

        let limit = self.shared.config.frame_length_max;
        self.received_us = self.shared.clock.monotonic_us();
        let available = self.input.len();
        while self.batch.len() < BATCH_MAX {
            let Some(mut frame) = take_frame(&mut self.input, limit)? else { break };
            let header = RequestHeader::decode(&mut Decoder::new(&frame))?;
            frame.advance(8);
            if local_request::is_long_set_watches(header.op_code, &frame) {
                local_request::split_watches(header, frame, &mut self.batch);
            } else {
                self.batch.push_back((header, frame));
            }
        }

        if !self.batch.is_empty() {
            self.connection.last_heard.set(self.received_us / 1000);
            self.note_received(self.batch.len(), available - self.input.len());
        } else if self.input.len() > self.incomplete_length {
            // On a slow link, the client's pings wait after a long request.
            self.connection.last_heard.set(self.received_us / 1000);
        }

        self.incomplete_length = if self.batch.len() < BATCH_MAX { self.input.len() } else { 0 };
        if self.input.is_empty() && self.input.capacity() > IDLE_INPUT_MAX {
            self.input = BytesMut::new();
        }
        Ok(self.batch.len() >= BATCH_MAX)
    }

    /// Answers or queues the requests of the batch while there is space.
    fn process_batch(&mut self) {
        self.process_logins();

        let shared = Arc::clone(&self.shared);
        let connection = Arc::clone(&self.connection);
        let mut writes = Vec::new();
        let (mut answered, mut work, now_ms) = (0, 0, self.received_us / 1000);
        {
            let tree = shared.database.tree.read();
            let watches_needed =
                self.batch.iter().any(|(header, body)| may_touch_watches(*header, body));
            let mut watches = watches_needed.then(|| shared.database.watches.lock());
            let mut outbox = connection.outbox();
            if outbox.pending.is_empty() {
                self.overdue_at_ms = now_ms + pings::PENDING_MS;
            }

            while work < WORK_MAX && outbox.takes_requests() {
                let next = self.batch.pop_front_if(|(header, _)| !Login::handles(header.op_code));
                let Some((header, body)) = next else { break };
                let request = RawRequest {
                    xid: header.xid,
                    op_code: header.op_code,
                    body,
                    // Identities apply to all requests after the `auth` request.
                    rights: self.login.rights(),
                    received_us: self.received_us,
                };

                let length = request.body.len();
                let session_id = outbox.session_id;
                work += local_request::lock_cost(&tree, session_id, &request);

                if !self.login.admits(&connection, &request, &mut outbox) {
                    break;
                } else if let Some(op_code) = needs_core(request.op_code, outbox.read_only) {
                    if length > outbox.room() && outbox.reserve_buffer(length).is_err() {
                        self.batch.push_front((header, request.body));
                        self.needs_room = Some(length);
                        break;
                    }
                    outbox.push_pending(UnansweredRequest::Core {
                        xid: request.xid,
                        op_code: request.op_code,
                        body_length: length,
                    });
                    self.login.record_writer(&self.shared, &connection, session_id, &request);
                    writes.push(WriteRequest { op_code, request });
                } else if is_for_task(&request) {
                    queue_for_task(request, &mut outbox);
                } else if outbox.pending.is_empty() {
                    let before = outbox.buffer.len();
                    let watches = watches.as_deref_mut();
                    let answer =
                        answer_within_budget(&tree, watches, &connection, &request, &mut outbox);
                    if let Err(NeedsRoom(bytes)) = answer {
                        self.postpone(request, bytes, &mut outbox);
                        break;
                    }
                    work += outbox.buffer.len().saturating_sub(before);
                    let (xid, op_code) = (request.xid, request.op_code);
                    outbox.note_answered(xid, op_code, tree.last_applied(), 0, now_ms);
                    answered += 1;
                } else {
                    queue_read(&tree, request, &mut outbox);
                }
                outbox.stats.received += 1;
            }
            self.take_output(&mut outbox);
        }

        // After the locks are released: an idle core runs on this thread, and takes them itself.
        self.note_reads(answered);
        if !writes.is_empty() {
            submit(&shared, connection, writes);
        }
    }

    /// Defers a read until `bytes` of buffer memory are available for its reply.
    fn postpone(&mut self, request: RawRequest, bytes: usize, outbox: &mut Outbox) {
        if is_long_listing(&request, bytes) {
            outbox.push_pending(UnansweredRequest::Local { request, reply_length: bytes });
            outbox.stats.received += 1;
        } else {
            let header = RequestHeader { xid: request.xid, op_code: request.op_code };
            self.batch.push_front((header, request.body));
            self.needs_room = Some(bytes);
        }
    }

    /// Counts reads that were answered at once.
    fn note_reads(&self, count: u64) {
        if count > 0 {
            let now_us = self.shared.clock.monotonic_us();
            self.shared.metrics.reads.add(now_us.saturating_sub(self.received_us), count);
            self.shared.metrics.add_latency(0, count);
        }
    }

    /// Answers the logins at the front of the batch. They need no lock on the tree, and others must
    /// not wait for the hashes.
    fn process_logins(&mut self) {
        let connection = Arc::clone(&self.connection);
        while connection.outbox().takes_requests() {
            if self.is_held() {
                return;
            }
            let next = self.batch.pop_front_if(|(header, _)| Login::handles(header.op_code));
            let Some((header, body)) = next else { return };
            self.held_until_ms = None;
            let mut outbox = connection.outbox();
            self.login.answer(&self.shared, &connection, header, &body, &mut outbox);
            outbox.stats.received += 1;
        }
    }

    fn has_deferred(&self) -> bool {
        let outbox = self.connection.outbox();
        outbox.front_is_local() && outbox.has_room() && !self.history.is_awaited
    }

    /// Answers requests that waited for space in the outbox.
    fn answer_deferred(&mut self) {
        if !self.has_deferred() {
            return;
        }
        self.answer_client_list();

        let shared = Arc::clone(&self.shared);
        let tree = shared.database.tree.read();
        let mut watches = shared.database.watches.lock();
        let connection = Arc::clone(&self.connection);
        let mut outbox = connection.outbox();
        let now_ms = shared.clock.monotonic_ms();
        let mut work = 0;
        let is_plain = |(request, _): (&RawRequest, _)| !is_for_task(request);
        while work < WORK_MAX && outbox.has_room() && outbox.front_local().is_some_and(is_plain) {
            let Some((request, reply_length)) = outbox.pop_local() else { break };
            let before = outbox.buffer.len();
            let answer =
                answer_within_budget(&tree, Some(&mut watches), &connection, &request, &mut outbox);
            match answer {
                Err(NeedsRoom(bytes)) if is_long_listing(&request, bytes) => {
                    outbox.put_back_local(request, bytes);
                    break;
                }
                Err(NeedsRoom(bytes)) => {
                    outbox.put_back_local(request, reply_length);
                    self.needs_room = Some(bytes);
                    break;
                }
                Ok(()) => {}
            }
            let latency_ms = now_ms.saturating_sub(request.received_us / 1000);
            let (xid, op_code) = (request.xid, request.op_code);
            outbox.note_answered(xid, op_code, tree.last_applied(), latency_ms, now_ms);
            work += local_request::lock_cost(&tree, outbox.session_id, &request);
            work += outbox.buffer.len().saturating_sub(before);
        }
        self.take_output(&mut outbox);
    }

    /// Answers the next request, which [`is_for_task`], as if a znode had this data.
    fn answer_with(&self, request: &RawRequest, data: Result<Option<Bytes>, ErrorCode>) {
        let tree = self.shared.database.tree.read();
        let mut outbox = self.connection.outbox();
        // The core may have closed the connection meanwhile.
        if outbox.pop_local().is_some() {
            let (zxid, now_ms) = (tree.last_applied(), self.shared.clock.monotonic_ms());
            outbox.put_reply(request.xid, zxid, |out| {
                data.map(|data| Response::Data { data, stat: Stat::default() }.encode(out))
            });
            let latency_ms = now_ms.saturating_sub(request.received_us / 1000);
            outbox.note_answered(request.xid, request.op_code, zxid, latency_ms, now_ms);
        }
    }

    pub(super) fn take_output(&mut self, outbox: &mut Outbox) {
        if self.output.is_empty() && !self.shared.awaits_renewal(&self.connection, outbox) {
            let sent = outbox.take_output(&mut self.output);
            self.shared.metrics.add_sent(&sent);
        }
    }

    /// Writes the output. Returns false if `write` accepts no more data.
    pub fn write_output(
        &mut self,
        write: &mut impl FnMut(&[u8]) -> io::Result<usize>,
    ) -> Result<bool, CloseReason> {
        loop {
            if self.output.is_empty() {
                self.refill_output()?;
                if self.output.is_empty() {
                    return Ok(true);
                }
            }
            match write(&self.output) {
                Ok(count) => {
                    self.output.advance(count);
                    self.sent_bytes += count as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn refill_output(&mut self) -> Result<(), CloseReason> {
        self.output.clear();
        if self.output.capacity() > IDLE_OUTPUT_MAX {
            self.output = BytesMut::new();
        }
        let connection = Arc::clone(&self.connection);
        let mut outbox = connection.outbox();
        match outbox.phase {
            Phase::Closed => Err(CloseReason::ByReplica),
            Phase::Closing if outbox.buffer.is_empty() => Err(CloseReason::ByReplica),
            _ => {
                self.take_output(&mut outbox);
                Ok(())
            }
        }
    }
}

/// Returns the path of a `getData` without a watch, if it begins with `prefix`.
fn reserved_path<'a>(request: &'a RawRequest, prefix: &str) -> Option<&'a str> {
    // Every read passes here, and is not worth decoding twice.
    let path = request.body.get(size_of::<i32>()..)?;
    if request.op_code != OpCode::GetData as i32 || !path.starts_with(prefix.as_bytes()) {
        return None;
    }
    match Request::decode(OpCode::GetData, &mut Decoder::new(&request.body)) {
        Ok(Request::GetData { path, watch: false }) => Some(path),
        _ => None,
    }
}

/// Returns whether a request asks for something that is not in the tree.
fn is_for_task(request: &RawRequest) -> bool {
    client_list::query(request).is_some() || history::path(request).is_some()
}

/// Queues such a request as one with a large reply: the core leaves those to the connection's task,
/// and no later request is read meanwhile.
fn queue_for_task(request: RawRequest, outbox: &mut Outbox) {
    let reply_length = PENDING_REPLY_BYTES_LIMIT;
    outbox.push_pending(UnansweredRequest::Local { request, reply_length });
}

/// Queues a read that must wait for earlier requests.
fn queue_read(tree: &DataTree, request: RawRequest, outbox: &mut Outbox) {
    let reply_length =
        local_request::reply_length(tree, outbox.session_id, outbox.largest_write(), &request);
    outbox.push_pending(UnansweredRequest::Local { request, reply_length });
}

/// Passes requests to the core.
fn submit(shared: &SharedState, connection: Arc<Connection>, writes: Vec<WriteRequest>) {
    let count = writes.len();
    shared.metrics.add_outstanding(count as i64);
    pass_to_core(shared, CoreEvent::Requests { connection, writes }, count);
}

/// Passes an event with this number of requests to the core, which may run on the calling thread. The
/// caller must not hold a lock.
fn pass_to_core(shared: &SharedState, event: CoreEvent, requests: usize) {
    // With more requests outstanding, the core saves time by processing many at once.
    if shared.metrics.outstanding() <= requests as u64 {
        shared.mailbox.deliver(event);
    } else {
        shared.mailbox.push(event);
    }
}

/// Answers a request. Reserves shared buffer memory for a large reply.
fn answer_within_budget(
    tree: &DataTree,
    mut watches: Option<&mut WatchManager>,
    connection: &Connection,
    request: &RawRequest,
    outbox: &mut Outbox,
) -> Result<(), NeedsRoom> {
    loop {
        let (watches, mut room) = (watches.as_deref_mut(), outbox.room());
        if local_request::is_listing(request.op_code) {
            room = room.min(LISTED_AT_ONCE_MAX);
        }
        let answer = local_request::answer(tree, watches, connection, request, room, outbox);
        let Err(NeedsRoom(bytes)) = answer else { return Ok(()) };
        if is_long_listing(request, bytes) {
            return Err(NeedsRoom(bytes));
        }
        if outbox.reserve_buffer(bytes).is_err() {
            connection.limits().reached(Limit::Buffers);
            return Err(NeedsRoom(bytes));
        }
    }
}

/// Removes some watches of a closed connection, and returns whether there are more. Must be called
/// repeatedly, so that the lock is held only briefly.
pub(crate) fn remove_watches(shared: &SharedState, connection: &Connection) -> bool {
    let mut watches = shared.database.watches.lock();
    let watcher = local_request::watcher(connection);
    let more = watches.remove_watcher(watcher, REMOVED_WATCHES_MAX);
    MutexGuard::unlock_fair(watches);
    more
}

/// Removes all traces of a closed connection.
pub fn forget(shared: &SharedState, connection: &Arc<Connection>) {
    connection.outbox().discard();
    while remove_watches(shared, connection) {}
    shared.connections.remove(connection);
    shared.leases.forget(connection.id);
    let connection = Arc::clone(connection);
    pass_to_core(shared, CoreEvent::Disconnected { connection }, 0);
}

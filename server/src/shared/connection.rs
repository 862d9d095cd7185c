//! The state of a client's connection, which its task ([`crate::net`]) shares with the core thread
//! ([`crate::replica`]). It consists mainly of the [`Outbox`]: replies and events for the client,
//! and its pending requests.
//!
//! The requests of a connection are answered in order. Its task answers reads directly, unless a
//! write precedes them. In this case the read is queued, and the core answers it after the write.
//!
//! Lock order: tree, then watches, then one outbox; never two outboxes.
//!
//! No I/O here blocks. While a connection without TLS is idle, the thread
//! that has a reply sends it itself instead of waking the task.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use znodefs_core::rights::Rights;
use znodefs_core::session_tracker::LastHeard;
use znodefs_wire::{Encode, ErrorCode, OpCode, ReplyHeader, SessionId, Zxid, put_frame};

use crate::shared::deletions::Deletions;
use crate::shared::lease::AtomicLeaseStart;
use crate::shared::limits::{AddressBuffers, BufferShare, FREE_BUFFER_BYTES, Limits};
use crate::shared::metrics::{LatencyMeter, Metrics, SentPackets};

/// Identifies a connection in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// The number of unsent bytes above which no more requests of a client are read or answered.
pub(crate) const OUTBOX_SOFT_LIMIT: usize = 1 << 20;

/// The estimated size of the replies to queued requests above which no more requests are read. The
/// reply to an applied write cannot wait until the client has read earlier replies.
pub(crate) const PENDING_REPLY_BYTES_LIMIT: usize = 1 << 20;

/// The number of unsent bytes of events above which the connection is closed.
pub(crate) const OUTBOX_HARD_LIMIT: usize = 64 << 20;

/// The smallest amount by which a connection's share of the buffer memory grows.
const SHARE_STEP: usize = 256 << 10;

/// The number of pending requests of a connection above which no more are read.
pub(crate) const PENDING_COUNT_LIMIT: usize = 2048;

/// The size of the pending requests of a connection above which no more are read.
pub(crate) const PENDING_BYTES_LIMIT: usize = 4 << 20;

/// The size of the pending multis of a connection above which no more requests are read. The core
/// processes them in one turn, and each 19 bytes can be an operation.
const PENDING_MULTI_BYTES_LIMIT: usize = 256 << 10;

/// An undecoded request.
#[derive(Clone, Debug)]
pub struct RawRequest {
    /// The client's number for the request.
    pub xid: i32,
    /// The opcode, which may be unknown.
    pub op_code: i32,
    /// The record after the request header.
    pub body: Bytes,
    pub rights: Arc<Rights>,
    /// The monotonic time in microseconds at which it arrived.
    pub received_us: u64,
}

#[derive(Debug)]
pub enum UnansweredRequest {
    /// A request that the core will answer.
    Core {
        /// The client's number for the request.
        xid: i32,
        op_code: i32,
        /// The length of the record in bytes.
        body_length: usize,
    },
    /// A request that can be answered from the tree once the preceding ones are answered.
    Local {
        request: RawRequest,
        /// The estimated length of the reply in bytes.
        reply_length: usize,
    },
}

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The ConnectRequest has not arrived or is not answered yet.
    Connecting,
    /// The connection has a session.
    Established,
    /// The socket will be closed after sending the contents of the outbox.
    Closing,
    Closed,
}

/// Counters of a connection, for the commands `stat` and `cons`.
#[derive(Clone, Debug, Default)]
pub struct ConnectionStats {
    /// Number of requests received.
    pub received: u64,
    /// Number of replies and events sent.
    pub sent: u64,
    /// The opcode of the last answered request.
    pub last_op_code: Option<i32>,
    /// The client's number for the last answered request.
    pub last_xid: i32,
    /// The zxid of the last reply.
    pub last_zxid: Zxid,
    /// The monotonic time of the last reply in milliseconds.
    pub last_reply_ms: u64,
    pub last_latency_ms: u64,
    /// The latencies of all requests.
    pub latency: LatencyMeter,
}

/// The state behind the lock of a connection.
#[derive(Debug)]
pub struct Outbox {
    /// Complete frames for the client.
    pub buffer: BytesMut,
    /// Unanswered requests, in order.
    pub pending: VecDeque<UnansweredRequest>,
    /// The size of the requests in `pending`.
    pub pending_bytes: usize,
    /// The size of the multis among them.
    pending_multi_bytes: usize,
    /// The estimated size of their replies.
    pub pending_reply_bytes: usize,
    /// The length of the largest write that was added since `pending` was last empty.
    largest_write: usize,
    /// The state of the connection.
    pub phase: Phase,
    /// The session, or 0 before the connection has one.
    pub session_id: SessionId,
    /// The session's timeout in milliseconds.
    pub timeout_ms: u64,
    /// Whether it is a local session in read-only mode.
    pub read_only: bool,
    /// Whether no write of an earlier connection of the session can still take effect.
    pub(crate) is_settled: bool,
    /// Whether the client has asked for a local session.
    pub(crate) wants_local_session: bool,
    /// Whether the client uses TLS.
    pub uses_tls: bool,
    /// With `ssl.roles`, the ID of the client's key, until its session takes it.
    pub(crate) key: Option<znodefs_wire::role::revocation::Revocable>,
    /// With `ssl.roles`, the last deletions that the client has heard of.
    pub(crate) deletions: Deletions,
    pub rights: Arc<Rights>,
    /// Whether the connection is being closed because the client reads too slowly.
    pub overflowed: bool,
    pub stats: ConnectionStats,
    /// Sent packets that are not included in the replica's counters yet.
    uncounted: SentPackets,
    /// While the connection waits for a leader: the bytes at the start of the buffer that were
    /// queued earlier, and may still be sent.
    held_after: Option<usize>,
    /// Whether the connection ends once its pending requests are answered.
    is_finishing: bool,
    wake_queued: bool,
    /// Whether the connection waits in the queue of [`super::fan_out`].
    pub(crate) is_in_fan_out: bool,
    /// The socket. Without TLS, other threads may write to it while [`is_idle`](Self::is_idle).
    pub socket: Option<Arc<TcpStream>>,
    /// Whether the connection's task only waits for requests.
    pub is_idle: bool,
    buffers: AddressBuffers,
    /// Buffer memory beyond [`FREE_BUFFER_BYTES`].
    share: Option<BufferShare>,
    /// The number of bytes that the connection's task is sending.
    sending_bytes: usize,
    /// The number of bytes of events in `buffer`.
    event_bytes: usize,
    /// The size of an incomplete long listing.
    listing_bytes: usize,
}

/// The clients that share the limits of an address. Each service has its own there.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Source {
    pub address: IpAddr,
    pub service: Option<Arc<str>>,
}

#[derive(Debug)]
pub struct Connection {
    pub id: ConnectionId,
    /// The client's address.
    pub peer: SocketAddr,
    /// The name of the service whose key the client has shown.
    service: OnceLock<Arc<str>>,
    /// The number of its [`Source`].
    source_number: AtomicU32,
    /// When it was accepted, in milliseconds since 1970.
    pub established_ms: i64,
    /// When the client last sent a request.
    pub last_heard: LastHeard,
    /// When the leader is known to have renewed the session, for its [lease](super::lease).
    pub(crate) renewed: AtomicLeaseStart,
    limits: Arc<Limits>,
    outbox: Mutex<Outbox>,
    wake: Notify,
}

impl Connection {
    /// Creates the state for an accepted connection.
    pub fn new(
        id: ConnectionId,
        peer: SocketAddr,
        established_ms: i64,
        now_ms: u64,
        limits: Arc<Limits>,
    ) -> Connection {
        Connection {
            id,
            peer,
            service: OnceLock::new(),
            source_number: AtomicU32::new(0),
            established_ms,
            last_heard: LastHeard::at(now_ms),
            renewed: AtomicLeaseStart::default(),
            outbox: Mutex::new(Outbox {
                buffer: BytesMut::new(),
                pending: VecDeque::new(),
                pending_bytes: 0,
                pending_multi_bytes: 0,
                pending_reply_bytes: 0,
                largest_write: 0,
                phase: Phase::Connecting,
                session_id: SessionId(0),
                timeout_ms: 0,
                read_only: false,
                is_settled: false,
                wants_local_session: false,
                uses_tls: false,
                key: None,
                deletions: Deletions::default(),
                rights: Arc::default(),
                overflowed: false,
                stats: ConnectionStats::default(),
                uncounted: SentPackets::default(),
                held_after: None,
                is_finishing: false,
                wake_queued: false,
                is_in_fan_out: false,
                socket: None,
                is_idle: false,
                buffers: limits.buffers.for_address(),
                share: None,
                sending_bytes: 0,
                event_bytes: 0,
                listing_bytes: 0,
            }),
            limits,
            wake: Notify::new(),
        }
    }

    /// Sets the number of the client's source and the buffer memory shared by its connections. Call
    /// it before the first request.
    pub(super) fn set_source(&self, number: u32, buffers: AddressBuffers) {
        self.source_number.store(number, Ordering::Relaxed);
        self.outbox().buffers = buffers;
    }

    pub fn source_number(&self) -> u32 {
        self.source_number.load(Ordering::Relaxed)
    }

    pub(crate) fn source(&self) -> Source {
        Source { address: self.peer.ip(), service: self.service.get().cloned() }
    }

    /// Notes that the client's certificate is that of a service.
    pub(crate) fn set_service(&self, name: &str) {
        self.service.get_or_init(|| name.into());
    }

    /// Returns whether the limits of services apply. [`Rights`] decides about access.
    pub(crate) fn is_service(&self) -> bool {
        self.service.get().is_some()
    }

    /// Returns the limits shared by all connections.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    pub fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Wakes the connection's task to check the outbox.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Sends the contents of the outbox from the calling thread if the connection's task has
    /// nothing to do, which saves waking it. Otherwise wakes it.
    pub fn send(&self, metrics: &Metrics) {
        match self.outbox().send_if_idle() {
            Some(sent) => metrics.add_sent(&sent),
            None => self.wake(),
        }
    }

    /// Waits for a call to [`wake`](Self::wake), including an earlier one.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Takes no more requests, and closes the connection after answering the pending ones.
    pub(crate) fn finish(&self) {
        let mut outbox = self.outbox();
        (outbox.is_finishing, outbox.is_idle) = (true, false);
        outbox.close_if_finished();
        drop(outbox);
        self.wake();
    }

    /// Closes the connection after sending the contents of its outbox.
    pub fn close(&self) {
        self.outbox().close();
        self.wake();
    }
}

impl Outbox {
    /// Appends a reply. If `write` fails, the reply is a header with the error.
    pub fn put_reply(
        &mut self,
        xid: i32,
        zxid: Zxid,
        write: impl FnOnce(&mut BytesMut) -> Result<(), ErrorCode>,
    ) {
        let Ok(()) = self.try_reply(xid, zxid, |out| Ok::<_, !>(write(out)));
    }

    /// Like [`put_reply`](Self::put_reply), but appends nothing if `write` returns an outer error
    /// because the reply must wait.
    pub fn try_reply<E>(
        &mut self,
        xid: i32,
        zxid: Zxid,
        write: impl FnOnce(&mut BytesMut) -> Result<Result<(), ErrorCode>, E>,
    ) -> Result<(), E> {
        if !self.takes_output() {
            return Ok(());
        }
        let end = self.buffer.len();
        let mut written = Ok(());
        put_frame(&mut self.buffer, |out| {
            let start = out.len();
            ReplyHeader { xid, zxid, error: 0 }.encode(out);
            match write(out) {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    out.truncate(start);
                    ReplyHeader { xid, zxid, error: error.code() }.encode(out);
                }
                Err(reason) => written = Err(reason),
            }
        });
        match &written {
            Ok(()) => self.note_sent(self.buffer.len() - end),
            Err(_) => self.buffer.truncate(end),
        }
        written
    }

    /// Appends a frame in any phase of the connection.
    pub fn put_frame(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let start = self.buffer.len();
        put_frame(&mut self.buffer, write);
        self.note_sent(self.buffer.len() - start);
    }

    fn note_sent(&mut self, frame_length: usize) {
        self.stats.sent += 1;
        self.uncounted.add(frame_length);
    }

    /// Appends a complete event frame. Closes the connection if too many events are unsent.
    pub fn put_event(&mut self, frame: &[u8]) {
        if !self.takes_output() {
            return;
        }
        self.buffer.extend_from_slice(frame);
        self.note_sent(frame.len());
        self.event_bytes += frame.len();
        let has_memory = self.event_bytes <= OUTBOX_SOFT_LIMIT || self.reserve_buffer(0).is_ok();
        if !has_memory || self.event_bytes > OUTBOX_HARD_LIMIT {
            self.overflow();
        }
    }

    /// Returns how long a value may be that pending writes of this connection store.
    pub fn largest_write(&self) -> usize {
        self.largest_write
    }

    /// Reserves memory for replies that could not wait and are larger than estimated. Closes the
    /// connection if there is not enough.
    pub fn reserve_excess(&mut self) {
        let is_excess = self.buffer.len() > OUTBOX_SOFT_LIMIT + PENDING_REPLY_BYTES_LIMIT;
        if is_excess
            && (self.reserve_buffer(0).is_err() || self.buffer.len() > self.buffers.total_bytes())
        {
            self.overflow();
        }
    }

    fn overflow(&mut self) {
        self.overflowed = true;
        self.buffer = BytesMut::new();
        self.close();
    }

    /// Returns the memory used by unanswered requests and unsent replies.
    fn held_bytes(&self) -> usize {
        self.buffer.len() + self.sending_bytes + self.pending_bytes + self.listing_bytes
    }

    /// Reserves memory for a long listing. Returns false if there is not enough.
    pub fn reserve_listing(&mut self, bytes: usize) -> bool {
        self.listing_bytes = 0;
        let is_reserved = self.reserve_buffer(bytes).is_ok();
        self.listing_bytes = if is_reserved { bytes } else { 0 };
        is_reserved
    }

    /// Appends a complete frame with a long listing, without copying it if the outbox is empty.
    pub fn put_listing(&mut self, frame: BytesMut) {
        self.listing_bytes = 0;
        self.note_sent(frame.len());
        if self.buffer.is_empty() {
            self.buffer = frame;
        } else {
            self.buffer.extend_from_slice(&frame);
        }
    }

    /// Returns the number of bytes that can be added without calling
    /// [`reserve_buffer`](Self::reserve_buffer).
    pub fn room(&self) -> usize {
        let share = self.share.as_ref().map_or(0, |share| self.buffers.bytes_of(share));
        share.saturating_add(FREE_BUFFER_BYTES).saturating_sub(self.held_bytes())
    }

    /// Reserves `bytes` of the memory shared by all connections. If there is not enough, returns
    /// the number of units to wait for.
    pub fn reserve_buffer(&mut self, bytes: usize) -> Result<(), u32> {
        let buffers = &self.buffers;
        let owned = self.share.as_ref().map_or(0, BufferShare::units);
        let missing = |bytes: usize| {
            let wanted = self.held_bytes().saturating_add(bytes).saturating_sub(FREE_BUFFER_BYTES);
            buffers.units_for(wanted).saturating_sub(owned)
        };
        if missing(bytes) == 0 {
            return Ok(());
        }
        let taken = buffers.try_take(missing(bytes.max(SHARE_STEP)));
        match taken.or_else(|| buffers.try_take(missing(bytes))) {
            Some(share) => {
                self.add_share(share);
                Ok(())
            }
            None => Err(missing(bytes)),
        }
    }

    /// Waits for buffer memory.
    pub fn await_memory(
        &self,
        units: u32,
    ) -> impl Future<Output = Option<BufferShare>> + Send + 'static {
        self.buffers.take(units)
    }

    /// Adds buffer memory obtained by [`await_memory`](Self::await_memory).
    pub fn add_share(&mut self, more: BufferShare) {
        match &mut self.share {
            Some(share) => share.merge(more),
            None => self.share = Some(more),
        }
    }

    pub fn return_unused_memory(&mut self) {
        if self.share.is_some() {
            let needed = self.held_bytes().saturating_sub(FREE_BUFFER_BYTES);
            self.buffers.shrink(&mut self.share, needed);
        }
    }

    /// Discards all data after the client has disconnected.
    pub fn discard(&mut self) {
        self.close();
        self.phase = Phase::Closed;
        self.socket = None;
        self.buffer = BytesMut::new();
        self.share = None;
    }

    /// Updates the counters for an answered request.
    pub fn note_answered(&mut self, xid: i32, op_code: i32, zxid: Zxid, latency_ms: u64, now: u64) {
        let stats = &mut self.stats;
        stats.last_op_code = Some(op_code);
        stats.last_xid = xid;
        stats.last_zxid = zxid;
        stats.last_reply_ms = now;
        stats.last_latency_ms = latency_ms;
        stats.latency.add(latency_ms, 1);
    }

    pub fn push_pending(&mut self, pending: UnansweredRequest) {
        if self.pending.is_empty() {
            self.largest_write = 0;
        }
        match &pending {
            UnansweredRequest::Core { op_code, body_length, .. } => {
                self.pending_bytes += body_length;
                self.pending_multi_bytes += multi_bytes(*op_code, *body_length);
                self.largest_write = self.largest_write.max(*body_length);
            }
            UnansweredRequest::Local { request, reply_length } => {
                self.pending_bytes += request.body.len();
                self.pending_reply_bytes += reply_length;
            }
        }
        self.pending.push_back(pending);
    }

    /// Takes the next request and the estimated length of its reply, if it can be answered from the
    /// tree.
    pub fn pop_local(&mut self) -> Option<(RawRequest, usize)> {
        if !self.front_is_local() {
            return None;
        }
        match self.pending.pop_front() {
            Some(UnansweredRequest::Local { request, reply_length }) => {
                self.pending_bytes -= request.body.len();
                self.pending_reply_bytes -= reply_length;
                Some((request, reply_length))
            }
            _ => None,
        }
    }

    /// Puts a request from [`pop_local`](Self::pop_local) back.
    pub fn put_back_local(&mut self, request: RawRequest, reply_length: usize) {
        self.pending_bytes += request.body.len();
        self.pending_reply_bytes += reply_length;
        self.pending.push_front(UnansweredRequest::Local { request, reply_length });
    }

    /// Removes the next request, which the core has answered.
    pub fn pop_core(&mut self) {
        if let Some(UnansweredRequest::Core { op_code, body_length, .. }) = self.pending.front() {
            self.pending_bytes -= body_length;
            self.pending_multi_bytes -= multi_bytes(*op_code, *body_length);
            self.pending.pop_front();
        }
    }

    /// Returns the next request and the estimated length of its reply, if it can be answered from
    /// the tree.
    pub fn front_local(&self) -> Option<(&RawRequest, usize)> {
        match self.pending.front() {
            Some(UnansweredRequest::Local { request, reply_length }) => {
                Some((request, *reply_length))
            }
            _ => None,
        }
    }

    /// Replaces the estimated length of the next request's reply.
    pub fn set_reply_length(&mut self, length: usize) {
        if let Some(UnansweredRequest::Local { reply_length, .. }) = self.pending.front_mut() {
            let former = std::mem::replace(reply_length, length);
            self.pending_reply_bytes = self.pending_reply_bytes - former + length;
        }
        self.listing_bytes = 0;
    }

    /// Returns whether the next request can be answered from the tree.
    pub fn front_is_local(&self) -> bool {
        matches!(self.pending.front(), Some(UnansweredRequest::Local { .. }))
    }

    /// Returns whether only the connection's task may answer the next request, because it takes
    /// long or has a large reply.
    pub fn front_is_large(&self) -> bool {
        matches!(
            self.pending.front(),
            Some(UnansweredRequest::Local { reply_length, .. }) if *reply_length > FREE_BUFFER_BYTES
        )
    }

    /// Returns whether there is space for further replies.
    pub fn has_room(&self) -> bool {
        self.buffer.len() < OUTBOX_SOFT_LIMIT
    }

    /// Returns whether further requests may be read.
    pub fn takes_requests(&self) -> bool {
        self.phase == Phase::Established
            && !self.is_held()
            && !self.is_finishing
            && self.has_room()
            && self.pending.len() < PENDING_COUNT_LIMIT
            && self.pending_bytes < PENDING_BYTES_LIMIT
            && self.pending_multi_bytes < PENDING_MULTI_BYTES_LIMIT
            && self.pending_reply_bytes < PENDING_REPLY_BYTES_LIMIT
    }

    /// Returns whether new output will be sent.
    pub fn takes_output(&self) -> bool {
        matches!(self.phase, Phase::Connecting | Phase::Established)
    }

    /// Takes no requests and sends no new output until [`release`](Self::release). Any byte would
    /// let the client believe that its session is safe.
    pub(crate) fn hold(&mut self) {
        self.held_after.get_or_insert(self.buffer.len());
    }

    /// Ends [`hold`](Self::hold). The connection's task must be woken.
    pub(crate) fn release(&mut self) {
        self.held_after = None;
    }

    /// Returns whether the connection waits for a leader.
    pub fn is_held(&self) -> bool {
        self.held_after.is_some()
    }

    /// Returns whether the client has closed its socket, even after requests that are not read yet.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.socket.as_ref().is_some_and(|socket| {
            let closed = PollFd::new(socket.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP));
            poll(&mut [closed], PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
        })
    }

    /// Returns whether [`Connection::finish`] was called.
    pub(crate) fn is_finishing(&self) -> bool {
        self.is_finishing
    }

    /// Completes [`Connection::finish`] if no reply is missing or held back.
    pub(crate) fn close_if_finished(&mut self) {
        let holds_output = self.held_after.is_some_and(|length| length < self.buffer.len());
        if self.is_finishing && self.pending.is_empty() && !holds_output {
            self.close();
        }
    }

    /// Closes the connection after sending the current output, except what is held back.
    pub fn close(&mut self) {
        if let Some(length) = self.held_after.take() {
            self.buffer.truncate(length);
        }
        if self.phase != Phase::Closed {
            self.phase = Phase::Closing;
            // Wakes the task again, because it may be waiting for a full socket.
            self.wake_queued = false;
            self.pending.clear();
            self.pending_bytes = 0;
            self.pending_multi_bytes = 0;
            self.pending_reply_bytes = 0;
        }
    }

    /// Returns true if the connection's task must be woken, which is only once until it checks the
    /// outbox.
    pub fn queue_wake(&mut self) -> bool {
        !std::mem::replace(&mut self.wake_queued, true)
    }

    /// Writes the buffer to the socket. Returns `None` if the connection's task must be woken: it
    /// has other work, or the socket does not accept everything.
    fn send_if_idle(&mut self) -> Option<SentPackets> {
        let is_idle = self.is_idle && self.sending_bytes == 0 && !self.front_is_local();
        if !is_idle || self.uses_tls || self.is_held() || self.phase != Phase::Established {
            return None;
        }
        // The task will see an error too.
        let count = self.socket.as_ref()?.try_write(&self.buffer).ok()?;
        self.buffer.advance(count);
        self.buffer.is_empty().then(|| self.take_output(&mut BytesMut::new()))
    }

    /// Swaps the output with `sent`, which must be empty. Returns the packets to add to the
    /// replica's counters.
    pub fn take_output(&mut self, sent: &mut BytesMut) -> SentPackets {
        self.wake_queued = false;
        match &mut self.held_after {
            Some(length) => *sent = self.buffer.split_to(std::mem::take(length)),
            None => {
                std::mem::swap(&mut self.buffer, sent);
                self.event_bytes = 0;
            }
        }
        self.sending_bytes = sent.len();
        self.return_unused_memory();
        std::mem::take(&mut self.uncounted)
    }
}

fn multi_bytes(op_code: i32, body_length: usize) -> usize {
    if op_code == OpCode::Multi as i32 { body_length } else { 0 }
}

#[cfg(test)]
mod tests;

//! The task that owns a client's socket: reads available data, lets the [`ClientConnection`]
//! process it, and writes the output.

mod handshake;
mod records;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tracing::{debug, info};
use znodefs_client::tls::Transport;
use znodefs_wire::SessionId;

use super::client_connection::{self, ClientConnection, CloseReason, WaitReason};
use crate::config::client_tls::PortSecurity;
use crate::monitoring::four_letter_word::{self, StreamedAnswer};
use crate::shared::SharedState;
use crate::shared::connection::Connection;
use crate::shared::limits::BufferShare;
use crate::shared::metrics::Limit;
use handshake::Handshake;
use records::RecordWriter;

/// Limits of the adaptive size of socket reads.
const READ_LENGTH_MIN: usize = 2 << 10;
const READ_LENGTH_MAX: usize = 128 << 10;
/// How long a connection that is being closed waits until the client has received its last data.
const LINGER: Duration = Duration::from_secs(2);

/// How long a replica that shuts down waits for a client to close its end of the connection.
const LINGER_AT_STOP: Duration = Duration::from_millis(50);
/// The period in which a client must read some of its data, or its connection is closed.
const READ_PERIOD: Duration = Duration::from_secs(10);
/// The amount that the client must read in this period if more is unsent and buffer memory is scarce.
const READ_BYTES_MIN: u64 = 1 << 20;
/// How often the session of a client is renewed while it waits for buffer memory or for the disks,
/// and its pings are not read.
const ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A pending request for buffer memory.
type AwaitedMemory = Pin<Box<dyn Future<Output = Option<BufferShare>> + Send>>;

pub(super) struct ConnectionTask {
    pub(super) client: ClientConnection,
    pub(super) stream: Transport,
    pub(super) security: PortSecurity,
    writer: RecordWriter,
    read_length: usize,
    memory: Option<AwaitedMemory>,
    /// The time since which the socket is full, and the number of bytes sent until then.
    full_since: Option<(Instant, u64)>,
}

/// Serves a client until one side closes the connection.
pub(super) async fn serve(
    shared: Arc<SharedState>,
    connection: Arc<Connection>,
    stream: TcpStream,
    security: PortSecurity,
) {
    let sending = shared.connection_tasks.token();
    let registered = Registered { shared: shared.clone(), connection: connection.clone() };
    let client = ClientConnection::new(shared, connection);
    let mut task = ConnectionTask {
        client,
        stream: Transport::new(stream),
        security,
        writer: RecordWriter::default(),
        read_length: READ_LENGTH_MIN,
        memory: None,
        full_since: None,
    };

    let ending = task.run().await;

    let connection = &task.client.connection;
    if matches!(ending, Err(CloseReason::SlowClient(_))) {
        connection.limits().reached(Limit::Readers);
    }
    connection.outbox().discard();
    // Let other tasks run, even on a single-threaded runtime.
    while client_connection::remove_watches(&registered.shared, connection) {
        tokio::task::yield_now().await;
    }
    drop(registered);
    log_ending(&task.client, &ending);

    if matches!(ending, Ok(()) | Err(CloseReason::ByReplica | CloseReason::Tls(_))) {
        // Otherwise its buffer would be a part of each connection's task.
        let mut lingering = Box::pin(linger(task.stream));
        let stops = connection.outbox().is_finishing();
        if !stops || tokio::time::timeout(LINGER_AT_STOP, &mut lingering).await.is_err() {
            drop(sending);
            lingering.await;
        }
    }
}

fn log_ending(client: &ClientConnection, ending: &Result<(), CloseReason>) {
    let (shared, peer) = (&client.shared, client.connection.peer);
    match ending {
        Ok(()) | Err(CloseReason::ByReplica | CloseReason::Replaced) => {
            debug!(client = %peer, "disconnected")
        }
        Err(CloseReason::ByClient) => {
            if client.connection.outbox().session_id != SessionId(0) {
                shared.metrics.connections_dropped.add(1);
            }
            debug!(client = %peer, "disconnected");
        }
        Err(CloseReason::Socket(error)) => debug!(client = %peer, %error, "disconnected"),
        Err(ending @ CloseReason::NoConnectRequest(_)) => {
            info!(client = %peer, reason = %ending, "closed connection");
        }
        // Without the port, so that repeated warnings about the same program are suppressed.
        Err(ending) => {
            shared.warn_limited(&format!("closed connection from {}: {ending}", peer.ip()))
        }
    }
}

/// Waits until the client has received the last data. Closing a socket with unread input would
/// reset the connection and discard them.
async fn linger(mut stream: Transport) {
    let drain = async {
        stream.finish().await?;
        let (socket, mut scrap) = (stream.tcp(), [0; 4096]);
        loop {
            socket.readable().await?;
            match socket.try_read(&mut scrap) {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
    };
    // The socket is closed even if the client does not disconnect in time.
    let _ = tokio::time::timeout(LINGER, drain).await;
}

impl ConnectionTask {
    async fn run(&mut self) -> Result<(), CloseReason> {
        let limit = self.client.shared.config.handshake_timeout;
        let connection = Arc::clone(&self.client.connection);
        let handshake = tokio::select! {
            biased;
            handshake = tokio::time::timeout(limit, handshake::receive(self)) => handshake,
            () = connection.woken() => return Err(CloseReason::Replaced),
        };
        let Ok(handshake) = handshake else {
            self.client.shared.metrics.sessionless_expired.add(1);
            return Err(CloseReason::NoConnectRequest(limit));
        };
        match handshake? {
            Handshake::Word(query) => {
                return Ok(self.answer_word(query).await?);
            }
            Handshake::Connecting => connection.outbox().socket = Some(self.stream.shared_tcp()),
        }
        loop {
            self.client.work(|bytes| self.writer.try_write(&mut self.stream, bytes))?;
            if !self.client.keep_alive() {
                self.wait().await?;
            }
        }
    }

    /// Answers a four-letter word. Fails if the client does not read the answer.
    async fn answer_word(&mut self, word: four_letter_word::Query) -> io::Result<()> {
        let (answer, mut parts) = StreamedAnswer::begin();
        let (shared, connection) = (&self.client.shared, &self.client.connection);
        let stream = &mut self.stream;
        let write = async move {
            while let Some(part) = parts.recv().await {
                let written = tokio::time::timeout(LINGER, stream.write_all(part.as_bytes()));
                written.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
            }
            Ok(())
        };
        tokio::join!(four_letter_word::answer(word, shared, connection, answer), write).1
    }

    /// Waits for the socket, the core or memory.
    async fn wait(&mut self) -> Result<(), CloseReason> {
        if let Some(pause) = self.client.held_for() {
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.client.connection.woken() => {}
            }
            return Ok(());
        }
        let (reads, writes) = match self.client.waits_for()? {
            WaitReason::ToFinish => return self.finish_output().await,
            WaitReason::Turn => {
                // Pings are not read in this state.
                self.client.connection.last_heard.set(self.client.shared.clock.monotonic_ms());
                tokio::task::yield_now().await;
                return Ok(());
            }
            WaitReason::For { input, output } => (input, output),
        };
        self.check_progress(writes)?;
        if self.client.needs_memory() || writes {
            return self.wait_with_limits(reads, writes).await;
        }
        if !reads {
            return self.wait_without_reading().await;
        }
        tokio::select! {
            ready = self.stream.readable() => {
                ready?;
                self.read_input()?;
            }
            () = self.client.connection.woken() => {}
        }
        Ok(())
    }

    /// Like [`wait`](Self::wait), for a client that waits for a leader or has too many pending
    /// requests.
    async fn wait_without_reading(&mut self) -> Result<(), CloseReason> {
        let connection = &self.client.connection;
        if !connection.outbox().is_held() {
            connection.last_heard.set(self.client.shared.clock.monotonic_ms());
        }
        let is_late = tokio::time::timeout(ALIVE_INTERVAL, connection.woken()).await.is_err();
        if is_late && connection.outbox().is_abandoned() {
            Err(CloseReason::ByClient)
        } else {
            Ok(())
        }
    }

    /// Like [`wait`](Self::wait), for a client that reads slowly or whose next reply needs memory.
    async fn wait_with_limits(&mut self, reads: bool, writes: bool) -> Result<(), CloseReason> {
        if self.client.needs_memory() {
            let Some(units) = self.client.missing_memory() else { return Ok(()) };
            if self.memory.is_none() {
                let awaited = self.client.connection.outbox().await_memory(units);
                self.memory = Some(Box::pin(awaited));
            }
            self.client.connection.last_heard.set(self.client.shared.clock.monotonic_ms());
        } else {
            self.memory = None;
        }
        let memory = async {
            match &mut self.memory {
                Some(memory) => memory.as_mut().await,
                None => std::future::pending().await,
            }
        };
        let interest =
            if reads { Interest::READABLE | Interest::WRITABLE } else { Interest::WRITABLE };
        let ready = async {
            if writes { self.stream.ready(interest).await } else { std::future::pending().await }
        };
        tokio::select! {
            share = memory => {
                self.memory = None;
                if let Some(share) = share {
                    self.client.add_memory(share);
                }
            }
            ready = ready => {
                if ready?.is_readable() && reads {
                    self.read_input()?;
                } else if !reads && !self.client.connection.outbox().is_held() {
                    // The client takes its replies, and its pings are not read meanwhile.
                    self.client.connection.last_heard.set(self.client.shared.clock.monotonic_ms());
                }
            }
            () = self.client.connection.woken() => {}
            () = tokio::time::sleep(ALIVE_INTERVAL) => {}
        }
        Ok(())
    }

    /// Fails if the client does not read its replies and events.
    fn check_progress(&mut self, is_full: bool) -> Result<(), CloseReason> {
        let sent = self.client.sent_bytes();
        match self.full_since.filter(|_| is_full) {
            None => self.full_since = is_full.then(|| (Instant::now(), sent)),
            Some((since, before)) if since.elapsed() >= READ_PERIOD => {
                let holds_memory = self.client.unsent_bytes() > READ_BYTES_MIN
                    && self.client.shared.limits.buffers.is_scarce();
                let min = if holds_memory { READ_BYTES_MIN } else { 1 };
                if sent - before < min {
                    return Err(CloseReason::SlowClient("unread replies"));
                }
                self.full_since = Some((Instant::now(), sent));
            }
            Some(_) => {}
        }
        Ok(())
    }

    fn read_input(&mut self) -> Result<(), CloseReason> {
        let input = self.client.input();
        input.reserve(self.read_length);
        match self.stream.try_read_buf(input) {
            Ok(0) => Err(CloseReason::ByClient),
            // With TLS, a read ends with the last whole record.
            Ok(count) if count * 2 >= self.read_length => {
                self.read_length = (self.read_length * 2).min(READ_LENGTH_MAX);
                Ok(())
            }
            Ok(count) => {
                if count * 8 < self.read_length {
                    self.read_length = (self.read_length / 2).max(READ_LENGTH_MIN);
                }
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends the remaining output before closing the connection.
    async fn finish_output(&mut self) -> Result<(), CloseReason> {
        let ConnectionTask { client, stream, writer, .. } = self;
        let deadline = async {
            loop {
                if client.write_output(&mut |bytes| writer.try_write(stream, bytes))? {
                    return Err(CloseReason::ByReplica);
                }
                stream.writable().await?;
            }
        };
        match tokio::time::timeout(LINGER, deadline).await {
            Ok(ended) => ended,
            Err(_) => Err(CloseReason::ByReplica),
        }
    }
}

/// Removes all traces of a connection when dropped, even by a panic.
struct Registered {
    shared: Arc<SharedState>,
    connection: Arc<Connection>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        client_connection::forget(&self.shared, &self.connection);
    }
}

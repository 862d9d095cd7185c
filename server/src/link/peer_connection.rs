//! Runs a connection after the handshake: writes frames from a bounded queue, and passes received
//! frames to a callback.

mod shared_stream;

use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Notify;
use tokio::time::Instant;
use znodefs_client::tls::Transport;

use super::backlog::Backlog;
use super::frame::{HEADER_LENGTH, Header};
use shared_stream::SharedStream;

/// Size of the read buffer in bytes.
const READ_BUFFER_LENGTH: usize = 64 << 10;

/// Number of bytes to write before other tasks of the thread run.
const WRITE_LENGTH_MAX: usize = 256 << 10;

/// The shortest time between two reports of [`Received::Part`].
const PART_INTERVAL: Duration = Duration::from_millis(10);

/// How long reading may go on after a write has failed. A peer that has closed the connection may
/// have sent something before, such as the name of its successor.
const LAST_READ_LIMIT: Duration = Duration::from_millis(100);

/// What has arrived on a connection.
pub(super) enum Received {
    /// The payload of a frame.
    Frame(Vec<u8>),
    /// More bytes of a frame that takes a while.
    Part,
}

/// Unsent frames of a connection.
pub(super) struct SendQueue {
    unsent: Mutex<Unsent>,
    wake: Notify,
    /// Wakes a stream that waits for space.
    space: Notify,
}

#[derive(Default)]
struct Unsent {
    backlog: Backlog,
    /// The connection while it runs, for direct writes.
    socket: Option<SharedStream>,
    /// The bytes that the connection's task has taken and not written yet; `None` while it waits.
    writing: Option<usize>,
}

impl SendQueue {
    pub(super) fn new() -> SendQueue {
        SendQueue { unsent: Mutex::default(), wake: Notify::new(), space: Notify::new() }
    }

    /// Queues a frame for the next [`send`](SendQueue::send). Closes the connection if more than
    /// `limit` bytes are unsent.
    pub(super) fn push(&self, payload: &[u8], limit: usize) -> bool {
        let is_queued = self.unsent.lock().backlog.push(payload, limit);
        if !is_queued {
            self.wake_all();
        }
        is_queued
    }

    /// Sends the queued frames, from the calling thread if possible, which saves waking the
    /// connection's task.
    pub(super) fn send(&self) {
        let mut unsent = self.unsent.lock();
        // A task that is writing will look for more frames.
        if unsent.backlog.writable().is_empty() || unsent.writing.is_some() {
            return;
        }
        let notify = if unsent.write_now() { &self.space } else { &self.wake };
        drop(unsent);
        notify.notify_one();
    }

    /// Closes the connection and drops unsent frames.
    pub(super) fn close(&self, reason: &str) {
        let mut unsent = self.unsent.lock();
        unsent.backlog.close(reason);
        unsent.socket = None;
        drop(unsent);
        self.wake_all();
    }

    /// See [`Backlog::finish`].
    pub(super) fn finish(&self) {
        self.unsent.lock().backlog.finish();
        self.wake_all();
    }

    fn wake_all(&self) {
        self.wake.notify_one();
        self.space.notify_one();
    }

    /// Returns the number of bytes that the socket has not taken yet.
    pub(super) fn unsent_bytes(&self) -> usize {
        let unsent = self.unsent.lock();
        unsent.backlog.unsent_bytes() + unsent.writing.unwrap_or(0)
    }

    /// See [`Backlog::start_stream`].
    pub(super) fn start_stream(&self) {
        self.unsent.lock().backlog.start_stream();
    }

    /// Queues a frame of the stream once there is room; returns `false` if the connection has ended.
    pub(super) async fn stream(&self, payload: &[u8]) -> bool {
        self.wait_until(Backlog::has_room_for_stream).await;
        let is_queued = self.unsent.lock().backlog.push_stream(payload);
        self.wake.notify_one();
        is_queued
    }

    /// Waits until at most `limit` bytes are queued or the connection has ended.
    pub(super) async fn wait_for_space(&self, limit: usize) {
        self.wait_until(|backlog| backlog.unsent_bytes() <= limit).await;
    }

    async fn wait_until(&self, has_space: impl Fn(&Backlog) -> bool) {
        let is_over = |backlog: &Backlog| backlog.has_ended() || has_space(backlog);
        while !is_over(&self.unsent.lock().backlog) {
            self.space.notified().await;
        }
    }

    /// Ends the stream and releases the frames that wait for it.
    pub(super) fn end_stream(&self) {
        self.unsent.lock().backlog.end_stream();
        self.wake.notify_one();
    }

    /// Waits for unsent frames and takes all of them. The error is the reason for which the
    /// connection was closed.
    async fn take(&self, spare: &mut Vec<u8>) -> Result<(), String> {
        loop {
            {
                let unsent = &mut *self.unsent.lock();
                unsent.writing = None;
                if let Some(reason) = unsent.backlog.close_reason() {
                    return Err(reason.to_string());
                }
                if !unsent.backlog.writable().is_empty() {
                    std::mem::swap(unsent.backlog.writable(), spare);
                    unsent.writing = Some(spare.len());
                    self.space.notify_one();
                    return Ok(());
                }
                if unsent.backlog.has_ended() {
                    return Err("closed by this replica".to_string());
                }
            }
            self.wake.notified().await;
        }
    }

    /// Waits until the connection must end even during a write to a slow or stuck peer
    /// (ZOOKEEPER-2201), and returns the reason.
    async fn interrupted(&self) -> String {
        while !self.unsent.lock().backlog.has_ended() {
            self.wake.notified().await;
        }
        let closed = async {
            loop {
                if let Some(reason) = self.unsent.lock().backlog.close_reason() {
                    return reason.to_string();
                }
                self.wake.notified().await;
            }
        };
        let reason = tokio::time::timeout(Backlog::FINISH_LIMIT, closed).await;
        reason.unwrap_or_else(|_| "closed by this replica with unsent messages".to_string())
    }
}

impl Unsent {
    /// Writes the unsent frames. Returns false if the connection's task has to send the rest.
    fn write_now(&mut self) -> bool {
        let bytes = self.backlog.writable();
        // The task sends a long queue in parts, without moving the rest.
        let is_short = bytes.len() <= WRITE_LENGTH_MAX;
        let Some(socket) = self.socket.as_ref().filter(|_| is_short) else { return false };
        let count = socket.write_available(bytes);
        bytes.drain(..count);
        bytes.is_empty()
    }
}

/// Runs the connection until it ends; returns the reason. Passes what it receives to `take`.
pub(super) async fn run(
    stream: Transport,
    queue: &SendQueue,
    frame_length_max: usize,
    take: impl Fn(Received) + Sync,
) -> String {
    let stream = match stream.into_current_runtime() {
        Ok(stream) => SharedStream::new(stream),
        Err(error) => return format!("cannot use the socket: {error}"),
    };
    queue.unsent.lock().socket = Some(stream.clone());
    run_halves(stream.clone(), stream, queue, frame_length_max, take).await
}

async fn run_halves(
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin,
    queue: &SendQueue,
    frame_length_max: usize,
    take: impl Fn(Received) + Sync,
) -> String {
    let reason = tokio::select! {
        reason = write_frames(writer, queue) => reason,
        reason = read_frames(reader, frame_length_max, take) => reason,
    };
    queue.close(&reason);
    reason
}

async fn write_frames(mut writer: impl AsyncWrite + Unpin, queue: &SendQueue) -> String {
    let mut bytes = Vec::new();
    loop {
        bytes.clear();
        if let Err(reason) = queue.take(&mut bytes).await {
            return reason;
        }
        let write = async {
            for part in bytes.chunks(WRITE_LENGTH_MAX) {
                writer.write_all(part).await?;
                if part.len() == WRITE_LENGTH_MAX {
                    if let Some(left) = &mut queue.unsent.lock().writing {
                        *left -= part.len();
                    }
                    tokio::task::yield_now().await;
                }
            }
            Ok::<(), std::io::Error>(())
        };
        let written = tokio::select! {
            written = write => written,
            reason = queue.interrupted() => return reason,
        };
        if let Err(error) = written {
            tokio::time::sleep(LAST_READ_LIMIT).await;
            return format!("cannot write: {error}");
        }
    }
}

async fn read_frames(
    reader: impl AsyncRead + Unpin,
    frame_length_max: usize,
    take: impl Fn(Received) + Sync,
) -> String {
    let mut reader = BufReader::with_capacity(READ_BUFFER_LENGTH, reader);
    loop {
        match read_frame(&mut reader, frame_length_max, &take).await {
            Ok(payload) => take(Received::Frame(payload)),
            Err(reason) => return reason,
        }
    }
}

async fn read_frame(
    reader: &mut (impl AsyncRead + Unpin),
    frame_length_max: usize,
    take: &(impl Fn(Received) + Sync),
) -> Result<Vec<u8>, String> {
    let broken = |error: std::io::Error| format!("cannot read: {error}");
    let mut header = [0; HEADER_LENGTH];
    reader.read_exact(&mut header).await.map_err(broken)?;
    let header = Header::decode(&header, frame_length_max).map_err(|error| error.to_string())?;
    let mut payload = Vec::with_capacity(header.length);
    let (mut reader, mut reported) = (reader.take(header.length as u64), None);
    while payload.len() < header.length {
        if !payload.is_empty() && reported.is_none_or(|at: Instant| at.elapsed() >= PART_INTERVAL) {
            reported = Some(Instant::now());
            take(Received::Part);
        }
        if reader.read_buf(&mut payload).await.map_err(broken)? == 0 {
            return Err(broken(std::io::ErrorKind::UnexpectedEof.into()));
        }
    }
    header.check(&payload).map_err(|error| error.to_string())?;
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::frame;

    #[tokio::test]
    async fn a_frame_that_arrives_in_parts_is_reported_before_it_is_complete() {
        let mut bytes = Vec::new();
        frame::put_frame(&mut bytes, b"whole");
        frame::put_frame(&mut bytes, b"in parts");
        let (first, second) = bytes.split_at(bytes.len() - 3);
        let received = Mutex::new(Vec::new());
        let take = |one| match one {
            Received::Frame(payload) => received.lock().push(String::from_utf8(payload).unwrap()),
            Received::Part => received.lock().push("part".into()),
        };
        read_frames(first.chain(second), 100, take).await;
        assert_eq!(*received.lock(), ["whole", "part", "in parts"]);
    }

    #[tokio::test]
    async fn a_finished_connection_does_not_wait_for_a_peer_that_reads_slowly() {
        let (stream, _peer) = tokio::io::duplex(100);
        let (reader, writer) = tokio::io::split(stream);
        let queue = SendQueue::new();
        queue.push(&[0; 1000], 1000);
        queue.finish();
        let reason = run_halves(reader, writer, &queue, 100, |_| {}).await;
        assert!(reason.contains("unsent messages"), "{reason}");
    }

    #[tokio::test]
    async fn the_last_frame_of_a_peer_is_read_after_a_failed_write() {
        let mut last = Vec::new();
        frame::put_frame(&mut last, b"handover");
        let (reader, mut peer) = tokio::io::duplex(100);
        let (broken, _) = tokio::io::duplex(100);
        let (queue, received) = (SendQueue::new(), Mutex::new(Vec::new()));
        queue.push(b"ack", 100);
        let running = run_halves(reader, broken, &queue, 100, |one| received.lock().push(one));
        tokio::join!(biased; running, async move { peer.write_all(&last).await.unwrap() });
        assert!(matches!(&received.lock()[..], [Received::Frame(one)] if one == b"handover"));
    }
}

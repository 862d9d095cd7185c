//! Runs a connection after the handshake: writes frames from a bounded queue, and passes received
//! frames to a callback.

mod shared_stream;

use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Notify;
use tokio::time::Instant;
use znodefs::tls::Transport;

use super::frame::{self, HEADER_LENGTH, Header};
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
    bytes: Vec<u8>,
    /// The connection while it runs, for direct writes.
    socket: Option<SharedStream>,
    /// Whether the connection's task is writing.
    writing: bool,
    /// Frames to send after the current stream; `None` without a stream.
    after_stream: Option<Vec<u8>>,
    /// Whether to reject new frames and to close the connection once the rest is written.
    finishing: bool,
    closed: Option<String>,
}

impl SendQueue {
    pub(super) fn new() -> SendQueue {
        SendQueue { unsent: Mutex::default(), wake: Notify::new(), space: Notify::new() }
    }

    /// Queues a frame for the next [`send`](SendQueue::send). Closes the connection if more than
    /// `limit` bytes are unsent.
    pub(super) fn push(&self, payload: &[u8], limit: usize) -> bool {
        let mut unsent = self.unsent.lock();
        if unsent.closed.is_some() || unsent.finishing {
            return false;
        }
        let queue = match &mut unsent.after_stream {
            Some(held) => held,
            None => &mut unsent.bytes,
        };
        // A single frame may exceed the limit.
        if !queue.is_empty() && queue.len() + payload.len() > limit {
            let count = queue.len();
            drop(unsent);
            self.close(&format!("disconnected slow peer: {count} bytes unsent"));
            return false;
        }
        frame::put_frame(queue, payload);
        true
    }

    /// Sends the queued frames, from the calling thread if possible, which saves waking the
    /// connection's task.
    pub(super) fn send(&self) {
        let mut unsent = self.unsent.lock();
        // A task that is writing will look for more frames.
        if unsent.bytes.is_empty() || unsent.writing {
            return;
        }
        let notify = if unsent.write_now() { &self.space } else { &self.wake };
        drop(unsent);
        notify.notify_one();
    }

    /// Closes the connection and drops unsent frames.
    pub(super) fn close(&self, reason: &str) {
        let mut unsent = self.unsent.lock();
        unsent.closed.get_or_insert_with(|| reason.to_string());
        unsent.bytes = Vec::new();
        unsent.socket = None;
        unsent.after_stream = None;
        drop(unsent);
        self.wake.notify_one();
        self.space.notify_one();
    }

    /// Closes the connection after writing all unsent frames.
    pub(super) fn finish(&self) {
        self.unsent.lock().finishing = true;
        self.wake.notify_one();
    }

    /// Starts a stream: until [`end_stream`](SendQueue::end_stream), only frames of
    /// [`stream`](SendQueue::stream) are sent, and others wait.
    pub(super) fn start_stream(&self) {
        self.unsent.lock().after_stream.get_or_insert_with(Vec::new);
    }

    /// Queues a frame of the stream once at most `limit` bytes are unsent; returns `false` if the
    /// connection is closed.
    pub(super) async fn stream(&self, payload: &[u8], limit: usize) -> bool {
        loop {
            {
                let mut unsent = self.unsent.lock();
                if unsent.closed.is_some() {
                    return false;
                }
                if unsent.bytes.is_empty() || unsent.bytes.len() + payload.len() <= limit {
                    frame::put_frame(&mut unsent.bytes, payload);
                    break;
                }
            }
            self.space.notified().await;
        }
        self.wake.notify_one();
        true
    }

    /// Waits until at most `limit` bytes are unsent or the connection is closed.
    pub(super) async fn wait_for_space(&self, limit: usize) {
        loop {
            {
                let unsent = self.unsent.lock();
                let held = unsent.after_stream.as_ref().map_or(0, Vec::len);
                if unsent.closed.is_some() || unsent.bytes.len() + held <= limit {
                    return;
                }
            }
            self.space.notified().await;
        }
    }

    /// Ends the stream and releases the frames that wait for it.
    pub(super) fn end_stream(&self) {
        let mut unsent = self.unsent.lock();
        if let Some(mut held) = unsent.after_stream.take() {
            unsent.bytes.append(&mut held);
        }
        drop(unsent);
        self.wake.notify_one();
    }

    /// Waits for unsent frames and takes all of them. The error is the reason for which the
    /// connection was closed.
    async fn take(&self, spare: &mut Vec<u8>) -> Result<(), String> {
        loop {
            {
                let mut unsent = self.unsent.lock();
                unsent.writing = false;
                if let Some(reason) = &unsent.closed {
                    return Err(reason.clone());
                }
                if !unsent.bytes.is_empty() {
                    unsent.writing = true;
                    std::mem::swap(&mut unsent.bytes, spare);
                    self.space.notify_one();
                    return Ok(());
                }
                if unsent.finishing {
                    return Err("closed by this replica".to_string());
                }
            }
            self.wake.notified().await;
        }
    }
}

impl Unsent {
    /// Writes the unsent frames. Returns false if the connection's task has to send the rest.
    fn write_now(&mut self) -> bool {
        // The task sends a long queue in parts, without moving the rest.
        let is_short = self.bytes.len() <= WRITE_LENGTH_MAX;
        let Some(socket) = self.socket.as_ref().filter(|_| is_short) else { return false };
        let count = socket.write_available(&self.bytes);
        self.bytes.drain(..count);
        self.bytes.is_empty()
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
                    tokio::task::yield_now().await;
                }
            }
            Ok::<(), std::io::Error>(())
        };
        let written = tokio::select! {
            written = write => written,
            reason = queue.closed() => return reason,
        };
        if let Err(error) = written {
            tokio::time::sleep(LAST_READ_LIMIT).await;
            return format!("cannot write: {error}");
        }
    }
}

impl SendQueue {
    /// Waits until the connection is closed, even during a write to a stuck peer (ZOOKEEPER-2201).
    async fn closed(&self) -> String {
        loop {
            if let Some(reason) = &self.unsent.lock().closed {
                return reason.clone();
            }
            self.wake.notified().await;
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

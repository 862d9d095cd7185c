//! The frames that wait to be written to a connection between replicas. No I/O: a task or the
//! simulator takes them.

use std::time::Duration;

use super::frame;

/// The unsent frames of a connection.
#[derive(Debug, Default)]
pub struct Backlog {
    bytes: Vec<u8>,
    /// Frames to send after the current stream; `None` without a stream.
    after_stream: Option<Vec<u8>>,
    /// Whether to reject new frames and to close the connection once the rest is written.
    is_finishing: bool,
    closed: Option<String>,
}

impl Backlog {
    /// How long a connection may take to [`finish`](Self::finish) before its backlog is dropped. Its
    /// peer takes the bytes that arrive for signs of life.
    pub const FINISH_LIMIT: Duration = Duration::from_millis(500);

    /// The number of unsent bytes up to which a stream adds frames.
    const STREAM_BYTES_MAX: usize = 1 << 20;

    /// Appends a frame. Closes the connection if more than `limit` bytes would be unsent. Returns
    /// whether the frame was taken.
    pub fn push(&mut self, payload: &[u8], limit: usize) -> bool {
        if self.has_ended() {
            return false;
        }
        let queue = self.after_stream.as_mut().unwrap_or(&mut self.bytes);
        // A single frame may exceed the limit.
        if !queue.is_empty() && queue.len() + payload.len() > limit {
            let count = queue.len();
            self.close(&format!("disconnected slow peer: {count} bytes unsent"));
            return false;
        }
        frame::put_frame(queue, payload);
        true
    }

    /// Starts a stream: until [`end_stream`](Self::end_stream), only frames of
    /// [`push_stream`](Self::push_stream) are sent, and others wait.
    pub fn start_stream(&mut self) {
        self.after_stream.get_or_insert_default();
    }

    /// Returns whether a stream may add a frame.
    pub fn has_room_for_stream(&self) -> bool {
        self.bytes.len() < Backlog::STREAM_BYTES_MAX
    }

    /// Appends a frame of the stream. Returns false if the connection has ended.
    pub fn push_stream(&mut self, payload: &[u8]) -> bool {
        if self.has_ended() {
            return false;
        }
        frame::put_frame(&mut self.bytes, payload);
        true
    }

    /// Ends the stream and releases the frames that wait for it.
    pub fn end_stream(&mut self) {
        if let Some(mut held) = self.after_stream.take() {
            self.bytes.append(&mut held);
        }
    }

    /// Takes no more frames. The connection ends once the rest is written, and at the latest after
    /// [`FINISH_LIMIT`](Self::FINISH_LIMIT).
    pub fn finish(&mut self) {
        self.is_finishing = true;
        // These frames depend on the rest of the stream.
        self.after_stream = None;
    }

    /// Closes the connection and drops all frames. The first reason counts.
    pub fn close(&mut self, reason: &str) {
        self.closed.get_or_insert_with(|| reason.to_string());
        self.bytes = Vec::new();
        self.after_stream = None;
    }

    /// Returns whether the connection takes no more frames.
    pub fn has_ended(&self) -> bool {
        self.is_finishing || self.closed.is_some()
    }

    /// Returns why the connection was closed.
    pub fn close_reason(&self) -> Option<&str> {
        self.closed.as_deref()
    }

    /// Returns the number of bytes, including those that wait for a stream.
    pub fn unsent_bytes(&self) -> usize {
        self.bytes.len() + self.after_stream.as_ref().map_or(0, Vec::len)
    }

    /// Returns the frames that may be written now. The caller removes what it has taken.
    pub fn writable(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

//! Carries the answer to a query from its thread to the client's connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Condvar, Mutex};
use znodefs_common::history::Record;

use crate::shared::connection::Connection;

/// The bytes in one reply, and those that may wait for the client.
const PART_LENGTH: usize = 128 << 10;

/// How long a query waits for a client that does not read, such as one behind `less`. The client
/// then asks again for the rest.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Pipe {
    stream: Mutex<Stream>,
    has_room: Condvar,
    connection: Arc<Connection>,
}

#[derive(Default)]
struct Stream {
    bytes: BytesMut,
    /// Whether the client gets a reply even if it is short or empty.
    is_flushed: bool,
    /// Whether one of the two sides has ended.
    is_closed: bool,
}

/// The client no longer reads.
pub(super) struct Abandoned;

impl Pipe {
    pub(super) fn new(connection: &Arc<Connection>) -> Arc<Pipe> {
        let connection = Arc::clone(connection);
        Arc::new(Pipe { stream: Mutex::default(), has_room: Condvar::new(), connection })
    }

    /// Waits for room, and adds a record.
    pub(super) fn send(&self, record: &Record) -> Result<(), Abandoned> {
        let mut stream = self.stream.lock();
        while stream.bytes.len() >= 2 * PART_LENGTH && !stream.is_closed {
            self.connection.wake();
            if self.has_room.wait_for(&mut stream, PATIENCE).timed_out() {
                *stream = Stream { is_closed: true, ..Stream::default() };
            }
        }
        if stream.is_closed {
            return Err(Abandoned);
        }
        record.put(&mut stream.bytes);
        Ok(())
    }

    /// Lets the client have what there is. Its pings wait until then.
    pub(super) fn flush(&self) -> Result<(), Abandoned> {
        let mut stream = self.stream.lock();
        stream.is_flushed = true;
        self.connection.wake();
        if stream.is_closed { Err(Abandoned) } else { Ok(()) }
    }

    pub(super) fn close(&self) {
        self.stream.lock().is_closed = true;
        self.has_room.notify_one();
        self.connection.wake();
    }
}

/// The connection's end of a pipe. Dropping it ends the query.
pub(crate) struct Answer(pub(super) Arc<Pipe>);

pub(crate) enum Part {
    Ready(Bytes),
    /// The connection will be woken.
    Pending,
    Ended,
}

impl Answer {
    pub(crate) fn next_part(&self) -> Part {
        let mut stream = self.0.stream.lock();
        let length = stream.bytes.len().min(PART_LENGTH);
        if stream.is_closed && length == 0 {
            return Part::Ended;
        }
        if length < PART_LENGTH && !stream.is_flushed && !stream.is_closed {
            return Part::Pending;
        }
        let part = stream.bytes.split_to(length).freeze();
        stream.is_flushed &= !stream.bytes.is_empty();
        self.0.has_room.notify_one();
        Part::Ready(part)
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.0.close();
    }
}

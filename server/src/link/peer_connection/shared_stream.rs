//! A connection that its task reads and writes, and to which other threads may write too.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use znodefs_client::tls::Transport;

/// Clones share the connection. None holds the lock while it waits.
#[derive(Clone)]
pub(super) struct SharedStream(Arc<Mutex<Transport>>);

impl SharedStream {
    pub(super) fn new(stream: Transport) -> SharedStream {
        SharedStream(Arc::new(Mutex::new(stream)))
    }

    /// Writes without blocking, and returns the number of bytes. The next write must begin with the
    /// rest, and will see any error again.
    pub(super) fn write_available(&self, data: &[u8]) -> usize {
        let (mut stream, mut written) = (self.0.lock(), 0);
        while written < data.len()
            && let Ok(count @ 1..) = stream.try_write(&data[written..])
        {
            written += count;
        }
        written
    }
}

impl AsyncRead for SharedStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for SharedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, data)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}

//! A TCP connection with or without TLS, for clients, servers and the links between replicas. Both
//! look like a non-blocking socket or a stream that carries plain data. Certificates and their
//! errors are elsewhere.

use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, BytesMut};
use nix::libc;
use nix::sys::socket::{Shutdown, shutdown};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;

use crate::error::ConnectionFailure;

/// Limits of the encrypted bytes that one system call asks for. rustls alone asks for 4 KiB.
const RECEIVE_LENGTH_MIN: usize = 4 << 10;
const RECEIVE_LENGTH_MAX: usize = 64 << 10;

/// A connection. It knows no session.
///
/// Waiting and reading are cancel-safe. After dropping the future of a handshake or a write, close
/// the connection, since a part may have been sent.
#[derive(Debug)]
pub struct Transport {
    tcp: Arc<TcpStream>,
    tls: Option<Box<Tls>>,
}

/// The result of [`Transport::read_or_writable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketReady {
    /// This many bytes were read; 0 at the end of the connection.
    Read(usize),
    /// More data can be written.
    Writable,
}

impl Transport {
    /// Wraps a connected socket without TLS.
    pub fn new(tcp: TcpStream) -> Transport {
        Transport { tcp: Arc::new(tcp), tls: None }
    }

    /// Returns the socket.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Returns the socket, for another thread that looks at its state.
    pub fn shared_tcp(&self) -> Arc<TcpStream> {
        Arc::clone(&self.tcp)
    }

    /// Lets the current runtime wait for the socket, instead of the one that has opened it.
    ///
    /// # Errors
    /// Also fails if another thread shares the socket.
    pub fn into_current_runtime(self) -> io::Result<Transport> {
        let tcp = Arc::into_inner(self.tcp).ok_or(io::ErrorKind::ResourceBusy)?;
        Ok(Transport { tcp: Arc::new(TcpStream::from_std(tcp.into_std()?)?), tls: self.tls })
    }

    /// Performs the TLS handshake. All data is encrypted afterwards.
    ///
    /// # Errors
    /// Besides errors of the socket, those of rustls, wrapped in an [`io::Error`].
    pub async fn start_tls(&mut self, session: rustls::Connection) -> io::Result<()> {
        let mut tls = Box::new(Tls { session, unsent: 0, has_input: true });
        loop {
            match tls.flush(&self.tcp) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.tcp.writable().await?;
                    continue;
                }
                flushed => flushed?,
            }
            if !tls.session.is_handshaking() {
                self.tls = Some(tls);
                return Ok(());
            }
            self.tcp.readable().await?;
            match tls.decrypt(&mut Socket(&self.tcp), &self.tcp) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
    }

    /// Returns the number of written bytes that the peer's machine has not acknowledged yet, or 0 if
    /// the system does not tell.
    pub(crate) fn unacknowledged_bytes(&self) -> usize {
        let mut count: libc::c_int = 0;
        // SAFETY: TIOCOUTQ writes one `int`, and the descriptor is open.
        unsafe { libc::ioctl(self.tcp.as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
        usize::try_from(count).unwrap_or(0)
    }

    /// Returns whether TCP is repeating bytes that the peer's machine has not acknowledged in time.
    /// Bytes that this machine could not send, as without a route, are repeated as probes. A frozen
    /// peer's machine answers those.
    #[cfg(target_os = "linux")]
    pub(crate) fn is_retransmitting(&self) -> bool {
        // `tcpi_state`, `tcpi_ca_state`, `tcpi_retransmits` and `tcpi_probes` of `struct tcp_info`.
        let mut info = [0_u8; 4];
        let mut length = info.len() as libc::socklen_t;
        let socket = self.tcp.as_raw_fd();
        let buffer = info.as_mut_ptr().cast();
        // SAFETY: the kernel writes at most `length` bytes, and the descriptor is open.
        unsafe {
            libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut length)
        };
        info[2] > 0 || info[3] > 0
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn is_retransmitting(&self) -> bool {
        false
    }

    /// Returns whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the verified certificates of the peer, its own first; empty if it sent none.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        let tls = self.tls.as_ref();
        tls.and_then(|tls| tls.session.peer_certificates()).unwrap_or_default()
    }

    /// Waits until there may be data to read.
    pub async fn readable(&self) -> io::Result<()> {
        if self.has_input() { Ok(()) } else { self.tcp.readable().await }
    }

    /// Waits until more data can be written.
    pub async fn writable(&self) -> io::Result<()> {
        self.tcp.writable().await
    }

    /// Waits until the connection is readable or writable, as `interest` says.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        if interest.is_readable() && self.has_input() {
            return Ok(Ready::READABLE);
        }
        self.tcp.ready(interest).await
    }

    fn has_input(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_input)
    }

    /// Appends available data to `buffer` without blocking. Returns 0 at the end of the connection.
    pub fn try_read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.try_read_into(buffer)
    }

    fn try_read_into(&mut self, buffer: &mut impl BufMut) -> io::Result<usize> {
        match &mut self.tls {
            None => receive(&self.tcp, buffer),
            Some(tls) => tls.read(&self.tcp, buffer),
        }
    }

    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut impl BufMut,
    ) -> Poll<io::Result<usize>> {
        loop {
            if !self.has_input() {
                ready!(self.tcp.poll_read_ready(context))?;
            }
            match self.try_read_into(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }

    /// Writes data without blocking and returns the number of bytes written. After
    /// [`WouldBlock`](io::ErrorKind::WouldBlock), the next call must begin with the same data:
    /// with TLS, a part of it may be encrypted already.
    pub fn try_write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.try_write_split(data, 0)
    }

    /// Like [`try_write`](Self::try_write). With TLS, a new record begins at the offset `at`.
    pub fn try_write_split(&mut self, data: &[u8], at: usize) -> io::Result<usize> {
        match &mut self.tls {
            None => self.tcp.try_write(data),
            Some(tls) => tls.write(&self.tcp, data.split_at(at.min(data.len()))),
        }
    }

    /// Writes all data.
    pub async fn write_all(&mut self, data: &[u8]) -> io::Result<()> {
        AsyncWriteExt::write_all(self, data).await
    }

    /// Waits for data and appends it to `buffer`. Returns 0 at the end of the connection.
    pub async fn read(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self.read_or_writable(buffer, false).await? {
            SocketReady::Read(count) => Ok(count),
            SocketReady::Writable => Ok(0),
        }
    }

    /// Waits for data and appends it to `buffer`; with `writes`, also returns when more data can be
    /// written. Loses no data when dropped.
    pub async fn read_or_writable(
        &mut self,
        buffer: &mut BytesMut,
        writes: bool,
    ) -> io::Result<SocketReady> {
        poll_fn(|context| {
            if let Poll::Ready(count) = self.poll_read_into(context, buffer) {
                return Poll::Ready(count.map(SocketReady::Read));
            }
            if !writes {
                return Poll::Pending;
            }
            ready!(self.tcp.poll_write_ready(context))?;
            Poll::Ready(Ok(SocketReady::Writable))
        })
        .await
    }

    /// Ends the outgoing data. The peer may still send.
    pub async fn finish(&mut self) -> io::Result<()> {
        self.shutdown().await
    }

    /// Retries a non-blocking write until the socket accepts it.
    fn poll_written<T>(
        &mut self,
        context: &mut Context<'_>,
        write: impl Fn(&mut Transport) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match write(self) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
            ready!(self.tcp.poll_write_ready(context))?;
        }
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        let transport = self.get_mut();
        let count = ready!(transport.poll_read_into(context, buffer))?;
        // A stream has no frames that would show a truncation.
        if count == 0
            && transport.tls.as_mut().is_some_and(|tls| tls.session.reader().fill_buf().is_err())
        {
            Err(io::Error::new(io::ErrorKind::UnexpectedEof, ConnectionFailure::CLOSED_BY_PEER))?
        }
        Poll::Ready(Ok(()))
    }
}

/// A write that is pending must be retried with the same data, as for [`Transport::try_write`].
impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_written(context, |transport| transport.try_write(data))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_written(context, |Transport { tcp, tls }| {
            if let Some(tls) = tls {
                tls.session.send_close_notify();
                tls.flush(tcp)?;
            }
            Ok(shutdown(tcp.as_raw_fd(), Shutdown::Write)?)
        })
    }
}

#[derive(Debug)]
struct Tls {
    session: rustls::Connection,
    /// The length of the caller's data that is encrypted but not completely sent.
    unsent: usize,
    /// Whether there may be input that did not come from the socket just now.
    has_input: bool,
}

impl Tls {
    fn read(&mut self, tcp: &TcpStream, buffer: &mut impl BufMut) -> io::Result<usize> {
        // A buffer that grows would copy its contents.
        let room = buffer.chunk_mut().len().max(RECEIVE_LENGTH_MIN).min(buffer.remaining_mut());
        let buffer = &mut buffer.limit(room);
        let mut has_received = false;
        loop {
            let has_ended = self.take_input(buffer)?;
            let count = room - buffer.remaining_mut();
            // A client may close TLS, but not the socket.
            self.has_input = has_ended || count == room;
            if self.has_input || (count > 0 && has_received) {
                return Ok(count);
            }
            match self.receive(tcp, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && count > 0 => {
                    return Ok(count);
                }
                received => received?,
            }
            has_received = true;
        }
    }

    /// Decrypts the data of one system call into `buffer`. It asks for no more than fits, so the
    /// excess is at most the record that had begun before, for which the session has space.
    fn receive(&mut self, tcp: &TcpStream, buffer: &mut impl BufMut) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); RECEIVE_LENGTH_MAX];
        let length = buffer.remaining_mut().min(RECEIVE_LENGTH_MAX);
        let mut received = ReadBuf::uninit(&mut space[..length]);
        receive(tcp, &mut received)?;
        // If it is empty, the session learns of the end of the connection.
        let mut records = received.filled();
        while self.decrypt(&mut records, tcp)? > 0 && !records.is_empty() {
            self.take_input(buffer)?;
        }
        Ok(())
    }

    /// Moves decrypted data to `buffer` while it fits. Returns true at the end of the connection.
    fn take_input(&mut self, buffer: &mut impl BufMut) -> io::Result<bool> {
        let mut reader = self.session.reader();
        while buffer.has_remaining_mut() {
            let count = match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(data) => {
                    let count = data.len().min(buffer.remaining_mut());
                    buffer.put_slice(&data[..count]);
                    count
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                // Many peers close the socket without closing TLS. Frames have a length, so that a
                // truncated one is recognised anyway.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(true),
                Err(error) => return Err(error),
            };
            reader.consume(count);
        }
        Ok(false)
    }

    /// Decrypts some bytes of `records` and returns their number; 0 at the end of the connection.
    fn decrypt(&mut self, records: &mut dyn Read, tcp: &TcpStream) -> io::Result<usize> {
        let count = self.session.read_tls(records)?;
        if let Err(error) = self.session.process_new_packets() {
            // Send the reason to the peer, if the socket accepts it at once.
            let _ = self.flush(tcp);
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        Ok(count)
    }

    fn write(&mut self, tcp: &TcpStream, (head, tail): (&[u8], &[u8])) -> io::Result<usize> {
        if self.unsent == 0 {
            self.unsent = self.session.writer().write(head)?;
            if self.unsent == head.len() {
                self.unsent += self.session.writer().write(tail)?;
            }
        }
        self.flush(tcp)?;
        Ok(std::mem::take(&mut self.unsent))
    }

    /// Sends all encrypted data.
    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut Socket(tcp))?;
        }
        Ok(())
    }
}

/// Reads without blocking. A short read has emptied the socket, so it clears the readiness, which
/// saves the system call that would fail.
fn receive(tcp: &TcpStream, buffer: &mut impl BufMut) -> io::Result<usize> {
    let room = buffer.chunk_mut().len();
    let mut count = 0;
    let result = tcp.try_io(Interest::READABLE, || {
        count = tcp.try_read_buf(buffer)?;
        if (1..room).contains(&count) { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
    });
    if count > 0 { Ok(count) } else { result }
}

/// The socket as rustls uses it.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.try_write(data)
    }

    fn write_vectored(&mut self, data: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;

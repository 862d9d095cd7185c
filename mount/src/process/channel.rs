//! The Unix socket between a mount process and its successor.
//!
//! The socket has an abstract name, so it needs no directory and disappears with its process. Any
//! user can bind such a name, so the name has a random part, and each end checks the other's user
//! ID.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt,
    sendmsg, socket,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use znodefs_mount_core::kernel::{NO_PROCESS, RawPid};
use znodefs_mount_core::state::{Release, decode, encode};

use crate::caller::namespaces::abstract_sockets;
use crate::kernel::system;
use crate::process::kernel_mount::receive_descriptor;

/// Returns the start of the socket's name for the file system with this device number.
fn prefix((major, minor): (u32, u32)) -> String {
    format!("znodefs/{major}:{minor}/")
}

/// Returns whether a process claims to serve the file system with this device number.
pub(super) fn is_offered(device: (u32, u32)) -> bool {
    !abstract_sockets(&prefix(device)).is_empty()
}

pub(super) fn listen(device: (u32, u32)) -> io::Result<UnixListener> {
    let name = format!("{}{:016x}", prefix(device), RandomState::new().hash_one(device));
    let listener =
        std::os::unix::net::UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// What a successor sends after its time limit. A mount of 0.13 sends only the first byte, and needs
/// it to send [shared](znodefs_mount_core::state::shared) values. It ignores the second.
const THIS_RELEASE: [u8; 2] = [1, 14];

/// A blocking connection between a predecessor and its successor.
pub(super) struct Channel(UnixStream);

impl Channel {
    pub(super) fn new(stream: UnixStream) -> io::Result<Channel> {
        stream.set_nonblocking(false)?;
        Ok(Channel(stream))
    }

    /// Connects to the process that serves a file system of `owner`. At the end of a take-over, two
    /// processes listen.
    pub(super) fn find(device: (u32, u32), owner: u32) -> impl Iterator<Item = Channel> {
        let open = |name: String| {
            // Connect without blocking: another user could listen on such a name and never accept.
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let stream = socket(AddressFamily::Unix, SockType::Stream, flags, None).ok()?;
            connect(stream.as_raw_fd(), &UnixAddr::new_abstract(name.as_bytes()).ok()?).ok()?;
            Channel::new(stream.into()).ok()
        };
        let names = abstract_sockets(&prefix(device));
        names.into_iter().filter_map(open).filter(move |channel| channel.is_with(owner))
    }

    /// Returns whether the process at the other end belongs to this user or to root.
    pub(super) fn is_with(&self, user: u32) -> bool {
        getsockopt(&self.0, PeerCredentials).is_ok_and(|peer| [user, 0].contains(&peer.uid()))
    }

    /// Returns the PID of the process at the other end.
    pub(super) fn peer(&self) -> RawPid {
        getsockopt(&self.0, PeerCredentials).map_or(NO_PROCESS, |peer| peer.pid().unsigned_abs())
    }

    /// Runs `send` on another thread, and returns `None` if it has not finished after `limit`. The
    /// connection is then closed. The timeouts of a socket would cover neither the encoding, nor a
    /// peer that reads slowly but steadily.
    pub(super) fn within(
        &self,
        limit: Duration,
        send: impl FnOnce(&Channel) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Option<()>> {
        let channel = Channel(self.0.try_clone()?);
        let (report, outcome) = std::sync::mpsc::channel();
        std::thread::Builder::new().spawn(move || report.send(send(&channel)))?;
        let sent = outcome.recv_timeout(limit).ok();
        if sent.is_none() {
            self.0.shutdown(Shutdown::Both)?;
        }
        sent.transpose()
    }

    /// Limits how long each further call waits for the other end.
    pub(super) fn set_limit(&self, limit: Option<Duration>) -> io::Result<()> {
        self.0.set_read_timeout(limit)?;
        self.0.set_write_timeout(limit)
    }

    /// Sends the first message: the version of the state, or why the successor is refused. It is in
    /// bincode, so that every release can say why it does not go on.
    pub(super) fn greet(&self, version: Result<u32, &str>) -> io::Result<()> {
        let mut bytes = Vec::new();
        system::send(&mut bytes, version)?;
        self.send_bytes(&bytes).map_err(explain)
    }

    pub(super) fn receive_greeting(&self) -> io::Result<Result<u32, String>> {
        system::receive(&mut self.receive_bytes()?.as_slice())
    }

    /// Asks for the take-over, and says how long the mount may take to quiesce.
    pub(super) fn send_limit(&self, limit: Duration) -> io::Result<()> {
        let mut bytes = encode(&limit)?;
        bytes.extend(THIS_RELEASE);
        self.send_bytes(&bytes).map_err(explain)
    }

    /// Also returns the release of the successor. A later one reads the state of this one.
    pub(super) fn receive_limit(&self) -> io::Result<(Duration, Release)> {
        let bytes = self.receive_bytes()?;
        let limit: Duration = decode(&bytes)?;
        let is_last = bytes.len() < encode(&limit)?.len() + THIS_RELEASE.len();
        Ok((limit, if is_last { Release::Last } else { Release::This }))
    }

    pub(super) fn send(&self, message: impl Serialize) -> io::Result<()> {
        self.send_bytes(&encode(&message)?).map_err(explain)
    }

    fn send_bytes(&self, bytes: &[u8]) -> io::Result<()> {
        let length = (bytes.len() as u64).to_le_bytes();
        let parts = [IoSlice::new(&length), IoSlice::new(bytes)];
        // Send the length and the body in one call, so that a short message arrives whole or not at
        // all.
        let sent = sendmsg::<()>(self.0.as_raw_fd(), &parts, &[], MsgFlags::MSG_NOSIGNAL, None)?;
        (&self.0).write_all(length.get(sent..).unwrap_or_default())?;
        (&self.0).write_all(&bytes[sent.saturating_sub(length.len())..])
    }

    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        decode(&self.receive_bytes()?)
    }

    fn receive_bytes(&self) -> io::Result<Vec<u8>> {
        let mut length = [0; 8];
        (&self.0).read_exact(&mut length).map_err(explain)?;
        let length = u64::from_le_bytes(length);
        let mut bytes = Vec::new();
        if (&self.0).take(length).read_to_end(&mut bytes).map_err(explain)? as u64 != length {
            return Err(explain(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(bytes)
    }

    pub(super) fn send_device(&self, device: BorrowedFd<'_>) -> io::Result<()> {
        let rights = [ControlMessage::ScmRights(&[device.as_raw_fd()])];
        let byte = [IoSlice::new(&[0])];
        sendmsg::<()>(self.0.as_raw_fd(), &byte, &rights, MsgFlags::MSG_NOSIGNAL, None)
            .map_err(|errno| explain(errno.into()))?;
        Ok(())
    }

    pub(super) fn receive_device(&self) -> io::Result<File> {
        let device = receive_descriptor(&self.0).map_err(explain)?;
        device.map(File::from).ok_or_else(|| explain(io::ErrorKind::UnexpectedEof.into()))
    }
}

/// Returns whether a call has failed because the other process has closed the connection.
pub(super) fn is_closed(error: &anyhow::Error) -> bool {
    kind_of(error) == Some(io::ErrorKind::UnexpectedEof)
}

/// Returns whether a call has failed because the other process has not answered in time.
pub(super) fn is_late(error: &anyhow::Error) -> bool {
    kind_of(error) == Some(io::ErrorKind::TimedOut)
}

fn kind_of(error: &anyhow::Error) -> Option<io::ErrorKind> {
    error.downcast_ref().map(io::Error::kind)
}

fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof
        | io::ErrorKind::ConnectionReset
        | io::ErrorKind::BrokenPipe => {
            io::Error::new(io::ErrorKind::UnexpectedEof, "the other process closed the connection")
        }
        io::ErrorKind::WouldBlock => {
            io::Error::new(io::ErrorKind::TimedOut, "the other process did not answer in time")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_message_counts_as_a_closed_channel() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(&[&2u64.to_le_bytes()[..], &[7]].concat()).unwrap();
        drop(theirs);
        let error = Channel::new(ours).unwrap().receive::<u8>().unwrap_err();
        assert!(is_closed(&error.into()));
    }
}

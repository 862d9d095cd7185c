//! Messages between the processes of one `znode`: one packet of JSON each, with at most one
//! descriptor. All of these processes run the same binary. Nothing here waits for a mount.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, Shutdown, SockFlag, SockType, sendmsg, shutdown,
    socketpair,
};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use rustix::net::RecvFlags;
use rustix::process::{PidfdFlags, pidfd_open};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use znodefs_common::program::descriptors;

/// Enough for the longest path, which JSON spells as numbers.
const PACKET_LENGTH_MAX: usize = 64 * 1024;

/// How long to wait for the exit of a process.
const EXIT_TIMEOUT_MS: u16 = 500;

pub type Packet<T> = (T, Option<OwnedFd>);

pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?)
}

/// Waits while the receiver is hundreds of messages behind. If that has ended, the message is
/// dropped, and the next [`receive`] fails.
pub fn send(socket: impl AsFd, message: &impl Serialize, file: Option<BorrowedFd<'_>>) {
    let _ = send_with(socket.as_fd(), message, file, MsgFlags::empty());
}

/// Like [`send`], but drops the message instead of waiting.
pub fn offer(socket: impl AsFd, message: &impl Serialize) {
    let _ = send_with(socket.as_fd(), message, None, MsgFlags::MSG_DONTWAIT);
}

fn send_with(
    socket: BorrowedFd<'_>,
    message: &impl Serialize,
    file: Option<BorrowedFd<'_>>,
    flags: MsgFlags,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let files = Vec::from_iter(file.map(|file| file.as_raw_fd()));
    let rights = [ControlMessage::ScmRights(&files)];
    let control = if files.is_empty() { &[] } else { &rights[..] };
    let parts = [IoSlice::new(&bytes)];
    let flags = flags | MsgFlags::MSG_NOSIGNAL;
    loop {
        match sendmsg::<()>(socket.as_raw_fd(), &parts, control, flags, None) {
            Err(Errno::EINTR) => {}
            result => return Ok(result.map(drop)?),
        }
    }
}

/// Fails once the other side has ended, and all its messages are read.
pub fn receive<T: DeserializeOwned>(socket: impl AsFd, flags: RecvFlags) -> io::Result<Packet<T>> {
    let mut bytes = vec![0; PACKET_LENGTH_MAX];
    let (length, file) = loop {
        match descriptors::receive(socket.as_fd(), &mut bytes, flags) {
            // The other side has left a message unread. The kernel reports that once, and before
            // the messages that are still queued here.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            result => break result?,
        }
    };
    Ok((serde_json::from_slice(&bytes[..length])?, file))
}

/// A socket on which a task can wait.
pub struct Socket(AsyncFd<OwnedFd>);

impl Socket {
    /// Also returns the other end.
    pub fn pair() -> io::Result<(Socket, OwnedFd)> {
        let (ours, theirs) = pair()?;
        // SAFETY: the descriptor is owned, and is never replaced.
        Ok((Socket(unsafe { AsyncFd::register(ours) }?), theirs))
    }

    pub fn send(&self, message: &impl Serialize, file: Option<BorrowedFd<'_>>) {
        send(&self.0, message, file);
    }

    /// Returns the next message; `None` if the other side has ended. Cancel-safe.
    pub async fn receive<T: DeserializeOwned>(&self) -> Option<Packet<T>> {
        let receive = |socket: &OwnedFd| receive(socket, RecvFlags::DONTWAIT);
        self.0.async_io(Interest::READABLE, receive).await.ok()
    }
}

/// A child process and the socket to it. Dropping it closes the socket.
pub struct Peer {
    pub socket: Socket,
    pid: Pid,
}

impl Peer {
    /// `spawn` gets the other end of the socket.
    pub fn start(spawn: impl FnOnce(OwnedFd) -> io::Result<Pid>) -> io::Result<Peer> {
        let (socket, theirs) = Socket::pair()?;
        Ok(Peer { socket, pid: spawn(theirs)? })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// The process reads the end of the messages, and can still answer.
    pub fn finish_sending(&self) {
        let _ = shutdown(self.socket.0.as_raw_fd(), Shutdown::Write);
    }

    pub fn receive_blocking<T: DeserializeOwned>(&self) -> Option<T> {
        receive(&self.socket.0, RecvFlags::empty()).ok().map(|(message, _)| message)
    }
}

impl Drop for Peer {
    /// Waits briefly for the exit, so that the process keeps no mount busy when `znode` returns.
    fn drop(&mut self) {
        let _ = shutdown(self.socket.0.as_raw_fd(), Shutdown::Both);
        // An error means that it was reaped with the orphans of a job.
        let runs = || waitpid(self.pid, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive);
        if runs()
            && let Some(pid) = rustix::process::Pid::from_raw(self.pid.as_raw())
            && let Ok(process) = pidfd_open(pid, PidfdFlags::empty())
        {
            let mut exit = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
            while poll(&mut exit, EXIT_TIMEOUT_MS) == Err(Errno::EINTR) {}
            runs();
        }
    }
}

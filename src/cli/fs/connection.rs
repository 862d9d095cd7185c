//! Starts the helper, and exchanges messages with it. Nothing here waits for a mount.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::socket::{AddressFamily, Shutdown, SockFlag, SockType, shutdown, socketpair};
use rustix::net::RecvFlags;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::helper;
use super::link::{self, Packet, Reply, Request};
use crate::cli::failure::Failure;

/// How long to wait for the helper's exit, and how often to check for it.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Dropping it ends the helper.
pub struct Connection {
    socket: AsyncFd<OwnedFd>,
    process: Child,
}

impl Connection {
    pub fn start() -> Result<Connection, Failure> {
        Connection::try_start()
            .map_err(|error| Failure::failed(format!("cannot start helper process: {error}")))
    }

    fn try_start() -> io::Result<Connection> {
        let (ours, theirs) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        let mut command = helper::HELPER.command();
        // In a group of its own, it gets no signal from the terminal or a cancelled script.
        command.process_group(0);
        command.stdin(theirs).stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: the descriptor is owned, and is never replaced.
        let socket = unsafe { AsyncFd::register(ours) }?;
        Ok(Connection { socket, process: command.spawn()? })
    }

    pub fn send(&self, request: &Request, file: Option<BorrowedFd<'_>>) {
        // If the helper has ended, `receive` reports that.
        let _ = link::send(self.socket.as_fd(), request, file);
    }

    /// Returns the next reply; `Failed` if the helper has ended. Cancel-safe.
    pub async fn receive(&self) -> Packet<Reply> {
        let receive = |socket: &OwnedFd| link::receive(socket.as_fd(), RecvFlags::DONTWAIT);
        let packet = self.socket.async_io(Interest::READABLE, receive).await;
        packet.unwrap_or_else(|_| (Reply::Failed("the helper process has ended".into()), None))
    }
}

impl Drop for Connection {
    /// Waits briefly, so that the mount is no longer busy when the command returns.
    fn drop(&mut self) {
        let _ = shutdown(self.socket.as_raw_fd(), Shutdown::Both);
        for _ in 0..EXIT_TIMEOUT.as_millis() / EXIT_POLL_INTERVAL.as_millis() {
            // An error means that it was reaped with the orphans of the job.
            if !matches!(self.process.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }
}

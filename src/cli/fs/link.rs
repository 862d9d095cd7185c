//! The messages between `znode fs` and its helper, and their transport: one packet of JSON each,
//! with at most one descriptor. Both sides are the same program.

use std::ffi::OsString;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::net::RecvFlags;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use znodefs::program::descriptors;

/// Enough for the longest path, which JSON spells as numbers.
const PACKET_LENGTH_MAX: usize = 64 * 1024;

/// All paths are absolute.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Answered by `Locked`, `Conflict`, or `Done` if the file has the key.
    Lock(LockRequest),
    /// Records the key, if there is one. Answered by `Done` or `Lost`.
    Record,
    /// Answered by `Done`.
    Unlock,
    /// Answered by `Done` if `Store` has a chance.
    Check(OsString),
    /// Comes with a file that has the value. Answered by `Done`.
    Store(OsString),
    /// Answered by `Changed`, at the start and after each change.
    Watch { path: OsString, is_recursive: bool },
    /// Answered by `Done` as soon as the watched path is on a mount.
    Look,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct LockRequest {
    pub path: OsString,
    pub is_shared: bool,
    /// When to stop waiting, on the clock of `boot_time`.
    pub deadline: Option<Duration>,
    pub key: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The helper gives up.
    Failed(String),
    /// A message for the user.
    Notice(String),
    /// Another holder has the lock, and the deadline has passed.
    Conflict,
    /// Comes with the locked file.
    Locked(Confirmation),
    Confirmed(Confirmation),
    Lost(String),
    Changed,
}

/// The leader has answered a request of the session that holds the lock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Confirmation {
    /// A time before the request was sent, on the clock of `boot_time`.
    pub asked_at: Duration,
    pub session_timeout: Duration,
}

impl Confirmation {
    /// Returns whether it leaves enough time to start a job.
    pub fn is_recent(&self, now: Duration) -> bool {
        now < self.asked_at + self.session_timeout / 2
    }
}

pub type Packet<T> = (T, Option<OwnedFd>);

pub fn send(
    socket: BorrowedFd<'_>,
    message: &impl Serialize,
    file: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let files = Vec::from_iter(file.map(|file| file.as_raw_fd()));
    let rights = [ControlMessage::ScmRights(&files)];
    let control = if files.is_empty() { &[] } else { &rights[..] };
    let parts = [IoSlice::new(&bytes)];
    loop {
        match sendmsg::<()>(socket.as_raw_fd(), &parts, control, MsgFlags::MSG_NOSIGNAL, None) {
            Err(Errno::EINTR) => {}
            result => return Ok(result.map(drop)?),
        }
    }
}

/// Fails once the other side has ended.
pub fn receive<T: DeserializeOwned>(
    socket: BorrowedFd<'_>,
    flags: RecvFlags,
) -> io::Result<Packet<T>> {
    let mut bytes = vec![0; PACKET_LENGTH_MAX];
    let (length, file) = descriptors::receive(socket, &mut bytes, flags)?;
    Ok((serde_json::from_slice(&bytes[..length])?, file))
}

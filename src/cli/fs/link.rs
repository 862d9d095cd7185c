//! The requests of `znode fs` to its helper, and both ends of their sockets.
//!
//! Each request has its own socket and its own type of reply, so a late reply can reach no other
//! request. All paths are absolute.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};
use rustix::net::RecvFlags;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use znodefs_common::claims::Claim;
use znodefs_common::program::helper::Helper;

use crate::cli::failure::Failure;
use crate::cli::supervise::channel::{self, Packet, Peer, Socket};
use crate::cli::supervise::fork::{fork, inheritable};
use crate::cli::supervise::registered::Occasion;

pub const HELPER: Helper = Helper { title: "znode fs (helper)", name: c"znode" };

/// A request. The helper's last reply may instead be the reason why it gives up.
pub trait Ask: Into<Request> {
    type Reply: Serialize + DeserializeOwned;
}

macro_rules! requests {
    ($($request:ident => $reply:ty,)*) => {
        #[derive(Serialize, Deserialize)]
        pub enum Request {
            $($request($request),)*
        }

        $(impl From<$request> for Request {
            fn from(request: $request) -> Request {
                Request::$request(request)
            }
        }

        impl Ask for $request {
            type Reply = $reply;
        })*
    };
}

requests! {
    Lock => LockReply,
    Record => RecordReply,
    Unlock => (),
    Check => u64,
    Store => (),
    Watch => WatchReply,
    Wait => WaitReply,
    Locks => Option<Claim>,
    CheckRegistration => u64,
    Register => RegisterReply,
}

/// Comes with the socket for the notices to the job's keeper.
#[derive(Serialize, Deserialize)]
pub struct Lock {
    pub path: OsString,
    pub is_shared: bool,
    /// How many holders with a limit may share the lock; 1 for no such limit.
    pub limit: u32,
    /// The name of the command, for `znode locks`.
    pub program: String,
    /// When to stop waiting, on the clock of `boot_time`.
    pub deadline: Option<Duration>,
    pub key: Option<String>,
    /// Whether the command runs the file, which must then get no key.
    pub is_program: bool,
}

#[derive(Serialize, Deserialize)]
pub enum LockReply {
    /// Comes with the file that is about to be locked. A later one replaces it.
    Opened,
    Locked {
        session_timeout: Duration,
        fencing_token: u64,
    },
    /// Another holder has the lock, and the deadline has passed.
    Conflict,
    /// The file has the key.
    Skipped,
}

/// Records the key of the lock, if there is one.
#[derive(Serialize, Deserialize)]
pub struct Record;

#[derive(Serialize, Deserialize)]
pub enum RecordReply {
    Done,
    Lost(String),
}

#[derive(Serialize, Deserialize)]
pub struct Unlock;

/// Succeeds if [`Store`] has a chance, with the length of the longest value.
#[derive(Serialize, Deserialize)]
pub struct Check(pub OsString);

/// Comes with a file that has the value.
#[derive(Serialize, Deserialize)]
pub struct Store(pub OsString);

/// A [nudge](Replies::nudge) asks for [`WatchReply::Looked`].
#[derive(Serialize, Deserialize)]
pub struct Watch {
    pub path: OsString,
    pub is_recursive: bool,
}

#[derive(Serialize, Deserialize)]
pub enum WatchReply {
    /// Comes at the start, and after each change.
    Changed,
    /// The path was on a mount after the nudge.
    Looked,
    /// A message for the user.
    Notice(String),
}

/// Comes with a file that has the condition as JSON, since its value may not fit into a packet.
#[derive(Serialize, Deserialize)]
pub struct Wait(pub OsString);

#[derive(Serialize, Deserialize)]
pub enum WaitReply {
    Met,
    /// The condition was not met at the start.
    Unmet,
    /// A message for the user.
    Notice(String),
}

/// Answered by each claim at and below a path, relative to that, and then by `None`.
#[derive(Serialize, Deserialize)]
pub struct Locks(pub OsString);

/// Like [`Check`], for [`Register`].
#[derive(Serialize, Deserialize)]
pub struct CheckRegistration(pub OsString);

/// Comes with a file that has the data. A [nudge](Replies::nudge) asks for [`RegisterReply::Ended`].
#[derive(Serialize, Deserialize)]
pub struct Register {
    pub path: OsString,
    pub occasion: Occasion,
}

#[derive(Serialize, Deserialize)]
pub enum RegisterReply {
    /// The file exists, for the first time, with this path.
    Registered(OsString),
    /// A message for the user.
    Notice(String),
    /// The file is gone.
    Ended,
}

/// Dropping it ends the helper.
pub struct Connection(Peer);

impl Connection {
    /// Runs `main` in a new process, whose standard input brings the socket of each request.
    pub fn start(main: fn()) -> Result<Connection, Failure> {
        let helper = Peer::start(|socket| {
            let socket = inheritable(socket)?;
            let null = inheritable(File::options().write(true).open("/dev/null")?)?;
            fork(HELPER, || {
                let is_ready = dup2_stdin(&socket).and(dup2_stdout(&null)).and(dup2_stderr(&null));
                // The working directory would keep its mount busy.
                if is_ready.is_ok() && std::env::set_current_dir("/").is_ok() {
                    main();
                }
            })
        });
        let failed = |error| Failure::failed(format!("cannot start helper process: {error}"));
        helper.map(Connection).map_err(failed)
    }

    pub fn ask<R: Ask>(&self, request: R, file: Option<BorrowedFd<'_>>) -> Replies<R> {
        let socket = Socket::pair().map(|(ours, theirs)| {
            ours.send(&request.into(), file);
            self.0.socket.send(&(), Some(theirs.as_fd()));
            ours
        });
        Replies { socket, request: PhantomData }
    }
}

/// The replies to one request. Dropping it discards those that follow.
pub struct Replies<R> {
    socket: io::Result<Socket>,
    request: PhantomData<R>,
}

impl<R: Ask> Replies<R> {
    /// Returns the next reply, or why none follows. Cancel-safe.
    pub async fn next(&self) -> Result<R::Reply, String> {
        self.next_with_file().await.map(|(reply, _)| reply)
    }

    pub async fn next_with_file(&self) -> Result<Packet<R::Reply>, String> {
        let socket = self.socket.as_ref();
        let socket = socket.map_err(|error| format!("cannot create a socket: {error}"))?;
        let packet = socket.receive::<Result<R::Reply, String>>().await;
        let (reply, file) = packet.ok_or("the helper process has ended")?;
        Ok((reply?, file))
    }

    /// Wakes the helper during a request that lasts. The request says what that means.
    pub fn nudge(&self) {
        if let Ok(socket) = &self.socket {
            socket.send(&(), None);
        }
    }
}

/// Returns the helper's next request with its file, and its socket; `None` if `znode` has ended.
pub fn next_request() -> Option<(Packet<Request>, OwnedFd)> {
    let socket = channel::receive::<()>(io::stdin(), RecvFlags::empty()).ok()?.1?;
    Some((channel::receive(&socket, RecvFlags::empty()).ok()?, socket))
}

/// The helper's end of the socket of one request.
pub struct Replier<R> {
    socket: OwnedFd,
    request: PhantomData<R>,
}

impl<R: Ask> Replier<R> {
    /// Runs the handler of a request, and sends its result as the last reply.
    pub fn serve<E: ToString>(
        request: R,
        socket: OwnedFd,
        handler: impl FnOnce(R, &Replier<R>) -> Result<R::Reply, E>,
    ) {
        let replier = Replier { socket, request: PhantomData };
        let result = handler(request, &replier).map_err(|error| error.to_string());
        channel::send(&replier.socket, &result, None);
    }

    pub fn try_clone(&self) -> io::Result<Replier<R>> {
        Ok(Replier { socket: self.socket.try_clone()?, request: PhantomData })
    }

    pub fn send(&self, reply: R::Reply) {
        self.send_with_file(reply, None);
    }

    pub fn send_with_file(&self, reply: R::Reply, file: Option<BorrowedFd<'_>>) {
        channel::send(&self.socket, &Ok::<_, String>(reply), file);
    }

    /// Waits for a nudge, or until `other` is readable. Returns whether a nudge has come, and fails if
    /// `znode` has dropped the request.
    pub fn pause(&self, limit: Duration, other: Option<BorrowedFd<'_>>) -> io::Result<bool> {
        let sources = other.into_iter().chain([self.socket.as_fd()]);
        let mut sources: Vec<_> = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        // Rounded up, or the last millisecond would be a busy wait.
        let limit = PollTimeout::try_from(limit.as_millis() + 1).unwrap_or(PollTimeout::MAX);
        let _ = poll(&mut sources, limit);
        match channel::receive::<()>(&self.socket, RecvFlags::DONTWAIT) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            nudge => nudge.map(|_| true),
        }
    }
}

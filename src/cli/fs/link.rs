//! The messages between `znode fs` and its helper, and the first process's end of their socket.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};
use serde::{Deserialize, Serialize};
use znodefs::program::helper::Helper;

use crate::cli::failure::Failure;
use crate::cli::supervise::channel::{Packet, Peer};
use crate::cli::supervise::fork::{fork, inheritable};

/// `znode locks` shows its name.
pub const HELPER: Helper = Helper { title: "znode fs (helper)", name: c"znode" };

/// All paths are absolute.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Comes with the socket for the notices to the job's keeper. Answered by `Opened`, and then by
    /// `Locked`, `Conflict`, or `Done` if the file has the key.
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
    /// Whether the command runs the file, which must then get no key.
    pub is_program: bool,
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
    /// Comes with the file that is about to be locked. A later one replaces it.
    Opened,
    Locked {
        session_timeout: Duration,
    },
    Lost(String),
    Changed,
}

/// Dropping it ends the helper.
pub struct Connection(Peer);

impl Connection {
    /// Runs `main` in a new process, whose standard input is the socket.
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

    pub fn send(&self, request: &Request, file: Option<BorrowedFd<'_>>) {
        self.0.send(request, file);
    }

    /// Returns the next reply; `Failed` if the helper has ended. Cancel-safe.
    pub async fn receive(&self) -> Packet<Reply> {
        let packet = self.0.receive().await;
        packet.unwrap_or_else(|| (Reply::Failed("the helper process has ended".into()), None))
    }
}

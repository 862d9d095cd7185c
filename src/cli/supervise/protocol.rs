//! The messages to and from a keeper. `znode` starts it with a [`Plan`], sends it an [`Order`] and
//! gets a [`Report`]. The process that confirms the lock sends it a [`Notice`] on a second socket.
//! Times are those of `boot_time`, and signals are numbers.

use std::ffi::OsString;
use std::os::fd::RawFd;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use znodefs_client::recipe::lease::Lease;

/// The descriptors are inherited, and belong to the keeper.
pub struct Plan {
    pub command: Vec<OsString>,
    pub environment: Vec<(&'static str, String)>,
    pub extent: Extent,
    /// What the kernel sends to the command if the keeper dies. SIGKILL goes to its process group.
    pub death_signal: Signal,
    pub orders: RawFd,
    /// Only for a job under a lock.
    pub notices: Option<RawFd>,
    /// The file of the lock. It stays open in the keeper, and with [`Extent::All`] in the job.
    pub locked_file: Option<RawFd>,
}

/// Variables that are known only once the job has its lock.
pub type LateVariables = Vec<(String, String)>;

/// The processes whose exit ends a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The command itself.
    Command,
    /// The command and everything that it has started.
    All,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    Start(LateVariables),
    /// Passes a signal on to the job, except to a process group that has it.
    Signal {
        number: i32,
        reached: Option<i32>,
    },
    /// Sends SIGCONT to the job. The reports of later stops have this number.
    Continue {
        round: u64,
    },
    /// Passes a signal on, unless systemd sends it to the job too.
    SignalUnlessSent(i32),
    /// Sends SIGTERM to the processes that this signal would miss.
    TerminateUnreached(i32),
    /// The job has got a signal that stops it, although that is not a terminating one.
    Dismiss,
    /// No shell will give the job the terminal, so using that must fail instead of stopping the job.
    LeaveSession,
    Kill,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    /// The job's first process exists, and waits for `Start`.
    Forked {
        command: i32,
        group: i32,
    },
    Started,
    /// The program cannot be run, for this reason.
    NotStarted(String),
    /// This signal has stopped the command.
    Stopped {
        signal: i32,
        round: u64,
    },
    /// The command has exited, and other processes are left.
    Outlived,
    /// A message for the user about daemons that are being ended.
    Dismissing(String),
    /// A message for the user about a lock that is lost, or about to be.
    Losing(String),
    /// The last report, with the command's wait status.
    Ended {
        status: i32,
        is_lock_lost: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Notice {
    Confirmed(Term),
    /// The lock still holds for a moment, and will not be confirmed again.
    Ending(String),
    /// Another process may have the lock.
    Lost(String),
}

/// The deadlines of a [`Lease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub terminate_at: Duration,
    pub kill_at: Duration,
}

impl From<Lease> for Term {
    fn from(lease: Lease) -> Term {
        Term { terminate_at: lease.terminate_at(), kill_at: lease.kill_at() }
    }
}

impl Term {
    /// Returns whether enough of it is left to start a job.
    pub fn is_recent(&self, now: Duration) -> bool {
        now + self.kill_at.saturating_sub(self.terminate_at) < self.terminate_at
    }
}

//! Starts the keeper of a job.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, dup2_stdout};
use znodefs_common::program::helper::JOB_KEEPER;

use crate::cli::supervise::fork::{fork, inheritable};
use crate::cli::supervise::keeper;
use crate::cli::supervise::protocol::{Extent, Plan};

pub struct CommandLine<'a> {
    /// The program and its arguments.
    pub command: &'a [OsString],
    /// Variables to set in addition to our own environment.
    pub environment: Vec<(&'static str, String)>,
    /// Replaces the command's standard output.
    pub output: Option<OwnedFd>,
    pub extent: Extent,
    /// What the command gets if its keeper dies. SIGKILL goes to its whole process group. If `znode`
    /// dies, a job without a lock gets this signal first, and SIGKILL in the end.
    pub death_signal: Signal,
    /// Whether the command may block in a mount, even in `execve` or after SIGKILL. Neither keeps a
    /// signal from ending this process.
    pub is_on_mount: bool,
    pub lock: Option<JobLock<'a>>,
}

pub struct JobLock<'a> {
    /// Names the lock in messages.
    pub name: String,
    /// The socket on which the keeper gets the notices about the lock.
    pub notices: BorrowedFd<'a>,
    /// The mount fences the processes that have this descriptor, and their descendants. It looks only
    /// at those that have started after the open.
    pub file: Option<OwnedFd>,
}

impl<'a> CommandLine<'a> {
    /// Returns a command without a lock.
    pub fn new(command: &'a [OsString], extent: Extent, death_signal: Signal) -> CommandLine<'a> {
        CommandLine {
            command,
            environment: Vec::new(),
            output: None,
            extent,
            death_signal,
            is_on_mount: false,
            lock: None,
        }
    }

    /// Starts the keeper, with its end of the socket for orders.
    pub fn spawn_keeper(self, orders: OwnedFd) -> io::Result<Pid> {
        let orders = inheritable(orders)?;
        let notices = self.lock.as_ref().map(|lock| inheritable(lock.notices)).transpose()?;
        let locked_file = self.lock.and_then(|lock| lock.file).map(inheritable).transpose()?;
        let output = self.output.map(inheritable).transpose()?;
        let plan = Plan {
            environment: self.environment,
            command: self.command.to_vec(),
            extent: self.extent,
            death_signal: self.death_signal,
            orders: orders.as_raw_fd(),
            notices: notices.as_ref().map(AsRawFd::as_raw_fd),
            locked_file: locked_file.as_ref().map(AsRawFd::as_raw_fd),
        };
        fork(JOB_KEEPER, || {
            if output.is_none_or(|output| dup2_stdout(output).is_ok()) {
                keeper::main(&plan);
            }
        })
    }
}

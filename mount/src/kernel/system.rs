//! The system's clocks, comparisons of descriptors, and our own child processes.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::Pid;
use rustix::io::Errno;
use rustix::process::PidfdFlags;
use serde::Serialize;
use serde::de::DeserializeOwned;
use znodefs_common::program::helper::Helper;
use znodefs_mount_core::kernel::ThreadId;

use super::{Timer, Waiting};

pub struct SystemTimer {
    started: Instant,
    /// The clock's reading at `started`; not zero after a take-over.
    offset: Duration,
}

#[allow(clippy::disallowed_methods, reason = "the file system's only source of time")]
impl SystemTimer {
    pub fn start() -> SystemTimer {
        SystemTimer::continuing(Duration::ZERO)
    }

    /// Starts a clock at `now`, to continue that of a predecessor.
    pub(crate) fn continuing(now: Duration) -> SystemTimer {
        SystemTimer { started: Instant::now(), offset: now }
    }
}

#[allow(clippy::disallowed_methods, reason = "the file system's only source of time")]
impl Timer for SystemTimer {
    fn now(&self) -> Duration {
        self.offset + self.started.elapsed()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn sleep(&self, duration: Duration) -> Waiting<()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// Requires Linux 5.3.
pub(crate) fn pidfd_open(process: Pid) -> Result<OwnedFd, Errno> {
    let process = rustix::process::Pid::from_raw(process.as_raw().max(0)).ok_or(Errno::SRCH)?;
    rustix::process::pidfd_open(process, PidfdFlags::empty())
}

/// A descriptor of a thread or process.
#[derive(Clone, Copy)]
pub(crate) struct Descriptor {
    pub thread: ThreadId,
    pub number: u32,
}

impl Descriptor {
    /// Returns whether two descriptors are the same open file; `None` if kcmp(2) fails.
    pub(crate) fn is_same_file(self, other: Descriptor) -> Option<bool> {
        const KCMP_FILE: libc::c_long = 0;
        let [thread, other_thread] = [self.thread, other.thread].map(|id| id.0 as libc::c_long);
        let [number, other_number] = [self.number, other.number].map(|fd| fd as libc::c_long);
        // SAFETY: the call takes five numbers and accesses no memory.
        let order = unsafe {
            libc::syscall(libc::SYS_kcmp, thread, other_thread, KCMP_FILE, number, other_number)
        };
        (order >= 0).then_some(order == 0)
    }
}

/// Returns whether two threads are known to have the same table of descriptors.
pub(crate) fn share_descriptors(first: ThreadId, second: ThreadId) -> bool {
    const KCMP_FILES: libc::c_long = 2;
    const UNUSED: libc::c_long = 0;
    let [first, second] = [first, second].map(|thread| thread.0 as libc::c_long);
    // SAFETY: the call takes five numbers and accesses no memory.
    unsafe { libc::syscall(libc::SYS_kcmp, first, second, KCMP_FILES, UNUSED, UNUSED) == 0 }
}

/// A kind of child process of the mount: the guard or the replay helper.
#[derive(Clone, Copy)]
pub(crate) struct Role(pub Helper);

impl Role {
    /// Returns the command, whose arguments are the name, our PID and the mountpoint.
    pub(crate) fn command(self, mountpoint: &Path) -> Command {
        let mut command = self.0.command();
        command.arg(Pid::this().to_string()).arg(mountpoint);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    }

    pub(crate) fn is_selected(self, arguments: &[OsString]) -> bool {
        arguments.len() >= 3 && self.0.is_selected(&arguments[0])
    }

    /// Sets up this child process, which must not have opened anything yet. Returns the PID of the
    /// mount process.
    pub(crate) fn enter(self, arguments: &[OsString]) -> Option<Pid> {
        // Signals from the terminal or the service manager are meant for the mount process.
        for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM] {
            // SAFETY: ignoring a signal installs no handler.
            let _ = unsafe { signal(ignored, SigHandler::SigIgn) };
        }
        self.0.enter();
        arguments.get(1)?.to_str()?.parse().ok().map(Pid::from_raw)
    }
}

/// Sends a message between the mount process and a [`Role`].
pub(crate) fn send(pipe: &mut impl Write, message: impl Serialize) -> io::Result<()> {
    let bytes = bincode::serde::encode_to_vec(message, bincode::config::standard());
    pipe.write_all(&bytes.map_err(io::Error::other)?)?;
    pipe.flush()
}

pub(crate) fn receive<T: DeserializeOwned>(pipe: &mut impl Read) -> io::Result<T> {
    // The size limit of a message is enough for the longest path of a znode, with one more `@` in
    // each name.
    let config = bincode::config::standard().with_limit::<{ 4 << 20 }>();
    bincode::serde::decode_from_std_read(pipe, config).map_err(io::Error::other)
}

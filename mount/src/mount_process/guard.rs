//! The guard: a small process that acts when the mount process dies without unmounting.
//!
//! It keeps the directory below the mount covered, because programs would otherwise continue to
//! write there and take locks that other machines do not see. Every access fails with ENOTCONN
//! until the next `znode-mount` replaces the dead mount. The guard only unmounts automount points,
//! since the next access mounts them again.
//!
//! The guard does not hold `/dev/fuse`, so the kernel closes the connection as soon as the mount
//! process dies. It never touches mounts other than its own, even at the same path. The mount
//! process sends commands to its standard input. The guard detects the death with a pidfd, since
//! other processes may have inherited the pipe.

use std::ffi::OsString;
use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitCode, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::{Pid, getppid, setsid};
use znodefs::program::log::LogTarget;

use crate::cli::mountpoint::mounts_at;
use crate::cli::options::Access;
use crate::mount_process::kernel_mount::{self, MountIdentity, MountRequest};
use crate::mount_process::logging;

/// The guard's process name, which also selects this role in `main`.
pub const GUARD_NAME: &str = "znode-guard";

/// The timeout for answers that do not depend on the mount.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// An error of the guard, or a mount that does not work.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    #[error("cannot start the guard process: {0}")]
    Start(io::Error),
    #[error("the guard process exited unexpectedly: {0}")]
    Lost(io::Error),
    /// The guard could not access the mount.
    #[error("the mount does not work: {0}")]
    NotWorking(String),
}

/// The mount process's handle of its guard.
#[derive(Debug)]
pub struct Guard {
    process: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
    is_left: bool,
}

impl Guard {
    /// Starts a guard for `mountpoint`, which must be canonical.
    ///
    /// # Errors
    ///
    /// [`GuardError::Start`], or [`GuardError::Lost`] if it exits immediately.
    pub fn start(mountpoint: &Path, log: &LogTarget) -> Result<Guard, GuardError> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(GUARD_NAME).arg(std::process::id().to_string()).arg(mountpoint);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).current_dir("/");
        match log {
            LogTarget::StandardError => {}
            LogTarget::Syslog => {
                command.arg("--syslog").stderr(Stdio::null());
            }
            LogTarget::File(path) => {
                command.arg(path).stderr(Stdio::null());
            }
        }
        let mut process = command.spawn().map_err(GuardError::Start)?;
        let missing = || GuardError::Start(io::Error::other("no pipes"));
        let orders = process.stdin.take().ok_or_else(missing)?;
        let answers = BufReader::new(process.stdout.take().ok_or_else(missing)?);
        let mut guard = Guard { process, orders, answers, is_left: false };
        guard.answer(ANSWER_LIMIT)?;
        Ok(guard)
    }

    /// Tells the guard which mount to protect.
    ///
    /// # Errors
    ///
    /// [`GuardError::Lost`].
    pub fn armed(&mut self, identity: MountIdentity) -> Result<(), GuardError> {
        self.order(&GuardRequest::Armed(identity))?;
        self.answer(ANSWER_LIMIT)
    }

    /// Lets the guard access the mount like any other process. The mount process must not do that
    /// itself: it could not be killed while it waits for its own answer.
    ///
    /// # Errors
    ///
    /// [`GuardError::NotWorking`] if the access fails or takes longer than `limit`.
    pub fn look(&mut self, limit: Duration) -> Result<(), GuardError> {
        self.order(&GuardRequest::Look)?;
        self.answer(limit)
    }

    /// Returns whether the guard process has exited.
    pub fn has_ended(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(_)))
    }

    /// Leaves the mount to the guard when this process exits without unmounting.
    pub fn leave_mount(&mut self) {
        self.is_left = true;
    }

    /// Stops the guard, unless the mount was left to it.
    pub fn disarm(mut self) {
        if self.is_left {
            return;
        }
        // The guard may already have exited.
        let _ = self.order(&GuardRequest::Disarm);
        drop(self.orders);
        let _ = self.process.wait();
    }

    fn order(&mut self, order: &GuardRequest) -> Result<(), GuardError> {
        self.orders.write_all(format!("{}\n", order.text()).as_bytes()).map_err(GuardError::Lost)
    }

    fn answer(&mut self, limit: Duration) -> Result<(), GuardError> {
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        let mut pipes = [PollFd::new(self.answers.get_ref().as_fd(), PollFlags::POLLIN)];
        match poll(&mut pipes, timeout) {
            Ok(0) => {
                let text = format!("no answer within {:.1} s", limit.as_secs_f64());
                return Err(GuardError::NotWorking(text));
            }
            // After a signal, the read below continues to wait.
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(GuardError::Lost(error.into())),
        }
        let mut line = String::new();
        self.answers.read_line(&mut line).map_err(GuardError::Lost)?;
        match line.trim_end() {
            "ok" => Ok(()),
            "" => Err(GuardError::Lost(io::ErrorKind::UnexpectedEof.into())),
            reason => Err(GuardError::NotWorking(reason.to_owned())),
        }
    }
}

/// A command from the mount process.
#[derive(Debug, PartialEq, Eq)]
enum GuardRequest {
    Armed(MountIdentity),
    Look,
    Disarm,
}

impl GuardRequest {
    fn text(&self) -> String {
        match self {
            GuardRequest::Armed(identity) => format!("armed {identity}"),
            GuardRequest::Look => String::from("look"),
            GuardRequest::Disarm => String::from("disarm"),
        }
    }

    fn parse(line: &str) -> Option<GuardRequest> {
        match line.split_once(' ') {
            Some(("armed", identity)) => Some(GuardRequest::Armed(identity.parse().ok()?)),
            None if line == "look" => Some(GuardRequest::Look),
            None if line == "disarm" => Some(GuardRequest::Disarm),
            _ => None,
        }
    }
}

/// Returns whether the arguments, including the program name, are those of a guard.
pub fn is_guard(arguments: &[OsString]) -> bool {
    arguments.first().is_some_and(|name| name == GUARD_NAME) && arguments.len() >= 3
}

/// Runs the guard. `arguments` are the process name, the PID of the mount process, the mountpoint
/// and, unless it logs to standard error, `--syslog` or a log file.
pub fn run(arguments: &[OsString]) -> ExitCode {
    // Signals from the terminal or the service manager are meant for the mount process.
    for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM] {
        // SAFETY: ignoring a signal installs no handler.
        let _ = unsafe { signal(ignored, SigHandler::SigIgn) };
    }
    // The process name would be "exe", after the link in /proc. Errors do not matter.
    let _ = nix::sys::prctl::set_name(c"znode-guard");
    // Fails only for process group leaders, which a child is not.
    let _ = setsid();
    // SAFETY: nothing in this process has opened a descriptor above 2 yet.
    unsafe { libc::close_range(3, libc::c_uint::MAX, 0) };
    let log = match arguments.get(3) {
        None => LogTarget::StandardError,
        Some(name) if name == "--syslog" => LogTarget::Syslog,
        Some(path) => LogTarget::File(PathBuf::from(path)),
    };
    // The guard also works without a log.
    let _log = logging::start(&log, 0);
    let guarded = arguments[1].to_str().and_then(|text| text.parse().ok()).map(Pid::from_raw);
    let Some(guarded) = guarded else { return ExitCode::from(2) };
    let mut session =
        GuardSession { mountpoint: PathBuf::from(&arguments[2]), armed: None, unread: Vec::new() };
    let death = open_pidfd(guarded);
    if getppid() != guarded {
        // The mount process died before it could mount anything.
        return ExitCode::SUCCESS;
    }
    reply("ok");
    if session.wait_for_the_end(death.as_ref()) == End::Death {
        session.clean_up(guarded);
    }
    ExitCode::SUCCESS
}

/// Returns `None` before Linux 5.3. The guard then relies on the end of the pipe.
fn open_pidfd(process: Pid) -> Option<OwnedFd> {
    // SAFETY: pidfd_open takes a process id and flags and gives a new descriptor or -1.
    let descriptor = unsafe { libc::syscall(libc::SYS_pidfd_open, process.as_raw(), 0) };
    let descriptor = i32::try_from(descriptor).ok().filter(|descriptor| *descriptor >= 0)?;
    // SAFETY: the kernel has just made it, and nothing else owns it.
    Some(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

fn reply(text: &str) {
    // Writing fails only if the mount process is dying, which the pidfd reports.
    let _ = io::stdout().write_all(format!("{text}\n").as_bytes());
    let _ = io::stdout().flush();
}

/// Why the guard stops waiting.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// Nothing is mounted any more.
    Disarmed,
    /// The mount process has died.
    Death,
}

struct GuardSession {
    mountpoint: PathBuf,
    /// The mount to protect.
    armed: Option<MountIdentity>,
    /// An incomplete command.
    unread: Vec<u8>,
}

impl GuardSession {
    fn wait_for_the_end(&mut self, death: Option<&OwnedFd>) -> End {
        let mut pipe_open = true;
        loop {
            let stdin = io::stdin();
            let mut ready = Vec::with_capacity(2);
            ready.extend(pipe_open.then(|| PollFd::new(stdin.as_fd(), PollFlags::POLLIN)));
            ready.extend(death.map(|fd| PollFd::new(fd.as_fd(), PollFlags::POLLIN)));
            if poll(&mut ready, PollTimeout::NONE).is_err() {
                continue;
            }
            let died = death.is_some() && ready.last().is_some_and(has_happened);
            let has_orders = pipe_open && has_happened(&ready[0]);
            // Commands first: those sent before the death still apply.
            if has_orders {
                match self.read_orders() {
                    Some(End::Disarmed) => return End::Disarmed,
                    Some(End::Death) => pipe_open = false,
                    None if died => continue,
                    None => {}
                }
            }
            if died || (!pipe_open && death.is_none()) {
                return End::Death;
            }
        }
    }

    /// Reads available commands. `Death` means that the pipe was closed.
    fn read_orders(&mut self) -> Option<End> {
        let mut buffer = [0; 1024];
        // The buffer of io::stdin() would hide commands from poll.
        let count = match nix::unistd::read(io::stdin().as_fd(), &mut buffer) {
            Ok(0) => return Some(End::Death),
            Ok(count) => count,
            Err(Errno::EINTR | Errno::EAGAIN) => return None,
            Err(_) => return Some(End::Death),
        };
        self.unread.extend_from_slice(&buffer[..count]);
        while let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.unread.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            match GuardRequest::parse(line.trim_end()) {
                Some(GuardRequest::Disarm) => return Some(End::Disarmed),
                Some(order) => self.obey(order),
                None => reply("unknown command"),
            }
        }
        None
    }

    fn obey(&mut self, order: GuardRequest) {
        match order {
            GuardRequest::Armed(identity) => {
                self.armed = Some(identity);
                reply("ok");
            }
            GuardRequest::Look => match fs::metadata(&self.mountpoint) {
                Ok(_) => reply("ok"),
                Err(error) => reply(&error.to_string()),
            },
            GuardRequest::Disarm => self.armed = None,
        }
    }

    /// Handles the mount that a dead process has left.
    fn clean_up(&self, dead: Pid) {
        let Some(identity) = self.armed else { return };
        let place = self.mountpoint.display();
        let _lock = kernel_mount::lock(&self.mountpoint);
        if MountIdentity::at(&self.mountpoint).ok() != Some(identity) {
            return;
        }
        if mounts_at(&self.mountpoint).any(|entry| entry.kind == "autofs") {
            match kernel_mount::unmount(&self.mountpoint, identity, true) {
                Ok(()) => {
                    tracing::warn!(
                        process = %dead, mountpoint = %place,
                        "mount process died; the next access mounts it again"
                    )
                }
                Err(error) => {
                    tracing::error!(
                        process = %dead, mountpoint = %place, %error,
                        "mount process died; cannot unmount"
                    );
                }
            }
            return;
        }
        // Users without root's privileges would expose the directory below for a moment.
        if nix::unistd::geteuid().is_root()
            && let Err(error) = self.renew_dead_mount()
        {
            tracing::warn!(mountpoint = %place, %error, "cannot notify inotify watchers");
        }
        tracing::error!(
            process = %dead, mountpoint = %place,
            "mount process died; access fails with ENOTCONN until znode-mount is started again \
             (remove the mount with fusermount3 -u)"
        );
    }

    /// Replaces the dead mount with another dead one, so that inotify watchers get IN_UNMOUNT and
    /// the directory below stays covered.
    fn renew_dead_mount(&self) -> Result<(), kernel_mount::KernelMountError> {
        let Some(entry) = mounts_at(&self.mountpoint).next() else { return Ok(()) };
        let request = MountRequest {
            mountpoint: self.mountpoint.clone(),
            fsname: entry.source_name,
            subtype: entry.kind.trim_start_matches("fuse.").to_owned(),
            // All users must get ENOTCONN.
            access: Access::Everyone,
            no_exec: true,
        };
        // Closing the device ends the connection.
        kernel_mount::mount(&request).map(drop)
    }
}

fn has_happened(descriptor: &PollFd<'_>) -> bool {
    descriptor.any() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_parsed_as_sent() {
        let identity = MountIdentity { id: 1 << 40, device: (0, 77) };
        for order in [GuardRequest::Armed(identity), GuardRequest::Look, GuardRequest::Disarm] {
            assert_eq!(GuardRequest::parse(&order.text()), Some(order));
        }
        for nonsense in ["", "armed", "armed x", "disarm now"] {
            assert_eq!(GuardRequest::parse(nonsense), None, "{nonsense}");
        }
    }

    #[test]
    fn the_guard_is_recognized_by_its_process_name() {
        let guard = |line: &str| is_guard(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(guard("znode-guard 12 /mnt"));
        assert!(!guard("znode-guard"));
        assert!(!guard("znode-mount 12 /mnt"));
    }

    #[test]
    fn other_mounts_are_never_touched() {
        let directory = tempfile::tempdir().unwrap();
        let session = GuardSession {
            mountpoint: directory.path().to_owned(),
            armed: Some(MountIdentity { id: 0, device: (0, 0) }),
            unread: Vec::new(),
        };
        session.clean_up(Pid::this());
        assert!(directory.path().is_dir());
    }
}

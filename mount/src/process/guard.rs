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
//! other processes may have inherited the pipe. In a service, its [`watchdog`] also notices a hang.
//! [`stuck_exit`] helps a killed process that cannot exit.

mod stuck_exit;
mod watchdog;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, ExitCode, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{Pid, getppid};
use znodefs_common::program::log::LogTarget;
use znodefs_common::program::service_manager;

use super::cli::Access;
use super::daemon::start_logging;
use super::kernel_mount::{self, MountIdentity, MountRequest, Unmount};
use crate::caller::mounts::{detach_unless_automounted, mounts_at};
use crate::kernel::system::{Role, pidfd_open, receive, send};

pub(crate) const ROLE: Role =
    Role(znodefs_common::program::helper::Helper { title: "znode-guard", name: c"znode-guard" });

/// The timeout for those replies of the guard that need no access to the mount.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// An error of the guard, or a mount that does not work.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GuardError {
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
pub(crate) struct Guard {
    process: Child,
    orders: ChildStdin,
    replies: BufReader<ChildStdout>,
    is_left: bool,
}

impl Guard {
    /// Starts a guard for `mountpoint`, which must be canonical.
    pub(crate) fn start(mountpoint: &Path, log: &LogTarget) -> Result<Guard, GuardError> {
        let mut command = ROLE.command(mountpoint);
        match log {
            LogTarget::StandardError => &mut command,
            LogTarget::Syslog => command.arg("--syslog").stderr(Stdio::null()),
            LogTarget::File(path) => command.arg(path).stderr(Stdio::null()),
        };
        let mut process = command.spawn().map_err(GuardError::Start)?;
        let missing = || GuardError::Start(io::Error::other("no pipes"));
        let orders = process.stdin.take().ok_or_else(missing)?;
        let replies = BufReader::new(process.stdout.take().ok_or_else(missing)?);
        let mut guard = Guard { process, orders, replies, is_left: false };
        guard.answer(ANSWER_LIMIT).inspect_err(|_| guard.kill())?;
        Ok(guard)
    }

    /// Tells the guard which mount to protect.
    pub(crate) fn arm(&mut self, identity: MountIdentity) -> Result<(), GuardError> {
        let ordered = self.order(&GuardRequest::Arm(identity));
        ordered.and_then(|()| self.answer(ANSWER_LIMIT)).inspect_err(|_| self.kill())
    }

    /// Lets the guard access the mount like any other process. The mount process must not do that
    /// itself: it could not be killed while it waits for its own answer.
    ///
    /// # Errors
    ///
    /// [`GuardError::NotWorking`] if the access fails or takes longer than `limit`.
    pub(crate) fn check_access(&mut self, limit: Duration) -> Result<(), GuardError> {
        self.order(&GuardRequest::Access)?;
        self.answer(limit)
    }

    /// Returns a function that makes the guard access the mount. That request wakes an idle FUSE
    /// thread, so that it can be stopped for a take-over.
    pub(crate) fn mount_waker(&self) -> io::Result<impl Fn() + Send + Sync + use<>> {
        let orders = File::from(self.orders.as_fd().try_clone_to_owned()?);
        // Ignore errors: if the guard is dead, any program's request wakes the FUSE thread too.
        Ok(move || drop(send(&mut &orders, GuardRequest::WakeMount)))
    }

    /// Sends the guard a heartbeat. The guard treats the mount as hung unless the next one arrives
    /// within `limit`. `None` disables the watchdog.
    pub(crate) fn expect_heartbeat(&mut self, limit: Option<Duration>) {
        let mut pipe = [PollFd::new(self.orders.as_fd(), PollFlags::POLLOUT)];
        // Write only if the pipe has room, since a stopped guard must not block the mount. Ignore
        // errors, since a dead guard is restarted.
        if service_manager::is_present() && poll(&mut pipe, PollTimeout::ZERO) == Ok(1) {
            let _ = self.order(&GuardRequest::Heartbeat(limit));
        }
    }

    /// Returns whether the guard process has exited.
    pub(crate) fn has_ended(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(Some(_)))
    }

    /// Leaves the mount to the guard when this process exits without unmounting.
    pub(crate) fn leave_mount(&mut self) {
        self.is_left = true;
    }

    /// Stops the guard, unless the mount was left to it.
    pub(crate) fn disarm(mut self) {
        if self.is_left {
            return;
        }
        // The guard may already have exited.
        let _ = self.order(&GuardRequest::Disarm);
        drop(self.orders);
        let _ = self.process.wait();
    }

    /// Ends a guard that does not work, and leaves no zombie.
    fn kill(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }

    fn order(&mut self, order: &GuardRequest) -> Result<(), GuardError> {
        send(&mut self.orders, order).map_err(GuardError::Lost)
    }

    fn answer(&mut self, limit: Duration) -> Result<(), GuardError> {
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        let mut pipes = [PollFd::new(self.replies.get_ref().as_fd(), PollFlags::POLLIN)];
        match poll(&mut pipes, timeout) {
            Ok(0) => {
                let text = format!("no answer within {:.1} s", limit.as_secs_f64());
                return Err(GuardError::NotWorking(text));
            }
            // After a signal, the read below continues to wait.
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(GuardError::Lost(error.into())),
        }
        receive::<Result<(), String>>(&mut self.replies)
            .map_err(GuardError::Lost)?
            .map_err(GuardError::NotWorking)
    }
}

/// A command from the mount process. The guard sends a result at its start, and after `Arm` and
/// `Access`.
#[derive(serde::Serialize, serde::Deserialize)]
enum GuardRequest {
    Arm(MountIdentity),
    Access,
    WakeMount,
    Heartbeat(Option<Duration>),
    Disarm,
}

/// Runs the guard. `arguments` are the process name, the PID of the mount process, the mountpoint
/// and, unless it logs to standard error, `--syslog` or a log file.
pub(crate) fn run(arguments: &[OsString]) -> ExitCode {
    let Some(guarded) = ROLE.enter(arguments) else { return ExitCode::from(2) };
    detach_unless_automounted(Path::new(&arguments[2]));
    stuck_exit::subscribe();
    let log = match arguments.get(3) {
        None => LogTarget::StandardError,
        Some(name) if name == "--syslog" => LogTarget::Syslog,
        Some(path) => LogTarget::File(PathBuf::from(path)),
    };
    // The guard also works without a log.
    let _log = start_logging(&log, 0);
    let death = pidfd_open(guarded);
    if getppid() != guarded {
        // The mount process died before it could mount anything.
        return ExitCode::SUCCESS;
    }
    let session =
        Arc::new(GuardSession { mountpoint: (&arguments[2]).into(), ..GuardSession::default() });
    let watched = session.clone();
    std::thread::spawn(move || stuck_exit::watch(guarded, || watched.armed.get().copied()));
    let command_loop = session.clone();
    let command_loop = std::thread::spawn(move || command_loop.serve_commands(guarded));
    match death {
        Ok(death) => {
            let mut death = [PollFd::new(death.as_fd(), PollFlags::POLLIN)];
            while poll(&mut death, PollTimeout::NONE) != Ok(1) {}
        }
        // Linux before 5.3 has no pidfd, so only EOF on the pipe shows that the mount process has
        // died.
        Err(_) => drop(command_loop.join()),
    }
    session.clean_up(guarded);
    ExitCode::SUCCESS
}

#[derive(Default)]
struct GuardSession {
    mountpoint: PathBuf,
    /// The mount to protect.
    armed: OnceLock<MountIdentity>,
}

impl GuardSession {
    /// Executes commands until the pipe is closed, or ends the process.
    fn serve_commands(&self, guarded: Pid) -> io::Result<()> {
        // The buffer of `io::stdin` would hide commands from poll(2).
        let mut commands = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        send(&mut io::stdout(), Ok::<(), String>(()))?;
        loop {
            let result: Result<(), String> = match receive(&mut commands)? {
                GuardRequest::Arm(identity) => {
                    self.armed.set(identity).map_err(|_| "armed twice".into())
                }
                GuardRequest::Access => {
                    self.mountpoint.metadata().map(drop).map_err(|error| error.to_string())
                }
                GuardRequest::WakeMount => {
                    self.wake_mount();
                    continue;
                }
                GuardRequest::Heartbeat(limit) => {
                    if let Some(limit) = limit {
                        watchdog::watch(commands.as_fd(), limit, guarded, self.armed.get());
                    }
                    continue;
                }
                GuardRequest::Disarm => std::process::exit(0),
            };
            send(&mut io::stdout(), &result)?;
        }
    }

    /// Sends the mount a request that needs no server, and does not wait for the answer.
    fn wake_mount(&self) {
        let Some(place) = self.armed.get().and_then(|identity| identity.locate()) else { return };
        let list_attributes = move || rustix::fs::listxattr_query(place);
        let _ = std::thread::Builder::new().spawn(list_attributes);
    }

    /// Handles the mount that a dead process has left.
    fn clean_up(&self, dead: Pid) {
        let Some(identity) = self.armed.get().copied() else { return };
        let place = self.mountpoint.display();
        let is_there = || MountIdentity::at(&self.mountpoint).ok() == Some(identity);
        // A mount that still responds has another process: after a take-over, or a failed attempt
        // at one.
        if !is_there() || kernel_mount::probe(&self.mountpoint).is_ok() {
            return;
        }
        let _lock = kernel_mount::lock(&self.mountpoint);
        if !is_there() {
            return;
        }
        if mounts_at(&self.mountpoint).any(|entry| entry.kind == "autofs") {
            match kernel_mount::unmount(&self.mountpoint, identity, Unmount::Detach) {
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
        // Only root can replace the dead mount atomically. Other users would expose the directory
        // below for a moment.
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
            contexts: Default::default(),
        };
        // Closing the device ends the connection.
        kernel_mount::mount(&request).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guard_is_recognized_by_its_process_name() {
        let guard =
            |line: &str| ROLE.is_selected(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(guard("znode-guard 12 /mnt"));
        assert!(!guard("znode-guard"));
        assert!(!guard("znode-mount 12 /mnt"));
    }

    #[test]
    fn other_mounts_are_never_touched() {
        let directory = tempfile::tempdir().unwrap();
        let session = GuardSession {
            mountpoint: directory.path().to_owned(),
            armed: MountIdentity { id: 0, device: (0, 0) }.into(),
        };
        session.clean_up(Pid::this());
        assert!(directory.path().is_dir());
    }
}

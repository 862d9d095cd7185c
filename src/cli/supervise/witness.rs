//! Notices Ctrl-C while a job has the terminal. The kernel then signals only the job's process group,
//! and the job may catch the signal. So a further process in that group does nothing but wait for it.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ExitCode, ExitStatus, Stdio};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use znodefs::program::helper::Helper;
use znodefs::program::is_ignored;

pub const WITNESS: Helper = Helper { title: "znode (waits for Ctrl-C)", name: c"znode" };

const EXIT_SEEN: u8 = 130;

/// Exits at Ctrl-C, or when `znode` closes the pipe.
pub fn main() -> ExitCode {
    WITNESS.enter();
    if wait_for_key() == Ok(true) { ExitCode::from(EXIT_SEEN) } else { ExitCode::SUCCESS }
}

fn wait_for_key() -> nix::Result<bool> {
    let signals = SignalFd::with_flags(&Signal::SIGINT.into(), SfdFlags::SFD_NONBLOCK)?;
    let pipe = io::stdin();
    loop {
        let mut sources =
            [pipe.as_fd(), signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        poll(&mut sources, PollTimeout::NONE)?;
        // Programs signal their own group too, as timeout(1) does.
        let is_key = signals.read_signal()?.is_some_and(|it| it.ssi_code == libc::SI_KERNEL);
        if is_key && !is_ignored(Signal::SIGINT) {
            return Ok(true);
        }
        if sources[0].any() == Some(true) {
            return Ok(false);
        }
    }
}

pub struct Witness(Child);

impl Witness {
    pub fn join(group: Pid) -> io::Result<Witness> {
        let mut command = WITNESS.command();
        command.process_group(group.as_raw());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let all = SigSet::all();
        // SAFETY: sigprocmask is async-signal-safe.
        unsafe { command.pre_exec(move || Ok(all.thread_set_mask()?)) };
        command.spawn().map(Witness)
    }

    pub fn is(&self, process: Pid) -> bool {
        self.0.id().cast_signed() == process.as_raw()
    }

    /// Ends a witness that was not reaped, and returns whether it has seen Ctrl-C.
    pub fn dismiss(mut self) -> bool {
        // It may have been stopped with the job. The wait closes its pipe.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGCONT);
        self.0.wait().is_ok_and(has_seen_key)
    }
}

/// Returns whether a witness with this status has seen Ctrl-C.
pub fn has_seen_key(status: ExitStatus) -> bool {
    status.code() == Some(EXIT_SEEN.into())
}

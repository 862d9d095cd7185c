//! Notices Ctrl-C while a job has the terminal. The kernel then signals only the job's process group,
//! and the job may catch the signal. So a further process in that group does nothing but die of it.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitCode, ExitStatus, Stdio};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use znodefs::program::helper::Helper;

pub const WITNESS: Helper = Helper { title: "znode (waits for Ctrl-C)", name: c"znode" };

/// Exits when `znode` closes the pipe.
pub fn main() -> ExitCode {
    WITNESS.enter();
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    ExitCode::SUCCESS
}

pub struct Witness(Child);

impl Witness {
    pub fn join(group: Pid) -> io::Result<Witness> {
        let mut command = WITNESS.command();
        command.process_group(group.as_raw());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut others = SigSet::all();
        others.remove(Signal::SIGINT);
        // SAFETY: sigprocmask is async-signal-safe.
        unsafe { command.pre_exec(move || Ok(others.thread_set_mask()?)) };
        command.spawn().map(Witness)
    }

    pub fn is(&self, process: Pid) -> bool {
        self.0.id().cast_signed() == process.as_raw()
    }

    /// Ends a witness that was not reaped, and returns whether it has seen Ctrl-C. The first fatal
    /// signal determines its status, even if it has not run since.
    pub fn dismiss(mut self) -> bool {
        self.0.kill().and_then(|()| self.0.wait()).is_ok_and(is_interrupt)
    }
}

pub fn is_interrupt(status: ExitStatus) -> bool {
    status.signal() == Some(libc::SIGINT)
}

//! Records how a job has ended, and derives the exit status of `znode` from that.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use nix::sys::signal::{SigSet, Signal};

use super::signals;

/// Exit code after the loss of a lock (EX_TEMPFAIL in sysexits.h).
pub const EXIT_LOST: u8 = 75;

#[derive(Clone, Copy, Debug)]
pub struct ChildExit {
    pub(super) status: ExitStatus,
    /// The first terminating signal that the command got through `znode` or the terminal.
    pub signal: Option<Signal>,
    /// All signals that it got that way.
    received: SigSet,
    /// Whether the user has pressed Ctrl-C.
    pub(super) is_interrupted: bool,
    /// Whether the job was ended because its lock was lost, or was about to be.
    pub is_lock_lost: bool,
    /// Whether the job was left to its keeper while it died.
    pub is_abandoned: bool,
}

/// It is applied after all cleanup, since a signal runs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Code(u8),
    Signal(Signal),
}

impl Ending {
    pub fn apply(self) -> ExitCode {
        match self {
            Ending::Code(code) => ExitCode::from(code),
            Ending::Signal(signal) => signals::die_of(signal),
        }
    }
}

impl ChildExit {
    /// The command counts as killed until its keeper says otherwise.
    pub(super) fn new() -> ChildExit {
        ChildExit {
            status: ExitStatus::from_raw(libc::SIGKILL),
            signal: None,
            received: SigSet::empty(),
            is_interrupted: false,
            is_lock_lost: false,
            is_abandoned: false,
        }
    }

    /// Records a signal to `znode`, or a keypress such as Ctrl-C.
    pub(super) fn note(&mut self, signal: Signal) {
        self.received.add(signal);
        if signals::is_terminating(signal) {
            self.signal.get_or_insert(signal);
        }
    }

    fn fatal_signal(&self) -> Option<Signal> {
        Signal::try_from(self.status.signal()?).ok()
    }

    /// Returns the signal that has killed the command, unless that was recorded.
    pub(super) fn unexplained_signal(&self) -> Option<Signal> {
        self.fatal_signal().filter(|signal| !self.received.contains(*signal))
    }

    /// Returns whether someone has told `znode` to end. SIGHUP may only ask for a reload, and
    /// SIGQUIT for the threads of a JVM.
    pub fn was_asked_to_exit(&self) -> bool {
        self.received.contains(Signal::SIGINT) || self.received.contains(Signal::SIGTERM)
    }

    /// Returns the exit code; 128 + N if signal N killed the command.
    pub fn code(&self) -> u8 {
        let signalled = || 128 + self.status.signal().unwrap_or_default();
        // Exit codes have eight bits.
        self.status.code().unwrap_or_else(signalled) as u8
    }

    /// The one rule for the exit status. `lost_code` is the code that was chosen for a lost lock.
    pub fn ending(&self, lost_code: Option<u8>) -> Ending {
        match (lost_code, self.fatal_signal()) {
            (Some(code), _) if self.is_lock_lost => Ending::Code(code),
            // A command that SIGTERM has cut short may exit with 0 too.
            _ if self.is_lock_lost && self.code() == 0 => Ending::Code(EXIT_LOST),
            _ if self.is_interrupted => Ending::Signal(Signal::SIGINT),
            // systemd takes that for a clean stop, and the code 143 for a failure.
            (_, Some(signal)) if self.received.contains(signal) => Ending::Signal(signal),
            _ => Ending::Code(self.code()),
        }
    }

    /// Ends like a command for whose lock no code was chosen.
    pub fn propagate(&self) -> ExitCode {
        self.ending(None).apply()
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::Signal::{SIGHUP, SIGINT, SIGTERM};

    use super::Ending::Code;
    use super::*;

    fn exited(code: i32) -> ChildExit {
        ChildExit { status: ExitStatus::from_raw(code << 8), ..ChildExit::new() }
    }

    fn killed(signal: Signal) -> ChildExit {
        ChildExit { status: ExitStatus::from_raw(signal as i32), ..ChildExit::new() }
    }

    fn after(signal: Signal, mut exit: ChildExit) -> ChildExit {
        exit.note(signal);
        exit
    }

    #[test]
    fn znode_dies_of_a_signal_that_it_has_received_and_that_has_killed_the_job() {
        for (exit, expected) in [
            (after(SIGTERM, killed(SIGTERM)), Ending::Signal(SIGTERM)),
            (after(SIGTERM, after(SIGHUP, killed(SIGTERM))), Ending::Signal(SIGTERM)),
            (killed(SIGTERM), Code(143)),
            (after(SIGHUP, killed(SIGTERM)), Code(143)),
            (after(SIGTERM, exited(143)), Code(143)),
            (after(SIGTERM, exited(0)), Code(0)),
            (ChildExit { is_interrupted: true, ..exited(3) }, Ending::Signal(SIGINT)),
        ] {
            assert_eq!(exit.ending(Some(79)), expected, "{exit:?}");
        }
    }

    #[test]
    fn a_lost_lock_is_never_a_success_unless_that_was_chosen() {
        for (exit, chosen, expected) in [
            (exited(0), None, 75),
            (exited(3), None, 3),
            (killed(SIGTERM), None, 143),
            (after(SIGTERM, killed(SIGTERM)), Some(79), 79),
            (exited(3), Some(0), 0),
        ] {
            let exit = ChildExit { is_lock_lost: true, ..exit };
            assert_eq!(exit.ending(chosen), Code(expected), "{exit:?}");
        }
    }
}

//! Runs a command in a process group of its own: passes signals and the terminal on to it, and
//! waits until all of its processes have exited. When a lock is lost, the [`Watchdog`] ends the
//! command, not this.

use std::ffi::OsString;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, raise};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::{Pid, getpid, getppid};
use tokio::time::Instant;

use super::kill_switch::{self, KillSwitch};
use super::process_tree::{self, ProcessTree};
use super::signals::{self, Signals};
use super::sleep_until;
use super::terminal::{self, Terminal};
use super::watchdog::{Escalation, Watchdog};
use crate::cli::failure::Failure;

/// How often to check for remaining processes, whose exit raises no SIGCHLD here.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often to check for a command that a mount keeps from dying.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Exit code if the command cannot be started, as flock(1) uses it (EX_UNAVAILABLE in sysexits.h).
pub const EXIT_NOT_STARTED: u8 = 69;

pub struct CommandLine<'a> {
    /// The program and its arguments.
    pub command: &'a [OsString],
    /// Variables to set in addition to our own environment.
    pub environment: Vec<(&'static str, String)>,
    /// The signal that the kernel sends to the program if `znode` dies first. SIGKILL goes to its
    /// whole process group.
    pub death_signal: Signal,
}

#[derive(Clone, Copy, Debug)]
pub struct ChildExit {
    status: ExitStatus,
    had_terminal: bool,
    is_abandoned: bool,
}

impl ChildExit {
    /// Returns the exit code; 128 + N if signal N killed the command.
    pub fn code(&self) -> u8 {
        let signalled = || 128 + self.status.signal().unwrap_or_default();
        // Exit codes have eight bits.
        self.status.code().unwrap_or_else(signalled) as u8
    }

    /// Returns whether the command was left behind while it died.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Returns whether Ctrl-C ended the command.
    pub fn is_interrupted(&self) -> bool {
        self.had_terminal && self.status.signal() == Some(libc::SIGINT)
    }

    /// Returns the exit code to exit with. After Ctrl-C, dies of SIGINT instead: the terminal sent
    /// the signal only to the command, but the user also meant `znode` and the script that runs it.
    pub fn propagate(&self) -> ExitCode {
        if self.is_interrupted() {
            signals::signal_own_group(Signal::SIGINT);
            return signals::die_of(Signal::SIGINT);
        }
        ExitCode::from(self.code())
    }
}

/// A running command.
pub struct ChildCommand {
    process: std::process::Child,
    processes: ProcessTree,
    terminal: Option<Terminal>,
    watchdog: Option<Arc<Watchdog>>,
    termination_signal: Option<Signal>,
    kill_switch: Option<KillSwitch>,
    /// Only for a command on a mount.
    hang_check: Option<HangCheck>,
    is_abandoned: bool,
}

struct HangCheck {
    due: Instant,
    was_dying: bool,
}

impl ChildCommand {
    pub fn start(line: &CommandLine<'_>) -> Result<ChildCommand, Failure> {
        ChildCommand::spawn(line, None)
    }

    /// Starts a command that may block in a mount, even in `execve` or after SIGKILL. Neither keeps a
    /// signal from ending this process. `output` replaces the command's standard output.
    ///
    /// The command may begin before this returns, and a signal then ends it through its death signal.
    /// A deferred signal would be worse: the command could exit with 0 before that is noticed.
    pub fn start_on_mount(
        line: &CommandLine<'_>,
        output: Option<Stdio>,
    ) -> Result<ChildCommand, Failure> {
        let mut child = signals::interruptible(|| ChildCommand::spawn(line, output))?;
        let due = Instant::now() + HANG_CHECK_INTERVAL;
        child.hang_check = Some(HangCheck { due, was_dying: false });
        Ok(child)
    }

    fn spawn(line: &CommandLine<'_>, output: Option<Stdio>) -> Result<ChildCommand, Failure> {
        // Makes orphans of the command our children, so that SIGCHLD reports their exit. Kernels
        // before 3.4 cannot; polling finds the orphans there.
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let earlier_children = process_tree::own_children();
        let mut terminal = Terminal::open();
        let terminal_file = terminal.as_mut().and_then(Terminal::hand_over_at_start);
        let parent = getpid();
        let death_signal = line.death_signal;
        let (program, arguments) = line.command.split_first().expect("clap requires a program");
        let not_started = |error: std::io::Error| {
            let program = program.to_string_lossy();
            Failure::with_code(format!("cannot run '{program}': {error}"), EXIT_NOT_STARTED)
        };
        let kill_switch = (death_signal == Signal::SIGKILL).then(KillSwitch::new);
        let kill_switch = kill_switch.transpose().map_err(not_started)?;
        let switch_fds = kill_switch.as_ref().map(KillSwitch::descriptors);

        let mut command = std::process::Command::new(program);
        command.args(arguments).process_group(0).stdout(output.unwrap_or_else(Stdio::inherit));
        command.envs(line.environment.iter().map(|(name, value)| (name, value)));
        let before_exec = move || {
            nix::sys::prctl::set_pdeathsig(death_signal)?;
            // The parent may have died before the death signal was set.
            if getppid() != parent {
                raise(death_signal)?;
            }
            if let Some(ends) = switch_fds {
                kill_switch::aim_at_own_group(ends)?;
            }
            if let Some(terminal) = &terminal_file {
                // On failure the command starts in the background; `stopped` gives it the terminal
                // later.
                let _ = terminal::claim_foreground(terminal);
            }
            Ok(())
        };
        // SAFETY: between fork and exec this only calls prctl, getppid, getpgrp, raise, fcntl,
        // sigprocmask and tcsetpgrp, which are async-signal-safe. `kill_switch` keeps its
        // descriptors open.
        unsafe { command.pre_exec(before_exec) };
        let process = command.spawn().map_err(not_started)?;
        let group = Pid::from_raw(process.id() as i32);
        Ok(ChildCommand {
            process,
            processes: ProcessTree { group, earlier_children },
            terminal,
            watchdog: None,
            termination_signal: None,
            kill_switch,
            hang_check: None,
            is_abandoned: false,
        })
    }

    pub fn processes(&self) -> &ProcessTree {
        &self.processes
    }

    /// Returns the first terminating signal that was passed on to the command.
    pub fn termination_signal(&self) -> Option<Signal> {
        self.termination_signal
    }

    /// Ends `watchdog` when the command exits, and lets it keep a stopped command from continuing.
    pub fn set_watchdog(&mut self, watchdog: Arc<Watchdog>) {
        self.watchdog = Some(watchdog);
    }

    fn pass_on(&mut self, signal: Signal) {
        match signal {
            Signal::SIGCHLD => {}
            // The shell moved us to the foreground or the background.
            Signal::SIGCONT => self.resume(),
            signal => {
                if signals::is_terminating(signal) {
                    self.termination_signal.get_or_insert(signal);
                }
                self.processes.signal_group(signal);
            }
        }
    }

    /// Passes signals on until the command and everything it started have exited; with
    /// `main_process_only`, until the command itself has. Cancel-safe.
    pub async fn wait(
        &mut self,
        signals: &mut Signals,
        main_process_only: bool,
    ) -> std::io::Result<ChildExit> {
        while !self.has_exited() && !self.check_for_hang() {
            tokio::select! {
                signal = signals.next() => self.pass_on(signal),
                () = sleep_until(self.hang_check.as_ref().map(|check| check.due)) => {}
            }
        }
        let had_terminal = self.terminal.as_ref().is_some_and(Terminal::is_given);
        // The first process stays a zombie meanwhile, which reserves its PID and the process group.
        while !main_process_only && !self.processes.running().is_empty() && !self.check_for_hang() {
            tokio::select! {
                signal = signals.next() => self.pass_on(signal),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
            self.reap_orphans();
        }
        if let Some(watchdog) = self.watchdog.take() {
            watchdog.finish();
        }
        self.kill_switch = None;
        self.terminal = None;
        let is_abandoned = self.is_abandoned;
        let status = if is_abandoned {
            ExitStatus::from_raw(self.termination_signal.unwrap_or(Signal::SIGKILL) as i32)
        } else {
            self.process.wait()?
        };
        Ok(ChildExit { status, had_terminal, is_abandoned })
    }

    /// Abandons a command that was told to end, if two checks in a row find all its processes dying.
    /// Returns whether it is abandoned.
    fn check_for_hang(&mut self) -> bool {
        if let Some(check) = &mut self.hang_check
            && check.due <= Instant::now()
        {
            let escalation = self.watchdog.as_ref().map(|watchdog| watchdog.escalation());
            let must_end =
                self.termination_signal.is_some() || escalation == Some(Escalation::Killed);
            let is_dying = must_end && self.processes.is_dying();
            self.is_abandoned |= is_dying && check.was_dying;
            *check = HangCheck { due: Instant::now() + HANG_CHECK_INTERVAL, was_dying: is_dying };
        }
        self.is_abandoned
    }

    /// Returns whether the first process has exited, without reaping it. Also handles a stopped
    /// command and reaps orphans.
    fn has_exited(&mut self) -> bool {
        let id = || Id::Pid(self.processes.group);
        let no_wait = WaitPidFlag::WNOHANG;
        let stop = waitid(id(), WaitPidFlag::WSTOPPED | no_wait);
        let exit = waitid(id(), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | no_wait);
        if let Ok(WaitStatus::Stopped(_, signal)) = stop {
            self.handle_stop(signal);
        }
        self.reap_orphans();
        match exit {
            Ok(WaitStatus::StillAlive) | Err(Errno::EINTR) => false,
            // nix returns an error if a real-time signal killed the process.
            Ok(_) | Err(_) => true,
        }
    }

    fn reap_orphans(&self) {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
        loop {
            let exited = waitid(Id::All, flags).ok().and_then(|status| status.pid());
            // The command's own zombie hides orphans that exited after it. That is harmless:
            // zombies do not count as running, and init reaps them when we exit.
            let Some(pid) = exited.filter(|pid| *pid != self.processes.group) else { return };
            let _ = waitpid(pid, Some(WaitPidFlag::WNOHANG));
        }
    }

    /// Handles a stopped command. If the terminal stopped it, stops this process too, so that the
    /// shell sees a stopped job.
    fn handle_stop(&mut self, signal: Signal) {
        let wants_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        if !wants_terminal && signal != Signal::SIGTSTP {
            return;
        }
        if let Some(terminal) = &mut self.terminal {
            if wants_terminal && !terminal.is_given() && terminal.is_ours() {
                terminal.hand_over(self.processes.group);
                self.processes.signal_group(Signal::SIGCONT);
                return;
            }
            terminal.take_back();
        }
        signals::stop(signal);
        // After SIGTTIN and SIGTTOU the command needs the terminal, so it must wait for a SIGCONT.
        if signal == Signal::SIGTSTP {
            self.resume();
        }
    }

    /// Continues the command, unless the watchdog is ending it.
    fn resume(&mut self) {
        if let Some(terminal) = &mut self.terminal
            && terminal.is_wanted()
        {
            terminal.hand_over(self.processes.group);
        }
        if self.watchdog.as_ref().is_none_or(|watchdog| watchdog.allows_running()) {
            self.processes.signal_group(Signal::SIGCONT);
        }
    }
}

impl Drop for ChildCommand {
    fn drop(&mut self) {
        if !self.is_abandoned
            && let Ok(None) = self.process.try_wait()
        {
            self.processes.kill();
            let _ = self.process.wait();
        }
    }
}

//! A job as `znode` sees it: passes signals and the terminal on, prints what the keeper reports, and
//! ends the job if the keeper dies. The job has a process group of its own.

mod launch;

use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgrp};
use tokio::time::Instant;

use super::channel::Peer;
use super::process_tree::{self, Waited, children, descendants, is_dying};
use super::protocol::{Extent, LateVariables, Order, Report};
use super::signals::{self, Signals};
use super::sleep_until;
use super::terminal::Terminal;
use super::witness::{Witness, has_seen_key};
use crate::cli::failure::{Failure, print_message};
pub use launch::{CommandLine, JobLock};

/// The time between attempts to kill the job of a keeper that has died.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check for a job that a mount keeps from dying.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long processes may outlive the command before a terminal is told of them.
const OUTLIVED_DELAY: Duration = Duration::from_millis(500);

/// Exit code if the command cannot be started, as flock(1) uses it (EX_UNAVAILABLE in sysexits.h).
pub const EXIT_NOT_STARTED: u8 = 69;
/// Exit code after the loss of a lock (EX_TEMPFAIL in sysexits.h).
pub const EXIT_LOST: u8 = 75;

#[derive(Clone, Copy, Debug)]
pub struct ChildExit {
    status: ExitStatus,
    /// The first terminating signal that the command got through `znode` or the terminal.
    pub signal: Option<Signal>,
    /// Whether the user has pressed Ctrl-C.
    is_interrupted: bool,
    /// Whether the job was ended because its lock was lost, or was about to be.
    pub is_lock_lost: bool,
    /// Whether the job was left to its keeper while it died.
    pub is_abandoned: bool,
}

impl ChildExit {
    /// Returns the exit code; 128 + N if signal N killed the command.
    pub fn code(&self) -> u8 {
        let signalled = || 128 + self.status.signal().unwrap_or_default();
        // Exit codes have eight bits.
        self.status.code().unwrap_or_else(signalled) as u8
    }

    /// Returns the exit code to exit with. After Ctrl-C, dies of SIGINT instead, as flock(1) does:
    /// bash continues a script unless its command has died of that signal.
    pub fn propagate(&self) -> ExitCode {
        if self.is_interrupted {
            return signals::die_of(Signal::SIGINT);
        }
        ExitCode::from(self.code())
    }
}

/// A job. Dropping it before its end kills it.
pub struct ChildCommand {
    keeper: Peer,
    group: Pid,
    program: String,
    /// The name of the lock, if the job has one.
    lock: Option<String>,
    /// Our children that do not belong to the job.
    earlier_children: Vec<Pid>,
    terminal: Option<Terminal>,
    witness: Option<Witness>,
    stage: Stage,
    exit: ChildExit,
    /// Only for a job on a mount.
    hang_check: Option<HangCheck>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    /// The command has exited before other processes. A terminal may still have to be told so.
    Outlived {
        tell_at: Option<Instant>,
    },
    /// The keeper has died, and its children are ours.
    Orphaned,
    Ended,
}

struct HangCheck {
    due: Instant,
    was_dying: bool,
}

/// Makes a call that may block in a mount, if `is_on_mount` in a way that signals can end.
fn blocking<T>(is_on_mount: bool, call: impl FnOnce() -> T) -> T {
    if is_on_mount { signals::interruptible(call) } else { call() }
}

fn not_started(program: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::with_code(format!("cannot run '{program}': {reason}"), EXIT_NOT_STARTED)
}

impl ChildCommand {
    /// Starts a job without a lock, and waits until its program runs.
    ///
    /// On a mount, the command may begin before this returns, and a signal then ends it through its
    /// death signal. A deferred signal would be worse: the command could exit with 0 before that is
    /// noticed.
    pub fn start(line: CommandLine<'_>) -> Result<ChildCommand, Failure> {
        let is_on_mount = line.is_on_mount;
        let mut child = ChildCommand::prepare(line)?;
        child.begin(Vec::new());
        loop {
            let report = blocking(is_on_mount, || child.keeper.receive_blocking());
            let is_started = matches!(report, Some(Report::Started));
            child.handle(report)?;
            if is_started || child.stage == Stage::Ended {
                return Ok(child);
            }
        }
    }

    /// Starts the keeper of a job, which then waits for [`ChildCommand::begin`].
    pub fn prepare(line: CommandLine<'_>) -> Result<ChildCommand, Failure> {
        let program = line.command.first().map(|program| program.to_string_lossy().into_owned());
        let program = program.unwrap_or_default();
        let lock = line.lock.as_ref().map(|lock| lock.name.clone());
        if (lock.is_some() || line.extent == Extent::All) && !process_tree::is_proc_ours() {
            let reason = "/proc shows another PID namespace, so its processes could not be ended \
                          (mount /proc anew, as 'unshare --mount-proc' does)";
            return Err(not_started(&program, reason));
        }
        let mut earlier_children = Vec::new();
        if lock.is_some() {
            let _ = nix::sys::prctl::set_child_subreaper(true);
            earlier_children = children(Pid::this());
        }

        let is_on_mount = line.is_on_mount;
        let started = blocking(is_on_mount, || {
            let keeper = Peer::start(|orders| line.spawn_keeper(orders));
            keeper.map(|keeper| (keeper.receive_blocking(), keeper))
        });
        let (group, keeper) = match started {
            Ok((Some(Report::Forked(group)), keeper)) => (Pid::from_raw(group), keeper),
            Ok((Some(Report::NotStarted(reason)), _)) => return Err(not_started(&program, reason)),
            Ok(_) => return Err(not_started(&program, "its keeper process has ended")),
            Err(error) => {
                return Err(not_started(&program, format!("cannot start its keeper: {error}")));
            }
        };
        let exit = ChildExit {
            status: ExitStatus::from_raw(libc::SIGKILL),
            signal: None,
            is_interrupted: false,
            is_lock_lost: false,
            is_abandoned: false,
        };
        Ok(ChildCommand {
            keeper,
            group,
            program,
            lock,
            earlier_children,
            terminal: None,
            witness: None,
            stage: Stage::Running,
            exit,
            hang_check: is_on_mount.then(|| HangCheck { due: Instant::now(), was_dying: false }),
        })
    }

    /// Lets the job run its program: at once, or as soon as its lock is confirmed.
    pub fn begin(&mut self, variables: LateVariables) {
        self.terminal = Terminal::open();
        if self.terminal.as_ref().is_some_and(Terminal::is_wanted) {
            self.give_terminal();
        }
        self.order(&Order::Start(variables));
    }

    /// Passes signals on until the job has ended. Fails if its program cannot be run. Cancel-safe.
    pub async fn wait(&mut self, signals: &mut Signals) -> Result<ChildExit, Failure> {
        while self.stage != Stage::Ended {
            let is_orphaned = self.stage == Stage::Orphaned;
            let tell_at = if let Stage::Outlived { tell_at } = self.stage { tell_at } else { None };
            tokio::select! {
                packet = self.keeper.socket.receive(), if !is_orphaned => {
                    self.handle(packet.map(|(report, _)| report))?;
                }
                signal = signals.next() => self.pass_on(signal),
                () = sleep_until(self.hang_check.as_ref().map(|check| check.due)) => {
                    self.check_for_hang();
                }
                () = sleep_until(tell_at) => self.tell_of_remaining(),
                () = tokio::time::sleep(KILL_INTERVAL), if is_orphaned => self.kill_orphans(),
            }
        }

        // A signal to all processes of a service may have ended the job before this one has read it.
        if let Some(signal) = signals.pending_terminating().await {
            self.note(signal);
        }
        self.take_terminal();
        self.terminal = None;
        Ok(self.exit)
    }

    fn order(&self, order: &Order) {
        self.keeper.socket.send(order, None);
    }

    fn say(&self, message: &str) {
        print_message(&format!("{}: {message}", self.lock.as_ref().unwrap_or(&self.program)));
    }

    /// `None` means that the keeper has died.
    fn handle(&mut self, report: Option<Report>) -> Result<(), Failure> {
        match report {
            Some(Report::Forked(_) | Report::Started) => {}
            Some(Report::NotStarted(reason)) => return Err(not_started(&self.program, reason)),
            Some(Report::Stopped(signal)) => {
                if let Ok(signal) = Signal::try_from(signal) {
                    self.handle_stop(signal);
                }
            }
            Some(Report::Outlived) => {
                self.take_terminal();
                self.stage = Stage::Outlived { tell_at: Some(Instant::now() + OUTLIVED_DELAY) };
            }
            Some(Report::Dismissing(message)) => self.say(&message),
            Some(Report::Losing(message)) => {
                self.exit.is_lock_lost = true;
                self.say(&message);
            }
            Some(Report::Ended { status, is_lock_lost }) => {
                self.exit.status = ExitStatus::from_raw(status);
                self.exit.is_lock_lost = is_lock_lost;
                self.stage = Stage::Ended;
            }
            // The kernel has sent the death signal.
            None if self.lock.is_none() => self.stage = Stage::Ended,
            None => {
                self.stage = Stage::Orphaned;
                self.kill_orphans();
                self.say("the keeper process has ended; killing the command");
            }
        }
        Ok(())
    }

    /// Returns our children that belong to the job. A dying keeper may still be one.
    fn roots(&self) -> Vec<Pid> {
        let mut roots = children(Pid::this());
        roots.retain(|child| !self.earlier_children.contains(child));
        roots
    }

    fn kill_orphans(&mut self) {
        self.reap();
        let roots = self.roots();
        process_tree::signal_all(&roots, Signal::SIGKILL, getpgrp());
        if roots.is_empty() {
            self.stage = Stage::Ended;
        }
    }

    /// Reaps our children. As PID 1 or a subreaper, this process also has the orphans of other jobs.
    fn reap(&mut self) {
        while let Waited::Child(pid, status) = process_tree::wait_for_any(0) {
            self.earlier_children.retain(|child| *child != pid);
            if self.witness.take_if(|witness| witness.is(pid)).is_some() && has_seen_key(status) {
                self.handle_interrupt();
                self.witness = Witness::join(self.group).ok();
            }
        }
    }

    /// Records a terminating signal to this process.
    fn note(&mut self, signal: Signal) {
        self.exit.signal.get_or_insert(signal);
        if signal == Signal::SIGINT && self.has_terminal() {
            self.exit.is_interrupted = true;
        }
    }

    fn has_terminal(&self) -> bool {
        self.terminal.as_ref().is_some_and(Terminal::is_ours)
    }

    fn pass_on(&mut self, signal: Signal) {
        if signals::is_terminating(signal) {
            self.note(signal);
        }
        match signal {
            Signal::SIGCHLD => self.reap(),
            // The shell moved us to the foreground or the background.
            Signal::SIGCONT => self.resume(),
            // No command is left whose stop would be reported.
            Signal::SIGTSTP if self.stage != Stage::Running => signals::stop(signal),
            // A key answers `tell_of_remaining`. An earlier signal may be a copy of the one that has ended
            // a mere wrapper of the job, since timeout(1), the helper and the keeper pass theirs on.
            Signal::SIGINT | Signal::SIGQUIT
                if self.stage == (Stage::Outlived { tell_at: None }) && self.has_terminal() =>
            {
                self.order(&Order::TerminateUnreached(signal as i32));
                self.order(&Order::Signal(signal as i32));
            }
            _ => self.order(&Order::Signal(signal as i32)),
        }
    }

    /// Handles Ctrl-C, which the terminal has sent only to the job. The user also meant `znode` and
    /// the script that runs it.
    fn handle_interrupt(&mut self) {
        self.exit.signal.get_or_insert(Signal::SIGINT);
        self.exit.is_interrupted = true;
        self.order(&Order::Interrupted);
        signals::signal_own_group(Signal::SIGINT);
    }

    fn dismiss_witness(&mut self) {
        if self.witness.take().is_some_and(Witness::dismiss) {
            self.handle_interrupt();
        }
    }

    fn give_terminal(&mut self) {
        let Some(terminal) = self.terminal.as_mut().filter(|terminal| terminal.is_ours()) else {
            return;
        };
        if self.witness.is_none() {
            self.witness = Witness::join(self.group).ok();
        }
        terminal.hand_over(self.group);
    }

    /// Takes the terminal from a command that has exited.
    fn take_terminal(&mut self) {
        let Some(terminal) = &mut self.terminal else { return };
        let was_given = terminal.is_given();
        terminal.take_back();
        self.dismiss_witness();
        // A program that reads the key itself raises the signal only for itself.
        if was_given && self.exit.status.signal() == Some(libc::SIGINT) && !self.exit.is_interrupted
        {
            self.handle_interrupt();
        }
    }

    fn tell_of_remaining(&mut self) {
        self.stage = Stage::Outlived { tell_at: None };
        let mut remaining = descendants(self.keeper.pid());
        remaining.retain(|process| !is_dying(*process));
        if !remaining.is_empty() && !self.exit.is_lock_lost && std::io::stderr().is_terminal() {
            self.say(&format!(
                "the command has exited; waiting for process {}, which it has left running",
                process_tree::describe(&remaining)
            ));
        }
    }

    /// Abandons a job that was told to end, if two checks in a row find all its processes dying.
    fn check_for_hang(&mut self) {
        let is_orphaned = self.stage == Stage::Orphaned;
        let must_end = self.exit.signal.is_some() || self.exit.is_lock_lost || is_orphaned;
        let is_dying = must_end && {
            let roots = if is_orphaned { self.roots() } else { children(self.keeper.pid()) };
            !roots.is_empty() && process_tree::with_descendants(&roots).into_iter().all(is_dying)
        };
        let next = HangCheck { due: Instant::now() + HANG_CHECK_INTERVAL, was_dying: is_dying };
        if self.hang_check.replace(next).is_some_and(|last| last.was_dying) && is_dying {
            let signal = self.exit.signal.unwrap_or(Signal::SIGKILL);
            self.exit.status = ExitStatus::from_raw(signal as i32);
            self.exit.is_abandoned = true;
            self.stage = Stage::Ended;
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
            if wants_terminal && terminal.is_ours() {
                self.give_terminal();
                return self.order(&Order::Signal(libc::SIGCONT));
            }
            terminal.take_back();
        }
        signals::stop(signal);
        // After SIGTTIN and SIGTTOU the command needs the terminal, so it must wait for a SIGCONT.
        if signal == Signal::SIGTSTP {
            self.resume();
        }
    }

    fn resume(&mut self) {
        if self.stage == Stage::Running && self.terminal.as_ref().is_some_and(Terminal::is_wanted) {
            self.give_terminal();
        }
        self.order(&Order::Signal(libc::SIGCONT));
    }
}

impl Drop for ChildCommand {
    fn drop(&mut self) {
        if self.stage != Stage::Ended || self.exit.is_abandoned {
            self.order(&Order::Kill);
        }
    }
}

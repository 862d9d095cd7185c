//! A job as `znode` sees it: prints what the keeper reports, and ends the job if the keeper dies.
//! [`control`] passes signals and the terminal on.

mod control;
mod launch;

use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgrp};
use tokio::time::Instant;

use super::channel::Peer;
pub use super::exit::ChildExit;
use super::policy::{Command, Event, Foreground};
use super::process_tree::{self, Waited, children, descendants, is_dying};
use super::protocol::{Extent, LateVariables, Order, Report};
use super::signals::{self, Signals};
use super::sleep_until;
use super::terminal::Terminal;
use super::witness::Witness;
use crate::cli::failure::{Failure, print_message};
pub use launch::{CommandLine, JobLock};

/// The time between attempts to kill the job of a keeper that has died.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check for a job that a mount keeps from dying.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long processes may outlive the command before a terminal is told of them.
const OUTLIVED_DELAY: Duration = Duration::from_millis(500);
/// How often to check whether a command with the terminal has formed a group. No event tells that.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Exit code if the command cannot be started, as flock(1) uses it (EX_UNAVAILABLE in sysexits.h).
pub const EXIT_NOT_STARTED: u8 = 69;

/// A job. Dropping it before its end kills it.
pub struct ChildCommand {
    keeper: Peer,
    command: Pid,
    /// The process group that gets the terminal.
    group: Pid,
    program: String,
    /// The name of the lock, if the job has one.
    lock: Option<String>,
    /// Our children that do not belong to the job.
    earlier_children: Vec<Pid>,
    terminal: Option<Terminal>,
    witness: Option<Witness>,
    /// Whether we have undone a stop that the command may yet repeat with SIGSTOP, as runuser(1) does.
    expects_late_stop: bool,
    /// Whether this process keeps the session alive. Otherwise a mount does.
    holds_session: bool,
    /// Our own stop, while it waits for that of the command.
    deferred_stop: Option<control::Stop>,
    /// Grows when we stop or continue the job, which settles all stops of the command up to then.
    round: u64,
    /// What a signal to `znode` counts as.
    received: Event,
    /// A signal that is withheld, and has not been returned yet.
    drain_request: Option<Signal>,
    stage: Stage,
    exit: ChildExit,
    /// Only for a job on a mount.
    hang_check: Option<HangCheck>,
}

pub enum JobEvent {
    DrainRequested(Signal),
    Ended(ChildExit),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    /// The command has exited before other processes. A terminal may still have to be told so.
    Outlived {
        report_at: Option<Instant>,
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
        let (command, group, keeper) = match started {
            Ok((Some(Report::Forked { command, group }), keeper)) => {
                (Pid::from_raw(command), Pid::from_raw(group), keeper)
            }
            Ok((Some(Report::NotStarted(reason)), _)) => return Err(not_started(&program, reason)),
            Ok(_) => return Err(not_started(&program, "its keeper process has ended")),
            Err(error) => {
                return Err(not_started(&program, format!("cannot start its keeper: {error}")));
            }
        };
        let terminal = Terminal::open();
        let witness =
            terminal.as_ref().and_then(|_| blocking(is_on_mount, || Witness::join(group)));
        Ok(ChildCommand {
            keeper,
            command,
            group,
            program,
            lock,
            earlier_children,
            terminal,
            witness,
            expects_late_stop: false,
            holds_session: !is_on_mount,
            deferred_stop: None,
            round: 0,
            received: Event::Received,
            drain_request: None,
            stage: Stage::Running,
            exit: ChildExit::new(),
            hang_check: is_on_mount.then(|| HangCheck { due: Instant::now(), was_dying: false }),
        })
    }

    /// Lets the job run its program: at once, or as soon as its lock is confirmed.
    pub fn begin(&mut self, variables: LateVariables) {
        self.offer_terminal();
        self.order(&Order::Start(variables));
    }

    /// Passes signals on until the job has ended. Fails if its program cannot be run. Cancel-safe.
    pub async fn wait(&mut self, signals: &mut Signals) -> Result<ChildExit, Failure> {
        loop {
            if let JobEvent::Ended(exit) = self.next(signals).await? {
                return Ok(exit);
            }
        }
    }

    /// Like [`ChildCommand::wait`], and also returns for each signal that it withholds.
    pub async fn next(&mut self, signals: &mut Signals) -> Result<JobEvent, Failure> {
        while self.stage != Stage::Ended {
            if let Some(signal) = self.drain_request.take() {
                return Ok(JobEvent::DrainRequested(signal));
            }
            let is_orphaned = self.stage == Stage::Orphaned;
            let may_form_group = self.group != self.command && self.foreground() == Foreground::Job;
            let report_at =
                if let Stage::Outlived { report_at } = self.stage { report_at } else { None };
            tokio::select! {
                packet = self.keeper.socket.receive(), if !is_orphaned => {
                    self.handle(packet.map(|(report, _)| report))?;
                }
                signal = signals.next() => match signal {
                    Signal::SIGCHLD => self.reap(),
                    _ => self.react(self.command_state(), self.received, signal),
                },
                key = async { self.witness.as_ref()?.next_key().await }, if self.witness.is_some() => {
                    match key {
                        Some(key) => self.react_to_key(key),
                        None => self.witness = None,
                    }
                }
                () = tokio::time::sleep(GROUP_CHECK_INTERVAL), if may_form_group => {
                    if self.follow_command() {
                        self.continue_job();
                    }
                }
                () = sleep_until(self.hang_check.as_ref().map(|check| check.due)) => {
                    self.check_for_hang();
                }
                () = sleep_until(report_at) => self.report_remaining_processes(),
                () = tokio::time::sleep(KILL_INTERVAL), if is_orphaned => self.kill_orphans(),
            }
        }

        // A signal to all processes of a service may have ended the job before this one has read it.
        for signal in signals.pending_terminating().await {
            self.react(Command::HasExited, Event::Received, signal);
        }
        self.dismiss_witness();
        if let Some(signal) = self.exit.unexplained_signal() {
            self.react(Command::HasExited, Event::Killed, signal);
        }
        self.terminal = None;
        Ok(JobEvent::Ended(self.exit))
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
            Some(Report::Forked { .. } | Report::Started) => {}
            Some(Report::NotStarted(reason)) => return Err(not_started(&self.program, reason)),
            Some(Report::Stopped { signal, round }) => {
                if let Ok(signal) = Signal::try_from(signal) {
                    self.react_to_stop(signal, round);
                }
            }
            Some(Report::Outlived) => {
                self.end_job_control();
                self.stage = Stage::Outlived { report_at: Some(Instant::now() + OUTLIVED_DELAY) };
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
        while let Waited::Child(pid, status) = process_tree::wait_for_any(libc::WUNTRACED) {
            let is_witness = self.witness.as_ref().is_some_and(|witness| witness.pid() == pid);
            match status.stopped_signal().map(Signal::try_from) {
                None => self.earlier_children.retain(|child| *child != pid),
                // Whoever has paused the group will continue only that, and not us.
                Some(Ok(Signal::SIGSTOP)) if is_witness => self.resume_witness(),
                Some(Ok(signal)) if is_witness => {
                    self.react(self.command_state(), Event::Stopped, signal);
                }
                Some(_) => {}
            }
        }
    }

    fn report_remaining_processes(&mut self) {
        self.stage = Stage::Outlived { report_at: None };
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
}

impl Drop for ChildCommand {
    fn drop(&mut self) {
        if self.stage != Stage::Ended || self.exit.is_abandoned {
            self.order(&Order::Kill);
        }
    }
}

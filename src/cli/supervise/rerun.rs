//! Runs a command after each burst of changes, one run at a time: the option `--exec`, and
//! `znode fs watch`.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::child::{ChildCommand, CommandLine};
use super::process_tree::{Waited, wait_for_any};
use super::protocol::Extent;
use super::signals::{self, Signals};
use super::sleep_until;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::reader_closed;
use crate::cli::watch::change_batch::ChangeBatch;

/// The pause before a failed run is repeated. It doubles with each failure in a row.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

pub struct Rerun<'a> {
    command: &'a [OsString],
    debounce: Duration,
    /// The watched znode or file.
    path: &'a str,
    is_on_mount: bool,
    environment: Vec<(&'static str, String)>,
    /// The changes for the next run.
    pub changes: ChangeBatch,
    /// Whether changes are only collected.
    pub is_paused: bool,
    /// Whether a failed run is repeated.
    pub retries: bool,
    child: Option<ChildCommand>,
    /// The changes of the run in progress.
    running: ChangeBatch,
    retry_at: Option<Instant>,
    retry_pause: Duration,
}

pub enum RunEvent {
    /// The command has started with all changes so far.
    Started,
    /// A failure of the command is reported already.
    Exited { code: u8 },
    /// This process must end. No command is running.
    Terminated(Signal),
}

impl<'a> Rerun<'a> {
    pub fn new(
        command: &'a [OsString],
        debounce: Duration,
        path: &'a str,
        mut environment: Vec<(&'static str, String)>,
    ) -> Rerun<'a> {
        environment.push(("ZNODE_WATCH_PATH", path.into()));
        Rerun {
            command,
            debounce,
            path,
            is_on_mount: false,
            environment,
            changes: ChangeBatch::default(),
            is_paused: false,
            retries: true,
            child: None,
            running: ChangeBatch::default(),
            retry_at: None,
            retry_pause: RETRY_PAUSE_MIN,
        }
    }

    /// For a path on a mount: the command gets no variables.
    pub fn on_mount(command: &'a [OsString], debounce: Duration, path: &'a str) -> Rerun<'a> {
        let rerun = Rerun::new(command, debounce, path, Vec::new());
        Rerun { is_on_mount: true, environment: Vec::new(), ..rerun }
    }

    /// Changes a variable for later runs.
    pub fn set_variable(&mut self, name: &'static str, value: String) {
        self.environment.retain(|(other, _)| *other != name);
        self.environment.push((name, value));
    }

    /// Returns whether no run is in progress or due.
    pub fn is_idle(&self) -> bool {
        self.child.is_none() && self.due().is_none()
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    fn due(&self) -> Option<Instant> {
        if self.is_paused { None } else { self.wanted_at() }
    }

    /// Returns when the next run would start without a pause; `None` during a run.
    pub fn wanted_at(&self) -> Option<Instant> {
        if self.child.is_some() {
            return None;
        }
        self.changes.due(self.debounce).into_iter().chain(self.retry_at).min()
    }

    /// Waits for the running command to exit or, if none is running, starts the next run when it is
    /// due. Fails only if the command cannot start. Cancel-safe.
    pub async fn next(&mut self, signals: &mut Signals) -> Result<RunEvent, Failure> {
        let Some(child) = &mut self.child else {
            return tokio::select! {
                () = sleep_until(self.due()) => self.start(),
                signal = reap_until_terminated(signals) => Ok(RunEvent::Terminated(signal)),
            };
        };
        let exit = child.wait(signals).await;
        self.child = None;
        let exit = exit?;
        let (code, signal) = (exit.code(), exit.signal);
        let program = self.command[0].to_string_lossy();
        let failure = (code != 0).then(|| format!("'{program}' failed with exit status {code}"));
        let changes = std::mem::take(&mut self.running);
        match failure {
            None => self.retry_pause = RETRY_PAUSE_MIN,
            Some(failure) if self.retries && signal.is_none() => {
                self.changes.restore(changes);
                self.retry_later(&failure);
            }
            Some(failure) => print_message(&format!("{}: {failure}", self.path)),
        }
        Ok(signal.map_or(RunEvent::Exited { code }, RunEvent::Terminated))
    }

    /// Reports a failure, and schedules the next attempt. A change can start it sooner.
    pub fn retry_later(&mut self, failure: &str) {
        let pause = self.retry_pause;
        self.retry_at = Some(Instant::now() + pause);
        self.retry_pause = RETRY_PAUSE_MAX.min(pause * 2);
        print_message(&format!("{}: {failure}; retrying in {} s", self.path, pause.as_secs()));
    }

    fn start(&mut self) -> Result<RunEvent, Failure> {
        let mut environment = self.environment.clone();
        if !self.is_on_mount {
            environment.extend(self.changes.environment());
        }
        self.changes.cancel_run();
        self.retry_at = None;
        let line = CommandLine::new(self.command, Extent::Command, Signal::SIGTERM);
        let line = CommandLine { environment, is_on_mount: self.is_on_mount, ..line };
        self.child = Some(ChildCommand::start(line)?);
        self.running = std::mem::take(&mut self.changes);
        Ok(RunEvent::Started)
    }
}

/// Returns the next terminating signal. As PID 1 or a subreaper, this process inherits the daemons of
/// earlier runs.
async fn reap_until_terminated(signals: &mut Signals) -> Signal {
    loop {
        while let Waited::Child(..) = wait_for_any(0) {}
        match signals.next().await {
            signal if signals::is_terminating(signal) => return signal,
            Signal::SIGTSTP => signals::stop(Signal::SIGTSTP),
            _ => {}
        }
    }
}

/// Resolves when the reader of standard output has closed it. A watch outlasts its terminal.
pub async fn output_closed() {
    if std::io::stdout().is_terminal() {
        std::future::pending().await
    } else {
        reader_closed().await
    }
}

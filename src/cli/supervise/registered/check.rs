//! Runs the health check of `--check`. Each run has a keeper, so nothing that it starts outlives it or
//! `znode`. Unlike a job, it gets no signals, no input and no terminal.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use nix::sys::signal::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use crate::cli::supervise::channel::Peer;
use crate::cli::supervise::child::CommandLine;
use crate::cli::supervise::protocol::{Extent, Order, Report};

const SHELL: &str = "/bin/sh";

/// How many bytes from the end of the output go into a message.
const OUTPUT_LENGTH_MAX: usize = 300;

/// The shell's exit status if the line has started a background job. Common programs do not use it.
const EXIT_BACKGROUND: i32 = 213;

pub struct Check<'a> {
    command: [OsString; 5],
    environment: &'a [(&'static str, String)],
    run: Option<io::Result<Run>>,
    /// The end of what the last run has printed.
    output: Vec<u8>,
}

struct Run {
    keeper: Peer,
    pipe: Option<Receiver>,
}

impl<'a> Check<'a> {
    pub fn new(line: Option<&OsStr>, environment: &'a [(&'static str, String)]) -> Check<'a> {
        let line = line.unwrap_or_default();
        let command = [SHELL.into(), "-c".into(), script().into(), SHELL.into(), line.into()];
        Check { command, environment, run: None, output: Vec::new() }
    }

    pub fn start(&mut self) {
        self.output.clear();
        self.run = Some(self.spawn());
    }

    fn spawn(&self) -> io::Result<Run> {
        let (reader, writer) = io::pipe()?;
        let pipe = Receiver::from_owned_fd(reader.into())?;
        let line = CommandLine {
            environment: self.environment.to_vec(),
            output: Some(writer.into()),
            ..CommandLine::new(&self.command, Extent::All, Signal::SIGKILL)
        };
        let keeper = Peer::start(|orders| line.spawn_keeper(orders))?;
        keeper.socket.send(&Order::Start(Vec::new()), None);
        Ok(Run { keeper, pipe: Some(pipe) })
    }

    pub fn kill(&self) {
        if let Some(Ok(run)) = &self.run {
            run.keeper.socket.send(&Order::Kill, None);
        }
    }

    /// Waits for the end of the run, and returns why it has failed. Stays pending without a run.
    /// Cancel-safe.
    pub async fn result(&mut self) -> Option<String> {
        let result = match &mut self.run {
            None => std::future::pending().await,
            Some(Err(error)) => Err(format!("cannot be run: {error}")),
            Some(Ok(run)) => run.finish(&mut self.output).await,
        };
        self.run = None;
        result.err()
    }

    /// Returns the end of the output as one line.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&self.output).split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

impl Run {
    async fn finish(&mut self, output: &mut Vec<u8>) -> Result<(), String> {
        let mut buffer = [0; 4096];
        loop {
            let Run { keeper, pipe } = self;
            // The output comes first, so that all of it is read before the result counts.
            tokio::select! {
                biased;
                read = async { pipe.as_mut()?.read(&mut buffer).await.ok() }, if pipe.is_some() => {
                    match read {
                        None | Some(0) => *pipe = None,
                        Some(length) => {
                            output.extend(&buffer[..length]);
                            output.drain(..output.len().saturating_sub(OUTPUT_LENGTH_MAX));
                        }
                    }
                }
                report = keeper.socket.receive() => match report.map(|(report, _)| report) {
                    Some(Report::Outlived) => keeper.socket.send(&Order::Kill, None),
                    Some(Report::NotStarted(reason)) => {
                        return Err(format!("cannot be run: {reason}"));
                    }
                    Some(Report::Ended { status, .. }) => return judge(ExitStatus::from_raw(status)),
                    Some(_) => {}
                    None => return Err("its keeper process has ended".into()),
                },
            }
        }
    }
}

/// Returns a script that runs its argument as a line without arguments.
///
/// The status of a background job is lost, so dash would let `curl URL &>/dev/null` always pass. The
/// trap covers a line that calls `exit`, and the second test one that sets its own trap. A line that
/// does both, or calls `exec`, is not checked.
fn script() -> String {
    let refuse_jobs = format!(r#"[ -z "${{!-}}" ] || exit {EXIT_BACKGROUND}"#);
    format!(
        r#"exec </dev/null 2>&1; trap '{refuse_jobs}' EXIT; eval "shift; $1"
        set -- "$?"; {refuse_jobs}; exit "$1""#
    )
}

fn judge(status: ExitStatus) -> Result<(), String> {
    match status.code() {
        Some(0) => Ok(()),
        Some(EXIT_BACKGROUND) => Err(format!(
            "'&' has started a background job in {SHELL}: quote URLs, and write '>/dev/null 2>&1' \
             for '&>/dev/null'"
        )),
        Some(code) => Err(format!("exit status {code}")),
        None => Err(format!("killed by signal {}", status.signal().unwrap_or_default())),
    }
}

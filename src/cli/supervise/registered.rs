//! Runs a command while something is registered: the common part of `znode register` and `znode fs
//! register`. Unlike a lock, a registration that is lost does not end the command.
//!
//! [`service`] decides when the entry exists, and a [`Registry`] keeps it through outages.

mod check;
mod service;

use std::ffi::OsString;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::child::{ChildCommand, CommandLine, JobEvent};
use super::exit::Ending;
use super::protocol::Extent;
use super::signals::{Signals, parse_stop_signal};
use super::sleep_until;
use crate::cli::arguments::{parse_duration, parse_wait};
use crate::cli::failure::{Failure, print_message};
use check::Check;
use service::{Effect, Event, Service};
pub use service::{Obstacle, Occasion, is_retried};

// The options of both commands.
#[derive(Debug, clap::Args)]
pub struct ServiceOptions {
    /// Be registered only while this command line succeeds. /bin/sh runs it, and it counts as failed
    /// if it starts a background job with &
    #[arg(long, value_name = "LINE", value_parser = OsStringValueParser::new().try_map(parse_check))]
    check: Option<OsString>,
    /// Pause between two checks
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2s")]
    #[arg(requires = "check")]
    check_interval: Duration,
    /// Kill a check after this time, and count it as failed
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    #[arg(requires = "check")]
    check_timeout: Duration,
    /// Register after this many successful checks in a row
    #[arg(long, value_name = "N", default_value = "1", requires = "check")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_successes: u32,
    /// Deregister after this many failed checks in a row
    #[arg(long, value_name = "N", default_value = "3", requires = "check")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_failures: u32,
    /// On SIGTERM, or SIGINT without a terminal, deregister and wait this long before passing the
    /// signal on; a second one ends the wait
    #[arg(long, value_name = "TIME", value_parser = parse_wait)]
    drain: Option<Duration>,
    /// Also drain when znode gets this signal, such as QUIT for nginx. A key on the terminal goes
    /// straight to the command
    #[arg(long, value_name = "SIGNAL", value_parser = parse_stop_signal, requires = "drain")]
    pub stop_signal: Option<Signal>,
}

fn parse_check(line: OsString) -> Result<OsString, &'static str> {
    if line.as_encoded_bytes().trim_ascii().is_empty() {
        return Err("an empty check would always pass (is a variable unset?)");
    }
    Ok(line)
}

pub enum Change {
    /// The entry exists, with this path.
    Added(String),
    /// It cannot be created, or has ended for good.
    Failed(Failure),
}

/// Keeps an ephemeral znode or file.
pub trait Registry {
    /// Begins to create the entry, and to create it again in each new session.
    fn add(&mut self, occasion: Occasion);
    /// Removes it in the background, or stops creating it.
    fn remove(&mut self);
    /// Returns what has become of the last `add`. Stays pending after `remove`. Cancel-safe.
    async fn next(&mut self) -> Change;
}

pub struct RegisteredJob<'a> {
    pub command: &'a [OsString],
    pub options: &'a ServiceOptions,
    /// What the user has asked to register.
    pub name: &'a str,
    pub environment: Vec<(&'static str, String)>,
    pub is_on_mount: bool,
}

impl RegisteredJob<'_> {
    /// The entry may still exist afterwards.
    pub async fn run(
        mut self,
        registry: &mut impl Registry,
        signals: &mut Signals,
    ) -> Result<Ending, Failure> {
        // With a check, the command is not given the path: a write would create an absent file for good.
        if self.options.check.is_none() {
            registry.add(Occasion::BeforeCommand);
            tokio::select! {
                change = registry.next() => match change {
                    Change::Added(path) => self.environment.push(("ZNODE_REGISTERED_PATH", path)),
                    Change::Failed(failure) => return Err(failure),
                },
                signal = signals.next_terminating() => return Ok(Ending::Signal(signal)),
            }
        }

        let mut child = ChildCommand::start(CommandLine {
            environment: self.environment.clone(),
            is_on_mount: self.is_on_mount,
            ..CommandLine::new(self.command, Extent::All, Signal::SIGTERM)
        })?;
        if self.options.drain.is_some() {
            child.drain_first(self.options.stop_signal);
        }
        self.supervise(child, registry, signals).await
    }

    async fn supervise(
        &self,
        mut child: ChildCommand,
        registry: &mut impl Registry,
        signals: &mut Signals,
    ) -> Result<Ending, Failure> {
        let started = Instant::now();
        let mut service = Service::new(self.options);
        let mut check = Check::new(self.options.check.as_deref(), &self.environment);
        let mut ending = None;
        loop {
            let event = tokio::select! {
                biased;
                event = child.next(signals) => match event? {
                    JobEvent::DrainRequested(signal) => Event::DrainRequested(signal),
                    JobEvent::Ended(exit) => {
                        ending = Some(exit.ending(None));
                        Event::Exited
                    }
                },
                change = registry.next() => match change {
                    Change::Added(_) => Event::Added,
                    Change::Failed(failure) => Event::Failed(self.reason(&failure)),
                },
                () = sleep_until(service.due().map(|due| started + due)) => {
                    Event::Due { output: check.output() }
                }
                failure = check.result() => Event::Checked { failure, output: check.output() },
            };

            for effect in service.step(event, started.elapsed()) {
                match effect {
                    Effect::StartCheck => check.start(),
                    Effect::KillCheck => check.kill(),
                    Effect::Add(occasion) => registry.add(occasion),
                    Effect::Remove => registry.remove(),
                    Effect::Terminate(signal) => child.terminate(signal),
                    Effect::Say(message) => print_message(&format!("{}: {message}", self.name)),
                }
            }
            if let Some(ending) = ending {
                return Ok(if service.is_refused() { Ending::Code(1) } else { ending });
            }
        }
    }

    /// Returns the message of a failure without the name at its start.
    fn reason(&self, failure: &Failure) -> String {
        let message = failure.message();
        message.strip_prefix(&format!("{}: ", self.name)).unwrap_or(message).into()
    }
}

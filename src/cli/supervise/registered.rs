//! Runs a command while something is registered: the common part of `znode register` and `znode fs
//! register`. Unlike a lock, a registration that is lost does not end the command.

use std::ffi::OsString;

use nix::sys::signal::Signal;

use super::child::{ChildCommand, ChildExit, CommandLine};
use super::protocol::Extent;
use super::signals::Signals;
use crate::cli::failure::{Failure, print_message};

pub struct RegisteredJob<'a> {
    pub command: &'a [OsString],
    /// What the user has asked to register.
    pub name: &'a str,
    /// What is registered.
    pub path: String,
    pub environment: Vec<(&'static str, String)>,
    pub is_on_mount: bool,
}

impl RegisteredJob<'_> {
    /// `lost` resolves with the reason if the registration ends for good.
    pub async fn run(
        self,
        lost: impl Future<Output = String>,
        signals: &mut Signals,
    ) -> Result<ChildExit, Failure> {
        let RegisteredJob { command, name, path, mut environment, is_on_mount } = self;
        environment.push(("ZNODE_REGISTERED_PATH", path));
        let line = CommandLine::new(command, Extent::All, Signal::SIGTERM);
        let mut child = ChildCommand::start(CommandLine { environment, is_on_mount, ..line })?;
        tokio::select! {
            exit = child.wait(signals) => return exit,
            reason = lost => print_message(&format!(
                "{name}: no longer registered: {reason}; the command continues"
            )),
        }
        child.wait(signals).await
    }
}

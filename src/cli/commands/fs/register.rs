//! `znode fs register`: keeps an ephemeral file while a command runs.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Cursor};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use super::write::collect;
use super::{ANSWER_GRACE, End, absolute, failed, file_parser, within};
use crate::cli::failure::{Failure, print_message};
use crate::cli::fs::link::{CheckRegistration, Connection, Register, RegisterReply, Replies};
use crate::cli::supervise::exit::Ending;
use crate::cli::supervise::registered::{
    Change, Occasion, RegisteredJob, Registry, ServiceOptions,
};
use crate::cli::supervise::signals::Signals;

/// Keep an ephemeral file while a command runs
///
/// Creates FILE with DATA, along with any missing directories, and runs the command. FILE is
/// removed when the command and everything it started have exited. Killing znode removes FILE and
/// also ends those processes. Signals, the terminal and the exit status are handled as by 'znode fs
/// flock'.
///
/// If this host's session ends, FILE disappears, but the command keeps running. znode creates FILE
/// again with DATA after the outage or the restart of the mount.
///
/// If FILE already exists and is ephemeral, for example from an earlier instance, znode waits up to
/// three session timeouts for it to disappear. If someone removes FILE while the command runs, FILE
/// is not created again. If another host takes FILE during an outage, the command keeps running,
/// and znode waits to get FILE back. If only one instance may run at a time, use 'znode fs flock'
/// instead.
///
/// If FILE is NAME@seq, the file is named NAME plus a ten-digit counter, and gets a new number each
/// time it is created. Such files appear in the order of their numbers, and are empty for an
/// instant before they get DATA.
///
/// With --check, the command starts first, and FILE exists only while the check passes. If FILE then
/// cannot be created for a reason other than an outage, znode stops the command and exits with 1.
/// Once FILE has existed, znode instead keeps trying, for example while a quota is full. The command
/// must not write to FILE, since that would create a permanent file while FILE is absent.
///
/// --drain works only if the signal goes to znode alone, so set KillMode=mixed in a systemd unit.
/// Otherwise systemd signals the command directly. In that case znode removes FILE, sends no second
/// SIGTERM, and exits when the command does.
#[derive(Debug, clap::Args)]
#[command(override_usage = "znode fs register [OPTIONS] <FILE> <CMD>...")]
#[command(after_help = "\
Examples:
  znode fs register -d 10.0.0.1:80 /mnt/zk/shared/web/$(uname -n) nginx -g 'daemon off;'
  znode fs register -d 10.0.0.1:80 --check 'curl -fs localhost/health' --drain 5s web/web1 server
  znode fs register -d 10.0.0.1:80 web/member_@seq run-server

Environment of the command:
  ZNODE_REGISTERED_PATH   the absolute path of FILE. With @seq, it includes the counter of the first
                          registration. It is not set with --check

Exit status: that of the command, or 128 + N if signal N killed it; 69 if the command cannot be run;
1 if FILE is taken, or on other failures; 2 on usage errors.")]
pub struct RegisterCommand {
    /// Content of the file, or - to read standard input
    #[arg(short, long, allow_hyphen_values = true)]
    data: Option<OsString>,
    #[command(flatten)]
    service: ServiceOptions,
    /// File to create, on a mount
    #[arg(value_parser = file_parser(), value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Command and arguments, run without a shell
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl RegisterCommand {
    pub(super) async fn run(
        self,
        helper: &Connection,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        signals.catch_stop_signal(self.service.stop_signal)?;
        let path = absolute(&self.file)?;
        let data = tokio::select! {
            data = self.prepare(helper, &path) => data.map_err(|why| failed(&self.file, why))?,
            signal = signals.next_terminating() => return Ok(End::Signal(signal)),
        };

        let job = RegisteredJob {
            command: &self.command,
            options: &self.service,
            name: &self.file.to_string_lossy(),
            environment: Vec::new(),
            is_on_mount: true,
        };
        let mut file = OwnFile { name: &self.file, path, data, helper, state: State::Absent };
        let ending = job.run(&mut file, signals).await;

        // If this fails, the file ends with the helper or the session.
        file.remove();
        within(ANSWER_GRACE, file.wait_for_removal(), signals).await;
        Ok(match ending? {
            Ending::Code(code) => End::Code(code),
            Ending::Signal(signal) => End::Signal(signal),
        })
    }

    /// Checks the path, and returns the data.
    async fn prepare(&self, helper: &Connection, path: &OsString) -> Result<File, String> {
        let length_max = helper.ask(CheckRegistration(path.clone()), None).next().await?;
        self.read_data(length_max).await.map_err(|error| format!("cannot read the data: {error}"))
    }

    async fn read_data(&self, length_max: u64) -> io::Result<File> {
        let reading = match self.data.clone().unwrap_or_default() {
            data if data == "-" => collect(io::stdin(), length_max),
            data => collect(Cursor::new(data.into_vec()), length_max),
        };
        reading.await?
    }
}

struct OwnFile<'a> {
    name: &'a Path,
    path: OsString,
    data: File,
    helper: &'a Connection,
    state: State,
}

enum State {
    Absent,
    Requested(Replies<Register>),
    Registered(Replies<Register>),
    Removed(Replies<Register>),
}

impl OwnFile<'_> {
    async fn wait_for_removal(&self) -> Result<(), String> {
        if let State::Removed(replies) = &self.state {
            while !matches!(replies.next().await?, RegisterReply::Ended) {}
        }
        Ok(())
    }
}

impl Registry for OwnFile<'_> {
    fn add(&mut self, occasion: Occasion) {
        let request = Register { path: self.path.clone(), occasion };
        self.state = State::Requested(self.helper.ask(request, Some(self.data.as_fd())));
    }

    fn remove(&mut self) {
        self.state = match std::mem::replace(&mut self.state, State::Absent) {
            // The helper may hang in an outage, and ends the request when it finds the socket closed.
            State::Absent | State::Requested(_) => State::Absent,
            State::Registered(replies) | State::Removed(replies) => {
                replies.nudge();
                State::Removed(replies)
            }
        };
    }

    async fn next(&mut self) -> Change {
        loop {
            let (State::Requested(replies) | State::Registered(replies)) = &self.state else {
                return std::future::pending().await;
            };
            match replies.next().await {
                Ok(RegisterReply::Registered(path)) => {
                    self.state = match std::mem::replace(&mut self.state, State::Absent) {
                        State::Requested(replies) => State::Registered(replies),
                        state => state,
                    };
                    return Change::Added(path.to_string_lossy().into());
                }
                Ok(RegisterReply::Notice(message)) => {
                    print_message(&format!("{}: {message}", self.name.display()));
                }
                Ok(RegisterReply::Ended) => self.state = State::Absent,
                Err(reason) => {
                    self.state = State::Absent;
                    return Change::Failed(failed(self.name, reason));
                }
            }
        }
    }
}

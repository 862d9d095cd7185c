//! `znode mirror`: keeps a subtree as plain files in a local directory.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{getegid, geteuid, getgroups};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;
use znodefs_wire::path;

use crate::cli::arguments::{parse_duration, parse_path};
use crate::cli::connector::{Given, close};
use crate::cli::failure::{Failure, print_message};
use crate::cli::mirror::copy::{Change, LocalCopy};
use crate::cli::mirror::disk::Disk;
use crate::cli::mirror::entry::Viewer;
use crate::cli::mirror::follower::{Follower, Settings};
use crate::cli::mirror::metrics;
use crate::cli::mirror::privileges::Privileges;
use crate::cli::mirror::session::Session;
use crate::cli::mirror::status::{CommandHealth, Status, Trouble};
use crate::cli::supervise::child::EXIT_NOT_STARTED;
use crate::cli::supervise::rerun::{Rerun, RunEvent};
use crate::cli::supervise::signals::{self, Signals};
use crate::cli::supervise::sleep_until;
use crate::cli::watch::watched_tree::TreeChange;

/// The default of `--timeout`. A mirror holds no lock, and its pings are all that wakes an idle one.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);
/// The time between attempts to start the command, which another mirror or a package may still bring.
const START_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Keep a subtree as plain files in a local directory, readable through any outage
///
/// DIR gets the names, values, links and modes that a mount shows below PATH; as root, also the
/// owners. Files are replaced atomically, in the order in which they were written, and deletions
/// come last. Nothing is written back, and other files in DIR are removed.
///
/// If no server answers, PATH is missing, or the servers have a different tree, the copy stays as
/// it is. The command then reports the problem on standard error and keeps waiting, unless
/// --connect-timeout sets a limit. The default of --timeout is 15s.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode mirror /fleet /var/lib/fleet                       keep a copy up to date
  znode mirror --once /app/config /config                  update it once, as an init container
  znode mirror /nginx /etc/nginx/fleet --exec nginx -s reload

CMD gets ZNODE_MIRROR_DIR and the variables that 'znode watch --help' lists, with a line for each
changed file. CMD does not run if the copy was already up to date. If CMD fails, it runs again until
it succeeds, and each run also gets the changes of the failed runs. With --once, it is retried only
at the mirror's next start. If CMD cannot be started, the mirror tries again every second.

Exit status: 0 if --once has updated the whole copy; 1 on failure; 69 if --once cannot run CMD; 2 on
usage errors.")]
pub struct MirrorCommand {
    /// Update the copy once, and exit
    #[arg(long)]
    once: bool,
    /// Create no znodes: neither the report for 'znode ensemble mounts', nor the znode that
    /// identifies a tree without roles
    #[arg(long)]
    no_report: bool,
    /// Serve /metrics for Prometheus, to everyone who reaches that port
    #[arg(long, value_name = "ADDR:PORT", value_parser = parse_address, conflicts_with = "once")]
    metrics: Option<SocketAddr>,
    /// Run the command once nothing has changed for this long, but wait at most ten times as long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "100ms")]
    debounce: Duration,
    /// Repeat a failed command after 1 s, then at doubling intervals of up to 30 s (default)
    #[arg(long, requires = "exec", conflicts_with = "once")]
    retry: bool,
    /// Run a failed command again only after the next change or start
    #[arg(long, requires = "exec", overrides_with = "retry")]
    no_retry: bool,
    /// Run a command after changes of the copy; takes all remaining arguments
    #[arg(long, num_args = 1.., allow_hyphen_values = true, value_name = "CMD")]
    exec: Vec<OsString>,
    /// Znode whose subtree to copy
    #[arg(value_parser = parse_path)]
    path: String,
    /// New or empty directory, or an earlier copy of PATH
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Whether the command line has these options, whose usual defaults do not apply.
    #[arg(skip)]
    has_timeout: bool,
    #[arg(skip)]
    has_connect_timeout: bool,
}

/// How the mirror has ended.
enum End {
    /// With these problems left.
    Finished(Vec<String>, Option<Trouble>),
    Terminated(Signal),
}

impl MirrorCommand {
    pub fn note_timeouts(&mut self, matches: &ArgMatches) {
        let is_given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        self.has_timeout = is_given("timeout");
        self.has_connect_timeout = is_given("connect_timeout");
    }

    pub async fn run(self, mut given: Given) -> Result<ExitCode, Failure> {
        if !self.has_timeout {
            given.options.timeout = SESSION_TIMEOUT;
        }
        let loaded = given.clone().load()?;
        let connector = loaded.connector();
        // An invalid file must fail before DIR is created.
        connector.options.credentials()?;
        let top = connector.path_from_root(&self.path);
        let viewer = viewer();
        let mut signals = Signals::catch()?;
        let copy = LocalCopy::open(&self.directory, &top, !self.exec.is_empty())?;
        let directory = copy.path.clone();
        let source = copy.source.clone();

        let mut environment = connector.environment();
        environment.push(("ZNODE_MIRROR_DIR", directory.to_string_lossy().into()));
        let mut rerun = Rerun::new(&self.exec, self.debounce, &self.path, environment);
        rerun.retries = !self.no_retry && !self.once;
        if copy.needs_command() {
            rerun.changes.request_run(Instant::now());
        }
        let status = Status::new(&self.path, copy.is_complete());
        if !self.once && !self.no_report {
            tokio::spawn(status.report(&top, &directory));
        }
        let (disk, changes) = Disk::start(copy)?;
        let settings = Settings {
            top,
            is_root: self.path == "/",
            directory,
            viewer,
            once: self.once,
            connect_timeout: self.has_connect_timeout.then_some(connector.options.connect_timeout),
            may_write: !self.no_report,
        };
        let session = Session::start(given, &connector)?;
        let mut follower = Follower {
            settings,
            session,
            disk: &disk,
            status,
            source,
            trusted: None,
            ended_plans: 0,
        };
        if let Some(address) = self.metrics {
            metrics::start(address, &follower);
        }
        let end = self.supervise(&mut follower, changes, rerun, &mut signals).await;
        close(follower.session.client()).await;
        match end? {
            End::Terminated(signal) => Ok(signals::die_of(signal)),
            End::Finished(problems, trouble) => self.exit_code(problems, trouble),
        }
    }

    fn exit_code(
        &self,
        mut problems: Vec<String>,
        trouble: Option<Trouble>,
    ) -> Result<ExitCode, Failure> {
        if let Some(Trouble::Failed(_)) = trouble {
            problems.push("the command has failed".into());
        }
        let lines = problems.into_iter().map(|problem| format!("{}: {problem}", self.path));
        if let Some(Trouble::NotStarted) = trouble {
            for line in lines {
                print_message(&line);
            }
            return Ok(ExitCode::from(EXIT_NOT_STARTED));
        }
        Failure::last_of(lines.map(Failure::failed)).map(|()| ExitCode::SUCCESS)
    }

    /// Runs the follower, and the command after its changes, until both are done or a signal arrives.
    async fn supervise(
        &self,
        follower: &mut Follower<'_>,
        mut changes: UnboundedReceiver<Vec<Change>>,
        mut rerun: Rerun<'_>,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        let disk = follower.disk;
        let status = follower.status.clone();
        let servers = follower.session.servers.subscribe();
        let mut following = pin!(async {
            let problems = follower.run().await?;
            disk.finish().await.map(|()| problems)
        });
        // The number of messages with changes: so far, and when the command last started.
        let (mut received, mut covered) = (0, 0);
        let trouble = (!rerun.is_idle()).then_some(Trouble::Inherited);
        let mut problems = None;
        let mut command = CommandHealth { trouble, running_since: None };
        let mut start_error = String::new();
        let mut retry_at = None;
        loop {
            status.set_command(command);
            // A reload must not see a part of the first copy.
            rerun.is_paused = !disk.is_complete();
            if problems.is_some() && changes.is_empty() && rerun.is_idle() {
                break;
            }
            tokio::select! {
                biased;
                result = &mut following, if problems.is_none() => problems = Some(result?),
                result = disk.completed(), if rerun.is_paused => result?,
                event = rerun.next(signals) => {
                    let (trouble, running_since) = match &event {
                        Ok(RunEvent::Terminated(signal)) => return Ok(End::Terminated(*signal)),
                        Ok(RunEvent::Started) => {
                            (covered, retry_at) = (received, None);
                            start_error.clear();
                            (command.trouble, Some(Instant::now()))
                        }
                        Ok(RunEvent::Exited { code: 0 }) => {
                            disk.note_success(covered);
                            (None, None)
                        }
                        Ok(RunEvent::Exited { code }) => (Some(Trouble::Failed(*code)), None),
                        Err(failure) => {
                            if start_error != failure.message() {
                                start_error = failure.message().into();
                                print_message(&start_error);
                            }
                            retry_at = (!self.once).then(|| Instant::now() + START_RETRY_PAUSE);
                            (Some(Trouble::NotStarted), None)
                        }
                    };
                    command = CommandHealth { trouble, running_since };
                }
                () = sleep_until(retry_at) => {
                    retry_at = None;
                    rerun.changes.request_run(Instant::now());
                }
                () = sleep_until(command.slow_at()) => {
                    print_message(&format!("{}: {}", self.path, Trouble::Slow.describe()));
                    command.trouble = Some(Trouble::Slow);
                }
                Some(published) = changes.recv() => {
                    received += 1;
                    rerun.set_variable("ZNODE_SERVERS", servers.borrow().to_string());
                    for change in published {
                        rerun.changes.add(self.tree_change(change), Instant::now());
                    }
                }
            }
        }
        disk.finish().await?;
        Ok(End::Finished(problems.unwrap_or_default(), command.trouble))
    }

    /// Names a changed file by its path on a mount.
    fn tree_change(&self, (kind, step): Change) -> TreeChange {
        // A file that a local user has created can have any name.
        let below = step.path.to_string_lossy().replace(char::is_control, "?");
        TreeChange { kind, path: path::clean(&path::join(&self.path, &below)), zxid: step.zxid }
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or("expected an IP address and a port, such as 127.0.0.1:7002 or 0.0.0.0:7002")
}

fn viewer() -> Viewer {
    // The umask can only be read by setting it. No other thread creates files yet.
    let own_umask = umask(Mode::empty());
    umask(own_umask);
    let Privileges { is_root, sets_owners, ignores_modes } = Privileges::of_process();
    let groups = getgroups().unwrap_or_default();
    Viewer {
        umask: own_umask.bits() as u16,
        own_groups: (!sets_owners).then(|| groups.iter().map(|group| group.as_raw()).collect()),
        ignores_modes,
        owner: is_root.then(|| (geteuid().as_raw(), getegid().as_raw())),
        ..Viewer::default()
    }
}

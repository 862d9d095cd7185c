//! The command line of `znoded`. Parses arguments, starts logging and one replica, reports
//! readiness and shuts down on SIGTERM or SIGINT. The subcommands are in `tools`.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};
use znodefs_common::program::log::{self, LogEnd, LogOptions, LogTarget};
use znodefs_common::program::packaging::{self, Manual};
use znodefs_common::program::{descriptors, help, memory, output, service_manager};

use crate::config::{ConfigError, LoadedConfig, ServerConfig};
use crate::error::StartError;
use crate::error::tool::ToolError;
use crate::monitoring::status_line;
use crate::persistence::StorageError;
use crate::server::Server;
use crate::tools::{self, Tool};

const EXAMPLES: &str = "\
Examples:
  znoded --standalone /var/lib/znodefs        run one replica on 127.0.0.1:2181, for you and root
  znoded --standalone ./data --port 0         pick a free port and log it
  znoded /etc/znodefs/zoo.cfg                 run a replica from a configuration file

A minimal zoo.cfg for one replica, which admits everyone in private networks:
  dataDir=/var/lib/znodefs
  clientPort=2181

List the znodes with `znode ls /`, or mount them:
  znode-mount 127.0.0.1:2181 ./mnt

Troubleshooting:
  znoded inspect /var/lib/znodefs             check the files for damage
  znoded repair /var/lib/znodefs              show what a repair would change and lose
  znoded backup /var/lib/znodefs FILE         write a backup, also while the replica runs
  znoded history /var/lib/znodefs /app        show who has changed or deleted znodes

Migration:
  znoded import /var/lib/zookeeper /var/lib/znodefs
                                              create a replica from the files of Apache ZooKeeper

Exit codes: 0 stopped by a signal, 1 failure, 2 invalid usage or configuration, 3 data directory
unusable, 4 admin port unavailable, 10 no readable snapshot, 14 port for replicas unavailable,
20 (only under systemd) this voter has transactions that the others have lost, so it must stay down.
Logs go to standard error; RUST_LOG=znodefs_server=debug sets the level for one module.";

/// Run a replica of znodefs, a coordination service compatible with ZooKeeper clients
#[derive(Debug, Parser)]
#[command(
    name = "znoded",
    version,
    after_help = EXAMPLES,
    arg_required_else_help = true,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    #[command(subcommand)]
    tool: Option<Tool>,

    /// Configuration file in the format of ZooKeeper's zoo.cfg
    #[arg(value_name = "FILE", required_unless_present = "standalone")]
    file: Option<PathBuf>,

    /// Run a single replica with its data in DIR, which is created if missing
    #[arg(long, value_name = "DIR", conflicts_with = "file")]
    standalone: Option<PathBuf>,

    /// Port on 127.0.0.1 for programs of your own user and root; 0 picks a free one
    #[arg(long, value_name = "PORT", default_value_t = 2181, conflicts_with_all = ["file", "listen"])]
    port: u16,

    /// Serve all users and machines that reach this address instead
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "file")]
    listen: Option<String>,

    /// Let this replica vote in a new ensemble although its data directory is empty
    #[arg(long, conflicts_with = "standalone")]
    initialize: bool,

    /// Write the client address to PATH once the replica listens there
    #[arg(long, value_name = "PATH")]
    ready_file: Option<PathBuf>,

    /// Increase log verbosity; repeat for more
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
}

/// A reason for `znoded` to exit with an error.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("invalid --listen address '{0}': {1}; expected HOST:PORT, such as 127.0.0.1:2181")]
    ListenAddress(String, io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error(transparent)]
    Start(Box<StartError>),
    #[error("cannot {0}: {1}")]
    System(&'static str, io::Error),
    #[error("cannot write ready file {path}: {1}", path = .0.display())]
    ReadyFile(PathBuf, io::Error),
    /// The description of a [`FatalError`](crate::error::FatalError).
    #[error("{0}")]
    Stopped(String),
    /// The same, if systemd must not restart the replica.
    #[error("{0}")]
    StoppedForGood(String),
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Failure::ListenAddress(..) | Failure::Config(_) => 2,
            Failure::Tool(error) => error.code(),
            Failure::Start(error) => exit_code(error),
            Failure::System(..) | Failure::ReadyFile(..) | Failure::Stopped(_) => 1,
            Failure::StoppedForGood(_) => 20,
        }
    }
}

const MANUAL: Manual = Manual { section: "8", text: include_str!("../../docs/man/znoded.roff") };

/// Runs `znoded` with the process's own arguments.
pub fn main() -> ExitCode {
    if let Some(code) = packaging::answer(Arguments::command, MANUAL) {
        return code;
    }
    if let Some(error) = misspelled_tool() {
        return output::print_usage("znoded", error);
    }
    let matches = help::fitted(Arguments::command(), std::env::args_os()).try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => return output::print_usage("znoded", error),
    };
    let level = match &arguments.tool {
        Some(_) => "warn",
        None => ["info", "debug", "trace"][usize::from(arguments.verbose.min(2))],
    };
    let _log = match start_log(level) {
        Ok(log) => log,
        Err(error) => {
            log::message(format_args!("znoded: cannot start logging: {error}"));
            return ExitCode::FAILURE;
        }
    };
    let result = match &arguments.tool {
        Some(tool) => tools::run(tool).map_err(Failure::Tool),
        None => run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if failure.exit_code() != 0 {
                log::message(format_args!("znoded: {failure}"));
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Returns the error for a misspelled subcommand, which clap would take for the configuration file.
fn misspelled_tool() -> Option<clap::Error> {
    let word = std::env::args_os().nth(1)?.into_string().ok()?;
    let mut command = Arguments::command();
    if word.starts_with('-')
        || word.contains(['/', '.'])
        || Path::new(&word).exists()
        || command.find_subcommand(&word).is_some()
    {
        return None;
    }
    let meant = help::similar_subcommand(&command, &word)?;
    let message = format!(
        "unknown command '{}' (did you mean '{meant}'?)",
        znodefs_client::escape::whole(&word)
    );
    Some(command.error(clap::error::ErrorKind::InvalidSubcommand, message))
}

fn start_log(level: &str) -> io::Result<LogEnd> {
    log::start(&LogOptions {
        program: c"znoded",
        target: &LogTarget::StandardError,
        filter: level,
        shows_module: false,
    })
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    descriptors::raise_limit();
    memory::keep_returning();
    let config = configuration(arguments)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::System("start the async runtime", error))?;
    let result = runtime.block_on(serve(arguments, config));
    // Do not wait for an interrupted recovery or a purge.
    runtime.shutdown_background();
    result
}

fn configuration(arguments: &Arguments) -> Result<ServerConfig, Failure> {
    if let Some(directory) = &arguments.standalone {
        return Ok(match &arguments.listen {
            Some(listen) => ServerConfig::standalone(directory, listen_address(listen)?),
            None => ServerConfig::private(directory, arguments.port),
        });
    }
    // clap requires one of the two.
    let file = arguments.file.clone().unwrap_or_default();
    let LoadedConfig { mut config, warnings } = ServerConfig::load(&file)?;
    for warning in &warnings {
        warn!("{warning}");
    }
    config.initialize |= arguments.initialize;
    Ok(config)
}

fn listen_address(text: &str) -> Result<SocketAddr, Failure> {
    let invalid = |error| Failure::ListenAddress(text.into(), error);
    let first = text.to_socket_addrs().map_err(invalid)?.next();
    first.ok_or_else(|| invalid(io::Error::other("no such host")))
}

/// Writes the client address and a newline to `path` atomically.
fn write_ready_file(path: &Path, address: SocketAddr) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    std::fs::write(&temporary, format!("{address}\n"))?;
    std::fs::rename(&temporary, path)
}

async fn serve(arguments: &Arguments, config: ServerConfig) -> Result<(), Failure> {
    service_manager::survive_hangups();
    let stop_signal =
        |kind| signal(kind).map_err(|error| Failure::System("wait for signals", error));
    let mut terminate = stop_signal(SignalKind::terminate())?;
    let mut interrupt = stop_signal(SignalKind::interrupt())?;
    info!(
        version = %env!("CARGO_PKG_VERSION"),
        id = %config.server_id,
        dataDir = %config.data_dir.display(),
        "starting znoded"
    );
    let server = tokio::select! {
        started = Server::start(config) => {
            started.map_err(|error| Failure::Start(error.into()))?
        }
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    info!(address = %server.address(), "listening for clients");
    if let Some(path) = &arguments.ready_file {
        write_ready_file(path, server.address())
            .map_err(|error| Failure::ReadyFile(path.clone(), error))?;
    }
    service_manager::ready();
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        never = status_line::keep_current(server.shared()) => match never {},
        reason = server.failed() => {
            // Other supervisors get status 1, which scripts may rely on.
            if server.is_outvoted_voter() && service_manager::is_present() {
                return Err(Failure::StoppedForGood(reason));
            }
            return Err(Failure::Stopped(reason));
        }
    }
    info!("shutting down");
    service_manager::stopping();
    server.stop().await;
    Ok(())
}

/// Returns ZooKeeper's exit code where it has one for this error.
fn exit_code(error: &StartError) -> u8 {
    match error {
        StartError::Storage(StorageError::Snapshot(_) | StorageError::SnapshotsMissing { .. }) => {
            10
        }
        StartError::Outvoted { .. } if service_manager::is_present() => 20,
        StartError::Tls(_) => 2,
        StartError::AdminListen { .. } => 4,
        StartError::QuorumListen { .. } => 14,
        StartError::DataDirectory(_)
        | StartError::PermissionDenied(_)
        | StartError::OtherVoters { .. }
        | StartError::Storage(_) => 3,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_accepts_the_argument_definitions() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn either_a_file_or_a_directory_is_required() {
        let parse = |arguments: &[&str]| {
            Arguments::try_parse_from([&["znoded"], arguments].concat()).map_err(|e| e.kind())
        };
        assert!(parse(&["zoo.cfg"]).is_ok());
        assert!(parse(&["--standalone", "d", "--listen", "127.0.0.1:0"]).is_ok());
        assert!(parse(&["--standalone", "d", "zoo.cfg"]).is_err());
        assert!(parse(&["--listen", "127.0.0.1:0", "zoo.cfg"]).is_err());
        assert!(parse(&["--initialize", "--standalone", "d"]).is_err());
    }

    #[test]
    fn invalid_listen_addresses_show_the_expected_form() {
        assert_eq!(listen_address("127.0.0.1:0").unwrap(), "127.0.0.1:0".parse().unwrap());
        assert!(listen_address("2181").unwrap_err().to_string().contains("expected HOST:PORT"));
    }
}

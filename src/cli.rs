//! The command line of `znode`: its definition and the global options. Start with [`main`].
//!
//! [`commands`] has one file for each command. The other modules are shared by the commands: the
//! session ([`connector`]), child processes ([`supervise`]), streams of changes ([`watch`]), work
//! on whole subtrees ([`tree`]), [`output`] and errors ([`failure`]). `web` is the console in the
//! browser, [`demo`] an ensemble with mounts on one machine, [`mirror`] a subtree on a local disk,
//! [`fs`] the calls of `znode fs` on a mount, and [`setup`] the files of a closed ensemble. Nothing
//! else imports a command.

mod arguments;
mod commands;
mod completion;
mod connector;
mod demo;
mod ensemble_status;
mod failure;
mod fs;
mod help;
mod history;
mod mirror;
mod output;
mod setup;
mod supervise;
mod tree;
mod watch;
#[cfg(feature = "web")]
mod web;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use znodefs_client::ConnectString;
use znodefs_common::connection::ConnectionArguments;
use znodefs_common::program::log::{self, LogEnd, LogOptions, LogTarget};
use znodefs_common::program::mounted;
use znodefs_common::program::output::print_usage;
use znodefs_common::program::packaging::{self, Manual};

use arguments::parse_servers_after_command;
use commands::Command;
use completion::{PATH_ARGUMENTS, with_znode_paths};
use connector::Given;
use failure::{Failure, print_message};

/// Read and modify the znodes of a ZooKeeper ensemble
#[derive(Debug, Parser)]
#[command(name = "znode", version, after_help = EXAMPLES, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true)]
struct Cli<C: Subcommand = Command> {
    /// Short form of --servers
    // Not a short name of the global option, since some commands have their own -s: `create -s` is
    // sequential, as in zkCli.
    #[arg(short = 's', value_name = "SERVERS", help_heading = "Connection")]
    short_servers: Option<ConnectString>,
    #[command(flatten)]
    options: GlobalOptions,
    #[command(subcommand)]
    command: C,
    /// The arguments that name znodes.
    #[arg(skip)]
    znodes: Vec<String>,
    /// Whether the command accepts znodes that do not exist, so that a mistaken path causes no
    /// error.
    #[arg(skip)]
    accepts_missing: bool,
}

/// Gives the definition of [`Cli`] without its commands.
#[derive(Debug, Subcommand)]
enum NoCommand {}

const EXAMPLES: &str = "\
Examples:
  znode create -p /app/db/url 'postgres://db.example'   create a znode and missing parents
  znode get /app/db/url                                 print its data
  znode set /app/db/url - < url.txt                     replace its data
  znode ls -l /app                                      list children with version, size and time
  znode tree --data /app                                show a subtree with its data
  znode rm -r /app                                      delete a subtree
  znode -s zk1:2181,zk2:2181/app get /db/url            use other servers and /app as root
  znode demo                                            try it without servers of your own

Exit status: 0 on success, 1 on failure, 2 on usage errors.";

/// The argument ID of `-s` after a command.
const SERVERS_AFTER_COMMAND: &str = "servers_after_command";

/// Parses the command line. Also accepts `-s SERVERS` after a command that has no `-s` of its own.
fn parse_command_line<T: Into<OsString> + Clone>(
    arguments: impl IntoIterator<Item = T>,
) -> Result<Cli, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let mut command = short_definition(&arguments);
    let matches = match command.try_get_matches_from_mut(&arguments) {
        Err(error) if error.kind() != clap::error::ErrorKind::DisplayVersion => {
            command = definition();
            let matches = command.try_get_matches_from_mut(&arguments);
            let matches = matches.or_else(|error| parse_fs_without_variables(error, &arguments));
            matches.map_err(|error| help::improve(error, definition(), &arguments))?
        }
        result => result?,
    };
    if !arguments.iter().any(|argument| argument == "--") {
        check_data(&mut command, &matches)?;
    }
    check_fs_timeout(&mut command, &matches)?;
    let mut cli = <Cli>::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    cli.short_servers = short_servers(&matches);
    cli.znodes = znode_arguments(&matches);
    cli.command.note_timeouts(&matches);
    cli.accepts_missing = matches!(
        matches.subcommand_name(),
        Some(
            "create"
                | "import"
                | "lock"
                | "locks"
                | "elect"
                | "register"
                | "wait"
                | "watch"
                | "mirror"
                | "access"
        )
    );
    Ok(cli)
}

/// Parses a line of `znode fs` again after `error`, without the environment. That only has settings of
/// a connection, which the command does not use.
fn parse_fs_without_variables(
    error: clap::Error,
    arguments: &[OsString],
) -> Result<ArgMatches, clap::Error> {
    use clap::error::ErrorKind::{InvalidUtf8, InvalidValue, ValueValidation};
    if !matches!(error.kind(), InvalidUtf8 | InvalidValue | ValueValidation) {
        return Err(error);
    }
    let command = <Cli>::command().mut_args(|argument| argument.env(None));
    let matches = complete_definition(command).try_get_matches_from(arguments)?;
    if matches.subcommand_name() == Some("fs") { Ok(matches) } else { Err(error) }
}

fn znode_arguments(matches: &ArgMatches) -> Vec<String> {
    let levels = std::iter::successors(Some(matches), |outer| Some(outer.subcommand()?.1));
    let arguments = levels.flat_map(|level| PATH_ARGUMENTS.map(|id| level.try_get_raw(id)));
    let values = arguments.filter_map(|values| values.ok()?).flatten();
    values.map(|value| value.to_string_lossy().into_owned()).collect()
}

/// Rejects a misspelled option that the command would store as its argument DATA.
fn check_data(command: &mut clap::Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    let Some(command) = command.find_subcommand_mut(name) else { return Ok(()) };
    if !command.get_positionals().any(|argument| argument.get_id() == "data") {
        return Ok(());
    }
    let data = matches.get_raw("data").and_then(|mut values| values.next()?.to_str());
    let data = data.unwrap_or_default();
    let Some(option) = arguments::misspelled_option(command, data) else { return Ok(()) };
    let message = format!(
        "unknown option '{}' (did you mean '--{option}'? to store it as data, put -- before it)",
        znodefs_client::escape::foreign(data)
    );
    Err(command.error(clap::error::ErrorKind::UnknownArgument, message))
}

/// Rejects `--timeout` for `znode fs`, which would ignore it. In flock(1), it limits the wait.
fn check_fs_timeout(command: &mut clap::Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    let is_given = matches.value_source("timeout") == Some(clap::parser::ValueSource::CommandLine);
    if !is_given || matches.subcommand_name() != Some("fs") {
        return Ok(());
    }
    let message = "'--timeout' does not apply to 'znode fs', which uses the mount's session (to \
                   limit the wait, use -w)";
    Err(command.error(clap::error::ErrorKind::ArgumentConflict, message))
}

/// Returns the value of the last `-s`, before or after the command.
fn short_servers(matches: &ArgMatches) -> Option<ConnectString> {
    let mut servers = matches.get_one::<ConnectString>("short_servers");
    let mut inner = matches.subcommand();
    while let Some((_, matches)) = inner {
        let after = matches.try_get_one::<ConnectString>(SERVERS_AFTER_COMMAND);
        servers = after.ok().flatten().or(servers);
        inner = matches.subcommand();
    }
    servers.cloned()
}

/// Returns the definition of the command line.
fn definition() -> clap::Command {
    complete_definition(<Cli>::command())
}

/// Returns a definition with at most one command, which `arguments` probably run. Defining all commands
/// would slow every start down. A line that it accepts means the same in the whole
/// [`definition`], which must explain all others.
fn short_definition(arguments: &[OsString]) -> clap::Command {
    let mut words = arguments.iter().skip(1).filter_map(|argument| argument.to_str());
    let command = words.find_map(Command::frequent_definition);
    with_servers_after_commands(Cli::<NoCommand>::command().subcommands(command))
}

fn complete_definition(command: clap::Command) -> clap::Command {
    with_servers_after_commands(without_unused_options(command))
}

/// Leaves the options of a connection out of the help of commands that open none. They are still
/// accepted.
fn without_unused_options(command: clap::Command) -> clap::Command {
    let is_unused =
        |argument: &&clap::Arg| argument.is_global_set() && argument.get_help_heading().is_some();
    let hidden: Vec<_> = command
        .get_arguments()
        .filter(is_unused)
        .map(|argument| argument.clone().hide(true))
        .collect();
    let command = command.mut_subcommand("fs", |fs| fs.args(&hidden));
    command.mut_subcommand("ensemble", |ensemble| {
        ensemble.mut_subcommands(|command| match command.get_name() {
            "init" | "renew" | "hosts" => command.args(&hidden),
            _ => command,
        })
    })
}

fn with_servers_after_commands(command: clap::Command) -> clap::Command {
    command.mut_subcommands(|command| {
        let has_own = command.get_arguments().any(|argument| argument.get_short() == Some('s'));
        let command = with_servers_after_commands(command);
        if has_own {
            return command;
        }
        command.arg(
            clap::Arg::new(SERVERS_AFTER_COMMAND)
                .short('s')
                .value_name("SERVERS")
                .value_parser(parse_servers_after_command)
                .hide(true),
        )
    })
}

/// Options accepted before and after any command.
#[derive(Debug, clap::Args)]
struct GlobalOptions {
    /// Servers to connect to, and optionally a znode to use as root [default: those in the file
    /// ZNODE_CONFIG, in your own client.conf or in /etc/znodefs/client.conf, or else
    /// 127.0.0.1:2181]
    #[arg(long, global = true, value_name = "HOST[:PORT],…[/CHROOT]")]
    #[arg(env = "ZNODE_SERVERS", hide_env_values = true, help_heading = "Connection")]
    servers: Option<ConnectString>,
    #[command(flatten)]
    connection: ConnectionArguments,
    /// Increase log verbosity (-vv for more)
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    verbose: u8,
}

const MANUAL: Manual = Manual { section: "1", text: include_str!("../docs/man/znode.roff") };

pub fn main() -> ExitCode {
    if let Some(code) = packaging::answer(|| with_znode_paths(definition()), MANUAL) {
        return code;
    }
    let cli = match parse_command_line(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => return print_usage("znode", error),
    };
    let _log = match start_log(cli.options.verbose) {
        Ok(log) => log,
        Err(error) => return Failure::failed(format!("cannot start log: {error}")).report(),
    };
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start runtime: {error}")))
        .and_then(|runtime| {
            let result = runtime.block_on(run(cli));
            // Do not wait for name resolution in progress.
            runtime.shutdown_background();
            result
        });
    match result {
        Ok(code) => code,
        Err(failure) => failure.report(),
    }
}

async fn run(cli: Cli) -> Result<ExitCode, Failure> {
    let servers = cli.short_servers.or(cli.options.servers);
    let print_hints = || {
        for hint in mounted::hints(&cli.znodes) {
            print_message(&hint);
        }
    };
    if cli.accepts_missing {
        print_hints();
    }
    let result = cli.command.run(Given { servers, options: cli.options.connection }).await;
    if !cli.accepts_missing && matches!(result, Err(Failure::Failed(_) | Failure::Denied(_))) {
        print_hints();
    }
    result
}

/// Starts the log on standard error. RUST_LOG overrides `-v`.
fn start_log(verbose: u8) -> std::io::Result<LogEnd> {
    log::start(&LogOptions {
        program: c"znode",
        target: &LogTarget::StandardError,
        filter: ["warn", "info", "debug", "trace"][usize::from(verbose.min(3))],
        shows_module: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        definition().debug_assert();
    }

    #[test]
    fn a_frequent_command_is_parsed_without_the_others_and_means_the_same() {
        let parse = |command: clap::Command, arguments: &[OsString]| {
            let matches = command.try_get_matches_from(arguments).ok()?;
            Some((format!("{:?}", <Cli>::from_arg_matches(&matches)), short_servers(&matches)))
        };
        for (line, is_short) in [
            ("znode get /x -s a:1 --timeout 3", true),
            ("znode -vs a:1 set /x ls", true),
            ("znode create -s /x", true),
            ("znode acl get /x -s a:1", true),
            ("znode lock -s /x get --timeout 3", true),
            ("znode fs write f ls -s", true),
            ("znode --servers a:1 fs flock -s f true", true),
            ("znode --tls-ca get ls", false),
            ("znode mirror /x get", false),
        ] {
            let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
            let whole = parse(definition(), &arguments);
            assert!(whole.is_some(), "{line}");
            let short = short_definition(&arguments);
            assert_eq!(short.get_subcommands().count(), 1, "{line}");
            assert_eq!(parse(short, &arguments), whole.filter(|_| is_short), "{line}");
        }
    }

    #[test]
    fn servers_are_accepted_after_the_command() {
        for line in [
            "znode -s a:1 get /x",
            "znode get /x -s a:1",
            "znode get -s a:1 /x",
            "znode acl -s a:1 /x",
            "znode acl get /x -s a:1",
            "znode ensemble status -s a:1",
            "znode -s b:1 ls -s a:1",
        ] {
            let cli = parse_command_line(line.split(' ')).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(cli.short_servers, Some("a:1".parse().unwrap()), "{line}");
        }
        let cli = parse_command_line(["znode", "create", "-s", "/x"]).expect("sequential");
        assert_eq!(cli.short_servers, None);
    }

    #[test]
    fn usage_errors_exit_with_2_and_name_the_invalid_value() {
        for (arguments, named) in [
            (vec!["znode", "get", "app"], "must start with /"),
            (vec!["znode", "get", "-s", "/app"], "znode stat"),
            (vec!["znode", "acl"], "PATH"),
            (vec!["znode", "acl", "app"], "'/app'"),
            (vec!["znode", "-s", "a:b", "get", "/"], "port 'b'"),
            (vec!["znode", "--auth", "digest", "get", "/"], "SCHEME:CREDENTIAL"),
            (vec!["znode", "--timeout", "soon", "get", "/"], "soon"),
            (vec!["znode", "set", "/a"], "DATA"),
            (vec!["znode", "set", "/a", "x", "--file", "y"], "--file"),
            (vec!["znode", "set", "/a", "--nul"], "did you mean '--null'"),
            (vec!["znode", "create", "/a", "--ephemral"], "did you mean '--ephemeral'"),
            (vec!["znode", "create", "/a", "--seq"], "did you mean '--sequential'"),
            (vec!["znode", "acl", "set", "-R", "/a", "digest:bob:secret:r"], "openssl dgst"),
            (vec!["znode", "create", "/a", "--acl", "digest:bob:secret:r"], "openssl dgst"),
            (vec!["znode", "register", "--acl", "digest:b:pw:r", "/a", "true"], "openssl dgst"),
            (vec!["znode", "rm", "/"], "root"),
            (vec!["znode", "create", "/a", "--acl", "world:anyone"], "PERMISSIONS"),
            (vec!["znode", "create", "-e", "-c", "/a"], "--container"),
            (vec!["znode", "reconfig"], "--add"),
            (vec!["znode", "reconfig", "--add", "4=a:1:2;3"], "server.N="),
            (vec!["znode", "reconfig", "--remove", "256"], "256"),
            (vec!["znode", "reconfig", "--remove", "1", "--members", "f"], "--members"),
            (vec!["znode", "fs", "flock", "--timeout", "5", "f", "true"], "use -w"),
            (vec!["znode", "fs", "flock", "-s", "--once", "k", "f", "true"], "--once"),
            (vec!["znode", "fs", "flock", "--once", "", "f", "true"], "1 to 1000 bytes"),
            (vec!["znode", "fs", "write", "d/"], "expected a file"),
            (vec!["znode", "frobnicate"], "frobnicate"),
        ] {
            let error = parse_command_line(&arguments).expect_err(&format!("{arguments:?}"));
            assert_eq!(error.exit_code(), 2, "{arguments:?}");
            assert!(error.to_string().contains(named), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn data_may_begin_with_hyphens() {
        for data in ["-1", "-Xmx1g", "--color=auto", "-----BEGIN", "---", "-- --nul"] {
            let line = format!("znode set /a {data}");
            parse_command_line(line.split(' ')).unwrap_or_else(|error| panic!("{error}"));
        }
    }

    #[test]
    fn every_command_has_help_with_examples() {
        for command in <Cli>::command().get_subcommands_mut() {
            let help = command.render_help().to_string();
            assert!(help.contains("znode "), "{help}");
        }
    }
}

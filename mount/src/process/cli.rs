//! Parses the command line of `znode-mount`, and of `mount.znodefs` when mount(8) calls it, and
//! completes it from `client.conf`. The plan then checks it against the system.

mod options;

use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser};
use znodefs_client::ConnectString;
use znodefs_common::connection::ClientConfig;
use znodefs_common::program::packaging::{self, Manual};
use znodefs_common::program::{help, output};

use options::Accounts;
pub(crate) use options::{Access, Options};

/// The parsed command line, not yet checked against the system.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    /// The program name for messages.
    pub program: String,
    pub source: MountSource,
    /// The mountpoint as given.
    pub mountpoint: PathBuf,
    /// Stay in the foreground (`-f`).
    pub foreground: bool,
    /// Continue the live mount at the mountpoint, if it has one.
    pub take_over: bool,
    /// Check everything without mounting (`mount.znodefs -f`).
    pub fake: bool,
    /// Print nothing on success, as mount(8) expects.
    pub quiet: bool,
    pub verbosity: u8,
    pub options: Options,
    /// Written once the mount works, removed at the end.
    pub pid_file: Option<PathBuf>,
}

/// The tree to mount.
#[derive(Debug, Clone)]
pub(crate) enum MountSource {
    /// Servers and an optional chroot.
    Servers(ConnectString),
    /// A replica in this process.
    Embedded {
        /// The data directory as given.
        directory: PathBuf,
        listen: Listen,
    },
}

/// Reasons to exit without mounting.
#[derive(Debug)]
pub(crate) enum EarlyExit {
    /// `--help` or `--version`: printed on standard output, status 0.
    Answer(String),
    /// A usage error: printed on standard error, status 2.
    Usage(String),
}

/// Where an embedded replica listens, and for whom. Port 0 chooses a free port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listen {
    /// On loopback, for programs of this user and root. Without a port, on 2181 or, if that is in
    /// use, a free one.
    Private(Option<u16>),
    Open(SocketAddr),
}

const USAGE: &str = "\
znode-mount [OPTIONS] HOST:PORT[,HOST:PORT...][/CHROOT] MOUNTPOINT
       znode-mount [OPTIONS] [/PATH/client.conf] MOUNTPOINT
       znode-mount [OPTIONS] --embedded DIR [--port PORT] MOUNTPOINT
       mount -t znodefs [-o OPTIONS] HOST:PORT[,HOST:PORT...][/CHROOT] MOUNTPOINT";

const OPERANDS: &str =
    "expected two arguments, HOST:PORT and MOUNTPOINT (or --embedded DIR MOUNTPOINT); see --help";

const OPTIONS_HEADING: &str =
    "Mount options (-o, comma-separated, defaults in parentheses; - and _ are equivalent):";

const AFTER_OPTIONS: &str =
    "  auto_unmount, nosuid and nodev are always on; default_permissions is on if other users have
  access. Options of mount(8), fstab and systemd (_netdev, nofail, noauto, user, x-systemd.*,
  noatime, ...) are ignored.

Suffixes of new names (join them with commas, as in job-@seq,eph):
  NAME@eph          ephemeral: ends with the mount's session
  NAME@pid=N        ephemeral, and ends with process N
  NAME@fd           ephemeral, and ends with the last close of the file
  NAME@seq          sequential: the servers append a counter to the name
  NAME@ttl=TIME     ends after that time (500ms, 30s, 10m, 1h, 7d) without changes and children;
                    the servers need extendedTypesEnabled=true
  NAME@container    ends after its last child; with eph or pid=N, a lock that holds files

Open flags in place of a suffix, together with O_CREAT|O_EXCL:
  O_ASYNC for @fd, O_ASYNC|O_NOATIME for @eph, O_ASYNC|O_NONBLOCK for @seq

Other names:
  DIRECTORY/@data   the value of a znode that has children
  FILE@dir          the file as a directory, to create its first child
  @status           at the root: state, problems, session, server, events, watch, stats, stale

In a shell:
  exec 9<> job-@seq; read -r name <&9     learn the name that @seq gave; then write to >&9
  mkdir master@eph                        succeeds on one host only; so do touch, and > with set -C
  getfattr -n user.znode.version FILE     print the version, which getfattr -d omits
  znode set --version N /PATH DATA        write only if the znode has that version

Examples:
  znode-mount --embedded ~/.local/share/znodefs ~/tree    a tree of your own
  znode-mount zk1:2181,zk2:2181,zk3:2181 /mnt/zk          the tree of an ensemble
  znode-mount /mnt/zk                                     the tree in /etc/znodefs/client.conf
  znode-mount -o ro zk1:2181/services /mnt/services       a subtree, read-only
  znode-mount --take-over zk4:2181,zk5:2181 /mnt/zk       other servers for a mount in use
  zk1:2181,zk2:2181 /mnt/zk znodefs _netdev,allow_other 0 0       a line in /etc/fstab

To unmount:
  fusermount3 -u MOUNTPOINT       as the user who mounted
  umount MOUNTPOINT               as root
  kill PID, or Ctrl-C with -f     unmounts, then closes the session

Exit status: 0 on success, 1 on failure, 2 on usage errors, 3 if the mount was stopped during an
outage and dropped unwritten data.";

fn after_help() -> String {
    format!("{OPTIONS_HEADING}\n{}{AFTER_OPTIONS}", options::help())
}

/// Mount a ZooKeeper tree as a file system
///
/// Works with znoded and Apache ZooKeeper servers, or with --embedded without any server. Returns
/// once the mount works and continues in the background, unless -f is given.
#[derive(Debug, Parser)]
#[command(name = "znode-mount", version, override_usage = USAGE, after_help = after_help())]
struct MountArguments {
    /// SOURCE and MOUNTPOINT, or only MOUNTPOINT with --embedded, ZNODE_CONFIG or
    /// /etc/znodefs/client.conf
    #[arg(value_name = "SOURCE MOUNTPOINT", required = true, num_args = 1..=2)]
    operands: Vec<OsString>,

    /// Stay in the foreground; log to standard error
    #[arg(short, long, help_heading = "Running")]
    foreground: bool,

    /// Mount options, such as ro or allow_other; --help lists them (repeatable)
    #[arg(short, long = "options", value_name = "OPTS", help_heading = "Running")]
    options: Vec<String>,

    /// Replace the process of the mount at MOUNTPOINT while programs keep their files, locks and
    /// watches; without a live mount, mount as usual
    #[arg(long, help_heading = "Running")]
    take_over: bool,

    /// Write the process ID to FILE while mounted
    #[arg(long, value_name = "FILE", help_heading = "Running")]
    pid_file: Option<PathBuf>,

    /// Run a replica inside this process, with its data in DIR (created if missing)
    #[arg(long, value_name = "DIR", help_heading = "Embedded replica")]
    embedded: Option<PathBuf>,

    /// Its port on 127.0.0.1, for programs of your own user and root; 0 chooses a free port
    /// [default: 2181, or a free one]
    #[arg(
        long,
        requires = "embedded",
        conflicts_with = "listen",
        help_heading = "Embedded replica"
    )]
    port: Option<u16>,

    /// Serve the embedded replica to all users and machines on ADDR:PORT instead
    #[arg(
        long,
        value_name = "ADDR:PORT",
        requires = "embedded",
        help_heading = "Embedded replica"
    )]
    listen: Option<String>,

    /// Increase log verbosity; RUST_LOG overrides it
    #[arg(short, long, action = ArgAction::Count, help_heading = "Logging")]
    verbose: u8,

    /// Log to FILE instead of standard error (with -f) or syslog
    #[arg(long, value_name = "FILE", help_heading = "Logging")]
    log_file: Option<PathBuf>,
}

/// Mount helper for mount(8)
#[derive(Debug, Parser)]
#[command(
    name = "mount.znodefs",
    version,
    override_usage = "mount.znodefs SOURCE MOUNTPOINT [-sfnv] [-t TYPE] [-o OPTIONS]",
    after_help = "Called by mount -t znodefs and for znodefs lines in /etc/fstab. See also \
                  znode-mount --help."
)]
struct HelperArguments {
    /// Servers, HOST:PORT separated by commas, and optionally /CHROOT; or /PATH/client.conf
    source: OsString,
    /// Empty directory
    mountpoint: OsString,
    /// Ignore unknown mount options
    #[arg(short)]
    sloppy: bool,
    /// Check everything without mounting
    #[arg(short)]
    fake: bool,
    /// Ignored: /etc/mtab is never written
    #[arg(short)]
    no_mtab: bool,
    /// Print what was mounted
    #[arg(short, action = ArgAction::Count)]
    verbose: u8,
    /// Mount options
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Ignored
    #[arg(short = 't', value_name = "TYPE")]
    _file_system_type: Option<String>,
}

const MANUAL: Manual =
    Manual { section: "8", text: include_str!("../../../docs/man/znode-mount.roff") };

/// Prints the manual page or completions if the environment asks for them.
pub(crate) fn answer_packaging() -> Option<ExitCode> {
    packaging::answer(MountArguments::command, MANUAL)
}

/// Parses the command line, including the program name.
pub(crate) fn parse(arguments: Vec<OsString>) -> Result<Invocation, EarlyExit> {
    let accounts = &options::SystemAccounts;
    let called = arguments.first().map(Path::new).and_then(Path::file_name).unwrap_or_default();
    let program = match called.to_str() {
        Some(name) if !name.is_empty() => name.to_owned(),
        _ => String::from("znode-mount"),
    };
    if program.starts_with("mount.") {
        parse_helper(program, arguments, accounts)
    } else {
        parse_mount(program, arguments, accounts)
    }
}

fn parse_mount(
    program: String,
    arguments: Vec<OsString>,
    accounts: &dyn Accounts,
) -> Result<Invocation, EarlyExit> {
    let read: MountArguments = read_arguments(&program, arguments)?;
    let usage = |reason: String| EarlyExit::Usage(format!("{program}: {reason}"));
    let mut options = Options::default();
    for list in &read.options {
        options.add(list, false, accounts).map_err(|error| usage(error.to_string()))?;
    }
    if read.log_file.is_some() {
        options.log_file = read.log_file;
    }
    let (source, mountpoint) = match (read.embedded, read.operands.as_slice()) {
        (Some(_), _) if options.chroot.is_some() => {
            return Err(usage("--embedded mounts the whole tree: leave out -o chroot".into()));
        }
        (Some(directory), [mountpoint]) => {
            let listen = read.listen.as_deref().map(listen_address).transpose();
            let listen = listen.map_err(usage)?.map_or(Listen::Private(read.port), Listen::Open);
            (MountSource::Embedded { directory, listen }, mountpoint)
        }
        (Some(_), _) => {
            return Err(usage(String::from(
                "--embedded DIR takes only a MOUNTPOINT, no server list",
            )));
        }
        (None, [source, mountpoint]) => {
            (ensemble(Some(source), &mut options).map_err(usage)?, mountpoint)
        }
        (None, [mountpoint]) => (ensemble(None, &mut options).map_err(usage)?, mountpoint),
        (None, _) => return Err(usage(OPERANDS.into())),
    };
    let mountpoint = PathBuf::from(mountpoint);
    Ok(Invocation {
        source,
        mountpoint,
        foreground: read.foreground,
        take_over: read.take_over,
        fake: false,
        quiet: false,
        verbosity: read.verbose,
        options,
        pid_file: read.pid_file,
        program,
    })
}

fn parse_helper(
    program: String,
    arguments: Vec<OsString>,
    accounts: &dyn Accounts,
) -> Result<Invocation, EarlyExit> {
    let read: HelperArguments = read_arguments(&program, arguments)?;
    let usage = |reason: String| EarlyExit::Usage(format!("{program}: {reason}"));
    let mut options = Options::default();
    // Programs rely on what fstab mounts, also while it is stopped. Only root can seal.
    options.seal = nix::unistd::geteuid().is_root();
    for list in &read.options {
        options.add(list, read.sloppy, accounts).map_err(|error| usage(error.to_string()))?;
    }
    let source = ensemble(Some(&read.source), &mut options).map_err(usage)?;
    // `mount -a` skips a line only if the table of mounts has its source as it is written there.
    options.fsname.get_or_insert_with(|| read.source.to_string_lossy().into());
    Ok(Invocation {
        source,
        mountpoint: PathBuf::from(read.mountpoint),
        foreground: false,
        take_over: false,
        fake: read.fake,
        quiet: read.verbose == 0,
        verbosity: read.verbose,
        options,
        pid_file: None,
        program,
    })
}

/// Runs clap, and starts its messages with the program name as ours do.
fn read_arguments<A: CommandFactory + FromArgMatches>(
    program: &str,
    arguments: Vec<OsString>,
) -> Result<A, EarlyExit> {
    let command = help::fitted(A::command(), &arguments);
    let arguments = arguments.into_iter().skip(1);
    let matches = command.no_binary_name(true).try_get_matches_from(arguments);
    matches.and_then(|matches| A::from_arg_matches(&matches)).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => EarlyExit::Answer(error.to_string()),
        _ => {
            let text = output::without_password(error).to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            EarlyExit::Usage(format!("{program}: {}", text.trim_end()))
        }
    })
}

/// Returns the servers that `source` or a `client.conf` lists, and adds the file's identity to the
/// options.
fn ensemble(source: Option<&OsStr>, options: &mut Options) -> Result<MountSource, String> {
    let is_config = |path: &Path| path.is_absolute() && path.extension() == Some("conf".as_ref());
    let (given, config) = match source.map(Path::new) {
        Some(file) if is_config(file) => (None, ClientConfig::read(file)),
        _ => (source.map(servers).transpose()?, ClientConfig::find()),
    };
    let servers = config.map_err(|error| error.to_string())?.apply(given, &mut options.identity);
    let mut servers = servers.ok_or(OPERANDS)?;
    if let Some(chroot) = &options.chroot {
        servers.chroot = (chroot != "/").then(|| chroot.clone());
    }
    Ok(MountSource::Servers(servers))
}

fn servers(source: &OsStr) -> Result<ConnectString, String> {
    let text =
        source.to_str().ok_or_else(|| format!("invalid server list {source:?}: not UTF-8"))?;
    text.parse::<ConnectString>().map_err(|error| {
        if text.starts_with(['/', '.']) {
            format!("invalid server list {text:?}: name the servers first, then the mountpoint")
        } else {
            error.to_string()
        }
    })
}

/// Host names other than localhost are rejected: they may resolve to several addresses.
fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let numeric = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    numeric.parse().map_err(|_| {
        format!(
            "invalid --listen {text:?}: expected ADDR:PORT, such as 127.0.0.1:2181 or [::1]:2181"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(line: &str) -> Result<Invocation, EarlyExit> {
        parse(line.split_whitespace().map(OsString::from).collect())
    }

    fn usage(line: &str) -> String {
        match run(line) {
            Err(EarlyExit::Usage(text)) => text,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn clap_accepts_the_definitions() {
        MountArguments::command().debug_assert();
        HelperArguments::command().debug_assert();
    }

    #[test]
    fn a_source_and_a_mountpoint_are_parsed() {
        let invocation =
            run("/usr/bin/znode-mount -f -o ro,allow_other -o uid=7 a:1,b:2/app /mnt").unwrap();
        assert_eq!(invocation.program, "znode-mount");
        assert!(invocation.foreground && invocation.options.mount.read_only && !invocation.quiet);
        assert_eq!(invocation.options.access, Access::Everyone);
        assert_eq!(invocation.options.mount.uid, Some(7));
        assert_eq!(invocation.mountpoint, Path::new("/mnt"));
        match invocation.source {
            MountSource::Servers(servers) => assert_eq!(servers.to_string(), "a:1,b:2/app"),
            MountSource::Embedded { .. } => panic!("no --embedded was given"),
        }
    }

    #[test]
    fn embedded_needs_no_server() {
        let invocation = run("znode-mount --embedded data /mnt").unwrap();
        match invocation.source {
            MountSource::Embedded { directory, listen } => {
                assert_eq!(directory, Path::new("data"));
                assert_eq!(listen, Listen::Private(None), "private unless it is opened");
            }
            MountSource::Servers(_) => panic!("--embedded was given"),
        }
    }

    #[test]
    fn mount_calls_its_helper_with_options_last() {
        let invocation =
            run("/sbin/mount.znodefs a:1 /mnt -sn -t znodefs -o rw,bogus,_netdev").unwrap();
        assert_eq!(invocation.program, "mount.znodefs");
        assert!(invocation.quiet && !invocation.fake && !invocation.foreground);
        assert!(run("mount.znodefs a:1 /mnt -fv").unwrap().fake);
        assert!(usage("mount.znodefs a:1 /mnt -o bogus").contains("unknown mount option"));
    }

    #[test]
    fn usage_errors_name_the_program_and_the_fix() {
        for (line, part) in [
            ("znode-mount", "znode-mount: "),
            ("znode-mount a:1", "expected two arguments"),
            ("znode-mount --embedded d a:1 /mnt", "takes only a MOUNTPOINT"),
            ("znode-mount --embedded d --listen 2181 /mnt", "127.0.0.1:2181"),
            ("znode-mount --listen 127.0.0.1:1 a:1 /mnt", "--embedded"),
            ("znode-mount /mnt a:1", "name the servers first"),
            ("znode-mount a:b /mnt", "'b'"),
            ("znode-mount -o alow_other a:1 /mnt", "did you mean allow_other?"),
            ("znode-mount --bogus a:1 /mnt", "--bogus"),
        ] {
            let text = usage(line);
            assert!(text.starts_with("znode-mount: ") && text.contains(part), "{line}: {text}");
        }
    }

    #[test]
    fn help_and_version_are_printed() {
        for line in ["znode-mount --help", "znode-mount -h", "znode-mount --version"] {
            assert!(matches!(run(line), Err(EarlyExit::Answer(_))), "{line}");
        }
        let Err(EarlyExit::Answer(help)) = run("znode-mount --help") else { panic!("no help") };
        for part in ["fusermount3 -u", "--embedded", "/etc/fstab", "Exit status", "allow_other"] {
            assert!(help.contains(part), "{part}");
        }
    }

    #[test]
    fn an_embedded_replica_listens_on_localhost_by_name() {
        let invocation =
            run("znode-mount --log-file log --embedded d --listen localhost:7 /mnt").unwrap();
        assert_eq!(invocation.options.log_file, Some("log".into()));
        let MountSource::Embedded { listen, .. } = invocation.source else {
            panic!("not embedded")
        };
        assert_eq!(listen, Listen::Open(([127, 0, 0, 1], 7).into()));
    }
}

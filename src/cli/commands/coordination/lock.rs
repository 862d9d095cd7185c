//! `znode lock`: runs a command while holding a lock.

use std::ffi::OsString;
use std::process::ExitCode;

use znodefs_client::recipe::LockMode;

use crate::cli::arguments::parse_path_below_root;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, print_message};
use crate::cli::supervise::held_lock::{Acquisition, LockAttempt, default_identifier};
use crate::cli::supervise::lock_options::LockOptions;
use crate::cli::supervise::signals::{self, Signals};

/// Run a command while holding a lock
///
/// Works like flock(1), but across machines. PATH is a znode, which is created if it does not
/// exist. Contenders form a queue of ephemeral znodes below PATH, and each one watches only its
/// predecessor. The Lock, ReadLock and WriteLock recipes of kazoo use the same queue (Lock ignores
/// shared holders).
///
/// Curator's locks and this lock do not exclude each other, so znode fails if it finds one of them
/// in the queue. 'znode fs flock' and flock(1) on a mount do not exclude this lock either. PATH
/// must therefore not be a file on a mount, or a lock that was taken with mkdir.
///
/// The command runs in a new process group, with the terminal if there is one. It is not the leader
/// of that group, so a script must signal the group with 'kill 0', not with 'kill -- -$$'. INT,
/// TERM, HUP, QUIT, USR1, USR2, WINCH and TSTP are passed on to the group, unless systemd has
/// already sent them to the group. If the command dies of such a signal, so does znode. Ctrl-C and
/// Ctrl-\ also reach the calling script, and so does Ctrl-Z if it stops the command.
///
/// The lock is released once the command and all processes that it started have exited, including
/// daemons that have left the session. With -o, it is released as soon as the command itself exits.
/// If znode has passed on INT, TERM, HUP or QUIT at any time, the daemons get SIGTERM once all
/// other processes have exited, and SIGKILL 5 s later. After the command has exited, Ctrl-C and
/// Ctrl-\ also send SIGTERM to its background jobs.
///
/// If the servers do not answer for two thirds of the session timeout (--timeout), the command gets
/// SIGTERM; after another sixth of the timeout, all of its processes get SIGKILL. With znoded, the
/// command has then ended before another client can acquire the lock. If the lock is lost for
/// certain, because the session ended or another client deleted the lock's znode, SIGKILL is sent
/// at once. The command is not affected if the servers restart within half the timeout, or if
/// packets are dropped for up to a quarter of it.
///
/// Two commands can overlap if the machine was suspended, and for some seconds on Apache ZooKeeper,
/// whose servers can confirm a session that is about to expire. To protect a resource in these
/// cases, have the resource reject any ZNODE_LOCK_ZXID that is lower than the highest one it has
/// seen.
///
/// znode cannot kill the processes of another user; it only reports them. So write 'sudo znode lock
/// PATH CMD', not 'znode lock PATH sudo CMD'.
///
/// If znode itself is killed, its helper process job-keeper sends the command SIGTERM, and SIGKILL
/// within 2 s. If znode and job-keeper are killed at the same time, only the command's process
/// group gets SIGKILL. While znode is stopped, for example by Ctrl-Z, it does not renew its
/// session, so the lock can expire.
#[derive(Debug, clap::Args)]
#[command(override_usage = "znode lock [OPTIONS] <PATH> <CMD>...
       znode lock [OPTIONS] <PATH> -c <LINE>")]
#[command(args_override_self = true)]
#[command(mut_arg("command", |command| command.required_unless_present("line")))]
#[command(after_help = "\
Examples:
  znode lock /locks/nightly backup.sh         run one backup at a time across all machines
  znode lock -n /locks/nightly backup.sh      exit with 1 if a backup is running
  znode lock -w 30 -E 75 /locks/db migrate    exit with 75 after waiting for 30 s
  znode lock -s /locks/db report              run alongside other -s holders, but not with migrate
  znode lock --limit 3 /locks/gpu train       run at most three at a time
  znode lock /locks/config vi config.toml     run an interactive command
  znode lock /locks/a -c 'x && y'             run a shell command line
  znode lock --on-lost page-me --lost-exit-code 79 /locks/a job
  znode ls /locks/db                          list the holder and the waiting contenders

Environment of the command:
  ZNODE_LOCK_PATH        PATH
  ZNODE_LOCK_CONTENDER   our znode in the queue; the lock is held while it exists
  ZNODE_LOCK_ZXID        fencing token: a decimal number that increases from holder to holder
  ZNODE_SERVERS          the servers in use

Exit status: that of the command, or 128 + N if signal N killed it; 69 if the command cannot be run;
1 (or the CODE of -E) if the lock is not acquired in time; 1 on other failures; 2 on usage errors.
If the lock was lost while the command ran, the status is the CODE of --lost-exit-code. Without that
option, a status of 0 becomes 75.

The --timeout option of flock is --wait here.")]
pub struct LockCommand {
    /// Znode of the lock
    #[arg(value_parser = parse_path_below_root)]
    path: String,
    #[command(flatten)]
    options: LockOptions,
    /// Program to run, without arguments, after the lock is lost and the command has ended
    #[arg(long, value_name = "PROGRAM")]
    on_lost: Option<OsString>,
    /// Create PATH as a container, which the servers delete when the lock is no longer in use (do
    /// not use this if kazoo takes the same lock)
    #[arg(long)]
    container: bool,
    /// Name shown to others while the lock is held [default: HOST:PID:PROGRAM]
    #[arg(long)]
    name: Option<String>,
}

impl LockCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let options = &self.options;
        let job = options.job();
        let mut signals = Signals::catch()?;
        let request = LockAttempt {
            connector,
            path: &self.path,
            mode: if options.shared { LockMode::Shared } else { LockMode::Exclusive },
            limit: options.limit as usize,
            is_container: self.container,
            identifier: self.name.clone().unwrap_or_else(|| default_identifier(&job)),
            max_wait: options.max_wait(),
        };
        let lock = match request.acquire(false, &mut signals).await? {
            Acquisition::Acquired(lock) => lock,
            Acquisition::Unavailable(message) => {
                print_message(&message);
                return Ok(ExitCode::from(options.conflict_exit_code));
            }
            Acquisition::Interrupted(signal) => return Ok(signals::die_of(signal)),
        };
        let exit = lock.run(connector, &job, options.extent(), &mut signals).await?;
        if exit.is_lock_lost {
            self.run_loss_hook(connector);
        }
        Ok(exit.ending(options.lost_exit_code).apply())
    }

    /// Runs the program of `--on-lost`. Its failure is reported, but does not change the exit code.
    fn run_loss_hook(&self, connector: &Connector<'_>) {
        let Some(program) = &self.on_lost else { return };
        let mut command = std::process::Command::new(program);
        command.envs(connector.environment()).env("ZNODE_LOCK_PATH", &self.path);
        let name = program.to_string_lossy();
        match command.status() {
            Ok(status) if status.success() => {}
            Ok(status) => print_message(&format!("{}: '{name}' failed: {status}", self.path)),
            Err(error) => print_message(&format!("{}: cannot run '{name}': {error}", self.path)),
        }
    }
}

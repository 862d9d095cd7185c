//! `znode fs flock`: runs a command while holding the lock of a file.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use tokio::time::{Instant, sleep};
use znodefs::recipe::boot_time;
use znodefs::recipe::lease::Lease;

use super::{End, absolute, failed, file_parser};
use crate::cli::arguments::parse_wait;
use crate::cli::failure::{Failure, print_message};
use crate::cli::fs::connection::Connection;
use crate::cli::fs::keys;
use crate::cli::fs::link::{Confirmation, LockRequest, Packet, Reply, Request};
use crate::cli::supervise::child::{ChildCommand, CommandLine};
use crate::cli::supervise::guarded::{self, LeaseSource};
use crate::cli::supervise::signals::Signals;
use crate::cli::supervise::sleep_until;
use crate::cli::supervise::watchdog::Watchdog;

/// EX_TEMPFAIL in sysexits.h.
const EXIT_LOST: u8 = 75;
/// How long `-n` waits for the servers, which is enough for an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Extra time for the last answer: after the deadline of `-w`, and for the release.
const ANSWER_GRACE: Duration = Duration::from_secs(2);
/// Scripts use the descriptors up to 9 for themselves.
const INHERITED_DESCRIPTOR_MIN: i32 = 10;

/// Run a command while holding the lock of a file, and stop it if the lock is lost
///
/// Takes the lock of flock(1) on FILE, which is created if it does not exist. 'znode lock' is
/// another lock: the two do not exclude each other. Signals and the terminal are handled as by
/// 'znode lock', and the lock is released after the command and everything it started have exited.
///
/// If this host is cut off or the mount hangs, the command gets SIGTERM after two thirds of the
/// mount's session timeout, and all of its processes get SIGKILL after another sixth. They have then
/// ended before another host can get the lock. If the mount or znode dies, they get SIGKILL at once.
/// After the death of znode, a daemon escapes if it has left the process group and closed its files.
///
/// 'znode locks --break' and a stop of the mount free the lock at once, so two commands can overlap.
/// The holder kills its command within half a second of learning of it, and a caller that had to wait
/// lets that time pass. Commands can also overlap if the machine or znode was suspended, on Apache
/// ZooKeeper, and under sudo: write 'sudo znode fs flock', not 'znode fs flock FILE sudo'.
///
/// With --once, FILE holds the last 100 keys, one a line. A command that fails, gets a signal through
/// znode, or is killed before its key is recorded runs again at the next call. Give each job its own
/// FILE, and write nothing else to it: a script's '9> FILE' erases the keys.
#[derive(Debug, clap::Args)]
#[command(override_usage = "znode fs flock [OPTIONS] <FILE> <CMD>...")]
#[command(after_help = "\
Examples:
  znode fs flock /mnt/zk/shared/backup.lock run-backup
  znode fs flock -n -E 0 backup.lock run-backup     skip it if one is running
  znode fs flock --once v42 migrate.lock migrate    once for all hosts
  znode fs flock --once \"$(date -I)\" report.lock run-report

Exit status: that of the command, or 128 + N if signal N killed it; 0 if FILE has KEY; 75 if the
lock was lost; 69 if the command cannot be run; 1 (or the CODE of -E) if another holder has the lock;
1 in an outage, whatever -E says, and on other failures; 2 on usage errors.")]
pub struct FlockCommand {
    /// Acquire a shared lock (other holders may use -s too)
    #[arg(short)]
    shared: bool,
    /// Fail at once if the lock is held, and after 5 s in an outage
    #[arg(short, conflicts_with = "wait")]
    nonblock: bool,
    /// Fail if the lock is not acquired within this time, and 2 s later in an outage
    #[arg(short, value_name = "SECS", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Exit code if -n or -w gives up because the lock is held
    #[arg(short = 'E', value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,
    /// Do nothing if FILE has KEY, and record KEY if the command succeeds
    #[arg(long, value_name = "KEY", value_parser = keys::parse, conflicts_with = "shared")]
    once: Option<String>,
    /// File of the lock, on a mount
    #[arg(value_parser = file_parser(), value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Command and arguments, run without a shell
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl FlockCommand {
    pub(super) async fn run(
        self,
        helper: &Connection,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        let max_wait = if self.nonblock { Some(Duration::ZERO) } else { self.wait };
        let request = LockRequest {
            path: absolute(&self.file)?,
            is_shared: self.shared,
            deadline: max_wait.map(|max_wait| boot_time() + max_wait),
            key: self.once.clone(),
        };
        helper.send(&Request::Lock(request), None);

        let limit =
            max_wait.map(
                |max_wait| {
                    if max_wait.is_zero() { ANSWER_TIMEOUT } else { max_wait + ANSWER_GRACE }
                },
            );
        let packet = tokio::select! {
            packet = receive_grant(helper) => packet,
            signal = signals.next_terminating() => return Ok(End::Signal(signal)),
            () = sleep_until(limit.map(|limit| Instant::now() + limit)) => {
                return Err(failed(&self.file, "no answer from the mount or its servers"));
            }
        };
        match packet {
            (Reply::Locked(confirmation), Some(file)) => {
                self.run_job(HeldFile { helper, confirmation }, file, signals).await
            }
            (Reply::Done, _) => Ok(End::Code(0)),
            (Reply::Conflict, _) => {
                self.say("another process holds the lock ('znode locks' shows which)");
                Ok(End::Code(self.conflict_exit_code))
            }
            (Reply::Failed(reason), _) => Err(failed(&self.file, reason)),
            _ => Err(failed(&self.file, "cannot receive the locked file")),
        }
    }

    async fn run_job(
        &self,
        mut lock: HeldFile<'_>,
        file: OwnedFd,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        // The mount fences the processes that have this descriptor.
        let not_passed = |errno| failed(&self.file, format!("cannot pass the lock on: {errno}"));
        let inherited = fcntl_dupfd_cloexec(&file, INHERITED_DESCRIPTOR_MIN).map_err(not_passed)?;
        fcntl_setfd(&inherited, FdFlags::empty()).map_err(not_passed)?;
        let line = CommandLine {
            command: &self.command,
            environment: Vec::new(),
            death_signal: Signal::SIGKILL,
        };
        let mut child = ChildCommand::start_on_mount(&line, None)?;
        let name = self.file.to_string_lossy();
        let result = guarded::wait(&name, &mut child, &mut lock, false, signals).await?;
        if result.lock_lost {
            return Ok(End::Code(EXIT_LOST));
        }

        // A command that a signal has cut short may exit with 0 too.
        if result.exit.code() == 0
            && child.termination_signal().is_none()
            && let Some(end) = self.conclude(&lock, signals).await
        {
            return Ok(end);
        }
        if !result.exit.is_abandoned() {
            // If this fails, the lock ends with the file or the session.
            lock.ask(&Request::Unlock, ANSWER_GRACE, signals).await;
        }
        Ok(End::Like(result.exit))
    }

    /// Makes sure that a successful job had its lock to the end, and records its key. Returns how
    /// to end if that fails.
    async fn conclude(&self, lock: &HeldFile<'_>, signals: &mut Signals) -> Option<End> {
        let has_key = self.once.is_some();
        let limit = if has_key { lock.confirmation.session_timeout } else { ANSWER_GRACE };
        let reason = match lock.ask(&Request::Record, limit, signals).await {
            Answer::Done => return None,
            // The lease has covered the whole job.
            Answer::None if !has_key => return None,
            Answer::Interrupted(signal) => return Some(End::Signal(signal)),
            Answer::Lost(reason) => {
                let consequence = if has_key { "; the key may not be recorded" } else { "" };
                self.say(&format!("lock lost: {reason}{consequence}"));
                return Some(End::Code(EXIT_LOST));
            }
            Answer::None => "no answer from the mount or its servers".into(),
            Answer::Failed(reason) => reason,
        };
        self.say(&format!("{reason}; the command has succeeded, but may run again"));
        Some(End::Code(1))
    }

    fn say(&self, message: &str) {
        print_message(&format!("{}: {message}", self.file.display()));
    }
}

/// Returns the answer to a request for the lock. If this process was stopped when the lock was
/// granted, it waits for a recent confirmation.
async fn receive_grant(helper: &Connection) -> Packet<Reply> {
    let mut packet = helper.receive().await;
    while let (Reply::Locked(confirmation), _) = &mut packet
        && !confirmation.is_recent(boot_time())
    {
        match helper.receive().await {
            (Reply::Confirmed(newer), _) => *confirmation = newer,
            (Reply::Lost(reason), _) => {
                return (Reply::Failed(format!("lock lost: {reason}")), None);
            }
            (Reply::Failed(reason), _) => return (Reply::Failed(reason), None),
            _ => {}
        }
    }
    packet
}

/// A lock that the helper keeps confirming.
struct HeldFile<'a> {
    helper: &'a Connection,
    confirmation: Confirmation,
}

enum Answer {
    Done,
    Failed(String),
    Lost(String),
    Interrupted(Signal),
    /// The time is up.
    None,
}

impl HeldFile<'_> {
    async fn ask(&self, request: &Request, limit: Duration, signals: &mut Signals) -> Answer {
        self.helper.send(request, None);
        let answer = async {
            loop {
                match self.helper.receive().await {
                    (Reply::Done, _) => return Answer::Done,
                    (Reply::Failed(reason), _) => return Answer::Failed(reason),
                    (Reply::Lost(reason), _) => return Answer::Lost(reason),
                    _ => {}
                }
            }
        };
        tokio::select! {
            answer = answer => answer,
            signal = signals.next_terminating() => Answer::Interrupted(signal),
            () = sleep(limit) => Answer::None,
        }
    }
}

impl LeaseSource for HeldFile<'_> {
    fn lease(&self) -> Lease {
        Lease::new(self.confirmation.asked_at, self.confirmation.session_timeout)
    }

    async fn renew_until_lost(&mut self, watchdog: &Watchdog) -> String {
        loop {
            match self.helper.receive().await {
                (Reply::Confirmed(confirmation), _) => {
                    self.confirmation = confirmation;
                    watchdog.renew(self.lease());
                }
                (Reply::Lost(reason) | Reply::Failed(reason), _) => return reason,
                _ => {}
            }
        }
    }
}

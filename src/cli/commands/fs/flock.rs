//! `znode fs flock`: runs a command while holding the lock of a file.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use znodefs_client::recipe::boot_time;
use znodefs_common::claims::LockKind;

use super::{ANSWER_GRACE, Answer, End, absolute, failed, file_parser, locks, within};
use crate::cli::failure::{Failure, print_message};
use crate::cli::fs::keys;
use crate::cli::fs::link::{Connection, Lock, LockReply, Record, RecordReply, Unlock};
use crate::cli::supervise::child::{ChildCommand, CommandLine, JobLock};
use crate::cli::supervise::exit::{EXIT_LOST, Ending};
use crate::cli::supervise::lock_options::LockOptions;
use crate::cli::supervise::signals::Signals;
use crate::cli::supervise::{channel, sleep_until};

/// How long `-n` waits for the servers, which is enough for an election.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Run a command while holding the lock of a file, and stop it if the lock is lost
///
/// Takes the same lock as flock(1) on FILE, which is created if it does not exist. The options are
/// those of flock(1), except that --timeout is called -w or --wait. This lock and 'znode lock' do
/// not exclude each other. Signals, the terminal and daemons are handled as by 'znode lock', and
/// the lock is released after the command and everything it started have exited. After Ctrl-Z, the
/// command keeps the lock.
///
/// In an outage, -n fails after 5 s, and -w fails 2 s after its time limit. If znode gives up
/// because the lock is held, it prints a message only on a terminal or with -v. An exclusive lock
/// also excludes holders that use --limit. With -o, the command does not inherit the lock's file
/// descriptor.
///
/// If this host is cut off or the mount hangs, the command gets SIGTERM after two thirds of the
/// mount's session timeout, and all of its processes get SIGKILL after another sixth of it. If the
/// mount or znode exits, the processes get SIGTERM at once, and SIGKILL within 2 s. After 'znode
/// locks --break' they get SIGKILL at once. In each case they have ended before another process can
/// get the lock.
///
/// Two commands can overlap if the machine was suspended, if the lock is broken while this host is
/// cut off, or on Apache ZooKeeper. They can also overlap if the command runs under sudo, so write
/// 'sudo znode fs flock', not 'znode fs flock FILE sudo'. If znode and its helper process
/// job-keeper are killed at the same time, only the command's process group is killed. To protect a
/// resource in these cases, have the resource reject any ZNODE_LOCK_ZXID that is lower than the
/// highest one it has seen. This works only with an exclusive lock.
///
/// With --once, FILE records the keys of successful runs, one per line, and keeps the last 64 KiB.
/// The command runs again at the next call if it fails, gets a signal through znode, or is killed
/// before its key is recorded. Give each job its own FILE, and write nothing else to it: a script's
/// '9> FILE' erases the keys.
#[derive(Debug, clap::Args)]
#[command(override_usage = "znode fs flock [OPTIONS] <FILE> <CMD>...
       znode fs flock [OPTIONS] <FILE> -c <LINE>")]
#[command(args_override_self = true)]
#[command(mut_arg("limit", |limit| limit.conflicts_with_all(["exclusive", "once"])))]
#[command(after_help = "\
Examples:
  znode fs flock /mnt/zk/shared/backup.lock run-backup
  znode fs flock -n -E 0 backup.lock run-backup     skip it if one is running
  znode fs flock backup.lock -c 'dump | gzip > db.gz'
  znode fs flock --limit 3 gpu.lock train           at most three at a time
  znode fs flock --once v42 migrate.lock migrate    once for all hosts
  znode fs flock --once \"$(date -I)\" report.lock run-report

Environment of the command:
  ZNODE_LOCK_ZXID   fencing token: a decimal number that increases from holder to holder

Exit status: that of the command, or 128 + N if signal N killed it; 0 if KEY is already recorded;
75 (or the CODE of --lost-exit-code) if the lock was lost; 69 if the command cannot be run; 1 (or
the CODE of -E) if another process holds the lock; 1 in an outage (even with -E) and on other
failures; 2 on usage errors.")]
pub struct FlockCommand {
    /// File of the lock, on a mount
    #[arg(value_parser = file_parser(), value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    #[command(flatten)]
    options: LockOptions,
    // Options of flock(1), accepted only to explain the alternative.
    #[arg(short, long, hide = true)]
    unlock: bool,
    #[arg(short = 'F', long, hide = true)]
    no_fork: bool,
    #[arg(long, hide = true)]
    fcntl: bool,
    #[arg(long, alias = "length", hide = true)]
    start: Option<OsString>,
    /// Skip the command if KEY is recorded in FILE; otherwise record KEY if the command succeeds
    #[arg(long, value_name = "KEY", value_parser = keys::parse, conflicts_with = "shared")]
    once: Option<String>,
}

impl FlockCommand {
    /// Rejects the forms of flock(1) that cannot work here.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let has_command = !self.options.job().is_empty();
        let is_number = self.file.to_str().is_some_and(|file| file.parse::<u32>().is_ok());
        let refusal = if self.unlock {
            "-u is not supported: the lock ends with the command (end that, or use 'znode locks \
             --break')"
        } else if self.no_fork {
            "-F is not supported: znode must stay to stop the command (leave it out)"
        } else if self.fcntl || self.start.is_some() {
            "--fcntl, --start and --length are not supported: on a mount, every lock covers the \
             whole file and excludes those of fcntl (leave them out)"
        } else if has_command {
            return Ok(());
        } else if is_number {
            "cannot lock a descriptor: znode must start the command to be able to stop it (use \
             \"znode fs flock FILE -c 'COMMANDS'\" in place of \"( flock 9; COMMANDS ) 9> FILE\")"
        } else {
            "missing command (use 'znode fs flock FILE CMD...')"
        };
        Err(Failure::usage(refusal))
    }

    fn lost_code(&self) -> u8 {
        self.options.lost_exit_code.unwrap_or(EXIT_LOST)
    }

    pub(super) async fn run(
        self,
        helper: &Connection,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        let max_wait = self.options.max_wait();
        let path = absolute(&self.file)?;
        let job = self.options.job();
        let request = Lock {
            is_program: runs(&job, Path::new(&path)),
            path,
            is_shared: self.options.shared || self.options.limit > 1,
            limit: self.options.limit,
            program: Path::new(&job[0]).file_name().unwrap_or_default().to_string_lossy().into(),
            deadline: max_wait.map(|max_wait| boot_time() + max_wait),
            key: self.once.clone(),
        };
        let (sender, notices) = channel::pair().map_err(|error| failed(&self.file, error))?;
        let replies = helper.ask(request, Some(sender.as_fd()));
        drop(sender);

        let limit =
            |wait: Duration| if wait.is_zero() { ANSWER_TIMEOUT } else { wait + ANSWER_GRACE };
        let give_up_at = max_wait.map(|max_wait| Instant::now() + limit(max_wait));
        let mut child = None;
        loop {
            let packet = tokio::select! {
                biased;
                signal = signals.next_terminating() => return Ok(End::Signal(signal)),
                packet = replies.next_with_file() => packet,
                () = sleep_until(give_up_at) => {
                    return Err(failed(&self.file, "no answer from the mount or its servers"));
                }
            };
            match (packet.map_err(|reason| failed(&self.file, reason))?, &mut child) {
                ((LockReply::Opened, Some(file)), _) => {
                    // An earlier keeper must not pass for a process of the next job.
                    drop(child.take());
                    child = Some(self.prepare(&job, &notices, file)?);
                }
                ((LockReply::Locked { session_timeout, fencing_token }, _), Some(child)) => {
                    child.begin(vec![("ZNODE_LOCK_ZXID".into(), fencing_token.to_string())]);
                    return self.run_job(helper, child, session_timeout, signals).await;
                }
                ((LockReply::Skipped, _), _) => return Ok(End::Code(0)),
                ((LockReply::Conflict, _), _) => {
                    drop(child);
                    return self.refuse(helper, signals).await;
                }
                ((LockReply::Opened, None), _) | ((LockReply::Locked { .. }, _), None) => {
                    return Err(failed(&self.file, "cannot receive the locked file"));
                }
            }
        }
    }

    /// Gives up because of another holder.
    async fn refuse(&self, helper: &Connection, signals: &mut Signals) -> Result<End, Failure> {
        // cron would mail the message.
        if std::io::stderr().is_terminal() || tracing::enabled!(tracing::Level::INFO) {
            let claims = locks::find(helper, absolute(&self.file)?);
            let claims = match within(ANSWER_GRACE, claims, signals).await {
                Answer::Reply(claims) => claims,
                Answer::Interrupted(signal) => return Ok(End::Signal(signal)),
                Answer::Failed(_) | Answer::None => Vec::new(),
            };
            let holders = claims.iter().filter(|claim| claim.holds && claim.kind == LockKind::File);
            let names: Vec<_> = holders.filter_map(|claim| claim.owner.as_deref()).collect();
            let names = match names[..] {
                [] => String::new(),
                [name] => format!(": {name}"),
                [name, ..] => {
                    format!(": {name} and {} more (see 'znode fs locks')", names.len() - 1)
                }
            };
            self.say(&format!("another process holds the lock{names}"));
        }
        Ok(End::Code(self.options.conflict_exit_code))
    }

    fn prepare(
        &self,
        job: &[OsString],
        notices: &OwnedFd,
        file: OwnedFd,
    ) -> Result<ChildCommand, Failure> {
        let name = self.file.to_string_lossy().into_owned();
        let lock = Some(JobLock { name, notices: notices.as_fd(), file: Some(file) });
        let line = CommandLine::new(job, self.options.extent(), Signal::SIGKILL);
        ChildCommand::prepare(CommandLine { lock, is_on_mount: true, ..line })
    }

    async fn run_job(
        &self,
        helper: &Connection,
        child: &mut ChildCommand,
        session_timeout: Duration,
        signals: &mut Signals,
    ) -> Result<End, Failure> {
        let exit = child.wait(signals).await?;
        let like_job = match exit.ending(Some(self.lost_code())) {
            Ending::Code(code) => End::Code(code),
            Ending::Signal(signal) => End::Signal(signal),
        };
        if exit.is_lock_lost {
            return Ok(like_job);
        }

        let end = match (exit.code(), exit.signal) {
            (0, None) => match self.conclude(helper, session_timeout, signals).await {
                Some(end) => return Ok(end),
                None => like_job,
            },
            // A command that a signal has cut short may exit with 0 too, so it gets no key.
            (0, Some(signal)) if self.once.is_some() => End::Signal(signal),
            _ => like_job,
        };
        if !exit.is_abandoned {
            // If this fails, the lock ends with the file or the session.
            within(ANSWER_GRACE, helper.ask(Unlock, None).next(), signals).await;
        }
        Ok(end)
    }

    /// Makes sure that a successful job had its lock to the end, and records its key. Returns how
    /// to end if that fails.
    async fn conclude(
        &self,
        helper: &Connection,
        session_timeout: Duration,
        signals: &mut Signals,
    ) -> Option<End> {
        let has_key = self.once.is_some();
        let limit = if has_key { session_timeout } else { ANSWER_GRACE };
        let reason = match within(limit, helper.ask(Record, None).next(), signals).await {
            Answer::Reply(RecordReply::Done) => return None,
            // The lease has covered the whole job.
            Answer::None if !has_key => return None,
            Answer::Interrupted(signal) => return Some(End::Signal(signal)),
            Answer::Reply(RecordReply::Lost(reason)) => {
                let consequence = if has_key { "; the key may not be recorded" } else { "" };
                self.say(&format!("lock lost: {reason}{consequence}"));
                return Some(End::Code(self.lost_code()));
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

/// Returns whether a job is `./FILE`, `sh FILE` or `sh -c ./FILE`. A script without `#!` shows
/// nothing else that tells it from a list of keys.
fn runs(job: &[OsString], file: &Path) -> bool {
    let is_file = |word: &OsString| std::path::absolute(word).is_ok_and(|path| path == file);
    let Some((program, arguments)) = job.split_first() else { return false };
    let is_shell = ["sh", "bash", "dash", "ksh", "zsh"]
        .iter()
        .any(|shell| Path::new(program).ends_with(shell));
    if is_shell {
        return arguments
            .iter()
            .find(|word| !word.as_encoded_bytes().starts_with(b"-"))
            .is_some_and(is_file);
    }
    program.as_encoded_bytes().contains(&b'/') && is_file(program)
}

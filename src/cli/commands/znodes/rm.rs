//! `znode rm`: deletes znodes.

mod batch;

use std::io::{IsTerminal, Write};

use znodefs_client::{Client, Operations};
use znodefs_common::program::log;
use znodefs_wire::role::rule::LOCKS_PATH;
use znodefs_wire::{ErrorCode, path};

use self::batch::{Removed, Remover};
use crate::cli::arguments::parse_path_below_root;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::tree::harm::{self, Harm, Step};
use crate::cli::tree::if_exists;

/// The number of deletions between progress updates.
const PROGRESS_STEP: usize = 1000;
/// The number of locks that a refusal names.
const LOCKS_MAX: usize = 10;

/// Delete znodes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode rm /app/flag
  znode rm -r /app                 delete a subtree (not atomic)
  znode rm -f /app/a /app/b        ignore missing znodes
  znode rm --version 3 /app/job    fail if the data changed since version 3

While file locks are held, -r refuses to delete their queues in /znodefs, also with -f.")]
pub struct RmCommand {
    /// Znodes to delete
    #[arg(value_parser = parse_path_below_root, required = true, value_name = "PATH")]
    paths: Vec<String>,
    /// Delete all descendants too
    #[arg(short, short_alias = 'R', long)]
    recursive: bool,
    /// Fail unless the data has this version
    #[arg(long, value_name = "N", conflicts_with = "recursive")]
    version: Option<i32>,
    /// Ignore missing znodes
    #[arg(short, long)]
    force: bool,
}

impl RmCommand {
    /// Deletes each znode, even if others fail.
    pub async fn run(self, client: &Client, connector: &Connector<'_>) -> Result<(), Failure> {
        let RmCommand { paths: given, recursive, version, force } = self;
        let mut result = Ok(());
        let mut fail = |failure| {
            if let Err(earlier) = std::mem::replace(&mut result, Err(failure)) {
                let _ = Failure::report(earlier);
            }
        };
        let mut paths = Vec::new();
        for path in given {
            if recursive && let Err(refusal) = check_file_locks(client, connector, &path).await {
                fail(refusal);
            } else {
                paths.push(path);
            }
        }

        let report = |removed: Removed| match removed {
            Err((_, error)) if force && error.code() == Some(ErrorCode::NoNode) => {}
            Err((failed, error)) => {
                fail(Failure::operation(&failed, error, |code| hint(&failed, code)));
            }
            Ok(()) => {}
        };
        let remover = Remover { client, recursive, version, progress: print_progress };
        remover.remove_all(&paths, report).await;
        result
    }
}

/// Fails if a subtree has the queues of file locks that are held. Other locks are in the subtree
/// that the user has named, and scripts delete them on purpose.
async fn check_file_locks(
    client: &Client,
    connector: &Connector<'_>,
    path: &str,
) -> Result<(), Failure> {
    if !harm::has_file_locks(client, path) {
        return Ok(());
    }
    // `--break` is no remedy for a missing permission. The servers check the version after the
    // permissions, so this deletes nothing.
    if let Err(error) = client.delete(path, Some(i32::MIN)).await
        && error.code() == Some(ErrorCode::NoAuth)
    {
        return Err(Failure::operation(path, error, |_| None));
    }
    let harms = harm::check(client, connector, Step::Remove(path)).await?;
    let held = harms.iter().filter(|harm| matches!(harm, Harm::HeldLock { .. }));
    let mut held: Vec<_> = held.map(Harm::text).collect();
    if held.is_empty() {
        return check_hidden_queues(client, connector, path).await;
    }
    if held.len() > LOCKS_MAX {
        let more = held.split_off(LOCKS_MAX).len();
        held.push(format!("and {more} more"));
    }
    Err(Failure::failed(format!(
        "{path}: not deleted: mounts keep their file locks there, and these are in use: {} (stop \
         the holders, or end each lock with 'znode locks --break PATH')",
        held.join("; ")
    )))
}

/// Fails if a subtree has queues that the servers leave out of the client's listing.
async fn check_hidden_queues(
    client: &Client,
    connector: &Connector<'_>,
    path: &str,
) -> Result<(), Failure> {
    if !path::is_within(LOCKS_PATH, &connector.path_from_root(path)) {
        return Ok(());
    }
    let queues = connector.path_in_chroot(LOCKS_PATH);
    match if_exists(client.get_children(queues, false).await) {
        Ok(Some((names, stat))) if names.len() < stat.num_children as usize => {
            Err(Failure::failed(format!(
                "{path}: not deleted: mounts keep their file locks there, also those of files that \
                 this host may not read (an administrator can see them with 'znode locks')"
            )))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::operation(queues, error, |_| None)),
    }
}

/// Overwrites the progress line on the terminal.
fn print_progress(removed: usize, total: usize) {
    let is_due = removed.is_multiple_of(PROGRESS_STEP) || removed == total;
    if is_due && total > PROGRESS_STEP && std::io::stderr().is_terminal() {
        let _ = write!(std::io::stderr(), "\rznode: {removed} of {total} deleted");
        if removed == total {
            log::message("");
        }
    }
}

fn hint(path: &str, code: ErrorCode) -> Option<String> {
    let path = shell_word(path);
    match code {
        ErrorCode::NoNode => Some("use -f to ignore missing znodes".into()),
        ErrorCode::NotEmpty => Some(format!("use 'znode rm -r {path}' to delete them too")),
        ErrorCode::BadVersion => Some(format!("see the current version with 'znode stat {path}'")),
        ErrorCode::BadArguments => Some("reserved by ZooKeeper".into()),
        _ => None,
    }
}

//! `znode rm`: deletes znodes.

use std::collections::VecDeque;
use std::io::{IsTerminal, Write};

use znodefs::ErrorCode;
use znodefs::client::{Client, Error, Operations};
use znodefs::program::log;

use crate::cli::arguments::parse_path_below_root;
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::tree::walk::TreeWalk;

/// The greatest number of requests in flight.
const WINDOW: usize = 1000;
/// How often to walk a subtree again because other clients created znodes in it.
const ROUNDS_MAX: usize = 10;
/// The number of deletions between progress updates.
const PROGRESS_STEP: usize = 1000;

/// Delete znodes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode rm /app/flag
  znode rm -r /app                 delete a subtree (not atomic)
  znode rm -f /app/a /app/b        ignore missing znodes
  znode rm --version 3 /app/job    fail if the data changed since version 3")]
pub struct RmCommand {
    /// Znodes to delete
    #[arg(value_parser = parse_path_below_root, required = true, value_name = "PATH")]
    paths: Vec<String>,
    /// Delete all descendants too
    #[arg(short, long)]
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
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        let mut result = Ok(());
        for path in &self.paths {
            let removed = match self.recursive {
                true => self.remove_tree(client, path).await,
                false => client.delete(path, self.version).await.map_err(|e| (path.clone(), e)),
            };
            match removed {
                Err((_, error)) if self.force && error.code() == Some(ErrorCode::NoNode) => {}
                Err((failed, error)) => {
                    let failure = Failure::operation(&failed, error, |code| hint(&failed, code));
                    if let Err(earlier) = std::mem::replace(&mut result, Err(failure)) {
                        let _ = Failure::report(earlier);
                    }
                }
                Ok(()) => {}
            }
        }
        result
    }

    async fn remove_tree(&self, client: &Client, path: &str) -> Result<(), (String, Error)> {
        for round in 1.. {
            let mut walk = TreeWalk::new(client, path);
            let mut found = Vec::new();
            loop {
                match walk.next().await {
                    Ok(Some(visit)) => found.push(visit.path),
                    Ok(None) => break,
                    // Another client finished the deletion.
                    Err((_, error)) if round > 1 && error.code() == Some(ErrorCode::NoNode) => {
                        return Ok(());
                    }
                    Err(error) => return Err(error),
                }
            }
            match remove_all(client, &found).await {
                Err((_, error))
                    if round < ROUNDS_MAX && error.code() == Some(ErrorCode::NotEmpty) => {}
                result => return result,
            }
        }
        Ok(())
    }
}

/// Deletes znodes, given parents first, in reverse order with pipelined requests. Continues after a
/// failure and returns the first one.
async fn remove_all(client: &Client, found: &[String]) -> Result<(), (String, Error)> {
    let show_progress = found.len() > PROGRESS_STEP && std::io::stderr().is_terminal();
    let mut sent = VecDeque::new();
    let mut unsent = found.iter().rev();
    let mut result = Ok(());
    for removed in 0..found.len() {
        while sent.len() < WINDOW
            && let Some(path) = unsent.next()
        {
            sent.push_back((path, client.delete(path, None)));
        }
        let Some((path, deletion)) = sent.pop_front() else { break };
        match deletion.await {
            Ok(()) => {}
            Err(error) if error.code() == Some(ErrorCode::NoNode) => {}
            Err(error) => {
                if result.is_ok() {
                    result = Err((path.clone(), error));
                }
            }
        }
        if show_progress && (removed + 1).is_multiple_of(PROGRESS_STEP) {
            print_progress(removed + 1, found.len());
        }
    }
    if show_progress {
        print_progress(found.len(), found.len());
        log::message("");
    }
    result
}

/// Overwrites the progress line on the terminal.
fn print_progress(removed: usize, total: usize) {
    let _ = write!(std::io::stderr(), "\rznode: {removed} of {total} deleted");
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

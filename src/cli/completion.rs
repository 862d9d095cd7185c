//! Completes znode paths on the command line with the children that the server lists.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Command, FromArgMatches};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use znodefs_client::{Client, Operations};
use znodefs_common::program::packaging;
use znodefs_wire::path;

use super::GlobalOptions;
use super::connector::{self, Given};

/// The names of arguments that are paths of existing znodes.
pub const PATH_ARGUMENTS: [&str; 2] = ["path", "paths"];
/// Directories with more children are completed without looking for children of their own.
const CHILDREN_LOOKED_AT_MAX: usize = 1000;
/// A user who presses Tab does not wait longer for a server, unless the line says so.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Adds the completion of znode paths to all commands.
pub fn with_znode_paths(command: Command) -> Command {
    command.mut_subcommands(with_znode_paths).mut_args(|argument| {
        if PATH_ARGUMENTS.contains(&argument.get_id().as_str()) {
            argument.add(ArgValueCompleter::new(znode_paths))
        } else {
            argument
        }
    })
}

/// Returns the znodes whose path begins with `current`. Returns none if no server answers in time:
/// a shell has no place for the error.
fn znode_paths(current: &OsStr) -> Vec<CompletionCandidate> {
    let Some(current) = current.to_str() else { return Vec::new() };
    let current = if current.is_empty() { "/" } else { current };
    let Some((parent, prefix)) = current.rsplit_once('/') else { return Vec::new() };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let found = runtime.block_on(children(
        packaging::words_to_complete(),
        path::clean(&format!("{parent}/")),
        prefix,
    ));
    let found = found.unwrap_or_default().into_iter();
    // The slash lets the shell continue the word.
    found
        .map(|(name, has_children)| {
            let end = if has_children { "/" } else { "" };
            CompletionCandidate::new(format!("{parent}/{name}{end}"))
        })
        .collect()
}

/// Returns the children whose names begin with `prefix`, and whether they have children. Uses the
/// servers and credentials of the unfinished command line `words`.
async fn children(
    words: Vec<OsString>,
    parent: String,
    prefix: &str,
) -> Option<Vec<(String, bool)>> {
    let matches = super::definition().ignore_errors(true).try_get_matches_from(words).ok()?;
    let mut options = GlobalOptions::from_arg_matches(&matches).ok()?;
    if matches.value_source("connect_timeout") != Some(ValueSource::CommandLine) {
        options.connection.connect_timeout = CONNECT_TIMEOUT;
    }
    let servers = super::short_servers(&matches).or(options.servers);
    let settings = Given { servers, options: options.connection }.load().ok()?;
    let client = settings.connector().open_for_reads().await.ok()?;
    let found = matching_children(&client, &parent, prefix).await;
    connector::close(&client).await;
    found
}

async fn matching_children(
    client: &Client,
    parent: &str,
    prefix: &str,
) -> Option<Vec<(String, bool)>> {
    let (mut names, _) = client.get_children(parent, false).await.ok()?;
    names.retain(|name| name.starts_with(prefix));
    names.sort_unstable();
    let looked_at = names.iter().take(CHILDREN_LOOKED_AT_MAX);
    let stats: Vec<_> =
        looked_at.map(|name| client.exists(&path::join(parent, name), false)).collect();
    let mut has_children = Vec::new();
    for stat in stats {
        has_children.push(matches!(stat.await, Ok(Some(stat)) if stat.num_children > 0));
    }
    has_children.resize(names.len(), false);
    Some(names.into_iter().zip(has_children).collect())
}

//! `znode ls`: lists a znode's children.

use std::io::{BufWriter, Write};

use znodefs_client::recipe::subtree::is_acl_pin;
use znodefs_client::{Client, Operations};
use znodefs_common::subtree::absolute;
use znodefs_wire::{ErrorCode, path};

use crate::cli::arguments::parse_path;
use crate::cli::failure::{Failure, no_node_hint};
use crate::cli::output::{format_columns, print_line, print_table};
use crate::cli::tree::walk::{TreeWalk, Visit};
use crate::cli::tree::{next_readable, pipeline, sizes};

/// List a znode's children, sorted by name
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Columns of -l: e for ephemeral znodes, otherwise -; data version; data length in bytes; number of
children; time of the last data change; name.

Examples:
  znode ls /app
  znode ls -l /app
  znode ls --sizes / | head
  znode ls -R /app | grep '/config$'")]
pub struct LsCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Use a long listing format
    #[arg(short, long)]
    long: bool,
    /// List the znode and all descendants with their full paths
    #[arg(short = 'R', short_alias = 'r', long)]
    recursive: bool,
    /// Show the size of each child with its descendants, as maxTreeBytes counts it; largest first
    #[arg(short = 'S', long, conflicts_with_all = ["long", "recursive"])]
    sizes: bool,
    /// Wait until the server has applied all earlier writes
    #[arg(long)]
    sync: bool,
}

impl LsCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        if self.sync {
            drop(client.sync(&self.path));
        }
        let mut out = BufWriter::new(std::io::stdout());
        match (self.recursive, self.long) {
            _ if self.sizes => self.print_sizes(client, &mut out).await?,
            (true, _) => self.print_subtree(client, &mut out).await?,
            (false, true) => self.print_with_stats(client, &mut out).await?,
            (false, false) => {
                for name in self.children(client).await? {
                    print_line(&mut out, name)?;
                }
            }
        }
        Ok(out.flush()?)
    }

    async fn children(&self, client: &Client) -> Result<Vec<String>, Failure> {
        let children = client.get_children(&self.path, false).await;
        let (mut names, _) = children.map_err(|error| {
            Failure::operation(&self.path, error, |code| no_node_hint(&self.path, code))
        })?;
        names.sort_unstable();
        Ok(names)
    }

    async fn print_with_stats(&self, client: &Client, out: &mut impl Write) -> Result<(), Failure> {
        let mut names = self.children(client).await?;
        names.retain(|name| !is_acl_pin(&absolute(client.chroot(), &path::join(&self.path, name))));
        let ask = |name: &String| client.exists(&path::join(&self.path, name), false);
        let mut refusals = Vec::new();
        pipeline(names, ask, |name, stat| {
            let failure =
                |error| Failure::operation(&path::join(&self.path, &name), error, |_| None);
            match stat {
                Ok(Some(stat)) => {
                    print_line(out, format_args!("{} {name}", format_columns(&stat)))?
                }
                // It was deleted since the listing.
                Ok(None) => {}
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
                    refusals.push(failure(error))
                }
                Err(error) => return Err(failure(error)),
            }
            Ok(())
        })
        .await?;
        out.flush()?;
        Failure::last_of(refusals)
    }

    async fn print_sizes(&self, client: &Client, out: &mut impl Write) -> Result<(), Failure> {
        let sizes = sizes::of_children(client, &self.path).await.map_err(|(path, error)| {
            Failure::operation(&path, error, |code| no_node_hint(&path, code))
        })?;
        let mut rows = Vec::from_iter(sizes.children);
        rows.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
        let rows = rows
            .into_iter()
            .map(|(path, size)| [size.bytes.to_string(), size.znodes.to_string(), path]);
        print_table(out, ["BYTES", "ZNODES", "PATH"], rows)?;
        out.flush()?;
        Failure::unreadable(&sizes.unreadable, "not counted")
    }

    async fn print_subtree(&self, client: &Client, out: &mut impl Write) -> Result<(), Failure> {
        let mut walk = TreeWalk::new(client, &self.path);
        let mut result = Ok(());
        while let Some(Visit { path, stat, .. }) = next_readable(&mut walk, &mut result).await? {
            if self.long {
                print_line(out, format_args!("{} {path}", format_columns(&stat)))?;
            } else {
                print_line(out, path)?;
            }
        }
        result
    }
}

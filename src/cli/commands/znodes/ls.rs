//! `znode ls`: lists a znode's children.

use std::io::{BufWriter, Write};

use znodefs::client::{Client, Operations};
use znodefs::path;

use crate::cli::arguments::parse_path;
use crate::cli::failure::{Failure, no_node_hint};
use crate::cli::output::{format_columns, print_line};
use crate::cli::tree::walk::{TreeWalk, Visit};
use crate::cli::tree::{next_readable, pipeline};

/// List a znode's children, sorted by name
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Columns of -l: e for ephemeral znodes, otherwise -; data version; data length in bytes; number of
children; time of the last data change; name.

Examples:
  znode ls /app
  znode ls -l /app
  znode ls -R /app | grep '/config$'")]
pub struct LsCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Use a long listing format
    #[arg(short, long)]
    long: bool,
    /// List the znode and all descendants with their full paths
    #[arg(short = 'R', long)]
    recursive: bool,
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
        let names = self.children(client).await?;
        let ask = |name: &String| client.exists(&path::join(&self.path, name), false);
        pipeline(names, ask, |name, stat| {
            let stat = stat.map_err(|error| {
                Failure::operation(&path::join(&self.path, &name), error, |_| None)
            })?;
            // Skip children deleted since the listing.
            if let Some(stat) = stat {
                print_line(out, format_args!("{} {name}", format_columns(&stat)))?;
            }
            Ok(())
        })
        .await
    }

    async fn print_subtree(&self, client: &Client, out: &mut impl Write) -> Result<(), Failure> {
        let mut walk = TreeWalk::new(client, &self.path);
        let mut result = Ok(());
        while let Some(Visit { path, stat, .. }) = next_readable(&mut walk, &mut result).await? {
            match self.long {
                true => print_line(out, format_args!("{} {path}", format_columns(&stat)))?,
                false => print_line(out, path)?,
            }
        }
        result
    }
}

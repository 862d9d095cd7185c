//! `znode get`: prints a znode's data.

use znodefs_client::{Client, Operations};
use znodefs_common::history::{Extent, Moment};
use znodefs_common::program::log;
use znodefs_wire::Stat;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::{Failure, no_node_hint};
use crate::cli::history::History;
use crate::cli::output::{format_stat, print_data};

/// Print a znode's data
///
/// Prints the data unchanged, without a trailing newline. On a terminal, control characters are
/// escaped. Both null and empty data print nothing; znode stat distinguishes them.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode get /app/config > config.new && mv config.new config.toml
  znode get --sync /app/leader      read the latest value, even from a server that lags behind
  znode get --at 10m /app/config    the value of ten minutes ago
  znode get --stat /app/config      print the stat to standard error too")]
pub struct GetCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path)]
    path: String,
    /// Print the stat to standard error too
    #[arg(long)]
    stat: bool,
    /// Wait until the server has applied all earlier writes
    #[arg(long)]
    sync: bool,
    /// Print the data as it was then: a zxid, a time such as '2026-12-26 10:15', or an age such as 10m
    #[arg(long, value_name = "ZXID|TIME", value_parser = Moment::parse)]
    pub at: Option<Moment>,
}

impl GetCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        if self.sync {
            drop(client.sync(&self.path));
        }
        let (data, stat) = client.get_data(&self.path, false).await.map_err(|error| {
            Failure::operation(&self.path, error, |code| no_node_hint(&self.path, code))
        })?;
        self.print(data.as_deref(), &stat)
    }

    pub async fn run_at(&self, at: Moment, connector: &Connector<'_>) -> Result<(), Failure> {
        let past = History::new(connector).existing(&self.path, at, Extent::Znode).await?;
        past.iter().try_for_each(|znode| self.print(znode.data.as_deref(), &znode.stat))
    }

    fn print(&self, data: Option<&[u8]>, stat: &Stat) -> Result<(), Failure> {
        print_data(data.unwrap_or_default())?;
        if self.stat {
            log::message(format_stat(stat).trim_end());
        }
        Ok(())
    }
}

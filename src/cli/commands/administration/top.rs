//! `znode top`: a live view of the ensemble. `screen` runs it, and `dashboard` computes and draws
//! what is shown. A build without the feature `top` has the command too, and says what is missing.

#[cfg(feature = "top")]
mod dashboard;
#[cfg(feature = "top")]
mod screen;

use std::time::Duration;

use crate::cli::arguments::parse_duration;

/// Show servers, load, the busiest clients and the most changed znodes, live
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Columns: address, ID, role, transactions behind the leader, requests per second, requests not yet
answered, time to answer a status query, sessions, connections, version. The warnings are those of
znode ensemble status, and the clients those of znode ensemble clients.

Changes are counted through a watch on the whole tree, which causes one event for each change. It
requires ZooKeeper 3.6 or newer, and shows only znodes that --credentials may read.

Keys: q or Esc to quit.

Examples:
  znode -s zk1:2181 top
  znode top -d 5s --no-changes")]
pub struct TopCommand {
    /// Time between refreshes
    #[arg(short = 'd', long, value_name = "DURATION", value_parser = parse_duration, default_value = "1s")]
    interval: Duration,
    /// Do not watch the tree for changes
    #[arg(long)]
    no_changes: bool,
}

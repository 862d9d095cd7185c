//! `znode locks`: prints who holds each lock and who waits.

use std::io::{BufWriter, Write};

use znodefs::calendar::format_time;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::{format_json, print_line, print_table};
use crate::cli::tree::locks::{self, ClaimRow};

/// Show who holds each lock and who waits
///
/// Lists the locks at and below PATH, each queue in its order.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode locks
  znode locks --json /app | jq -r 'select(.state == \"holds\") | .owner'
  znode locks --create-area /run

Columns:
  KIND      flock: flock or fcntl on a mount
            queue: znode lock and elect, the locks of kazoo, and the locks, leader elections and
                   semaphores of Curator; with --limit N, the first N hold the lock
            mkdir: an ephemeral directory, as from mkdir NAME@eph or mkdir in a lock area; its
                   waiters are unknown
            file:  the same for a file that was created exclusively, or a symbolic link
  STATE     holds or waits
  SINCE     when the client asked for the lock
  OWNER     usually HOST:PID:PROGRAM. If the client has stored none, the address of its session,
            if the servers have cons in 4lw.commands.whitelist; otherwise -")]
pub struct LocksCommand {
    /// Top of the subtree to search
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Print one JSON object per line, with path, kind, mode, state, since (milliseconds since
    /// 1970), session and owner
    #[arg(long)]
    json: bool,
    /// Instead of listing, make PATH a lock area: a directory in which mkdir, noclobber and ln -s on
    /// a mount take locks that end with their host. Creates PATH if it is missing
    #[arg(long, requires = "path", conflicts_with = "json")]
    create_area: bool,
}

impl LocksCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let top = connector.path_from_root(&self.path);
        if self.create_area {
            return connector
                .with_root_session(async |it| locks::area::create(it, &top).await)
                .await;
        }
        let found = connector.with_root_session(async |client| {
            let found = locks::find(client, &top).await;
            let mut found =
                found.map_err(|(path, error)| Failure::operation(&path, error, |_| None))?;
            locks::add_owners(&mut found.claims, connector, client).await;
            Ok(found)
        });
        let found = found.await?;
        let mut rows = found.claims.iter().map(|claim| claim.row(connector));
        let mut out = BufWriter::new(std::io::stdout());
        if self.json {
            rows.try_for_each(|row| print_line(&mut out, format_json(&row)))?;
        } else {
            let headings = ["PATH", "KIND", "MODE", "STATE", "SINCE", "SESSION", "OWNER"];
            print_table(&mut out, headings, rows.map(cells))?;
        }
        out.flush()?;
        Failure::unreadable(&found.unreadable, "not searched for locks")
    }
}

fn cells(row: ClaimRow<'_>) -> [String; 7] {
    let (since, owner) = (format_time(row.since), row.owner.unwrap_or("-"));
    [row.path, row.kind, row.mode, row.state, &since, &row.session, owner].map(String::from)
}

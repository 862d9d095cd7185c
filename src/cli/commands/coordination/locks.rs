//! `znode locks`: prints who holds each lock and who waits.

use std::io::{BufWriter, Write};

use serde::Serialize;
use znodefs::calendar::format_time;
use znodefs::recipe::LockMode;

use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::ensemble_status::client_addresses;
use crate::cli::failure::Failure;
use crate::cli::output::{format_json, print_line, print_table};
use crate::cli::tree::locks::{self, Claim, LockKind};

/// Show who holds each lock and who waits
///
/// Lists the locks at and below PATH, each queue in its order.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode locks
  znode locks --json /app | jq -r 'select(.state == \"holds\") | .owner'

Columns:
  KIND      flock: flock or fcntl on a mount
            queue: znode lock, znode elect or kazoo; with --limit N, the first N hold the lock
            mkdir: an ephemeral directory, as from mkdir NAME@eph; its waiters are unknown
  STATE     holds or waits
  SINCE     when the client asked for the lock
  OWNER     usually HOST:PID:PROGRAM. For mkdir, the address from which the session is connected,
            if the servers have cons in 4lw.commands.whitelist; otherwise -")]
pub struct LocksCommand {
    /// Top of the subtree to search
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Print one JSON object per line, with path, kind, mode, state, since (milliseconds since
    /// 1970), session and owner
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Row<'a> {
    path: &'a str,
    kind: &'static str,
    mode: &'static str,
    state: &'static str,
    since: i64,
    session: String,
    owner: Option<&'a str>,
}

impl LocksCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let top = connector.path_from_root(&self.path);
        let found = connector.with_root_session(async |client| {
            let found = locks::find(client, &top).await;
            let mut found =
                found.map_err(|(path, error)| Failure::operation(&path, error, |_| None))?;
            if found.claims.iter().any(|claim| claim.owner.is_none()) {
                let addresses = client_addresses(connector, client).await;
                for claim in &mut found.claims {
                    claim.owner =
                        claim.owner.take().or_else(|| addresses.get(&claim.session).cloned());
                }
            }
            Ok(found)
        });
        let found = found.await?;
        let mut rows = found.claims.iter().map(|claim| Row::of(claim, connector));
        let mut out = BufWriter::new(std::io::stdout());
        if self.json {
            rows.try_for_each(|row| print_line(&mut out, format_json(&row)))?;
        } else {
            let headings = ["PATH", "KIND", "MODE", "STATE", "SINCE", "SESSION", "OWNER"];
            print_table(&mut out, headings, rows.map(|row| row.cells()))?;
        }
        out.flush()?;
        Failure::unreadable(&found.unreadable, "not searched for locks")
    }
}

impl<'a> Row<'a> {
    fn of(claim: &'a Claim, connector: &Connector<'_>) -> Row<'a> {
        Row {
            path: connector.path_in_chroot(&claim.path),
            kind: match claim.kind {
                LockKind::File => "flock",
                LockKind::Queue => "queue",
                LockKind::Directory => "mkdir",
            },
            mode: if claim.mode == LockMode::Shared { "shared" } else { "exclusive" },
            state: if claim.holds { "holds" } else { "waits" },
            since: claim.since,
            session: claim.session.to_string(),
            owner: claim.owner.as_deref(),
        }
    }

    fn cells(&self) -> [String; 7] {
        let (since, owner) = (format_time(self.since), self.owner.unwrap_or("-"));
        [self.path, self.kind, self.mode, self.state, &since, &self.session, owner]
            .map(String::from)
    }
}

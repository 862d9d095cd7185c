//! `znode stat`: prints a znode's metadata.

use std::io::Write;

use znodefs_client::{Client, Operations};

use crate::cli::arguments::parse_path;
use crate::cli::failure::{Failure, no_node_hint};
use crate::cli::output::{format_stat, format_stat_json, print_line, print_lines};

/// Print a znode's metadata
///
/// Versions count changes to the data (version), the children (cversion) and the ACL (aversion).
/// Zxids identify the transactions that created the znode (czxid) and last changed its data (mzxid)
/// and children (pzxid). The field data is null, empty or present; a mount shows null data as a
/// directory.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode stat /app
  znode stat --json /app | jq .version")]
pub struct StatCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path)]
    path: String,
    /// Print one JSON object: zxids are hexadecimal strings, times are milliseconds since 1970
    #[arg(long)]
    json: bool,
}

impl StatCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        // A stat does not distinguish null from empty data, so read the data if its length is 0.
        let stat = client.exists(&self.path, false).await;
        let stat = stat.map_err(|error| Failure::operation(&self.path, error, |_| None))?;
        let Some(mut stat) = stat else {
            let code = znodefs_wire::ErrorCode::NoNode;
            let hint = no_node_hint(&self.path, code).unwrap_or_default();
            return Err(Failure::failed(format!("{}: {code} ({hint})", self.path)));
        };
        let mut kind = Some("present");
        if stat.data_length == 0 {
            kind = None;
            if let Ok((data, newer)) = client.get_data(&self.path, false).await {
                kind = Some(match data {
                    None => "null",
                    Some(data) if data.is_empty() => "empty",
                    Some(_) => "present",
                });
                stat = newer;
            }
        }
        let mut out = std::io::stdout().lock();
        if self.json {
            print_line(&mut out, format_stat_json(&self.path, kind, &stat))?;
        } else {
            print_line(&mut out, format_args!("path = {}", self.path))?;
            if let Some(kind) = kind {
                print_line(&mut out, format_args!("data = {kind}"))?;
            }
            print_lines(&mut out, &format_stat(&stat))?;
        }
        Ok(out.flush()?)
    }
}

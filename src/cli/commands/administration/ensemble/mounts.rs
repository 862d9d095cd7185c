//! `znode ensemble mounts`: lists the mounts of all hosts, and the hosts without one.

use std::path::PathBuf;

use super::administrator::say;
use crate::cli::connector::Given;
use crate::cli::failure::{Failure, key_note};
use crate::cli::output::{format_json, print_table};
use crate::cli::setup::directory::{Directory, clients_beside};
use crate::cli::tree::mounts::{self, Row};

/// List the mounts and mirrors of all hosts with their version and problems
///
/// If you give DIR, or ZNODE_CONFIG names the client.conf in it, the command also lists the
/// readers, writers and services that have no mount. Services whose key is valid for 14 days or
/// less are exempt. A mount or mirror is listed while its session lasts.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode ensemble mounts prod
  znode ensemble mounts prod --ignore laptop >/dev/null || page-me

Exit status: 0 if no mount has a problem and no host lacks a mount; 1 otherwise.")]
pub struct MountsCommand {
    /// Directory of 'znode ensemble init'
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Hosts that need no mount
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    ignore: Vec<String>,
    /// Print a line of JSON for each row, with host, machine, mountpoint, version, session and
    /// problems, and mirror_of for a mirror
    #[arg(long)]
    json: bool,
}

impl MountsCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        let settings = match &self.directory {
            Some(path) => given.only(&Directory::open(path)?.save_client_config()?)?,
            None => given.load()?,
        };
        let connector = settings.connector();
        let mut expected = clients_beside(connector.options.files.tls_cert.as_deref());
        expected.retain(|host| !self.ignore.contains(host));
        let rows = connector
            .with_session(async |client| {
                let listed = mounts::list(client, expected).await;
                listed.map_err(|error| {
                    Failure::failed(format!("cannot list the mounts: {error}{}", key_note()))
                })
            })
            .await?;
        let missing = rows.iter().filter(|row| row.session.is_none()).count();
        let ill = rows.iter().filter(|row| !row.problems.is_empty()).count() - missing;
        if self.json {
            rows.iter().try_for_each(|row| say(format_json(row)))?;
        } else {
            let headings = ["HOST", "MOUNTPOINT", "VERSION", "PROBLEMS"];
            print_table(&mut std::io::stdout(), headings, rows.into_iter().map(cells))?;
        }
        match ill + missing {
            0 => Ok(()),
            _ => Err(Failure::failed(format!(
                "mounts with problems: {ill}, hosts without a mount: {missing}"
            ))),
        }
    }
}

fn cells(Row { host, machine, mountpoint, version, problems, mirror_of, .. }: Row) -> [String; 4] {
    let host = match machine {
        Some(machine) if machine != host => format!("{host} ({machine})"),
        _ => host,
    };
    let [mountpoint, version] = [mountpoint, version].map(|cell| cell.unwrap_or("-".into()));
    let source = mirror_of.map(|znode| format!(" (mirror of {znode})")).unwrap_or_default();
    [host, mountpoint + &source, version, problems.join("; ")]
}

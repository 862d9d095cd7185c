//! `znode config`: prints the ensemble configuration in `/zookeeper/config`.

use znodefs_client::{Client, Operations};
use znodefs_wire::membership::{Member, parse_line};
use znodefs_wire::path::CONFIG_PATH;

use crate::cli::connector::{Connector, accepts_tls};
use crate::cli::ensemble_status::{EnsembleStatus, addresses};
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::{print_line, print_lines};

/// Print the members of the ensemble and the configuration version
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode config                        print server.N=… for each member, and version=…
  znode config --connect              print a connect string, HOST:PORT,…
  znode config > members              save the members, to edit and pass to znode reconfig --members

Ignores a chroot in --servers. The version is the zxid that committed these members, or 0 if they
come from zoo.cfg (reconfigEnabled=false).")]
pub struct ConfigCommand {
    /// Print the client addresses in the format of --servers; with TLS, those that accept it
    #[arg(short, long)]
    connect: bool,
}

impl ConfigCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let text = connector.with_root_session(read).await?;
        if !self.connect {
            return Ok(print_lines(&mut std::io::stdout().lock(), &text)?);
        }
        let mut status = None;
        let mut found = Vec::new();
        for member in text.lines().flat_map(parse_line) {
            match address_of(connector, &member, &mut status).await {
                Some(address) => found.push(address),
                None => print_message(&format!(
                    "left out server.{}: its line has no address for this client",
                    member.server_id
                )),
            }
        }
        if found.is_empty() {
            return Err(Failure::failed(format!("{CONFIG_PATH}: no member has a client address")));
        }
        Ok(print_line(&mut std::io::stdout().lock(), found.join(","))?)
    }
}

/// Returns a member's address for a client with these options. Asks the servers for their `status`
/// only if the line does not tell.
async fn address_of(
    connector: &Connector<'_>,
    member: &Member,
    status: &mut Option<EnsembleStatus>,
) -> Option<String> {
    let in_line = addresses::in_line(member).await;
    if connector.tls.is_none() && in_line.is_some() {
        return in_line;
    }
    if status.is_none() {
        *status = Some(EnsembleStatus::query(connector).await);
    }
    let mut rows = status.as_ref()?.servers.iter().filter(|(_, row)| !row.lacks_address);
    let (address, _) = rows.find(|(_, row)| row.id() == Some(member.server_id))?;
    // The status may come from the port without TLS.
    let mut ports = connector.servers.servers.iter().map(|(_, port)| format!(":{port}"));
    let is_usable =
        ports.any(|port| address.ends_with(&port)) || accepts_tls(address, connector.tls?).await;
    is_usable.then(|| address.clone())
}

/// Returns the text of the configuration; empty for a standalone server.
pub async fn read(client: &Client) -> Result<String, Failure> {
    // The server may not have applied a reconfiguration that another server reported.
    let read = async {
        client.sync(CONFIG_PATH).await?;
        client.get_data(CONFIG_PATH, false).await
    };
    let (data, _) = read.await.map_err(|error| Failure::operation(CONFIG_PATH, error, |_| None))?;
    Ok(String::from_utf8_lossy(data.as_deref().unwrap_or_default()).into_owned())
}

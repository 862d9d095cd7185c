//! `znode config`: prints the ensemble configuration in `/zookeeper/config`.

use znodefs::client::{Client, Delivery, Operations};
use znodefs::wire::membership::parse_line;

use crate::cli::connector::{self, Connector, without_chroot};
use crate::cli::ensemble_status::CONFIG_PATH;
use crate::cli::failure::Failure;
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
    /// Print the client addresses in the format of --servers
    #[arg(short, long)]
    connect: bool,
}

impl ConfigCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let servers = without_chroot(connector.servers);
        let connector = Connector { servers: &servers, ..*connector };
        let client = connector.open(|_: Delivery<'_>| {}, false).await?;
        let config = read(&client).await;
        connector::close(&client).await;
        let text = config?;
        let mut out = std::io::stdout().lock();
        if self.connect {
            let address = |line| parse_line(line).ok()?.connect_address(None);
            let addresses: Vec<String> = text.lines().filter_map(address).collect();
            if addresses.is_empty() {
                return Err(Failure::failed(format!(
                    "{CONFIG_PATH}: no member has a client address"
                )));
            }
            print_line(&mut out, addresses.join(","))?;
        } else {
            print_lines(&mut out, &text)?;
        }
        Ok(())
    }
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

//! With `reconfigEnabled`, ZooKeeper rewrites `;2181` as `;0.0.0.0:2181` in its dynamic file. The
//! operator did not choose that address, so it does not open the port to unknown public addresses
//! (strangers).
//!
//! A replica that already admits strangers because of such an address keeps doing so. All other
//! replicas are marked by the empty file `migrated` beside `myid`, which is written by `import` and
//! by a start without data.

use std::io;
use std::path::{Path, PathBuf};

use tracing::{info, warn};
use znodefs_wire::membership::HostPort;

use super::ServerConfig;
use super::client_tls::PortSecurity;

const MARK_NAME: &str = "migrated";

/// The wildcards in the replica's own line that ZooKeeper has written.
#[derive(Clone, Debug, Default)]
pub struct Wildcards {
    pub client: Option<HostPort>,
    pub has_secure: bool,
}

/// Returns whether a file is named `NAME.dynamic.VERSION`.
pub(super) fn is_written_by_zookeeper(file: &str) -> bool {
    file.rsplit_once(".dynamic.").is_some_and(|(_, end)| u64::from_str_radix(end, 16).is_ok())
}

/// Records durably that the replica in `data_dir` has never admitted strangers because of such a
/// wildcard. Returns the path of the record.
pub(crate) fn mark(data_dir: &Path) -> io::Result<PathBuf> {
    let path = data_dir.join(MARK_NAME);
    if !path.exists() {
        std::fs::File::create(&path)?;
        std::fs::File::open(data_dir)?.sync_all()?;
    }
    Ok(path)
}

impl ServerConfig {
    /// Decides whether ZooKeeper's wildcards admit strangers, and logs that.
    pub(crate) fn settle_wildcards(&mut self, has_data: bool) -> io::Result<()> {
        let Wildcards { client, has_secure } = std::mem::take(&mut self.rewritten);
        let keys = [
            (client.is_some(), PortSecurity::Plain, "clientPortAddress"),
            (has_secure, PortSecurity::Tls, "secureClientPortAddress"),
        ];
        let matters = |&(has_it, port, _): &_| has_it && !self.asks_clients_for_proof(port);
        let Some((.., key)) = keys.into_iter().find(matters) else { return Ok(()) };
        let path = self.data_dir.join(MARK_NAME);
        if has_data && !path.exists() {
            self.written_client_addresses.extend(client);
            self.is_secure_address_written |= has_secure;
            warn!(
                "clients at every public address are admitted, only because ZooKeeper has written \
                 0.0.0.0 in its dynamic file; that ends if this replica ever starts without data (to \
                 refuse strangers now, create the empty file {}; to keep admitting them, set \
                 {key}=0.0.0.0)",
                path.display()
            );
            return Ok(());
        }
        mark(&self.data_dir).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot create {}: {error}", path.display()))
        })?;
        info!(
            "strangers are refused, although ZooKeeper has written 0.0.0.0 in its dynamic file (set \
             admittedNetworks, or {key}=0.0.0.0 to admit all)"
        );
        Ok(())
    }
}

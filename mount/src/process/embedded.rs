//! A replica in the mount process, for trees without other servers. Serves only the mounting user
//! and root unless `--listen` is given.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use znodefs_server::{Server, ServerConfig, StartError};

/// ZooKeeper's default port.
const USUAL_PORT: u16 = 2181;

/// A running replica. Dropping it without [`EmbeddedReplica::stop`] is like a crash, which loses no
/// acknowledged data.
pub(crate) struct EmbeddedReplica {
    server: Server,
}

impl EmbeddedReplica {
    /// Starts a standalone replica with its data in `directory`, which is created if missing. With
    /// `listen` it serves all clients on that address; port 0 chooses a free port. Otherwise it
    /// listens on loopback for programs of this user and root, on port 2181 or, if that is in use,
    /// a free port.
    pub(crate) async fn start(
        directory: &Path,
        listen: Option<SocketAddr>,
    ) -> Result<EmbeddedReplica> {
        let private = |port| ServerConfig {
            only_user: Some(nix::unistd::geteuid().as_raw()),
            ..ServerConfig::standalone(directory, (Ipv4Addr::LOCALHOST, port).into())
        };
        let started = match listen {
            Some(address) => Server::start(ServerConfig::standalone(directory, address)).await,
            None => match Server::start(private(USUAL_PORT)).await {
                Err(StartError::PortInUse { .. }) => Server::start(private(0)).await,
                started => started,
            },
        };
        Ok(EmbeddedReplica { server: started.context("cannot start the replica")? })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Waits until the replica fails and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        self.server.failed().await
    }

    /// Stops the replica after it has written all acknowledged data.
    pub(crate) async fn stop(self) {
        self.server.stop().await;
    }
}

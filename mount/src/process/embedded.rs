//! A replica in the mount process, for trees without other servers. Serves only the mounting user
//! and root unless `--listen` is given.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use znodefs_server::{Server, ServerConfig, StartError};

use super::cli::Listen;

/// ZooKeeper's default port.
const USUAL_PORT: u16 = 2181;

/// A running replica. Dropping it without [`EmbeddedReplica::stop`] is like a crash, which loses no
/// acknowledged data.
pub(crate) struct EmbeddedReplica {
    server: Server,
}

impl EmbeddedReplica {
    /// Starts a standalone replica with its data in `directory`, which is created if missing.
    pub(crate) async fn start(directory: &Path, listen: Listen) -> Result<EmbeddedReplica> {
        let private = |port| Server::start(ServerConfig::private(directory, port));
        let started = match listen {
            Listen::Open(address) => {
                Server::start(ServerConfig::standalone(directory, address)).await
            }
            Listen::Private(Some(port)) => private(port).await,
            Listen::Private(None) => match private(USUAL_PORT).await {
                Err(StartError::PortInUse { .. }) => private(0).await,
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

//! The errors that prevent a replica from starting.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use znodefs_core::zab::ServerId;

use crate::config::audit::AuditTarget;
use crate::persistence::StorageError;
use crate::persistence::disk::file::FileDiskError;
use crate::security::sasl::SaslError;
use crate::security::tls::TlsError;

/// An error that prevents a replica from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    DataDirectory(FileDiskError),
    #[error(
        "{0}: allow the user of this process to read and write the directory, or choose another \
         dataDir"
    )]
    PermissionDenied(FileDiskError),
    #[error(transparent)]
    Storage(StorageError),
    /// A standalone start could lead to two diverging histories.
    #[error(
        "{} belongs to an ensemble with the voters {voters}, but the configuration lists no other replica: \
         add their server lines, or see `znoded recover` if they are lost permanently (to shrink a running \
         ensemble, use `znode reconfig --remove`)",
        path.display()
    )]
    OtherVoters { path: PathBuf, voters: String },
    #[error(
        "cannot listen on {address}: the port is in use by another process; stop that process, or choose \
         another port (clientPort or secureClientPort in the configuration, --listen on the command line)"
    )]
    PortInUse { address: SocketAddr },
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(
        "cannot listen on {address} of the line server.{server_id}: {source}; {}",
        quorum_listen_advice(source)
    )]
    QuorumListen { address: SocketAddr, server_id: ServerId, source: io::Error },
    #[error(
        "the admin server cannot listen on {address}: {source}; choose another port \
         (admin.serverPort) or address (admin.serverAddress)"
    )]
    AdminListen { address: SocketAddr, source: io::Error },
    #[error(
        "cannot serve metrics on {address}: {source}; choose another port \
         (metricsProvider.httpPort) or address (metricsProvider.httpHost)"
    )]
    MetricsListen { address: SocketAddr, source: io::Error },
    #[error("cannot open the audit log {target}: {source}; see audit.file")]
    AuditLog { target: AuditTarget, source: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Sasl(#[from] SaslError),
    #[error("cannot start the replica: {0}")]
    System(#[from] io::Error),
}

fn quorum_listen_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrNotAvailable => {
            "no network interface has this address: check the ID in myid, or set \
             quorumListenOnAllIPs=true if the address is translated (NAT, Kubernetes services)"
        }
        _ => "check the ID in myid, and that no other replica with this ID runs here",
    }
}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> StartError {
        match error {
            StorageError::Directory(FileDiskError::Disk(disk)) | StorageError::Disk(disk)
                if disk.source.kind() == io::ErrorKind::PermissionDenied =>
            {
                StartError::PermissionDenied(disk.into())
            }
            StorageError::Directory(error) => StartError::DataDirectory(error),
            other => StartError::Storage(other),
        }
    }
}

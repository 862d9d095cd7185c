//! The errors that prevent a replica from starting, and those that stop a running one. `tool`
//! has those of the commands that read its files.

pub(crate) mod tool;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use znodefs_core::codec::CodecError;
use znodefs_core::zab::ServerId;
use znodefs_wire::Zxid;

use crate::config::audit::AuditTarget;
use crate::persistence::disk::file::FileDiskError;
use crate::persistence::log::thread::LogThreadError;
use crate::persistence::{LogError, SnapshotError, StorageError};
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
        "the other replicas have lost committed transactions, and {} may have their only copy: keep \
         them with `znoded recover`, or drop them by moving that directory away (see 'A majority \
         with old data' in docs/backup.md)",
        path.display()
    )]
    Outvoted { path: PathBuf },
    #[error(
        "cannot listen on {address}: the port is in use by another process; stop that process, or choose \
         another port (clientPort or secureClientPort in the configuration, --port or --listen on the command line)"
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

/// An error that stops a running replica. It acknowledges nothing afterwards.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error("transaction log failed: {0}")]
    Log(LogThreadError),
    #[error("the log's thread panicked")]
    LogPanicked,
    #[error("cannot read the log: {0}")]
    ReadLog(LogError),
    #[error("cannot truncate the log as requested by the leader: {0}")]
    TruncateLog(LogError),
    #[error("the log ends at {last}, transactions up to {through} are missing")]
    LogIncomplete { last: Zxid, through: Zxid },
    #[error("corrupted log: entry {zxid} contains transaction {found}")]
    WrongTxn { zxid: Zxid, found: Zxid },
    #[error("cannot decode transaction {0}: {1}")]
    DecodeTxn(Zxid, CodecError),
    #[error("cannot encode {0}: {1}")]
    Encode(&'static str, CodecError),
    #[error("cannot write the leader's snapshot: {0}")]
    WriteSnapshot(SnapshotError),
    #[error("cannot install the leader's snapshot: {0}")]
    InstallSnapshot(SnapshotError),
    #[error("cannot install snapshot {0}: not received")]
    SnapshotNotReceived(Zxid),
    #[error("cannot send snapshot {zxid}: the tree is at {found}")]
    SnapshotOutdated { zxid: Zxid, found: Zxid },
    #[error("cannot save the configuration: {0}")]
    SaveConfiguration(Box<StartError>),
    /// The files could not be created or opened for the ensemble that the replica joins.
    #[error(transparent)]
    JoinEnsemble(Box<StartError>),
    #[error("the leader has not sent the ensemble's identity")]
    NoIdentity,
    /// The data of this replica contradicts that of its leader.
    #[error("{0}")]
    Diverged(String),
    /// The leader contradicts what this replica knows to be committed.
    #[error(
        "the other replicas have lost committed transactions, for example by returning to old \
         snapshots of their machines: {detail} (a voter keeps its data, and an observer drops it \
         at its next start: see 'A majority with old data' in docs/backup.md)"
    )]
    Outvoted { detail: String, is_voter: bool },
    #[error("cannot generate random numbers: {0}")]
    Random(io::Error),
}

impl StartError {
    /// Whether the disk was full and nothing has changed.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            StartError::Storage(StorageError::Disk(error)) => error.is_full_before_change(),
            StartError::Storage(StorageError::Epoch(error)) => error.is_full(),
            _ => false,
        }
    }
}

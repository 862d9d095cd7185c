//! The errors when opening the files of a replica.

use std::path::PathBuf;

use znodefs_wire::Zxid;

use super::disk::DiskError;
use super::disk::file::FileDiskError;
use super::file_header::EnsembleId;
use super::files::epoch::EpochError;
use super::log::error::LogError;
use super::snapshot::SnapshotError;

/// An error when opening the files of a replica. `data` and `log` are the paths of its directories.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error(transparent)]
    Directory(#[from] FileDiskError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Epoch(#[from] EpochError),
    #[error("{path} belongs to replica {found}, not to {expected}: correct dataDir or myid{}", growth_hint(*found))]
    OtherReplica { path: String, found: u64, expected: u64 },
    /// The configuration names no other member, but the directory may have had some.
    #[error(
        "{path} belongs to replica {found}, not to {expected}: correct dataDir or myid, or add the \
         missing server lines; if it is to run alone from now on, run `znoded recover --id \
         {expected} {path}`"
    )]
    FormerMember { path: String, found: u64, expected: u64 },
    #[error("{path} belongs to ensemble {found}, not to {expected}: correct dataDir")]
    OtherEnsemble { path: String, found: EnsembleId, expected: EnsembleId },
    #[error(
        "{data} has no file `identity`, but {path} contains {file}: mount the file system of dataDir, or \
         restore the missing files (a member of an ensemble can also start with an empty dataDir: move \
         {path} away)"
    )]
    IdentityMissing { data: String, path: String, file: String },
    #[error(
        "the transaction log of {data} is missing in {log}, where it was at the last start: mount its file \
         system, or restore the files"
    )]
    LogNotThere { data: String, log: String },
    #[error(
        "the transaction log of {data} is in {last}, not in {log}: correct dataLogDir, or move all files `log*` \
         there"
    )]
    LogElsewhere { data: String, log: String, last: String },
    #[error(
        "dataLogDir {log} contains the data of a replica, but dataDir {data} does not: swap the two, or \
         correct dataDir"
    )]
    Swapped { data: String, log: String },
    #[error(
        "{} contains data of Apache ZooKeeper: run `znoded import FILE FILE` with your zoo.cfg to use \
         it, or move that directory away to start without it",
        .0.display()
    )]
    ApacheData(PathBuf),
    #[error("{finding}, which is later than the replica's last one: {choices}")]
    ApacheIsNewer { finding: String, choices: String },
    /// See ZOOKEEPER-2325.
    #[error(
        "the log in {path} starts after transaction {base}, but no valid snapshot reaches that transaction: \
         restore the missing snapshots (a member of an ensemble can also start with an empty dataDir)"
    )]
    SnapshotsMissing { path: String, base: Zxid },
    #[error(
        "{snapshot} contains transactions up to {newest}, but the log in {path} ends at {last}: restore the \
         missing log files (was dataLogDir changed? A member of an ensemble can also start with an empty \
         dataDir)"
    )]
    LogMissing { snapshot: String, newest: Zxid, path: String, last: Zxid },
    #[error(
        "transactions up to {committed} were committed in {path}, but its log ends at {last}: the disk lost an \
         acknowledged write; the other replicas send the missing transactions, or run `znoded repair` or \
         `znoded recover` if none has them"
    )]
    CommittedMissing { path: String, committed: Zxid, last: Zxid },
    #[error("{0} is not part of an ensemble yet")]
    NoEnsemble(String),
    #[error("cannot replay transaction {zxid} from the log: {reason}")]
    Replay { zxid: Zxid, reason: String },
}

/// Standalone and embedded replicas have the ID 0.
fn growth_hint(replica_id: u64) -> &'static str {
    match replica_id {
        0 => {
            " (to move standalone data into an ensemble, use `znoded backup` and `znoded \
             restore`: see docs/ensemble.md)"
        }
        _ => "",
    }
}

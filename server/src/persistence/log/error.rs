//! Errors of the transaction log.

use std::path::PathBuf;

use znodefs_wire::Zxid;

use super::format::{RecordHeader, RecordKind, may_follow};
use crate::persistence::disk::{Disk, DiskError};
use crate::persistence::file_header::WrongFile;

/// An error when opening, reading or writing the log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The effect of a failed write or sync is unknown, so the log rejects all later writes
    /// ([`LogError::Poisoned`]).
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Nothing of the batch is in the log, and it can be retried.
    #[error("cannot write {needed} bytes to the log in {}: {reason}", path.display())]
    DiskFull { path: PathBuf, reason: String, needed: u64 },
    /// Durable records are missing. A replica must not start without them, since they were
    /// acknowledged.
    #[error(
        "{}: damaged at byte {offset}: {reason}; run `znoded repair`, restore a backup, or empty the dataDir \
         so that the other replicas send their data",
        file.display()
    )]
    Damaged { file: PathBuf, offset: u64, reason: String },
    #[error(transparent)]
    WrongFile(#[from] WrongFile),
    /// The log starts after the requested transaction.
    #[error("the log starts after {base} and no longer contains transactions after {asked}")]
    NotReachingBack { base: Zxid, asked: Zxid },
    /// The caller appended an invalid zxid; the log is unchanged.
    #[error("transaction {zxid} cannot follow {last} in the log")]
    OutOfOrder { last: Zxid, zxid: Zxid },
    /// The log is unchanged.
    #[error("transaction {zxid} of {length} bytes exceeds the maximum length of a log record")]
    TooLong { zxid: Zxid, length: usize },
    /// After an earlier error the contents of the disk are unknown until the next start.
    #[error("the log is closed after an earlier write error ({0}): restart the replica")]
    Poisoned(String),
}

impl LogError {
    /// Whether the log remains usable after this error.
    pub fn is_recoverable(&self) -> bool {
        matches!(
            self,
            LogError::DiskFull { .. }
                | LogError::OutOfOrder { .. }
                | LogError::TooLong { .. }
                | LogError::NotReachingBack { .. }
        )
    }
}

/// Checks that `record` can follow transaction `last`.
pub(crate) fn check_order(
    disk: &dyn Disk,
    name: &str,
    last: Zxid,
    record: &RecordHeader,
) -> Result<(), LogError> {
    let in_order = match record.kind {
        RecordKind::Txn => may_follow(last, record.zxid),
        RecordKind::CleanShutdown => record.zxid == last,
    };
    if in_order {
        return Ok(());
    }
    let reason = format!("transaction {} follows {last}", record.zxid);
    Err(damaged(disk, name, record.offset, reason))
}

pub(crate) fn damaged(disk: &dyn Disk, name: &str, offset: u64, reason: String) -> LogError {
    LogError::Damaged { file: disk.path_of(name), offset, reason }
}

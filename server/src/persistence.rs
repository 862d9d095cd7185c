//! Durable state: the write-ahead log, fuzzy snapshots, epochs and the replica's identity, on a
//! disk behind a trait. Treats transactions and snapshot blocks as bytes, and knows neither tree
//! nor sessions nor network.
//!
//! Start with [`Storage`], which opens and checks everything at startup, and [`LogThread`], which
//! makes transactions durable afterwards.

pub(crate) mod directories;
pub(crate) mod disk;
mod error;
pub(crate) mod file_header;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod log;
mod purge;
pub(crate) mod snapshot;
pub(crate) mod storage;

pub use disk::file::FileDisk;
#[cfg(test)]
pub(crate) use disk::memory::MemoryDisk;
pub use disk::{Disk, DiskError, Disks};
pub(crate) use error::StorageError;
pub use file_header::EnsembleId;
pub(crate) use files::committed::{CommittedFile, CommittedPosition};
pub(crate) use files::epoch::{EpochError, EpochFiles, ReplicaIdentity};
pub(crate) use log::error::LogError;
pub(crate) use log::reader::LogReader;
pub(crate) use log::thread::{LogEvent, LogHandle, LogStatistics, LogThread, LogWorker};
pub(crate) use purge::{is_purge_urgent, purge};
pub(crate) use snapshot::files::{SnapshotFiles, SnapshotWriter};
pub(crate) use snapshot::{SnapshotError, SnapshotInfo, SnapshotReader};
pub use storage::{Storage, StorageOptions, StorageParts};

#[cfg(test)]
mod tests;

//! Durable state: the transaction log, snapshots, epochs and the replica's identity, on a disk
//! behind a trait. Treats transactions and snapshot blocks as bytes, and knows neither tree nor
//! sessions nor network.
//!
//! Start with [`Storage`], which opens and checks everything at startup, and [`LogThread`], which
//! makes transactions durable afterwards.

pub(crate) mod committed_file;
pub(crate) mod directories;
pub(crate) mod disk;
pub(crate) mod epoch_file;
pub(crate) mod file_disk;
pub(crate) mod file_header;
pub(crate) mod imported_sessions_file;
mod log_error;
pub(crate) mod log_format;
pub(crate) mod log_index;
pub(crate) mod log_location;
mod log_reader;
pub(crate) mod log_thread;
#[cfg(any(test, feature = "harness"))]
pub(crate) mod memory_disk;
mod purge;
pub(crate) mod small_file;
pub(crate) mod snapshot;
mod snapshot_files;
pub(crate) mod storage;
mod storage_error;
mod txn_log;
pub(crate) mod write_times_file;

pub(crate) use committed_file::{CommittedFile, CommittedPosition};
pub use disk::{Disk, DiskError, DiskFile, Disks};
pub(crate) use epoch_file::{EpochError, EpochFiles, ReplicaIdentity};
pub use file_disk::FileDisk;
pub use file_header::EnsembleId;
pub(crate) use log_error::LogError;
pub(crate) use log_reader::LogReader;
pub(crate) use log_thread::{LogEvent, LogHandle, LogStatistics, LogThread, LogWorker};
#[cfg(test)]
pub(crate) use memory_disk::MemoryDisk;
pub(crate) use purge::purge;
pub(crate) use snapshot::{SnapshotError, SnapshotInfo, SnapshotReader};
pub(crate) use snapshot_files::{SnapshotFiles, SnapshotWriter};
pub use storage::{Storage, StorageOptions, StorageParts};
pub(crate) use storage_error::StorageError;

#[cfg(test)]
mod tests;

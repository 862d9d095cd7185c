//! The set of snapshots of a replica: lists, opens and removes them. Ensures that a snapshot
//! started before a truncation or replacement of the log never appears after it.

mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::{info, warn};
use znodefs_wire::Zxid;

use super::{SnapshotError, SnapshotInfo, SnapshotReader, parse_snapshot_name};
use crate::persistence::disk::Disk;
use crate::persistence::file_header::EnsembleId;
use crate::persistence::history::retire;
use crate::persistence::log::reader::LogReader;
use writer::SnapshotSource;
pub(crate) use writer::SnapshotWriter;

/// The snapshots in a directory; cheap to clone.
#[derive(Clone)]
pub struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    ensemble_id: EnsembleId,
    shared: Arc<Mutex<History>>,
    /// Written only under the lock of `shared`. It is atomic so that the core thread can read it
    /// while a sync holds that lock.
    generation: Arc<AtomicU64>,
    /// The names that the last purge has found damaged.
    pub(in crate::persistence) damaged: Arc<Mutex<Vec<String>>>,
}

struct History {
    /// Incremented whenever the log is truncated or replaced.
    era: u64,
    /// The log that the snapshots belong to.
    log: Option<LogReader>,
}

impl SnapshotFiles {
    pub fn new(disk: Arc<dyn Disk>, ensemble_id: EnsembleId) -> SnapshotFiles {
        let shared = Arc::new(Mutex::new(History { era: 0, log: None }));
        SnapshotFiles {
            disk,
            ensemble_id,
            shared,
            generation: Arc::default(),
            damaged: Arc::default(),
        }
    }

    /// Sets the log that the snapshots belong to.
    pub(crate) fn attach_log(&self, log: LogReader) {
        self.shared.lock().log = Some(log);
    }

    /// Lists the snapshots of all generations, newest first. Checks headers and trailers only, and
    /// skips damaged snapshots with a warning. Fails if one has another format version or ensemble.
    pub fn list(&self) -> Result<Vec<SnapshotInfo>, SnapshotError> {
        let mut found = Vec::new();
        for name in self.disk.list()? {
            if parse_snapshot_name(&name).is_none() {
                continue;
            }
            match self.open_named(&name) {
                Ok(reader) => found.push(reader.info().clone()),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    warn!(%error, "ignoring a damaged snapshot")
                }
                // Purged since the listing.
                Err(SnapshotError::Disk(error)) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        found.sort_by_key(|info| std::cmp::Reverse((info.generation, info.zxid)));
        Ok(found)
    }

    /// Returns the highest zxid in the names of the snapshots, valid or not.
    pub(crate) fn newest_name(&self) -> Result<Option<Zxid>, SnapshotError> {
        Ok(self.disk.list()?.iter().filter_map(|name| parse_snapshot_name(name)).max())
    }

    /// Starts a snapshot of this replica's state, in which every transaction up to `zxid` is
    /// durable and applied.
    pub fn create(&self, zxid: Zxid) -> Result<SnapshotWriter, SnapshotError> {
        // Without a log, this snapshot replaces the installed one that started the generation.
        let starts_history = |log: &LogReader| log.has_no_segments() && log.last_zxid() == zxid;
        let starts_history = self.shared.lock().log.as_ref().is_some_and(starts_history);
        SnapshotWriter::create(self.clone(), zxid, SnapshotSource::Local { starts_history })
    }

    /// Starts a snapshot from the leader or a backup that replaces this replica's history.
    /// Finishing it makes the log and all other snapshots obsolete atomically; then clear the log
    /// with `reset`.
    pub fn create_installed(&self, zxid: Zxid) -> Result<SnapshotWriter, SnapshotError> {
        SnapshotWriter::create(self.clone(), zxid, SnapshotSource::External)
    }

    pub fn open(&self, info: &SnapshotInfo) -> Result<SnapshotReader, SnapshotError> {
        self.open_named(&info.name)
    }

    /// Reads a whole snapshot and checks all checksums.
    pub fn verify(&self, info: &SnapshotInfo) -> Result<(), SnapshotError> {
        let mut reader = self.open(info)?;
        while reader.next_block()?.is_some() {}
        Ok(())
    }

    /// Removes all snapshots that may contain transactions after `zxid`, and invalidates those
    /// being written. Call it before truncating the log. Returns `false`, without any change, if
    /// the state at `zxid` could not be rebuilt afterwards.
    pub(crate) fn truncate_to(&self, zxid: Zxid, log: &LogReader) -> Result<bool, SnapshotError> {
        // Exclude a purge or the end of a snapshot meanwhile.
        let mut shared = self.shared.lock();
        let base = log.base();
        let mut rebuildable = base == Zxid::ZERO && self.generation() == 0;
        let found = self.list()?;
        for info in &found {
            let fits = info.newest <= zxid && info.zxid >= base;
            rebuildable = rebuildable || (fits && self.verify(info).is_ok());
        }
        if zxid < base || !rebuildable {
            return Ok(false);
        }
        shared.era += 1;
        for info in found.iter().filter(|info| info.newest > zxid) {
            info!(file = %info.name, %zxid, "removed snapshot newer than the truncated log");
            self.disk.remove(&info.name)?;
            self.disk.sync_dir()?;
        }
        Ok(true)
    }

    /// Sets the generation after installing a snapshot or at startup, and moves older
    /// generations into the history.
    pub fn begin_generation(&self, generation: u64) -> Result<(), SnapshotError> {
        let mut shared = self.shared.lock();
        if self.generation.swap(generation, Ordering::AcqRel) != generation {
            shared.era += 1;
        }
        for info in self.list()?.iter().rev().filter(|info| info.generation < generation) {
            info!(file = %info.name, "removed obsolete snapshot");
            retire(&*self.disk, &info.name)?;
            self.disk.sync_dir()?;
        }
        Ok(())
    }

    /// Renames a damaged snapshot to `snapshot.….damaged`.
    pub(crate) fn move_away(&self, info: &SnapshotInfo) -> Result<(), SnapshotError> {
        self.disk.rename(&info.name, &format!("{}.damaged", info.name))?;
        // Covered by the sync in `EpochFiles::make_durable`, the next step of a start.
        self.disk.sync_dir()?;
        Ok(())
    }

    /// Returns the generation of new snapshots.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the generation and the era, which changes whenever the log is truncated or replaced.
    pub(crate) fn generation_and_era(&self) -> (u64, u64) {
        let shared = self.shared.lock();
        (self.generation(), shared.era)
    }

    pub(crate) fn ensemble_id(&self) -> EnsembleId {
        self.ensemble_id
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Gives a complete snapshot its final name unless the era has changed. A snapshot of another
    /// generation starts a new era.
    pub(crate) fn publish(
        &self,
        temporary: &str,
        info: &SnapshotInfo,
        era: u64,
    ) -> Result<(), SnapshotError> {
        let mut shared = self.shared.lock();
        if shared.era != era {
            return Err(SnapshotError::Overtaken { zxid: info.zxid });
        }
        self.disk.rename(temporary, &info.name)?;
        self.disk.sync_dir()?;
        if self.generation.swap(info.generation, Ordering::AcqRel) != info.generation {
            shared.era += 1;
        }
        Ok(())
    }

    /// Calls `act` while preventing a change of the era; returns `None` if it has already changed.
    pub(crate) fn while_unchanged<T>(&self, era: u64, act: impl FnOnce() -> T) -> Option<T> {
        let shared = self.shared.lock();
        (shared.era == era).then(act)
    }

    fn open_named(&self, name: &str) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(&self.disk, self.ensemble_id, name)
    }
}

//! Opens identity, snapshots, log and epochs of a replica together, rejects inconsistent
//! combinations, and feeds the recovery of the tree.
//!
//! **Generations.** An *installed* snapshot (sent by the leader or restored from a backup) replaces
//! the whole history. Its generation is one higher than that of all existing files, and renaming it
//! into place makes log segments and snapshots of older generations obsolete, whether or not they
//! are already removed. Without generations, a crash before the removal of the old log would bring
//! back the replaced history.

use std::path::PathBuf;
use std::sync::Arc;

use tracing::{error, info, warn};
use znodefs_wire::{Epoch, Zxid};

use super::disk::{Disk, DiskError};
use super::file_header::{EnsembleId, FileHeader, HEADER_LENGTH};
use super::files::committed::CommittedPosition;
use super::files::epoch::{EpochFiles, ReplicaIdentity};
use super::log::index::parse_segment_name;
use super::log::location::{self, LOG_IDENTITY_NAME};
use super::log::reader::LogReader;
use super::log::{TxnLog, TxnLogOptions};
use super::snapshot::files::SnapshotFiles;
use super::snapshot::{SnapshotError, SnapshotReader, parse_snapshot_name};
use crate::persistence::{LogError, StorageError};

/// Options for opening the files of a replica.
#[derive(Clone, Copy, Debug)]
pub struct StorageOptions {
    /// ID of this replica (`myid`); 0 for a standalone replica.
    pub replica_id: u64,
    /// Ensemble ID for an empty directory; with `None`, it has none until [`Storage::join`].
    pub new_ensemble: Option<EnsembleId>,
    /// Length of a log segment in bytes (`preAllocSize`).
    pub preallocate: u64,
    /// Number of bytes to write as zeros after the end of the log.
    pub zero_ahead: u64,
    /// Whether to sync transactions before acknowledging them (`forceSync`).
    pub force_sync: bool,
    /// Whether other replicas can send transactions that are damaged here.
    pub is_member: bool,
}

impl StorageOptions {
    pub fn new(replica_id: u64, new_ensemble: Option<EnsembleId>) -> StorageOptions {
        let log = TxnLogOptions::new(EnsembleId([0; 16]));
        StorageOptions {
            replica_id,
            new_ensemble,
            preallocate: log.preallocate,
            zero_ahead: log.zero_ahead,
            force_sync: log.force_sync,
            is_member: false,
        }
    }
}

/// An error of a callback that restores or replays.
pub(crate) type CallerError = Box<dyn std::error::Error + Send + Sync>;

/// The open files of a replica.
pub struct Storage {
    data: Arc<dyn Disk>,
    log_disk: Arc<dyn Disk>,
    options: StorageOptions,
    parts: Option<StorageParts>,
}

/// The files of a replica for use while it runs.
pub struct StorageParts {
    pub identity: ReplicaIdentity,
    pub log: TxnLog,
    pub reader: LogReader,
    pub snapshots: SnapshotFiles,
    pub epochs: EpochFiles,
}

impl Storage {
    /// Opens the directories for data and log, which may be the same.
    pub fn open(
        data: Arc<dyn Disk>,
        log_disk: Arc<dyn Disk>,
        options: StorageOptions,
    ) -> Result<Storage, StorageError> {
        location::check(&*data, &*log_disk)?;
        remove_temporary_files(&*data)?;
        remove_previous_ensemble(&*data, &*log_disk)?;
        let identity = find_identity(&*data, &*log_disk, &options)?;
        let mut storage = Storage { data, log_disk, options, parts: None };
        if let Some(identity) = identity {
            storage.open_parts(identity)?;
        }
        Ok(storage)
    }

    /// Assigns an empty directory to an ensemble. Fails if it belongs to another.
    pub fn join(&mut self, ensemble_id: EnsembleId) -> Result<(), StorageError> {
        if let Some(parts) = &self.parts {
            let found = parts.identity.ensemble_id;
            if found == ensemble_id {
                return Ok(());
            }
            let path = self.data.path().display().to_string();
            return Err(StorageError::OtherEnsemble { path, found, expected: ensemble_id });
        }
        let identity = ReplicaIdentity { ensemble_id, replica_id: self.options.replica_id };
        identity.write(&*self.data)?;
        self.open_parts(identity)
    }

    /// Returns the identity; `None` before the replica belongs to an ensemble.
    pub fn identity(&self) -> Option<ReplicaIdentity> {
        self.parts.as_ref().map(|parts| parts.identity)
    }

    /// Returns acceptedEpoch and currentEpoch; `None` before the replica belongs to an ensemble.
    pub fn epochs(&self) -> Option<(Epoch, Epoch)> {
        self.parts.as_ref().map(|parts| (parts.epochs.accepted(), parts.epochs.current()))
    }

    /// Checks that epochs and log are consistent; for members of an ensemble.
    pub fn check_epochs(&self) -> Result<(), StorageError> {
        let Some(parts) = &self.parts else { return Ok(()) };
        Ok(parts.epochs.check(parts.log.last_zxid())?)
    }

    /// Returns the last transaction of the current history known to be committed.
    pub fn committed(&self) -> CommittedPosition {
        let Some(parts) = &self.parts else { return CommittedPosition::default() };
        let found = CommittedPosition::read(&*self.data, parts.identity.ensemble_id);
        let is_current = found.generation == parts.snapshots.generation();
        if is_current { found } else { CommittedPosition::default() }
    }

    /// Fails if the log ends before the last transaction known to be committed, because the disk
    /// lost an acknowledged write.
    pub fn check_committed(&self) -> Result<(), StorageError> {
        let (committed, last) = (self.committed(), self.last_zxid());
        if !self.options.force_sync || !committed.is_missing_after(last) {
            return Ok(());
        }
        let path = self.data.path().display().to_string();
        Err(StorageError::CommittedMissing { path, committed: committed.zxid, last })
    }

    /// Revokes the vote of a member that lost committed transactions until it has caught up with a
    /// leader, durably. Returns whether the member has no vote for this reason, now or since an
    /// earlier start.
    pub fn distrust_if_incomplete(&mut self) -> Result<bool, StorageError> {
        let checked = self.check_committed();
        let Some(parts) = &mut self.parts else { return Ok(false) };
        if let Err(lost) = checked {
            error!(reason = %lost, "this replica does not vote until it has caught up");
            parts.epochs.distrust()?;
        } else if parts.epochs.distrusted() > Epoch(0) {
            warn!(
                "the disk has lost transactions; this replica does not vote until it has caught up"
            );
        }
        Ok(parts.epochs.distrusted() > Epoch(0))
    }

    /// Whether log and snapshots contain no transaction.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.last_zxid() == Zxid::ZERO
    }

    /// Returns the last transaction in log or snapshots.
    pub fn last_zxid(&self) -> Zxid {
        self.parts.as_ref().map_or(Zxid::ZERO, |parts| parts.log.last_zxid())
    }

    /// Restores the newest valid snapshot with `load`, which reads its blocks. If the snapshot is
    /// damaged or `load` fails, tries the next older one. Returns the snapshot's zxid and the
    /// result of `load`, or `None` if the log starts at the first transaction, so that no snapshot
    /// is needed.
    ///
    /// Fails with `StorageError::SnapshotsMissing` if a snapshot is needed and none is valid.
    pub fn restore<T>(
        &self,
        mut load: impl FnMut(&mut SnapshotReader) -> Result<T, CallerError>,
    ) -> Result<Option<(Zxid, T)>, StorageError> {
        let Some(StorageParts { snapshots, reader: log, .. }) = &self.parts else {
            return Ok(None);
        };
        let base = log.base();

        for info in snapshots.list()? {
            if info.zxid < base {
                break;
            }
            let loaded = snapshots.open(&info).map_err(CallerError::from).and_then(|mut reader| {
                let state = load(&mut reader)?;
                // Check the blocks that `load` did not read, too.
                while reader.next_block()?.is_some() {}
                Ok(state)
            });
            match loaded {
                Ok(state) => {
                    info!(zxid = %info.zxid, file = %info.name, "restored snapshot");
                    return Ok(Some((info.zxid, state)));
                }
                Err(error) => warn!(
                    file = %info.name, %error, "cannot restore snapshot, trying an older one"
                ),
            }
        }

        if base == Zxid::ZERO && snapshots.generation() == 0 {
            return Ok(None);
        }
        let path = log.disk().path().display().to_string();
        Err(StorageError::SnapshotsMissing { path, base })
    }

    /// Passes every transaction after `zxid` to `apply`; returns the last one.
    pub fn replay_after(
        &self,
        zxid: Zxid,
        apply: impl FnMut(Zxid, &[u8]) -> Result<(), CallerError>,
    ) -> Result<Zxid, StorageError> {
        self.replay_between(zxid, Zxid(i64::MAX), apply)
    }

    /// Like [`replay_after`](Self::replay_after), but stops after `through`.
    pub fn replay_between(
        &self,
        after: Zxid,
        through: Zxid,
        mut apply: impl FnMut(Zxid, &[u8]) -> Result<(), CallerError>,
    ) -> Result<Zxid, StorageError> {
        let Some(parts) = &self.parts else { return Ok(after) };
        let mut cursor = parts.reader.read_after(after)?;
        let mut last = after;
        while let Some((zxid, payload)) = cursor.next_record()?.filter(|(zxid, _)| *zxid <= through)
        {
            apply(zxid, payload)
                .map_err(|error| StorageError::Replay { zxid, reason: error.to_string() })?;
            last = zxid;
        }
        Ok(last)
    }

    /// Returns the last transaction that the snapshot `zxid` may contain; `zxid` if there is no
    /// such snapshot.
    pub fn newest_contained(&self, zxid: Zxid) -> Result<Zxid, StorageError> {
        let Some(parts) = &self.parts else { return Ok(zxid) };
        let found = parts.snapshots.list()?.into_iter().find(|info| info.zxid == zxid);
        Ok(found.map_or(zxid, |info| info.newest))
    }

    /// Returns the transaction before the log, and the zxid and path of the newest snapshot, if any.
    /// `None` if they are unknown.
    pub(crate) fn log_base_and_snapshot(&self) -> Option<(Zxid, Option<(Zxid, PathBuf)>)> {
        let parts = self.parts.as_ref()?;
        let snapshots = parts.snapshots.list().ok()?;
        let newest = snapshots.first().map(|info| (info.zxid, self.data.path_of(&info.name)));
        Some((parts.reader.base(), newest))
    }

    /// Returns the files for the running replica. Fails before the replica belongs to an ensemble.
    pub fn into_parts(self) -> Result<StorageParts, StorageError> {
        let path = self.data.path().display().to_string();
        self.parts.ok_or(StorageError::NoEnsemble(path))
    }

    fn open_parts(&mut self, identity: ReplicaIdentity) -> Result<(), StorageError> {
        let ensemble_id = identity.ensemble_id;
        let snapshots = SnapshotFiles::new(self.data.clone(), ensemble_id);
        let generation = choose_generation(&snapshots)?;
        let options = TxnLogOptions {
            ensemble_id,
            generation,
            preallocate: self.options.preallocate,
            zero_ahead: self.options.zero_ahead,
            force_sync: self.options.force_sync,
        };

        // The epochs come before the log, whose damage may cost this member its vote.
        let mut epochs = EpochFiles::open(self.data.clone(), ensemble_id)?;
        epochs.make_durable()?;
        let mut log = TxnLog::open_with(self.log_disk.clone(), options, |damage| {
            let (true, LogError::Damaged { file, reason, .. }) = (self.options.is_member, &damage)
            else {
                return Err(damage.into());
            };
            let path = file.display();
            error!(%path, %reason, "this replica does not vote until it has caught up");
            // Durably, before the only trace of the transaction is removed.
            epochs.distrust().map_err(StorageError::from)
        })?;

        snapshots.begin_generation(generation)?;
        check_consistency(&snapshots, &mut log, generation, self.options.force_sync)?;
        let reader = log.reader();
        snapshots.attach_log(reader.clone());

        match location::record(&*self.data, &*self.log_disk, ensemble_id) {
            // The replica can still serve reads, and the next start retries.
            Err(StorageError::Disk(error)) if error.is_full_before_change() => {
                warn!(%error, "cannot record the location of the transaction log");
            }
            recorded => recorded?,
        }

        self.parts = Some(StorageParts { identity, log, reader, snapshots, epochs });
        Ok(())
    }
}

fn remove_temporary_files(disk: &dyn Disk) -> Result<(), DiskError> {
    for name in disk.list()? {
        if name.ends_with(".tmp") {
            info!(path = %disk.path_of(&name).display(), "removed incomplete file");
            disk.remove(&name)?;
        }
    }
    // The previous process may have ended between a rename and its sync.
    // The sync in `EpochFiles::make_durable` covers this one.
    disk.sync_dir()
}

/// Removes the files of an ensemble that the replica left before it was formed. There is neither
/// log nor snapshot.
fn remove_previous_ensemble(data: &dyn Disk, log_disk: &dyn Disk) -> Result<(), StorageError> {
    let Some((_, Some(left))) = ReplicaIdentity::read_with_previous(data)? else { return Ok(()) };
    for disk in [log_disk, data] {
        for name in disk.list()? {
            if parse_segment_name(&name).or(parse_snapshot_name(&name)).is_some() {
                continue;
            }
            let mut head = [0; HEADER_LENGTH];
            let count = disk.open_read(&name)?.read_at(0, &mut head)?;
            if FileHeader::decode_ensemble_id(&head[..count]) == Some(left) {
                let path = disk.path_of(&name);
                info!(path = %path.display(), "removed file of an ensemble that never formed");
                disk.remove(&name)?;
            }
        }
        // Covered by the sync in `EpochFiles::make_durable`, and for a separate log by that in
        // `location::record`.
        disk.sync_dir()?;
    }
    Ok(())
}

fn find_identity(
    data: &dyn Disk,
    log_disk: &dyn Disk,
    options: &StorageOptions,
) -> Result<Option<ReplicaIdentity>, StorageError> {
    if let Some(identity) = ReplicaIdentity::read(data)? {
        if identity.replica_id != options.replica_id {
            return Err(StorageError::OtherReplica {
                path: data.path().display().to_string(),
                found: identity.replica_id,
                expected: options.replica_id,
            });
        }
        return Ok(Some(identity));
    }

    for disk in [data, log_disk] {
        let is_data = |name: &String| {
            name == LOG_IDENTITY_NAME
                || parse_segment_name(name).or(parse_snapshot_name(name)).is_some()
        };
        if let Some(file) = disk.list()?.into_iter().find(is_data) {
            let (data, path) =
                (data.path().display().to_string(), disk.path().display().to_string());
            return Err(StorageError::IdentityMissing { data, path, file });
        }
    }

    let Some(ensemble_id) = options.new_ensemble else { return Ok(None) };
    let identity = ReplicaIdentity { ensemble_id, replica_id: options.replica_id };
    identity.write(data)?;
    Ok(Some(identity))
}

/// Returns the newest generation with a valid snapshot.
fn choose_generation(snapshots: &SnapshotFiles) -> Result<u64, StorageError> {
    let found = snapshots.list()?;
    let newest = found.first().map_or(0, |info| info.generation);
    if found.iter().all(|info| info.generation == newest) {
        return Ok(newest);
    }
    // Older generations will be removed permanently, so check the newer snapshot completely first.
    for info in &found {
        match snapshots.verify(info) {
            Ok(()) => return Ok(info.generation),
            Err(error @ SnapshotError::Damaged { .. }) => {
                warn!(%error, "renaming a damaged snapshot");
                snapshots.move_away(info)?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(0)
}

/// Rejects missing transactions between snapshots and log.
fn check_consistency(
    snapshots: &SnapshotFiles,
    log: &mut TxnLog,
    generation: u64,
    force_sync: bool,
) -> Result<(), StorageError> {
    let found = snapshots.list()?;
    let base = log.base();
    if let Some(newest) = found.first() {
        let starts_history = log.is_empty() && (newest.installed || newest.newest == Zxid::ZERO);
        if starts_history {
            log.start_after(newest.zxid);
            return Ok(());
        }

        if found.iter().any(|info| info.newest > log.last_zxid()) {
            if force_sync {
                return Err(StorageError::LogMissing {
                    snapshot: newest.name.clone(),
                    newest: newest.newest,
                    path: log.reader().disk().path().display().to_string(),
                    last: log.last_zxid(),
                });
            }
            // Without forceSync, a crash may lose transactions that a snapshot already contains.
            warn!(
                last = %log.last_zxid(),
                snapshot = %newest.name,
                "cleared the log, which ended before the snapshot"
            );
            log.reset(generation, newest.zxid)?;
            return Ok(());
        }
    }

    // After an installation or a restore, a damaged snapshot may be the only trace of the data.
    let damaged = if found.is_empty() && log.is_empty() { snapshots.newest_name()? } else { None };
    let is_complete = generation == 0 && base == Zxid::ZERO && damaged.is_none();
    let base = damaged.unwrap_or(base);
    if is_complete || found.iter().any(|info| info.zxid >= base) {
        return Ok(());
    }
    let path = log.reader().disk().path().display().to_string();
    Err(StorageError::SnapshotsMissing { path, base })
}

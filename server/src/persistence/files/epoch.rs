//! The files `acceptedEpoch` (the highest epoch promised), `currentEpoch` (the epoch of the last
//! leader whose history was adopted) and `identity` (ensemble and replica ID). Always updates the
//! disk before memory (ZOOKEEPER-2307). An election waits for both epochs, so each is overwritten in
//! place, with a single sync.
//!
//! If a replica loses part of the history of its currentEpoch, that epoch becomes *distrusted*: it
//! counts as 0, so that the replica does not vote until it has caught up with a leader.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::info;
use znodefs_core::codec::{self, CodecError};
use znodefs_wire::{Epoch, Zxid};

use super::SmallFileError;
use crate::persistence::disk::{Disk, DiskError};
use crate::persistence::file_header::{EnsembleId, FileHeader, FileKind};
use crate::persistence::files;

pub(crate) const ACCEPTED_EPOCH_NAME: &str = "acceptedEpoch";
const CURRENT_EPOCH_NAME: &str = "currentEpoch";
pub(crate) const IDENTITY_NAME: &str = "identity";

/// Header flag of currentEpoch.
const DISTRUSTED: u32 = 1;
/// Header flag of the identity: the payload also contains the ID of the previous ensemble.
const HAS_PREVIOUS_ENSEMBLE: u32 = 1;

/// An error of the epoch and identity files.
#[derive(Debug, thiserror::Error)]
pub enum EpochError {
    #[error(transparent)]
    File(#[from] SmallFileError),
    #[error("cannot decode {file}: {source}")]
    Contents { file: String, source: CodecError },
    #[error("cannot change {name} from {current} to the lower {asked}")]
    Backwards { name: &'static str, current: Epoch, asked: Epoch },
    #[error(
        "acceptedEpoch {accepted} is lower than currentEpoch {current} or the epoch of the last transaction \
         {last}: restore the whole dataDir, or empty it so that the other replicas send their data"
    )]
    Inconsistent { accepted: Epoch, current: Epoch, last: Zxid },
}

impl EpochError {
    /// Whether the disk was full; then nothing has changed.
    pub fn is_full(&self) -> bool {
        matches!(self, EpochError::File(SmallFileError::Disk(error)) if error.is_full_before_change())
    }
}

impl From<DiskError> for EpochError {
    fn from(error: DiskError) -> EpochError {
        EpochError::File(error.into())
    }
}

/// The two epochs of a replica.
pub struct EpochFiles {
    disk: Arc<dyn Disk>,
    ensemble_id: EnsembleId,
    accepted: Epoch,
    current: Epoch,
    /// The distrusted currentEpoch, or 0.
    distrusted: Epoch,
}

impl EpochFiles {
    /// Reads both files; a missing epoch is 0.
    pub fn open(disk: Arc<dyn Disk>, ensemble_id: EnsembleId) -> Result<EpochFiles, EpochError> {
        let read = |name: &str| -> Result<(u32, Epoch), EpochError> {
            match files::read(&*disk, name, FileKind::Epoch, Some(ensemble_id))? {
                None => Ok((0, Epoch(0))),
                Some((header, payload)) => Ok((header.flags, decode(&*disk, name, &payload)?)),
            }
        };
        let (_, accepted) = read(ACCEPTED_EPOCH_NAME)?;
        let (current, distrusted) = match read(CURRENT_EPOCH_NAME)? {
            (flags, epoch) if flags & DISTRUSTED != 0 => (Epoch(0), epoch),
            (_, epoch) => (epoch, Epoch(0)),
        };
        Ok(EpochFiles { disk, ensemble_id, accepted, current, distrusted })
    }

    /// Writes both epochs again. After a crash between a write and its sync, or after a failed sync,
    /// they may exist only in the page cache.
    pub fn make_durable(&self) -> Result<(), EpochError> {
        let flags = if self.distrusted > Epoch(0) { DISTRUSTED } else { 0 };
        let current = (CURRENT_EPOCH_NAME, flags, self.current.max(self.distrusted));
        for (name, flags, epoch) in [(ACCEPTED_EPOCH_NAME, 0, self.accepted), current] {
            if epoch > Epoch(0) {
                self.replace(name, flags, epoch)?;
            }
        }
        // At a start, the sync in `remove_temporary_files` covers these names too.
        Ok(self.disk.sync_dir()?)
    }

    /// Returns the highest epoch promised.
    pub fn accepted(&self) -> Epoch {
        self.accepted
    }

    /// Returns the epoch of the last leader whose history was adopted; 0 if distrusted.
    pub fn current(&self) -> Epoch {
        self.current
    }

    /// Returns the distrusted currentEpoch, or 0.
    pub fn distrusted(&self) -> Epoch {
        self.distrusted
    }

    /// Marks the history of currentEpoch as incomplete, durably. After an error the state on disk
    /// is unknown and the replica must stop.
    pub fn distrust(&mut self) -> Result<(), EpochError> {
        if self.current > Epoch(0) {
            self.replace(CURRENT_EPOCH_NAME, DISTRUSTED, self.current)?;
            self.distrusted = std::mem::take(&mut self.current);
        }
        Ok(())
    }

    /// Accepts the incomplete history as complete, durably. For `znoded repair`.
    pub fn trust(&mut self) -> Result<(), EpochError> {
        if self.distrusted > Epoch(0) {
            self.replace(CURRENT_EPOCH_NAME, 0, self.distrusted)?;
            self.current = std::mem::take(&mut self.distrusted);
        }
        Ok(())
    }

    /// Promises an epoch, durably. After an error the state on disk is unknown and the replica must
    /// stop.
    pub fn set_accepted(&mut self, epoch: Epoch) -> Result<(), EpochError> {
        self.write(ACCEPTED_EPOCH_NAME, self.accepted, epoch)?;
        self.accepted = epoch;
        Ok(())
    }

    /// Adopts an epoch, durably. Its history must already be durable (ZOOKEEPER-4643). After an
    /// error the state on disk is unknown and the replica must stop.
    pub fn set_current(&mut self, epoch: Epoch) -> Result<(), EpochError> {
        self.write(CURRENT_EPOCH_NAME, self.current, epoch)?;
        self.current = epoch;
        if std::mem::take(&mut self.distrusted) > Epoch(0) {
            info!("caught up with the leader; voting again");
        }
        Ok(())
    }

    /// Checks at startup that no epoch is higher than acceptedEpoch. The last transaction may have
    /// a later epoch than currentEpoch, after a crash between receiving a leader's history and
    /// adopting its epoch. For members of an ensemble.
    pub fn check(&self, last: Zxid) -> Result<(), EpochError> {
        let (accepted, current) = (self.accepted, self.current);
        if accepted >= current && accepted >= last.epoch() {
            return Ok(());
        }
        Err(EpochError::Inconsistent { accepted, current, last })
    }

    fn write(&self, name: &'static str, current: Epoch, asked: Epoch) -> Result<(), EpochError> {
        if asked < current {
            return Err(EpochError::Backwards { name, current, asked });
        }
        self.replace(name, 0, asked)
    }

    fn replace(&self, name: &str, flags: u32, epoch: Epoch) -> Result<(), EpochError> {
        let header = FileHeader { flags, ..FileHeader::new(FileKind::Epoch, self.ensemble_id) };
        let payload = encode(&*self.disk, name, &epoch)?;
        Ok(files::overwrite(&*self.disk, name, &header, &payload)?)
    }
}

/// The ensemble and the ID of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaIdentity {
    pub ensemble_id: EnsembleId,
    /// The ID within the ensemble (`myid`); 0 for a standalone replica.
    pub replica_id: u64,
}

#[derive(Serialize, Deserialize)]
struct IdentityPayload {
    replica_id: u64,
}

/// The payload after a change of ensemble.
#[derive(Serialize, Deserialize)]
struct ChangedPayload {
    replica_id: u64,
    left: [u8; 16],
}

impl ReplicaIdentity {
    /// Reads the identity; `None` if the file does not exist.
    pub fn read(disk: &dyn Disk) -> Result<Option<ReplicaIdentity>, EpochError> {
        Ok(Self::read_with_previous(disk)?.map(|(identity, _)| identity))
    }

    /// Reads the identity and, if the replica changed ensembles, the previous one, whose files are
    /// obsolete.
    pub(crate) fn read_with_previous(
        disk: &dyn Disk,
    ) -> Result<Option<(ReplicaIdentity, Option<EnsembleId>)>, EpochError> {
        let Some((header, payload)) = files::read(disk, IDENTITY_NAME, FileKind::Identity, None)?
        else {
            return Ok(None);
        };
        let (replica_id, left) = match header.flags & HAS_PREVIOUS_ENSEMBLE {
            0 => (decode::<IdentityPayload>(disk, IDENTITY_NAME, &payload)?.replica_id, None),
            _ => {
                let changed: ChangedPayload = decode(disk, IDENTITY_NAME, &payload)?;
                (changed.replica_id, Some(EnsembleId(changed.left)))
            }
        };
        Ok(Some((ReplicaIdentity { ensemble_id: header.ensemble_id, replica_id }, left)))
    }

    /// Writes the identity durably.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), EpochError> {
        let payload =
            encode(disk, IDENTITY_NAME, &IdentityPayload { replica_id: self.replica_id })?;
        let header = FileHeader::new(FileKind::Identity, self.ensemble_id);
        Ok(files::replace(disk, IDENTITY_NAME, &header, &payload)?)
    }

    /// Replaces the identity atomically and durably, which makes all files of the ensemble `left`
    /// obsolete.
    pub fn write_over(&self, left: EnsembleId, disk: &dyn Disk) -> Result<(), EpochError> {
        let changed = ChangedPayload { replica_id: self.replica_id, left: left.0 };
        let payload = encode(disk, IDENTITY_NAME, &changed)?;
        let header = FileHeader {
            flags: HAS_PREVIOUS_ENSEMBLE,
            ..FileHeader::new(FileKind::Identity, self.ensemble_id)
        };
        Ok(files::replace(disk, IDENTITY_NAME, &header, &payload)?)
    }
}

pub(crate) fn encode<T: Serialize>(
    disk: &dyn Disk,
    name: &str,
    value: &T,
) -> Result<Vec<u8>, EpochError> {
    let mut payload = Vec::new();
    codec::encode_into(value, &mut payload)
        .map_err(|source| EpochError::Contents { file: path(disk, name), source })?;
    Ok(payload)
}

pub(super) fn decode<T: serde::de::DeserializeOwned>(
    disk: &dyn Disk,
    name: &str,
    payload: &[u8],
) -> Result<T, EpochError> {
    codec::decode(payload).map_err(|source| EpochError::Contents { file: path(disk, name), source })
}

fn path(disk: &dyn Disk, name: &str) -> String {
    disk.path_of(name).display().to_string()
}

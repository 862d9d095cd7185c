//! Files of one record, without which a replica still starts.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

use super::epoch::{EpochError, decode, encode};
use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::{Disk, EnsembleId, StorageError, files};

pub(crate) struct OptionalFile {
    pub name: &'static str,
    /// The warning if it is invalid.
    loss: &'static str,
}

/// With it, `znoded import` lets the clients of Apache ZooKeeper continue their sessions.
pub(crate) const IMPORTED_SESSIONS: OptionalFile = OptionalFile {
    name: "importedSessions",
    loss: "sessions created by ZooKeeper cannot continue",
};

/// The ages of TTL znodes, so that a restart does not reset them.
pub(crate) const WRITE_TIMES: OptionalFile =
    OptionalFile { name: "writeTimes", loss: "TTLs of all znodes start over" };

impl OptionalFile {
    /// Replaces the file atomically and durably.
    pub(crate) fn write(
        &self,
        disk: &dyn Disk,
        id: EnsembleId,
        record: &impl Serialize,
    ) -> Result<(), StorageError> {
        let header = FileHeader::new(FileKind::Identity, id);
        Ok(files::replace(disk, self.name, &header, &encode(disk, self.name, record)?)?)
    }

    /// Returns `None` if the file is missing or invalid.
    pub(crate) fn read<T: DeserializeOwned>(&self, disk: &dyn Disk, id: EnsembleId) -> Option<T> {
        let found = files::read(disk, self.name, FileKind::Identity, Some(id)).transpose()?;
        let record = found.map_err(EpochError::from).and_then(|it| decode(disk, self.name, &it.1));
        record.inspect_err(|error| warn!(%error, "{}", self.loss)).ok()
    }
}

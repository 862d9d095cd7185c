//! The file `importedSessions`, with which `znoded import` lets the clients of Apache ZooKeeper
//! continue their sessions.

use tracing::warn;
use znodefs_core::codec;
use znodefs_core::session_id::ImportedSessions;

use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::{Disk, EnsembleId, StorageError, files};

pub(crate) const IMPORTED_SESSIONS_NAME: &str = "importedSessions";

/// Writes the file durably.
pub(crate) fn write(
    disk: &dyn Disk,
    ensemble_id: EnsembleId,
    sessions: &ImportedSessions,
) -> Result<(), StorageError> {
    let payload = files::epoch::encode(disk, IMPORTED_SESSIONS_NAME, sessions)?;
    let header = FileHeader::new(FileKind::Identity, ensemble_id);
    Ok(files::replace(disk, IMPORTED_SESSIONS_NAME, &header, &payload)?)
}

/// Reads the file. Returns `None` if it is missing or invalid; the clients then need new sessions.
pub(crate) fn read(disk: &dyn Disk, ensemble_id: EnsembleId) -> Option<ImportedSessions> {
    let found = files::read(disk, IMPORTED_SESSIONS_NAME, FileKind::Identity, Some(ensemble_id));
    let sessions = match found {
        Ok(found) => codec::decode(&found?.1).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = &sessions {
        warn!(%error, "sessions created by ZooKeeper cannot continue");
    }
    sessions.ok()
}

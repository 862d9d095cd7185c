//! The file `writeTimes` with the ages of TTL znodes, so that a restart does not reset them.

use tracing::warn;
use znodefs_core::codec;
use znodefs_core::request_processor::SavedWriteTimes;

use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::{Disk, EnsembleId, StorageError, files};

pub(crate) const WRITE_TIMES_NAME: &str = "writeTimes";

/// Replaces the file atomically.
pub(crate) fn write(
    disk: &dyn Disk,
    ensemble_id: EnsembleId,
    times: &SavedWriteTimes,
) -> Result<(), StorageError> {
    let payload = files::epoch::encode(disk, WRITE_TIMES_NAME, times)?;
    let header = FileHeader::new(FileKind::Identity, ensemble_id);
    Ok(files::replace(disk, WRITE_TIMES_NAME, &header, &payload)?)
}

/// Reads the file. Returns `None` if it is missing or invalid; all TTLs start over then.
pub(crate) fn read(disk: &dyn Disk, ensemble_id: EnsembleId) -> Option<SavedWriteTimes> {
    let found = files::read(disk, WRITE_TIMES_NAME, FileKind::Identity, Some(ensemble_id));
    let times = match found {
        Ok(found) => codec::decode(&found?.1).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = &times {
        warn!(%error, "TTLs of all znodes start over");
    }
    times.ok()
}

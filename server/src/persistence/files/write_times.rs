//! The file `writeTimes` with the ages of TTL znodes, so that a restart does not reset them.

use tracing::warn;
use znodefs::Zxid;
use znodefs_core::codec;
use znodefs_core::request_processor::SavedWriteTimes;

use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::{Disk, EnsembleId, EpochError, StorageError, files};

pub(crate) const WRITE_TIMES_NAME: &str = "writeTimes";

/// Replaces the file atomically.
pub(crate) fn write(
    disk: &dyn Disk,
    ensemble_id: EnsembleId,
    times: &SavedWriteTimes,
) -> Result<(), StorageError> {
    let mut payload = Vec::new();
    codec::encode_into(times, &mut payload).map_err(|source| EpochError::Contents {
        file: disk.path_of(WRITE_TIMES_NAME).display().to_string(),
        source,
    })?;
    let kind = FileKind::Identity;
    let header = FileHeader { kind, flags: 0, ensemble_id, generation: 0, zxid: Zxid::ZERO };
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

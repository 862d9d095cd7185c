//! Records which directory contains the transaction log of a dataDir. Otherwise, a log whose file
//! system is not mounted, or whose `dataLogDir` was changed, would look like an empty log.
//!
//! The file `log-identity` is next to the log segments; the file `dataLogDir`, next to the
//! snapshots, contains the path of that directory. Both contain the number of moves of the log,
//! which reveals an outdated copy. A replica whose log was always in the dataDir has neither file.

use serde::{Deserialize, Serialize};
use tracing::info;
use znodefs_core::codec;
use znodefs_wire::Zxid;

use super::index::parse_segment_name;
use crate::persistence::StorageError;
use crate::persistence::disk::{Disk, DiskError, if_found};
use crate::persistence::file_header::{EnsembleId, FileHeader, FileKind};
use crate::persistence::files;
use crate::persistence::files::epoch::{EpochError, IDENTITY_NAME, ReplicaIdentity};

/// The file next to the log segments.
pub(crate) const LOG_IDENTITY_NAME: &str = "log-identity";
/// The file next to the snapshots.
pub(crate) const LOG_DIRECTORY_NAME: &str = "dataLogDir";

/// The recorded location of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogLocation {
    /// Absolute path of the directory.
    pub directory: String,
    moves: u64,
    ensemble_id: EnsembleId,
}

#[derive(Serialize, Deserialize)]
struct LocationPayload {
    directory: String,
}

/// Whether log and data are in the same directory.
fn is_shared(data: &dyn Disk, log: &dyn Disk) -> bool {
    data.path() == log.path()
}

fn absolute(disk: &dyn Disk) -> String {
    let path = std::path::absolute(disk.path());
    path.unwrap_or_else(|_| disk.path().to_owned()).display().to_string()
}

/// Reads the recorded location of the log; `None` if it was always in the dataDir.
pub(crate) fn read(data: &dyn Disk) -> Result<Option<LogLocation>, StorageError> {
    let found = files::read(data, LOG_DIRECTORY_NAME, FileKind::Identity, None);
    let Some((header, payload)) = found.map_err(EpochError::from)? else { return Ok(None) };
    let payload: LocationPayload = codec::decode(&payload).map_err(|source| {
        let file = data.path_of(LOG_DIRECTORY_NAME).display().to_string();
        EpochError::Contents { file, source }
    })?;
    let FileHeader { generation: moves, ensemble_id, .. } = header;
    Ok(Some(LogLocation { directory: payload.directory, moves, ensemble_id }))
}

fn read_moves(log: &dyn Disk) -> Result<Option<u64>, StorageError> {
    let found = files::read(log, LOG_IDENTITY_NAME, FileKind::Identity, None);
    Ok(found.map_err(EpochError::from)?.map(|(header, _)| header.generation))
}

/// Returns the first transaction of the newest log segment in a directory, which may not exist.
fn newest_segment(disk: &dyn Disk) -> Result<Option<Zxid>, DiskError> {
    let names = if_found(disk.list())?.unwrap_or_default();
    Ok(names.iter().filter_map(|name| parse_segment_name(name)).max())
}

/// Checks that `log` contains the log of the dataDir `data`, or that no log exists yet. Read-only;
/// the directories may not exist.
pub(crate) fn check(data: &dyn Disk, log: &dyn Disk) -> Result<(), StorageError> {
    let path = |disk: &dyn Disk| disk.path().display().to_string();
    let elsewhere = |last: String| {
        if last == absolute(log) {
            Err(StorageError::LogNotThere { data: path(data), log: path(log) })
        } else {
            Err(StorageError::LogElsewhere { data: path(data), log: path(log), last })
        }
    };
    if !data.exists(IDENTITY_NAME)? {
        return if !is_shared(data, log) && log.exists(IDENTITY_NAME)? {
            Err(StorageError::Swapped { data: path(data), log: path(log) })
        } else {
            Ok(())
        };
    }
    if let Some(location) = read(data)? {
        // One more after a crash between writing the two files.
        return match read_moves(log)? {
            Some(moves) if moves == location.moves || moves == location.moves + 1 => Ok(()),
            None if is_being_removed(&location, data, log)? => Ok(()),
            _ => elsewhere(location.directory),
        };
    }
    if is_shared(data, log) {
        return Ok(());
    }
    // Old segments in the dataDir are harmless if dataLogDir has newer ones.
    match newest_segment(data)? {
        Some(newest) if newest_segment(log)?.is_none_or(|in_log| in_log <= newest) => {
            elsewhere(path(data))
        }
        _ => Ok(()),
    }
}

/// Returns whether a crash has interrupted the removal of both files, which belong to an ensemble
/// that never formed, and so had no log. The directory must be there, or it may not be mounted.
fn is_being_removed(
    location: &LogLocation,
    data: &dyn Disk,
    log: &dyn Disk,
) -> Result<bool, StorageError> {
    let left = ReplicaIdentity::read_with_previous(data)?.and_then(|(_, left)| left);
    Ok(left == Some(location.ensemble_id) && if_found(log.list())?.is_some())
}

/// Durably records that the log is in `log`. Call it after [`check`].
pub(crate) fn record(data: &dyn Disk, log: &dyn Disk, id: EnsembleId) -> Result<(), StorageError> {
    let (location, moves) = (read(data)?, read_moves(log)?);
    let directory = absolute(log);
    let moves = match (&location, moves) {
        (None, _) if is_shared(data, log) => return Ok(()),
        (Some(location), Some(moves))
            if location.moves == moves && location.directory == directory =>
        {
            return Ok(());
        }
        (Some(location), _) => {
            info!(from = %location.directory, to = %directory, "transaction log moved");
            location.moves + 1
        }
        (None, moves) => moves.unwrap_or(1),
    };
    let header = FileHeader { generation: moves, ..FileHeader::new(FileKind::Identity, id) };
    files::replace(log, LOG_IDENTITY_NAME, &header, &[])?;
    let payload = files::epoch::encode(data, LOG_DIRECTORY_NAME, &LocationPayload { directory })?;
    Ok(files::replace(data, LOG_DIRECTORY_NAME, &header, &payload)?)
}

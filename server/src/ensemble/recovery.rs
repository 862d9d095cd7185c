//! Chooses the options of the storage, and reads and writes the key of session passwords.

use std::io;

use znodefs_core::session_id::PasswordKey;

use crate::config::ServerConfig;
use crate::error::StartError;
use crate::persistence::file_header::{FileHeader, FileKind};
use crate::persistence::{Disks, EnsembleId, EpochError, StorageError, StorageOptions, files};

/// The file with the key of session passwords.
const PASSWORD_KEY_NAME: &str = "sessionKey";

/// Returns how the data directories are opened.
pub(crate) fn storage_options(config: &ServerConfig) -> StorageOptions {
    StorageOptions {
        preallocate: config.log_preallocation,
        force_sync: config.force_sync,
        is_member: config.is_member(),
        ..StorageOptions::new(u64::from(config.server_id.0), None)
    }
}

/// Reads the key of session passwords; `None` if the file does not exist.
pub(crate) fn read_password_key(
    disks: &Disks,
    ensemble_id: EnsembleId,
) -> Result<Option<PasswordKey>, StartError> {
    let kind = FileKind::Identity;
    let found = files::read(&*disks.data, PASSWORD_KEY_NAME, kind, Some(ensemble_id))
        .map_err(|error| StartError::Storage(EpochError::File(error).into()))?;
    let Some((_, payload)) = found else { return Ok(None) };
    let key = payload.as_slice().try_into().map_err(|_| {
        let path = disks.data.path_of(PASSWORD_KEY_NAME);
        let reason = format!(
            "invalid session key in {}: expected 32 bytes; restore the file",
            path.display()
        );
        io::Error::new(io::ErrorKind::InvalidData, reason)
    })?;
    Ok(Some(PasswordKey(key)))
}

/// Writes the key of session passwords durably.
pub(crate) fn write_password_key(
    disks: &Disks,
    ensemble_id: EnsembleId,
    key: &PasswordKey,
) -> Result<(), StartError> {
    let header = FileHeader::new(FileKind::Identity, ensemble_id);
    files::replace(&*disks.data, PASSWORD_KEY_NAME, &header, &key.0).map_err(StorageError::Disk)?;
    Ok(())
}

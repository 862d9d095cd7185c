//! The small files of a replica, one module for each. This module replaces such a file atomically,
//! by writing and syncing a temporary file and renaming it.

pub(crate) mod committed;
pub(crate) mod contact;
pub(crate) mod epoch;
pub(crate) mod optional;
pub(crate) mod outvoted;

use std::path::PathBuf;

use super::disk::{Disk, DiskError, if_found, remove_if_exists};
use super::file_header::{
    BLOCK_HEADER_LENGTH, EnsembleId, FileHeader, FileKind, HEADER_LENGTH, WrongFile, u32_at,
};

/// The file with the server lines of the agreed members.
pub(crate) const CONFIGURATION_NAME: &str = "configuration";
/// The file with the key of session passwords.
pub(crate) const PASSWORD_KEY_NAME: &str = "sessionKey";

const FILE_LENGTH_MAX: u64 = 1 << 20;

/// The number of bytes at the start of a file that a disk writes entirely or not at all.
const SECTOR_LENGTH: usize = 512;

#[derive(Debug, thiserror::Error)]
pub enum SmallFileError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "{} is damaged: restore it from a backup, or empty the dataDir so that the other replicas \
         send their data",
        .0.display()
    )]
    Damaged(PathBuf),
    #[error(transparent)]
    WrongFile(#[from] WrongFile),
}

/// Replaces the file `name` atomically and durably.
pub(crate) fn replace(
    disk: &dyn Disk,
    name: &str,
    header: &FileHeader,
    payload: &[u8],
) -> Result<(), DiskError> {
    let temporary = format!("{name}.tmp");
    remove_if_exists(disk, &temporary)?;
    let mut file = disk.create_new(&temporary)?;
    file.write_at(0, &encode(header, payload))?;
    file.sync_data()?;
    disk.rename(&temporary, name)?;
    disk.sync_dir()
}

/// Like [`replace`], with one sync instead of two if the file has the same length and fits into a
/// sector. The name of an existing file must be durable.
pub(crate) fn overwrite(
    disk: &dyn Disk,
    name: &str,
    header: &FileHeader,
    payload: &[u8],
) -> Result<(), DiskError> {
    let bytes = encode(header, payload);
    let fits = bytes.len() <= SECTOR_LENGTH
        && disk.exists(name)?
        && disk.length(name)? == bytes.len() as u64;
    if !fits {
        return replace(disk, name, header, payload);
    }
    let mut file = disk.open(name)?;
    file.write_at(0, &bytes)?;
    file.sync_data()
}

fn encode(header: &FileHeader, payload: &[u8]) -> Vec<u8> {
    let mut bytes = header.encode().to_vec();
    bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// Reads the file `name`; `None` if it does not exist.
pub(crate) fn read(
    disk: &dyn Disk,
    name: &str,
    kind: FileKind,
    ensemble_id: Option<EnsembleId>,
) -> Result<Option<(FileHeader, Vec<u8>)>, SmallFileError> {
    let Some(mut bytes) = if_found(disk.read_whole(name, FILE_LENGTH_MAX))? else {
        return Ok(None);
    };
    let file = disk.path_of(name);
    let header = match FileHeader::decode(kind, ensemble_id, &bytes) {
        Ok(header) => header,
        Err(error) => {
            return Err(match error.wrong_file(file.clone(), ensemble_id) {
                Some(wrong) => wrong.into(),
                None => SmallFileError::Damaged(file),
            });
        }
    };
    let start = HEADER_LENGTH + BLOCK_HEADER_LENGTH;
    if bytes.len() < start {
        return Err(SmallFileError::Damaged(file));
    }
    let length = u32_at(&bytes, HEADER_LENGTH) as usize;
    let checksum = u32_at(&bytes, HEADER_LENGTH + 4);
    let payload = bytes.split_off(start);
    if payload.len() != length || crc32c::crc32c(&payload) != checksum {
        return Err(SmallFileError::Damaged(file));
    }
    Ok(Some((header, payload)))
}

//! The 64-byte header of every file: its kind, format version and ensemble. No I/O.
//!
//! Header, all numbers little-endian:
//!
//! | bytes | |
//! |---|---|
//! | 0..8 | magic, by kind of file |
//! | 8..12 | format version |
//! | 12..16 | flags, by kind of file |
//! | 16..32 | ensemble ID |
//! | 32..40 | generation of the history (see `storage`) |
//! | 40..48 | zxid: of a snapshot, or the last one before a log segment |
//! | 48..60 | zero |
//! | 60..64 | CRC32C of the 60 bytes before; at this position in every version |

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use znodefs_wire::Zxid;

/// Length of every header in bytes.
pub(crate) const HEADER_LENGTH: usize = 64;

/// The only format version that this program reads and writes.
pub(crate) const FORMAT_VERSION: u32 = 1;

/// Length of a block's header in bytes: payload length and CRC32C, 4 bytes each.
pub(crate) const BLOCK_HEADER_LENGTH: usize = 8;

/// Random ID of an ensemble, stored in every file of its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EnsembleId(pub [u8; 16]);

impl fmt::Display for EnsembleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Log,
    Snapshot,
    Identity,
    Epoch,
    Committed,
    /// The members of the ensemble.
    Configuration,
}

impl FileKind {
    fn magic(self) -> [u8; 8] {
        *match self {
            FileKind::Log => b"ZNODELOG",
            FileKind::Snapshot => b"ZNODSNAP",
            FileKind::Identity => b"ZNODEIDN",
            FileKind::Epoch => b"ZNODEEPO",
            FileKind::Committed => b"ZNODECOM",
            FileKind::Configuration => b"ZNODECFG",
        }
    }
}

/// The contents of a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    pub kind: FileKind,
    /// The meaning depends on the kind.
    pub flags: u32,
    pub ensemble_id: EnsembleId,
    /// Generation of the history (see `storage`).
    pub generation: u64,
    /// The meaning depends on the kind.
    pub zxid: Zxid,
}

/// An error when decoding a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// Too short, wrong magic number or wrong checksum.
    Damaged,
    /// A valid header of another format version.
    Version(u32),
    /// A valid header of another ensemble.
    Foreign(EnsembleId),
}

/// A valid file of another format version or ensemble.
#[derive(Debug, thiserror::Error)]
pub enum WrongFile {
    #[error(
        "{} has format version {found}, expected {FORMAT_VERSION}: use the version of znoded that wrote it",
        file.display()
    )]
    Version { file: PathBuf, found: u32 },
    #[error(
        "{} belongs to ensemble {found}, not to {expected}: correct dataDir or dataLogDir",
        file.display()
    )]
    Foreign { file: PathBuf, found: EnsembleId, expected: EnsembleId },
}

impl HeaderError {
    /// Converts the error for `file`, which should belong to ensemble `expected`. Returns `None`
    /// for a damaged header, because the advice depends on the kind of file.
    pub fn wrong_file(self, file: PathBuf, expected: Option<EnsembleId>) -> Option<WrongFile> {
        match self {
            HeaderError::Damaged => None,
            HeaderError::Version(found) => Some(WrongFile::Version { file, found }),
            HeaderError::Foreign(found) => {
                // This error occurs only if the caller expected an ensemble.
                Some(WrongFile::Foreign { file, found, expected: expected.unwrap_or(found) })
            }
        }
    }
}

impl FileHeader {
    /// Returns a header whose flags, generation and zxid are zero.
    pub(crate) fn new(kind: FileKind, ensemble_id: EnsembleId) -> FileHeader {
        FileHeader { kind, flags: 0, ensemble_id, generation: 0, zxid: Zxid::ZERO }
    }

    pub fn encode(&self) -> [u8; HEADER_LENGTH] {
        let mut bytes = [0; HEADER_LENGTH];
        bytes[..8].copy_from_slice(&self.kind.magic());
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.flags.to_le_bytes());
        bytes[16..32].copy_from_slice(&self.ensemble_id.0);
        bytes[32..40].copy_from_slice(&self.generation.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.zxid.0.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Returns the ensemble ID from the header of any kind of file; `None` if it is invalid.
    pub fn decode_ensemble_id(bytes: &[u8]) -> Option<EnsembleId> {
        let bytes = bytes.first_chunk::<HEADER_LENGTH>()?;
        let is_whole = crc32c::crc32c(&bytes[..60]) == u32_at(bytes, 60);
        let id = bytes[16..32].first_chunk()?;
        (is_whole && u32_at(bytes, 8) == FORMAT_VERSION).then_some(EnsembleId(*id))
    }

    /// Decodes the header at the start of `bytes`, which must belong to `ensemble_id` if given.
    pub fn decode(
        kind: FileKind,
        ensemble_id: Option<EnsembleId>,
        bytes: &[u8],
    ) -> Result<FileHeader, HeaderError> {
        let Some(bytes) = bytes.first_chunk::<HEADER_LENGTH>() else {
            return Err(HeaderError::Damaged);
        };
        if bytes[..8] != kind.magic() || crc32c::crc32c(&bytes[..60]) != u32_at(bytes, 60) {
            return Err(HeaderError::Damaged);
        }
        let version = u32_at(bytes, 8);
        if version != FORMAT_VERSION {
            return Err(HeaderError::Version(version));
        }
        let mut id = [0; 16];
        id.copy_from_slice(&bytes[16..32]);
        let header = FileHeader {
            kind,
            flags: u32_at(bytes, 12),
            ensemble_id: EnsembleId(id),
            generation: u64_at(bytes, 32),
            zxid: Zxid(u64_at(bytes, 40) as i64),
        };
        match ensemble_id {
            Some(expected) if expected != header.ensemble_id => {
                Err(HeaderError::Foreign(header.ensemble_id))
            }
            _ => Ok(header),
        }
    }
}

/// Reads a little-endian number; panics if `bytes` is too short.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Reads a little-endian number; panics if `bytes` is too short.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FileHeader {
        FileHeader {
            kind: FileKind::Log,
            flags: 3,
            ensemble_id: EnsembleId([7; 16]),
            generation: 2,
            zxid: Zxid(0x1_0000_0005),
        }
    }

    #[test]
    fn a_header_round_trips_and_every_bit_flip_is_detected() {
        let bytes = header().encode();
        let decode =
            |bytes: &[u8]| FileHeader::decode(FileKind::Log, Some(EnsembleId([7; 16])), bytes);
        assert_eq!(decode(&bytes), Ok(header()));
        for at in 0..HEADER_LENGTH * 8 {
            let mut flipped = bytes;
            flipped[at / 8] ^= 1 << (at % 8);
            assert_eq!(decode(&flipped), Err(HeaderError::Damaged));
        }
        assert_eq!(decode(&bytes[..63]), Err(HeaderError::Damaged));
    }

    #[test]
    fn another_version_or_ensemble_is_distinguished_from_damage() {
        let mut bytes = header().encode();
        let foreign = FileHeader::decode(FileKind::Log, Some(EnsembleId([8; 16])), &bytes);
        assert_eq!(foreign, Err(HeaderError::Foreign(EnsembleId([7; 16]))));
        let kind = FileHeader::decode(FileKind::Snapshot, None, &bytes);
        assert_eq!(kind, Err(HeaderError::Damaged));
        bytes[8] = 9;
        let checksum = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&checksum.to_le_bytes());
        let version = FileHeader::decode(FileKind::Log, None, &bytes);
        assert_eq!(version, Err(HeaderError::Version(9)));
    }
}

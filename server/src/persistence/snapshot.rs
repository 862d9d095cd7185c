//! Reads and writes the files of fuzzy snapshots, `snapshot.<zxid in hexadecimal>`. A snapshot is
//! written under a temporary name and renamed when durable. `znodefs_core::tree` defines the
//! contents of the blocks, and `files` manages the set of a replica's snapshots.
//!
//! The header (`file_header`) has the zxid of the last transaction that is completely contained;
//! flag 1 marks an installed snapshot, see
//! [`SnapshotFiles::create_installed`](super::SnapshotFiles::create_installed). Blocks and a
//! trailer follow; numbers are little-endian:
//!
//! | block | | trailer | |
//! |---|---|---|---|
//! | 0..4 | payload length, not 0 | 0..4 | zero |
//! | 4..8 | CRC32C of ensemble id, index, length, payload | 4..8 | CRC32C of ensemble id and 8.. |
//! | 8.. | payload | 8..16 | number of blocks |
//! | | | 16..24 | sum of payload lengths |
//! | | | 24..32 | last zxid that may be contained |
//! | | | 32..36 | CRC32C of the blocks' checksums |
//! | | | 36..40 | `END.` |
//! A snapshot is fuzzy: it may contain some of the transactions between the two zxids. Recovery
//! replays the log after the first one, and needs the log up to the second.

pub(super) mod files;

use std::path::PathBuf;
use std::sync::Arc;

use znodefs_wire::Zxid;

use super::disk::{Disk, DiskError, DiskFile, read_full};
use super::file_header::{
    BLOCK_HEADER_LENGTH, EnsembleId, FileHeader, FileKind, HEADER_LENGTH, WrongFile, u32_at, u64_at,
};

pub(super) const TRAILER_LENGTH: usize = 40;
pub(super) const TRAILER_END: &[u8; 4] = b"END.";
pub(super) const FLAG_INSTALLED: u32 = 1;

/// Buffer size for reads and writes in bytes.
pub(super) const CHUNK_LENGTH: usize = 1 << 20;

/// Maximum length of a block in bytes.
pub(crate) const BLOCK_LENGTH_MAX: usize = 64 << 20;

/// An error when reading or writing a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Existing snapshots are unchanged.
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{}: damaged at byte {offset}: {reason}", file.display())]
    Damaged { file: PathBuf, offset: u64, reason: String },
    #[error(transparent)]
    WrongFile(#[from] WrongFile),
    /// The snapshot may contain transactions that were removed meanwhile, and was deleted.
    #[error("discarded snapshot {zxid}: the log was truncated or replaced meanwhile")]
    Overtaken { zxid: Zxid },
    #[error("snapshot block of {0} bytes exceeds the limit of {BLOCK_LENGTH_MAX}")]
    TooLong(usize),
}

/// The metadata of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub name: String,
    /// The last transaction that is completely contained; replay starts after it.
    pub zxid: Zxid,
    /// The last transaction that may be contained.
    pub newest: Zxid,
    /// Generation of the history (see `storage`).
    pub generation: u64,
    /// Whether the snapshot started its generation, so that no earlier log exists.
    pub installed: bool,
    pub blocks: u64,
    /// Length of the file in bytes.
    pub length: u64,
}

pub(crate) fn snapshot_name(zxid: Zxid) -> String {
    format!("snapshot.{:x}", zxid.0)
}

/// Parses the zxid from a snapshot's name; `None` for any other file.
pub(crate) fn parse_snapshot_name(name: &str) -> Option<Zxid> {
    let digits = name.strip_prefix("snapshot.")?;
    Some(Zxid(u64::from_str_radix(digits, 16).ok()? as i64))
}

pub(super) fn block_checksum(ensemble_id: EnsembleId, index: u64, payload: &[u8]) -> u32 {
    let mut head = [0; 28];
    head[..16].copy_from_slice(&ensemble_id.0);
    head[16..24].copy_from_slice(&index.to_le_bytes());
    head[24..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c(&head), payload)
}

pub(super) fn temporary_name(zxid: Zxid) -> String {
    format!("{}.tmp", snapshot_name(zxid))
}

pub(super) fn trailer_checksum(ensemble_id: EnsembleId, trailer: &[u8; TRAILER_LENGTH]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&ensemble_id.0), &trailer[8..])
}

/// Reader of a snapshot's blocks.
pub struct SnapshotReader {
    info: SnapshotInfo,
    path: PathBuf,
    ensemble_id: EnsembleId,
    file: Box<dyn DiskFile>,
    /// Contents of the file from `offset`.
    buffer: Vec<u8>,
    /// Position of the next block in the buffer.
    at: usize,
    /// Position of the buffer in the file.
    offset: u64,
    blocks: u64,
    bytes: u64,
    checksum: u32,
    expected_bytes: u64,
    expected_checksum: u32,
}

impl SnapshotReader {
    /// Opens a snapshot and checks its header and trailer.
    pub fn open(
        disk: &Arc<dyn Disk>,
        ensemble_id: EnsembleId,
        name: &str,
    ) -> Result<SnapshotReader, SnapshotError> {
        let path = disk.path_of(name);
        let file = disk.open_read(name)?;
        let length = file.length()?;
        let damaged = |offset, reason: &str| SnapshotError::Damaged {
            file: path.clone(),
            offset,
            reason: reason.to_owned(),
        };

        let mut head = [0; HEADER_LENGTH];
        let mut trailer = [0; TRAILER_LENGTH];
        if length < (HEADER_LENGTH + TRAILER_LENGTH) as u64 {
            return Err(damaged(length, "the file is too short"));
        }
        let trailer_offset = length - TRAILER_LENGTH as u64;
        if read_full(&*file, 0, &mut head)? < HEADER_LENGTH
            || read_full(&*file, trailer_offset, &mut trailer)? < TRAILER_LENGTH
        {
            return Err(damaged(length, "the file is too short"));
        }

        let header = match FileHeader::decode(FileKind::Snapshot, Some(ensemble_id), &head) {
            Ok(header) => header,
            Err(error) => {
                return Err(match error.wrong_file(path.clone(), Some(ensemble_id)) {
                    Some(wrong) => wrong.into(),
                    None => damaged(0, "invalid header"),
                });
            }
        };
        if trailer[36..] != *TRAILER_END
            || u32_at(&trailer, 0) != 0
            || u32_at(&trailer, 4) != trailer_checksum(ensemble_id, &trailer)
        {
            return Err(damaged(trailer_offset, "invalid trailer"));
        }

        Ok(SnapshotReader {
            info: SnapshotInfo {
                name: name.to_owned(),
                zxid: header.zxid,
                newest: Zxid(u64_at(&trailer, 24) as i64),
                generation: header.generation,
                installed: header.flags & FLAG_INSTALLED != 0,
                blocks: u64_at(&trailer, 8),
                length,
            },
            path,
            ensemble_id,
            file,
            buffer: Vec::new(),
            at: 0,
            offset: HEADER_LENGTH as u64,
            blocks: 0,
            bytes: 0,
            checksum: 0,
            expected_bytes: u64_at(&trailer, 16),
            expected_checksum: u32_at(&trailer, 32),
        })
    }

    /// Returns the metadata from header and trailer.
    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// Returns the next block. Returns `None` only after checking the whole snapshot.
    pub fn next_block(&mut self) -> Result<Option<&[u8]>, SnapshotError> {
        if self.blocks == self.info.blocks {
            return self.check_complete().map(|()| None);
        }
        if !self.fill(BLOCK_HEADER_LENGTH)? {
            return Err(self.damaged("missing block"));
        }
        let length = u32_at(&self.buffer[self.at..], 0) as usize;
        let checksum = u32_at(&self.buffer[self.at..], 4);
        if length == 0 || length > BLOCK_LENGTH_MAX || !self.fill(BLOCK_HEADER_LENGTH + length)? {
            return Err(self.damaged("invalid length of a block"));
        }
        let start = self.at + BLOCK_HEADER_LENGTH;
        let payload = start..start + length;
        if checksum != block_checksum(self.ensemble_id, self.blocks, &self.buffer[payload.clone()])
        {
            return Err(self.damaged("wrong checksum of a block"));
        }
        self.blocks += 1;
        self.bytes += length as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, &checksum.to_le_bytes());
        self.at = payload.end;
        Ok(Some(&self.buffer[payload]))
    }

    fn check_complete(&self) -> Result<(), SnapshotError> {
        let position = self.offset + self.at as u64;
        if self.bytes != self.expected_bytes
            || self.checksum != self.expected_checksum
            || position + TRAILER_LENGTH as u64 != self.info.length
        {
            return Err(self.damaged("the blocks do not match the trailer"));
        }
        Ok(())
    }

    fn damaged(&self, reason: &str) -> SnapshotError {
        SnapshotError::Damaged {
            file: self.path.clone(),
            offset: self.offset + self.at as u64,
            reason: reason.to_owned(),
        }
    }

    /// Buffers `length` bytes from the current position; returns `false` if the file is shorter.
    fn fill(&mut self, length: usize) -> Result<bool, DiskError> {
        if self.buffer.len() - self.at >= length {
            return Ok(true);
        }
        self.buffer.drain(..self.at);
        self.offset += self.at as u64;
        self.at = 0;
        let mut filled = self.buffer.len();
        let rest = (self.info.length - self.offset.min(self.info.length)) as usize;
        let room = length.max(CHUNK_LENGTH).min(rest).max(filled);
        self.buffer.resize(room, 0);
        filled += read_full(&*self.file, self.offset + filled as u64, &mut self.buffer[filled..])?;
        self.buffer.truncate(filled);
        Ok(filled >= length)
    }
}

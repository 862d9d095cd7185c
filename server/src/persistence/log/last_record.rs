//! Decides whether an invalid record in the last batch can be the result of an interrupted write.
//!
//! A batch is written over zeros. An interruption leaves zeros either in some whole sectors, or in
//! everything after some byte. If neither explains the record, it was written completely and may
//! have been acknowledged. Damage that leaves zeros in these places cannot be told from an
//! interruption.

use std::iter::successors;

use znodefs_wire::Zxid;

use super::format::{RECORD_HEADER_LENGTH, RecordHeader, RecordKind, Salt, may_follow};
use crate::persistence::disk::{DiskError, DiskFile, read_full};
use crate::persistence::file_header::u32_at;

/// The smallest unit that a disk writes atomically, in bytes.
const SECTOR_LENGTH: u64 = 512;

/// The polynomial of CRC32C, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Returns the transaction after `last` if its invalid record at `offset` was written completely.
pub(crate) fn find_damaged(
    file: &dyn DiskFile,
    salt: Salt,
    offset: u64,
    last: Zxid,
) -> Result<Option<Zxid>, DiskError> {
    let mut head = [0; RECORD_HEADER_LENGTH];
    read_full(file, offset, &mut head)?;
    for bit in 0..8 * RECORD_HEADER_LENGTH {
        let mut mended = head;
        mended[bit / 8] ^= 1 << (bit % 8);
        let Some(found) = InvalidRecord::read(file, &mended, offset, last)? else { continue };
        let bytes = [&mended, &found.bytes[RECORD_HEADER_LENGTH..]].concat();
        if salt.record(&bytes, offset).is_some() {
            return Ok((!found.may_be_unwritten(bit / 8)).then_some(found.header.zxid));
        }
    }
    let found = InvalidRecord::read(file, &head, offset, last)?;
    Ok(found.filter(|found| found.is_damaged(salt)).map(|found| found.header.zxid))
}

/// Describes the damage that [`find_damaged`] has found.
pub(crate) fn describe(zxid: Zxid) -> String {
    format!("the record of transaction {zxid} was written completely, but its checksum is wrong")
}

struct InvalidRecord {
    header: RecordHeader,
    /// The bytes on disk, with the padding.
    bytes: Vec<u8>,
}

impl InvalidRecord {
    /// Reads the record that `head` describes. Returns `None` unless it is the transaction after
    /// `last`, and followed by zeros or another record: some file systems show old data after a
    /// crash.
    fn read(
        file: &dyn DiskFile,
        head: &[u8],
        offset: u64,
        last: Zxid,
    ) -> Result<Option<InvalidRecord>, DiskError> {
        let Some(header) = RecordHeader::parse(head, offset) else { return Ok(None) };
        let is_next = header.kind == RecordKind::Txn && may_follow(last, header.zxid);
        if !is_next || header.end() > file.length()? {
            return Ok(None);
        }
        let mut bytes = vec![0; header.padded_length() + RECORD_HEADER_LENGTH];
        read_full(file, offset, &mut bytes)?;
        let next_kind = u32_at(&bytes.split_off(header.padded_length()), 20);
        let is_followed_well = next_kind <= RecordKind::CleanShutdown as u32;
        Ok(is_followed_well.then_some(InvalidRecord { header, bytes }))
    }

    /// Returns whether the payload has an error that no interruption explains.
    fn is_damaged(&self, salt: Salt) -> bool {
        let (bytes, length) = (&self.bytes, self.header.length);
        // Running a CRC backwards by n bits gives the error, if it begins n bits before the end and
        // has at most 32 bits.
        let difference = salt.checksum(bytes, self.header.offset) ^ u32_at(bytes, 4);
        let errors = || {
            successors(Some(difference), |state| match state >> 31 {
                0 => Some(state << 1),
                _ => Some((state ^ POLYNOMIAL) << 1 | 1),
            })
        };
        let payload_bits = 8 * (bytes.len() - RECORD_HEADER_LENGTH);
        if let Some(bits) = errors().take(payload_bits + 1).skip(1).position(|error| error == 1) {
            return !self.may_be_unwritten(bytes.len() - 1 - bits / 8);
        }
        let zeros = bytes[..length].iter().rev().take_while(|byte| **byte == 0).count();
        let may_be_cut = zeros >= 4
            || errors()
                .nth(8 * (bytes.len() - length + zeros))
                .is_some_and(|error| error >> (8 * zeros) == 0);
        let mut sectors = (0..bytes.len()).step_by(SECTOR_LENGTH as usize).chain([bytes.len() - 1]);
        !may_be_cut && !sectors.any(|at| is_zero(self.sector_of(at)))
    }

    /// Returns whether an interruption may have kept the byte `at` from being written.
    fn may_be_unwritten(&self, at: usize) -> bool {
        is_zero(&self.bytes[at..]) || is_zero(self.sector_of(at))
    }

    /// Returns the part of the record that shares a sector with the byte `at`.
    fn sector_of(&self, at: usize) -> &[u8] {
        let before = ((self.header.offset + at as u64) % SECTOR_LENGTH) as usize;
        let end = self.bytes.len().min(at + SECTOR_LENGTH as usize - before);
        &self.bytes[at.saturating_sub(before)..end]
    }
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

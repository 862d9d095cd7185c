//! Encoding and decoding of log records. `recovery` decides what an invalid record means.
//! A segment consists of a header (`file_header`, with the last zxid before the segment) and
//! records. Each record starts at a multiple of 8; numbers are little-endian:
//!
//! | bytes | |
//! |---|---|
//! | 0..4 | length of header and payload; never 0, since preallocated zeros end the log |
//! | 4..8 | CRC32C, see below |
//! | 8..16 | zxid |
//! | 16..20 | distance in bytes to the start of the batch that contains the record |
//! | 20..24 | kind: 0 for a transaction, 1 for a clean shutdown |
//! | 24.. | payload, then zeros up to a multiple of 8 |
//! The checksum covers the ensemble ID, the record's offset in the file, and the whole record
//! including padding. A misplaced record, or a copy of one inside another's payload, is therefore
//! invalid.
//! The distance distinguishes a torn batch from damage: a batch is written only after the previous
//! one was synced. If the batch of a valid record starts after an invalid one, the latter was once
//! durable.

use std::ops::Range;

use bytes::BytesMut;
use znodefs_core::codec::RECORD_LENGTH_MAX;
use znodefs_wire::Zxid;

use crate::persistence::disk::{DiskError, DiskFile, read_full};
use crate::persistence::file_header::{EnsembleId, HEADER_LENGTH, u32_at, u64_at};

/// Length of a record's header in bytes.
pub(crate) const RECORD_HEADER_LENGTH: usize = 24;

/// Alignment of records in bytes.
pub(crate) const ALIGNMENT: usize = 8;

/// Maximum length of a payload in bytes.
pub(crate) const PAYLOAD_LENGTH_MAX: usize = RECORD_LENGTH_MAX;

const READ_CHUNK_LENGTH: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    Txn,
    /// Marks a clean shutdown; repeats the last zxid and has no payload.
    CleanShutdown,
}

/// A record without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    /// Position in the file.
    pub offset: u64,
    /// Length of header and payload, without padding.
    pub length: usize,
    pub zxid: Zxid,
    /// Position of the batch that contains the record.
    pub batch_offset: u64,
    pub kind: RecordKind,
}

impl RecordHeader {
    /// Returns the length including padding.
    pub(crate) fn padded_length(&self) -> usize {
        self.length.next_multiple_of(ALIGNMENT)
    }

    /// Returns the position of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.padded_length() as u64
    }

    /// Parses a header at `offset` of the file; `None` if it is implausible.
    pub(crate) fn parse(bytes: &[u8], offset: u64) -> Option<RecordHeader> {
        if bytes.len() < RECORD_HEADER_LENGTH {
            return None;
        }
        let length = u32_at(bytes, 0) as usize;
        let distance = u64::from(u32_at(bytes, 16));
        let kind = match u32_at(bytes, 20) {
            0 => RecordKind::Txn,
            1 => RecordKind::CleanShutdown,
            _ => return None,
        };
        let plausible = (RECORD_HEADER_LENGTH..=RECORD_HEADER_LENGTH + PAYLOAD_LENGTH_MAX)
            .contains(&length)
            && distance + HEADER_LENGTH as u64 <= offset;
        plausible.then(|| RecordHeader {
            offset,
            length,
            zxid: Zxid(u64_at(bytes, 8) as i64),
            batch_offset: offset - distance,
            kind,
        })
    }
}

/// Seed for the checksums of an ensemble's records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Salt(u32);

impl Salt {
    pub(crate) fn new(ensemble_id: EnsembleId) -> Salt {
        Salt(crc32c::crc32c(&ensemble_id.0))
    }

    /// Computes the checksum of a padded record at `offset`.
    pub(super) fn checksum(self, record: &[u8], offset: u64) -> u32 {
        let mut head = [0; 8 + RECORD_HEADER_LENGTH - 4];
        head[..8].copy_from_slice(&offset.to_le_bytes());
        head[8..12].copy_from_slice(&record[..4]);
        head[12..].copy_from_slice(&record[8..RECORD_HEADER_LENGTH]);
        let checksum = crc32c::crc32c_append(self.0, &head);
        crc32c::crc32c_append(checksum, &record[RECORD_HEADER_LENGTH..])
    }

    /// Parses and checks the record at the start of `bytes`, at `offset` of the file.
    pub(crate) fn record(self, bytes: &[u8], offset: u64) -> Option<RecordHeader> {
        let header = RecordHeader::parse(bytes, offset)?;
        let record = bytes.get(..header.padded_length())?;
        (self.checksum(record, offset) == u32_at(record, 4)).then_some(header)
    }

    /// Fills in the distances and checksums of a batch that will be written at `offset`.
    pub(crate) fn seal(self, batch: &mut [u8], offset: u64) {
        let mut at = 0;
        while at < batch.len() {
            let length = (u32_at(batch, at) as usize).next_multiple_of(ALIGNMENT);
            let record = &mut batch[at..at + length];
            record[16..20].copy_from_slice(&(at as u32).to_le_bytes());
            let checksum = self.checksum(record, offset + at as u64);
            record[4..8].copy_from_slice(&checksum.to_le_bytes());
            at += length;
        }
    }
}

/// Appends a record to a batch, without checksum and distance (see [`Salt::seal`]). The payload
/// must not exceed [`PAYLOAD_LENGTH_MAX`].
pub(crate) fn push_record(batch: &mut Vec<u8>, zxid: Zxid, kind: RecordKind, payload: &[u8]) {
    let length = RECORD_HEADER_LENGTH + payload.len();
    let mut header = [0; RECORD_HEADER_LENGTH];
    header[..4].copy_from_slice(&(length as u32).to_le_bytes());
    header[8..16].copy_from_slice(&zxid.0.to_le_bytes());
    header[20..].copy_from_slice(&(kind as u32).to_le_bytes());
    batch.reserve(length.next_multiple_of(ALIGNMENT));
    batch.extend_from_slice(&header);
    batch.extend_from_slice(payload);
    batch.resize(batch.len().next_multiple_of(ALIGNMENT), 0);
}

/// Whether `next` can directly follow `previous`. Zxids have no gaps within an epoch.
pub(crate) fn may_follow(previous: Zxid, next: Zxid) -> bool {
    if previous.epoch() == next.epoch() { previous.next() == Some(next) } else { previous < next }
}

/// Reads a segment's records in order through a bounded buffer.
pub(crate) struct RecordReader {
    file: Box<dyn DiskFile>,
    salt: Salt,
    /// The reader ignores all bytes from here on.
    limit: u64,
    /// Position of the next record.
    offset: u64,
    /// Contents of the file from `buffer_offset`. Unoptimized builds resize a `Vec` byte by byte.
    buffer: BytesMut,
    buffer_offset: u64,
    /// Position of the last record's payload in the buffer.
    payload: Range<usize>,
}

impl RecordReader {
    /// Creates a reader that starts after the header and ignores bytes from `limit` on.
    pub(crate) fn new(file: Box<dyn DiskFile>, salt: Salt, limit: u64) -> RecordReader {
        let offset = HEADER_LENGTH as u64;
        let buffer = BytesMut::new();
        RecordReader { file, salt, limit, offset, buffer, buffer_offset: offset, payload: 0..0 }
    }

    /// Returns the position of the next record, or of the invalid one at which the reader stopped.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Continues at `offset`, which must not be before the last record read.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        if offset > self.buffer_offset + self.buffer.len() as u64 {
            self.buffer.clear();
            self.buffer_offset = offset;
        }
        self.payload = 0..0;
        self.offset = offset;
    }

    /// Reads the next record; `None` if it is invalid or the log ends.
    pub(crate) fn step(&mut self) -> Result<Option<RecordHeader>, DiskError> {
        if !self.fill(RECORD_HEADER_LENGTH)? {
            return Ok(None);
        }
        let Some(header) = RecordHeader::parse(self.rest(), self.offset) else { return Ok(None) };
        if header.end() > self.limit || !self.fill(header.padded_length())? {
            return Ok(None);
        }
        if self.salt.record(self.rest(), self.offset).is_none() {
            return Ok(None);
        }
        let start = (self.offset - self.buffer_offset) as usize;
        self.payload = start + RECORD_HEADER_LENGTH..start + header.length;
        self.offset = header.end();
        Ok(Some(header))
    }

    /// Returns the payload of the last record read.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.buffer[self.payload.clone()]
    }

    pub(crate) fn into_file(self) -> Box<dyn DiskFile> {
        self.file
    }

    fn rest(&self) -> &[u8] {
        &self.buffer[(self.offset - self.buffer_offset) as usize..]
    }

    /// Buffers `length` bytes from the current position; returns `false` if the file is shorter.
    fn fill(&mut self, length: usize) -> Result<bool, DiskError> {
        if self.rest().len() >= length {
            return Ok(true);
        }
        let used = (self.offset - self.buffer_offset) as usize;
        self.buffer.copy_within(used.., 0);
        self.buffer.truncate(self.buffer.len() - used);
        self.payload = 0..0;
        self.buffer_offset = self.offset;
        let mut filled = self.buffer.len();
        let room = self.limit.saturating_sub(self.offset).min(length.max(READ_CHUNK_LENGTH) as u64)
            as usize;
        self.buffer.resize(room.max(filled), 0);
        let from = self.buffer_offset + filled as u64;
        filled += read_full(&*self.file, from, &mut self.buffer[filled..])?;
        self.buffer.truncate(filled);
        Ok(filled >= length)
    }
}

/// Returns the position of the last nonzero byte in `from..to`.
pub(crate) fn last_nonzero(
    file: &dyn DiskFile,
    from: u64,
    to: u64,
) -> Result<Option<u64>, DiskError> {
    let mut chunk = vec![0; READ_CHUNK_LENGTH.min((to - from.min(to)) as usize)];
    let mut end = to;
    while end > from {
        let start = end.saturating_sub(chunk.len() as u64).max(from);
        let part = &mut chunk[..(end - start) as usize];
        let count = read_full(file, start, part)?;
        let part = &part[..count];
        // All bytes are zero if the first is and each equals its predecessor. Comparing slices is
        // fast even in debug builds, and most of a segment is zeros.
        let is_zero = part.first() == Some(&0) && part[1..] == part[..count - 1];
        if !is_zero && let Some(at) = part.iter().rposition(|byte| *byte != 0) {
            return Ok(Some(start + at as u64));
        }
        end = start;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use znodefs_wire::Epoch;

    #[test]
    fn a_record_is_valid_only_at_its_own_offset() {
        let salt = Salt::new(EnsembleId([1; 16]));
        let mut batch = Vec::new();
        push_record(&mut batch, Zxid(1), RecordKind::Txn, b"first");
        push_record(&mut batch, Zxid(2), RecordKind::Txn, b"");
        salt.seal(&mut batch, 64);
        let first = salt.record(&batch, 64).unwrap();
        assert_eq!((first.zxid, first.length, first.batch_offset), (Zxid(1), 29, 64));
        let second = salt.record(&batch[32..], 96).unwrap();
        assert_eq!((second.zxid, second.length, second.batch_offset), (Zxid(2), 24, 64));
        assert_eq!(salt.record(&batch, 72), None);
        assert!(Salt::new(EnsembleId([2; 16])).record(&batch, 64).is_none());
        for at in 0..32 {
            for bit in 0..8 {
                let mut flipped = batch.clone();
                flipped[at] ^= 1 << bit;
                assert_eq!(salt.record(&flipped, 64), None, "byte {at}, bit {bit}");
            }
        }
    }

    #[test]
    fn zxids_have_no_gaps_within_an_epoch() {
        let zxid = |epoch, counter| Zxid::new(Epoch(epoch), counter);
        assert!(may_follow(zxid(1, 1), zxid(1, 2)));
        assert!(!may_follow(zxid(1, 1), zxid(1, 1)));
        assert!(!may_follow(zxid(1, 1), zxid(1, 3)));
        assert!(may_follow(zxid(1, 7), zxid(3, 1)));
        assert!(!may_follow(zxid(2, 1), zxid(1, 9)));
    }
}

//! Reads one of Apache ZooKeeper's transaction logs: a header, records {checksum, length, payload,
//! `B`}, and preallocated zeros.
//!
//! A process that is killed leaves a record of which only the beginning was written. The server had
//! not acknowledged it. Everything else that is invalid is damage.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use simd_adler32::adler32;
use znodefs_core::txn::Txn;
use znodefs_wire::Zxid;

use super::records::{LoggedTxn, decode_txn};
use super::stream::{FileError, RecordStream};
use crate::tools::report::progress::Progress;

const MAGIC: i32 = i32::from_be_bytes(*b"ZKLG");
const VERSION: i32 = 2;
const END_OF_RECORD: u8 = b'B';

/// Bytes read at once after the last record.
const CHUNK_LENGTH: usize = 64 << 10;

/// Bytes that are searched for later transactions after an invalid record.
const SEARCHED_LENGTH_MAX: u64 = 256 << 20;

/// The result of reading a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    pub first: Zxid,
    pub last: Zxid,
    pub count: u64,
    /// End of the last record in bytes.
    pub end: u64,
    /// Length of an interrupted write after it.
    pub torn: u64,
}

/// Reads a log and passes each transaction to `visit` with its offset. A reason returned by `visit`
/// makes the transaction invalid.
pub(crate) fn read(
    path: &Path,
    progress: &Progress,
    mut visit: impl FnMut(u64, LoggedTxn) -> Result<(), String>,
) -> Result<LogSummary, FileError> {
    let mut stream = RecordStream::open(path, progress)?;
    let mut summary = LogSummary::default();
    match read_header(&mut stream)? {
        Some((MAGIC, VERSION, _)) => {}
        // The server was killed before it had written the header.
        None | Some((0, 0, 0)) => return end(path, summary),
        Some(_) => return Err(stream.damaged_at(0, "not a log of Apache ZooKeeper")),
    }
    summary.end = stream.offset();
    while let Some(payload) = read_record(&mut stream)? {
        let offset = summary.end;
        let logged = decode_txn(&payload).map_err(|error| {
            stream.damaged_at(offset, format!("cannot decode a transaction: {error}"))
        })?;
        let zxid = logged.txn.zxid;
        visit(offset, logged).map_err(|reason| stream.damaged_at(offset, reason))?;
        if summary.count == 0 {
            summary.first = zxid;
        }
        (summary.last, summary.count) = (zxid, summary.count + 1);
        summary.end = stream.offset();
    }
    end(path, summary)
}

/// Passes the transactions of a log to `visit`, up to the first that cannot be read.
pub(super) fn read_valid(path: &Path, mut visit: impl FnMut(Txn)) {
    let Ok(file) = File::open(path) else { return };
    let mut stream = RecordStream::new(path, Box::new(file));
    if !matches!(read_header(&mut stream), Ok(Some((MAGIC, VERSION, _)))) {
        return;
    }
    while let Ok(Some(payload)) = read_record(&mut stream)
        && let Ok(logged) = decode_txn(&payload)
    {
        visit(logged.txn);
    }
}

/// Returns the magic number, the version and the ID of the database.
fn read_header(stream: &mut RecordStream) -> Result<Option<(i32, i32, i64)>, FileError> {
    stream.try_read(|decoder| Ok((decoder.read_int()?, decoder.read_int()?, decoder.read_long()?)))
}

/// Returns the payload of the next record, or `None` if the record is invalid.
fn read_record(stream: &mut RecordStream) -> Result<Option<Bytes>, FileError> {
    let record = stream.try_read(|decoder| {
        let (checksum, payload) = (decoder.read_long()?, decoder.read_buffer()?);
        let payload = payload.filter(|payload| !payload.is_empty());
        let is_whole = decoder.read_byte()? == END_OF_RECORD;
        Ok(payload.filter(|payload| is_whole && checksum == checksum_of(payload)))
    });
    match record {
        Ok(record) => Ok(record.flatten()),
        Err(FileError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn checksum_of(payload: &[u8]) -> i64 {
    i64::from(adler32(&payload))
}

/// Distinguishes the end of a log, and an interrupted write, from damage.
fn end(path: &Path, mut summary: LogSummary) -> Result<LogSummary, FileError> {
    let rest = rest_of(path, summary.end)
        .map_err(|source| FileError::Read { file: path.to_owned(), source })?;
    summary.torn = rest.len() as u64;
    let reason = if payload_at(&rest).is_some() {
        "wrong checksum of a transaction"
    } else if has_later_record(&rest) {
        "invalid transaction, but later ones follow"
    } else if rest.last() == Some(&END_OF_RECORD) {
        "invalid length of a transaction"
    } else {
        return Ok(summary);
    };
    let (file, offset) = (path.to_owned(), summary.end);
    Err(FileError::Damaged { file, offset, reason: reason.to_owned() })
}

/// Reads a file from `offset` to its last byte that is not zero.
fn rest_of(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut file = file.take(SEARCHED_LENGTH_MAX);
    let (mut rest, mut zeros, mut chunk) = (Vec::new(), 0, vec![0; CHUNK_LENGTH]);
    loop {
        let count = file.read(&mut chunk)?;
        let Some(last) = chunk[..count].iter().rposition(|&byte| byte != 0) else {
            if count == 0 {
                return Ok(rest);
            }
            zeros += count;
            continue;
        };
        rest.resize(rest.len() + zeros, 0);
        rest.extend_from_slice(&chunk[..=last]);
        zeros = count - last - 1;
    }
}

/// Returns the checksum and the payload of a record of which the last byte was written.
fn payload_at(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let checksum = i64::from_be_bytes(*bytes.first_chunk()?);
    let length = i32::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    let end = 12 + usize::try_from(length).ok().filter(|length| *length > 0)?;
    (*bytes.get(end)? == END_OF_RECORD).then(|| (checksum, &bytes[12..end]))
}

/// Returns whether a valid record starts after the first byte.
fn has_later_record(bytes: &[u8]) -> bool {
    let mut searched = 0;
    (1..bytes.len()).any(|start| {
        let Some((checksum, payload)) = payload_at(&bytes[start..]) else { return false };
        // An Adler-32 has 32 bits.
        if checksum != checksum & 0xffff_ffff {
            return false;
        }
        searched += payload.len() as u64;
        // Only a crafted file contains so many candidates.
        searched > SEARCHED_LENGTH_MAX || checksum == checksum_of(payload)
    })
}

//! Reads the records of a file with a sliding window, and computes their Adler-32. Memory grows
//! with what the file contains, not with the lengths that it claims.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes, BytesMut};
use simd_adler32::Adler32;
use znodefs_core::codec::RECORD_LENGTH_MAX;
use znodefs_wire::{Decoder, WireError};

use super::snappy::SnappyReader;
use crate::data_dir::file_type::SNAPPY_MAGIC;
use crate::data_dir::file_type::gzip::{self, Gunzip};
use crate::tools::report::progress::Progress;

/// Bytes read at once.
const CHUNK_LENGTH: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("cannot read {}: {source}", file.display())]
    Read { file: PathBuf, source: io::Error },
    /// The offset counts uncompressed bytes.
    #[error("{}: damaged at byte {offset}: {reason}", file.display())]
    Damaged { file: PathBuf, offset: u64, reason: String },
}

/// How a snapshot is compressed. Java decides by the name, which a copy may have lost.
fn decompress(path: &Path, file: impl Read + 'static) -> Box<dyn Read> {
    let mut file = BufReader::new(file);
    // The next read reports an error again.
    let head = file.fill_buf().unwrap_or_default();
    let extension = path.extension().unwrap_or_default();
    if extension == "gz" || head.starts_with(&gzip::MAGIC) {
        Box::new(Gunzip::new(file))
    } else if extension == "snappy" || head.starts_with(SNAPPY_MAGIC) {
        Box::new(SnappyReader::new(file))
    } else {
        Box::new(file)
    }
}

/// The records of one file.
pub(crate) struct RecordStream {
    path: PathBuf,
    source: Box<dyn Read>,
    /// Unread contents from `offset`.
    buffer: Bytes,
    offset: u64,
    checksum: Adler32,
    has_ended: bool,
}

impl RecordStream {
    /// Opens a file, which may be compressed. Reading it advances `progress`.
    pub(crate) fn open(path: &Path, progress: &Progress) -> Result<RecordStream, FileError> {
        let file =
            File::open(path).map_err(|source| FileError::Read { file: path.to_owned(), source })?;
        Ok(RecordStream::new(path, decompress(path, progress.reading(file))))
    }

    /// Reads from `source`; `path` is for messages.
    pub(crate) fn new(path: &Path, source: Box<dyn Read>) -> RecordStream {
        RecordStream {
            path: path.to_owned(),
            source,
            buffer: Bytes::new(),
            offset: 0,
            checksum: Adler32::new(),
            has_ended: false,
        }
    }

    /// Returns the position of the next record in uncompressed bytes.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the Adler-32 of everything read so far.
    pub(crate) fn checksum(&self) -> i64 {
        i64::from(self.checksum.finish())
    }

    pub(crate) fn damaged(&self, reason: impl ToString) -> FileError {
        self.damaged_at(self.offset, reason)
    }

    pub(crate) fn damaged_at(&self, offset: u64, reason: impl ToString) -> FileError {
        FileError::Damaged { file: self.path.clone(), offset, reason: reason.to_string() }
    }

    /// Reads one record. `decode` may be called again with more bytes.
    pub(crate) fn read<T>(
        &mut self,
        decode: impl Fn(&mut Decoder<'_>) -> Result<T, WireError>,
    ) -> Result<T, FileError> {
        self.try_read(decode)?.ok_or_else(|| self.damaged(WireError::Truncated))
    }

    /// Like [`RecordStream::read`], but returns `None` if the file ends before the record does.
    pub(crate) fn try_read<T>(
        &mut self,
        decode: impl Fn(&mut Decoder<'_>) -> Result<T, WireError>,
    ) -> Result<Option<T>, FileError> {
        loop {
            let mut decoder = Decoder::new(&self.buffer);
            match decode(&mut decoder) {
                Ok(value) => {
                    let used = self.buffer.len() - decoder.remaining();
                    self.skip(used);
                    return Ok(Some(value));
                }
                Err(WireError::Truncated) if self.buffer.len() > RECORD_LENGTH_MAX => {
                    return Err(self.damaged("invalid length"));
                }
                Err(WireError::Truncated) if self.fill()? => {}
                Err(WireError::Truncated) => return Ok(None),
                Err(error) => return Err(self.damaged(error)),
            }
        }
    }

    /// Reads everything that is left, which must be short.
    pub(crate) fn rest(&mut self) -> Result<Bytes, FileError> {
        while self.buffer.len() <= CHUNK_LENGTH && self.fill()? {}
        Ok(self.buffer.clone())
    }

    fn skip(&mut self, length: usize) {
        self.checksum.write(&self.buffer[..length]);
        self.buffer.advance(length);
        self.offset += length as u64;
    }

    /// Reads at least as much as is buffered already; returns `false` at the end of the file.
    fn fill(&mut self) -> Result<bool, FileError> {
        if self.has_ended {
            return Ok(false);
        }
        let wanted = self.buffer.len().max(CHUNK_LENGTH);
        let mut chunk = Vec::new();
        let read = self.source.by_ref().take(wanted as u64).read_to_end(&mut chunk);
        if let Err(source) = read {
            // Errors of the decompressors.
            if matches!(source.kind(), io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput)
                || source.kind() == io::ErrorKind::UnexpectedEof
            {
                let offset = self.offset + (self.buffer.len() + chunk.len()) as u64;
                return Err(self.damaged_at(offset, format!("cannot decompress: {source}")));
            }
            return Err(FileError::Read { file: self.path.clone(), source });
        }
        self.has_ended = chunk.len() < wanted;
        let has_more = !chunk.is_empty();
        if self.buffer.is_empty() {
            self.buffer = chunk.into();
        } else if has_more {
            let mut joined = BytesMut::with_capacity(self.buffer.len() + chunk.len());
            joined.extend_from_slice(&self.buffer);
            joined.extend_from_slice(&chunk);
            self.buffer = joined.freeze();
        }
        Ok(has_more)
    }
}

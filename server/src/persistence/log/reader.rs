//! Reads the durable log from any thread while it is being written. Never returns a record before
//! its `fdatasync` has succeeded.

use std::sync::Arc;

use znodefs_wire::Zxid;

use super::error::{LogError, check_order, damaged};
use super::format::{RecordKind, RecordReader, Salt};
use super::index::{LogIndex, LogView};
use crate::persistence::disk::Disk;
use crate::persistence::file_header::EnsembleId;

/// A reader of the log; cheap to clone.
#[derive(Clone)]
pub struct LogReader {
    disk: Arc<dyn Disk>,
    salt: Salt,
    index: LogIndex,
}

impl LogReader {
    pub(crate) fn new(disk: Arc<dyn Disk>, ensemble_id: EnsembleId, index: LogIndex) -> LogReader {
        LogReader { disk, salt: Salt::new(ensemble_id), index }
    }

    pub fn last_zxid(&self) -> Zxid {
        self.index.with(|view| view.last)
    }

    /// Returns the last transaction before the log; all later ones are in it.
    pub fn base(&self) -> Zxid {
        self.index.with(|view| view.base())
    }

    /// Returns the first transaction of the log, if any.
    #[cfg(test)]
    pub fn first_zxid(&self) -> Result<Option<Zxid>, LogError> {
        let mut cursor = self.read_after(self.base())?;
        Ok(cursor.next_record()?.map(|(zxid, _)| zxid))
    }

    /// Reads all transactions after `zxid` that are durable now.
    ///
    /// Fails with [`LogError::NotReachingBack`] if the log no longer contains all of them.
    pub fn read_after(&self, zxid: Zxid) -> Result<LogCursor, LogError> {
        let view = self.index.view();
        let base = view.base();
        if zxid < base {
            return Err(LogError::NotReachingBack { base, asked: zxid });
        }
        let position =
            view.segments.iter().rposition(|segment| segment.previous <= zxid).unwrap_or(0);
        Ok(LogCursor {
            disk: self.disk.clone(),
            salt: self.salt,
            last: view.segments.get(position).map_or(view.last, |segment| segment.previous),
            view,
            position,
            reader: None,
            after: zxid,
        })
    }

    /// Returns the last transaction up to `zxid`, which may be the one before the log.
    ///
    /// Fails with [`LogError::NotReachingBack`] if the log starts later.
    pub fn floor(&self, zxid: Zxid) -> Result<Zxid, LogError> {
        let mut cursor = self.read_after(zxid)?;
        loop {
            let before = cursor.last;
            if !cursor.advance()? || cursor.last > zxid {
                return Ok(before);
            }
        }
    }

    /// Returns the bytes that the transactions after `zxid` take, without the first of them.
    pub(crate) fn length_after(&self, zxid: Zxid) -> Result<u64, LogError> {
        let mut cursor = self.read_after(zxid)?;
        if cursor.next_record()?.is_none() {
            return Ok(0);
        }
        let LogCursor { view, position, reader, .. } = cursor;
        let mut length = view.end;
        for segment in &view.segments[position..view.segments.len() - 1] {
            length += self.disk.length(&segment.name)?;
        }
        Ok(length.saturating_sub(reader.map_or(0, |reader| reader.offset())))
    }

    /// Whether the log has no files.
    pub fn has_no_segments(&self) -> bool {
        self.index.with(|view| view.segments.is_empty())
    }

    /// Asks purges to keep the log after each of these ascending `zxids` for a learner.
    pub(crate) fn keep_after(&self, zxids: Vec<Zxid>) {
        self.index.with(|view| view.needed_after = zxids);
    }

    pub(crate) fn index(&self) -> &LogIndex {
        &self.index
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }
}

/// A position in the log. Reading fails at a segment that was purged or truncated meanwhile.
pub struct LogCursor {
    disk: Arc<dyn Disk>,
    salt: Salt,
    view: LogView,
    /// The segment being read.
    position: usize,
    reader: Option<RecordReader>,
    /// The last transaction read, even if skipped.
    last: Zxid,
    after: Zxid,
}

impl LogCursor {
    /// Returns the next transaction and its bytes; `None` at the end.
    pub fn next_record(&mut self) -> Result<Option<(Zxid, &[u8])>, LogError> {
        while self.advance()? {
            if self.last > self.after {
                let payload = self.reader.as_ref().map_or(&[][..], RecordReader::payload);
                return Ok(Some((self.last, payload)));
            }
        }
        Ok(None)
    }

    /// Reads the next transaction; returns `false` at the end.
    fn advance(&mut self) -> Result<bool, LogError> {
        loop {
            let Some(segment) = self.view.segments.get(self.position) else { return Ok(false) };
            if self.last >= self.view.last_of(self.position) {
                self.position += 1;
                self.reader = None;
                continue;
            }
            let reader = match &mut self.reader {
                Some(reader) => reader,
                none => {
                    let file = self.disk.open_read(&segment.name)?;
                    let limit = if self.position + 1 == self.view.segments.len() {
                        self.view.end
                    } else {
                        file.length()?
                    };
                    none.insert(RecordReader::new(file, self.salt, limit))
                }
            };
            let Some(record) = reader.step()? else {
                let reason = format!(
                    "invalid record: transactions after {} up to {} are missing",
                    self.last,
                    self.view.last_of(self.position)
                );
                return Err(damaged(&*self.disk, &segment.name, reader.offset(), reason));
            };
            check_order(&*self.disk, &segment.name, self.last, &record)?;
            if record.kind == RecordKind::Txn {
                self.last = record.zxid;
                return Ok(true);
            }
        }
    }
}

impl Iterator for LogCursor {
    type Item = Result<(Zxid, Vec<u8>), LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.next_record() {
            Ok(record) => record.map(|(zxid, payload)| Ok((zxid, payload.to_vec()))),
            Err(error) => Some(Err(error)),
        }
    }
}

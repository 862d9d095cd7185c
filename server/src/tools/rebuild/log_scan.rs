//! Reads one log segment completely: its header, every run of valid records, also after damage, and
//! how it ends. Does not compare segments; `plan` does.
//!
//! Follows the rules of `persistence::log::recovery`, but continues after the first invalid
//! record.

use znodefs_wire::Zxid;

use crate::persistence::disk::read_full;
use crate::persistence::file_header::{
    EnsembleId, FileHeader, FileKind, HEADER_LENGTH, HeaderError,
};
use crate::persistence::log::format::{
    ALIGNMENT, RecordHeader, RecordKind, RecordReader, Salt, last_nonzero, may_follow,
};
use crate::persistence::log::last_record;
use crate::persistence::{Disk, DiskError};

/// A contiguous run of valid transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TxnRun {
    pub first: Zxid,
    pub last: Zxid,
    pub count: u64,
    /// Start in the file, in bytes.
    pub offset: u64,
    /// End in the file, in bytes.
    pub end: u64,
}

/// The contents of a segment after its last valid record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// The marker of a clean shutdown.
    Clean,
    /// Nothing, or preallocated space.
    Open,
    /// The rest of a write that a crash interrupted; never acknowledged.
    Torn { bytes: u64 },
    /// Damage to data that was durable.
    Damaged { reason: String },
}

/// The header of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeader {
    /// It is valid.
    Whole(FileHeader),
    /// Its checksum is wrong; only the file name shows the segment's position.
    Damaged,
    /// The file has another format version.
    Version(u32),
}

/// The result of scanning a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScannedSegment {
    pub name: String,
    /// Length of the file in bytes.
    pub length: u64,
    pub header: SegmentHeader,
    /// Runs of valid transactions. A replica reads the first if it starts right after the header.
    pub runs: Vec<TxnRun>,
    /// End of the records that a replica reads, in bytes.
    pub end: u64,
    /// The contents after `end`.
    pub ending: SegmentEnd,
    /// The transaction whose damaged record is in the last batch.
    pub damaged_last: Option<Zxid>,
}

impl ScannedSegment {
    /// Returns the header if it is valid.
    pub(crate) fn whole_header(&self) -> Option<&FileHeader> {
        match &self.header {
            SegmentHeader::Whole(header) => Some(header),
            _ => None,
        }
    }

    /// Returns the run that a replica would read, if any.
    pub(crate) fn readable(&self) -> Option<&TxnRun> {
        self.whole_header()?;
        self.runs.first().filter(|run| run.offset == HEADER_LENGTH as u64)
    }

    /// Returns the runs that were durable. In the newest segment, records after a torn write never
    /// were.
    pub(crate) fn durable_runs(&self, is_newest: bool) -> &[TxnRun] {
        let is_torn = is_newest && matches!(self.ending, SegmentEnd::Torn { .. });
        match self.readable() {
            Some(_) if is_torn => &self.runs[..1],
            None if is_torn && self.whole_header().is_some() => &[],
            _ => &self.runs,
        }
    }

    /// Returns the last transaction that a replica would read, or the one before the segment.
    pub(crate) fn last(&self) -> Option<Zxid> {
        let previous = self.whole_header().map(|header| header.zxid);
        self.readable().map(|run| run.last).or(previous)
    }

    /// Counts the transactions that a replica would read.
    pub(crate) fn count(&self) -> u64 {
        self.readable().map_or(0, |run| run.count)
    }

    /// Counts the valid transactions after the damage.
    pub(crate) fn count_after_damage(&self) -> u64 {
        self.runs.iter().map(|run| run.count).sum::<u64>() - self.count()
    }

    /// Returns the offset and description of the damage, if any.
    pub(crate) fn damage(&self) -> Option<(u64, String)> {
        match (&self.header, &self.ending) {
            (SegmentHeader::Damaged, _) if !self.runs.is_empty() => {
                Some((0, "invalid header".to_owned()))
            }
            (_, SegmentEnd::Damaged { reason }) => Some((self.end, reason.clone())),
            _ => None,
        }
    }
}

/// A transaction found by a scan.
pub(crate) struct ScannedTxn<'a> {
    pub record: RecordHeader,
    /// The encoded transaction.
    pub payload: &'a [u8],
    /// Whether it follows damage, so that no replica reads it.
    pub is_after_damage: bool,
}

/// Reads a whole segment and calls `visit` for every transaction. `ensemble_id` replaces that of a
/// damaged header.
pub(crate) fn scan(
    disk: &dyn Disk,
    name: &str,
    ensemble_id: Option<EnsembleId>,
    mut visit: impl FnMut(&ScannedTxn<'_>),
) -> Result<ScannedSegment, DiskError> {
    let file = disk.open_read(name)?;
    let length = file.length()?;
    let mut head = [0; HEADER_LENGTH];
    let filled = read_full(&*file, 0, &mut head)?;
    let header = match FileHeader::decode(FileKind::Log, None, &head[..filled]) {
        Ok(header) => SegmentHeader::Whole(header),
        Err(HeaderError::Version(version)) => SegmentHeader::Version(version),
        Err(HeaderError::Damaged | HeaderError::Foreign(_)) => SegmentHeader::Damaged,
    };
    let (salt, previous) = match &header {
        SegmentHeader::Whole(header) => (Some(Salt::new(header.ensemble_id)), Some(header.zxid)),
        SegmentHeader::Damaged => (ensemble_id.map(Salt::new), None),
        SegmentHeader::Version(_) => (None, None),
    };
    let end = HEADER_LENGTH as u64;
    let name = name.to_owned();
    let mut segment = ScannedSegment {
        name,
        length,
        header,
        runs: Vec::new(),
        end,
        ending: SegmentEnd::Open,
        damaged_last: None,
    };
    let Some(salt) = salt else { return Ok(segment) };
    // A running replica may append meanwhile: up to this byte, only the batch being written can be
    // incomplete, which looks like a torn write.
    let Some(last_byte) = last_nonzero(&*file, end, length)? else { return Ok(segment) };
    let mut reader = RecordReader::new(file, salt, length);
    read_from_start(&mut segment, &mut reader, last_byte, previous, &mut visit)?;
    read_after_damage(&mut segment, &mut reader, last_byte, &mut visit)?;
    if let (SegmentEnd::Torn { .. }, Some(last)) = (&segment.ending, segment.last())
        && let Some(zxid) =
            last_record::find_damaged(&*reader.into_file(), salt, segment.end, last)?
    {
        segment.ending = SegmentEnd::Damaged { reason: last_record::describe(zxid) };
        segment.damaged_last = Some(zxid);
    }
    Ok(segment)
}

/// Reads the records that a replica would read.
fn read_from_start(
    segment: &mut ScannedSegment,
    reader: &mut RecordReader,
    last_byte: u64,
    previous: Option<Zxid>,
    visit: &mut impl FnMut(&ScannedTxn<'_>),
) -> Result<(), DiskError> {
    let mut last = previous;
    while reader.offset() <= last_byte
        && let Some(record) = reader.step()?
    {
        let in_order = last.is_none_or(|last| match record.kind {
            RecordKind::Txn => may_follow(last, record.zxid),
            RecordKind::CleanShutdown => record.zxid == last,
        });
        if !in_order {
            let last = last.unwrap_or_default();
            let reason = format!("transaction {} follows {last}", record.zxid);
            segment.ending = SegmentEnd::Damaged { reason };
            reader.skip_to(record.offset);
            break;
        }
        last = Some(record.zxid);
        segment.end = record.end();
        segment.ending = match record.kind {
            RecordKind::CleanShutdown => {
                if let Some(run) = segment.runs.last_mut() {
                    run.end = record.end();
                }
                SegmentEnd::Clean
            }
            RecordKind::Txn => {
                extend_runs(&mut segment.runs, &record);
                visit(&ScannedTxn { record, payload: reader.payload(), is_after_damage: false });
                SegmentEnd::Open
            }
        };
    }
    Ok(())
}

/// Searches for valid records after the readable ones, and distinguishes a torn write from damage.
fn read_after_damage(
    segment: &mut ScannedSegment,
    reader: &mut RecordReader,
    last_byte: u64,
    visit: &mut impl FnMut(&ScannedTxn<'_>),
) -> Result<(), DiskError> {
    let bad = segment.end;
    let last = segment.last().unwrap_or_default();
    if last_byte < bad {
        return Ok(());
    }
    let was_out_of_order = matches!(segment.ending, SegmentEnd::Damaged { .. });
    let mut later = None;
    let mut found = Vec::new();
    while reader.offset() <= last_byte {
        let offset = reader.offset();
        let Some(record) = reader.step()? else {
            reader.skip_to(offset + ALIGNMENT as u64);
            continue;
        };
        if later.is_none() && record.zxid >= last && record.batch_offset > bad {
            later = Some(record);
        }
        if record.kind == RecordKind::Txn {
            extend_runs(&mut found, &record);
            visit(&ScannedTxn { record, payload: reader.payload(), is_after_damage: true });
        }
    }
    segment.runs.append(&mut found);
    if was_out_of_order {
        return Ok(());
    }
    segment.ending = match later {
        Some(later) => SegmentEnd::Damaged {
            reason: format!(
                "invalid record, but transaction {} at byte {} was written later (last valid \
                 transaction before: {last})",
                later.zxid, later.offset
            ),
        },
        None => SegmentEnd::Torn { bytes: last_byte + 1 - bad },
    };
    Ok(())
}

fn extend_runs(runs: &mut Vec<TxnRun>, record: &RecordHeader) {
    if let Some(run) = runs.last_mut()
        && run.end == record.offset
        && may_follow(run.last, record.zxid)
    {
        run.last = record.zxid;
        run.count += 1;
        run.end = record.end();
        return;
    }
    let zxid = record.zxid;
    let (offset, end) = (record.offset, record.end());
    runs.push(TxnRun { first: zxid, last: zxid, count: 1, offset, end });
}

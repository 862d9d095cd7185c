//! Opens the log at startup: orders the segments, finds the end of the last one, and distinguishes
//! an interrupted write from damage.
//!
//! A crash can only affect the batch being written, which is at the end of the last segment. An
//! invalid record is therefore an interrupted write, which was never acknowledged, unless a valid
//! record of a *later* batch follows it, or `last_record` finds that it was written completely.

use tracing::{info, warn};
use znodefs_wire::Zxid;

use crate::persistence::disk::{Disk, DiskError, DiskFile, read_full};
use crate::persistence::file_header::{FileHeader, FileKind, HEADER_LENGTH};
use crate::persistence::log::error::{LogError, check_order, damaged};
use crate::persistence::log::format::{ALIGNMENT, RecordHeader, RecordReader, Salt, last_nonzero};
use crate::persistence::log::index::{LogIndex, LogView, Segment, parse_segment_name};
use crate::persistence::log::{ActiveSegment, TxnLogOptions, last_record, next_segment};

const CHUNK_LENGTH: usize = 1 << 20;

/// The log found at startup.
pub(super) struct RecoveredLog {
    pub(super) index: LogIndex,
    pub(super) active: Option<ActiveSegment>,
}

/// A segment with a valid header.
struct Candidate {
    first: Zxid,
    segment: Segment,
}

/// The segments, and the end of the last one.
pub(super) struct FoundLog {
    segments: Vec<Segment>,
    tail: Option<Tail>,
}

/// Finds the segments and the end of the log. Removes obsolete segments.
pub(super) fn find(disk: &dyn Disk, options: &TxnLogOptions) -> Result<FoundLog, LogError> {
    let salt = Salt::new(options.ensemble_id);
    next_segment::discard(disk)?;
    let candidates = find_segments(disk, options, salt)?;
    let segments: Vec<Segment> =
        candidates.into_iter().map(|candidate| candidate.segment).collect();
    let tail = segments.last().map(|newest| find_end(disk, newest, salt)).transpose()?;
    Ok(FoundLog { segments, tail })
}

impl FoundLog {
    /// Returns the damage in the last batch, if any.
    pub(super) fn take_damage(&mut self) -> Option<LogError> {
        self.tail.as_mut()?.damage.take()
    }

    /// Removes everything after the last valid record, and makes the rest durable.
    pub(super) fn open(self, disk: &dyn Disk) -> Result<RecoveredLog, LogError> {
        let FoundLog { segments, tail } = self;
        let (Some(newest), Some(tail)) = (segments.last().cloned(), tail) else {
            return Ok(RecoveredLog { index: LogIndex::default(), active: None });
        };
        let index = LogIndex::default();
        let (last, end) = (tail.last, tail.end);
        index.with(|view| *view = LogView { segments, last, end, needed_after: Vec::new() });

        let mut file = disk.open(&newest.name)?;
        let mut allocated = tail.length;
        if tail.garbage > 0 {
            // Later records must never follow the rest of a torn batch (ClickHouse #75197).
            file.set_length(tail.end)?;
            // The sync in `make_durable` covers this one.
            file.sync_data()?;
            allocated = tail.end;
            warn!(
                last = %tail.last,
                offset = tail.end,
                bytes = tail.garbage,
                path = %disk.path_of(&newest.name).display(),
                "removed an interrupted write"
            );
        }

        // A killed process may have left the last batch, and the name of its segment, in the page
        // cache. Later writes depend on both.
        make_durable(&mut *file, &tail)?;
        disk.sync_dir()?;
        let active = ActiveSegment::new(file, newest.name, tail.end, allocated);
        Ok(RecoveredLog { index, active: Some(active) })
    }
}

/// Returns the segments of this generation, oldest first.
fn find_segments(
    disk: &dyn Disk,
    options: &TxnLogOptions,
    salt: Salt,
) -> Result<Vec<Candidate>, LogError> {
    let mut names: Vec<(Zxid, String)> = disk
        .list()?
        .into_iter()
        .filter_map(|name| Some((parse_segment_name(&name)?, name)))
        .collect();
    names.sort_unstable();

    let mut found: Vec<Candidate> = Vec::new();
    let mut headless = Vec::new();
    let mut obsolete = Vec::new();
    for (first, name) in names {
        match read_header(disk, &name, options)? {
            None => headless.push((first, name)),
            Some(header) if header.generation < options.generation => obsolete.push(name),
            Some(header) if header.generation > options.generation => {
                let reason = format!(
                    "the snapshot that it continues is missing (its generation is {}, the newest \
                     snapshot's {})",
                    header.generation, options.generation
                );
                return Err(damaged(disk, &name, 0, reason));
            }
            Some(header) => {
                found.push(Candidate { first, segment: Segment { name, previous: header.zxid } });
            }
        }
    }

    remove_obsolete(disk, &obsolete)?;
    found.sort_by_key(|candidate| (candidate.segment.previous, candidate.first));
    remove_headless(disk, headless, &found, salt)?;
    remove_empty(disk, &mut found, salt)?;
    Ok(found)
}

/// Reads a segment's header; `None` if it is damaged.
fn read_header(
    disk: &dyn Disk,
    name: &str,
    options: &TxnLogOptions,
) -> Result<Option<FileHeader>, LogError> {
    let file = disk.open_read(name)?;
    let mut bytes = [0; HEADER_LENGTH];
    let count = read_full(&*file, 0, &mut bytes)?;
    match FileHeader::decode(FileKind::Log, Some(options.ensemble_id), &bytes[..count]) {
        Ok(header) => Ok(Some(header)),
        Err(error) => match error.wrong_file(disk.path_of(name), Some(options.ensemble_id)) {
            Some(wrong) => Err(wrong.into()),
            None => Ok(None),
        },
    }
}

/// Removes segments that an installed snapshot replaced, after a crash during `TxnLog::reset`.
fn remove_obsolete(disk: &dyn Disk, obsolete: &[String]) -> Result<(), LogError> {
    for name in obsolete {
        info!(path = %disk.path_of(name).display(), "removed obsolete log file");
        disk.remove(name)?;
    }
    if !obsolete.is_empty() {
        // Covered by the sync in `FoundLog::open`, or by that of the first new segment.
        disk.sync_dir()?;
    }
    Ok(())
}

/// Removes a segment without a valid header if it is the newest and contains no record: a crash
/// interrupted its creation, since the header is durable before the first record. Otherwise it is
/// damaged.
fn remove_headless(
    disk: &dyn Disk,
    headless: Vec<(Zxid, String)>,
    found: &[Candidate],
    salt: Salt,
) -> Result<(), LogError> {
    let newest = found.iter().map(|candidate| candidate.first).max();
    for (first, name) in headless {
        let file = disk.open_read(&name)?;
        let length = file.length()?;
        let start = HEADER_LENGTH as u64;
        let has_records = first_record(&*file, salt, start, length, Zxid(0), 0)?.is_some();
        if has_records || newest.is_some_and(|newest| newest > first) {
            return Err(damaged(disk, &name, 0, "invalid header".to_owned()));
        }
        info!(path = %disk.path_of(&name).display(), "removed incomplete log file");
        disk.remove(&name)?;
        // Covered by the sync in `FoundLog::open`, or by that of the first new segment.
        disk.sync_dir()?;
    }
    Ok(())
}

/// Removes the first of two segments that continue the same one: it must be empty, left over from
/// an attempt on a full disk.
fn remove_empty(disk: &dyn Disk, found: &mut Vec<Candidate>, salt: Salt) -> Result<(), LogError> {
    let mut position = 0;
    while position + 1 < found.len() {
        let segment = &found[position].segment;
        if segment.previous != found[position + 1].segment.previous {
            position += 1;
            continue;
        }
        let file = disk.open_read(&segment.name)?;
        let limit = file.length()?;
        if RecordReader::new(file, salt, limit).step()?.is_some() {
            let other = &found[position + 1].segment.name;
            let reason = format!("both it and {other} continue transaction {}", segment.previous);
            return Err(damaged(disk, &segment.name, 0, reason));
        }
        disk.remove(&segment.name)?;
        // Covered by the sync in `FoundLog::open`.
        disk.sync_dir()?;
        found.remove(position);
    }
    Ok(())
}

/// The end of a segment's records.
struct Tail {
    end: u64,
    last: Zxid,
    length: u64,
    /// Length of the rest after `end`, without trailing zeros.
    garbage: u64,
    last_batch: u64,
    /// Set if the rest is not an interrupted write.
    damage: Option<LogError>,
}

/// Writes and syncs the last batch again. After a crash between its write and sync, or after a
/// failed sync, it may exist only in the page cache, in pages that the kernel considers clean.
/// Everything before it was synced.
fn make_durable(file: &mut dyn DiskFile, tail: &Tail) -> Result<(), DiskError> {
    let mut from = if tail.end > HEADER_LENGTH as u64 { tail.last_batch } else { 0 };
    let mut chunk = vec![0; CHUNK_LENGTH.min((tail.end - from) as usize)];
    while from < tail.end {
        let part = chunk.len().min((tail.end - from) as usize);
        let count = read_full(file, from, &mut chunk[..part])?;
        if count == 0 {
            break;
        }
        file.write_at(from, &chunk[..count])?;
        from += count as u64;
    }
    file.sync_data()
}

fn find_end(disk: &dyn Disk, segment: &Segment, salt: Salt) -> Result<Tail, LogError> {
    let file = disk.open_read(&segment.name)?;
    let length = file.length()?;
    let mut reader = RecordReader::new(file, salt, length);
    let (mut last, mut last_batch) = (segment.previous, HEADER_LENGTH as u64);
    while let Some(record) = reader.step()? {
        check_order(disk, &segment.name, last, &record)?;
        last = record.zxid;
        last_batch = record.batch_offset;
    }

    let end = reader.offset();
    let file = reader.into_file();
    let garbage = match last_nonzero(&*file, end, length)? {
        None => 0,
        Some(at) => at + 1 - end,
    };
    if garbage > 0
        && let Some(later) = first_record(&*file, salt, end, end + garbage, last, end)?
    {
        let reason = format!(
            "invalid record, but transaction {} at byte {} was written later (last valid transaction \
             before: {last})",
            later.zxid, later.offset
        );
        return Err(damaged(disk, &segment.name, end, reason));
    }

    let lost = if garbage > 0 { last_record::find_damaged(&*file, salt, end, last)? } else { None };
    let damage = lost.map(|zxid| damaged(disk, &segment.name, end, last_record::describe(zxid)));
    Ok(Tail { end, last, length, garbage, last_batch, damage })
}

/// Searches `from..to` for a valid record, not older than `last`, whose batch starts after `bad`.
fn first_record(
    file: &dyn DiskFile,
    salt: Salt,
    from: u64,
    to: u64,
    last: Zxid,
    bad: u64,
) -> Result<Option<RecordHeader>, DiskError> {
    // The padding of the last record may be zeros beyond `to`.
    let length = (to.saturating_sub(from) as usize).next_multiple_of(ALIGNMENT) + ALIGNMENT;
    let mut bytes = vec![0; length];
    let count = read_full(file, from, &mut bytes)?;
    bytes.truncate(count);
    let mut at = 0;
    while at < bytes.len() {
        match salt.record(&bytes[at..], from + at as u64) {
            Some(record) if record.zxid >= last && record.batch_offset > bad => {
                return Ok(Some(record));
            }
            Some(record) => at += record.padded_length(),
            None => at += ALIGNMENT,
        }
    }
    Ok(None)
}

//! The snapshots and log segments that the replica has purged, kept as `history.NAME` for history
//! queries. The replica needs none of them, so they cannot delay or prevent a start, and may be
//! removed at any time. They contain only committed transactions.

mod trim;

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use tracing::warn;
use znodefs_wire::Zxid;

use super::disk::{Disk, DiskError, read_full};
use super::file_header::{FileHeader, FileKind, HEADER_LENGTH};
use super::files::committed::CommittedPosition;
use super::files::epoch::IDENTITY_NAME;
use super::log::format::{RecordReader, Salt};
use super::log::index::parse_segment_name;
use super::log::reader::LogReader;
use super::snapshot::files::SnapshotFiles;
use super::snapshot::parse_snapshot_name;
pub(crate) use trim::{RESERVED_FILES, Retention, trim};

pub(crate) const HISTORY_PREFIX: &str = "history.";

/// The file with the time from which clients other than superusers may see the history. What was
/// written earlier was written in the belief that only root on a replica could read old values.
pub(crate) const SINCE_NAME: &str = "historySince";

/// Returns the time in that file, which gets `now_ms` if it has none.
pub(crate) fn visible_since_ms(directory: &Path, now_ms: i64) -> i64 {
    let file = directory.join(SINCE_NAME);
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    // The line end shows that the number is whole.
    text.strip_suffix('\n').and_then(|text| text.parse().ok()).unwrap_or_else(|| {
        let write = || {
            let mut options = std::fs::File::options();
            let mut new = options.write(true).create(true).truncate(true).mode(0o600).open(&file)?;
            new.write_all(format!("{now_ms}\n").as_bytes())?;
            new.sync_all()?;
            std::fs::File::open(directory)?.sync_all()
        };
        if let Err(error) = write() {
            warn!(%error, "cannot write {SINCE_NAME}: clients see only the history since this start");
        }
        now_ms
    })
}

/// Moves a file into the history. Removes it if it cannot be dated or renamed.
pub(crate) fn retire(disk: &dyn Disk, name: &str) -> Result<(), DiskError> {
    let is_kept = disk.modified_ms(name).is_some()
        && disk.rename(name, &format!("{HISTORY_PREFIX}{name}")).is_ok();
    if is_kept { Ok(()) } else { disk.remove(name) }
}

/// Moves the committed part of a log that a snapshot from the leader has replaced into the history.
/// The caller removes the segments that remain.
pub(crate) fn retire_replaced_log(snapshots: &SnapshotFiles, log: &LogReader) {
    let disk = &**log.disk();
    let view = log.index().view();
    let first = view.segments.first().filter(|first| disk.modified_ms(&first.name).is_some());
    let Some(replaced) = first.and_then(|first| header(disk, &first.name, FileKind::Log)) else {
        return;
    };
    let recorded = CommittedPosition::read(snapshots.disk(), replaced.ensemble_id);
    let applied = snapshots.list().into_iter().flatten().map(|info| (info.generation, info.newest));
    let known = applied.chain([(recorded.generation, recorded.zxid)]);
    let known = known.filter(|(generation, _)| *generation == replaced.generation);
    let committed = known.map(|(_, zxid)| zxid).max().unwrap_or_default();
    let mut segments = view.segments.iter().take_while(|one| one.previous < committed).enumerate();
    let retired = segments.try_for_each(|(position, segment)| {
        if view.last_of(position) > committed {
            cut_after(disk, &segment.name, Salt::new(replaced.ensemble_id), committed)?;
        }
        retire(disk, &segment.name)
    });
    if let Err(error) = retired {
        warn!(%error, "cannot keep the replaced log as history");
    }
}

/// Removes the transactions after `last` from a segment, durably.
fn cut_after(disk: &dyn Disk, name: &str, salt: Salt, last: Zxid) -> Result<(), DiskError> {
    let mut reader = RecordReader::new(disk.open_read(name)?, salt, disk.length(name)?);
    let mut end = HEADER_LENGTH as u64;
    while let Some(record) = reader.step()?.filter(|record| record.zxid <= last) {
        end = record.offset + record.padded_length() as u64;
    }
    let mut file = disk.open(name)?;
    file.set_length(end)?;
    file.sync_data()
}

/// Returns the header of a file, if it is valid.
pub(crate) fn header(disk: &dyn Disk, name: &str, kind: FileKind) -> Option<FileHeader> {
    let mut head = [0; HEADER_LENGTH];
    let count = read_full(&*disk.open_read(name).ok()?, 0, &mut head).ok()?;
    FileHeader::decode(kind, None, &head[..count]).ok()
}

/// How much history a replica has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    /// The time of the oldest tree.
    pub since_ms: Option<i64>,
    pub bytes: u64,
}

pub(crate) fn extent(data: &dyn Disk, log: &dyn Disk) -> Result<Extent, DiskError> {
    let snapshots = list(data, parse_snapshot_name)?;
    let segments = list(log, parse_segment_name)?;
    let oldest = snapshots.first().filter(|_| !begins_with_empty_tree(log, &segments));
    let since_ms = data.modified_ms(oldest.map_or(IDENTITY_NAME, |oldest| &oldest.name));
    let bytes = snapshots.iter().chain(&segments).filter_map(|file| file.history_length).sum();
    Ok(Extent { since_ms, bytes })
}

/// Returns the lengths of the history's files on the log's device.
pub(crate) fn lengths_beside_log(data: &dyn Disk, log: &dyn Disk) -> Result<Vec<u64>, DiskError> {
    let mut files = list(log, parse_segment_name)?;
    if data.device() == log.device() {
        files.extend(list(data, parse_snapshot_name)?);
    }
    Ok(files.iter().filter_map(|file| file.history_length).collect())
}

/// Returns whether the log needs no snapshot.
fn begins_with_empty_tree(log: &dyn Disk, segments: &[File]) -> bool {
    let first = segments.first().and_then(|first| header(log, &first.name, FileKind::Log));
    first.is_some_and(|first| first.zxid == Zxid::ZERO && first.generation == 0)
}

struct File {
    /// Of a snapshot, or the first of a segment.
    zxid: Zxid,
    name: String,
    /// The length if it belongs to the history.
    history_length: Option<u64>,
}

/// Lists snapshots or segments, with those in use, oldest first.
fn list(disk: &dyn Disk, parse: fn(&str) -> Option<Zxid>) -> Result<Vec<File>, DiskError> {
    let file = |name: String| {
        let retired = name.strip_prefix(HISTORY_PREFIX);
        let zxid = parse(retired.unwrap_or(&name))?;
        let history_length = retired.map(|_| disk.length(&name).unwrap_or_default());
        Some(File { zxid, name, history_length })
    };
    let mut files: Vec<File> = disk.list()?.into_iter().filter_map(file).collect();
    files.sort_by_key(|file| (file.history_length.is_none(), file.zxid));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::MemoryDisk;
    use crate::persistence::tests::{
        ENSEMBLE, append_each, counters, open_log, segment_names, zxid,
    };

    #[test]
    fn a_crash_brings_no_uncommitted_transaction_back() {
        for seed in 0..16 {
            let disk = MemoryDisk::new(seed);
            append_each(&mut open_log(&disk).unwrap(), 1..=5);
            cut_after(&disk, &segment_names(&disk)[0], Salt::new(ENSEMBLE), zxid(2)).unwrap();
            disk.crash();
            assert_eq!(counters(&open_log(&disk).unwrap()).unwrap(), [1, 2]);
        }
    }
}

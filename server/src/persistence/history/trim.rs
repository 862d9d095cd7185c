//! Removes the history that is too old or too large, or whose space the replica may need.

use std::time::Duration;

use tracing::{debug, warn};
use znodefs_common::timestamp::format_time;

use super::{File, begins_with_empty_tree, extent, header, list};
use crate::persistence::disk::{Disk, DiskError, UNKNOWN_SPACE, remove_if_exists};
use crate::persistence::file_header::FileKind;
use crate::persistence::log::index::parse_segment_name;
use crate::persistence::snapshot::parse_snapshot_name;

/// The maximum number of files, which bounds the work of [`trim`].
const FILES_MAX: usize = 10_000;

/// The inodes that the replica may need before the next [`trim`].
pub(crate) const RESERVED_FILES: usize = 32;

/// How much history to keep.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub time: Duration,
    pub bytes_max: u64,
    /// The length of a new log segment.
    pub segment_length: u64,
    /// Whether writes fail for lack of space. A disk of unknown size shows no earlier sign.
    pub is_full: bool,
}

/// The snapshots or the segments of the history.
struct Usage<'a> {
    disk: &'a dyn Disk,
    count: usize,
    bytes: u64,
    /// The space for the replica's next two files of this kind.
    reserve: u64,
}

impl<'a> Usage<'a> {
    fn of(disk: &'a dyn Disk, files: &[File], file_length: u64) -> Usage<'a> {
        let lengths = files.iter().filter_map(|file| file.history_length);
        Usage {
            disk,
            count: lengths.clone().count(),
            bytes: lengths.sum(),
            reserve: 2 * file_length,
        }
    }

    /// Returns whether the history on this disk exceeds the free space that the replica can spare.
    fn lacks_space(&self, other: &Usage<'_>) -> Result<bool, DiskError> {
        let is_shared = self.disk.device() == other.disk.device();
        let of_other = if is_shared { other.bytes + other.reserve } else { 0 };
        Ok(self.count > 0 && self.bytes + self.reserve + of_other > self.disk.free_space()?)
    }

    /// Like [`Usage::lacks_space`], for inodes.
    fn lacks_files(&self, other: &Usage<'_>) -> bool {
        let of_other = if self.disk.device() == other.disk.device() { other.count } else { 0 };
        let needed = (self.count + of_other + RESERVED_FILES) as u64;
        self.count > 0 && self.disk.free_files().is_some_and(|free| needed > free)
    }

    fn remove(&mut self, file: &File) -> Result<(), DiskError> {
        debug!(file = %file.name, "removed history");
        self.count -= 1;
        self.bytes -= file.history_length.unwrap_or_default();
        remove_if_exists(self.disk, &file.name)
    }
}

/// Removes the oldest history while the rest reaches back far enough, exceeds the limits, or is
/// larger than the free space that the next snapshots and segments do not need. Returns the reason if
/// it had to remove history that is not too old.
pub(crate) fn trim(
    data: &dyn Disk,
    log: &dyn Disk,
    retention: Retention,
    now_ms: i64,
) -> Result<Option<String>, DiskError> {
    let mut snapshots = list(data, parse_snapshot_name)?;
    let segments = list(log, parse_segment_name)?;
    if snapshots.iter().chain(&segments).all(|file| file.history_length.is_none()) {
        return Ok(None);
    }
    let tree_length = snapshots.last().and_then(|newest| data.length(&newest.name).ok());
    let mut of_data = Usage::of(data, &snapshots, tree_length.unwrap_or_default());
    let mut of_log = Usage::of(log, &segments, retention.segment_length);
    let cutoff_ms = now_ms.saturating_sub(retention.time.as_millis() as i64);
    let is_recent = |disk: &dyn Disk, file: Option<&File>| {
        let time_ms = file.and_then(|file| disk.modified_ms(&file.name));
        !retention.time.is_zero() && time_ms.is_some_and(|time_ms| time_ms > cutoff_ms)
    };
    if data.device() != log.device() && is_recent(log, segments.first()) {
        thin_out(&mut snapshots, &segments, &mut of_data, &of_log)?;
    }
    let retired = of_data.count;
    let mut segments = &segments[..];
    let mut shortage = None;
    // Each round lets the history begin with the next snapshot; the last one, with those in use.
    for position in 0..=retired {
        let start = snapshots.get(position);
        if is_recent(data, start) {
            let Some(reason) = find_shortage(&of_data, &of_log, retention)? else { break };
            shortage = Some(reason);
        }
        if let Some(earlier) = position.checked_sub(1) {
            of_data.remove(&snapshots[earlier])?;
        }
        let start = start.filter(|_| position < retired).map_or(i64::MAX, |start| start.zxid.0);
        while let [oldest, rest @ ..] = segments
            && oldest.history_length.is_some()
            && rest.first().map_or(i64::MAX, |next| next.zxid.0.saturating_sub(1)) <= start
        {
            of_log.remove(oldest)?;
            segments = rest;
        }
    }
    let shortage = shortage.filter(|_| retention.bytes_max > 0);
    if let Some(reason) = &shortage {
        let begins = format_time(extent(data, log)?.since_ms.unwrap_or(now_ms));
        warn!(%begins, %reason, "removed history that is younger than history.retainHours");
    }
    Ok(shortage)
}

/// Returns the reason why the history is too large, if it is.
fn find_shortage(
    data: &Usage<'_>,
    log: &Usage<'_>,
    retention: Retention,
) -> Result<Option<String>, DiskError> {
    for (usage, other) in [(data, log), (log, data)] {
        let is_full = retention.is_full && usage.disk.free_space()? == UNKNOWN_SPACE;
        if is_full || usage.lacks_space(other)? {
            return Ok(Some(format!("little free space in {}", usage.disk.path().display())));
        }
        if usage.lacks_files(other) {
            return Ok(Some(format!("few free inodes in {}", usage.disk.path().display())));
        }
    }
    if data.bytes + log.bytes > retention.bytes_max {
        return Ok(Some("history.sizeLimitInMb is reached".into()));
    }
    Ok((data.count + log.count > FILES_MAX).then(|| format!("more than {FILES_MAX} files")))
}

/// Makes room on the disk of the snapshots without a loss of history: removes those that the log
/// reaches from an earlier one. The newest go first, since the others let old logs expire.
fn thin_out(
    snapshots: &mut Vec<File>,
    segments: &[File],
    data: &mut Usage<'_>,
    log: &Usage<'_>,
) -> Result<(), DiskError> {
    let disk = data.disk;
    let generation = |file: &File| Some(header(disk, &file.name, FileKind::Snapshot)?.generation);
    for position in (0..data.count).rev() {
        if !data.lacks_space(log)? && !data.lacks_files(log) {
            break;
        }
        let earlier = match position.checked_sub(1) {
            Some(earlier) => generation(&snapshots[earlier]),
            None => begins_with_empty_tree(log.disk, segments).then_some(0),
        };
        if earlier.is_some() && earlier == generation(&snapshots[position]) {
            data.remove(&snapshots.remove(position))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::persistence::history::HISTORY_PREFIX;
    use crate::persistence::{FileDisk, MemoryDisk};

    const DAY: Retention = Retention {
        time: Duration::from_secs(24),
        bytes_max: 1000,
        segment_length: 10,
        is_full: false,
    };

    /// Trims files of 100 bytes at second 100, and returns the history that remains.
    fn trimmed(retention: Retention) -> String {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        let in_use = [("snapshot.9", 95), ("log.a", 99)];
        let retired = [
            ("history.log.1", 60),
            ("history.snapshot.3", 60),
            ("history.log.4", 80),
            ("history.snapshot.6", 80),
            ("history.log.7", 95),
        ];
        for (name, second) in retired.into_iter().chain(in_use) {
            let file = std::fs::File::create(disk.path_of(name)).unwrap();
            file.set_len(100).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        }
        trim(&disk, &disk, retention, 100_000).unwrap();
        assert!(in_use.iter().all(|(name, _)| disk.exists(name).unwrap()));
        let left = retired.iter().filter(|(name, _)| disk.exists(name).unwrap());
        left.map(|(name, _)| &name[HISTORY_PREFIX.len()..]).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn history_begins_with_the_last_snapshot_before_its_time() {
        let for_seconds =
            |seconds| trimmed(Retention { time: Duration::from_secs(seconds), ..DAY });
        assert_eq!(for_seconds(50), "log.1 snapshot.3 log.4 snapshot.6 log.7");
        assert_eq!(for_seconds(24), "snapshot.3 log.4 snapshot.6 log.7");
        assert_eq!(for_seconds(10), "snapshot.6 log.7");
        assert_eq!(for_seconds(0), "");
    }

    #[test]
    fn a_disk_of_unknown_size_is_short_of_space_only_when_writes_fail() {
        let disk = MemoryDisk::new(0);
        disk.set_capacity(Some(UNKNOWN_SPACE));
        let usage = Usage { disk: &disk, count: 1, bytes: 100, reserve: 1 << 40 };
        for is_full in [false, true] {
            let shortage = find_shortage(&usage, &usage, Retention { is_full, ..DAY }).unwrap();
            assert_eq!(shortage.is_some(), is_full);
        }
    }

    #[test]
    fn the_oldest_history_gives_way_to_the_limit_and_to_the_replica() {
        assert_eq!(trimmed(Retention { bytes_max: 399, ..DAY }), "snapshot.6 log.7");
        assert_eq!(trimmed(Retention { bytes_max: 0, ..DAY }), "");
        assert_eq!(trimmed(Retention { segment_length: 1 << 60, ..DAY }), "");
    }
}

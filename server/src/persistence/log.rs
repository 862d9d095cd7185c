//! The write-ahead log of transactions: appends batches, makes each durable with one sync (group
//! commit), starts new segments and truncates. Only `thread` owns it; others read through a
//! [`LogReader`].
//!
//! After a failed write or sync the log never retries, since the effect is unknown: it rejects
//! further writes and the process has to exit. A full disk is the exception, because it is detected
//! before a record counts.

pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod index;
pub(crate) mod last_record;
pub(crate) mod location;
pub(crate) mod next_segment;
pub(crate) mod reader;
mod recovery;
pub(crate) mod thread;

use std::io;
use std::sync::Arc;

use tracing::warn;
use znodefs_wire::Zxid;

use super::disk::{Disk, DiskError, DiskFile, DiskOperation, remove_if_exists};
use super::file_header::{EnsembleId, FileHeader, FileKind, HEADER_LENGTH};
use error::LogError;
use format::{PAYLOAD_LENGTH_MAX, RecordKind, RecordReader, Salt, may_follow, push_record};
use index::{LogIndex, Segment, segment_name};
use next_segment::NEXT_SEGMENT_NAME;
use reader::LogReader;

/// Allocation unit on a nearly full disk, in bytes.
const SMALL_ALLOCATION_LENGTH: u64 = 256 << 10;

/// Maximum capacity of the write buffer that is kept for reuse, in bytes.
const BUFFER_LENGTH_KEPT_MAX: usize = 8 << 20;

/// Maximum length of a batch in bytes: the distance of a record to its batch has 32 bits.
const BATCH_LENGTH_MAX: usize = 1 << 30;

/// Bytes between two evictions from the page cache.
const EVICTION_INTERVAL_LENGTH: u64 = 4 << 20;

const BACKLOG_SEGMENT_FACTOR: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub struct TxnLogOptions {
    pub ensemble_id: EnsembleId,
    /// Generation of the history (see `storage`); segments of older generations are obsolete.
    pub generation: u64,
    /// Preallocated length of a segment in bytes (`preAllocSize`). It ends with the batch that
    /// fills it.
    pub preallocate: u64,
    /// Number of bytes to write as zeros after the records, so that `fdatasync` rarely has to
    /// update the file's block map.
    pub zero_ahead: u64,
    /// Whether to sync (`forceSync`). Otherwise a crash of the machine loses acknowledged
    /// transactions.
    pub force_sync: bool,
}

impl TxnLogOptions {
    pub fn new(ensemble_id: EnsembleId) -> TxnLogOptions {
        TxnLogOptions {
            ensemble_id,
            generation: 0,
            preallocate: 64 << 20,
            zero_ahead: 256 << 10,
            force_sync: true,
        }
    }
}

/// The log, open for appending.
pub struct TxnLog {
    disk: Arc<dyn Disk>,
    options: TxnLogOptions,
    salt: Salt,
    index: LogIndex,
    active: Option<ActiveSegment>,
    /// The header of the prepared [`next_segment`]. A truncation or reset outdates it.
    prepared: Option<FileHeader>,
    /// Records of the next batch, not sealed yet.
    pending: Vec<u8>,
    /// The first transaction in `pending`.
    pending_first: Option<Zxid>,
    /// The last transaction, durable or pending.
    last: Zxid,
    /// Whether a segment may grow to [`BACKLOG_SEGMENT_FACTOR`] times its usual length. Starting a
    /// new one costs two syncs, which a disk with a backlog cannot spare.
    is_stretched: bool,
    poisoned: Option<String>,
}

/// The segment being written.
pub(super) struct ActiveSegment {
    pub(super) file: Box<dyn DiskFile>,
    pub(super) name: String,
    /// Position of the next record.
    pub(super) end: u64,
    pub(super) allocated: u64,
    /// End of the space already written as zeros.
    pub(super) zeroed: u64,
    /// End of the records that were evicted from the page cache.
    pub(super) evicted: u64,
    /// Whether the segment contains a transaction.
    pub(super) has_records: bool,
    /// Whether the next batch is its last, even if there is space for more.
    pub(super) is_ending: bool,
}

impl ActiveSegment {
    fn new(file: Box<dyn DiskFile>, name: String, end: u64, allocated: u64) -> ActiveSegment {
        let has_records = end > HEADER_LENGTH as u64;
        ActiveSegment {
            file,
            name,
            end,
            allocated,
            zeroed: end,
            evicted: 0,
            has_records,
            is_ending: false,
        }
    }
}

impl TxnLog {
    /// Opens the log in `disk`, and removes an interrupted write at its end. Checks the records of
    /// the last segment only; those of earlier ones are checked when read.
    #[cfg(any(test, feature = "harness"))]
    pub fn open(disk: Arc<dyn Disk>, options: TxnLogOptions) -> Result<TxnLog, LogError> {
        TxnLog::open_with(disk, options, Err)
    }

    /// Like `open`, but also removes damage in the last batch if `accept_loss`
    /// succeeds.
    pub(super) fn open_with<E: From<LogError>>(
        disk: Arc<dyn Disk>,
        options: TxnLogOptions,
        accept_loss: impl FnOnce(LogError) -> Result<(), E>,
    ) -> Result<TxnLog, E> {
        let mut found = recovery::find(&*disk, &options)?;
        found.take_damage().map_or(Ok(()), accept_loss)?;
        let found = found.open(&*disk)?;
        let last = found.index.view().last;
        let log = TxnLog {
            disk,
            salt: Salt::new(options.ensemble_id),
            options,
            index: found.index,
            active: found.active,
            prepared: None,
            pending: Vec::new(),
            pending_first: None,
            last,
            is_stretched: false,
            poisoned: None,
        };
        Ok(log)
    }

    /// Returns the last transaction, durable or pending; for an empty log, the one before its
    /// start.
    pub fn last_zxid(&self) -> Zxid {
        self.last
    }

    pub fn durable_zxid(&self) -> Zxid {
        self.index.with(|index| index.last)
    }

    /// Returns the last transaction before the log; all later ones are in it.
    pub fn base(&self) -> Zxid {
        self.index.view().base()
    }

    /// Whether the log has no segments.
    pub fn is_empty(&self) -> bool {
        self.index.with(|index| index.segments.is_empty())
    }

    /// Returns the first transaction of the log, if any.
    #[cfg(test)]
    pub fn first_zxid(&self) -> Result<Option<Zxid>, LogError> {
        self.reader().first_zxid()
    }

    /// Returns the length of the pending batch in bytes.
    pub fn pending_length(&self) -> usize {
        self.pending.len()
    }

    /// Creates a reader for other threads.
    pub fn reader(&self) -> LogReader {
        LogReader::new(self.disk.clone(), self.options.ensemble_id, self.index.clone())
    }

    /// Lets an empty log start after `zxid`, which a snapshot contains.
    ///
    /// # Panics
    /// If the log is not empty.
    pub fn start_after(&mut self, zxid: Zxid) {
        assert!(self.is_empty() && self.pending.is_empty(), "the log is not empty");
        self.index.with(|index| index.last = zxid);
        self.last = zxid;
    }

    /// Appends a transaction to the pending batch.
    pub fn append(&mut self, zxid: Zxid, payload: &[u8]) -> Result<(), LogError> {
        self.check_usable()?;
        if !may_follow(self.last, zxid) {
            return Err(LogError::OutOfOrder { last: self.last, zxid });
        }
        if payload.len() > PAYLOAD_LENGTH_MAX {
            return Err(LogError::TooLong { zxid, length: payload.len() });
        }
        assert!(self.pending.len() <= BATCH_LENGTH_MAX, "the pending batch is too long");
        push_record(&mut self.pending, zxid, RecordKind::Txn, payload);
        self.pending_first.get_or_insert(zxid);
        self.last = zxid;
        Ok(())
    }

    /// Makes the pending batch durable with one write and one `fdatasync`, and returns the last
    /// durable transaction.
    ///
    /// After [`LogError::DiskFull`] the batch is still pending: retry, or call
    /// [`TxnLog::discard_pending`]. Any other error is fatal.
    pub fn write_and_sync(&mut self) -> Result<Zxid, LogError> {
        self.check_usable()?;
        let Some(first) = self.pending_first else { return Ok(self.last) };
        self.guarded(|log| {
            let new = log.reserve_space(first)?;
            log.write_pending(new)
        })?;
        self.index.with(|index| index.last = self.last);
        self.pending_first = None;
        self.pending.clear();
        if self.pending.capacity() > BUFFER_LENGTH_KEPT_MAX {
            self.pending = Vec::new();
        }
        Ok(self.last)
    }

    /// Evicts the durable records from the page cache, if enough have gathered. Learners that are
    /// a little behind get theirs from the core's memory.
    pub fn evict_durable(&mut self) {
        let Some(active) = &mut self.active else { return };
        if self.options.force_sync && active.end - active.evicted >= EVICTION_INTERVAL_LENGTH {
            active.file.evict(active.end);
            active.evicted = active.end;
        }
    }

    /// Drops the pending batch.
    pub fn discard_pending(&mut self) {
        self.pending.clear();
        self.pending_first = None;
        self.last = self.durable_zxid();
    }

    /// Lets the pending or next batch be the last of its segment. Called for each snapshot, so that
    /// old segments can be purged.
    pub(crate) fn roll_after_batch(&mut self) {
        if let Some(active) = &mut self.active {
            active.is_ending |= active.has_records && !self.is_stretched;
        }
    }

    /// Lets the pending or next batch start a new segment. That batch waits for the header's sync.
    #[cfg(any(test, feature = "harness"))]
    pub fn roll(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        if !self.is_stretched {
            self.end_segment();
        }
        Ok(())
    }

    /// Removes every transaction after `zxid`, newest first, and returns the last remaining one.
    /// Snapshots newer than `zxid` must be removed *before*.
    ///
    /// [`LogError::NotReachingBack`] changes nothing; any other error is fatal.
    pub fn truncate_to(&mut self, zxid: Zxid) -> Result<Zxid, LogError> {
        self.check_usable()?;
        self.discard_pending();
        let base = self.base();
        if zxid < base {
            return Err(LogError::NotReachingBack { base, asked: zxid });
        }
        if zxid >= self.last {
            return Ok(self.last);
        }
        self.guarded(|log| log.truncate_segments(zxid))?;
        Ok(self.last)
    }

    /// Clears the log for the history that starts with a snapshot at `base`. The snapshot must be
    /// durable and have the same generation; after a crash in between, the next start removes the
    /// obsolete segments.
    pub fn reset(&mut self, generation: u64, base: Zxid) -> Result<(), LogError> {
        self.check_usable()?;
        self.discard_pending();
        self.active = None;
        self.guarded(|log| {
            let names = log.index.with(|index| {
                index.last = base;
                std::mem::take(&mut index.segments)
            });
            for segment in names.iter().rev() {
                remove_if_exists(&*log.disk, &segment.name)?;
            }
            Ok(log.disk.sync_dir()?)
        })?;
        self.options.generation = generation;
        self.last = base;
        Ok(())
    }

    /// Marks a clean shutdown, so that later damage to the last records is detected, and frees
    /// unused space. The pending batch must be empty.
    pub fn close(mut self) -> Result<(), LogError> {
        self.check_usable()?;
        assert!(self.pending.is_empty(), "the pending batch is not empty");
        // If this fails, the next start removes the file.
        let _ = next_segment::discard(&*self.disk);
        let Some(active) = &mut self.active else { return Ok(()) };
        if !active.has_records {
            return Ok(());
        }
        let mut marker = Vec::new();
        push_record(&mut marker, self.last, RecordKind::CleanShutdown, &[]);
        self.salt.seal(&mut marker, active.end);
        active.file.write_at(active.end, &marker)?;
        active.file.set_length(active.end + marker.len() as u64)?;
        active.file.sync_data()?;
        Ok(())
    }

    fn check_usable(&self) -> Result<(), LogError> {
        match &self.poisoned {
            Some(reason) => Err(LogError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    /// Runs `act`, which changes the disk. After an unrecoverable error the log rejects further
    /// writes.
    fn guarded<T>(
        &mut self,
        act: impl FnOnce(&mut TxnLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let result = act(self);
        if let Err(error) = &result
            && !error.is_recoverable()
        {
            self.poisoned = Some(error.to_string());
        }
        result
    }

    /// Returns the header of a segment that follows transaction `previous`.
    fn header_after(&self, previous: Zxid) -> FileHeader {
        let header = FileHeader::new(FileKind::Log, self.options.ensemble_id);
        FileHeader { generation: self.options.generation, zxid: previous, ..header }
    }

    /// Ensures that the active segment has space for the batch, whose first transaction is `first`.
    /// Returns the segment if it is new, so that its name is not durable yet.
    fn reserve_space(&mut self, first: Zxid) -> Result<Option<Segment>, LogError> {
        let needed = self.pending.len() as u64;
        let header = self.header_after(self.durable_zxid());
        let is_prepared = self.prepared.take() == Some(header);
        if is_prepared {
            self.end_segment();
        }
        let Some(active) = &self.active else {
            let segment = Segment { name: segment_name(first), previous: header.zxid };
            self.start_segment(&segment, is_prepared, needed)?;
            return Ok(Some(segment));
        };
        if !active.has_records {
            self.rename_empty(first)?;
        }
        self.extend(needed)?;
        Ok(None)
    }

    /// Reserves space in the active segment.
    fn extend(&mut self, needed: u64) -> Result<(), LogError> {
        let Some(active) = &mut self.active else { return Ok(()) };
        let end = active.end + needed;
        if end <= active.allocated {
            return Ok(());
        }
        match allocate(&mut *active.file, end, self.options.preallocate) {
            Ok(allocated) => {
                active.allocated = allocated;
                Ok(())
            }
            Err(error) => Err(unwritten(error, &*self.disk, needed)),
        }
    }

    /// Gives the active segment the name of `first`, the transaction about to be written to it. A
    /// segment is named after its first transaction, and a truncation has left this one empty.
    fn rename_empty(&mut self, first: Zxid) -> Result<(), LogError> {
        let Some(active) = &mut self.active else { return Ok(()) };
        let name = segment_name(first);
        if active.name == name {
            return Ok(());
        }
        if let Err(error) = self.disk.rename(&active.name, &name) {
            let needed = self.pending.len() as u64;
            return Err(unwritten(error, &*self.disk, needed));
        }
        self.index.with(|index| {
            if let Some(segment) = index.segments.last_mut() {
                segment.name.clone_from(&name);
            }
        });
        active.name = name;
        // Sync before writing records: after a crash, the old name could belong to another segment.
        Ok(self.disk.sync_dir()?)
    }

    /// Renames the [`next_segment`] to `segment`, and makes it the active one.
    fn start_segment(
        &mut self,
        segment: &Segment,
        is_prepared: bool,
        needed: u64,
    ) -> Result<(), LogError> {
        let (disk, name, end) = (&*self.disk, segment.name.clone(), HEADER_LENGTH as u64);
        // The rename would replace it.
        if self.index.with(|index| index.segments.iter().any(|other| other.name == name)) {
            let exists = io::ErrorKind::AlreadyExists.into();
            return Err(DiskError::new(DiskOperation::Create, disk.path_of(&name), exists).into());
        }

        let create = || {
            if !is_prepared || !disk.exists(NEXT_SEGMENT_NAME)? {
                let header = self.header_after(segment.previous);
                next_segment::prepare(disk, &header, self.options.force_sync)?;
            }
            let mut file = disk.open(NEXT_SEGMENT_NAME)?;
            let allocated = allocate(&mut *file, end + needed, self.options.preallocate)?;
            disk.rename(NEXT_SEGMENT_NAME, &name).map(|()| allocated)
        };
        let allocated = create().map_err(|error| {
            // If this fails, the next attempt removes the file.
            let _ = next_segment::discard(disk);
            unwritten(error, disk, needed)
        })?;

        // Reopened, so that errors show the final name.
        let file = disk.open(&name).or_else(|error| {
            // A truncation would miss a segment that is not in the index.
            disk.remove(&name)?;
            disk.sync_dir()?;
            Err(unwritten(error, disk, needed))
        })?;
        self.active = Some(ActiveSegment::new(file, name, end, allocated));
        Ok(())
    }

    /// Closes the active segment and frees its unused space.
    fn end_segment(&mut self) {
        if self.active.as_ref().is_some_and(|active| active.has_records)
            && let Some(mut active) = self.active.take()
        {
            // Zeros after the last record are harmless.
            if let Err(error) = active.file.set_length(active.end) {
                warn!(%error, "cannot free the unused space of a log segment");
            }
        }
    }

    /// Writes and syncs the batch. A `new` segment enters the index once its name is durable, since
    /// purges and snapshots rely on the segments there.
    fn write_pending(&mut self, new: Option<Segment>) -> Result<(), LogError> {
        let Some(active) = &mut self.active else { return Ok(()) };
        let length = self.pending.len();
        self.salt.seal(&mut self.pending, active.end);
        let end = active.end + length as u64;

        // Another batch of this length would end after the zeros, and gain nothing from them.
        let is_long = length as u64 >= self.options.zero_ahead;
        if !is_long && end > active.zeroed {
            let zeroed = (end + self.options.zero_ahead).min(active.allocated).max(end);
            self.pending.resize(length + (zeroed - end) as usize, 0);
            active.zeroed = zeroed;
        }

        let written = active.file.write_at(active.end, &self.pending);
        self.pending.truncate(length);
        match written {
            Ok(()) => {}
            Err(error) if error.is_full() => {
                // The preallocation was not effective. Remove the partial batch durably before
                // writing anything else there.
                active.file.set_length(active.end)?;
                active.file.sync_data()?;
                active.allocated = active.end;
                active.zeroed = active.end;
                if let Some(segment) = new {
                    self.disk.sync_dir()?;
                    self.index.with(|index| {
                        index.segments.push(segment);
                        index.end = active.end;
                    });
                }
                return Err(unwritten(error, &*self.disk, length as u64));
            }
            Err(error) => return Err(error.into()),
        }

        active.end = end;
        active.has_records = true;
        let factor = if self.is_stretched { BACKLOG_SEGMENT_FACTOR } else { 1 };
        active.is_ending |= end >= self.options.preallocate.saturating_mul(factor);

        self.sync_batch(new.is_some())?;
        self.index.with(|index| {
            index.segments.extend(new);
            index.end = end;
        });
        Ok(())
    }

    /// Syncs the written batch. Meanwhile, syncs the name of a new segment, and prepares the
    /// successor of one that ends.
    fn sync_batch(&mut self, is_new: bool) -> Result<(), DiskError> {
        let header = self.header_after(self.last);
        let (disk, force_sync) = (&*self.disk, self.options.force_sync);
        let Some(active) = &mut self.active else { return Ok(()) };
        let (mut named, mut synced, mut prepared) = (Ok(()), Ok(()), None);

        let mut sync_data = || synced = active.file.sync_data();
        let mut sync = || match (force_sync, is_new) {
            (true, true) => disk.overlap(&mut || named = disk.sync_dir(), &mut sync_data),
            (true, false) => sync_data(),
            (false, _) => {}
        };
        let mut prepare = || prepared = Some(next_segment::prepare(disk, &header, force_sync));
        if active.is_ending {
            disk.overlap(&mut prepare, &mut sync);
        } else {
            sync();
        }
        synced.and(named)?;

        match prepared {
            Some(Ok(())) => self.prepared = Some(header),
            // This batch is durable. The next one retries, and reports the full disk.
            Some(Err(error)) if error.is_full() => self.end_segment(),
            Some(Err(error)) => return Err(error),
            None => {}
        }
        Ok(())
    }

    fn truncate_segments(&mut self, zxid: Zxid) -> Result<(), LogError> {
        self.active = None;
        loop {
            let obsolete = self.index.with(|index| {
                // Keep the oldest segment, even empty: it records the start of the log.
                let last = index.segments.last().filter(|last| last.previous >= zxid)?;
                (index.segments.len() > 1).then(|| last.clone())
            });
            let Some(segment) = obsolete else { break };
            self.disk.remove(&segment.name)?;
            // Sync after each removal, so that a crash leaves no gap.
            self.disk.sync_dir()?;
            self.index.with(|index| {
                index.segments.pop();
                index.last = segment.previous;
            });
        }
        let view = self.index.view();
        let Some(segment) = view.segments.last() else { return Ok(()) };
        let (active, last) = truncate_segment(&*self.disk, self.salt, segment, view.last, zxid)?;
        self.index.with(|index| {
            index.last = last;
            index.end = active.end;
        });
        self.last = last;
        self.active = Some(active);
        Ok(())
    }
}

/// Converts a disk error that occurred before the batch was written.
fn unwritten(error: DiskError, disk: &dyn Disk, needed: u64) -> LogError {
    let path = disk.path().to_owned();
    if error.is_full() {
        LogError::DiskFull { path, needed, reason: error.source.to_string() }
    } else {
        error.into()
    }
}

/// Preallocates `wanted` bytes or, on a nearly full disk, only up to `end`. Returns the length of
/// the file.
fn allocate(file: &mut dyn DiskFile, end: u64, wanted: u64) -> Result<u64, DiskError> {
    match file.preallocate(wanted.max(end)) {
        Ok(()) => Ok(wanted.max(end)),
        Err(error) if error.is_full() => {
            let small = end.next_multiple_of(SMALL_ALLOCATION_LENGTH).min(wanted.max(end));
            // The failed call may have allocated a part.
            file.preallocate(small)?;
            Ok(small)
        }
        Err(error) => Err(error),
    }
}

/// Truncates a segment after the last transaction up to `zxid`; returns the segment and that
/// transaction. `segment_last` is the segment's last transaction.
fn truncate_segment(
    disk: &dyn Disk,
    salt: Salt,
    segment: &Segment,
    segment_last: Zxid,
    zxid: Zxid,
) -> Result<(ActiveSegment, Zxid), LogError> {
    let file = disk.open(&segment.name)?;
    let limit = file.length()?;
    let mut reader = RecordReader::new(file, salt, limit);
    let (mut end, mut last) = (HEADER_LENGTH as u64, segment.previous);
    while last < segment_last {
        let offset = reader.offset();
        let Some(record) = reader.step()? else {
            let reason = format!("invalid record: transactions after {last} are missing");
            return Err(LogError::Damaged { file: disk.path_of(&segment.name), offset, reason });
        };
        if record.zxid > zxid {
            break;
        }
        (end, last) = (record.end(), record.zxid);
    }
    let mut file = reader.into_file();
    file.set_length(end)?;
    file.sync_data()?;
    Ok((ActiveSegment::new(file, segment.name.clone(), end, end), last))
}

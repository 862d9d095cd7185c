//! Writes a fuzzy snapshot while the replica continues to serve clients. The tree is locked only to
//! copy one small block at a time. Production runs the task on a thread, and the simulator step by
//! step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::{debug, warn};
use znodefs_core::tree::{EpochGaps, SnapshotCursor};
use znodefs_wire::Zxid;

use crate::base::clock::Clock;
use crate::config::ServerConfig;
use crate::persistence::disk::UNKNOWN_SPACE;
use crate::persistence::files::optional::EPOCH_GAPS;
use crate::persistence::history::{self, Retention};
use crate::persistence::{
    Disk, LogReader, SnapshotError, SnapshotFiles, SnapshotWriter, is_purge_urgent, purge,
};
use crate::shared::SharedState;
use crate::shared::core_event::CoreEvent;

/// The number of bytes copied under one lock of the tree.
const BLOCK_LENGTH: usize = 64 << 10;

/// Writes a fuzzy snapshot of the database. Reports the result to the core exactly once, even if it
/// is dropped early.
pub struct SnapshotTask {
    shared: Arc<SharedState>,
    snapshots: SnapshotFiles,
    log: LogReader,
    stops: Arc<AtomicBool>,
    block_length: usize,
    block: Vec<u8>,
    begun: Option<OpenSnapshot>,
    result: Option<Result<Zxid, String>>,
}

struct OpenSnapshot {
    cursor: SnapshotCursor,
    writer: SnapshotWriter,
    /// [`Database::replacements`](crate::shared::database::Database::replacements) at the
    /// beginning.
    replacements: u64,
    /// After the last block, the newest transaction that the blocks may contain.
    newest: Option<Zxid>,
}

enum SnapshotStep {
    More,
    /// The snapshot with this zxid is complete.
    Done(Zxid),
    /// Aborted because the replica stops.
    Aborted,
    /// Given up for this reason.
    Failed(&'static str),
}

impl SnapshotTask {
    /// Creates a task that aborts when `stops` is set.
    pub fn new(
        shared: Arc<SharedState>,
        snapshots: SnapshotFiles,
        log: LogReader,
        stops: Arc<AtomicBool>,
    ) -> SnapshotTask {
        SnapshotTask {
            shared,
            snapshots,
            log,
            stops,
            block_length: BLOCK_LENGTH,
            block: Vec::new(),
            begun: None,
            result: Some(Err("snapshot thread panicked".into())),
        }
    }

    /// Sets the number of bytes to copy in each step.
    #[cfg(feature = "harness")]
    pub fn with_block_length(mut self, block_length: usize) -> SnapshotTask {
        self.block_length = block_length;
        self
    }

    /// Writes the whole snapshot.
    #[cfg(feature = "harness")]
    pub fn run(self) {
        self.run_with(|| {});
    }

    /// Writes the whole snapshot. Calls `pause` while the log lags behind it.
    pub(crate) fn run_with(mut self, pause: impl Fn()) {
        while self.step() {
            if self.begun.as_ref().is_some_and(|begun| begun.newest.is_some()) {
                pause();
            }
        }
    }

    /// Writes a block. Returns false when the task is finished.
    pub fn step(&mut self) -> bool {
        match self.try_step() {
            Ok(SnapshotStep::More) => return true,
            Ok(SnapshotStep::Done(zxid)) => {
                if self.shared.config.purge.is_some_and(|policy| policy.interval.is_zero()) {
                    purge_old(&self.shared, &self.snapshots, &self.log);
                }
                self.result = Some(Ok(zxid));
            }
            Ok(SnapshotStep::Aborted) => self.result = None,
            Ok(SnapshotStep::Failed(reason)) => self.result = Some(Err(reason.into())),
            Err(error) => {
                if self.shows_full_disk(&error) {
                    purge_and_trim(&self.shared, &self.snapshots, &self.log, true);
                }
                self.result = Some(Err(error.to_string()));
            }
        }
        false
    }

    /// With a `dataLogDir`, only a failed snapshot shows that a dataDir of unknown size is full.
    fn shows_full_disk(&self, error: &SnapshotError) -> bool {
        matches!(error, SnapshotError::Disk(error) if error.is_full())
            && self.snapshots.disk().free_space().is_ok_and(|free| free == UNKNOWN_SPACE)
    }

    fn try_step(&mut self) -> Result<SnapshotStep, SnapshotError> {
        let database = &self.shared.database;
        let replaced = || database.replacements.load(Ordering::Acquire);
        let begun = match &mut self.begun {
            Some(begun) => begun,
            none => {
                let (cursor, replacements, gaps) = {
                    let tree = database.tree.read();
                    (SnapshotCursor::new(&tree), replaced(), tree.epoch_gaps().clone())
                };
                if self.shared.config.is_member() {
                    save_epoch_gaps(&self.snapshots, &gaps);
                }
                let writer = self.snapshots.create(cursor.zxid())?;
                none.insert(OpenSnapshot { cursor, writer, replacements, newest: None })
            }
        };
        let tree = database.tree.read();
        if replaced() != begun.replacements {
            return Ok(SnapshotStep::Failed("a snapshot from the leader replaced the tree"));
        }
        if begun.newest.is_none() {
            self.block.clear();
            let more = tree.snapshot_block(&mut begun.cursor, self.block_length, &mut self.block);
            begun.newest = (!more).then(|| tree.last_applied());
            drop(tree);
            begun.writer.write_block(&self.block)?;
        } else {
            drop(tree);
            if self.shared.status.borrow().disk_full {
                return Ok(SnapshotStep::Failed("the disk of the log is full"));
            }
        }
        // The tree may be ahead of a slow disk, and only the log makes a fuzzy snapshot consistent.
        if let Some(newest) = begun.newest.filter(|newest| *newest <= self.log.last_zxid()) {
            let Some(OpenSnapshot { writer, .. }) = self.begun.take() else {
                return Ok(SnapshotStep::Aborted);
            };
            return writer.finish(newest).map(|info| SnapshotStep::Done(info.zxid));
        }
        Ok(if self.stops.load(Ordering::Relaxed) {
            SnapshotStep::Aborted
        } else {
            SnapshotStep::More
        })
    }
}

impl Drop for SnapshotTask {
    fn drop(&mut self) {
        if let Some(result) = self.result.take() {
            self.shared.mailbox.push(CoreEvent::SnapshotDone(result));
        }
    }
}

/// Adds to the saved gaps, before a snapshot allows the log that shows them to be purged. Logs
/// errors, since the next snapshot retries.
fn save_epoch_gaps(snapshots: &SnapshotFiles, gaps: &EpochGaps) {
    let (disk, ensemble_id) = (snapshots.disk(), snapshots.ensemble_id());
    let saved = EPOCH_GAPS.read(disk, ensemble_id).unwrap_or_default();
    let mut all = saved.clone();
    all.extend(gaps);
    if all != saved
        && let Err(error) = EPOCH_GAPS.write(disk, ensemble_id, &all)
    {
        warn!(%error, "cannot save where the epochs of the log end");
    }
}

/// Removes old snapshots and the log files that only they need. Logs errors, since the next call
/// retries.
pub(crate) fn purge_old(shared: &SharedState, snapshots: &SnapshotFiles, log: &LogReader) {
    let is_full = shared.status.borrow().disk_full;
    purge_and_trim(shared, snapshots, log, is_full);
}

fn purge_and_trim(shared: &SharedState, snapshots: &SnapshotFiles, log: &LogReader, is_full: bool) {
    let Some(policy) = shared.config.purge else { return };
    if let Err(error) = purge(snapshots, log, policy.snapshots_kept) {
        warn!(%error, "cannot remove old snapshots and logs");
    }
    trim_and_note(shared, snapshots, log, is_full);
}

/// Trims the history. If space is still short, purges without waiting for the next snapshot, which a
/// full disk would never take, or for `autopurge.purgeInterval`.
pub(crate) fn make_room(shared: &SharedState, snapshots: &SnapshotFiles, log: &LogReader) {
    let Some(policy) = shared.config.purge else { return };
    let is_full = shared.status.borrow().disk_full;
    trim_and_note(shared, snapshots, log, is_full);
    match is_purge_urgent(snapshots, log, policy.snapshots_kept, is_full) {
        Ok(true) => purge_old(shared, snapshots, log),
        Ok(false) => {}
        Err(error) => debug!(%error, "cannot check the free space"),
    }
}

fn trim_and_note(shared: &SharedState, snapshots: &SnapshotFiles, log: &LogReader, is_full: bool) {
    let (data, log) = (snapshots.disk(), &**log.disk());
    if let Some(reason) = trim_history(&shared.config, data, log, &*shared.clock, is_full) {
        *shared.history_shortage.lock() = Some(reason);
    }
}

/// Removes the history that is too old or too large, or whose space is needed. Returns the reason
/// if some of it was not too old.
pub(crate) fn trim_history(
    config: &ServerConfig,
    data: &dyn Disk,
    log: &dyn Disk,
    clock: &dyn Clock,
    is_full: bool,
) -> Option<String> {
    let policy = config.purge?;
    let retention = Retention {
        time: config.history_time,
        bytes_max: if config.history_time.is_zero() { 0 } else { policy.history_bytes_max },
        segment_length: config.log_preallocation,
        is_full,
    };
    let trimmed = history::trim(data, log, retention, clock.wall_ms());
    trimmed.inspect_err(|error| warn!(%error, "cannot remove old history")).ok()?
}

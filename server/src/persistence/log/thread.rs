//! The thread that makes transactions durable. It owns the write-ahead log, and turns everything
//! queued into one write, one `fdatasync` (group commit) and one event. Treats transactions as
//! bytes.

use std::ops::ControlFlow;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, mem};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tracing::{error, warn};
use znodefs_wire::Zxid;

use super::TxnLog;
use super::error::LogError;
use crate::base::distribution::Distribution;
use crate::persistence::files::epoch::EpochError;
use crate::persistence::history::retire_replaced_log;
use crate::persistence::snapshot::SnapshotError;
use crate::persistence::snapshot::files::SnapshotFiles;

/// Maximum length of a group in bytes, which bounds the latency of the first transaction in a long
/// queue.
const GROUP_LENGTH_MAX: usize = 8 << 20;

/// The maximum bytes of a group commit while the log works off a backlog, for which no reply waits.
/// A disk with slow syncs catches up only in large groups.
const BACKLOG_GROUP_LENGTH_MAX: usize = 128 << 20;

/// The largest group after which the log thread may run the core itself. After a larger one, the next
/// appends would wait for that.
const IDLE_TXNS_MAX: u64 = 4;

/// Maximum disk space for replacing an epoch file, in bytes.
const EPOCH_FILE_LENGTH: u64 = 4096;

/// Duration of a sync above which to warn (like ZooKeeper's `fsync.warningthresholdms`).
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Events of the log thread, in the order of the requests.
#[derive(Debug)]
pub enum LogEvent {
    /// Every transaction up to this one is durable.
    Durable(Zxid),
    /// The disk is full: no transaction after `durable` is in the log, and every append queued
    /// before [`LogHandle::resume`] is dropped without an event. The next append must follow
    /// `durable`.
    Full {
        /// The last durable transaction.
        durable: Zxid,
        /// The disk's error.
        error: LogError,
    },
    /// The log was truncated. The tree must be rebuilt from snapshot and log.
    Truncated {
        /// The last remaining transaction.
        last: Zxid,
    },
    /// The log cannot be truncated because it, or the snapshots, do not reach back far enough;
    /// nothing has changed.
    NotTruncated(LogError),
    /// The segment ends with the next group.
    Rolled {
        /// The last durable transaction.
        last: Zxid,
    },
    /// Reply to [`LogHandle::resume`]: the log accepts appends after `last` again, and no change of
    /// an epoch is pending.
    Resumed {
        /// The last durable transaction.
        last: Zxid,
    },
    /// The log was cleared for the history that starts with an installed snapshot.
    Reset {
        /// The snapshot's zxid.
        base: Zxid,
    },
    /// The log failed and the thread has ended; later requests are lost. The process must exit.
    Failed(LogThreadError),
    /// The thread has shut down cleanly.
    Closed,
}

/// A fatal error of the log thread.
#[derive(Debug, thiserror::Error)]
pub enum LogThreadError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Epoch(#[from] EpochError),
    /// A bug; the panic message is in the log.
    #[error("the log thread panicked (see the log above)")]
    Panicked,
}

/// Counters since startup, for monitoring.
#[derive(Debug, Default)]
pub struct LogStatistics {
    /// Number of groups written, each with one `fdatasync`.
    pub syncs: AtomicU64,
    /// Number of transactions written.
    pub txns: AtomicU64,
    /// Times for write and `fdatasync`.
    pub sync_times: Distribution,
}

/// Work that must start only after everything queued before it is durable.
pub(crate) type BarrierWork = Box<dyn FnOnce() -> Result<(), LogThreadError> + Send>;

enum LogCommand {
    Barrier(BarrierWork),
    Aside(Box<dyn FnOnce() + Send>),
    Append(Vec<(Zxid, Bytes)>),
    Roll,
    Truncate(Zxid),
    Reset { generation: u64, base: Zxid },
    Resume,
    Shutdown,
}

#[derive(Default)]
struct CommandQueue {
    commands: Mutex<Vec<LogCommand>>,
    arrived: Condvar,
    is_backlog: AtomicBool,
}

/// Called on the log thread with each event, and with whether the log is idle enough to run the
/// core itself. Must not block.
pub(crate) type OnLogEvent = Box<dyn Fn(LogEvent, bool) + Send>;

/// Sends requests to the log thread. Cheap to clone; no method blocks.
#[derive(Clone)]
pub struct LogHandle {
    queue: Arc<CommandQueue>,
    statistics: Arc<LogStatistics>,
}

impl LogHandle {
    /// Appends transactions. Replies with [`LogEvent::Durable`].
    pub fn append(&self, batch: Vec<(Zxid, Bytes)>) {
        self.send(LogCommand::Append(batch));
    }

    /// Ends the segment with the next group. Replies with [`LogEvent::Rolled`].
    pub fn roll(&self) {
        self.send(LogCommand::Roll);
    }

    /// Removes every transaction after `zxid`, and the snapshots that may contain one. Replies with
    /// [`LogEvent::Truncated`] or [`LogEvent::NotTruncated`].
    pub fn truncate(&self, zxid: Zxid) {
        self.send(LogCommand::Truncate(zxid));
    }

    /// Clears the log for the history that starts with the snapshot just installed, and removes
    /// older snapshots. Replies with [`LogEvent::Reset`].
    pub fn reset(&self, generation: u64, base: Zxid) {
        self.send(LogCommand::Reset { generation, base });
    }

    /// Runs `work` on the log thread, after everything queued before it is durable and before
    /// anything queued after it is written. An error of `work` is fatal. Dropped after
    /// [`LogEvent::Full`], like an append.
    pub fn barrier(&self, work: BarrierWork) {
        self.send(LogCommand::Barrier(work));
    }

    /// Runs `work` on the log thread. Unlike a [`barrier`](Self::barrier), it does not wait for
    /// earlier appends to be durable.
    pub(crate) fn aside(&self, work: impl FnOnce() + Send + 'static) {
        self.send(LogCommand::Aside(Box::new(work)));
    }

    /// Acknowledges [`LogEvent::Full`]: later requests take it into account. Replies with
    /// [`LogEvent::Resumed`].
    pub fn resume(&self) {
        self.send(LogCommand::Resume);
    }

    /// Sets whether the log is catching up, so that no reply waits for a single append. It then
    /// uses larger group commits and segments.
    pub(crate) fn set_backlog(&self, is_backlog: bool) {
        self.queue.is_backlog.store(is_backlog, Ordering::Relaxed);
    }

    pub fn statistics(&self) -> &Arc<LogStatistics> {
        &self.statistics
    }

    fn send(&self, command: LogCommand) {
        let mut commands = self.queue.commands.lock();
        let was_empty = commands.is_empty();
        commands.push(command);
        drop(commands);
        // If the queue was not empty, the thread is already awake or notified.
        if was_empty {
            self.queue.arrived.notify_one();
        }
    }
}

/// The running thread. Dropping it shuts the thread down cleanly and waits for it.
pub struct LogThread {
    handle: LogHandle,
    thread: Option<JoinHandle<()>>,
}

impl LogThread {
    /// Starts the thread. `on_event` is called on it and must not block.
    #[cfg(test)]
    pub fn spawn(
        log: TxnLog,
        snapshots: SnapshotFiles,
        on_event: OnLogEvent,
    ) -> io::Result<LogThread> {
        LogThread::run(LogWorker::new(log, snapshots, on_event))
    }

    pub fn run(worker: LogWorker) -> io::Result<LogThread> {
        let handle = worker.handle();
        let thread =
            thread::Builder::new().name("znoded-log".to_owned()).spawn(move || worker.run())?;
        Ok(LogThread { handle, thread: Some(thread) })
    }

    #[cfg(test)]
    pub fn handle(&self) -> LogHandle {
        self.handle.clone()
    }

    /// Writes everything queued, marks the clean shutdown, and waits for the thread.
    pub fn shutdown(mut self) {
        self.end();
    }

    fn end(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.handle.send(LogCommand::Shutdown);
            if thread.join().is_err() {
                error!("the log thread panicked");
            }
        }
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.end();
    }
}

/// The work of the log thread, separate from the thread so that the simulator can run it step by
/// step.
pub struct LogWorker {
    queue: Arc<CommandQueue>,
    log: TxnLog,
    snapshots: SnapshotFiles,
    on_event: OnLogEvent,
    statistics: Arc<LogStatistics>,
    /// Set after [`LogEvent::Full`] until the sender acknowledges it.
    halted: bool,
    pending_txns: u64,
}

impl LogWorker {
    /// Creates a worker. `on_event` must not block.
    pub fn new(log: TxnLog, snapshots: SnapshotFiles, on_event: OnLogEvent) -> LogWorker {
        LogWorker {
            queue: Arc::default(),
            log,
            snapshots,
            on_event,
            statistics: Arc::default(),
            halted: false,
            pending_txns: 0,
        }
    }

    pub fn handle(&self) -> LogHandle {
        LogHandle { queue: self.queue.clone(), statistics: self.statistics.clone() }
    }

    /// Whether requests are queued.
    pub fn has_work(&self) -> bool {
        !self.queue.commands.lock().is_empty()
    }

    fn report(&self, event: LogEvent) {
        (self.on_event)(event, false);
    }

    #[cfg(feature = "harness")]
    pub fn durable_zxid(&self) -> Zxid {
        self.log.durable_zxid()
    }

    /// Processes everything queued without waiting; returns `false` after the end of the log.
    #[cfg(feature = "harness")]
    pub fn run_queued(&mut self) -> bool {
        let mut commands = mem::take(&mut *self.queue.commands.lock());
        match self.process(&mut commands) {
            Ok(flow) => flow.is_continue(),
            Err(error) => {
                self.fail(error);
                false
            }
        }
    }

    fn run(mut self) {
        // Report a panic as well: otherwise the replica would keep running without a log.
        let worked = panic::catch_unwind(AssertUnwindSafe(|| self.work()));
        match worked.unwrap_or(Err(LogThreadError::Panicked)) {
            Ok(()) => self.close(),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&self, error: LogThreadError) {
        error!(%error, "transaction log failed");
        self.report(LogEvent::Failed(error));
    }

    /// Processes requests until the shutdown.
    fn work(&mut self) -> Result<(), LogThreadError> {
        let queue = Arc::clone(&self.queue);
        let mut commands = Vec::new();
        loop {
            let mut queued = queue.commands.lock();
            while queued.is_empty() {
                queue.arrived.wait(&mut queued);
            }
            mem::swap(&mut *queued, &mut commands);
            drop(queued);
            if self.process(&mut commands)?.is_break() {
                return Ok(());
            }
        }
    }

    /// Processes requests, up to a shutdown.
    fn process(
        &mut self,
        commands: &mut Vec<LogCommand>,
    ) -> Result<ControlFlow<()>, LogThreadError> {
        for command in commands.drain(..) {
            match command {
                LogCommand::Append(batch) => self.append(batch)?,
                LogCommand::Barrier(work) => {
                    self.flush()?;
                    // After a full disk, the transactions before the barrier are missing.
                    if !self.halted {
                        self.run_barrier(work)?;
                    }
                }
                LogCommand::Aside(_) if self.halted => {}
                LogCommand::Aside(work) => work(),
                LogCommand::Resume => {
                    self.halted = false;
                    self.report(LogEvent::Resumed { last: self.log.last_zxid() });
                }
                LogCommand::Roll => {
                    self.log.roll_after_batch();
                    self.report(LogEvent::Rolled { last: self.log.durable_zxid() });
                }
                LogCommand::Truncate(zxid) => {
                    self.flush()?;
                    // After a full disk, the transactions to keep may be missing.
                    if !self.halted || zxid <= self.log.last_zxid() {
                        self.truncate(zxid)?;
                    }
                }
                LogCommand::Reset { generation, base } => {
                    self.flush()?;
                    retire_replaced_log(&self.snapshots, &self.log.reader());
                    self.log.reset(generation, base)?;
                    self.snapshots.begin_generation(generation)?;
                    self.halted = false;
                    self.report(LogEvent::Reset { base });
                }
                LogCommand::Shutdown => {
                    self.flush()?;
                    return Ok(ControlFlow::Break(()));
                }
            }
        }

        // The group commit: one sync for all appends that are still pending.
        self.flush()?;
        Ok(ControlFlow::Continue(()))
    }

    fn run_barrier(&mut self, work: BarrierWork) -> Result<(), LogThreadError> {
        match work() {
            Err(LogThreadError::Epoch(error)) if error.is_full() => {
                let path = self.log.reader().disk().path().to_owned();
                let reason = error.to_string();
                self.halt(LogError::DiskFull { path, reason, needed: EPOCH_FILE_LENGTH });
                Ok(())
            }
            result => result,
        }
    }

    /// Reports a full disk and drops requests until the sender acknowledges it.
    fn halt(&mut self, error: LogError) {
        self.log.discard_pending();
        self.log.is_stretched = false;
        self.halted = true;
        let durable = self.log.durable_zxid();
        self.report(LogEvent::Full { durable, error });
    }

    fn append(&mut self, batch: Vec<(Zxid, Bytes)>) -> Result<(), LogThreadError> {
        for (zxid, payload) in batch {
            if self.halted {
                return Ok(());
            }
            self.log.append(zxid, &payload)?;
            self.pending_txns += 1;
            let length = self.log.pending_length();
            if length >= BACKLOG_GROUP_LENGTH_MAX
                || length >= GROUP_LENGTH_MAX && !self.queue.is_backlog.load(Ordering::Relaxed)
            {
                self.flush()?;
            }
        }
        Ok(())
    }

    #[allow(clippy::disallowed_methods, reason = "only measures the disk")]
    fn flush(&mut self) -> Result<(), LogThreadError> {
        let txns = mem::take(&mut self.pending_txns);
        if txns == 0 {
            return Ok(());
        }
        self.log.is_stretched |= self.log.pending_length() >= GROUP_LENGTH_MAX;
        self.log.is_stretched &= self.queue.is_backlog.load(Ordering::Relaxed);
        let start = Instant::now();
        match self.log.write_and_sync() {
            Ok(durable) => {
                self.count(txns, start.elapsed());
                let is_idle = txns <= IDLE_TXNS_MAX && !self.has_work();
                (self.on_event)(LogEvent::Durable(durable), is_idle);
                // After the event, so that no reply waits for it.
                self.log.evict_durable();
            }
            Err(error @ LogError::DiskFull { .. }) => {
                self.halt(error);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn count(&self, txns: u64, time: Duration) {
        if time > SLOW_SYNC {
            warn!(ms = time.as_millis() as u64, "slow write to the transaction log");
        }
        let statistics = &self.statistics;
        statistics.syncs.fetch_add(1, Ordering::Relaxed);
        statistics.txns.fetch_add(txns, Ordering::Relaxed);
        statistics.sync_times.add(time.as_micros() as u64, 1);
    }

    fn truncate(&mut self, zxid: Zxid) -> Result<(), LogThreadError> {
        match truncate(&mut self.log, &self.snapshots, zxid) {
            Ok(last) => {
                self.halted = false;
                self.report(LogEvent::Truncated { last });
            }
            Err(LogThreadError::Log(error @ LogError::NotReachingBack { .. })) => {
                self.report(LogEvent::NotTruncated(error));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Marks the clean shutdown.
    pub fn close(self) {
        if let Err(error) = self.log.close() {
            // Harmless: everything acknowledged is durable.
            warn!(%error, "cannot mark the clean shutdown in the transaction log");
        }
        (self.on_event)(LogEvent::Closed, true);
    }
}

/// Removes every transaction after `zxid` from log and snapshots, crash-safely, and returns the
/// last remaining one.
///
/// Fails with [`LogError::NotReachingBack`], without any change, if the state at `zxid` could not
/// be rebuilt. Other errors are fatal.
pub(crate) fn truncate(
    log: &mut TxnLog,
    snapshots: &SnapshotFiles,
    zxid: Zxid,
) -> Result<Zxid, LogThreadError> {
    if zxid >= log.last_zxid() {
        return Ok(log.last_zxid());
    }
    // Remove snapshots first: with the complete log, an older one still leads to the same state.
    if !snapshots.truncate_to(zxid, &log.reader())? {
        return Err(LogError::NotReachingBack { base: log.base(), asked: zxid }.into());
    }
    Ok(log.truncate_to(zxid)?)
}

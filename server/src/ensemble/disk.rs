//! Executes the protocol's disk operations in order and reports their tickets when they are
//! durable. Log, snapshots and epochs exist only once the member belongs to an ensemble.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::{debug, info};
use znodefs_core::session_id::PasswordKey;
use znodefs_core::zab::{DiskTicket, Ensemble, LogEntry, OnDisk};
use znodefs_wire::{Epoch, Zxid};

use super::membership;
use crate::ensemble::storage_backend::{StorageBackend, Workers};
use crate::ensemble::{recovery, storage_backend};
use crate::error::{FatalError, StartError};
use crate::link::message::SharedIdentity;
use crate::persistence::disk::{DiskOperation, remove_if_exists};
use crate::persistence::{
    self, CommittedFile, CommittedPosition, Disk, Disks, EnsembleId, LogEvent, LogHandle,
    ReplicaIdentity, Storage, StorageError, StorageParts,
};
use crate::replica::snapshot_task::make_room;
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, MemberEvent};

/// A temporary file that tests for free space. The next start removes it after a crash.
const SPACE_TEST_NAME: &str = "room.tmp";

/// The operation of a pending ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingWork {
    Append(Zxid),
    Truncate,
    Install,
    Epoch,
}

/// One of the two epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EpochKind {
    Accepted,
    Current,
}

/// The meaning of a log event for the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiskProgress {
    None,
    /// All tickets up to this one are durable.
    Durable(DiskTicket),
    /// After a full disk, the log accepts transactions after this one again.
    Resumed(Zxid),
}

pub(super) struct MemberDisk {
    shared: Arc<SharedState>,
    workers: Arc<dyn Workers>,
    disks: Disks,
    /// Set until the member belongs to an ensemble.
    unjoined: Option<Storage>,
    joined: Option<StorageBackend>,
    identity: Option<SharedIdentity>,
    committed: Option<Arc<Mutex<CommittedFile>>>,
    /// What the previous process knew to be committed. Zab learns it only if the tree is needed early.
    committed_before: CommittedPosition,
    pending: VecDeque<(DiskTicket, PendingWork)>,
    /// The number of syncs at the last look.
    syncs_seen: u64,
    /// Removes old files; a member joins on its core's thread, which has no runtime of its own.
    runtime: Option<Handle>,
    purge: Option<JoinHandle<()>>,
    /// Set while the disk is full; all operations are then dropped.
    blocked: bool,
    /// The reason, until the driver takes it.
    newly_full: Option<String>,
    /// A committed configuration that could not be written to the full disk.
    unsaved_configuration: Option<Ensemble>,
}

impl MemberDisk {
    /// Creates the disk from the recovered storage.
    pub(crate) fn new(
        shared: Arc<SharedState>,
        workers: Arc<dyn Workers>,
        disks: Disks,
        storage: Storage,
        key: Option<PasswordKey>,
    ) -> Result<MemberDisk, StartError> {
        let mut disk = MemberDisk {
            shared,
            workers,
            disks,
            unjoined: None,
            joined: None,
            identity: None,
            committed: None,
            committed_before: storage.committed(),
            pending: VecDeque::new(),
            syncs_seen: 0,
            runtime: Handle::try_current().ok(),
            purge: None,
            blocked: false,
            newly_full: None,
            unsaved_configuration: None,
        };
        match storage.identity() {
            None => disk.unjoined = Some(storage),
            Some(identity) => {
                let ensemble_id = identity.ensemble_id;
                disk.identity = key.map(|key| SharedIdentity { ensemble_id, password_key: key.0 });
                disk.join(storage.into_parts()?)?;
            }
        }
        Ok(disk)
    }

    /// Returns the ensemble's identity; `None` before it is known.
    pub(crate) fn identity(&self) -> Option<&SharedIdentity> {
        self.identity.as_ref()
    }

    /// Returns log, snapshots and epochs; `None` before the member belongs to an ensemble.
    pub(crate) fn backend(&mut self) -> Option<&mut StorageBackend> {
        self.joined.as_mut()
    }

    /// Returns the ensemble that this member cannot leave for `ensemble_id`, if there is one.
    pub(crate) fn other_ensemble(&mut self, ensemble_id: EnsembleId) -> Option<EnsembleId> {
        let own = self.joined.as_ref()?.ensemble_id();
        (own != ensemble_id && !self.is_blank()).then_some(own)
    }

    /// Adopts the ensemble's identity durably. The member must have no
    /// [other ensemble](Self::other_ensemble).
    pub(crate) fn adopt(&mut self, identity: SharedIdentity) -> Result<(), StartError> {
        if self.identity.as_ref() == Some(&identity) {
            return Ok(());
        }
        let ensemble_id = identity.ensemble_id;
        if let Some(own) = self.joined.as_ref().map(StorageBackend::ensemble_id)
            && own != ensemble_id
        {
            info!(from = %own, to = %ensemble_id, "leaving an ensemble that was never formed");
            self.change_ensemble(own, ensemble_id)?;
        }
        recovery::write_password_key(&self.disks, ensemble_id, &identity.key())?;
        if let Some(mut storage) = self.unjoined.take() {
            if let Err(error) = storage.join(ensemble_id) {
                self.unjoined = Some(storage);
                return Err(error.into());
            }
            info!(ensemble = %ensemble_id, "joined ensemble");
            self.join(storage.into_parts()?)?;
        }
        self.identity = Some(identity);
        Ok(())
    }

    /// Saves the committed configuration durably, or later if the disk is full. Does nothing before
    /// the member belongs to an ensemble.
    ///
    /// A restart before that finds the configuration in the log as possibly uncommitted, which only
    /// delays the start.
    pub(crate) fn save_configuration(&mut self, ensemble: &Ensemble) -> Result<(), StartError> {
        self.unsaved_configuration = None;
        if let Some(reason) = self.write_configuration(ensemble)? {
            self.unsaved_configuration = Some(ensemble.clone());
            self.block(reason);
        }
        Ok(())
    }

    /// Saves the members of the server lines. Ignores a full disk.
    pub(crate) fn save_initial_configuration(&self, ensemble: &Ensemble) -> Result<(), StartError> {
        self.write_configuration(ensemble).map(drop)
    }

    /// Writes a configuration if this is a member. Returns the reason if the disk is full; nothing
    /// has changed then.
    fn write_configuration(&self, ensemble: &Ensemble) -> Result<Option<String>, StartError> {
        let Some(backend) = &self.joined else { return Ok(None) };
        let saved = membership::save(&self.disks, backend.ensemble_id(), ensemble);
        match saved.map_err(StartError::from) {
            Ok(()) => Ok(None),
            Err(error) if error.is_full() => Ok(Some(error.to_string())),
            Err(error) => Err(error),
        }
    }

    /// Retries to save a configuration after a full disk; returns whether nothing is left to save.
    pub(crate) fn save_pending_configuration(&mut self) -> Result<bool, StartError> {
        if let Some(ensemble) = self.unsaved_configuration.take() {
            self.save_configuration(&ensemble)?;
        }
        Ok(self.unsaved_configuration.is_none())
    }

    /// Whether the member has promised at most an epoch: the leader that created the ensemble
    /// failed before this member adopted it.
    fn is_blank(&mut self) -> bool {
        let idle = self.pending.is_empty();
        self.joined.as_ref().is_some_and(|backend| {
            let epochs = backend.epochs();
            let epochs = epochs.lock();
            let adopted = epochs.current().max(epochs.distrusted()) > Epoch(0);
            let log = backend.reader();
            idle && !adopted && log.has_no_segments() && log.last_zxid() == Zxid::ZERO
        })
    }

    /// Moves atomically to another ensemble from one that was never formed. The promised epoch can
    /// be dropped, since this member has not acknowledged the old ensemble's leader and never will.
    /// A full disk changes nothing.
    fn change_ensemble(&mut self, left: EnsembleId, to: EnsembleId) -> Result<(), StartError> {
        let replica_id = u64::from(self.shared.config.server_id.0);
        let identity = ReplicaIdentity { ensemble_id: to, replica_id };
        identity.write_over(left, &*self.disks.data).map_err(StorageError::from)?;
        // Until the key is written too, the leader has to send the identity again.
        self.identity = None;
        if let Some(mut backend) = self.joined.take() {
            backend.close();
        }
        let storage = Storage::open(
            Arc::clone(&self.disks.data),
            Arc::clone(&self.disks.log),
            recovery::storage_options(&self.shared.config),
        )?;
        self.join(storage.into_parts()?)
    }

    fn join(&mut self, parts: StorageParts) -> Result<(), StartError> {
        let committed =
            CommittedFile::new(Arc::clone(&self.disks.data), parts.identity.ensemble_id);
        self.committed = Some(Arc::new(Mutex::new(committed)));
        self.end_purge();
        // Before the first write: a replica without an ensemble does not start on a full disk.
        make_room(&self.shared, &parts.snapshots, &parts.reader);
        self.purge = self.runtime.as_ref().map(|runtime| {
            storage_backend::purge_periodically(
                runtime,
                &self.shared,
                &parts.snapshots,
                &parts.reader,
            )
        });
        let shared = Arc::clone(&self.shared);
        let backend = StorageBackend::start(shared, self.workers.clone(), parts)
            .map_err(StartError::System)?;
        self.joined = Some(backend);
        Ok(())
    }

    fn end_purge(&mut self) {
        if let Some(task) = self.purge.take() {
            task.abort();
        }
    }

    /// Returns the log, if it exists and the disk is not full.
    fn log(&self) -> Option<&LogHandle> {
        self.joined.as_ref().filter(|_| !self.blocked).map(StorageBackend::log)
    }

    /// Drops all pending and later operations because the disk is full.
    pub(crate) fn block(&mut self, reason: String) {
        self.pending.clear();
        if !std::mem::replace(&mut self.blocked, true) {
            self.newly_full = Some(reason);
        }
    }

    /// Returns the reason once after the disk has become full.
    pub(crate) fn take_newly_full(&mut self) -> Option<String> {
        self.newly_full.take()
    }

    /// Whether `bytes` can be written.
    pub(crate) fn has_space(&self, bytes: u64) -> bool {
        let mut disks = vec![&*self.disks.data];
        if self.disks.log.path() != self.disks.data.path() {
            disks.push(&*self.disks.log);
        }
        disks.into_iter().all(|disk| match test_space(disk, bytes) {
            Ok(()) => true,
            Err(error) => {
                debug!(%error, "disk still full");
                false
            }
        })
    }

    /// Asks the log to resume after a full disk, which replies with an event. Returns `true` if
    /// there is no log.
    pub(crate) fn resume(&mut self) -> bool {
        if let Some(backend) = &self.joined {
            backend.log().resume();
        }
        self.joined.is_none()
    }

    /// Accepts operations again; returns the durable state. `last` is the last transaction in the
    /// log.
    pub(crate) fn unblock(&mut self, last: Zxid) -> OnDisk {
        self.blocked = false;
        self.newly_full = None;
        let (accepted_epoch, current_epoch) = match &self.joined {
            Some(backend) => {
                let epochs = backend.epochs();
                let epochs = epochs.lock();
                (epochs.accepted(), epochs.current())
            }
            None => (Epoch(0), Epoch(0)),
        };
        let delivered = self.shared.database.tree.read().last_applied();
        OnDisk { accepted_epoch, current_epoch, last_logged: last, delivered }
    }

    pub(crate) fn append(&mut self, ticket: DiskTicket, entries: &[LogEntry]) {
        let (Some(log), Some(last)) = (self.log(), entries.last()) else { return };
        let txns = entries.iter().map(|entry| (entry.zxid, entry.payload.clone())).collect();
        log.append(txns);
        self.pending.push_back((ticket, PendingWork::Append(last.zxid)));
    }

    /// Truncates the log after `zxid`.
    pub(crate) fn truncate(&mut self, ticket: DiskTicket, zxid: Zxid) {
        let Some(log) = self.log() else { return };
        log.truncate(zxid);
        self.pending.push_back((ticket, PendingWork::Truncate));
    }

    /// Returns a committed transaction of before the start that a truncation at `zxid` would remove.
    pub(crate) fn committed_after(&self, zxid: Zxid) -> Option<Zxid> {
        self.committed_before.is_missing_after(zxid).then_some(self.committed_before.zxid)
    }

    /// Clears the log after installing a snapshot at `base`.
    pub(crate) fn reset(&mut self, ticket: DiskTicket, generation: u64, base: Zxid) {
        let Some(log) = self.log() else { return };
        log.reset(generation, base);
        self.committed_before = CommittedPosition::default();
        self.pending.push_back((ticket, PendingWork::Install));
    }

    /// Writes an epoch after everything queued before.
    pub(crate) fn persist_epoch(&mut self, ticket: DiskTicket, kind: EpochKind, epoch: Epoch) {
        let Some(backend) = self.joined.as_ref().filter(|_| !self.blocked) else { return };
        let (epochs, shared) = (backend.epochs(), Arc::clone(&self.shared));
        backend.log().barrier(Box::new(move || {
            match kind {
                EpochKind::Accepted => epochs.lock().set_accepted(epoch)?,
                EpochKind::Current => {
                    epochs.lock().set_current(epoch)?;
                    shared.config.remove_initialize_file();
                }
            }
            shared.mailbox.push(CoreEvent::Member(MemberEvent::EpochDurable));
            Ok(())
        }));
        self.pending.push_back((ticket, PendingWork::Epoch));
    }

    /// Records that everything up to `zxid`, which must be durable, is committed. Errors
    /// are harmless.
    pub(crate) fn record_committed(&self, zxid: Zxid) {
        let (Some(backend), Some(file)) = (&self.joined, &self.committed) else { return };
        let generation = backend.snapshots().generation();
        let committed =
            CommittedPosition { zxid, generation, synced: self.shared.config.force_sync };
        let file = Arc::clone(file);
        // On the log thread, since the disk may block.
        backend.log().aside(move || {
            if let Err(error) = file.lock().write(committed) {
                debug!(%error, "cannot record the last committed transaction");
            }
        });
    }

    /// Returns whether operations are pending and the disks have completed a sync since the last call.
    pub(crate) fn has_synced(&mut self) -> bool {
        let syncs = self.disks.data.sync_count() + self.disks.log.sync_count();
        std::mem::replace(&mut self.syncs_seen, syncs) != syncs && !self.pending.is_empty()
    }

    /// Returns the ticket of an epoch that has become durable.
    pub(crate) fn epoch_durable(&mut self) -> Option<DiskTicket> {
        if self.blocked { None } else { self.done(PendingWork::Epoch) }
    }

    /// Processes a log event.
    pub(crate) fn on_log_event(&mut self, event: LogEvent) -> Result<DiskProgress, FatalError> {
        let done =
            |ticket: Option<DiskTicket>| ticket.map_or(DiskProgress::None, DiskProgress::Durable);
        match event {
            LogEvent::Full { error, durable } => {
                let newest = self.appended_up_to(durable);
                self.block(error.to_string());
                Ok(done(newest))
            }
            LogEvent::Resumed { last } => Ok(DiskProgress::Resumed(last)),
            // Replies to operations from before the disk was full.
            LogEvent::Durable(_) | LogEvent::Truncated { .. } | LogEvent::Reset { .. }
                if self.blocked =>
            {
                Ok(DiskProgress::None)
            }
            LogEvent::Durable(durable) => Ok(done(self.appended_up_to(durable))),
            LogEvent::Truncated { .. } => Ok(done(self.done(PendingWork::Truncate))),
            LogEvent::Reset { .. } => Ok(done(self.done(PendingWork::Install))),
            LogEvent::NotTruncated(error) => Err(FatalError::TruncateLog(error)),
            LogEvent::Failed(error) => Err(FatalError::Log(error)),
            LogEvent::Rolled { .. } | LogEvent::Closed => Ok(DiskProgress::None),
        }
    }

    /// The newest ticket that is done when the log is durable up to `durable`.
    fn appended_up_to(&mut self, durable: Zxid) -> Option<DiskTicket> {
        let mut newest = None;
        while let Some((ticket, _)) = self
            .pending
            .pop_front_if(|(_, work)| matches!(work, PendingWork::Append(zxid) if *zxid <= durable))
        {
            newest = Some(ticket);
        }
        newest
    }

    fn done(&mut self, expected: PendingWork) -> Option<DiskTicket> {
        let (ticket, work) = self.pending.pop_front()?;
        assert_eq!(work, expected, "the log replies in the order of the requests");
        Some(ticket)
    }
}

impl Drop for MemberDisk {
    fn drop(&mut self) {
        self.end_purge();
    }
}

/// Checks that `bytes` can be written by creating and removing a file of that length.
fn test_space(disk: &dyn Disk, bytes: u64) -> Result<(), persistence::DiskError> {
    let free = disk.free_space()?;
    if free < bytes {
        let reason = format!("{bytes} bytes needed, {free} free");
        let source = std::io::Error::new(std::io::ErrorKind::StorageFull, reason);
        return Err(persistence::DiskError::new(DiskOperation::FreeSpace, disk.path(), source));
    }
    remove_if_exists(disk, SPACE_TEST_NAME)?;
    let written = disk.create_new(SPACE_TEST_NAME).and_then(|mut file| {
        file.preallocate(bytes)?;
        file.write_at(0, &[1; 4096])
    });
    remove_if_exists(disk, SPACE_TEST_NAME)?;
    written
}

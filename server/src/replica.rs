//! The core of a replica: processes writes, applies committed transactions, answers clients and
//! manages sessions.
//!
//! [`Replica`] is a state machine that turns events into effects. It has no access to clocks,
//! randomness or disks, so that the driver in `ensemble` and the simulator run the same code. One
//! thread drives it.
//!
//! Life of a write: the request processor turns it into a [`Txn`] with absolute results, a quorum
//! logs it (`znodefs_core::zab`), the tree applies it, and only then watchers and the client are
//! notified.

mod audit_trail;
mod delivery;
mod forwarded_request;
mod held_clients;
pub(crate) mod local_request;
mod local_sessions;
mod notification;
mod operator_requests;
mod read_only;
mod requests;
mod revocation;
mod role_state;
mod session_addresses;
mod sessions;
mod snapshot_pace;
pub(crate) mod snapshot_task;
mod submitted;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use tracing::{error, info};
use znodefs_core::RequestProcessor;
use znodefs_core::request_processor::{RequestProcessorOptions, SavedWriteTimes, WriteTimes};
use znodefs_core::session_id::{ImportedSessions, PasswordKey, SessionIdAllocator};
use znodefs_core::session_tracker::SessionTracker;
use znodefs_core::tree::access::CheckedReaders;
use znodefs_core::txn::Txn;
use znodefs_core::zab;
use znodefs_wire::{Epoch, SessionId, Zxid};

use crate::config::ServerConfig;
use crate::error::FatalError;
use crate::shared::audit::AuditLog;
use crate::shared::connection::{Connection, ConnectionId};
use crate::shared::core_event::CoreEvent;
use crate::shared::database::Database;
use crate::shared::metrics::Metrics;
pub(crate) use sessions::renewals::Clients;

use audit_trail::AuditTrail;
#[cfg(test)]
pub(crate) use forwarded_request::ForwardedRequest;
use held_clients::HeldClients;
use local_sessions::LocalSessions;
use operator_requests::Digests;
use revocation::Revocation;
use role_state::RoleState;
use session_addresses::SessionAddresses;
use snapshot_pace::SnapshotPace;

/// Actions for the driver.
#[derive(Default)]
pub struct Effects {
    /// Transactions to propose.
    pub append: LogBatch,
    /// Connections with new data in their outboxes.
    pub wake: Vec<Arc<Connection>>,
    /// Events for the protocol between replicas.
    pub zab: Vec<zab::Event>,
    pub take_snapshot: bool,
    /// The ages of znodes, to save for the next start. Errors may be ignored.
    pub save_write_times: Option<SavedWriteTimes>,
    /// An error after which the replica must stop.
    pub fatal: Option<FatalError>,
}

/// A sequence of encoded transactions.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// The concatenated transactions.
    pub bytes: Vec<u8>,
    /// The zxid and end offset of each transaction.
    pub ends: Vec<(Zxid, usize)>,
}

impl LogBatch {
    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    /// Returns the transactions as log entries that share the buffer.
    pub fn into_entries(self) -> Vec<zab::LogEntry> {
        let bytes = Bytes::from(self.bytes);
        let mut start = 0;
        let entry = |(zxid, end): (Zxid, usize)| {
            let payload = bytes.slice(start..end);
            start = end;
            zab::LogEntry { zxid, payload }
        };
        self.ends.into_iter().map(entry).collect()
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Milliseconds of the monotonic clock.
    pub monotonic_ms: u64,
    /// The same time in microseconds.
    pub monotonic_us: u64,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

pub struct ReplicaParts {
    /// The recovered state.
    pub database: Arc<Database>,
    pub metrics: Arc<Metrics>,
    pub config: ServerConfig,
    /// The last adopted epoch.
    pub epoch: Epoch,
    pub password_key: PasswordKey,
    pub seed: u64,
    /// The ages of znodes when the replica last ran.
    pub write_times: Option<SavedWriteTimes>,
    /// Sessions that Apache ZooKeeper created.
    pub imported_sessions: Option<ImportedSessions>,
    pub audit: Option<Arc<AuditLog>>,
}

/// The state machine of a replica.
pub struct Replica {
    database: Arc<Database>,
    metrics: Arc<Metrics>,
    config: ServerConfig,
    processor: RequestProcessor,
    epoch: Epoch,
    /// Transactions proposed by this leader, kept so that it need not decode them when they are
    /// committed.
    proposed: VecDeque<Txn>,
    /// The sessions of the ensemble, on the leader. In read-only mode, those of this replica.
    sessions: SessionTracker,
    local: LocalSessions,
    session_ids: SessionIdAllocator,
    session_addresses: SessionAddresses,
    revocation: Revocation,
    withheld: notification::access::HiddenDeletions,
    password_key: PasswordKey,
    imported_sessions: Option<ImportedSessions>,
    by_session: HashMap<SessionId, Arc<Connection>>,
    by_connection: HashMap<ConnectionId, Arc<Connection>>,
    delivered: Vec<Txn>,
    /// Who may get the events of the transactions that are being applied.
    readers: CheckedReaders,
    snapshots: SnapshotPace,
    expiry: requests::expiry::Expiry,
    write_times: WriteTimes,
    save_write_times_at_ms: u64,
    role_state: RoleState,
    held: HeldClients,
    audit: Option<AuditTrail>,
    digests: Digests,
    now: Now,
}

impl Replica {
    /// Creates a replica that does not serve clients before [`start_serving`](Self::start_serving).
    pub fn new(parts: ReplicaParts, now: Now) -> Replica {
        let tick_ms = parts.config.tick.as_millis() as u64;
        let options = RequestProcessorOptions {
            extended_types_enabled: parts.config.extended_types,
            enforce_quota: parts.config.enforce_quota,
            reconfig_enabled: parts.config.reconfig_enabled,
            ephemerals_per_session_max: parts.config.limits.ephemerals_per_session,
            schemes: parts.config.authentication.schemes,
        };
        let mut processor = RequestProcessor::new(options, parts.seed);
        processor.limit_tree_size(parts.config.limits.tree_bytes);
        processor.set_last_zxid(Zxid::new(parts.epoch, 0));
        let container_check_ms = parts.config.container_check_interval.as_millis() as u64;
        let mut snapshots = SnapshotPace::new(parts.seed);
        snapshots.begin(&parts.config, parts.database.tree.read().stored_size());
        let mut write_times = match parts.write_times {
            Some(saved) => WriteTimes::restored(saved, now.monotonic_ms),
            None => WriteTimes::starting_at(now.monotonic_ms),
        };
        write_times.note(parts.database.tree.read().last_applied());
        Replica {
            processor,
            epoch: parts.epoch,
            proposed: VecDeque::new(),
            sessions: SessionTracker::new(tick_ms),
            local: LocalSessions::new(tick_ms),
            session_ids: SessionIdAllocator::new(parts.config.server_id, now.wall_ms),
            session_addresses: SessionAddresses::default(),
            revocation: Revocation::default(),
            withheld: Default::default(),
            by_session: HashMap::new(),
            by_connection: HashMap::new(),
            delivered: Vec::new(),
            readers: CheckedReaders::default(),
            snapshots,
            expiry: requests::expiry::Expiry::starting_at(now.monotonic_ms),
            write_times,
            save_write_times_at_ms: now.monotonic_ms + container_check_ms,
            role_state: RoleState::default(),
            held: HeldClients::default(),
            audit: parts.audit.map(AuditTrail::new),
            digests: Digests::default(),
            database: parts.database,
            metrics: parts.metrics,
            config: parts.config,
            password_key: parts.password_key,
            imported_sessions: parts.imported_sessions,
            now,
        }
    }

    pub fn handle(&mut self, event: CoreEvent, now: Now, effects: &mut Effects) {
        self.set_now(now);
        match event {
            CoreEvent::Connect { connection, request } => {
                self.connect(connection, &request, effects)
            }
            CoreEvent::Requests { connection, writes } if self.is_read_only() => {
                self.read_only_requests(&connection, &writes, effects);
            }
            CoreEvent::Requests { connection, writes } => {
                self.submit_requests(&connection, writes, effects);
            }
            CoreEvent::Disconnected { connection } => self.disconnected(&connection, effects),
            CoreEvent::SnapshotDone(result) => self.snapshot_done(result),
            CoreEvent::DumpSessions(sender) => {
                let from_now = |due: u64| due.saturating_sub(now.monotonic_ms);
                let buckets = self.sessions.buckets().chain(self.local.open.buckets());
                // The client may have disconnected.
                let _ = sender.send(buckets.map(|(due, ids)| (from_now(due), ids)).collect());
            }
            CoreEvent::Member(_) | CoreEvent::Stop => {}
        }
    }

    pub fn set_now(&mut self, now: Now) {
        self.now = now;
        // If more time passed than between two checks for containers, the process was suspended.
        let max = self.config.container_check_interval + self.config.tick;
        self.write_times.advance(now.monotonic_ms, max.as_millis() as u64);
    }

    /// Returns the ages of znodes to save for the next start, if any znode has a time to live.
    pub fn write_times(&self) -> Option<SavedWriteTimes> {
        let is_needed = self.database.tree.read().has_ttl_nodes();
        is_needed.then(|| self.write_times.saved())
    }

    /// Runs the periodic work. Must be called after each batch of events, and no later than
    /// [`next_due_ms`](Self::next_due_ms).
    pub fn tick(&mut self, now: Now, effects: &mut Effects) {
        self.set_now(now);
        self.digests.advance(&self.database, now.monotonic_ms);
        if self.held.next_due_ms() <= now.monotonic_ms {
            self.disconnect_overdue_clients();
        }
        self.confirm_late_moves(effects);
        self.close_barred_connections();
        self.expire_local_sessions(effects);
        if self.makes_transactions() {
            self.expire_sessions(effects);
        }
        let local = self.local_sessions().map_or(0, SessionTracker::len);
        self.metrics.set_local_sessions(local);
        if self.makes_transactions() {
            self.delete_expired_znodes(effects);
        }
        if now.monotonic_ms >= self.save_write_times_at_ms {
            let interval = self.config.container_check_interval.as_millis() as u64;
            self.save_write_times_at_ms = now.monotonic_ms + interval;
            effects.save_write_times = self.write_times();
        }
        if !self.snapshots.running && self.snapshots.is_due(self.metrics.log_space()) {
            self.snapshots.running = true;
            self.snapshots.begun_us = now.monotonic_us;
            let tree_size = self.database.tree.read().stored_size();
            self.snapshots.begin(&self.config, tree_size);
            effects.take_snapshot = true;
        }
    }

    /// Returns the monotonic time in milliseconds at which [`tick`](Self::tick) is due.
    pub fn next_due_ms(&self) -> u64 {
        let local = self.local_sessions().and_then(SessionTracker::next_due_ms);
        let local = local.unwrap_or(u64::MAX).min(self.digests.next_due_ms());
        let late_move = self.role_state.moves_due.front().map_or(u64::MAX, |(due, _)| *due);
        let local = local.min(self.held.next_due_ms()).min(late_move);
        if !self.makes_transactions() {
            return local;
        }
        let session = self.sessions.next_due_ms().unwrap_or(u64::MAX).min(local);
        if self.sessions.has_expired() {
            return self.now.monotonic_ms;
        }
        session.min(self.expiry.next_due_ms().max(self.now.monotonic_ms))
    }

    fn snapshot_done(&mut self, result: Result<Zxid, String>) {
        self.snapshots.running = false;
        match result {
            Ok(zxid) => {
                let duration = self.now.monotonic_us.saturating_sub(self.snapshots.begun_us);
                self.metrics.snapshots.add(duration, 1);
                info!(%zxid, "wrote snapshot");
            }
            Err(reason) => {
                error!(%reason, "cannot write a snapshot, keeping the log and retrying later");
                self.snapshots.retry_later();
            }
        }
    }
}

#[cfg(test)]
mod tests;

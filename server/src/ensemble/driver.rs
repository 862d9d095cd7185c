//! Processes the events of a member: passes them to the protocol and the replica, and executes
//! their effects (`effects`). [`core`](super::core) calls it.

mod effects;
mod full_disk;
mod group_commit;
mod leases;
mod reconfiguration;
mod restored;
mod waiting;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tracing::{debug, info, warn};
use znodefs_core::Zab;
use znodefs_core::request_processor::EnsembleView;
use znodefs_core::zab::{self, DiskTicket, PeerConnectionId, RoleKind};
use znodefs_wire::Zxid;
use znodefs_wire::membership::{HostPort, Member};

use super::disk::{DiskProgress, MemberDisk};
use super::leases::{Effect as LeaseEffect, Event as LeaseEvent, LeaseKeeper, Route};
use super::member_io::MemberIo;
use super::read_only::ReadOnlyMode;
use super::running_time::RunningTime;
use super::snapshot_transfer::{IncomingSnapshot, ReceivedSnapshot};
use crate::base::environment::Environment;
use crate::ensemble::CoreResult;
use crate::error::FatalError;
use crate::link::LinkEvent;
use crate::link::message::{ElectionMessage, Message, SharedIdentity};
use crate::link::quorum_port::PortEvent;
use crate::persistence::SnapshotError;
use crate::replica::{Effects, Now, Replica};
use crate::shared::SharedState;
use crate::shared::core_event::{CoreEvent, MemberEvent};
use crate::shared::status::{ReplicaRole, ReplicaStatus};
use full_disk::FullDisk;
use group_commit::GroupCommitDelay;
use waiting::WaitingReport;

/// Time limit for handing over the leadership at shutdown.
const HANDOVER_TIMEOUT_MS: u64 = 1_000;

/// The number of disk syncs that a member needs to join a new leader.
const ELECTION_SYNCS: u64 = 2;

/// The number of clients to which a turn sends itself if no requests are outstanding. Otherwise the
/// tasks of the connections send in parallel.
const DIRECT_SENDS_MAX: usize = 4;

/// A connection between a learner and the leader.
pub(super) struct QuorumConnection {
    pub peer: zab::ServerId,
    pub outgoing: bool,
}

/// A member of an ensemble.
pub struct Driver {
    pub(super) shared: Arc<SharedState>,
    pub(super) environment: Environment,
    pub(super) replica: Replica,
    pub(super) zab: Zab,
    pub(super) disk: MemberDisk,
    pub(super) io: Arc<dyn MemberIo>,
    /// The connections known to the protocol. Ordered, so that messages are sent in a deterministic
    /// order.
    pub(super) connections: BTreeMap<u64, QuorumConnection>,
    pub(super) incoming: Option<IncomingSnapshot>,
    pub(super) received: Option<ReceivedSnapshot>,
    pub(super) read_only: ReadOnlyMode,
    full_disk: FullDisk,
    group_commit: GroupCommitDelay,
    leases: LeaseKeeper,
    lease_effects: Vec<LeaseEffect>,
    /// Whether it has logged that it waits with restored data.
    has_ignored_votes: bool,
    waiting: WaitingReport,
    /// Effects requested by the replica.
    pub(super) effects: Effects,
    pub(super) now: Now,
    running: RunningTime,
    pub(super) retired: bool,
    /// Version of the committed configuration.
    pub(super) configured: Zxid,
    /// Whether this replica is in the committed configuration.
    pub(super) is_member: bool,
    /// The addresses on which this replica listens, `HOST:PORT`.
    pub(super) listening: HashSet<String>,
    /// This replica's line in the committed configuration.
    pub(super) own_line: Option<Member>,
    /// The client address that a reconfiguration has given this replica while it served.
    requested_address: Option<HostPort>,
    /// The line that a leader has last announced for itself.
    leader_line: Option<Member>,
    /// This replica's line as another one has it, without a wildcard.
    own_line_elsewhere: Option<Member>,
    /// The view of the ensemble last passed to the request processor.
    pub(super) ensemble_view: EnsembleView,
    status: ReplicaStatus,
    /// When the search for a leader began, in microseconds of the monotonic clock.
    looking_since_us: Option<u64>,
    zab_effects: Vec<zab::Effect>,
    /// The buffer in which packets are encoded; empty in between.
    encoded: Vec<u8>,
    /// The shutdown deadline; `None` until a shutdown begins.
    pub(super) stop_by_ms: Option<u64>,
}

pub(super) struct DriverParts {
    pub shared: Arc<SharedState>,
    pub environment: Environment,
    pub replica: Replica,
    pub zab: Zab,
    pub disk: MemberDisk,
    pub io: Arc<dyn MemberIo>,
    pub read_only: ReadOnlyMode,
    pub running: RunningTime,
    pub configured: Zxid,
    pub is_member: bool,
    pub listening: HashSet<String>,
}

impl Driver {
    pub(super) fn new(mut parts: DriverParts) -> Driver {
        if parts.shared.config.is_member() && parts.shared.config.hold_clients_ms > 0 {
            parts.zab.enable_keeping_clients();
        }
        let timeout_min_ms = parts.shared.config.session_timeout_min.as_millis() as u64;
        Driver {
            leases: LeaseKeeper::new(parts.zab.ping_interval_ms(), timeout_min_ms),
            lease_effects: Vec::new(),
            shared: parts.shared,
            environment: parts.environment,
            replica: parts.replica,
            zab: parts.zab,
            disk: parts.disk,
            io: parts.io,
            connections: BTreeMap::new(),
            incoming: None,
            received: None,
            read_only: parts.read_only,
            full_disk: FullDisk::new(),
            group_commit: GroupCommitDelay::default(),
            has_ignored_votes: false,
            waiting: WaitingReport::default(),
            effects: Effects::default(),
            now: Now::default(),
            running: parts.running,
            retired: false,
            configured: parts.configured,
            is_member: parts.is_member,
            listening: parts.listening,
            own_line: None,
            requested_address: None,
            leader_line: None,
            own_line_elsewhere: None,
            ensemble_view: EnsembleView::default(),
            status: ReplicaStatus::default(),
            looking_since_us: None,
            zab_effects: Vec::new(),
            encoded: Vec::new(),
            stop_by_ms: None,
        }
    }

    /// Returns the state of the protocol.
    #[cfg(feature = "harness")]
    pub fn zab(&self) -> &Zab {
        &self.zab
    }

    /// Whether the member has shut down.
    pub fn is_retired(&self) -> bool {
        self.retired
    }

    /// Starts the member, which begins an election.
    pub fn begin(&mut self) -> CoreResult {
        self.update_clock();
        let quorum = self.zab.quorum().clone();
        self.configure(&quorum)?;
        self.step(zab::Event::Start)?;
        self.execute_replica_effects()?;
        self.publish_status();
        Ok(())
    }

    /// Processes events and timeouts. A write takes several turns: one prepares and proposes it, and
    /// the one with the last acknowledgement of a quorum applies and answers it.
    pub fn turn(&mut self, events: &mut Vec<CoreEvent>) -> CoreResult {
        self.update_clock();
        for event in events.drain(..) {
            self.on_event(event)?;
        }

        // Timeouts come after the events, which may hold the answers that they wait for.
        if self.disk.has_synced() {
            // Only a sign of life, which acknowledges nothing: an operation with several syncs may
            // take longer than `syncLimit` on a disk that works.
            self.step(zab::Event::Durable(DiskTicket::default()))?;
        }
        if self.zab.deadline().is_some_and(|due| due <= self.running.now_ms()) {
            self.step(zab::Event::Tick)?;
        }
        let election_ms = ELECTION_SYNCS * self.zab.disk_silence_ms(self.running.now_ms());
        if !self.zab.is_serving() && election_ms > self.shared.config.hold_clients_ms {
            self.replica.disconnect_held_clients("the disk is too slow for quorum.holdClients");
        }

        self.replica.tick(self.now, &mut self.effects);
        self.retired |= self.stop_by_ms.is_some_and(|by| by <= self.now.monotonic_ms);
        self.check_full_disk()?;
        self.maintain_leases()?;

        // After all events, so that the writes of this turn can share a proposal.
        self.execute_replica_effects()?;

        if let Some(backend) = self.disk.backend() {
            let runs_ahead = self.zab.delivered() > self.zab.durable();
            backend.log().set_backlog(runs_ahead || !self.zab.is_serving());
            backend.reader().keep_after(self.zab.catching_up_from());
        }
        self.check_read_only_mode();
        self.publish_status();
        Ok(())
    }

    fn update_clock(&mut self) {
        let clock = &self.shared.clock;
        let monotonic_us = clock.monotonic_us();
        let monotonic_ms = monotonic_us / 1000;
        self.now = Now { monotonic_ms, monotonic_us, wall_ms: clock.wall_ms() };
        if let Some(pause_ms) = self.running.advance(monotonic_ms) {
            info!(pause_ms, "replica was paused or busy: extended all timeouts");
            self.replica.extend_sessions(pause_ms, monotonic_ms);
        }
        self.replica.set_now(self.now);
    }

    /// Returns the monotonic time in milliseconds at which to call [`turn`](Self::turn) even
    /// without events.
    pub fn next_due_ms(&self) -> u64 {
        let stop = self.stop_by_ms.unwrap_or(u64::MAX);
        let read_only = self.read_only.next_due_ms(self.delivered());
        let zab = self.running.next_turn_ms(self.zab.deadline());
        let zab = zab.min(self.leases.deadline().unwrap_or(u64::MAX));
        let disk = self.full_disk.next_due_ms();
        let proposal = if self.effects.append.ends.is_empty() {
            u64::MAX
        } else {
            self.group_commit.due_us().div_ceil(1000)
        };
        self.replica.next_due_ms().min(zab).min(proposal).min(read_only).min(disk).min(stop)
    }

    /// Closes the log after the last turn.
    pub(super) fn close(&mut self) {
        self.read_only.record_now();
        self.record_committed();
        if let Some(backend) = self.disk.backend() {
            if let Some(times) = self.replica.write_times() {
                backend.save_write_times(times);
            }
            backend.close();
        }
    }

    /// Starts read-only mode if it is due.
    fn check_read_only_mode(&mut self) {
        if self.read_only.start_if_due(self.zab.role(), self.now.monotonic_ms) {
            self.replica.disconnect_held_clients("no quorum");
            warn!("no quorum: serving reads to clients that accept read-only mode");
            self.replica.start_serving_read_only();
        }
        self.record_committed();
    }

    /// Returns the last transaction that is certainly in the tree and on disk. Unknown while the
    /// disk is full: the protocol counts a snapshot as delivered before it is installed.
    fn delivered(&self) -> Zxid {
        if self.full_disk.is_full() {
            Zxid::ZERO
        } else {
            self.zab.delivered().min(self.zab.durable())
        }
    }

    fn record_committed(&mut self) {
        if let Some(zxid) = self.read_only.record(self.delivered(), self.now.monotonic_ms) {
            self.disk.record_committed(zxid);
        }
    }

    /// Stops read-only mode before the tree changes; its clients reconnect.
    pub fn end_read_only_mode(&mut self) {
        if self.read_only.stop() {
            info!("quorum restored: leaving read-only mode");
            self.stop_serving();
        }
    }

    /// Closes the connections of all clients.
    pub fn stop_serving(&mut self) {
        self.replica.stop_serving(&mut self.effects);
        for connection in self.shared.connections.all() {
            connection.close();
        }
    }

    /// Stops serving clients until there is a leader again, and keeps them if the protocol allows it.
    pub(super) fn pause_serving(&mut self) {
        if !self.zab.keeps_clients() || self.stop_by_ms.is_some() {
            return self.stop_serving();
        }
        let last_contact_ms = self.running.arrival_ms(self.zab.last_contact_ms());
        self.replica.pause_serving(last_contact_ms, &mut self.effects);
        for connection in self.shared.connections.all() {
            if !connection.outbox().is_held() {
                connection.close();
            }
        }
    }

    fn on_event(&mut self, event: CoreEvent) -> CoreResult {
        match event {
            CoreEvent::Member(event) => self.on_member_event(event),
            CoreEvent::Stop => {
                self.stop_by_ms.get_or_insert(self.now.monotonic_ms + HANDOVER_TIMEOUT_MS);
                self.step(zab::Event::Shutdown)
            }
            // Connections and requests of clients, and the end of a snapshot.
            other => {
                if let CoreEvent::SnapshotDone(Ok(_)) = &other {
                    self.read_only.record_now();
                }
                self.replica.handle(other, self.now, &mut self.effects);
                Ok(())
            }
        }
    }

    fn on_member_event(&mut self, event: MemberEvent) -> CoreResult {
        match event {
            MemberEvent::Link(event) => self.on_link_event(event),
            MemberEvent::Port(event) => self.on_port_event(event),
            MemberEvent::LogPanicked => Err(FatalError::LogPanicked),
            MemberEvent::Log(event) => match self.disk.on_log_event(event)? {
                DiskProgress::Durable(ticket) => self.step(zab::Event::Durable(ticket)),
                DiskProgress::Resumed(last) => self.rejoin(last),
                DiskProgress::None => self.leave_if_disk_is_full(),
            },
            MemberEvent::EpochDurable => match self.disk.epoch_durable() {
                Some(ticket) => self.step(zab::Event::Durable(ticket)),
                None => Ok(()),
            },
            MemberEvent::LogRead(read, answer) => self.step(zab::Event::LogRead { read, answer }),
            MemberEvent::Lookup(lookup) => {
                self.on_lookup(&lookup);
                Ok(())
            }
            MemberEvent::SnapshotProgress(connection) => {
                self.step(zab::Event::Progress(connection))
            }
        }
    }

    fn on_link_event(&mut self, event: LinkEvent) -> CoreResult {
        match event {
            LinkEvent::Connected { peer } => {
                self.waiting.reached(peer);
                self.step(zab::Event::LinkUp(peer))
            }
            LinkEvent::NotReached { peer, reason } => {
                self.waiting.not_reached(peer, reason);
                Ok(())
            }
            LinkEvent::Lost { peer, .. } => self.step(zab::Event::LinkDown(peer)),
            LinkEvent::Message { peer, payload } => match ElectionMessage::decode(&payload) {
                Ok(message) => self.on_election_message(peer, message),
                Err(error) => {
                    warn!(%peer, %error, "invalid election notification");
                    self.io.break_link(peer, "invalid election notification");
                    Ok(())
                }
            },
        }
    }

    fn on_election_message(&mut self, peer: zab::ServerId, message: ElectionMessage) -> CoreResult {
        match message {
            ElectionMessage::Lease(message) => {
                self.on_lease_message(Route::Election(peer), message)
            }
            ElectionMessage::Heartbeat => {
                self.notify_leases(LeaseEvent::Heartbeat(peer));
                self.step(zab::Event::Heartbeat(peer))
            }
            ElectionMessage::Notification(notification) => {
                if !self.admits(peer, &notification)? {
                    return Ok(());
                }
                self.learn_leader_address(peer, &notification);
                self.learn_own_host(&notification);
                self.step(zab::Event::Notification { from: peer, notification })
            }
        }
    }

    fn on_port_event(&mut self, event: PortEvent) -> CoreResult {
        match event {
            PortEvent::Connected { connection, peer, outgoing } => {
                self.notify_leases(LeaseEvent::Connected { connection, peer, outgoing });
                self.connections.insert(connection, QuorumConnection { peer, outgoing });
                self.waiting.reached(peer);
                if !outgoing && let Some(identity) = self.disk.identity().cloned() {
                    self.send_identity(connection, identity)?;
                }
                let connection = PeerConnectionId(connection);
                self.step(zab::Event::Connected { connection, peer, outgoing })
            }
            PortEvent::ConnectFailed { peer, reason } => {
                debug!(%peer, %reason, "cannot connect to the leader");
                self.waiting.not_reached(peer, reason);
                self.step(zab::Event::ConnectFailed { peer })
            }
            PortEvent::Disconnected { connection, reason } => {
                let Some(lost) = self.forget_connection(connection) else { return Ok(()) };
                info!(peer = %lost.peer, %reason, "lost quorum connection");
                self.forget_snapshot(connection);
                self.step(zab::Event::Disconnected(PeerConnectionId(connection)))
            }
            PortEvent::Receiving { connection } => {
                self.step(zab::Event::Progress(PeerConnectionId(connection)))
            }
            PortEvent::Message { connection, payload } => {
                if !self.connections.contains_key(&connection) {
                    return Ok(());
                }
                match Message::decode(&payload.into()) {
                    Ok(message) => self.on_message(connection, message),
                    Err(error) => self.reject(connection, &format!("malformed message: {error}")),
                }
            }
        }
    }

    fn on_message(&mut self, connection: u64, message: Message) -> CoreResult {
        match message {
            Message::Packet(packet) => self.on_packet(connection, packet),
            Message::Lease(message) => self.on_lease_message(Route::Quorum(connection), message),
            Message::Identity(identity) => self.on_identity(connection, identity),
            Message::SnapshotBegin { zxid } => {
                let seed = self.environment.random_number().map_err(FatalError::Random)?;
                let Some(backend) = self.disk.backend() else {
                    return self.reject(connection, "received a snapshot before the identity");
                };
                let id = PeerConnectionId(connection);
                match IncomingSnapshot::start(id, zxid, backend.snapshots(), seed) {
                    Ok(incoming) => self.incoming = Some(incoming),
                    Err(SnapshotError::Disk(error)) if error.is_full_before_change() => {
                        self.disk.block(error.to_string());
                    }
                    Err(error) => return Err(FatalError::WriteSnapshot(error)),
                }
                self.leave_if_disk_is_full()
            }
            Message::SnapshotBlock(block) => {
                let id = PeerConnectionId(connection);
                let Some(incoming) = self.incoming.as_mut().filter(|one| one.connection == id)
                else {
                    return self.reject(connection, "unexpected snapshot block");
                };
                if let Err(error) = incoming.add_block(&block) {
                    if error.is_full() {
                        self.disk.block(error.to_string());
                        return self.leave_if_disk_is_full();
                    }
                    return self.reject(connection, &format!("invalid snapshot: {error}"));
                }
                self.step(zab::Event::Progress(id))
            }
        }
    }

    fn on_packet(&mut self, connection: u64, packet: zab::Packet) -> CoreResult {
        let id = PeerConnectionId(connection);
        match &packet {
            zab::Packet::Snap { .. } => {
                let incoming = self.incoming.take().filter(|one| one.connection == id);
                match incoming.map(IncomingSnapshot::finish) {
                    Some(Ok(received)) => self.received = Some(received),
                    Some(Err(error)) => {
                        let reason = format!("invalid snapshot: {error}");
                        return self.reject(connection, &reason);
                    }
                    None => return self.reject(connection, "missing snapshot"),
                }
            }
            // The file with the epoch contains the ID of the ensemble.
            zab::Packet::LeaderInfo { .. } if self.disk.identity().is_none() => {
                return self.reject(connection, "epoch before the identity of the ensemble");
            }
            &zab::Packet::Ping { sequence, .. } => {
                self.notify_leases(LeaseEvent::PingReceived { connection, sequence });
            }
            _ => {}
        }
        let step = self.step(zab::Event::Packet { connection: id, packet });
        self.received = None;
        step
    }

    fn on_identity(&mut self, connection: u64, identity: SharedIdentity) -> CoreResult {
        if !self.connections[&connection].outgoing {
            return self.reject(connection, "received an identity from a learner");
        }
        let leader = identity.ensemble_id;
        if let Some(own) = self.disk.other_ensemble(leader) {
            let reason =
                format!("this replica belongs to ensemble {own}, the leader to ensemble {leader}");
            return self.reject(connection, &reason);
        }
        if self.would_roll_back(&identity) {
            let reason = "the leader was restored from a backup, but this replica was not, and would \
                          lose later writes: stop the restored replicas and empty their dataDir";
            return self.reject(connection, reason);
        }
        self.adopt_identity(&identity)?;
        self.leave_if_disk_is_full()
    }

    /// Saves and applies the ensemble's identity. Returns false if the disk is full.
    pub(super) fn adopt_identity(&mut self, identity: &SharedIdentity) -> Result<bool, FatalError> {
        match self.disk.adopt(identity.clone()) {
            Ok(()) => self.set_identity(identity),
            Err(error) if error.is_full() => {
                self.disk.block(error.to_string());
                return Ok(false);
            }
            Err(error) => return Err(FatalError::JoinEnsemble(error.into())),
        }
        Ok(true)
    }

    /// Applies the ensemble's identity; rejects replicas of other ensembles from now on.
    pub(super) fn set_identity(&mut self, identity: &SharedIdentity) {
        self.io.set_ensemble_id(identity.ensemble_id);
        self.replica.set_password_key(identity.key());
        *self.shared.password_key.lock() = Some(identity.key());
    }

    pub(super) fn send_identity(
        &mut self,
        connection: u64,
        identity: SharedIdentity,
    ) -> CoreResult {
        let payload = Message::Identity(identity)
            .encode()
            .map_err(|error| FatalError::Encode("the identity", error))?;
        self.io.send(connection, &payload);
        Ok(())
    }

    /// Closes a connection after a protocol violation.
    fn reject(&mut self, connection: u64, reason: &str) -> CoreResult {
        if !self.connections.contains_key(&connection) {
            return Ok(());
        }
        self.disconnect(connection, Some(reason));
        self.step(zab::Event::Disconnected(PeerConnectionId(connection)))
    }

    /// Closes a connection. It has no `reason` if the log shows a change of role instead.
    fn disconnect(&mut self, connection: u64, reason: Option<&str>) {
        if let (Some(closed), Some(reason)) = (self.forget_connection(connection), reason) {
            let unsent_bytes = self.io.unsent_bytes(connection);
            warn!(peer = %closed.peer, %reason, unsent_bytes, "closed quorum connection");
        }
        self.forget_snapshot(connection);
        self.io.disconnect(connection);
    }

    fn forget_connection(&mut self, connection: u64) -> Option<QuorumConnection> {
        self.notify_leases(LeaseEvent::Disconnected(connection));
        self.connections.remove(&connection)
    }

    pub(super) fn forget_snapshot(&mut self, connection: u64) {
        let connection = PeerConnectionId(connection);
        self.incoming.take_if(|incoming| incoming.connection == connection);
        self.received.take_if(|received| received.connection == connection);
    }

    /// Passes an event to the protocol and executes its effects.
    pub fn step(&mut self, event: zab::Event) -> CoreResult {
        match event {
            zab::Event::Sync { token }
            | zab::Event::Packet { packet: zab::Packet::Sync { token }, .. } => {
                if self.replica.renew_for_sync(token) {
                    self.zab.vouch_for_sync(token);
                } else {
                    // It must cover the prepared transactions too.
                    self.propose()?;
                }
            }
            zab::Event::Shutdown | zab::Event::TransferLeader(_) => self.propose()?,
            _ => {}
        }

        let mut effects = std::mem::take(&mut self.zab_effects);
        self.zab.step(self.running.now_ms(), event, &mut effects);
        for effect in effects.drain(..) {
            self.io.observe(&effect);
            self.execute(effect)?;
        }
        self.zab_effects = effects;

        if !self.zab.keeps_clients() {
            self.replica.disconnect_held_clients("needs a snapshot, or has left the ensemble");
        }
        self.leave_if_disk_is_full()
    }

    fn is_proposal_due(&mut self) -> bool {
        let prepared = self.effects.append.ends.len();
        let synced = self.zab.durable().max(self.zab.committed());
        let holds = self.group_commit.holds(self.now.monotonic_us, synced, prepared);
        // Only the protocol keeps a second reconfiguration out after this turn.
        prepared > 0 && (!holds || self.replica.is_reconfiguring())
    }

    /// Proposes the prepared transactions, if there are any.
    fn propose(&mut self) -> CoreResult {
        let batch = std::mem::take(&mut self.effects.append);
        let Some((last, _)) = batch.ends.last() else { return Ok(()) };
        self.group_commit.proposed(self.now.monotonic_us, *last, batch.ends.len());
        self.step(zab::Event::Propose(batch.into_entries()))
    }

    /// Executes the replica's effects, including those that they cause.
    fn execute_replica_effects(&mut self) -> CoreResult {
        loop {
            if let Some(error) = self.effects.fatal.take() {
                return Err(error);
            }
            if self.is_proposal_due() {
                self.propose()?;
                continue;
            }
            if self.effects.zab.is_empty() {
                break;
            }
            for event in std::mem::take(&mut self.effects.zab) {
                self.step(event)?;
            }
        }

        self.io.flush();
        let metrics = &self.shared.metrics;
        let sends = self.effects.wake.len() <= DIRECT_SENDS_MAX && metrics.outstanding() == 0;
        for connection in self.effects.wake.drain(..) {
            if sends { self.shared.send_output(&connection) } else { connection.wake() }
        }

        if std::mem::take(&mut self.effects.take_snapshot)
            && let Some(backend) = self.disk.backend()
        {
            backend.take_snapshot();
        }
        if let Some(times) = self.effects.save_write_times.take()
            && let Some(backend) = self.disk.backend()
        {
            backend.save_write_times(times);
        }
        Ok(())
    }

    fn publish_status(&mut self) {
        self.update_ensemble_view();
        let reads_only = self.replica.refuses_writes();
        let role = match self.zab.role() {
            _ if !self.shared.config.is_member() => ReplicaRole::Standalone,
            RoleKind::Looking if reads_only => ReplicaRole::Leader,
            RoleKind::Looking | RoleKind::Retired => ReplicaRole::Looking,
            RoleKind::Following(_) => ReplicaRole::Follower,
            RoleKind::Observing(_) => ReplicaRole::Observer,
            RoleKind::Leading => ReplicaRole::Leader,
        };
        let leader = match self.zab.role() {
            _ if role == ReplicaRole::Standalone => None,
            RoleKind::Following(leader) | RoleKind::Observing(leader) => Some(leader),
            RoleKind::Leading => Some(self.shared.config.server_id),
            RoleKind::Looking | RoleKind::Retired => None,
        };
        let learners = self.zab.learners();
        let waiting = self.describe_waiting();
        self.report_waiting(waiting.as_deref());
        let status = ReplicaStatus {
            role,
            serving: self.zab.is_serving() || reads_only,
            read_only: self.read_only.serves(),
            disk_full: self.full_disk.is_full(),
            disk_stalled: self.zab.is_stalled(),
            leader,
            epoch: self.zab.current_epoch(),
            voters: self.zab.quorum().voters().len(),
            synced_followers: learners.synced_followers,
            synced_observers: learners.synced_observers.to_vec(),
            learners: learners.connected,
            pending_syncs: learners.pending_syncs,
            since_ms: if (role, leader) == (self.status.role, self.status.leader) {
                self.status.since_ms
            } else {
                self.now.monotonic_ms
            },
            waiting,
        };
        if status != self.status {
            if status.role != self.status.role || status.leader != self.status.leader {
                debug!(role = role.name(), "role changed");
            }
            self.status = status.clone();
            self.shared.status.send_replace(status);
        }
    }
}

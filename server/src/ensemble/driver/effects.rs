//! Executes the effects of the protocol in order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{info, warn};
use znodefs_core::tree::SnapshotCursor;
use znodefs_core::zab::{
    DiskTicket, Effect, Ensemble, LogEntry, LogRead, Notification, Packet, PeerConnectionId,
    RoleKind, ServerId,
};
use znodefs_wire::{Epoch, Zxid};

use crate::ensemble::CoreResult;
use crate::ensemble::disk::EpochKind;
use crate::ensemble::driver::Driver;
use crate::ensemble::log_read::{LogReading, LogRequest};
use crate::ensemble::snapshot_transfer::SnapshotTransfer;
use crate::error::FatalError;
use crate::link::message::{ENTRY_BYTES_MAX, ElectionMessage, Message, SharedIdentity};
use crate::persistence::{EnsembleId, SnapshotError};
use crate::shared::core_event::{CoreEvent, MemberEvent};

/// The most transactions, and about the most bytes, to read from the log and apply at a time.
const DELIVERY_BATCH: usize = 1024;
const DELIVERY_BATCH_BYTES: usize = 4 << 20;

impl Driver {
    /// Has no wildcard, so that a new effect needs an arm.
    pub(super) fn execute(&mut self, effect: Effect) -> CoreResult {
        let effects = &mut self.effects;
        match effect {
            Effect::Notify { to, notification } => self.notify(&to, notification)?,
            Effect::Connect { peer } => self.io.connect(peer),
            Effect::Disconnect(connection) => {
                self.disconnect(connection.0, self.zab.disconnect_reason(connection));
            }
            Effect::Send { to, packet } => self.send(&to, packet)?,
            Effect::SendSnapshot { connection, zxid, configuration } => {
                self.send_snapshot(connection, zxid, configuration)?;
            }
            Effect::Configure(quorum) => self.configure(&quorum)?,

            Effect::AppendTxns { ticket, entries } => self.disk.append(ticket, &entries),
            Effect::TruncateLog { ticket, zxid } => self.truncate_log(ticket, zxid)?,
            Effect::InstallSnapshot { ticket, connection, zxid } => {
                self.install_snapshot(ticket, connection, zxid)?;
            }
            Effect::PersistAcceptedEpoch { ticket, epoch } => {
                self.ensure_identity()?;
                self.disk.persist_epoch(ticket, EpochKind::Accepted, epoch);
            }
            Effect::PersistCurrentEpoch { ticket, epoch } => {
                self.disk.persist_epoch(ticket, EpochKind::Current, epoch);
            }
            Effect::ReadLog { read, connection, from, through, required } => {
                self.read_log(LogRequest {
                    read,
                    connection,
                    from,
                    through,
                    is_required: required,
                });
            }
            Effect::Deliver(entries) => {
                self.end_read_only_mode();
                self.replica.deliver_entries(&entries, &mut self.effects);
            }
            Effect::DeliverFromLog { after, through } => self.deliver_from_log(after, through)?,

            Effect::ChangeRole { role, reason } => self.change_role(role, reason),
            Effect::StartServing { leader, epoch } => self.start_serving(leader, epoch)?,
            Effect::RefuseWrites => self.replica.refuse_writes(effects),
            Effect::StopServing => {
                if self.stop_by_ms.is_none() {
                    warn!("stopped serving clients");
                }
                self.pause_serving();
                self.read_only.record_now();
            }
            Effect::Request { from, payload } => self.replica.on_forwarded(from, &payload, effects),
            Effect::SessionsTouched { touched, .. } => self.replica.sessions_touched(&touched),
            Effect::RevalidateSession { connection, from, session_id, timeout_ms } => {
                self.shared.metrics.sessions_revalidated.add(1);
                self.replica.revalidate(connection, from, session_id, timeout_ms, effects);
            }
            Effect::SessionRevalidated { session_id, valid, .. } => {
                self.replica.session_revalidated(session_id, valid, effects);
            }
            Effect::SyncDone { token } => self.replica.sync_done(token, effects),
            Effect::Retired => self.retired = true,
            Effect::Halt { reason } => {
                return Err(FatalError::Outvoted { detail: reason, is_voter: self.votes() });
            }
        }
        Ok(())
    }

    fn notify(&mut self, to: &[ServerId], mut notification: Notification) -> CoreResult {
        self.add_server_lines(&mut notification);
        let payload = ElectionMessage::Notification(notification)
            .encode()
            .map_err(|error| FatalError::Encode("a notification", error))?;
        for peer in to {
            // Notifications may be lost; the protocol resends them.
            self.io.notify(*peer, &payload);
        }
        Ok(())
    }

    fn votes(&self) -> bool {
        self.zab.quorum().is_voter(self.shared.config.server_id)
    }

    /// Refuses like Zab, so that the restart after [`Effect::Halt`] does not drop what it has saved.
    fn truncate_log(&mut self, ticket: DiskTicket, zxid: Zxid) -> CoreResult {
        // An observer has no say, for example after a voter's `repair --accept-rollback`.
        if let Some(committed) = self.disk.committed_after(zxid).filter(|_| self.votes()) {
            let detail = format!(
                "the leader sent TRUNC to {zxid}, which contradicts the local log: last committed \
                 {committed}"
            );
            return Err(FatalError::Outvoted { detail, is_voter: true });
        }
        info!(%zxid, "truncating the log: later transactions were never committed");
        self.disk.truncate(ticket, zxid);
        Ok(())
    }

    fn read_log(&mut self, request: LogRequest) {
        if request.from == Zxid::ZERO && !request.is_required {
            // An empty learner catches up faster from a snapshot.
            let event = MemberEvent::LogRead(request.read, LogRead::Unavailable);
            self.shared.mailbox.push(CoreEvent::Member(event));
        } else if let Some(backend) = self.disk.backend() {
            let (shared, reader) = (Arc::clone(&self.shared), backend.reader().clone());
            let snapshots = backend.snapshots().clone();
            let learner = self.connections.get(&request.connection.0);
            let is_for_voter = learner.is_some_and(|it| self.zab.quorum().is_voter(it.peer));
            self.io.read_log(LogReading { shared, reader, snapshots, request, is_for_voter });
        }
    }

    fn change_role(&mut self, role: RoleKind, reason: &str) {
        if self.shared.config.is_member() {
            info!(role = describe(role), %reason, "role changed");
        }
        if role == RoleKind::Looking {
            self.shared.metrics.elections.add(1);
            self.looking_since_us.get_or_insert(self.now.monotonic_us);
        } else if let Some(since) = self.looking_since_us.take() {
            let duration = self.now.monotonic_us.saturating_sub(since);
            self.shared.metrics.election_times.add(duration, 1);
        }
        if !self.replica.refuses_writes() {
            self.read_only.role_changed(role, self.now.monotonic_ms);
        }
    }

    fn start_serving(&mut self, leader: ServerId, epoch: Epoch) -> CoreResult {
        let leads = leader == self.shared.config.server_id;
        let (znodes, sessions) = {
            let tree = self.shared.database.tree.read();
            (tree.node_count(), tree.session_count())
        };
        if self.shared.config.is_member() {
            info!(%leader, %epoch, znodes, sessions, "serving clients");
        } else {
            info!(znodes, sessions, "serving clients");
        }
        self.end_read_only_mode();
        if !self.zab.continues_service() {
            let reason = "missed an epoch, or the leader does not keep clients";
            self.replica.disconnect_held_clients(reason);
        }
        self.replica.start_serving(leads, epoch);
        self.replica.set_logs_moves(self.zab.keeps_clients());
        self.begin_leases(leads, epoch)?;
        self.replica.confirm_held_clients(&mut self.effects);
        self.read_only.service_started();
        self.save_initial_configuration()?;
        if leads {
            self.replica.propose_role_acls(&mut self.effects);
            self.propose_initial_configuration();
        }
        Ok(())
    }

    fn send(&mut self, to: &[PeerConnectionId], packet: Packet) -> CoreResult {
        if matches!(packet, Packet::Diff { .. } | Packet::Trunc { .. }) {
            self.shared.metrics.learners_sent_log.add(to.len() as u64);
        }
        self.before_sending(to, &packet);
        match packet {
            Packet::Proposal { entries } if payload_bytes(&entries) > ENTRY_BYTES_MAX => {
                split(&entries).try_for_each(|entries| {
                    self.send_whole(to, Message::Packet(Packet::Proposal { entries }))
                })
            }
            Packet::Inform { entries } if payload_bytes(&entries) > ENTRY_BYTES_MAX => {
                split(&entries).try_for_each(|entries| {
                    self.send_whole(to, Message::Packet(Packet::Inform { entries }))
                })
            }
            other => self.send_whole(to, Message::Packet(other)),
        }
    }

    fn send_whole(&mut self, to: &[PeerConnectionId], message: Message) -> CoreResult {
        message
            .encode_into(&mut self.encoded)
            .map_err(|error| FatalError::Encode("a packet", error))?;
        for connection in to {
            self.io.send(connection.0, &self.encoded);
        }
        self.encoded.clear();
        self.encoded.shrink_to(ENTRY_BYTES_MAX);
        Ok(())
    }

    fn send_snapshot(
        &mut self,
        connection: PeerConnectionId,
        zxid: Zxid,
        configuration: Ensemble,
    ) -> CoreResult {
        let cursor = SnapshotCursor::new(&self.shared.database.tree.read());
        if cursor.zxid() != zxid {
            return Err(FatalError::SnapshotOutdated { zxid, found: cursor.zxid() });
        }
        let learner = self.connections.get(&connection.0).map(|learner| learner.peer.0);
        info!(%zxid, learner, "sending snapshot");
        self.shared.metrics.learners_sent_snapshot.add(1);
        let shared = Arc::clone(&self.shared);
        let transfer = SnapshotTransfer::new(shared, connection, cursor, configuration);
        self.io.send_snapshot(transfer);
        Ok(())
    }

    fn install_snapshot(
        &mut self,
        ticket: DiskTicket,
        connection: PeerConnectionId,
        zxid: Zxid,
    ) -> CoreResult {
        let received = self.received.take().filter(|one| one.connection == connection);
        let received = received.ok_or(FatalError::SnapshotNotReceived(zxid))?;
        let (info, tree) = match received.install() {
            Ok(installed) => installed,
            Err(SnapshotError::Disk(error)) if error.is_full_before_change() => {
                self.disk.block(error.to_string());
                return Ok(());
            }
            Err(error) => return Err(FatalError::InstallSnapshot(error)),
        };
        self.end_read_only_mode();
        self.read_only.tree_replaced();
        let database = &self.shared.database;
        let old = {
            let mut current = database.tree.write();
            database.replacements.fetch_add(1, Ordering::AcqRel);
            std::mem::replace(&mut *current, tree)
        };
        self.io.discard(old);
        info!(%zxid, "installed snapshot from the leader");
        self.disk.reset(ticket, info.generation, zxid);
        Ok(())
    }

    /// Creates the identity of a new ensemble if this is its first leader, before the first epoch
    /// is promised.
    fn ensure_identity(&mut self) -> CoreResult {
        if self.disk.identity().is_some() {
            return Ok(());
        }
        if self.zab.role() != RoleKind::Leading {
            return Err(FatalError::NoIdentity);
        }
        let ensemble_id = match self.disk.backend() {
            Some(backend) => backend.ensemble_id(),
            None => EnsembleId(self.environment.random_bytes().map_err(FatalError::Random)?),
        };
        let password_key = self.environment.random_bytes().map_err(FatalError::Random)?;
        let identity = SharedIdentity { ensemble_id, password_key };
        if !self.adopt_identity(&identity)? {
            return Ok(());
        }
        let incoming = self.connections.iter().filter(|(_, one)| !one.outgoing);
        let incoming: Vec<u64> = incoming.map(|(connection, _)| *connection).collect();
        for connection in incoming {
            self.send_identity(connection, identity.clone())?;
        }
        Ok(())
    }

    fn deliver_from_log(&mut self, after: Zxid, through: Zxid) -> CoreResult {
        self.end_read_only_mode();
        let Some(backend) = self.disk.backend() else { return Ok(()) };
        let mut cursor = backend.reader().read_after(after).map_err(FatalError::ReadLog)?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut last = after;
        loop {
            let next = cursor.next_record().map_err(FatalError::ReadLog)?;
            let next = next.filter(|(zxid, _)| *zxid <= through);
            if let Some((zxid, payload)) = next {
                last = zxid;
                bytes += payload.len();
                entries.push(LogEntry { zxid, payload: payload.to_vec().into() });
            }
            let is_full = entries.len() >= DELIVERY_BATCH || bytes >= DELIVERY_BATCH_BYTES;
            if is_full || (next.is_none() && !entries.is_empty()) {
                self.replica.deliver_entries(&entries, &mut self.effects);
                entries.clear();
                bytes = 0;
            }
            if next.is_none() {
                break;
            }
        }
        if last != through {
            return Err(FatalError::LogIncomplete { last, through });
        }
        Ok(())
    }
}

fn describe(role: RoleKind) -> String {
    match role {
        RoleKind::Looking => "looking for a leader".into(),
        RoleKind::Following(leader) => format!("following replica {leader}"),
        RoleKind::Observing(leader) => format!("observing replica {leader}"),
        RoleKind::Leading => "leading".into(),
        RoleKind::Retired => "retired".into(),
    }
}

fn payload_bytes(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| entry.payload.len()).sum()
}

/// Splits entries into parts of bounded length with at least one entry each.
fn split(entries: &[LogEntry]) -> impl Iterator<Item = Arc<[LogEntry]>> {
    let mut rest = entries;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (mut count, mut bytes) = (0, 0);
        while count < rest.len() && (count == 0 || bytes < ENTRY_BYTES_MAX) {
            bytes += rest[count].payload.len();
            count += 1;
        }
        let (piece, others) = rest.split_at(count);
        rest = others;
        Some(piece.into())
    })
}

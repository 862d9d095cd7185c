//! The state of a leader, with a handler for each learner. `discovery`, `synchronization` and
//! `broadcast` implement its phases, and `liveness` its timeouts.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;
use znodefs_wire::{Epoch, Zxid};

use super::event::{PeerConnectionId, ReadId};
use super::packet::{LearnerInfo, Packet, SyncToken};
use super::quorum::ServerId;
use super::state::ZabState;
use super::state::disk_queue::DiskTicket;

/// The phase of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderPhase {
    /// Waiting for FOLLOWERINFO from a quorum.
    Discovery,
    /// Sent LEADERINFO; writing the chosen epoch.
    Promising(DiskTicket),
    /// Waiting for ACKEPOCH from a quorum.
    EpochAcks,
    /// Waiting for ACK of NEWLEADER from a quorum, and for this ticket of its own.
    Synchronization(DiskTicket),
    /// Serving clients.
    Broadcast,
}

/// The role change that follows from an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Keep the role.
    Stay,
    /// Look for a leader.
    Look(&'static str),
    /// Follow a leader that was elected or appointed.
    Appointed(ServerId),
    /// Complete a clean shutdown.
    Retire,
}

/// An unanswered sync.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingSync {
    /// The learner that forwarded it, or `None` for a client of the leader.
    pub(super) learner: Option<PeerConnectionId>,
    pub(super) token: SyncToken,
    /// The ping that a quorum must answer first.
    pub(super) sequence: u64,
    /// The zxid that must be committed first.
    pub(super) zxid: Zxid,
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) phase: LeaderPhase,
    pub(super) elected_at: u64,
    pub(super) epoch: Epoch,
    /// Its `currentEpoch` before the election; see [`continuity`](super::state::continuity).
    pub(super) predecessor: Epoch,
    /// Whether this is a new ensemble, in which no voter has data.
    pub(super) genesis: bool,
    pub(super) infos: BTreeMap<ServerId, LearnerInfo>,
    pub(super) promises: BTreeSet<ServerId>,
    /// When it steps down for a voter with a more recent history, unless a quorum has promised.
    pub(super) defer_at: Option<u64>,
    pub(super) learners: BTreeMap<PeerConnectionId, LearnerHandler>,
    /// Replicas whose last notification did not support this leader while it waited for them.
    pub(super) disloyal: BTreeSet<ServerId>,
    /// When the current phase times out.
    pub(super) deadline: u64,
    pub(super) ping_at: u64,
    pub(super) ping_sequence: u64,
    /// The ping that must be answered for pending syncs.
    pub(super) confirming: Option<u64>,
    pub(super) syncs: Vec<PendingSync>,
    /// Number of log reads so far.
    pub(super) reads: u64,
    /// During a clean shutdown or a transfer, when to stop waiting for the last commits.
    pub(super) retire_at: Option<u64>,
    /// During a transfer, the voter that is to lead.
    pub(super) successor: Option<ServerId>,
    /// If this leader lost its vote, when to stop waiting for other replicas to log the
    /// reconfiguration.
    pub(super) hand_over_at: Option<u64>,
}

/// The phase of a learner as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandlerPhase {
    /// Sent FOLLOWERINFO or OBSERVERINFO; the epoch is not chosen yet.
    Introduced,
    /// Received LEADERINFO.
    Promising,
    /// Sent ACKEPOCH; waiting until a quorum has promised the epoch or, for observers, until the
    /// leader is established.
    Waiting,
    /// A part of its missing history is being read from the log.
    Reading(ReadId),
    /// A snapshot or a long part of its history is on its way. The answer to the ping with this
    /// number shows that it has arrived.
    Receiving(u64),
    /// Received its history and NEWLEADER, and receives new proposals.
    Synchronizing,
    /// Acknowledged NEWLEADER, so its acknowledgements count.
    Synced,
    /// Received UPTODATE.
    Active,
}

/// The state of a learner on one connection.
#[derive(Debug)]
pub(super) struct LearnerHandler {
    pub(super) sid: ServerId,
    /// Whether it receives only committed transactions. A learner that loses its vote continues to
    /// receive proposals until it reconnects.
    pub(super) observer: bool,
    pub(super) phase: HandlerPhase,
    /// When it was sent LEADERINFO.
    pub(super) asked_at: u64,
    /// The time from LEADERINFO to ACKEPOCH, which shows the speed of the learner's disk.
    pub(super) promise_ms: u64,
    /// Its history, from ACKEPOCH.
    pub(super) current_epoch: Epoch,
    pub(super) last_zxid: Zxid,
    /// The end of the history sent so far, or `None` if the synchronization mode is not chosen yet.
    pub(super) sent_to: Option<Zxid>,
    /// The length in bytes of the last long part of its history that came from memory.
    pub(super) part_bytes: usize,
    /// The end of the history sent before NEWLEADER.
    pub(super) synced_to: Zxid,
    /// The last zxid that it acknowledged.
    pub(super) acked: Zxid,
    pub(super) heard_at: u64,
    /// When it last sent a heartbeat on the election link.
    pub(super) busy_at: u64,
    /// When it must have acknowledged NEWLEADER.
    pub(super) deadline: u64,
    /// The last ping it answered.
    pub(super) ponged: u64,
    /// The first ping after UPTODATE.
    pub(super) first_active_ping: u64,
    /// A committed proposal that it has not acknowledged, and since when that is known.
    pub(super) unacked: Option<(Zxid, u64)>,
}

/// How to synchronize the log of a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncMode {
    /// Send the missing entries.
    Diff,
    /// Truncate its log to this zxid, then send the missing entries.
    Trunc(Zxid),
    /// Send a snapshot with this zxid, then the following entries.
    Snap(Zxid),
}

impl HandlerPhase {
    /// Returns whether acknowledgements of the learner count.
    pub(super) fn is_synced(self) -> bool {
        matches!(self, HandlerPhase::Synced | HandlerPhase::Active)
    }

    /// Returns whether the learner receives new proposals.
    pub(super) fn is_forwarding(self) -> bool {
        self.is_synced() || self == HandlerPhase::Synchronizing
    }
}

impl LearnerHandler {
    pub(super) fn new(state: &ZabState, sid: ServerId, observer: bool) -> LearnerHandler {
        LearnerHandler {
            sid,
            observer,
            phase: HandlerPhase::Introduced,
            asked_at: state.now,
            promise_ms: 0,
            current_epoch: Epoch(0),
            last_zxid: Zxid::ZERO,
            sent_to: None,
            part_bytes: usize::MAX,
            synced_to: Zxid::ZERO,
            acked: Zxid::ZERO,
            heard_at: state.now,
            busy_at: 0,
            deadline: state.now + state.settings.init_limit_ms(),
            ponged: 0,
            first_active_ping: u64::MAX,
            unacked: None,
        }
    }
}

impl Leader {
    pub(super) fn new(state: &ZabState) -> Leader {
        Leader {
            phase: LeaderPhase::Discovery,
            elected_at: state.now,
            epoch: Epoch(0),
            predecessor: state.current_epoch,
            genesis: false,
            infos: BTreeMap::new(),
            promises: BTreeSet::new(),
            defer_at: None,
            learners: BTreeMap::new(),
            disloyal: BTreeSet::new(),
            deadline: state.now + state.discovery_ms(),
            ping_at: state.now + state.settings.tick_ms / 2,
            ping_sequence: 0,
            confirming: None,
            syncs: Vec::new(),
            reads: 0,
            retire_at: None,
            successor: None,
            hand_over_at: None,
        }
    }

    pub(super) fn is_established(&self) -> bool {
        self.phase == LeaderPhase::Broadcast
    }

    /// Returns the connections of the learners for which `choose` returns true.
    pub(super) fn connections(
        &self,
        choose: impl Fn(&LearnerHandler) -> bool,
    ) -> SmallVec<PeerConnectionId, 8> {
        self.learners
            .iter()
            .filter(|(_, handler)| choose(handler))
            .map(|(connection, _)| *connection)
            .collect()
    }

    /// Returns the handler of a replica, if it is connected.
    pub(super) fn handler(&self, sid: ServerId) -> Option<&LearnerHandler> {
        self.learners.values().find(|handler| handler.sid == sid)
    }

    /// Returns whether this leader and the voters for which `holds` returns true are a quorum.
    pub(super) fn has_quorum(
        &self,
        state: &ZabState,
        holds: impl Fn(&LearnerHandler) -> bool,
    ) -> bool {
        state.quorum.has_quorum(|id| id == state.id || self.handler(id).is_some_and(&holds))
    }

    /// Handles a packet from a learner.
    pub(super) fn on_packet(
        &mut self,
        state: &mut ZabState,
        connection: PeerConnectionId,
        peer: ServerId,
        packet: Packet,
    ) -> Next {
        if let Some(handler) = self.learners.get_mut(&connection) {
            handler.heard_at = state.now;
        } else if !matches!(packet, Packet::FollowerInfo(_) | Packet::ObserverInfo(_)) {
            return Next::Stay;
        }
        match packet {
            Packet::FollowerInfo(info) => self.on_info(state, connection, peer, info, false),
            Packet::ObserverInfo(info) => self.on_info(state, connection, peer, info, true),
            Packet::AckEpoch(ack) => self.on_ack_epoch(state, connection, &ack),
            Packet::Ack(ack) => self.on_ack(state, connection, ack),
            Packet::Ping { sequence, touched, .. } => {
                self.on_pong(state, connection, sequence, touched)
            }
            Packet::Revalidate { session_id, timeout_ms } => {
                self.on_revalidate(state, connection, session_id, timeout_ms)
            }
            Packet::Request { payload } => self.on_request(state, connection, payload),
            Packet::Sync { token } => self.on_sync(state, Some(connection), token),
            _ => {
                self.drop_learner(state, connection, "learner sent a packet that only leaders send")
            }
        }
    }

    /// Closes the connection of a learner that violated the protocol, timed out or reconnected.
    pub(super) fn drop_learner(
        &mut self,
        state: &mut ZabState,
        connection: PeerConnectionId,
        reason: &'static str,
    ) -> Next {
        state.disconnect(connection, reason);
        self.on_disconnected(state, connection)
    }

    /// Continues if the ticket of the current phase is durable.
    pub(super) fn on_durable(&mut self, state: &mut ZabState) -> Next {
        self.extend_deadline(state);
        match self.phase {
            LeaderPhase::Promising(ticket) if state.disk.is_done(ticket) => {
                self.count_own_promise(state)
            }
            LeaderPhase::Synchronization(_) => self.try_establish(state),
            LeaderPhase::Broadcast => self.advance_commit(state),
            _ => Next::Stay,
        }
    }
}

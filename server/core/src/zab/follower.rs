//! The state of a follower or an observer. `discovery`, `synchronization` and `broadcast` implement
//! its phases, and `liveness` its timeouts.

use znodefs_wire::{Epoch, Zxid};

use super::effect::Effect;
use super::event::PeerConnectionId;
use super::leader::Next;
use super::packet::Packet;
use super::quorum::ServerId;
use super::state::ZabState;
use super::state::disk_queue::DiskTicket;

/// The phase of a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowerPhase {
    /// Connecting to the leader.
    Connecting,
    /// Sent FOLLOWERINFO or OBSERVERINFO.
    Discovery,
    /// Writing acceptedEpoch.
    Promising(DiskTicket),
    /// Sent ACKEPOCH; waiting for DIFF, TRUNC or SNAP.
    AwaitingSync,
    /// Receiving history until NEWLEADER.
    Synchronization,
    /// Received NEWLEADER; writing history and currentEpoch.
    AdoptingEpoch(DiskTicket),
    /// Acknowledged NEWLEADER; waiting for UPTODATE.
    Synced,
    /// Received UPTODATE.
    Broadcast,
}

/// A follower or an observer.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) leader: ServerId,
    /// Whether it sends no acknowledgements because it is not a voter.
    pub(super) observing: bool,
    /// Whether the leader counts its promise, from LEADERINFO.
    pub(super) counts: bool,
    pub(super) connection: Option<PeerConnectionId>,
    pub(super) phase: FollowerPhase,
    /// The leader's epoch, from LEADERINFO.
    pub(super) epoch: Epoch,
    /// The leader's `currentEpoch` before its election; see
    /// [`continuity`](super::state::continuity). `None` if the leader does not log session moves.
    pub(super) predecessor: Option<Epoch>,
    /// The last zxid that the leader reported as committed. Applied after UPTODATE.
    pub(super) committed: Zxid,
    /// The zxid that must be delivered before serving clients.
    pub(super) serve_from: Zxid,
    /// The last zxid acknowledged on this connection.
    pub(super) acked: Zxid,
    pub(super) heard_at: u64,
    /// When the leader last sent a heartbeat on the election link.
    pub(super) busy_at: u64,
    /// When it last sent a ping.
    pub(super) reported_at: u64,
    /// The time between two pings that the leader expects.
    pub(super) ping_interval_ms: u64,
    /// The longer of its own `quorum.peerTimeout` and the leader's; `u64::MAX` unless both have
    /// one.
    pub(super) peer_timeout_ms: u64,
    /// When the current phase times out.
    pub(super) deadline: u64,
    /// When to connect again.
    pub(super) retry_at: Option<u64>,
}

impl Follower {
    /// Creates a follower that connects to `leader`.
    pub(super) fn new(state: &mut ZabState, leader: ServerId) -> Follower {
        state.effects.push(Effect::Connect { peer: leader });
        Follower {
            leader,
            observing: !state.is_voter(),
            counts: false,
            connection: None,
            phase: FollowerPhase::Connecting,
            epoch: Epoch(0),
            predecessor: None,
            committed: Zxid::ZERO,
            serve_from: Zxid::ZERO,
            acked: Zxid::ZERO,
            heard_at: state.now,
            busy_at: 0,
            reported_at: state.now,
            ping_interval_ms: state.settings.ping_interval_ms(),
            peer_timeout_ms: u64::MAX,
            deadline: state.now + state.discovery_ms(),
            retry_at: None,
        }
    }

    /// Starts sending acknowledgements if this replica became a voter. A replica that lost its vote
    /// continues to send them until it reconnects, and the leader ignores them.
    pub(super) fn take_vote(&mut self, state: &ZabState) {
        self.observing &= !state.is_voter();
    }

    pub(super) fn is_active(&self) -> bool {
        self.phase == FollowerPhase::Broadcast
    }

    /// Returns whether LEADERINFO has arrived.
    pub(super) fn knows_epoch(&self) -> bool {
        !matches!(self.phase, FollowerPhase::Connecting | FollowerPhase::Discovery)
    }

    pub(super) fn send(&self, state: &mut ZabState, packet: Packet) {
        if let Some(connection) = self.connection {
            state.send(connection, packet);
        }
    }

    /// Handles a packet from the leader.
    pub(super) fn on_packet(&mut self, state: &mut ZabState, packet: Packet) -> Next {
        self.heard_at = state.now;
        if !matches!(packet, Packet::Ping { .. }) {
            self.report_if_due(state);
        }
        match packet {
            Packet::LeaderInfo { epoch, counts } => self.on_leader_info(state, epoch, counts),
            Packet::Diff { zxid } => self.on_diff(state, zxid),
            Packet::Trunc { zxid } => self.on_trunc(state, zxid),
            Packet::Snap { zxid, configuration } => self.on_snap(state, zxid, &configuration),
            Packet::NewLeader { epoch } => self.on_new_leader(state, epoch),
            Packet::UpToDate { committed } => self.on_up_to_date(state, committed),
            Packet::Proposal { entries } => self.on_proposal(state, entries),
            Packet::Commit { zxid } => self.on_commit(state, zxid),
            Packet::Inform { entries } => self.on_inform(state, entries),
            Packet::Ping { sequence, peer_timeout_ms, .. } => {
                self.on_ping(state, sequence, peer_timeout_ms)
            }
            Packet::LogsMoves { predecessor } => {
                self.predecessor = Some(predecessor);
                Next::Stay
            }
            Packet::Revalidated { session_id, timeout_ms, valid } => {
                let revalidated = Effect::SessionRevalidated { session_id, timeout_ms, valid };
                state.effects.push(revalidated);
                Next::Stay
            }
            Packet::Sync { token } => self.on_sync_answer(state, token),
            Packet::Handover { successor } => Next::Appointed(successor),
            Packet::FollowerInfo(_)
            | Packet::ObserverInfo(_)
            | Packet::AckEpoch(_)
            | Packet::Ack(_)
            | Packet::Revalidate { .. }
            | Packet::Request { .. } => Next::Look("leader sent a packet that only learners send"),
        }
    }

    /// Continues if the ticket of the current phase is durable.
    pub(super) fn on_durable(&mut self, state: &mut ZabState) -> Next {
        if !self.is_active() {
            // Nothing is delivered before UPTODATE, however long the history is.
            state.trim_window(state.window.last());
        }
        // The leader waits for this disk too.
        if !matches!(self.phase, FollowerPhase::Synced | FollowerPhase::Broadcast) {
            self.extend_deadline(state);
            self.report_if_due(state);
        }
        match self.phase {
            FollowerPhase::Promising(ticket) if state.disk.is_done(ticket) => {
                self.answer_leader_info(state)
            }
            FollowerPhase::AdoptingEpoch(ticket) if state.disk.is_done(ticket) => {
                self.acknowledge_new_leader(state)
            }
            FollowerPhase::Synced | FollowerPhase::Broadcast => self.acknowledge_proposals(state),
            _ => Next::Stay,
        }
    }
}

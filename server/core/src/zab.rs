//! Zab, the consensus protocol (atomic broadcast) with which replicas agree on the order of
//! transactions.
//!
//! [`Zab`] is a state machine that turns events into effects. It has no access to sockets, files,
//! clocks or global randomness: the driver (or the simulator) executes the effects and reports the
//! results. See Flavio Junqueira, Benjamin Reed, Marco Serafini: "Zab: High-performance broadcast
//! for primary-backup systems", DSN 2011. Names follow ZooKeeper's `server/quorum`.
//!
//! Messages are sent only after the data that they promise is durable:
//!
//! - ACKEPOCH: acceptedEpoch.
//! - ACK of NEWLEADER: truncation or snapshot, history, and then currentEpoch.
//! - ACK of a proposal, even by the leader itself: the proposal and all preceding ones.
//!
//! A transaction is delivered once it is committed, so it never has to be rolled back. Delivery
//! also waits for the local disk, but only briefly (`state::local_disk_wait`).

mod broadcast;
mod discovery;
mod disk_faults;
mod effect;
mod event;
mod follower;
mod leader;
mod leader_election;
mod liveness;
mod packet;
mod quorum;
mod reconfiguration;
mod sessions;
mod settings;
mod state;
mod synchronization;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeMap;

use smallvec::SmallVec;
use znodefs_wire::{Epoch, Zxid};

pub use effect::{Effect, RoleKind};
pub use event::{Event, LogRead, OnDisk, PeerConnectionId, ReadId};
pub use packet::{
    Ack, AckEpoch, DataState, LearnerInfo, LogEntry, Notification, Packet, PeerState, SyncToken,
    Vote,
};
pub use quorum::{Ensemble, GroupVote, QuorumVerifier, ServerId};
pub use settings::{Recovered, ZabIdentity, ZabSettings};
pub use state::ReadConfiguration;
pub use state::disk_queue::DiskTicket;
pub use waiting::{Voters, WaitingReason};

use follower::Follower;
use leader::{Leader, LeaderPhase, Next};
use leader_election::Election;
use state::ZabState;

/// The number of learners of a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LearnerCounts {
    /// Learners that have sent FOLLOWERINFO or OBSERVERINFO.
    pub connected: usize,
    /// Followers that have acknowledged NEWLEADER.
    pub synced_followers: usize,
    /// Observers that have acknowledged NEWLEADER.
    pub synced_observers: Voters,
    /// `sync` requests without a reply yet.
    pub pending_syncs: usize,
}

#[derive(Debug)]
enum Role {
    Looking,
    Leading(Box<Leader>),
    Following(Box<Follower>),
    /// The disk is full, so the replica does not take part in the protocol.
    Suspended,
    /// The disk does not complete its work, with the same effect.
    Stalled,
    Retired,
}

/// The protocol state machine of one replica.
pub struct Zab {
    state: ZabState,
    election: Election,
    role: Role,
    /// Connections from learners, in every role.
    learners: BTreeMap<PeerConnectionId, ServerId>,
    /// Learners that connected before this replica became the leader.
    early: Vec<EarlyLearner>,
    /// Since when the disk has had work without completing any.
    disk_silent_since: Option<u64>,
}

/// How long a follower keeps a connection from a learner, because it may be about to become the
/// leader.
const EARLY_WAIT_MS: u64 = 50;

struct EarlyLearner {
    until: u64,
    connection: PeerConnectionId,
    packet: Packet,
}

impl Zab {
    /// Creates a replica from the state found on its disk. It is inactive until [`Event::Start`].
    pub fn new(identity: ZabIdentity, settings: ZabSettings, recovered: &Recovered) -> Zab {
        Zab {
            state: ZabState::new(identity, settings, recovered),
            election: Election::new(),
            role: Role::Looking,
            learners: BTreeMap::new(),
            early: Vec::new(),
            disk_silent_since: None,
        }
    }

    /// Enables reconfiguration. `read` decodes reconfigurations in log entries. `proposed` is the
    /// last one in the recovered log, if it is newer than the committed [`ZabIdentity::ensemble`].
    #[must_use]
    pub fn with_configurations(
        mut self,
        read: ReadConfiguration,
        proposed: Option<Ensemble>,
    ) -> Zab {
        self.state.read_configuration = read;
        if let Some(proposed) = proposed {
            self.state.quorum = self.state.quorum.clone().proposed(proposed);
        }
        self
    }

    /// Handles an event at `now_ms` of a monotonic clock, and appends the resulting effects to
    /// `effects`.
    pub fn step(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        self.state.now = self.state.now.max(now_ms);
        std::mem::swap(&mut self.state.effects, effects);
        self.state.disconnect_reasons.clear();

        let served = self.state.serving;
        let next = self.on_event(event);
        self.state.vouched = None;
        self.follow_up(next);
        self.leave_if_behind();

        let since = self.disk_silent_since.unwrap_or(self.state.now);
        self.disk_silent_since = self.state.disk.is_busy().then_some(since);
        if self.state.serving && !served {
            self.election.succeed(self.state.current_epoch);
        }
        std::mem::swap(&mut self.state.effects, effects);
    }

    /// Returns the time at which [`Event::Tick`] is due.
    pub fn deadline(&self) -> Option<u64> {
        let of_role = match &self.role {
            Role::Looking => Some(self.election.deadline()),
            Role::Leading(leader) => Some(leader.deadline()),
            Role::Following(follower) => {
                let early = self.early.first().map_or(u64::MAX, |early| early.until);
                Some(follower.deadline(&self.state).min(early))
            }
            Role::Suspended | Role::Stalled | Role::Retired => None,
        };
        of_role.map(|at| at.min(self.disk_deadline()).min(self.state.local_disk_wait.deadline()))
    }

    pub fn role(&self) -> RoleKind {
        match &self.role {
            Role::Looking | Role::Suspended | Role::Stalled => RoleKind::Looking,
            Role::Leading(_) => RoleKind::Leading,
            Role::Following(follower) if !self.state.is_voter() => {
                RoleKind::Observing(follower.leader)
            }
            Role::Following(follower) => RoleKind::Following(follower.leader),
            Role::Retired => RoleKind::Retired,
        }
    }

    /// Returns whether the replica may serve clients.
    pub fn is_serving(&self) -> bool {
        self.state.serving
    }

    /// Returns the time between two pings or heartbeats of this replica in milliseconds.
    pub fn ping_interval_ms(&self) -> u64 {
        self.state.settings.ping_interval_ms()
    }

    /// Returns the zxid for the next proposal, or `None` if this replica may not propose.
    pub fn next_zxid(&self) -> Option<Zxid> {
        match &self.role {
            Role::Leading(leader) => leader.next_zxid(&self.state),
            _ => None,
        }
    }

    /// Returns acceptedEpoch, which may still be in the disk queue.
    pub fn accepted_epoch(&self) -> Epoch {
        self.state.promised
    }

    /// Returns currentEpoch, which may still be in the disk queue.
    pub fn current_epoch(&self) -> Epoch {
        self.state.current_epoch
    }

    /// Returns the last zxid of the log, which may still be in the disk queue.
    pub fn last_logged(&self) -> Zxid {
        self.state.window.last()
    }

    /// Returns the last zxid known to be committed.
    pub fn committed(&self) -> Zxid {
        self.state.committed
    }

    /// Returns the last delivered zxid.
    pub fn delivered(&self) -> Zxid {
        self.state.delivered
    }

    /// Returns the last zxid of the log that is on disk, which may be before the last delivered one.
    pub fn durable(&self) -> Zxid {
        self.state.disk.facts().zxid()
    }

    /// Returns the number of learners, which is 0 unless this replica leads.
    pub fn learners(&self) -> LearnerCounts {
        let Role::Leading(leader) = &self.role else { return LearnerCounts::default() };
        let synced = leader.learners.values().filter(|one| one.phase.is_synced());
        let (followers, observers): (Voters, Voters) =
            synced.map(|one| one.sid).partition(|id| self.state.quorum.is_voter(*id));
        LearnerCounts {
            connected: leader.learners.len(),
            synced_followers: followers.len(),
            synced_observers: observers,
            pending_syncs: leader.syncs.len(),
        }
    }

    /// Returns the leader and its up-to-date learners in ascending order, whether or not they are
    /// members. Only these can become voters. Empty unless this replica leads.
    pub fn synced(&self) -> SmallVec<ServerId, 8> {
        let Role::Leading(leader) = &self.role else { return SmallVec::new() };
        let synced = leader.learners.values().filter(|handler| handler.phase.is_synced());
        let mut ids: SmallVec<ServerId, 8> = synced.map(|handler| handler.sid).collect();
        ids.push(self.state.id);
        ids.sort_unstable();
        ids
    }

    /// Returns why the last step has disconnected a learner, unless a change of role is the reason.
    pub fn disconnect_reason(&self, connection: PeerConnectionId) -> Option<&'static str> {
        let mut reasons = self.state.disconnect_reasons.iter();
        reasons.find(|(closed, _)| *closed == connection).map(|(_, reason)| *reason)
    }

    /// Returns the zxids after which learners that are catching up need the log, in ascending order.
    pub fn catching_up_from(&self) -> Vec<Zxid> {
        let Role::Leading(leader) = &self.role else { return Vec::new() };
        let catching_up = leader.learners.values().filter(|one| !one.phase.is_forwarding());
        let mut zxids: Vec<Zxid> = catching_up.filter_map(|one| one.sent_to).collect();
        zxids.sort_unstable();
        zxids
    }

    /// Returns the current configurations of the ensemble.
    pub fn quorum(&self) -> &QuorumVerifier {
        &self.state.quorum
    }

    /// Has no wildcard, so that a new event needs an arm.
    fn on_event(&mut self, event: Event) -> Next {
        if matches!(self.role, Role::Retired) {
            return Next::Stay;
        }
        if matches!(self.role, Role::Suspended | Role::Stalled) {
            return self.on_event_while_suspended(event);
        }
        match event {
            Event::Start => Next::Look("start"),
            Event::DiskFull => self.suspend(),
            Event::DiskHasRoom(_) => Next::Stay,
            Event::Tick => self.on_tick(),
            Event::LinkUp(peer) => {
                self.election.link_up(&mut self.state, peer);
                Next::Stay
            }
            Event::LinkDown(peer) => {
                let decided = self.election.link_down(&mut self.state, peer);
                appointed(decided)
            }
            Event::Notification { from, notification } => self.on_notification(from, &notification),
            Event::Heartbeat(from) => self.on_heartbeat(from),
            Event::Durable(ticket) => self.on_durable(ticket),
            Event::LogRead { read, answer } => {
                self.as_leader(|leader, state| leader.on_log_read(state, read, answer))
            }
            Event::TransferLeader(successor) => {
                self.as_leader(|leader, state| leader.transfer(state, successor))
            }
            Event::Shutdown => match &mut self.role {
                Role::Leading(leader) => leader.shutdown(&mut self.state),
                _ => Next::Retire,
            },

            Event::Connected { connection, peer, outgoing } => {
                self.on_connected(connection, peer, outgoing)
            }
            Event::ConnectFailed { peer } => self.on_connect_failed(peer),
            Event::Disconnected(connection) => self.on_disconnected(connection),
            Event::Packet { connection, packet } => self.on_packet(connection, packet),
            Event::Progress(connection) => self.on_progress(connection),

            Event::Propose(entries) => {
                self.as_leader(|leader, state| leader.propose(state, entries))
            }
            Event::Forward(payload) => {
                self.as_follower(|follower, state| follower.forward(state, payload))
            }
            Event::Sync { token } => match &mut self.role {
                Role::Leading(leader) => leader.on_sync(&mut self.state, None, token),
                _ => self.as_follower(|follower, state| follower.sync(state, token)),
            },
            Event::SessionTouched { session_id, timeout_ms } => self.as_follower(|_, state| {
                state.touched.insert(session_id, timeout_ms);
            }),
            Event::Revalidate { session_id, timeout_ms } => self.as_follower(|follower, state| {
                if state.serving {
                    let packet = Packet::Revalidate { session_id, timeout_ms };
                    follower.send(state, packet);
                }
            }),
            Event::SessionRevalidated { connection, session_id, timeout_ms, valid } => {
                let packet = Packet::Revalidated { session_id, timeout_ms, valid };
                self.as_leader(|leader, state| {
                    if leader.learners.contains_key(&connection) {
                        state.send(connection, packet);
                    }
                    Next::Stay
                })
            }
        }
    }

    /// Handles an event that only a leader acts on.
    fn as_leader(&mut self, handle: impl FnOnce(&mut Leader, &mut ZabState) -> Next) -> Next {
        match &mut self.role {
            Role::Leading(leader) => handle(leader, &mut self.state),
            _ => Next::Stay,
        }
    }

    /// Handles an event that only a follower or observer acts on.
    fn as_follower(&mut self, handle: impl FnOnce(&mut Follower, &mut ZabState)) -> Next {
        if let Role::Following(follower) = &mut self.role {
            handle(follower, &mut self.state);
        }
        Next::Stay
    }

    fn on_tick(&mut self) -> Next {
        if self.disk_deadline() <= self.state.now {
            return self.stall();
        }
        if self.state.local_disk_wait.deadline() <= self.state.now {
            match &mut self.role {
                Role::Following(follower) => follower.deliver(&mut self.state),
                Role::Leading(leader) => {
                    self.state.deliver();
                    leader.plan_handover(&self.state);
                }
                _ => {}
            }
        }
        match &mut self.role {
            Role::Looking => appointed(self.election.tick(&mut self.state)),
            Role::Leading(leader) => leader.tick(&mut self.state),
            Role::Following(follower) => {
                let next = follower.tick(&mut self.state);
                self.disconnect_early_learners(self.state.now);
                next
            }
            Role::Suspended | Role::Stalled | Role::Retired => Next::Stay,
        }
    }

    fn on_heartbeat(&mut self, from: ServerId) -> Next {
        match &mut self.role {
            Role::Leading(leader) => leader.on_heartbeat(&self.state, from),
            Role::Following(follower) if follower.leader == from => {
                follower.busy_at = self.state.now;
            }
            _ => {}
        }
        Next::Stay
    }

    fn on_notification(&mut self, from: ServerId, notification: &Notification) -> Next {
        if matches!(self.role, Role::Looking) && notification.data_state.initialized {
            // A replica without data may belong to another ensemble.
            if self.state.learn_configuration(&notification.configuration)
                && let Some(leader) = self.election.begin(&mut self.state)
            {
                // This replica may be the only voter now.
                return Next::Appointed(leader);
            }
        }

        let decided = self.election.on_notification(&mut self.state, from, notification);
        match &mut self.role {
            Role::Looking => appointed(decided),
            Role::Leading(leader) => {
                leader.on_notification(&self.state, &self.election, from, notification)
            }
            Role::Following(follower) => {
                let is_reopened =
                    !follower.is_active() && self.election.reopen(&self.state, from, notification);
                let next = if is_reopened {
                    Next::Look("leader voted for another replica")
                } else {
                    follower.on_notification(&self.election, from, notification)
                };
                if next != Next::Stay {
                    // No wait was too short, so the next one need not be longer.
                    self.state.elections = self.state.elections.saturating_sub(1);
                }
                next
            }
            Role::Suspended | Role::Stalled | Role::Retired => Next::Stay,
        }
    }

    fn on_durable(&mut self, ticket: DiskTicket) -> Next {
        self.state.disk.complete(ticket);
        self.disk_silent_since = None;
        match &mut self.role {
            Role::Leading(leader) => {
                let next = leader.on_durable(&mut self.state);
                if next == Next::Stay { leader.try_retire(&mut self.state) } else { next }
            }
            Role::Following(follower) => follower.on_durable(&mut self.state),
            Role::Looking | Role::Suspended | Role::Stalled | Role::Retired => Next::Stay,
        }
    }

    fn on_connected(
        &mut self,
        connection: PeerConnectionId,
        peer: ServerId,
        outgoing: bool,
    ) -> Next {
        if !outgoing {
            self.learners.insert(connection, peer);
            return Next::Stay;
        }
        match &mut self.role {
            Role::Following(follower) if follower.leader == peer => {
                follower.on_connected(&mut self.state, connection)
            }
            _ => {
                self.state.effects.push(Effect::Disconnect(connection));
                Next::Stay
            }
        }
    }

    fn on_connect_failed(&mut self, peer: ServerId) -> Next {
        match &mut self.role {
            Role::Following(follower) if follower.leader == peer => {
                follower.on_connect_failed(&mut self.state)
            }
            _ => Next::Stay,
        }
    }

    fn on_progress(&mut self, connection: PeerConnectionId) -> Next {
        match &mut self.role {
            Role::Leading(leader) => leader.on_progress(&self.state, connection),
            Role::Following(follower) if follower.connection == Some(connection) => {
                follower.on_progress(&mut self.state);
            }
            _ => {}
        }
        Next::Stay
    }

    fn on_disconnected(&mut self, connection: PeerConnectionId) -> Next {
        self.learners.remove(&connection);
        self.early.retain(|early| early.connection != connection);
        match &mut self.role {
            Role::Leading(leader) => leader.on_disconnected(&mut self.state, connection),
            Role::Following(follower) if follower.connection == Some(connection) => {
                follower.connection = None;
                Next::Look("lost connection to the leader")
            }
            _ => Next::Stay,
        }
    }

    fn on_packet(&mut self, connection: PeerConnectionId, packet: Packet) -> Next {
        if let Some(peer) = self.learners.get(&connection).copied() {
            return match &mut self.role {
                Role::Leading(leader) => {
                    let next = leader.on_packet(&mut self.state, connection, peer, packet);
                    if next == Next::Stay { leader.try_retire(&mut self.state) } else { next }
                }
                _ => {
                    self.on_early_packet(connection, packet);
                    Next::Stay
                }
            };
        }
        match &mut self.role {
            Role::Following(follower) if follower.connection == Some(connection) => {
                follower.on_packet(&mut self.state, packet)
            }
            _ => Next::Stay,
        }
    }

    /// Handles a packet from a learner while this replica does not lead. It may be about to win an
    /// election or to be appointed by the leader.
    fn on_early_packet(&mut self, connection: PeerConnectionId, packet: Packet) {
        let may_lead = match &self.role {
            Role::Looking => true,
            Role::Following(follower) => follower.is_active(),
            _ => false,
        };
        let introduces = matches!(packet, Packet::FollowerInfo(_) | Packet::ObserverInfo(_));
        let known = self.early.iter().any(|early| early.connection == connection);
        if may_lead && introduces && !known {
            let until = self.state.now + EARLY_WAIT_MS;
            self.early.push(EarlyLearner { until, connection, packet });
        } else {
            self.disconnect_learner(connection);
        }
    }

    fn disconnect_learner(&mut self, connection: PeerConnectionId) {
        self.early.retain(|early| early.connection != connection);
        if self.learners.remove(&connection).is_some() {
            self.state.effects.push(Effect::Disconnect(connection));
        }
    }

    fn disconnect_early_learners(&mut self, now: u64) {
        while let Some(early) = self.early.first().filter(|early| early.until <= now) {
            let connection = early.connection;
            self.disconnect_learner(connection);
        }
    }

    /// Changes roles until no further change is due.
    fn follow_up(&mut self, mut next: Next) {
        loop {
            next = match next {
                Next::Stay => return,
                Next::Look(reason) => self.start_election(reason),
                Next::Appointed(leader) => self.take_role(leader),
                Next::Retire => self.retire(),
            };
        }
    }

    /// Starts looking for a leader.
    fn start_election(&mut self, reason: &'static str) -> Next {
        if let Role::Leading(leader) = &self.role {
            // Voters that have changed their minds at once say nothing about its port.
            let has_waited =
                leader.elected_at + self.state.settings.discovery_ms / 2 <= self.state.now;
            self.state.was_not_reached |= has_waited && leader.phase == LeaderPhase::Discovery;
        }
        self.leave_role();
        self.role = Role::Looking;
        self.state.elections += 1;
        let role = RoleKind::Looking;
        self.state.effects.push(Effect::ChangeRole { role, reason });
        appointed(self.election.begin(&mut self.state))
    }

    /// Leads or follows after an election, or after the previous leader appointed `leader`.
    fn take_role(&mut self, leader: ServerId) -> Next {
        let elected = matches!(self.role, Role::Looking);
        self.leave_role();
        if !elected {
            self.election.appoint(&self.state, leader);
        }
        self.election.settle(&mut self.state, leader);
        let reason = if elected { "elected" } else { "appointed by the previous leader" };
        if leader == self.state.id {
            return self.lead(reason);
        }
        self.disconnect_early_learners(u64::MAX);
        let follower = Follower::new(&mut self.state, leader);
        self.role = Role::Following(Box::new(follower));
        let role = self.role();
        self.state.effects.push(Effect::ChangeRole { role, reason });
        Next::Stay
    }

    fn lead(&mut self, reason: &'static str) -> Next {
        let leader = Leader::new(&self.state);
        self.role = Role::Leading(Box::new(leader));
        let role = RoleKind::Leading;
        self.state.effects.push(Effect::ChangeRole { role, reason });
        let Role::Leading(leader) = &mut self.role else { return Next::Stay };
        let mut next = leader.start_discovery(&mut self.state);
        for EarlyLearner { connection, packet, .. } in std::mem::take(&mut self.early) {
            if let (Next::Stay, Some(peer)) = (next, self.learners.get(&connection)) {
                next = leader.on_packet(&mut self.state, connection, *peer, packet);
            }
        }
        next
    }

    /// Stops serving clients and closes the connections of the current role.
    fn leave_role(&mut self) {
        self.note_last_contact();
        self.state.stop_serving();
        match std::mem::replace(&mut self.role, Role::Looking) {
            Role::Leading(_) => {
                self.early.clear();
                for connection in std::mem::take(&mut self.learners).into_keys() {
                    self.state.effects.push(Effect::Disconnect(connection));
                }
            }
            Role::Following(follower) => {
                if let Some(connection) = follower.connection {
                    self.state.effects.push(Effect::Disconnect(connection));
                }
            }
            Role::Looking | Role::Suspended | Role::Stalled | Role::Retired => {}
        }
    }

    fn retire(&mut self) -> Next {
        self.leave_role();
        self.state.continuity.interrupt();
        self.role = Role::Retired;
        let (role, reason) = (RoleKind::Retired, "shutdown");
        self.state.effects.push(Effect::ChangeRole { role, reason });
        self.state.effects.push(Effect::Retired);
        Next::Stay
    }
}

fn appointed(decided: Option<ServerId>) -> Next {
    decided.map_or(Next::Stay, Next::Appointed)
}

//! Unit tests of the protocol, with one file per phase, and their shared helpers. Each test sends
//! events to a single replica and checks the effects.

mod broadcast;
mod discovery;
mod disk_faults;
mod known_failures;
mod leader_election;
mod liveness;
mod reconfiguration;
mod sessions;
mod synchronization;
mod waiting;

use bytes::Bytes;
use znodefs_wire::{Epoch, Zxid};

use super::*;

pub(super) fn zxid(epoch: u32, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

pub(super) fn entry(epoch: u32, counter: u32) -> LogEntry {
    let payload = Bytes::from(format!("{epoch}.{counter}"));
    LogEntry { zxid: zxid(epoch, counter), payload }
}

pub(super) fn server(id: u32) -> ServerId {
    ServerId(id)
}

pub(super) const INITIALIZED: DataState = DataState { initialized: true, has_data: true };
pub(super) const EMPTY: DataState = DataState { initialized: false, has_data: false };

/// A replica with its clock.
pub(super) struct Replica {
    pub(super) zab: Zab,
    pub(super) now: u64,
}

/// Creates the recovered state of a replica.
pub(super) fn recovered(accepted: u32, current: u32, last: Zxid, delivered: Zxid) -> Recovered {
    Recovered {
        accepted_epoch: Epoch(accepted),
        current_epoch: Epoch(current),
        last_logged: last,
        delivered,
        incomplete: false,
        initialize: false,
    }
}

impl Replica {
    /// Creates replica `id` in an ensemble of `voters` (from 1) and `observers` (after them).
    pub(super) fn new(id: u32, voters: u32, observers: u32, recovered: &Recovered) -> Replica {
        let ensemble = Ensemble::new(
            Zxid::ZERO,
            (1..=voters).map(ServerId),
            (voters + 1..=voters + observers).map(ServerId),
        );
        let identity = ZabIdentity { id: ServerId(id), ensemble, seed: 7 };
        Replica { zab: Zab::new(identity, ZabSettings::default(), recovered), now: 1_000 }
    }

    /// Creates a replica that has delivered 1.1 to 1.3.
    pub(super) fn with_history(id: u32, voters: u32, observers: u32) -> Replica {
        Replica::new(id, voters, observers, &recovered(1, 1, zxid(1, 3), zxid(1, 3)))
    }

    /// Like [`Replica::with_history`], after it has begun its first election.
    pub(super) fn started(id: u32, voters: u32, observers: u32) -> Replica {
        let mut replica = Replica::with_history(id, voters, observers);
        replica.step(Event::Start);
        replica
    }

    /// Creates replica 3 of three, just elected, to which replica 1 has connected.
    pub(super) fn elected_leader() -> Replica {
        let mut leader = Replica::with_history(3, 3, 0);
        leader.elect();
        leader.learner_connects(1);
        leader
    }

    /// Creates replica 3 of three, which leads replica 1 in epoch 2.
    pub(super) fn serving_leader() -> Replica {
        let mut leader = Replica::with_history(3, 3, 0);
        leader.establish();
        leader
    }

    /// Creates one of three replicas, which follows replica 3 in epoch 2.
    pub(super) fn serving_follower(id: u32) -> Replica {
        let mut follower = Replica::with_history(id, 3, 0);
        follower.follow_to_broadcast();
        follower
    }

    /// Creates the leader of epoch 2 among three voters, whose weight is a quorum by itself.
    pub(super) fn heavy_leader() -> Replica {
        let vote_of = |id| GroupVote { group: 1, weight: if id == server(3) { 3 } else { 1 } };
        let ensemble = Ensemble::new(Zxid::ZERO, (1..=3).map(ServerId), []).grouped(vote_of);
        let identity = ZabIdentity { id: server(3), ensemble, seed: 7 };
        let recovered = recovered(1, 1, zxid(1, 3), zxid(1, 3));
        let zab = Zab::new(identity, ZabSettings::default(), &recovered);
        let mut leader = Replica { zab, now: 1_000 };
        leader.step_and_sync(Event::Start);
        leader.wait_until_serving();
        leader
    }

    pub(super) fn wait_until_serving(&mut self) {
        self.now += 1_000;
        self.step_and_sync(Event::Tick);
        assert!(self.zab.is_serving());
    }

    pub(super) fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.zab.step(self.now, event, &mut effects);
        effects
    }

    /// Advances the clock and sends a tick.
    pub(super) fn pass(&mut self, milliseconds: u64) -> Vec<Effect> {
        self.now += milliseconds;
        self.step(Event::Tick)
    }

    /// Sends an event and completes all disk effects.
    pub(super) fn step_and_sync(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = self.step(event);
        let mut synced = 0;
        while let Some(ticket) = last_ticket(&effects[synced..]) {
            synced = effects.len();
            effects.extend(self.step(Event::Durable(ticket)));
        }
        effects
    }

    pub(super) fn packet(&mut self, connection: u64, packet: Packet) -> Vec<Effect> {
        self.step(Event::Packet { connection: PeerConnectionId(connection), packet })
    }

    pub(super) fn packet_and_sync(&mut self, connection: u64, packet: Packet) -> Vec<Effect> {
        self.step_and_sync(Event::Packet { connection: PeerConnectionId(connection), packet })
    }

    pub(super) fn hear(&mut self, from: u32, notification: Notification) -> Vec<Effect> {
        self.step(Event::Notification { from: ServerId(from), notification })
    }

    pub(super) fn connect_to(&mut self, leader: u32, connection: u64) -> Vec<Effect> {
        let connection = PeerConnectionId(connection);
        self.step(Event::Connected { connection, peer: ServerId(leader), outgoing: true })
    }

    /// Connects a learner, whose connection gets its id.
    pub(super) fn learner_connects(&mut self, id: u32) {
        let connected = Event::Connected {
            connection: PeerConnectionId(id.into()),
            peer: ServerId(id),
            outgoing: false,
        };
        assert!(self.step(connected).is_empty());
    }

    /// Starts the replica and elects it with the vote of replica 1.
    pub(super) fn elect(&mut self) -> Vec<Effect> {
        self.step(Event::Start);
        let vote = Vote {
            epoch: self.zab.current_epoch(),
            zxid: self.zab.last_logged(),
            leader: self.zab.state.id,
        };
        let supports = looking(self.zab.election.round(), vote);
        let mut effects = self.hear(1, supports.clone());
        if self.zab.role() == RoleKind::Looking {
            effects.extend(self.pass(20));
        }
        assert_eq!(self.zab.role(), RoleKind::Leading);
        effects
    }

    /// Starts the replica, which follows `leader` on connection 9.
    pub(super) fn follow(&mut self, leader: u32) -> Vec<Effect> {
        self.step(Event::Start);
        let vote = Vote { epoch: Epoch(9), zxid: zxid(9, 9), leader: ServerId(leader) };
        let notification = looking(self.zab.election.round(), vote);
        self.hear(leader, notification);
        if self.zab.role() == RoleKind::Looking {
            self.pass(20);
        }
        self.connect_to(leader, 9)
    }

    /// Makes the replica the leader of epoch 2, with replica 1 synchronized.
    pub(super) fn establish(&mut self) -> Vec<Effect> {
        self.elect();
        self.join(1);
        let effects = self.packet_and_sync(1, Packet::Ack(Ack::forged(zxid(2, 0))));
        assert!(self.zab.is_serving(), "{effects:?}");
        effects
    }

    /// Connects a follower with the same history, up to NEWLEADER.
    pub(super) fn join(&mut self, id: u32) -> Vec<Effect> {
        self.learner_connects(id);
        self.packet_and_sync(id.into(), Packet::FollowerInfo(learner_info(1)));
        let last = self.zab.last_logged();
        self.packet_and_sync(id.into(), Packet::AckEpoch(AckEpoch::forged(Epoch(1), last)))
    }

    /// Makes the replica follow replica 3 in epoch 2, up to UPTODATE.
    pub(super) fn follow_to_broadcast(&mut self) {
        self.follow(3);
        self.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
        let zxid = self.zab.last_logged();
        self.packet(9, Packet::Diff { zxid });
        self.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
        self.packet(9, Packet::UpToDate { committed: zxid });
        assert!(self.zab.is_serving());
    }
}

pub(super) fn looking(round: u64, vote: Vote) -> Notification {
    Notification {
        state: PeerState::Looking,
        round,
        vote,
        data_state: INITIALIZED,
        configuration: Ensemble::default(),
        proposed: None,
    }
}

pub(super) fn learner_info(accepted: u32) -> LearnerInfo {
    LearnerInfo {
        accepted_epoch: Epoch(accepted),
        data_state: INITIALIZED,
        configuration: Zxid::ZERO,
    }
}

/// Returns the packets sent on a connection.
pub(super) fn sent(effects: &[Effect], connection: u64) -> Vec<Packet> {
    let connection = PeerConnectionId(connection);
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Send { to, packet } if to.contains(&connection) => Some(packet.clone()),
            _ => None,
        })
        .collect()
}

/// Returns the notifications with their receivers.
pub(super) fn notified(effects: &[Effect]) -> Vec<(Vec<u32>, Notification)> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Notify { to, notification } => {
                Some((to.iter().map(|id| id.0).collect(), notification.clone()))
            }
            _ => None,
        })
        .collect()
}

/// Returns the zxids of the delivered entries.
pub(super) fn delivered(effects: &[Effect]) -> Vec<Zxid> {
    effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Deliver(entries) => Some(entries.iter().map(|entry| entry.zxid)),
            _ => None,
        })
        .flatten()
        .collect()
}

/// Returns the ticket of the last disk effect.
pub(super) fn last_ticket(effects: &[Effect]) -> Option<DiskTicket> {
    effects.iter().rev().find_map(|effect| match effect {
        Effect::AppendTxns { ticket, .. }
        | Effect::TruncateLog { ticket, .. }
        | Effect::InstallSnapshot { ticket, .. }
        | Effect::PersistAcceptedEpoch { ticket, .. }
        | Effect::PersistCurrentEpoch { ticket, .. } => Some(*ticket),
        _ => None,
    })
}

/// Returns the reason why the replica started an election, if it did.
pub(super) fn looked(effects: &[Effect]) -> Option<&'static str> {
    effects.iter().find_map(|effect| match effect {
        Effect::ChangeRole { role: RoleKind::Looking, reason } => Some(*reason),
        _ => None,
    })
}

pub(super) fn proposal(entries: &[LogEntry]) -> Packet {
    Packet::Proposal { entries: entries.into() }
}

pub(super) fn commit(epoch: u32, counter: u32) -> Packet {
    Packet::Commit { zxid: zxid(epoch, counter) }
}

//! The protocol with a deliberate bug: changes the events before [`zab::Zab`] sees them, and the
//! effects before the driver executes them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::OnceLock;

use smallvec::SmallVec;
use znodefs_wire::{Epoch, ErrorCode, Zxid};

use super::{Mutation, chosen};
use crate::codec;
use crate::txn::{Txn, TxnBody, TxnOrigin};
use crate::zab::{
    self, Ack, AckEpoch, Effect, Ensemble, Event, LogEntry, Packet, PeerConnectionId,
    ReadConfiguration, Recovered, RoleKind, ServerId, ZabIdentity, ZabSettings,
};

/// [`zab::Zab`] with the bug that is chosen, if any.
pub struct Zab {
    zab: zab::Zab,
    id: ServerId,
    role: RoleKind,
    /// The learners of this replica, and those that have received UPTODATE.
    learners: BTreeMap<PeerConnectionId, ServerId>,
    active: BTreeSet<PeerConnectionId>,
    /// Learners whose acknowledgement of NEWLEADER was forged.
    unconfirmed: BTreeSet<PeerConnectionId>,
    /// The last proposal for which acknowledgements were forged.
    forged: Zxid,
    /// History that is held back until NEWLEADER.
    history: Option<Vec<Event>>,
    /// The log entries to deliver at the start.
    uncommitted: Option<(Zxid, Zxid)>,
    /// Whether the driver serves clients, and when it last stopped.
    serves: bool,
    stopped_at: u64,
    /// Whether it has installed a snapshot since then.
    was_replaced: bool,
    /// Whether it has asked for no sync since it began to serve.
    is_unconfirmed: bool,
}

impl Deref for Zab {
    type Target = zab::Zab;

    fn deref(&self) -> &zab::Zab {
        &self.zab
    }
}

impl Zab {
    /// See [`zab::Zab::new`].
    pub fn new(mut identity: ZabIdentity, settings: ZabSettings, recovered: &Recovered) -> Zab {
        let mut recovered = recovered.clone();
        let (delivered, last) = (recovered.delivered, recovered.last_logged);
        let mut uncommitted = None;
        match chosen() {
            Some(Mutation::EmptyReplicaVotes) => {
                (recovered.initialize, recovered.incomplete) = (true, false);
            }
            Some(Mutation::ReuseEpoch) => {
                for epoch in [&mut recovered.accepted_epoch, &mut recovered.current_epoch] {
                    *epoch = Epoch(epoch.0.saturating_sub(1));
                }
            }
            Some(Mutation::DeliverLogOnRestart) if delivered < last => {
                uncommitted = Some((delivered, last));
                recovered.delivered = last;
            }
            Some(Mutation::QuorumIgnoresGroups) => {
                identity.ensemble = identity.ensemble.ungrouped();
            }
            Some(Mutation::ReplayStartsTooLate) if delivered < last => {
                recovered.delivered = delivered.next().unwrap_or(delivered);
            }
            _ => {}
        }
        Zab {
            id: identity.id,
            zab: zab::Zab::new(identity, settings, &recovered),
            role: RoleKind::Looking,
            learners: BTreeMap::new(),
            active: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            forged: Zxid::ZERO,
            history: None,
            uncommitted,
            serves: false,
            stopped_at: 0,
            was_replaced: false,
            is_unconfirmed: false,
        }
    }

    /// See [`zab::Zab::with_configurations`].
    #[must_use]
    pub fn with_configurations(
        mut self,
        read: ReadConfiguration,
        proposed: Option<Ensemble>,
    ) -> Zab {
        let (read, proposed) = match chosen() {
            Some(Mutation::QuorumIgnoresGroups) => {
                // Every call has the same function.
                READ.get_or_init(|| read);
                (read_ungrouped as ReadConfiguration, proposed.map(Ensemble::ungrouped))
            }
            _ => (read, proposed),
        };
        self.zab = self.zab.with_configurations(read, proposed);
        self
    }

    /// See [`zab::Zab::delivered`].
    pub fn delivered(&self) -> Zxid {
        match chosen() {
            Some(Mutation::LoggedNotedAsCommitted) => self.zab.last_logged(),
            _ => self.zab.delivered(),
        }
    }

    /// See [`zab::Zab::durable`].
    pub fn durable(&self) -> Zxid {
        match chosen() {
            Some(Mutation::LoggedNotedAsCommitted) => self.zab.last_logged(),
            _ => self.zab.durable(),
        }
    }

    /// See [`zab::Zab::enable_keeping_clients`].
    pub fn enable_keeping_clients(&mut self) {
        self.zab.enable_keeping_clients();
    }

    /// See [`zab::Zab::vouch_for_sync`].
    pub fn vouch_for_sync(&mut self, token: zab::SyncToken) {
        self.zab.vouch_for_sync(token);
    }

    /// See [`zab::Zab::keeps_clients`].
    pub fn keeps_clients(&self) -> bool {
        self.zab.keeps_clients() || (!self.serves && self.overlooks_gap())
    }

    /// See [`zab::Zab::continues_service`].
    pub fn continues_service(&self) -> bool {
        self.zab.continues_service() || self.overlooks_gap()
    }

    fn overlooks_gap(&self) -> bool {
        match chosen() {
            Some(Mutation::KeepClientsAfterSnapshot) => self.was_replaced,
            Some(Mutation::KeepClientsWithoutLoggedMoves) => !self.was_replaced,
            _ => false,
        }
    }

    /// See [`zab::Zab::last_contact_ms`].
    pub fn last_contact_ms(&self) -> u64 {
        match chosen() {
            Some(Mutation::PatienceFromElection) => self.stopped_at,
            _ => self.zab.last_contact_ms(),
        }
    }

    /// Tracks whether the driver serves clients, and whether it has installed a snapshot.
    fn observe(&mut self, now_ms: u64, effect: &Effect) {
        match effect {
            Effect::StartServing { .. } => (self.serves, self.is_unconfirmed) = (true, true),
            Effect::StopServing => {
                (self.serves, self.stopped_at, self.was_replaced) = (false, now_ms, false);
            }
            Effect::InstallSnapshot { .. } => self.was_replaced = true,
            _ => {}
        }
    }

    /// See [`zab::Zab::step`].
    pub fn step(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        let Some(mutation) = chosen() else { return self.zab.step(now_ms, event, effects) };
        if let Some((after, through)) = self.uncommitted.take() {
            effects.push(Effect::DeliverFromLog { after, through });
        }
        let mut events = self.change_event(mutation, event, effects);
        let mut caused = Vec::new();
        while let Some(event) = events.pop_front() {
            let asks_for_sync = matches!(
                event,
                Event::Sync { .. } | Event::Packet { packet: Packet::Sync { .. }, .. }
            );
            self.zab.step(now_ms, event, &mut caused);
            for effect in caused.drain(..) {
                if asks_for_sync && mutation == Mutation::SyncWithoutQuorum {
                    events.extend(forged_pongs(&effect));
                }
                self.observe(now_ms, &effect);
                if let Some(effect) = self.change_effect(mutation, effect, &mut events) {
                    effects.push(effect);
                }
            }
            if events.is_empty() {
                events.extend(self.forged_acks(mutation));
            }
        }
    }

    /// Returns the events that the protocol sees instead of `event`.
    fn change_event(
        &mut self,
        mutation: Mutation,
        mut event: Event,
        effects: &mut Vec<Effect>,
    ) -> VecDeque<Event> {
        match &mut event {
            Event::Connected { connection, peer, outgoing: false } => {
                self.learners.insert(*connection, *peer);
            }
            Event::Disconnected(connection) => self.forget(*connection),
            Event::Revalidate { session_id, timeout_ms }
                if mutation == Mutation::ReattachWithoutAsking =>
            {
                let (session_id, timeout_ms) = (*session_id, *timeout_ms);
                effects.push(Effect::SessionRevalidated { session_id, timeout_ms, valid: true });
                return VecDeque::new();
            }
            Event::Sync { token }
                if mutation == Mutation::ResumeWithoutConfirmation
                    && std::mem::take(&mut self.is_unconfirmed) =>
            {
                effects.push(Effect::SyncDone { token: *token });
                return VecDeque::new();
            }
            Event::Packet { connection, packet } => {
                let connection = *connection;
                return self.change_packet(mutation, connection, packet.clone(), effects);
            }
            _ => {}
        }
        VecDeque::from([event])
    }

    fn change_packet(
        &mut self,
        mutation: Mutation,
        connection: PeerConnectionId,
        mut packet: Packet,
        effects: &mut Vec<Effect>,
    ) -> VecDeque<Event> {
        let mut then = Vec::new();
        match (mutation, &mut packet) {
            (Mutation::ForgetEpochCheck, Packet::AckEpoch(ack)) => ack.current_epoch = Epoch(0),
            (Mutation::AcceptLowerEpoch, Packet::LeaderInfo { epoch, counts }) => {
                *counts &= *epoch > self.zab.accepted_epoch();
            }
            (Mutation::SkipTrunc, Packet::Trunc { .. }) => {
                packet = Packet::Diff { zxid: self.zab.last_logged() };
            }
            (Mutation::SnapshotWithoutConfiguration, Packet::Snap { configuration, .. }) => {
                *configuration = Ensemble::default();
            }
            (Mutation::ApplyBeforeCommit, Packet::Proposal { entries }) => {
                let last = entries.last().map(|entry| Packet::Commit { zxid: entry.zxid });
                then.extend(last.map(|packet| Event::Packet { connection, packet }));
            }
            (Mutation::StaleUpToDate, Packet::Commit { .. }) if !self.zab.is_serving() => {
                return VecDeque::new();
            }
            (Mutation::StaleUpToDate, Packet::UpToDate { committed }) => {
                *committed = self.zab.delivered();
            }
            (
                Mutation::CurrentEpochBeforeHistory,
                Packet::Diff { .. } | Packet::Trunc { .. } | Packet::Snap { .. },
            ) => self.history = Some(Vec::new()),
            (Mutation::CurrentEpochBeforeHistory, Packet::Proposal { .. }) => {
                if let Some(history) = &mut self.history {
                    history.push(Event::Packet { connection, packet });
                    return VecDeque::new();
                }
            }
            (Mutation::CurrentEpochBeforeHistory, Packet::NewLeader { .. }) => {
                then = self.history.take().unwrap_or_default();
            }
            (Mutation::SkipNewLeaderQuorum, Packet::Ack(_))
                if self.unconfirmed.remove(&connection) =>
            {
                let packet = Packet::UpToDate { committed: self.zab.committed() };
                effects.push(Effect::Send { to: SmallVec::from([connection]), packet });
                return VecDeque::new();
            }
            _ => {}
        }
        then.insert(0, Event::Packet { connection, packet });
        then.into()
    }

    /// Returns the effect that the driver executes instead of `effect`, if any. Adds forged events
    /// that follow from it.
    fn change_effect(
        &mut self,
        mutation: Mutation,
        mut effect: Effect,
        events: &mut VecDeque<Event>,
    ) -> Option<Effect> {
        let leads = self.role == RoleKind::Leading;
        match (mutation, &mut effect) {
            (_, Effect::ChangeRole { role, .. }) => self.role = *role,
            (_, Effect::Disconnect(connection)) => self.forget(*connection),
            (Mutation::AckBeforeFsync, Effect::AppendTxns { ticket, .. }) if !leads => {
                events.push_back(Event::Durable(*ticket));
            }
            (Mutation::LeaderCommitsOwnUnsynced, Effect::AppendTxns { ticket, .. }) if leads => {
                events.push_back(Event::Durable(*ticket));
            }
            (Mutation::AckNewLeaderBeforeFsync, Effect::PersistCurrentEpoch { ticket, .. })
            | (Mutation::PromiseBeforeFsync, Effect::PersistAcceptedEpoch { ticket, .. }) => {
                events.push_back(Event::Durable(*ticket));
            }
            (Mutation::StaleSnapshot, Effect::SendSnapshot { zxid, .. }) => {
                *zxid = self.zab.last_logged();
            }
            (Mutation::ExpiryIgnoresTouches, Effect::SessionsTouched { .. }) => return None,
            (Mutation::StepDownKeepsRequests, Effect::StopServing) if leads => return None,
            (Mutation::AnswerWithoutLeader, Effect::StopServing) if !leads => return None,
            (Mutation::ResendAppliedWrites, Effect::Deliver(entries)) if !self.serves => {
                change_txns(entries, |txn| txn.origin = TxnOrigin::default());
            }
            (Mutation::KeepMovedSessions, Effect::Deliver(entries)) => {
                change_txns(entries, |txn| {
                    let has_moved = txn.body == TxnBody::Error(ErrorCode::SessionMoved.code());
                    if has_moved && txn.origin.server != self.id.byte() {
                        txn.xid = 0;
                    }
                })
            }
            (_, Effect::Send { to, packet }) => match (mutation, packet) {
                (Mutation::AcceptLowerEpoch, Packet::FollowerInfo(info)) => {
                    info.accepted_epoch = self.zab.current_epoch();
                }
                (Mutation::AcceptLowerEpoch, Packet::AckEpoch(ack)) => {
                    *ack = AckEpoch::forged(ack.current_epoch, ack.last_zxid);
                }
                (Mutation::SkipNewLeaderQuorum, Packet::NewLeader { epoch }) => {
                    let packet = Packet::Ack(Ack::forged(Zxid::new(*epoch, 0)));
                    let connection = to[0];
                    self.unconfirmed.insert(connection);
                    events.push_back(Event::Packet { connection, packet });
                }
                (_, Packet::UpToDate { .. }) => {
                    self.active.insert(to[0]);
                    if self.unconfirmed.contains(&to[0]) {
                        return None;
                    }
                }
                _ => {}
            },
            _ => {}
        }
        Some(effect)
    }

    fn forget(&mut self, connection: PeerConnectionId) {
        self.learners.remove(&connection);
        self.active.remove(&connection);
        self.unconfirmed.remove(&connection);
    }

    /// Returns acknowledgements of the leader's last proposal that followers have not sent.
    fn forged_acks(&mut self, mutation: Mutation) -> Vec<Event> {
        let (last, quorum) = (self.zab.last_logged(), self.zab.quorum());
        let (old, new) = (quorum.committed(), quorum.last_seen());
        let voters = self
            .learners
            .iter()
            .filter(|(connection, id)| self.active.contains(connection) && quorum.is_voter(**id));
        let chosen: Vec<PeerConnectionId> = match mutation {
            _ if self.zab.role() != RoleKind::Leading || last == self.forged => return Vec::new(),
            Mutation::CommitOnMinority => {
                voters.take(1).map(|(connection, _)| *connection).collect()
            }
            Mutation::CommitReconfigWithOldQuorumOnly => {
                voters.filter(|(_, id)| !old.is_voter(**id)).map(|(one, _)| *one).collect()
            }
            Mutation::CommitReconfigWithNewQuorumOnly => {
                voters.filter(|(_, id)| !new.is_voter(**id)).map(|(one, _)| *one).collect()
            }
            _ => return Vec::new(),
        };
        self.forged = last;
        let packet = Packet::Ack(Ack::forged(last));
        let forged = |connection| Event::Packet { connection, packet: packet.clone() };
        chosen.into_iter().map(forged).collect()
    }
}

fn change_txns(entries: &mut [LogEntry], change: impl Fn(&mut Txn)) {
    for entry in entries {
        let mut txn = codec::decode(&entry.payload).expect("entries are transactions");
        change(&mut txn);
        let mut payload = Vec::new();
        codec::encode_into(&txn, &mut payload).expect("it was encoded before");
        entry.payload = payload.into();
    }
}

/// Reads the configurations in the log.
static READ: OnceLock<ReadConfiguration> = OnceLock::new();

fn read_ungrouped(entry: &LogEntry) -> Option<Ensemble> {
    READ.get().and_then(|read| read(entry)).map(Ensemble::ungrouped)
}

/// Returns an answer from each learner that the leader pings.
fn forged_pongs(effect: &Effect) -> Vec<Event> {
    let Effect::Send { to, packet: Packet::Ping { sequence, .. } } = effect else {
        return Vec::new();
    };
    let pong = |connection: &PeerConnectionId| Event::Packet {
        connection: *connection,
        packet: Packet::Ping { sequence: *sequence, peer_timeout_ms: None, touched: Vec::new() },
    };
    to.iter().map(pong).collect()
}

/// Returns a message that only a replica with the data on its disk can create, from its encoding.
fn forge<T: serde::de::DeserializeOwned>(fields: &impl serde::Serialize) -> T {
    let mut bytes = Vec::new();
    let forged = codec::encode_into(fields, &mut bytes).and_then(|()| codec::decode(&bytes));
    forged.expect("the fields are those of the message")
}

impl Ack {
    /// Creates an acknowledgement without writing anything to disk.
    pub fn forged(zxid: Zxid) -> Ack {
        forge(&zxid)
    }
}

impl AckEpoch {
    /// Creates a promise without writing it to disk.
    pub fn forged(current_epoch: Epoch, last_zxid: Zxid) -> AckEpoch {
        forge(&(current_epoch, last_zxid, true))
    }
}

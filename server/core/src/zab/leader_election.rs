//! Fast leader election: replicas exchange votes until a quorum agrees on the replica with the most
//! recent history. Its result is only a hint. Discovery guarantees safety.
//!
//! This is "the leader oracle" of the Zab paper (DSN 2011), section 4, and ZooKeeper's
//! `FastLeaderElection`, with three differences: the wait for a better vote ends as soon as all
//! reachable voters have voted, votes are sent again earlier and with jitter, and the vote of an
//! empty replica does not count.
//!
//! The best candidate may be unable to lead: `candidacy` decides when a replica abstains. It then
//! begins a round with a blank vote, which no replica adopts, and supports any candidate with a
//! history as recent as its own.

mod candidacy;

use std::collections::BTreeMap;

use smallvec::SmallVec;
use znodefs_wire::{Epoch, Zxid};

use super::effect::Effect;
use super::packet::{DataState, Notification, PeerState, Vote};
use super::quorum::{Ensemble, ServerId};
use super::state::ZabState;
use candidacy::Candidacy;

/// The last vote of a replica.
#[derive(Clone, Debug)]
struct ReceivedVote {
    state: PeerState,
    vote: Vote,
    data_state: DataState,
}

/// The votes of the current round. Kept in all roles, because replicas with a leader answer those
/// that look for one.
#[derive(Debug)]
pub(super) struct Election {
    round: u64,
    vote: Vote,
    state: PeerState,
    /// Votes of this round.
    received: BTreeMap<ServerId, ReceivedVote>,
    /// Votes of replicas that have a leader, from any round (`outofelection`).
    settled: BTreeMap<ServerId, ReceivedVote>,
    /// The members with a working election link, with the last reported state of their data.
    reachable: BTreeMap<ServerId, Option<DataState>>,
    decide_at: Option<u64>,
    resend_at: u64,
    resend_ms: u64,
    /// When the current vote was last sent as an answer to each replica.
    answered: BTreeMap<ServerId, u64>,
    candidacy: Candidacy,
    /// The number of results since this replica last served clients.
    results: u32,
}

impl Election {
    pub(super) fn new() -> Election {
        Election {
            round: 0,
            vote: Vote { epoch: Epoch(0), zxid: Zxid::ZERO, leader: ServerId(0) },
            state: PeerState::Looking,
            received: BTreeMap::new(),
            settled: BTreeMap::new(),
            reachable: BTreeMap::new(),
            decide_at: None,
            resend_at: 0,
            resend_ms: 0,
            answered: BTreeMap::new(),
            candidacy: Candidacy::default(),
            results: 0,
        }
    }

    /// Returns the time at which [`Election::tick`] is due.
    pub(super) fn deadline(&self) -> u64 {
        let others = [self.decide_at, self.candidacy.deadline()];
        others.into_iter().flatten().fold(self.resend_at, u64::min)
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Starts an election.
    pub(super) fn begin(&mut self, state: &mut ZabState) -> Option<ServerId> {
        self.candidacy.begin_election(state);
        self.next_round(state)
    }

    /// Returns the vote with which this replica enters a round.
    fn first_vote(&self, state: &ZabState) -> Vote {
        if self.candidacy.abstains() { Vote::BLANK } else { state.own_vote() }
    }

    fn next_round(&mut self, state: &mut ZabState) -> Option<ServerId> {
        self.round = self.round.saturating_add(1);
        self.state = PeerState::Looking;
        self.settled.clear();
        self.resend_ms = state.settings.resend_min_ms;
        self.start_round(state, self.first_vote(state));
        self.try_decide(state)
    }

    /// Returns whether the elected leader has voted for a better candidate in the same round, and
    /// lets [`Election::begin`] repeat that round. In a new one, the leader would vote for itself
    /// first, and this replica could decide too early again.
    pub(super) fn reopen(
        &mut self,
        state: &ZabState,
        from: ServerId,
        notification: &Notification,
    ) -> bool {
        let has_withdrawn = from == self.vote.leader
            && (notification.state, notification.round) == (PeerState::Looking, self.round)
            && notification.vote.leader != from
            && rank(state, notification.vote) > rank(state, self.vote);
        self.round = self.round.saturating_sub(has_withdrawn.into());
        has_withdrawn
    }

    /// Records the leader appointed by the previous one as if it had been elected.
    pub(super) fn appoint(&mut self, state: &ZabState, leader: ServerId) {
        self.round = self.round.saturating_add(1);
        self.settled.clear();
        let own = state.own_vote();
        self.vote = Vote { leader, ..own };
    }

    /// Ends the election and notifies the other replicas.
    pub(super) fn settle(&mut self, state: &mut ZabState, leader: ServerId) {
        self.state = match (leader == state.id, state.is_voter()) {
            (true, _) => PeerState::Leading,
            (false, true) => PeerState::Following,
            (false, false) => PeerState::Observing,
        };
        self.vote.leader = leader;
        self.results = self.results.saturating_add(1);
        self.decide_at = None;
        // Replicas that still look for a leader need not wait for their next notification.
        let receivers = self.receivers(state);
        self.notify(state, receivers);
    }

    /// Records that this replica serves clients. Sets the epoch of the vote to the new one, so that
    /// all members report the same vote (ZOOKEEPER-1732, ZOOKEEPER-1818).
    pub(super) fn succeed(&mut self, epoch: Epoch) {
        self.candidacy = Candidacy::default();
        self.results = 0;
        self.vote.epoch = epoch;
    }

    /// Records the state of a link while the disk is full.
    pub(super) fn record_link(&mut self, peer: ServerId, works: bool) {
        if works {
            self.reachable.insert(peer, None)
        } else {
            self.reachable.remove(&peer)
        };
    }

    /// Returns whether the link to a member works.
    pub(super) fn is_reachable(&self, peer: ServerId) -> bool {
        self.reachable.contains_key(&peer)
    }

    /// Returns the last reported state of a reachable member's data.
    pub(super) fn data_state(&self, peer: ServerId) -> Option<DataState> {
        self.reachable.get(&peer).copied().flatten()
    }

    pub(super) fn link_up(&mut self, state: &mut ZabState, peer: ServerId) {
        self.reachable.insert(peer, None);
        if self.state == PeerState::Looking {
            self.notify(state, SmallVec::from([peer]));
        }
    }

    pub(super) fn link_down(&mut self, state: &mut ZabState, peer: ServerId) -> Option<ServerId> {
        self.reachable.remove(&peer);
        self.candidacy.forget(peer);
        if self.state == PeerState::Looking { self.try_decide(state) } else { None }
    }

    /// Sends the vote again. Returns the elected leader if the wait for a better vote is over.
    pub(super) fn tick(&mut self, state: &mut ZabState) -> Option<ServerId> {
        if self.decide_at.is_some_and(|at| at <= state.now) {
            return Some(self.vote.leader);
        }
        if self.candidacy.tick(state, self.received.keys().copied()) {
            return self.next_round(state);
        }
        if self.resend_at <= state.now {
            let receivers = self.receivers(state);
            self.notify(state, receivers);
            self.resend_ms = (self.resend_ms * 2).min(state.settings.resend_max_ms);
            self.schedule_resend(state);
        }
        None
    }

    /// Handles a notification. Returns the elected leader if the election is decided.
    pub(super) fn on_notification(
        &mut self,
        state: &mut ZabState,
        from: ServerId,
        notification: &Notification,
    ) -> Option<ServerId> {
        self.reachable.insert(from, Some(notification.data_state));
        if self.state != PeerState::Looking {
            if notification.state == PeerState::Looking {
                self.notify(state, SmallVec::from([from]));
            }
            return None;
        }
        let counts = state.quorum.is_voter(from);
        match notification.state {
            PeerState::Looking if counts => self.on_looking(state, from, notification),
            PeerState::Looking => self.on_looking_non_voter(state, from, notification),
            PeerState::Following if counts => self.on_settled(state, from, notification),
            // The leader may be a voter only in a newer configuration. It is accepted only if a
            // quorum follows it.
            PeerState::Leading => self.on_settled(state, from, notification),
            _ => None,
        }
    }

    fn on_looking(
        &mut self,
        state: &mut ZabState,
        from: ServerId,
        notification: &Notification,
    ) -> Option<ServerId> {
        if self.candidacy.resume_for(from) {
            self.round = self.round.max(notification.round);
            return self.next_round(state);
        }
        if notification.round < self.round {
            self.answer(state, from);
            return None;
        }

        let is_acceptable = self.is_acceptable(state, notification.vote);
        if notification.round > self.round {
            self.round = notification.round;
            let own = self.first_vote(state);
            // A replica that is not a voter repeats the best vote, because others may count its
            // vote.
            let better = !state.is_voter() || rank(state, notification.vote) > rank(state, own);
            self.start_round(state, if is_acceptable && better { notification.vote } else { own });
        } else if !is_acceptable {
            // Only recorded: the sender has voted.
        } else if rank(state, notification.vote) > rank(state, self.vote)
            || !self.is_acceptable(state, self.vote)
        {
            self.vote = notification.vote;
            self.answered.clear();
            self.record_own(state);
            let receivers = self.receivers(state);
            self.notify(state, receivers);
        } else if rank(state, notification.vote) < rank(state, self.vote) {
            // It may have missed the vote of this replica.
            self.answer(state, from);
        }

        self.received.insert(from, ReceivedVote::of(notification));
        self.settled.remove(&from);
        self.try_decide(state)
    }

    /// Returns whether a candidate is acceptable: it is a voter, or its history is more recent than
    /// that of this replica and may make it one.
    fn is_acceptable(&self, state: &ZabState, vote: Vote) -> bool {
        let own = state.own_vote();
        let is_behind = (vote.epoch, vote.zxid) < (own.epoch, own.zxid);
        if self.candidacy.abstains() && (is_behind || vote.leader == state.id) {
            return false;
        }
        state.quorum.is_voter(vote.leader) || (vote.epoch, vote.zxid) > (own.epoch, own.zxid)
    }

    /// Sends the vote to a replica that looks for a leader, but not twice within a short time: two
    /// replicas with different configurations could otherwise answer each other in an endless loop.
    fn answer(&mut self, state: &mut ZabState, to: ServerId) {
        let before = self.answered.get(&to).copied();
        if before.is_none_or(|at| at + self.resend_ms / 2 <= state.now) {
            self.answered.insert(to, state.now);
            self.notify(state, SmallVec::from([to]));
        }
    }

    /// Answers a replica that is not a voter. Its vote never counts.
    fn on_looking_non_voter(
        &mut self,
        state: &mut ZabState,
        from: ServerId,
        notification: &Notification,
    ) -> Option<ServerId> {
        let is_later = state.is_voter() && notification.round > self.round;
        if is_later {
            // It ignores votes of earlier rounds and would answer them again.
            self.round = notification.round;
            self.start_round(state, self.first_vote(state));
        }
        self.answer(state, from);
        if is_later { self.try_decide(state) } else { None }
    }

    fn on_settled(
        &mut self,
        state: &mut ZabState,
        from: ServerId,
        notification: &Notification,
    ) -> Option<ServerId> {
        let leader = notification.vote.leader;
        self.settled.insert(from, ReceivedVote::of(notification));

        if notification.round == self.round {
            self.received.insert(from, ReceivedVote::of(notification));
            // The votes of the quorum may not have arrived here, even if it elected this replica.
            let chosen = state.quorum.has_quorum(|id| has_voted_for(&self.received, id, leader));
            if chosen && (leader == state.id || self.leads(leader)) && self.may_lead(state, leader)
            {
                return Some(leader);
            }
            if let Some(leader) = self.try_decide(state) {
                return Some(leader);
            }
            // The leader has counted this vote, and may need a voter that reaches no other.
            if state.is_voter() && leader == from && self.vote.leader == from && self.leads(from) {
                return Some(leader);
            }
        }

        // Members of one ensemble may differ in zxid and round, so these are not compared. They may
        // also know an older or a newer configuration than this replica.
        let followed =
            state.quorum.has_quorum_of_any(|id| has_voted_for(&self.settled, id, leader));
        if followed && leader != state.id && self.leads(leader) {
            self.round = notification.round;
            self.vote = notification.vote;
            return Some(leader);
        }
        None
    }

    /// Returns whether a replica has reported in this election that it leads.
    pub(super) fn leads(&self, leader: ServerId) -> bool {
        self.settled.get(&leader).is_some_and(|heard| heard.state == PeerState::Leading)
    }

    fn may_lead(&self, state: &ZabState, leader: ServerId) -> bool {
        leader != state.id || state.is_voter()
    }

    /// Returns the leader if a quorum agrees and all reachable voters have voted. If only a quorum
    /// agrees, starts the wait for better votes.
    fn try_decide(&mut self, state: &ZabState) -> Option<ServerId> {
        let agrees = |heard: &ReceivedVote| heard.vote == self.vote;
        let genesis = self.genesis(state);
        let agreed = state.is_voter()
            && self.vote != Vote::BLANK
            && state.quorum.has_quorum(|id| {
                self.received
                    .get(&id)
                    .is_some_and(|heard| agrees(heard) && (heard.data_state.initialized || genesis))
            });

        let supports = |heard: &&ReceivedVote| heard.vote.leader == state.id;
        let supporters = self.received.values().filter(supports).count();
        let is_candidate = !agreed && self.vote.leader == state.id;
        self.candidacy.count_votes(state, if is_candidate { supporters } else { 0 });
        if !agreed {
            self.decide_at = None;
            return None;
        }

        let voters = state.quorum.voters();
        // After a failed election, the vote of an unreachable voter may be on its way through others.
        let has_voted = |id: &ServerId| {
            self.received.contains_key(id)
                || self.settled.contains_key(id)
                || (self.results == 0 && !self.reachable.contains_key(id))
        };
        if voters.iter().all(has_voted) {
            return Some(self.vote.leader);
        }

        let at = state.now + state.settings.finalize_wait_ms;
        self.decide_at = Some(self.decide_at.map_or(at, |earlier| earlier.min(at)));
        None
    }

    /// Returns whether to form a new ensemble, which requires all configured voters to be present
    /// and without data.
    fn genesis(&self, state: &ZabState) -> bool {
        state.may_form_ensemble()
            && state
                .quorum
                .voters()
                .iter()
                .all(|id| self.received.get(id).is_some_and(|heard| !heard.data_state.has_data))
    }

    fn start_round(&mut self, state: &mut ZabState, vote: Vote) {
        self.received.clear();
        self.answered.clear();
        self.candidacy.count_votes(state, 0);
        self.vote = vote;
        self.decide_at = None;
        self.record_own(state);
        let receivers = self.receivers(state);
        self.notify(state, receivers);
        self.schedule_resend(state);
    }

    fn record_own(&mut self, state: &ZabState) {
        if state.is_voter() {
            let data_state = state.data_state();
            let heard = ReceivedVote { state: PeerState::Looking, vote: self.vote, data_state };
            self.received.insert(state.id, heard);
        }
    }

    fn schedule_resend(&mut self, state: &mut ZabState) {
        let jitter = state.random_below(self.resend_ms / 2 + 1);
        self.resend_at = state.now + self.resend_ms - self.resend_ms / 4 + jitter;
    }

    /// Returns the receivers of notifications: all voters and, once there is a leader, all
    /// observers. A long search asks them too, since a missed reconfiguration may have made one of
    /// them the leader.
    fn receivers(&self, state: &ZabState) -> SmallVec<ServerId, 8> {
        let mut receivers = state.quorum.voters();
        if self.state != PeerState::Looking || self.resend_ms >= state.settings.resend_max_ms {
            receivers.extend(state.quorum.observers());
        }
        receivers.retain(|id| *id != state.id);
        receivers
    }

    fn notify(&self, state: &mut ZabState, to: SmallVec<ServerId, 8>) {
        if to.is_empty() {
            return;
        }
        // A reconfiguration may have changed whether this replica is a voter.
        let peer_state = match (self.state, state.is_voter()) {
            (PeerState::Following | PeerState::Observing, true) => PeerState::Following,
            (PeerState::Following | PeerState::Observing, false) => PeerState::Observing,
            (other, _) => other,
        };
        let committed = state.quorum.committed();
        // Configurations from files are never sent to other replicas.
        let configuration = match committed.version {
            Zxid::ZERO => Ensemble::default(),
            _ => committed.clone(),
        };
        let proposed = (self.state == PeerState::Leading && state.quorum.is_joint())
            .then(|| Box::new(state.quorum.last_seen().clone()));
        let notification = Notification {
            state: peer_state,
            round: self.round,
            vote: self.vote,
            data_state: state.data_state(),
            configuration,
            proposed,
        };
        state.effects.push(Effect::Notify { to, notification });
    }
}

impl ReceivedVote {
    fn of(notification: &Notification) -> ReceivedVote {
        ReceivedVote {
            state: notification.state,
            vote: notification.vote,
            data_state: notification.data_state,
        }
    }
}

/// Returns the sort key of a vote. With equal histories, voters of the committed configuration come
/// first, because replicas without a later one know no others.
fn rank(state: &ZabState, vote: Vote) -> (Epoch, Zxid, bool, ServerId) {
    let is_known = state.quorum.committed().is_voter(vote.leader);
    (vote.epoch, vote.zxid, is_known, vote.leader)
}

fn has_voted_for(votes: &BTreeMap<ServerId, ReceivedVote>, id: ServerId, leader: ServerId) -> bool {
    votes.get(&id).is_some_and(|heard| heard.vote.leader == leader)
}

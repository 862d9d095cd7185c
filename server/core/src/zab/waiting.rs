//! Explains why a replica does not serve clients yet, for the log and for monitoring. Never changes
//! the state.

use smallvec::SmallVec;

use super::leader::{Leader, LeaderPhase};
use super::leader_election::Election;
use super::quorum::ServerId;
use super::state::ZabState;
use super::{Role, Zab};

/// Voters in ascending order.
pub type Voters = SmallVec<ServerId, 8>;

/// The reason why a replica does not serve clients yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitingReason {
    /// No reachable voter has data. A new ensemble forms once all voters are reachable.
    NewEnsemble {
        /// The unreachable voters.
        missing: Voters,
    },
    /// Too few voters with data are reachable.
    Quorum {
        /// The unreachable voters.
        missing: Voters,
        /// How many more voters with data are needed.
        needed: usize,
        /// The reachable voters without data, whose votes do not count until they are synchronized.
        without_vote: Voters,
    },
    /// The disk has not completed a write for longer than `syncLimit`, or has delayed an election.
    Disk,
    /// An election is in progress.
    Election,
    /// This replica was elected, but too few voters have connected to it.
    Followers {
        /// The voters that are not connected.
        missing: Voters,
    },
    /// The elected leader has not synchronized this replica yet.
    Leader {
        /// The elected replica.
        leader: ServerId,
        /// Whether a quorum has connected to the leader.
        has_quorum: bool,
    },
}

impl Zab {
    /// Returns why this replica does not serve clients yet, or `None` if it does, has a full
    /// disk or has shut down.
    pub fn waiting(&self) -> Option<WaitingReason> {
        match &self.role {
            _ if self.state.serving => None,
            Role::Suspended | Role::Retired => None,
            Role::Stalled => Some(WaitingReason::Disk),
            Role::Following(follower) => Some(WaitingReason::Leader {
                leader: follower.leader,
                // The leader sends LEADERINFO then.
                has_quorum: follower.knows_epoch(),
            }),
            Role::Leading(leader) => Some(leader.waiting(&self.state)),
            Role::Looking => Some(self.election.waiting(&self.state)),
        }
    }
}

impl Leader {
    fn waiting(&self, state: &ZabState) -> WaitingReason {
        let mut missing = state.quorum.voters();
        missing.retain(|id| *id != state.id && self.handler(*id).is_none());
        // A new ensemble needs all voters to choose its first epoch.
        let is_short = self.phase == LeaderPhase::Discovery || !self.has_quorum(state, |_| true);
        if is_short && !missing.is_empty() {
            WaitingReason::Followers { missing }
        } else {
            WaitingReason::Election
        }
    }
}

impl Election {
    fn waiting(&self, state: &ZabState) -> WaitingReason {
        // Assumes that a reachable voter without a notification has data.
        let data_state = |id: ServerId| {
            if id == state.id { Some(state.data_state()) } else { self.data_state(id) }
        };
        let is_up = |id: ServerId| id == state.id || self.is_reachable(id);
        let votes = |id: ServerId| is_up(id) && data_state(id).is_none_or(|one| one.initialized);
        let needed = state.quorum.lacks(votes);
        let (up, missing): (Voters, Voters) =
            state.quorum.voters().into_iter().partition(|id| is_up(*id));
        let is_empty = up.iter().all(|id| data_state(*id).is_none_or(|one| !one.has_data));
        let may_form = state.may_form_ensemble() && is_empty;
        if needed == 0 || (may_form && missing.is_empty()) {
            WaitingReason::Election
        } else if may_form {
            WaitingReason::NewEnsemble { missing }
        } else {
            let without_vote = up.into_iter().filter(|id| !votes(*id)).collect();
            WaitingReason::Quorum { missing, needed, without_vote }
        }
    }
}

//! Configurations of the ensemble and their quorums: a majority of the voters or, with groups, a
//! majority of the votes in a majority of the groups. During a reconfiguration, a quorum of the old
//! and one of the new configuration.
//!
//! Zab paper (DSN 2011), section 2: any two quorums must have a member in common.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use znodefs_wire::Zxid;
pub use znodefs_wire::membership::{GroupVote, ServerId};
use znodefs_wire::membership::{Member, member_lines};

/// A configuration of the ensemble.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ensemble {
    /// The zxid of the reconfiguration, or 0 for a configuration from a file.
    pub version: Zxid,
    voters: Vec<ServerId>,
    /// The votes of the voters, in the same order. Empty without groups: all voters are then one
    /// group with equal votes.
    votes: Vec<GroupVote>,
    observers: Vec<ServerId>,
    /// The members with their addresses, which is opaque to the protocol.
    description: Arc<str>,
}

impl Ensemble {
    /// Creates a configuration. Members listed as both are voters.
    pub fn new(
        version: Zxid,
        voters: impl IntoIterator<Item = ServerId>,
        observers: impl IntoIterator<Item = ServerId>,
    ) -> Ensemble {
        let mut voters: Vec<ServerId> = voters.into_iter().collect();
        voters.sort_unstable();
        voters.dedup();
        let mut observers: Vec<ServerId> =
            observers.into_iter().filter(|id| voters.binary_search(id).is_err()).collect();
        observers.sort_unstable();
        observers.dedup();
        Ensemble { version, voters, votes: Vec::new(), observers, description: Arc::default() }
    }

    /// Returns the configuration with these members.
    pub fn of_members(version: Zxid, members: &[Member]) -> Ensemble {
        let of = |voters: bool| {
            let members = members.iter().filter(move |member| member.votes() == voters);
            members.map(|member| member.server_id)
        };
        let ensemble = Ensemble::new(version, of(true), of(false)).described(member_lines(members));
        let vote_of = |id: ServerId| members.iter().find(|one| one.server_id == id)?.vote;
        if members.iter().any(|member| member.vote.is_some()) {
            ensemble.grouped(|id| vote_of(id).unwrap_or(GroupVote { group: 0, weight: 0 }))
        } else {
            ensemble
        }
    }

    /// Divides the voters into groups.
    #[must_use]
    pub fn grouped(mut self, vote_of: impl Fn(ServerId) -> GroupVote) -> Ensemble {
        self.votes = self.voters.iter().map(|id| vote_of(*id)).collect();
        self
    }

    /// Removes the groups.
    #[must_use]
    pub fn ungrouped(mut self) -> Ensemble {
        self.votes.clear();
        self
    }

    /// Adds the description of the members.
    #[must_use]
    pub fn described(mut self, description: impl Into<Arc<str>>) -> Ensemble {
        self.description = description.into();
        self
    }

    /// Returns the description of the members.
    pub fn description(&self) -> &str {
        &self.description
    }

    /// Returns the voters in ascending order.
    pub fn voters(&self) -> &[ServerId] {
        &self.voters
    }

    /// Returns the observers in ascending order.
    pub fn observers(&self) -> &[ServerId] {
        &self.observers
    }

    /// Returns whether a replica is a member.
    pub fn contains(&self, id: ServerId) -> bool {
        self.is_voter(id) || self.observers.binary_search(&id).is_ok()
    }

    /// Returns whether a replica is a voter.
    pub fn is_voter(&self, id: ServerId) -> bool {
        self.voters.binary_search(&id).is_ok()
    }

    /// Returns the groups of the voters. `holds` takes the index of a voter.
    fn groups(&self, mut holds: impl FnMut(usize) -> bool) -> SmallVec<Group, 4> {
        let mut groups: SmallVec<Group, 4> = SmallVec::new();
        for index in 0..self.voters.len() {
            let vote = self.votes.get(index).copied().unwrap_or(GroupVote { group: 0, weight: 1 });
            let place = groups.iter().position(|group| group.id == vote.group);
            let place = place.unwrap_or_else(|| {
                groups.push(Group { id: vote.group, total: 0, held: 0, missing: SmallVec::new() });
                groups.len() - 1
            });
            let weight = u64::from(vote.weight);
            groups[place].total += weight;
            if holds(index) {
                groups[place].held += weight;
            } else {
                groups[place].missing.push(weight);
            }
        }
        groups
    }

    fn has_quorum_at(&self, holds: impl FnMut(usize) -> bool) -> bool {
        let groups = self.groups(holds);
        let won = groups.iter().filter(|group| group.has_majority()).count();
        won * 2 > groups.len()
    }

    /// Returns whether the replicas for which `holds` returns true contain a quorum.
    pub fn has_quorum(&self, mut holds: impl FnMut(ServerId) -> bool) -> bool {
        self.has_quorum_at(|index| holds(self.voters[index]))
    }

    /// Returns the smallest number of voters that are missing for a quorum.
    fn lacks(&self, mut holds: impl FnMut(ServerId) -> bool) -> usize {
        let groups = self.groups(|index| holds(self.voters[index]));
        let needed = groups.len() / 2 + 1;
        let mut missing: Vec<usize> = groups.into_iter().map(Group::lacks).collect();
        missing.sort_unstable();
        missing.into_iter().take(needed).sum()
    }

    /// Returns the greatest value that a quorum has reached.
    fn reached_by_quorum<T: Ord + Copy + Default>(&self, reached: impl FnMut(ServerId) -> T) -> T {
        let values: SmallVec<T, 8> = self.voters.iter().copied().map(reached).collect();
        let mut sorted = values.clone();
        sorted.sort_unstable_by(|a, b| b.cmp(a));
        let by_quorum = |value: &T| self.has_quorum_at(|index| values[index] >= *value);
        sorted.into_iter().find(by_quorum).unwrap_or_default()
    }
}

/// The votes of a group.
struct Group {
    id: u32,
    total: u64,
    held: u64,
    /// The votes that are not held.
    missing: SmallVec<u64, 8>,
}

impl Group {
    fn has_majority(&self) -> bool {
        self.held * 2 > self.total
    }

    /// Returns the smallest number of voters that are missing for a majority.
    fn lacks(mut self) -> usize {
        self.missing.sort_unstable();
        let mut count = 0;
        while !self.has_majority()
            && let Some(heaviest) = self.missing.pop()
        {
            self.held += heaviest;
            count += 1;
        }
        count
    }
}

/// Decides which sets of replicas are a quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumVerifier {
    /// A quorum of one configuration.
    Single(Ensemble),
    /// A quorum of both configurations, during a reconfiguration.
    Joint {
        /// The last committed configuration.
        old: Ensemble,
        /// The proposed one.
        new: Ensemble,
    },
}

impl QuorumVerifier {
    /// Adds a reconfiguration that was appended to the log. A previous one must be committed,
    /// because leaders never propose a second one before. Ignores one that is older than the
    /// committed configuration.
    #[must_use]
    pub(super) fn proposed(self, new: Ensemble) -> QuorumVerifier {
        if new.version <= self.committed().version {
            return self;
        }
        match self {
            QuorumVerifier::Single(old) | QuorumVerifier::Joint { new: old, .. } => {
                QuorumVerifier::Joint { old, new }
            }
        }
    }

    /// Updates the configurations after transactions up to `zxid` were committed.
    #[must_use]
    pub(super) fn committed_through(self, zxid: Zxid) -> QuorumVerifier {
        match self {
            QuorumVerifier::Joint { new, .. } if new.version <= zxid => QuorumVerifier::Single(new),
            other => other,
        }
    }

    /// Updates the configurations after the log was truncated to `zxid`.
    #[must_use]
    pub(super) fn truncated_to(self, zxid: Zxid) -> QuorumVerifier {
        match self {
            QuorumVerifier::Joint { old, new } if new.version > zxid => QuorumVerifier::Single(old),
            other => other,
        }
    }

    /// Adopts a configuration that another replica has committed.
    #[must_use]
    pub(super) fn learned(self, committed: Ensemble) -> QuorumVerifier {
        if committed.version <= self.committed().version {
            return self;
        }
        match self {
            QuorumVerifier::Joint { new, .. } if new.version > committed.version => {
                QuorumVerifier::Joint { old: committed, new }
            }
            _ => QuorumVerifier::Single(committed),
        }
    }

    /// Returns whether a reconfiguration is in progress.
    pub fn is_joint(&self) -> bool {
        matches!(self, QuorumVerifier::Joint { .. })
    }

    /// Returns the committed configuration.
    pub fn committed(&self) -> &Ensemble {
        match self {
            QuorumVerifier::Single(ensemble) => ensemble,
            QuorumVerifier::Joint { old, .. } => old,
        }
    }

    /// Returns the newest configuration, committed or not.
    pub fn last_seen(&self) -> &Ensemble {
        match self {
            QuorumVerifier::Single(ensemble) => ensemble,
            QuorumVerifier::Joint { new, .. } => new,
        }
    }

    /// Returns whether a replica is a voter in any of the configurations.
    pub fn is_voter(&self, id: ServerId) -> bool {
        self.committed().is_voter(id) || self.last_seen().is_voter(id)
    }

    /// Returns the voters of all configurations in ascending order.
    pub fn voters(&self) -> SmallVec<ServerId, 8> {
        self.members(Ensemble::voters)
    }

    /// Returns the members that are voters in none of the configurations, in ascending order.
    pub fn observers(&self) -> SmallVec<ServerId, 8> {
        let mut observers = self.members(Ensemble::observers);
        observers.retain(|id| !self.is_voter(*id));
        observers
    }

    fn members(&self, of: fn(&Ensemble) -> &[ServerId]) -> SmallVec<ServerId, 8> {
        let mut members: SmallVec<ServerId, 8> = SmallVec::from(of(self.committed()));
        if let QuorumVerifier::Joint { new, .. } = self {
            members.extend(of(new));
            members.sort_unstable();
            members.dedup();
        }
        members
    }

    /// Returns whether the replicas for which `holds` returns true contain a quorum.
    pub fn has_quorum(&self, mut holds: impl FnMut(ServerId) -> bool) -> bool {
        match self {
            QuorumVerifier::Single(ensemble) => ensemble.has_quorum(holds),
            QuorumVerifier::Joint { old, new } => {
                old.has_quorum(&mut holds) && new.has_quorum(holds)
            }
        }
    }

    /// Returns how many voters are missing for a quorum besides those for which `holds` returns
    /// true.
    pub fn lacks(&self, mut holds: impl FnMut(ServerId) -> bool) -> usize {
        self.committed().lacks(&mut holds).max(self.last_seen().lacks(holds))
    }

    /// Returns whether they contain a quorum of one of the configurations. That is enough to try
    /// to follow a leader, but not to decide anything.
    pub fn has_quorum_of_any(&self, mut holds: impl FnMut(ServerId) -> bool) -> bool {
        self.committed().has_quorum(&mut holds) || self.last_seen().has_quorum(holds)
    }

    /// Returns the greatest value, such as a zxid, that a quorum has reached. `reached` returns the
    /// value of each voter.
    pub fn reached_by_quorum<T: Ord + Copy + Default>(
        &self,
        mut reached: impl FnMut(ServerId) -> T,
    ) -> T {
        match self {
            QuorumVerifier::Single(ensemble) => ensemble.reached_by_quorum(reached),
            QuorumVerifier::Joint { old, new } => {
                old.reached_by_quorum(&mut reached).min(new.reached_by_quorum(reached))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Epoch;

    use super::*;

    fn ids(numbers: &[u32]) -> Vec<ServerId> {
        numbers.iter().map(|n| ServerId(*n)).collect()
    }

    fn ensemble(voters: &[u32]) -> Ensemble {
        Ensemble::new(Zxid::ZERO, ids(voters), [])
    }

    #[test]
    fn majority_of_voters_is_a_quorum() {
        let of = |voters: &[u32], present: &[u32]| {
            let present = ids(present);
            QuorumVerifier::Single(ensemble(voters)).has_quorum(|id| present.contains(&id))
        };
        assert!(of(&[1], &[1]));
        assert!(!of(&[1, 2], &[1]));
        assert!(of(&[1, 2, 3], &[1, 3]));
        assert!(!of(&[1, 2, 3, 4], &[1, 2]));
        assert!(of(&[1, 2, 3, 4, 5], &[1, 2, 5]));
        assert!(!of(&[1, 2, 3], &[1, 7, 8]), "not members");
        let five = QuorumVerifier::Single(ensemble(&[1, 2, 3, 4, 5]));
        assert_eq!([0, 2, 3, 5].map(|present| five.lacks(|id| id.0 <= present)), [3, 1, 0, 0]);
    }

    #[test]
    fn reached_by_quorum_is_the_smallest_value_of_the_majority() {
        let verifier = QuorumVerifier::Single(ensemble(&[1, 2, 3, 4, 5]));
        let reached = |id: ServerId| [0, 9, 7, 5, 3, 1][id.0 as usize];
        assert_eq!(verifier.reached_by_quorum(reached), 5);
    }

    #[test]
    fn grouped_quorum_is_a_majority_of_votes_in_a_majority_of_groups() {
        /// Each voter with its group and weight.
        type Votes = &'static [(u32, u32, u32)];
        type Sets = &'static [&'static [u32]];
        let cases: &[(Votes, Sets, Sets)] = &[
            // Three groups of equal voters: two voters in each of two groups.
            (
                &[(1, 1, 1), (2, 1, 1), (3, 1, 1), (4, 2, 1), (5, 2, 1), (6, 2, 1), (7, 3, 1)],
                &[&[1, 2, 4, 5], &[2, 3, 7], &[4, 5, 6, 7]],
                &[&[1, 2, 3, 4], &[1, 4, 7], &[1, 2, 3], &[7]],
            ),
            // Half of the groups or votes is not enough.
            (&[(1, 1, 1), (2, 2, 1)], &[&[1, 2]], &[&[1], &[2]]),
            (&[(1, 9, 2), (2, 9, 1), (3, 9, 1)], &[&[1, 2], &[1, 3]], &[&[1], &[2, 3]]),
            // A heavy voter may decide alone.
            (&[(1, 1, 3), (2, 1, 1), (3, 1, 1)], &[&[1]], &[&[2, 3]]),
        ];
        for (votes, quorums, others) in cases {
            let vote_of = |id: ServerId| {
                let (_, group, weight) = votes.iter().find(|vote| vote.0 == id.0).unwrap();
                GroupVote { group: *group, weight: *weight }
            };
            let all: Vec<u32> = votes.iter().map(|vote| vote.0).collect();
            let verifier = QuorumVerifier::Single(ensemble(&all).grouped(vote_of));
            let has = |present: &[u32]| verifier.has_quorum(|id| present.contains(&id.0));
            for present in *quorums {
                assert!(has(present), "{votes:?} {present:?}");
                assert_eq!(verifier.lacks(|id| present.contains(&id.0)), 0);
                let reached = |id: ServerId| if present.contains(&id.0) { 10 + id.0 } else { 3 };
                assert!(verifier.reached_by_quorum(reached) > 10, "{votes:?} {present:?}");
            }
            for present in *others {
                assert!(!has(present), "{votes:?} {present:?}");
                assert!(verifier.lacks(|id| present.contains(&id.0)) > 0);
                let reached = |id: ServerId| if present.contains(&id.0) { 10 } else { 3 };
                assert_eq!(verifier.reached_by_quorum(reached), 3, "{votes:?} {present:?}");
            }
        }
    }

    #[test]
    fn missing_votes_are_counted_in_the_groups_that_need_the_fewest() {
        let vote_of = |id: ServerId| GroupVote { group: id.0 / 10, weight: id.0 % 10 };
        let verifier =
            QuorumVerifier::Single(ensemble(&[11, 12, 15, 21, 31, 41, 42, 43]).grouped(vote_of));
        assert_eq!(verifier.lacks(|_| false), 3, "15, 21 and 31");
        assert_eq!(verifier.lacks(|id| id.0 == 21 || id.0 == 43), 2, "15 and 31");
    }

    #[test]
    fn joint_quorum_needs_both_configurations() {
        let verifier =
            QuorumVerifier::Joint { old: ensemble(&[1, 2, 3]), new: ensemble(&[3, 4, 5]) };
        let has = |present: &[u32]| {
            let present = ids(present);
            verifier.has_quorum(|id| present.contains(&id))
        };
        assert!(!has(&[1, 2]));
        assert!(!has(&[3, 4, 5]));
        assert!(has(&[2, 3, 4]));
        assert!(verifier.has_quorum_of_any(|id| id.0 <= 2));
        assert!(verifier.has_quorum_of_any(|id| id.0 >= 4));
        assert!(!verifier.has_quorum_of_any(|id| id.0 == 1 || id.0 == 4));
        assert_eq!(verifier.reached_by_quorum(|id| id.0), 2, "old: 2, new: 4");
        assert_eq!(verifier.lacks(|id| id.0 <= 2), 2, "missing in the new configuration");
        assert_eq!(verifier.voters().as_slice(), ids(&[1, 2, 3, 4, 5]));
    }

    #[test]
    fn reconfigurations_are_committed_truncated_and_learned() {
        let made = |counter: u32, voters: &[u32]| {
            Ensemble::new(Zxid::new(Epoch(1), counter), ids(voters), [])
        };
        let (first, second) = (made(1, &[1, 2]), made(5, &[1, 2, 3]));
        let joint = QuorumVerifier::Single(ensemble(&[1])).proposed(first.clone());
        assert_eq!((joint.committed().voters(), joint.last_seen()), (&ids(&[1])[..], &first));
        assert_eq!(joint.clone().truncated_to(Zxid::ZERO).last_seen().voters(), ids(&[1]));
        assert!(joint.clone().truncated_to(first.version).is_joint());
        assert!(joint.clone().committed_through(Zxid::ZERO).is_joint());
        let alone = joint.clone().committed_through(first.version);
        assert_eq!(alone, QuorumVerifier::Single(first.clone()));
        // A second proposal implies that the first one is committed.
        let next = joint.clone().proposed(second.clone());
        assert_eq!(next, QuorumVerifier::Joint { old: first.clone(), new: second.clone() });
        // Earlier reconfigurations may be added to the log after a later one was learned.
        let late = QuorumVerifier::Single(second.clone());
        assert_eq!(late.clone().proposed(first.clone()), late);
        // A configuration learned from another replica replaces older ones.
        assert_eq!(joint.learned(second.clone()), QuorumVerifier::Single(second.clone()));
        assert_eq!(next.learned(first.clone()).committed(), &first);
        assert_eq!(alone.clone().learned(ensemble(&[9])), alone);
    }

    #[test]
    fn a_member_listed_as_voter_and_observer_is_a_voter() {
        let ensemble = Ensemble::new(Zxid::ZERO, ids(&[2, 1, 2]), ids(&[2, 3]));
        assert_eq!(ensemble.voters(), ids(&[1, 2]));
        assert_eq!(ensemble.observers(), ids(&[3]));
    }

    #[test]
    fn observers_and_participants_without_weight_have_no_vote() {
        let with = |groups: &str| {
            let servers = "server.1=a:1:2,server.2=b:1:2,server.3=c:1:2,server.4=d:1:2:observer";
            let members = znodefs_wire::membership::parse_members(&format!("{servers},{groups}"));
            Ensemble::of_members(Zxid::ZERO, &members.unwrap())
        };
        let ensemble = with("group.1=1:2,group.2=3,weight.2=0");
        assert_eq!(ensemble.voters(), [1, 3].map(ServerId));
        assert_eq!(ensemble.observers(), [2, 4].map(ServerId));
        assert!(!ensemble.has_quorum(|id| id.0 == 1) && ensemble.has_quorum(|id| id.0 != 2));
        let ensemble = with("group.1=1,group.2=2:3:4,weight.4=9");
        assert_eq!(ensemble.voters().len(), 3);
        assert!(ensemble.has_quorum(|id| id.0 < 4));
    }
}

//! The reported reasons why a replica does not serve clients yet.

use super::*;

fn voters(ids: &[u32]) -> Voters {
    ids.iter().map(|id| ServerId(*id)).collect()
}

fn says(data_state: DataState) -> Notification {
    let vote = Vote { epoch: Epoch(0), zxid: Zxid::ZERO, leader: ServerId(1) };
    // Votes from an old round do not count.
    Notification { data_state, ..looking(0, vote) }
}

fn empty(id: u32, voters: u32) -> Replica {
    let mut replica = Replica::new(id, voters, 0, &Recovered::default());
    replica.step(Event::Start);
    replica
}

#[test]
fn an_empty_replica_waits_for_all_voters_of_a_new_ensemble() {
    let mut replica = empty(1, 3);
    let missing = |ids| Some(WaitingReason::NewEnsemble { missing: voters(ids) });
    assert_eq!(replica.zab.waiting(), missing(&[2, 3]));
    replica.step(Event::LinkUp(ServerId(2)));
    replica.hear(2, says(EMPTY));
    assert_eq!(replica.zab.waiting(), missing(&[3]));
    replica.step(Event::LinkUp(ServerId(3)));
    assert_eq!(replica.zab.waiting(), Some(WaitingReason::Election));
    replica.step(Event::LinkDown(ServerId(2)));
    assert_eq!(replica.zab.waiting(), missing(&[2]));
}

#[test]
fn an_empty_replica_waits_for_a_quorum_if_another_replica_has_data() {
    let mut replica = empty(1, 3);
    replica.step(Event::LinkUp(ServerId(2)));
    replica.hear(2, says(INITIALIZED));
    let waiting =
        WaitingReason::Quorum { missing: voters(&[3]), needed: 1, without_vote: voters(&[1]) };
    assert_eq!(replica.zab.waiting(), Some(waiting));
}

#[test]
fn a_replica_with_data_waits_for_the_missing_voters_of_a_quorum() {
    let mut replica = Replica::started(1, 5, 1);
    let quorum = |missing, needed, without_vote| {
        let (missing, without_vote) = (voters(missing), voters(without_vote));
        Some(WaitingReason::Quorum { missing, needed, without_vote })
    };
    assert_eq!(replica.zab.waiting(), quorum(&[2, 3, 4, 5], 2, &[]));
    replica.step(Event::LinkUp(ServerId(4)));
    replica.hear(4, says(EMPTY));
    // Observers do not count.
    replica.step(Event::LinkUp(ServerId(6)));
    assert_eq!(replica.zab.waiting(), quorum(&[2, 3, 5], 2, &[4]));
    replica.step(Event::LinkUp(ServerId(2)));
    replica.step(Event::LinkUp(ServerId(3)));
    assert_eq!(replica.zab.waiting(), Some(WaitingReason::Election));
}

#[test]
fn a_learner_waits_for_its_leader_and_a_leader_for_its_followers() {
    let of_leader = |has_quorum| Some(WaitingReason::Leader { leader: ServerId(3), has_quorum });
    let mut follower = Replica::with_history(1, 3, 0);
    follower.follow(3);
    assert_eq!(follower.zab.waiting(), of_leader(false));
    follower.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    assert_eq!(follower.zab.waiting(), of_leader(true));
    let follower = Replica::serving_follower(1);
    assert_eq!(follower.zab.waiting(), None);

    let mut leader = Replica::with_history(3, 3, 0);
    leader.elect();
    assert_eq!(leader.zab.waiting(), Some(WaitingReason::Followers { missing: voters(&[1, 2]) }));
    let leader = Replica::serving_leader();
    assert_eq!(leader.zab.waiting(), None);
}

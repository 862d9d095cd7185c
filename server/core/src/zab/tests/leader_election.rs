//! Fast leader election: the order of votes, when an election is decided, and which votes count.

use super::*;

fn vote(epoch: u32, last: Zxid, leader: u32) -> Vote {
    Vote { epoch: Epoch(epoch), zxid: last, leader: ServerId(leader) }
}

fn settled(state: PeerState, round: u64, leader: u32) -> Notification {
    Notification { state, ..looking(round, vote(1, zxid(1, 3), leader)) }
}

#[test]
fn a_starting_replica_votes_for_itself() {
    let mut replica = Replica::with_history(2, 3, 1);
    let effects = replica.step(Event::Start);
    let expected = looking(1, vote(1, zxid(1, 3), 2));
    assert_eq!(notified(&effects), [(vec![1, 3], expected)]);
}

#[test]
fn a_single_voter_leads_without_an_election() {
    let mut replica = Replica::new(1, 1, 0, &Recovered::default());
    let effects = replica.step_and_sync(Event::Start);
    assert!(replica.zab.is_serving(), "{effects:?}");
    assert_eq!(replica.zab.next_zxid(), Some(zxid(1, 1)));
}

#[test]
fn a_greater_vote_is_adopted_and_sent_to_all_voters() {
    let mut replica = Replica::started(2, 5, 0);
    let better = vote(1, zxid(1, 4), 1);
    let effects = replica.hear(1, looking(1, better));
    assert_eq!(notified(&effects), [(vec![1, 3, 4, 5], looking(1, better))]);
}

#[test]
fn a_smaller_vote_is_answered() {
    let mut replica = Replica::started(2, 5, 0);
    let effects = replica.hear(5, looking(1, vote(1, zxid(1, 2), 5)));
    assert_eq!(notified(&effects), [(vec![5], looking(1, vote(1, zxid(1, 3), 2)))]);
}

/// The replica drops the votes of its round, and votes for the better of itself and the received
/// candidate.
#[test]
fn a_later_round_restarts_the_election() {
    let mut replica = Replica::started(2, 5, 0);
    replica.hear(1, looking(1, vote(1, zxid(1, 9), 1)));
    let effects = replica.hear(3, looking(7, vote(1, zxid(1, 1), 3)));
    let expected = looking(7, vote(1, zxid(1, 3), 2));
    assert_eq!(notified(&effects), [(vec![1, 3, 4, 5], expected)], "the vote of round 1 is gone");
}

#[test]
fn a_vote_from_an_earlier_round_is_answered_but_not_counted() {
    let mut replica = Replica::started(3, 3, 0);
    replica.hear(1, looking(5, vote(1, zxid(1, 1), 1)));
    let effects = replica.hear(2, looking(4, vote(1, zxid(1, 3), 3)));
    assert_eq!(notified(&effects), [(vec![2], looking(5, vote(1, zxid(1, 3), 3)))]);
    assert_eq!(replica.zab.role(), RoleKind::Looking);
}

#[test]
fn the_wait_for_a_better_vote_ends_when_all_reachable_voters_have_voted() {
    let mut replica = Replica::started(3, 3, 0);
    replica.step(Event::LinkUp(server(1)));
    let own = vote(1, zxid(1, 3), 3);
    replica.hear(1, looking(1, own));
    assert_eq!(replica.zab.role(), RoleKind::Leading, "2 is not reachable");

    let mut replica = Replica::started(3, 3, 0);
    replica.step(Event::LinkUp(server(1)));
    replica.step(Event::LinkUp(server(2)));
    replica.hear(1, looking(1, own));
    assert_eq!(replica.zab.role(), RoleKind::Looking, "2 may know better");
    replica.step(Event::LinkDown(server(2)));
    assert_eq!(replica.zab.role(), RoleKind::Leading);
}

#[test]
fn the_wait_for_a_better_vote_lasts_at_most_twenty_milliseconds() {
    let mut replica = Replica::started(3, 3, 0);
    replica.step(Event::LinkUp(server(2)));
    replica.hear(1, looking(1, vote(1, zxid(1, 3), 3)));
    assert_eq!(replica.zab.deadline(), Some(replica.now + 20));
    replica.pass(19);
    assert_eq!(replica.zab.role(), RoleKind::Looking);
    replica.pass(1);
    assert_eq!(replica.zab.role(), RoleKind::Leading);
}

#[test]
fn a_better_vote_ends_the_wait() {
    let mut replica = Replica::started(3, 5, 0);
    replica.step(Event::LinkUp(server(5)));
    replica.hear(1, looking(1, vote(1, zxid(1, 3), 3)));
    replica.hear(2, looking(1, vote(1, zxid(1, 3), 3)));
    replica.hear(4, looking(1, vote(1, zxid(1, 4), 4)));
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Looking, "only two vote for 4");
}

#[test]
fn the_vote_of_an_observer_is_answered_but_not_counted() {
    let mut replica = Replica::started(3, 3, 2);
    let effects = replica.hear(4, looking(1, vote(1, zxid(1, 3), 3)));
    assert_eq!(notified(&effects).len(), 1);
    assert_eq!(replica.zab.role(), RoleKind::Looking);
}

#[test]
fn a_later_round_of_an_observer_is_adopted() {
    let mut replica = Replica::started(3, 3, 1);
    let effects = replica.hear(4, looking(7, vote(1, zxid(1, 3), 2)));
    let expected = looking(7, vote(1, zxid(1, 3), 3));
    assert_eq!(notified(&effects), [(vec![1, 2], expected.clone()), (vec![4], expected)]);
}

#[test]
fn observers_do_not_answer_each_other_endlessly() {
    let mut replica = Replica::started(4, 3, 2);
    let other = looking(1, vote(1, zxid(1, 3), 5));
    assert_eq!(notified(&replica.hear(5, other.clone())).len(), 1, "it may count our vote");
    assert_eq!(notified(&replica.hear(5, other)), []);
}

#[test]
fn the_same_answer_is_not_repeated_immediately() {
    let mut replica = Replica::started(3, 5, 0);
    let smaller = looking(1, vote(1, zxid(1, 2), 1));
    assert_eq!(notified(&replica.hear(1, smaller.clone())).len(), 1);
    assert_eq!(notified(&replica.hear(1, smaller.clone())), [], "already answered");
    assert_eq!(notified(&replica.hear(2, smaller.clone())).len(), 1, "not answered yet");
    replica.now += 25;
    assert_eq!(notified(&replica.hear(1, smaller.clone())).len(), 1, "the answer may be lost");
    replica.hear(5, looking(1, vote(1, zxid(1, 4), 5)));
    assert_eq!(notified(&replica.hear(1, smaller)).len(), 1, "another vote");
}

/// During a reconfiguration, a quorum may need the vote of a replica that does not know the new
/// configuration yet.
#[test]
fn a_candidate_with_a_more_recent_history_need_not_be_a_known_voter() {
    let mut replica = Replica::started(3, 3, 1);
    let equal = vote(1, zxid(1, 3), 4);
    assert_eq!(notified(&replica.hear(1, looking(1, equal))), []);
    assert_eq!(replica.zab.role(), RoleKind::Looking);
    replica.hear(1, looking(1, vote(1, zxid(1, 4), 4)));
    assert_eq!(replica.zab.role(), RoleKind::Following(server(4)));
}

#[test]
fn the_vote_of_an_empty_replica_does_not_count() {
    let mut replica = Replica::started(3, 3, 0);
    let empty = Notification { data_state: EMPTY, ..looking(1, vote(1, zxid(1, 3), 3)) };
    replica.hear(1, empty.clone());
    replica.hear(2, empty);
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Looking, "two voters have lost their data");
    replica.hear(2, looking(1, vote(1, zxid(1, 3), 3)));
    assert_eq!(replica.zab.role(), RoleKind::Leading);
}

#[test]
fn a_new_ensemble_forms_when_all_voters_are_present_and_empty() {
    let mut replica = Replica::new(3, 3, 0, &Recovered::default());
    replica.step(Event::Start);
    let empty = Notification { data_state: EMPTY, ..looking(1, vote(0, Zxid::ZERO, 3)) };
    replica.hear(1, empty.clone());
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Looking, "2 may have data");
    replica.hear(2, empty);
    assert_eq!(replica.zab.role(), RoleKind::Leading);
}

#[test]
fn the_initialize_option_makes_votes_of_empty_replicas_count() {
    let initialize = Recovered { initialize: true, ..Recovered::default() };
    let mut replica = Replica::new(3, 3, 0, &initialize);
    replica.step(Event::Start);
    let data_state = DataState { initialized: true, has_data: false };
    replica.hear(1, Notification { data_state, ..looking(1, vote(0, Zxid::ZERO, 3)) });
    assert_eq!(replica.zab.role(), RoleKind::Leading);
}

#[test]
fn a_replica_that_lost_data_is_neither_counted_nor_treated_as_empty() {
    for last in [Zxid::ZERO, zxid(1, 2)] {
        let lost = Recovered {
            accepted_epoch: Epoch(1),
            last_logged: last,
            incomplete: true,
            initialize: true,
            ..Recovered::default()
        };
        let mut replica = Replica::new(3, 3, 0, &lost);
        replica.step(Event::Start);
        for id in [1, 2] {
            replica
                .hear(id, Notification { data_state: EMPTY, ..looking(1, vote(0, Zxid::ZERO, 3)) });
        }
        replica.pass(20);
        assert_eq!(replica.zab.role(), RoleKind::Looking, "other replicas may have lost data too");
        replica.hear(1, looking(1, vote(1, zxid(1, 3), 1)));
        replica.pass(20);
        assert_eq!(replica.zab.role(), RoleKind::Looking, "only one of three votes counts");
        replica.hear(2, looking(1, vote(1, zxid(1, 3), 1)));
        assert_eq!(replica.zab.role(), RoleKind::Following(server(1)));
    }
}

/// It needs the votes of a quorum for one leader, and that leader's own statement that it leads.
#[test]
fn zookeeper_1818_and_1732_item_30_a_late_replica_joins_the_established_leader() {
    let mut replica = Replica::started(1, 3, 0);
    replica.hear(2, settled(PeerState::Following, 40, 3));
    assert_eq!(replica.zab.role(), RoleKind::Looking);
    let other = Notification { vote: vote(2, zxid(2, 7), 3), ..settled(PeerState::Leading, 41, 3) };
    let effects = replica.hear(3, other);
    assert_eq!(replica.zab.role(), RoleKind::Following(server(3)), "zxid and round may differ");
    assert!(matches!(effects.last(), Some(Effect::ChangeRole { .. })), "{effects:?}");
    assert!(effects.iter().any(|e| matches!(e, Effect::Connect { peer: ServerId(3) })));
}

#[test]
fn a_replica_does_not_join_a_leader_without_a_quorum() {
    let mut replica = Replica::started(1, 5, 0);
    replica.hear(3, settled(PeerState::Leading, 40, 3));
    replica.hear(2, settled(PeerState::Following, 40, 3));
    assert_eq!(replica.zab.role(), RoleKind::Looking, "two of five");
}

#[test]
fn a_replica_with_a_leader_answers_notifications() {
    let mut replica = Replica::serving_follower(1);
    let effects = replica.hear(2, looking(70, vote(1, zxid(1, 1), 2)));
    let [(to, notification)] = &notified(&effects)[..] else { panic!("{effects:?}") };
    assert_eq!((to.as_slice(), notification.state), ([2].as_slice(), PeerState::Following));
    assert_eq!(notification.vote.leader, server(3));
    assert_eq!(notification.vote.epoch, Epoch(2), "ZOOKEEPER-1732");
    assert!(replica.zab.is_serving());
}

#[test]
fn observer_follows_and_never_votes() {
    let mut replica = Replica::started(4, 3, 1);
    replica.hear(1, looking(1, vote(1, zxid(1, 3), 3)));
    replica.hear(2, looking(1, vote(1, zxid(1, 3), 3)));
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Looking);
    replica.hear(2, settled(PeerState::Following, 1, 3));
    replica.hear(3, settled(PeerState::Leading, 1, 3));
    assert_eq!(replica.zab.role(), RoleKind::Observing(server(3)));
}

#[test]
fn an_unanswered_vote_is_sent_again_at_increasing_intervals() {
    let mut replica = Replica::started(1, 3, 0);
    let mut intervals = Vec::new();
    for _ in 0..8 {
        let deadline = replica.zab.deadline().unwrap();
        intervals.push(deadline - replica.now);
        let effects = replica.pass(deadline - replica.now);
        assert_eq!(notified(&effects).len(), 1);
    }
    assert!(intervals[0] >= 37 && intervals[0] <= 63, "{intervals:?}");
    assert!(intervals[7] >= 750 && intervals[7] <= 1_250, "{intervals:?}");
}

#[test]
fn a_follower_repeats_the_round_in_which_its_leader_votes_for_a_better_candidate() {
    let mut replica = Replica::with_history(1, 3, 0);
    replica.follow(2);
    let better = looking(1, vote(10, zxid(9, 9), 3));
    assert_eq!(looked(&replica.hear(3, better.clone())), None, "replica 2 may still lead");
    let effects = replica.hear(2, better.clone());
    assert_eq!(looked(&effects), Some("leader voted for another replica"));
    replica.hear(2, better.clone());
    replica.hear(3, better);
    assert_eq!(replica.zab.role(), RoleKind::Following(server(3)));
}

/// Returns replica 3 after no voter has connected to it, and its first notification afterwards.
fn not_reached() -> (Replica, Notification) {
    let mut replica = Replica::with_history(3, 3, 0);
    replica.elect();
    let effects = replica.pass(1_000);
    assert_eq!(looked(&effects), Some("no quorum of followers connected"));
    (replica, notified(&effects).remove(0).1)
}

#[test]
fn a_leader_that_was_not_reached_supports_a_candidate_with_the_same_history() {
    let (mut replica, Notification { round, .. }) = not_reached();
    let vote =
        |counter, leader| Vote { epoch: Epoch(1), zxid: zxid(1, counter), leader: server(leader) };
    replica.hear(2, looking(round, vote(2, 2)));
    assert_eq!(replica.zab.role(), RoleKind::Looking, "its history is older");
    replica.hear(1, looking(round, vote(3, 1)));
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Following(server(1)));
}

#[test]
fn a_blank_vote_is_ignored_and_ends_if_no_other_replica_is_elected() {
    let (mut replica, blank) = not_reached();
    let mut empty = Replica::new(1, 3, 0, &recovered(0, 0, Zxid::ZERO, Zxid::ZERO));
    empty.step(Event::Start);
    assert_eq!(notified(&empty.hear(3, blank))[0].1.vote.leader, server(1));
    assert_eq!(notified(&replica.pass(1_000))[0].1.vote.leader, server(3));
}

/// Returns replica 5 of five after it has withdrawn, because only replica 4 has voted for it.
fn without_quorum() -> Replica {
    let mut replica = Replica::started(5, 5, 0);
    replica.hear(4, looking(1, vote(1, zxid(1, 3), 5)));
    assert!(notified(&replica.pass(499)).iter().all(|(_, sent)| sent.round == 1));
    assert_eq!(notified(&replica.pass(1))[0].1, looking(2, Vote::BLANK));
    replica
}

#[test]
fn a_candidate_with_too_few_votes_withdraws_until_another_voter_appears() {
    let mut replica = without_quorum();
    let effects = replica.hear(4, looking(2, vote(1, zxid(1, 3), 4)));
    assert_eq!(notified(&effects)[0].1.vote.leader, server(4));
    let effects = replica.hear(1, looking(1, vote(1, zxid(1, 3), 1)));
    assert_eq!(notified(&effects)[0].1, looking(3, vote(1, zxid(1, 3), 5)));
}

#[test]
fn a_candidate_without_any_other_vote_does_not_withdraw() {
    let mut replica = Replica::started(5, 5, 0);
    assert_eq!(notified(&replica.pass(60_000))[0].1, looking(1, vote(1, zxid(1, 3), 5)));
}

#[test]
fn a_replica_stops_connecting_to_a_candidate_that_has_withdrawn_through_others() {
    let mut replica = Replica::started(1, 5, 0);
    for id in [2, 4] {
        replica.hear(id, looking(1, vote(1, zxid(1, 3), 5)));
    }
    assert_eq!(replica.zab.role(), RoleKind::Following(server(5)));
    let effects = replica.hear(4, looking(2, vote(1, zxid(1, 3), 4)));
    assert_eq!(looked(&effects), Some("another election has begun"));
}

#[test]
fn a_long_search_asks_the_observers_too() {
    let mut replica = Replica::with_history(1, 3, 1);
    assert_eq!(notified(&replica.step(Event::Start))[0].0, [2, 3]);
    let asked: Vec<_> = (0..10).map(|_| notified(&replica.pass(60_000))[0].0.clone()).collect();
    assert_eq!([&asked[0][..], &asked[9]], [&[2, 3][..], &[2, 3, 4]]);
}

#[test]
fn replicas_that_join_a_leader_do_not_restart_each_other() {
    let mut replica = Replica::started(1, 5, 0);
    let settled = |state| Notification { state, ..looking(7, vote(2, zxid(1, 3), 5)) };
    replica.hear(5, settled(PeerState::Leading));
    for id in [3, 4] {
        replica.hear(id, settled(PeerState::Following));
    }
    assert_eq!(replica.zab.role(), RoleKind::Following(server(5)));
    assert_eq!(looked(&replica.hear(2, looking(8, vote(1, zxid(1, 3), 2)))), None);
    let effects = replica.hear(5, looking(8, vote(2, zxid(1, 3), 5)));
    assert_eq!(looked(&effects), Some("leader stepped down"));
}

#[test]
fn a_voter_that_reaches_only_its_candidate_follows_it_once_that_leads() {
    let mut replica = Replica::started(1, 5, 0);
    replica.hear(5, looking(1, vote(1, zxid(1, 3), 5)));
    assert_eq!(replica.zab.role(), RoleKind::Looking);
    replica.hear(5, settled(PeerState::Leading, 1, 5));
    assert_eq!(replica.zab.role(), RoleKind::Following(server(5)));
}

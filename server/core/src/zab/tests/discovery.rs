//! Discovery (Zab paper, section 4, phase 1): the choice of an epoch that is newer than any that a
//! quorum has promised, and the conditions for promising it.

use super::*;

fn follower_of_3(accepted: u32, current: u32) -> Replica {
    let mut replica = Replica::new(1, 3, 0, &recovered(accepted, current, zxid(1, 3), zxid(1, 3)));
    replica.follow(3);
    replica
}

/// Reconnects to replica 3, with connection 10 instead of 9.
fn connect_again(replica: &mut Replica) {
    replica.step(Event::Disconnected(PeerConnectionId(9)));
    let vote = Vote { epoch: Epoch(9), zxid: zxid(9, 9), leader: server(3) };
    replica.hear(3, looking(2, vote));
    replica.pass(20);
    replica.connect_to(3, 10);
}

#[test]
fn the_new_epoch_is_above_all_epochs_accepted_by_a_quorum() {
    let mut replica = Replica::elected_leader();
    let effects = replica.packet(1, Packet::FollowerInfo(learner_info(6)));
    assert!(matches!(effects[0], Effect::PersistAcceptedEpoch { epoch: Epoch(7), .. }));
    assert_eq!(sent(&effects, 1), [Packet::LeaderInfo { epoch: Epoch(7), counts: true }]);
}

#[test]
fn a_leader_sends_no_history_before_its_own_promise_is_durable() {
    let mut replica = Replica::elected_leader();
    replica.learner_connects(2);
    let promise = last_ticket(&replica.packet(1, Packet::FollowerInfo(learner_info(1)))).unwrap();
    replica.packet(2, Packet::FollowerInfo(learner_info(1)));
    for id in [1, 2] {
        let ack = Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 3)));
        assert!(replica.packet(id, ack).is_empty());
    }
    let effects = replica.step(Event::Durable(promise));
    assert!(sent(&effects, 1).contains(&Packet::NewLeader { epoch: Epoch(2) }));
}

#[test]
fn a_follower_with_a_more_recent_history_is_not_counted_if_the_others_suffice() {
    let mut replica = Replica::with_history(3, 3, 0);
    replica.elect();
    for id in [1, 2] {
        replica.learner_connects(id);
        replica.packet_and_sync(id.into(), Packet::FollowerInfo(learner_info(1)));
    }
    let ack = |last| Packet::AckEpoch(AckEpoch::forged(Epoch(1), last));
    assert!(replica.packet(2, ack(zxid(1, 4))).is_empty());
    let effects = replica.packet(1, ack(zxid(1, 3)));
    assert_eq!(sent(&effects, 2)[0], Packet::Trunc { zxid: zxid(1, 3) });
}

/// ZOOKEEPER-2959.
#[test]
fn observers_affect_neither_the_epoch_nor_the_quorum() {
    let mut replica = Replica::with_history(3, 3, 1);
    replica.elect();
    replica.learner_connects(4);
    let effects = replica.packet(4, Packet::ObserverInfo(learner_info(50)));
    assert!(effects.is_empty(), "{effects:?}");
    replica.learner_connects(1);
    let effects = replica.packet(1, Packet::FollowerInfo(learner_info(1)));
    assert!(matches!(effects[0], Effect::PersistAcceptedEpoch { epoch: Epoch(2), .. }));
}

#[test]
fn an_empty_replica_does_not_count_towards_the_quorum_for_an_epoch() {
    let mut replica = Replica::elected_leader();
    let info = LearnerInfo { data_state: EMPTY, ..learner_info(0) };
    assert!(replica.packet(1, Packet::FollowerInfo(info)).is_empty());
}

#[test]
fn a_promise_is_sent_once_it_is_durable() {
    let mut replica = follower_of_3(1, 1);
    let effects = replica.packet(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    assert!(matches!(effects[..], [Effect::PersistAcceptedEpoch { epoch: Epoch(2), .. }]));
    let effects = replica.step(Event::Durable(last_ticket(&effects).unwrap()));
    let [Packet::AckEpoch(ack)] = &sent(&effects, 9)[..] else { panic!("{effects:?}") };
    assert!(ack.is_promise());
    assert_eq!((ack.current_epoch, ack.last_zxid), (Epoch(1), zxid(1, 3)));
}

/// Two candidates may have chosen the same number, so a repeated ACKEPOCH is not a promise.
#[test]
fn an_epoch_promised_to_another_leader_is_not_promised_again() {
    let mut replica = follower_of_3(2, 1);
    let effects = replica.packet(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    let [Packet::AckEpoch(ack)] = &sent(&effects, 9)[..] else { panic!("{effects:?}") };
    assert!(!ack.is_promise());
}

#[test]
fn an_epoch_below_the_promised_one_is_rejected() {
    let mut replica = follower_of_3(3, 1);
    let effects = replica.packet(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    assert_eq!(looked(&effects), Some("leader's epoch is below the promised one"));
    assert!(sent(&effects, 9).is_empty());
}

#[test]
fn a_promise_counts_again_after_reconnecting_to_the_same_leader() {
    let mut replica = follower_of_3(1, 1);
    replica.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    connect_again(&mut replica);
    let effects = replica.packet(10, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    let [Packet::AckEpoch(ack)] = &sent(&effects, 10)[..] else { panic!("{effects:?}") };
    assert!(ack.is_promise());
}

#[test]
fn a_pending_promise_is_completed_even_if_it_does_not_count() {
    let mut replica = follower_of_3(1, 1);
    let info = Packet::LeaderInfo { epoch: Epoch(2), counts: false };
    let promising = replica.packet(9, info.clone());
    connect_again(&mut replica);
    let effects = replica.packet(10, info);
    assert!(effects.is_empty(), "{effects:?}");
    let effects = replica.step(Event::Durable(last_ticket(&promising).unwrap()));
    let [Packet::AckEpoch(ack)] = &sent(&effects, 10)[..] else { panic!("{effects:?}") };
    assert!(!ack.is_promise());
}

#[test]
fn leader_adopts_the_epoch_on_a_quorum_of_promises() {
    let mut replica = Replica::started(5, 5, 0);
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(5) };
    replica.hear(1, looking(1, vote));
    replica.hear(2, looking(1, vote));
    for id in [1, 2] {
        replica.learner_connects(id);
        replica.packet_and_sync(id.into(), Packet::FollowerInfo(learner_info(1)));
    }
    let ack = Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 3)));
    assert!(replica.packet(1, ack.clone()).is_empty(), "two of five");
    let effects = replica.packet(2, ack);
    assert!(
        matches!(effects[0], Effect::PersistCurrentEpoch { epoch: Epoch(2), .. }),
        "{effects:?}"
    );
}

/// Histories are compared by currentEpoch, then by the last zxid.
#[test]
fn a_leader_steps_down_if_a_follower_has_a_more_recent_history() {
    for (epoch, last) in [(1, zxid(1, 4)), (2, zxid(1, 1))] {
        let mut replica = Replica::elected_leader();
        replica.packet_and_sync(1, Packet::FollowerInfo(learner_info(2)));
        let ack = AckEpoch::forged(Epoch(epoch), last);
        let effects = replica.packet(1, Packet::AckEpoch(ack));
        assert_eq!(looked(&effects), Some("follower has a more recent history"));
    }
}

/// Elects replica 5 of five, and lets the voters 1 to 3 connect. Returns the ticket of its promise.
fn elect_among_five(replica: &mut Replica, round: u64) -> DiskTicket {
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(5) };
    let mut effects = Vec::new();
    for id in [1, 2] {
        replica.hear(id, looking(round, vote));
    }
    for id in [1, 2, 3] {
        replica.learner_connects(id);
        effects.extend(replica.packet(id.into(), Packet::FollowerInfo(learner_info(1))));
    }
    // It may wait for further votes.
    effects.extend(replica.pass(20));
    last_ticket(&effects).expect("a promise")
}

/// Lets voter 1 promise with the leader's history, and voter 2 with a longer one.
fn answer_with_one_ahead(replica: &mut Replica) {
    for (connection, counter) in [(1, 3), (2, 4)] {
        replica.packet(connection, Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, counter))));
    }
}

#[test]
fn a_leader_does_not_wait_for_a_hanging_disk_if_a_voter_that_is_ahead_can_lead() {
    for own_disk_hangs in [false, true] {
        let mut replica = Replica::started(5, 5, 0);
        let promise = elect_among_five(&mut replica, 1);
        answer_with_one_ahead(&mut replica);
        if own_disk_hangs {
            replica.packet(3, Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 3))))
        } else {
            replica.step(Event::Durable(promise))
        };
        assert_eq!(looked(&replica.pass(499)), None);
        assert_eq!(looked(&replica.pass(100)), Some("follower has a more recent history"));
    }
}

#[test]
fn a_leader_defers_only_once_to_a_voter_that_may_be_unable_to_lead() {
    let mut replica = Replica::started(5, 5, 0);
    for (round, steps_down) in [(1, true), (2, false)] {
        let promise = elect_among_five(&mut replica, round);
        replica.step(Event::Durable(promise));
        answer_with_one_ahead(&mut replica);
        assert_eq!(looked(&replica.pass(5_000)).is_some(), steps_down);
    }
    let effects = replica.packet(3, Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 3))));
    assert!(matches!(effects[0], Effect::PersistCurrentEpoch { .. }), "{effects:?}");
}

#[test]
fn a_voter_that_promised_a_later_epoch_causes_an_election() {
    let mut replica = Replica::serving_leader();
    replica.learner_connects(2);
    let effects = replica.packet(2, Packet::FollowerInfo(learner_info(5)));
    assert_eq!(looked(&effects), Some("voter has promised a later epoch"));
}

#[test]
fn a_leader_that_is_a_quorum_by_itself_overtakes_the_epochs_of_other_voters() {
    let mut leader = Replica::heavy_leader();
    leader.learner_connects(2);
    let effects = leader.packet_and_sync(2, Packet::FollowerInfo(learner_info(50)));
    assert_eq!(looked(&effects), Some("voter has promised a later epoch"));
    leader.wait_until_serving();
    assert_eq!(leader.zab.current_epoch(), Epoch(51));
}

#[test]
fn a_learner_with_a_newer_configuration_is_rejected() {
    let mut replica = Replica::elected_leader();
    let info = LearnerInfo { configuration: zxid(1, 1), ..learner_info(1) };
    let effects = replica.packet(1, Packet::FollowerInfo(info));
    assert!(effects.iter().any(|e| matches!(e, Effect::Disconnect(PeerConnectionId(1)))));
}

#[test]
fn packets_that_arrive_before_the_election_ends_are_handled_later() {
    let mut replica = Replica::started(3, 3, 0);
    replica.learner_connects(1);
    replica.packet(1, Packet::FollowerInfo(learner_info(1)));
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(3) };
    let effects = replica.hear(1, looking(1, vote));
    assert!(effects.iter().any(|e| matches!(e, Effect::PersistAcceptedEpoch { .. })));
}

#[test]
fn second_connection_of_a_learner_replaces_the_first() {
    let mut replica = Replica::elected_leader();
    replica.packet_and_sync(1, Packet::FollowerInfo(learner_info(1)));
    let (connection, peer) = (PeerConnectionId(77), server(1));
    replica.step(Event::Connected { connection, peer, outgoing: false });
    let effects = replica.packet(77, Packet::FollowerInfo(learner_info(1)));
    assert!(matches!(effects[0], Effect::Disconnect(PeerConnectionId(1))), "{effects:?}");
    assert_eq!(sent(&effects, 77), [Packet::LeaderInfo { epoch: Epoch(2), counts: true }]);
    assert!(
        replica.packet(1, Packet::Sync { token: SyncToken::Serial(1) }).is_empty(),
        "closed connection"
    );
}

#[test]
fn a_follower_keeps_early_learners_until_it_is_appointed() {
    let introduces = Packet::FollowerInfo(learner_info(1));
    let mut replica = Replica::serving_follower(1);
    replica.learner_connects(2);
    assert!(replica.packet(2, introduces.clone()).is_empty());
    let effects = replica.packet(9, Packet::Handover { successor: server(1) });
    assert!(effects.iter().any(|e| matches!(e, Effect::PersistAcceptedEpoch { .. })));

    let mut replica = Replica::serving_follower(1);
    replica.learner_connects(2);
    replica.packet(2, introduces);
    assert_eq!(replica.zab.deadline(), Some(replica.now + 50));
    let effects = replica.pass(50);
    assert!(matches!(effects[..], [Effect::Disconnect(PeerConnectionId(2))]), "{effects:?}");
}

/// Its disk was replaced after the others voted for it.
#[test]
fn a_replica_without_data_does_not_lead_replicas_with_data() {
    let mut replica = Replica::new(3, 3, 0, &Recovered::default());
    replica.step(Event::Start);
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: ServerId(3) };
    replica.hear(1, looking(5, vote));
    replica.hear(2, looking(5, vote));
    assert_eq!(replica.zab.role(), RoleKind::Leading);
    replica.learner_connects(1);
    replica.packet(1, Packet::FollowerInfo(learner_info(1)));
    replica.learner_connects(2);
    let effects = replica.packet(2, Packet::FollowerInfo(learner_info(1)));
    assert_eq!(looked(&effects), Some("lost the history for which it was elected"));
    assert_eq!(last_ticket(&effects), None, "it promises nothing");
}

//! Timeouts and the clean shutdown of a leader.

use znodefs_wire::SessionId;

use super::*;

/// tickTime 2 s, syncLimit 5, initLimit 10.
const TICK_MS: u64 = 2_000;

fn pings(effects: &[Effect], connection: u64) -> usize {
    sent(effects, connection).iter().filter(|p| matches!(p, Packet::Ping { .. })).count()
}

#[test]
fn a_leader_pings_twice_per_tick() {
    let mut leader = Replica::serving_leader();
    let mut count = 0;
    for _ in 0..4 {
        let deadline = leader.zab.deadline().unwrap();
        let effects = leader.pass(deadline - leader.now);
        count += pings(&effects, 1);
        leader.packet(
            1,
            Packet::Ping { sequence: count as u64, peer_timeout_ms: None, touched: Vec::new() },
        );
    }
    assert_eq!(count, 4);
    assert!(leader.now <= 1_000 + 2 * TICK_MS);
}

#[test]
fn a_silent_follower_is_disconnected_after_sync_limit() {
    let mut leader = Replica::serving_leader();
    leader.pass(5 * TICK_MS - 1_000);
    assert!(leader.zab.is_serving());
    let effects = leader.pass(TICK_MS);
    assert!(effects.iter().any(|e| matches!(e, Effect::Disconnect(PeerConnectionId(1)))));
    assert_eq!(looked(&effects), Some("lost quorum of followers"));
    let reason = leader.zab.disconnect_reason(PeerConnectionId(1));
    assert!(reason.is_some_and(|reason| reason.contains("silent")), "{reason:?}");
}

/// Returns a leader that has committed a proposal with follower 1, and without follower 2.
fn leader_with_a_lagging_follower() -> Replica {
    let mut leader = Replica::serving_leader();
    leader.join(2);
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 0))));
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 1))));
    leader
}

#[test]
fn a_follower_that_acknowledges_no_proposals_is_disconnected() {
    let mut leader = leader_with_a_lagging_follower();
    for sequence in 1..=12 {
        leader.pass(TICK_MS / 2);
        for id in [1, 2] {
            leader
                .packet(id, Packet::Ping { sequence, peer_timeout_ms: None, touched: Vec::new() });
        }
    }
    assert!(leader.zab.is_serving());
    assert!(!leader.zab.learners.is_empty());
    let Role::Leading(role) = &leader.zab.role else { panic!() };
    assert!(role.handler(server(2)).is_none(), "it has lagged behind the quorum for syncLimit");
    assert!(role.handler(server(1)).is_some());
}

#[test]
fn a_lagging_follower_stays_while_the_quorum_needs_it() {
    let mut leader = leader_with_a_lagging_follower();
    leader.step(Event::Disconnected(PeerConnectionId(1)));
    for sequence in 1..=12 {
        assert_eq!(looked(&leader.pass(TICK_MS / 2)), None);
        leader.packet(2, Packet::Ping { sequence, peer_timeout_ms: None, touched: Vec::new() });
    }
    leader.step_and_sync(Event::Propose(vec![entry(2, 2)]));
    let effects = leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 2))));
    assert_eq!(delivered(&effects), [zxid(2, 2)]);
}

#[test]
fn follower_leaves_a_silent_leader_after_sync_limit() {
    let mut replica = Replica::serving_follower(1);
    assert_eq!(replica.zab.deadline(), Some(replica.now + 5 * TICK_MS + 1));
    let effects = replica.pass(5 * TICK_MS);
    assert!(effects.is_empty());
    let effects = replica.pass(1);
    assert_eq!(looked(&effects), Some("leader was silent for longer than syncLimit"));
    assert!(matches!(effects[0], Effect::StopServing));
}

#[test]
fn a_follower_starts_an_election_when_it_loses_its_leader() {
    let mut replica = Replica::serving_follower(1);
    let effects = replica.step(Event::Disconnected(PeerConnectionId(9)));
    assert_eq!(looked(&effects), Some("lost connection to the leader"));
    assert_eq!(notified(&effects).len(), 1);
}

#[test]
fn a_learner_retries_the_connection_to_its_leader() {
    let mut replica = Replica::started(1, 3, 0);
    let vote = Vote { epoch: Epoch(9), zxid: zxid(9, 9), leader: server(3) };
    replica.hear(3, looking(1, vote));
    replica.pass(20);
    replica.step(Event::ConnectFailed { peer: server(3) });
    let retry = replica.zab.deadline().unwrap() - replica.now;
    assert!((20..=30).contains(&retry), "{retry}");
    let effects = replica.pass(retry);
    assert!(matches!(effects[..], [Effect::Connect { peer: ServerId(3) }]));
    let effects = replica.pass(1_000);
    assert_eq!(looked(&effects), Some("cannot connect to the leader"));
}

/// ZOOKEEPER-3109: a voter changes its mind just before the leader activates; ZooKeeper's leader
/// waits initLimit.
#[test]
fn zookeeper_3109_item_31_a_leader_without_followers_steps_down_before_init_limit() {
    let mut leader = Replica::with_history(3, 3, 0);
    leader.elect();
    leader.step(Event::LinkUp(server(2)));
    let elsewhere = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(2) };
    leader.hear(1, looking(50, elsewhere));
    assert_eq!(leader.zab.role(), RoleKind::Leading);
    let effects = leader.hear(2, looking(50, elsewhere));
    assert_eq!(looked(&effects), Some("too many voters are looking for another leader"));

    let mut leader = Replica::with_history(3, 3, 0);
    leader.elect();
    let effects = leader.pass(1_000);
    assert_eq!(looked(&effects), Some("no quorum of followers connected"));
}

#[test]
fn failed_elections_increase_the_wait_for_followers() {
    let mut leader = Replica::with_history(3, 3, 0);
    leader.elect();
    leader.pass(1_000);
    // It abstains first.
    leader.pass(1_000);
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(3) };
    leader.hear(1, looking(leader.zab.election.round(), vote));
    leader.pass(20);
    assert_eq!(leader.zab.role(), RoleKind::Leading);
    assert!(leader.pass(1_000).is_empty());
    let effects = leader.pass(1_000);
    assert_eq!(looked(&effects), Some("no quorum of followers connected"));
}

#[test]
fn a_leader_that_shuts_down_appoints_the_follower_with_the_longest_history() {
    let mut leader = Replica::serving_leader();
    leader.join(2);
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 0))));
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    assert!(leader.step(Event::Shutdown).is_empty(), "2.1 is not committed yet");
    assert_eq!(leader.zab.next_zxid(), None);
    let effects = leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 1))));
    let handover = Packet::Handover { successor: server(1) };
    for follower in [1, 2] {
        assert_eq!(sent(&effects, follower), [commit(2, 1), handover.clone()]);
    }
    assert!(matches!(effects.last(), Some(Effect::Retired)), "{effects:?}");
}

/// Returns a leader with two followers that has begun a transfer to 1 while 2.1 is uncommitted.
fn transferring_leader() -> Replica {
    let mut leader = Replica::serving_leader();
    leader.join(2);
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 0))));
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    assert!(leader.step(Event::TransferLeader(server(1))).is_empty());
    assert_eq!(leader.zab.next_zxid(), None);
    leader
}

#[test]
fn a_transfer_waits_for_the_requested_successor_and_the_leader_follows_it() {
    let mut leader = transferring_leader();
    let effects = leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 1))));
    assert_eq!(sent(&effects, 1), [commit(2, 1)]);
    let effects = leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 1))));
    assert_eq!(sent(&effects, 2), [Packet::Handover { successor: server(1) }]);
    assert_eq!(leader.zab.role(), RoleKind::Following(server(1)));
}

#[test]
fn another_voter_takes_over_if_the_requested_successor_is_lost() {
    let mut leader = transferring_leader();
    leader.step(Event::Disconnected(crate::zab::PeerConnectionId(1)));
    leader.pass(20);
    assert_eq!(leader.zab.role(), RoleKind::Following(server(2)));
}

#[test]
fn a_shutdown_during_a_transfer_retires_the_leader() {
    let mut leader = transferring_leader();
    leader.step(Event::Shutdown);
    assert!(matches!(leader.pass(20).last(), Some(Effect::Retired)));
}

#[test]
fn the_wait_for_commits_during_a_shutdown_is_limited() {
    let mut leader = Replica::serving_leader();
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    leader.step(Event::Shutdown);
    assert_eq!(leader.zab.deadline(), Some(leader.now + 20));
    let effects = leader.pass(20);
    assert!(matches!(effects.last(), Some(Effect::Retired)));
}

#[test]
fn an_appointed_successor_leads_without_an_election() {
    let mut successor = Replica::serving_follower(1);
    let effects = successor.packet(9, Packet::Handover { successor: server(1) });
    assert_eq!(successor.zab.role(), RoleKind::Leading);
    assert!(matches!(effects[0], Effect::StopServing));

    let mut other = Replica::serving_follower(2);
    let effects = other.packet(9, Packet::Handover { successor: server(1) });
    assert_eq!(other.zab.role(), RoleKind::Following(server(1)));
    assert!(effects.iter().any(|e| matches!(e, Effect::Connect { peer: ServerId(1) })));
}

/// Returns replica 1 of three, which replica 3 has appointed in round 2.
fn successor() -> Replica {
    let mut successor = Replica::serving_follower(1);
    successor.step(Event::LinkUp(server(2)));
    successor.packet(9, Packet::Handover { successor: server(1) });
    successor
}

fn names(leader: u32, state: PeerState, round: u64) -> Notification {
    let vote = Vote { epoch: Epoch(2), zxid: zxid(1, 3), leader: server(leader) };
    Notification { state, ..looking(round, vote) }
}

#[test]
fn a_successor_holds_an_election_if_the_only_other_voter_has_missed_the_appointment() {
    // After a restart, and after a lost connection.
    for round in [1, 2] {
        let mut successor = successor();
        let missed = names(2, PeerState::Looking, round);
        assert_eq!(looked(&successor.hear(2, missed.clone())), None, "replica 3 may follow");
        successor.step(Event::LinkDown(server(3)));
        successor.hear(2, missed);
        assert_eq!(successor.zab.role(), RoleKind::Looking);
    }
}

#[test]
fn a_successor_steps_down_if_the_others_have_elected_one_of_themselves() {
    let mut successor = successor();
    successor.hear(3, names(2, PeerState::Following, 2));
    successor.hear(2, names(2, PeerState::Leading, 2));
    assert_eq!(successor.zab.role(), RoleKind::Looking);
}

#[test]
fn a_successor_waits_for_a_voter_that_has_come_round() {
    let mut successor = successor();
    successor.hear(2, names(3, PeerState::Following, 1));
    successor.hear(2, names(1, PeerState::Following, 2));
    successor.hear(3, names(3, PeerState::Looking, 1));
    assert_eq!(successor.zab.role(), RoleKind::Leading);
}

/// ZOOKEEPER-1366: time is what the driver's monotonic clock says, and it never goes back.
#[test]
fn zookeeper_1366_item_33_a_clock_that_goes_back_has_no_effect() {
    let mut replica = Replica::serving_follower(1);
    let deadline = replica.zab.deadline();
    replica.now = 0;
    replica.packet(9, Packet::Ping { sequence: 1, peer_timeout_ms: None, touched: Vec::new() });
    assert_eq!(replica.zab.deadline(), deadline);
    assert!(replica.zab.is_serving());
}

fn with_peer_timeout(id: u32) -> Replica {
    let mut replica = Replica::with_history(id, 3, 0);
    replica.zab.state.settings.peer_timeout_ms = Some(1_000);
    replica
}

fn ping(sequence: u64, peer_timeout_ms: Option<u64>) -> Packet {
    Packet::Ping { sequence, peer_timeout_ms, touched: Vec::new() }
}

/// Returns the time until a replica that hears nothing stops serving clients.
fn silence_borne(replica: &mut Replica) -> u64 {
    let start = replica.now;
    while replica.zab.is_serving() {
        replica.pass(replica.zab.deadline().unwrap() - replica.now);
    }
    replica.now - start
}

#[test]
fn a_follower_uses_the_peer_timeout_only_if_its_leader_announces_one() {
    for (own, announced, expected) in [
        (Some(1_000), Some(1_000), 1_001),
        (Some(1_000), Some(3_000), 3_001),
        (Some(3_000), Some(1_000), 3_001),
        (Some(1_000), None, 5 * TICK_MS + 1),
        (None, Some(1_000), 5 * TICK_MS + 1),
    ] {
        let mut follower = Replica::with_history(1, 3, 0);
        follower.zab.state.settings.peer_timeout_ms = own;
        follower.follow_to_broadcast();
        follower.packet(9, ping(1, announced));
        assert_eq!(silence_borne(&mut follower), expected, "{own:?}, {announced:?}");
    }
}

#[test]
fn a_leader_that_hears_nothing_gives_up_no_later_than_its_followers() {
    for answer_ms in [0, 1, 100, 199] {
        let mut leader = with_peer_timeout(3);
        leader.establish();
        assert_eq!(sent(&leader.pass(0), 1), [ping(1, Some(1_000))]);
        leader.now += answer_ms;
        leader.packet(1, ping(1, None));
        assert_eq!(answer_ms + silence_borne(&mut leader), 1_000);
    }
}

#[test]
fn a_follower_that_still_applies_its_history_has_sync_limit() {
    let mut leader = with_peer_timeout(3);
    leader.establish();
    assert!(silence_borne(&mut leader) > 5 * TICK_MS);
}

#[test]
fn a_follower_that_is_as_slow_as_the_quorum_stays() {
    let mut leader = Replica::serving_leader();
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    for sequence in 1..=30 {
        leader.pass(TICK_MS / 2);
        leader.packet(1, ping(sequence, None));
    }
    assert!(leader.zab.is_serving());
}

/// Returns the time until a replica that gets only this event, every 400 ms, stops serving clients.
fn borne_with(replica: &mut Replica, event: &Event) -> u64 {
    let start = replica.now;
    while replica.zab.is_serving() && replica.now < start + 60_000 {
        replica.step(event.clone());
        replica.pass(400);
    }
    replica.now - start
}

/// Returns a leader and a follower that have exchanged a ping, each with its peer and connection.
fn pair() -> [(Replica, ServerId, PeerConnectionId); 2] {
    let mut leader = with_peer_timeout(3);
    leader.establish();
    leader.pass(0);
    leader.packet(1, ping(1, None));
    let mut follower = with_peer_timeout(1);
    follower.follow_to_broadcast();
    follower.packet(9, ping(1, Some(1_000)));
    [(leader, server(1), PeerConnectionId(1)), (follower, server(3), PeerConnectionId(9))]
}

#[test]
fn heartbeats_replace_pings_for_at_most_init_limit() {
    for (mut replica, from, _) in pair() {
        let heartbeat = Event::Heartbeat(from);
        assert_eq!(borne_with(&mut replica, &heartbeat), 10 * TICK_MS + 400);
    }
    for (mut replica, ..) in pair() {
        let of_another = Event::Heartbeat(server(2));
        assert_eq!(borne_with(&mut replica, &of_another), 1_200);
    }
}

#[test]
fn parts_of_a_message_are_a_sign_of_life() {
    for (mut replica, _, connection) in pair() {
        assert_eq!(borne_with(&mut replica, &Event::Progress(connection)), 60_000);
    }
}

#[test]
fn a_snapshot_may_take_longer_than_init_limit_while_its_parts_arrive() {
    let mut follower = Replica::with_history(1, 3, 0);
    follower.follow(3);
    follower.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    for _ in 0..5 {
        assert_eq!(looked(&follower.pass(9 * TICK_MS)), None);
        follower.step(Event::Progress(PeerConnectionId(9)));
    }
    let effects = follower.pass(10 * TICK_MS);
    assert_eq!(looked(&effects), Some("synchronization took longer than initLimit"));
}

#[test]
fn progress_changes_no_deadline_before_or_after_the_synchronization() {
    let mut follower = Replica::with_history(1, 3, 0);
    follower.follow(3);
    let deadline = follower.zab.deadline();
    follower.pass(1);
    follower.step(Event::Progress(PeerConnectionId(9)));
    assert_eq!(follower.zab.deadline(), deadline);

    let mut follower = Replica::serving_follower(1);
    follower.step(Event::Progress(PeerConnectionId(9)));
    for sequence in 1..=20 {
        assert_eq!(looked(&follower.pass(TICK_MS)), None);
        follower.packet(9, ping(sequence, None));
    }
}

#[test]
fn a_follower_reports_by_itself_while_pings_wait_after_proposals() {
    let [_, (mut follower, ..)] = pair();
    follower.pass(200);
    assert_eq!(pings(&follower.packet(9, proposal(&[entry(2, 1)])), 9), 0);
    follower.pass(200);
    follower.step(Event::SessionTouched { session_id: SessionId(7), timeout_ms: 4_000 });
    let effects = follower.packet(9, proposal(&[entry(2, 2)]));
    assert_eq!(
        sent(&effects, 9),
        [Packet::Ping { sequence: 0, peer_timeout_ms: None, touched: vec![(SessionId(7), 4_000)] }]
    );
}

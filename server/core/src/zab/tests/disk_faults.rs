//! A full or stalled disk: the replica leaves the ensemble and returns with the data that is on
//! disk.

use super::*;

fn on_disk(epoch: u32, last: Zxid, delivered: Zxid) -> Event {
    let epoch = Epoch(epoch);
    Event::DiskHasRoom(OnDisk {
        accepted_epoch: epoch,
        current_epoch: epoch,
        last_logged: last,
        delivered,
    })
}

#[test]
fn a_leader_with_a_full_disk_appoints_a_successor() {
    let mut leader = Replica::serving_leader();
    leader.join(2);
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 0))));
    leader.step(Event::Propose(vec![entry(2, 1)]));
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 1))));
    let effects = leader.step(Event::DiskFull);
    for follower in [1, 2] {
        assert_eq!(sent(&effects, follower), [Packet::Handover { successor: server(2) }]);
    }
    assert!(effects.iter().any(|effect| matches!(effect, Effect::StopServing)));
    assert_eq!(looked(&effects), Some("disk full"));
    assert_eq!((leader.zab.role(), leader.zab.next_zxid()), (RoleKind::Looking, None));
}

#[test]
fn a_replica_with_a_full_disk_sends_nothing() {
    let mut replica = Replica::serving_follower(1);
    replica.step(Event::DiskFull);
    assert_eq!(replica.zab.deadline(), None);
    let vote = Vote { epoch: Epoch(9), zxid: zxid(9, 9), leader: server(3) };
    assert!(replica.hear(3, looking(50, vote)).is_empty());
    assert!(replica.step(Event::LinkUp(server(2))).is_empty());
    let connected =
        Event::Connected { connection: PeerConnectionId(4), peer: server(2), outgoing: false };
    let effects = replica.step(connected);
    assert!(matches!(effects[..], [Effect::Disconnect(PeerConnectionId(4))]), "{effects:?}");
    let effects = replica.step(Event::Shutdown);
    assert!(matches!(effects.last(), Some(Effect::Retired)));
}

#[test]
fn lost_writes_are_neither_acknowledged_nor_part_of_a_vote() {
    let mut follower = Replica::serving_follower(1);
    let last = follower.zab.last_logged();
    let proposal = Packet::Proposal { entries: vec![entry(2, 1), entry(2, 2)].into() };
    let effects = follower.packet(9, proposal);
    assert!(sent(&effects, 9).is_empty(), "nothing is durable yet");
    follower.packet(9, Packet::Commit { zxid: zxid(2, 2) });
    assert_eq!(follower.zab.last_logged(), zxid(2, 2));
    follower.step(Event::DiskFull);
    // The first of the two is on disk, but its completion was not reported.
    let effects = follower.step(on_disk(2, zxid(2, 1), last));
    assert_eq!(follower.zab.role(), RoleKind::Looking);
    assert_eq!((follower.zab.last_logged(), follower.zab.delivered()), (zxid(2, 1), last));
    let reported = effects.iter().find_map(|effect| match effect {
        Effect::Notify { notification, .. } => Some(notification.vote),
        _ => None,
    });
    assert_eq!(reported, Some(Vote { epoch: Epoch(2), zxid: zxid(2, 1), leader: server(1) }));
}

#[test]
fn a_lost_epoch_was_never_promised() {
    let mut follower = Replica::with_history(1, 3, 0);
    follower.follow(3);
    let effects = follower.packet(9, Packet::LeaderInfo { epoch: Epoch(5), counts: true });
    assert!(sent(&effects, 9).is_empty() && follower.zab.accepted_epoch() == Epoch(5));
    follower.step(Event::DiskFull);
    let last = follower.zab.last_logged();
    follower.step(on_disk(1, last, Zxid::ZERO));
    assert_eq!(follower.zab.accepted_epoch(), Epoch(1));
}

#[test]
fn a_leader_with_a_full_disk_rejects_no_write_that_a_follower_may_commit() {
    let mut leader = Replica::heavy_leader();
    leader.join(1);
    leader.packet_and_sync(1, Packet::Ack(Ack::forged(zxid(2, 0))));
    let effects = leader.step(Event::Propose(vec![entry(2, 1)]));
    assert_eq!(sent(&effects, 1), [proposal(&[entry(2, 1)])]);
    let effects = leader.step(Event::DiskFull);
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::RefuseWrites)));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::StopServing)));
}

#[test]
fn the_only_voter_without_room_refuses_writes_and_then_serves_the_same_clients() {
    let mut replica = Replica::with_history(1, 1, 0);
    replica.step_and_sync(Event::Start);
    assert!(replica.zab.is_serving());
    replica.step(Event::Propose(vec![entry(2, 1)]));
    let effects = replica.step(Event::DiskFull);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::RefuseWrites)));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::StopServing)));
    // The rejected write is not on disk.
    let last = replica.zab.delivered();
    let effects = replica.step_and_sync(on_disk(2, last, last));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::StopServing)));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::StartServing { .. })));
    assert_eq!((replica.zab.last_logged(), replica.zab.next_zxid()), (last, Some(zxid(3, 1))));
}

/// syncLimit is 10 s.
const STALL_MS: u64 = 10_001;

/// Lets time pass while the follower on connection 1 answers.
fn pass_with_follower(leader: &mut Replica, milliseconds: u64) -> Vec<Effect> {
    leader.now += milliseconds;
    leader.packet(1, Packet::Ping { sequence: 1, peer_timeout_ms: None, touched: Vec::new() });
    leader.pass(0)
}

#[test]
fn a_leader_whose_disk_does_not_respond_hands_over_and_stays_out_until_it_does() {
    let mut leader = Replica::serving_leader();
    let first = last_ticket(&leader.step(Event::Propose(vec![entry(2, 1)]))).unwrap();
    let second = last_ticket(&leader.step(Event::Propose(vec![entry(2, 2)]))).unwrap();
    leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 2))));
    pass_with_follower(&mut leader, STALL_MS - 1);
    assert!(leader.zab.is_serving());
    let effects = pass_with_follower(&mut leader, 1);
    assert_eq!(sent(&effects, 1), [Packet::Handover { successor: server(1) }]);
    assert!(!leader.zab.is_serving() && leader.zab.is_stalled());
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 1), leader: server(1) };
    assert!(leader.hear(1, looking(50, vote)).is_empty());
    assert!(leader.step(Event::Durable(first)).is_empty());
    assert_eq!(looked(&leader.step(Event::Durable(second))), Some("the disk responds again"));
}

#[test]
fn a_slow_disk_that_always_has_work_is_not_stalled() {
    let mut leader = Replica::serving_leader();
    let mut pending = None;
    for counter in 1..=5 {
        let next = last_ticket(&leader.step(Event::Propose(vec![entry(2, counter)])));
        leader.packet(1, Packet::Ack(Ack::forged(zxid(2, counter))));
        if let Some(ticket) = std::mem::replace(&mut pending, next) {
            leader.step(Event::Durable(ticket));
        }
        pass_with_follower(&mut leader, STALL_MS - 1);
    }
    assert!(leader.zab.is_serving());
}

#[test]
fn the_only_voter_waits_for_its_disk() {
    let mut leader = Replica::with_history(1, 1, 0);
    leader.step_and_sync(Event::Start);
    leader.step(Event::Propose(vec![entry(2, 1)]));
    leader.pass(10 * STALL_MS);
    assert!(leader.zab.is_serving());
}

#[test]
fn a_disk_that_completes_the_syncs_of_one_operation_is_not_stalled() {
    let mut leader = Replica::serving_leader();
    leader.step(Event::Propose(vec![entry(2, 1)]));
    for _ in 0..3 {
        pass_with_follower(&mut leader, STALL_MS - 1);
        leader.step(Event::Durable(DiskTicket::default()));
    }
    assert!(leader.zab.is_serving());
}

fn entry_of(counter: u32, mib: usize) -> LogEntry {
    LogEntry { payload: vec![0; mib << 20].into(), ..entry(2, counter) }
}

/// Returns a leader after its two followers have committed an entry each second, while its disk has
/// only shown signs of life. Also returns the effects of the last commit.
fn lagging_leader(seconds: u32, mib: usize) -> (Replica, Vec<Effect>) {
    let (mut leader, mut effects) = (Replica::serving_leader(), Vec::new());
    leader.join(2);
    leader.packet(2, Packet::Ack(Ack::forged(zxid(2, 0))));
    for counter in 1..=seconds {
        leader.now += 1000;
        leader.step(Event::Durable(DiskTicket::default()));
        leader.step(Event::Propose(vec![entry_of(counter, mib)]));
        leader.packet(1, Packet::Ack(Ack::forged(zxid(2, counter))));
        effects = leader.packet(2, Packet::Ack(Ack::forged(zxid(2, counter))));
    }
    (leader, effects)
}

#[test]
fn a_leader_whose_disk_falls_behind_in_age_or_bytes_hands_over() {
    for (seconds, mib) in [(11, 0), (8, 4), (3, 20)] {
        assert!(lagging_leader(seconds, mib).0.zab.is_serving());
        let (leader, effects) = lagging_leader(seconds + 1, mib);
        assert!(sent(&effects, 1).contains(&Packet::Handover { successor: server(2) }));
        assert!(leader.zab.is_stalled());
    }
}

#[test]
fn a_leader_whose_disk_is_behind_stays_once_the_quorum_needs_it() {
    let (mut leader, _) = lagging_leader(11, 0);
    leader.step(Event::Propose(vec![entry(2, 12)]));
    pass_with_follower(&mut leader, STALL_MS - 1);
    leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 12))));
    assert!(leader.zab.is_serving());
}

#[test]
fn a_learner_takes_no_long_history_ahead_of_its_disk_and_keeps_what_it_has_taken() {
    let mut follower = Replica::with_history(1, 3, 0);
    follower.follow(3);
    follower.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    follower.packet(9, Packet::Diff { zxid: follower.zab.last_logged() });
    follower.packet(9, proposal(&[entry_of(1, 128)]));
    assert!(!follower.zab.is_stalled());
    let ticket = last_ticket(&follower.packet(9, proposal(&[entry(2, 2)]))).unwrap();
    assert!(follower.zab.is_stalled());
    assert_eq!(looked(&follower.step(Event::Durable(ticket))), Some("the disk responds again"));
    assert_eq!(follower.zab.durable(), zxid(2, 2));
}

//! Synchronization (Zab paper, section 4, phase 2): the choice between DIFF, TRUNC and SNAP, the
//! conditions for acknowledging NEWLEADER, and when replicas start serving clients.

use super::*;

/// A leader of epoch 2 whose log is 1.1 to 1.5 in memory.
pub(super) fn leader_with_window() -> Replica {
    let mut replica = Replica::new(3, 3, 1, &recovered(1, 1, Zxid::ZERO, Zxid::ZERO));
    replica.follow(2);
    replica.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    replica.packet(9, Packet::Diff { zxid: Zxid::ZERO });
    let history: Vec<LogEntry> = (1..=5).map(|counter| entry(1, counter)).collect();
    replica.packet_and_sync(9, proposal(&history));
    replica.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
    replica.packet(9, Packet::UpToDate { committed: zxid(1, 5) });
    replica.step(Event::Disconnected(PeerConnectionId(9)));
    let vote = Vote { epoch: Epoch(2), zxid: zxid(1, 5), leader: server(3) };
    let round = replica.zab.election.round();
    replica.hear(1, looking(round, vote));
    replica.pass(20);
    assert_eq!(replica.zab.role(), RoleKind::Leading);
    replica
}

/// Returns the packets for follower 1, whose log ends with `last`.
pub(super) fn sync_with(leader: &mut Replica, last: Zxid) -> Vec<Packet> {
    leader.learner_connects(1);
    leader.packet_and_sync(1, Packet::FollowerInfo(learner_info(2)));
    let ack = AckEpoch::forged(Epoch(1), last);
    let effects = leader.packet_and_sync(1, Packet::AckEpoch(ack));
    sent(&effects, 1)
}

const NEW_LEADER: Packet = Packet::NewLeader { epoch: Epoch(3) };

#[test]
fn follower_with_the_same_history_gets_an_empty_diff() {
    let packets = sync_with(&mut leader_with_window(), zxid(1, 5));
    assert_eq!(packets, [Packet::Diff { zxid: zxid(1, 5) }, NEW_LEADER]);
}

#[test]
fn a_follower_gets_the_missing_entries() {
    let packets = sync_with(&mut leader_with_window(), zxid(1, 3));
    let lacking = proposal(&[entry(1, 4), entry(1, 5)]);
    assert_eq!(packets, [Packet::Diff { zxid: zxid(1, 3) }, lacking, NEW_LEADER]);
}

#[test]
fn a_long_history_leaves_memory_once_it_is_durable_and_is_delivered_from_the_log() {
    let mut replica = Replica::new(3, 3, 1, &recovered(1, 1, Zxid::ZERO, Zxid::ZERO));
    replica.zab.state.settings.window_entries = 2;
    replica.follow(2);
    replica.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    replica.packet(9, Packet::Diff { zxid: Zxid::ZERO });
    let history: Vec<LogEntry> = (1..=9).map(|counter| entry(1, counter)).collect();
    replica.packet(9, proposal(&history[..5]));
    assert_eq!(replica.zab.state.window.base(), Zxid::ZERO);
    replica.packet_and_sync(9, proposal(&history[5..]));
    assert_eq!(replica.zab.state.window.base(), zxid(1, 7));

    replica.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
    let effects = replica.packet(9, Packet::UpToDate { committed: zxid(1, 9) });
    let from_log = |effect: &Effect| matches!(effect, Effect::DeliverFromLog { after: Zxid::ZERO, through } if *through == zxid(1, 7));
    assert!(effects.iter().any(from_log), "{effects:?}");
    assert_eq!(delivered(&effects).last(), Some(&zxid(1, 9)));
}

#[test]
fn an_empty_follower_gets_all_entries_in_memory() {
    let packets = sync_with(&mut leader_with_window(), Zxid::ZERO);
    assert_eq!(packets.len(), 3);
    assert_eq!(packets[0], Packet::Diff { zxid: Zxid::ZERO });
}

#[test]
fn a_follower_with_a_longer_log_is_truncated() {
    let packets = sync_with(&mut leader_with_window(), zxid(1, 9));
    assert_eq!(packets, [Packet::Trunc { zxid: zxid(1, 5) }, NEW_LEADER]);
}

#[test]
fn zookeeper_1154_and_1156_item_13_unknown_entries_are_truncated_to_the_last_common_one() {
    let mut leader = leader_with_window();
    sync_with(&mut leader, zxid(1, 5));
    leader.packet_and_sync(1, Packet::Ack(Ack::forged(zxid(3, 0))));
    leader.step_and_sync(Event::Propose(vec![entry(3, 1)]));
    leader.learner_connects(2);
    leader.packet(2, Packet::FollowerInfo(learner_info(2)));
    let ack = AckEpoch::forged(Epoch(1), zxid(1, 8));
    let effects = leader.packet(2, Packet::AckEpoch(ack));
    let follows = proposal(&[entry(3, 1)]);
    assert_eq!(sent(&effects, 2), [Packet::Trunc { zxid: zxid(1, 5) }, follows, NEW_LEADER]);
}

/// ZOOKEEPER-4352
#[test]
fn entries_before_the_window_are_read_from_the_log() {
    let mut leader = Replica::elected_leader();
    leader.packet_and_sync(1, Packet::FollowerInfo(learner_info(1)));
    let ack = AckEpoch::forged(Epoch(1), zxid(1, 1));
    let effects = leader.packet_and_sync(1, Packet::AckEpoch(ack));
    assert!(sent(&effects, 1).is_empty());
    let read = effects.iter().find_map(|effect| match effect {
        Effect::ReadLog { read, from, through, required: false, .. } => {
            assert_eq!((*from, *through), (zxid(1, 1), zxid(1, 3)));
            Some(*read)
        }
        _ => None,
    });
    let read = read.unwrap();
    let entries = vec![entry(1, 2), entry(1, 3)];
    let answer = LogRead::Entries { after: zxid(1, 1), entries: entries.clone() };
    let effects = leader.step(Event::LogRead { read, answer });
    let new_leader = Packet::NewLeader { epoch: Epoch(2) };
    let diff = Packet::Diff { zxid: zxid(1, 1) };
    assert_eq!(sent(&effects, 1), [diff, proposal(&entries), new_leader]);
}

#[test]
fn a_snapshot_is_sent_if_the_log_is_too_short() {
    let mut leader = Replica::elected_leader();
    leader.packet_and_sync(1, Packet::FollowerInfo(learner_info(1)));
    let ack = AckEpoch::forged(Epoch(1), zxid(1, 1));
    leader.packet_and_sync(1, Packet::AckEpoch(ack));
    let answer = LogRead::Unavailable;
    let effects = leader.step(Event::LogRead { read: ReadId(1), answer });
    assert!(
        matches!(effects[0], Effect::SendSnapshot { zxid: at, .. } if at == zxid(1, 3)),
        "{effects:?}"
    );
    assert_eq!(sent(&effects, 1), [ping(1)]);
    assert_eq!(leader.zab.catching_up_from(), [zxid(1, 3)]);
    assert_eq!(sent(&leader.packet(1, ping(1)), 1), [Packet::NewLeader { epoch: Epoch(2) }]);
    assert_eq!(leader.zab.catching_up_from(), []);
}

fn ping(sequence: u64) -> Packet {
    Packet::Ping { sequence, peer_timeout_ms: None, touched: Vec::new() }
}

/// Commits these transactions of 1 MB with follower 1. Returns the packets for learner 2.
fn write_megabytes(leader: &mut Replica, counters: std::ops::Range<u32>) -> Vec<Packet> {
    let mut effects = Vec::new();
    for counter in counters {
        let entry = LogEntry { zxid: zxid(2, counter), payload: vec![0; 1_000_000].into() };
        effects.extend(leader.step_and_sync(Event::Propose(vec![entry])));
        effects.extend(leader.packet(1, Packet::Ack(Ack::forged(zxid(2, counter)))));
    }
    sent(&effects, 2)
}

/// Returns a serving leader that sends a snapshot to learner 2, and the ping that follows it.
fn leader_sending_a_snapshot() -> (Replica, Packet) {
    let mut leader = Replica::serving_leader();
    leader.learner_connects(2);
    leader.packet(2, Packet::FollowerInfo(learner_info(1)));
    leader.packet(2, Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 1))));
    let effects = leader.step(Event::LogRead { read: ReadId(1), answer: LogRead::Unavailable });
    (leader, sent(&effects, 2).remove(0))
}

/// Answers a ping as learner 2. Returns the number of entries that follow, and the last packet.
fn next_part(leader: &mut Replica, pong: Packet) -> (usize, Packet) {
    let mut packets = sent(&leader.packet(2, pong), 2);
    let entries = packets.iter().map(|packet| match packet {
        Packet::Proposal { entries } => entries.len(),
        _ => 0,
    });
    (entries.sum(), packets.pop().unwrap())
}

#[test]
fn writes_wait_in_the_log_until_a_learner_has_received_its_snapshot_and_most_of_its_history() {
    let (mut leader, mut last) = leader_sending_a_snapshot();
    for counters in [1..11, 11..15, 15..16] {
        assert_eq!(write_megabytes(&mut leader, counters.clone()), []);
        assert!(sent(&leader.packet(2, ping(0)), 2).is_empty(), "it only reports progress");
        let entries;
        (entries, last) = next_part(&mut leader, last);
        assert_eq!(entries, counters.len());
    }
    assert_eq!(last, Packet::NewLeader { epoch: Epoch(2) });
    assert_eq!(write_megabytes(&mut leader, 16..17).len(), 2, "a proposal and its commit");
}

#[test]
fn a_learner_that_does_not_gain_on_the_writes_is_registered_anyway() {
    let (mut leader, pong) = leader_sending_a_snapshot();
    write_megabytes(&mut leader, 1..4);
    let (_, pong) = next_part(&mut leader, pong);
    write_megabytes(&mut leader, 4..8);
    assert_eq!(next_part(&mut leader, pong), (4, Packet::NewLeader { epoch: Epoch(2) }));
}

/// The tree of a restarted leader may be older than its log.
#[test]
fn a_snapshot_older_than_the_follower_is_not_sent() {
    let mut leader = Replica::new(3, 3, 0, &recovered(1, 1, zxid(1, 9), zxid(1, 2)));
    leader.elect();
    leader.learner_connects(1);
    leader.packet_and_sync(1, Packet::FollowerInfo(learner_info(1)));
    let ack = AckEpoch::forged(Epoch(1), zxid(1, 4));
    let effects = leader.packet_and_sync(1, Packet::AckEpoch(ack));
    assert!(effects.iter().any(|e| matches!(e, Effect::ReadLog { required: true, .. })));
}

/// Otherwise the learner would have a gap between its history and the broadcast.
#[test]
fn proposals_made_during_a_synchronization_are_sent_after_it() {
    let mut leader = leader_with_window();
    sync_with(&mut leader, zxid(1, 5));
    leader.packet_and_sync(1, Packet::Ack(Ack::forged(zxid(3, 0))));
    leader.learner_connects(2);
    leader.packet(2, Packet::FollowerInfo(learner_info(2)));
    leader.packet(2, Packet::AckEpoch(AckEpoch::forged(Epoch(1), zxid(1, 5))));
    let effects = leader.step_and_sync(Event::Propose(vec![entry(3, 1)]));
    assert_eq!(sent(&effects, 2), [proposal(&[entry(3, 1)])]);
    let effects = leader.packet(1, Packet::Ack(Ack::forged(zxid(3, 1))));
    assert_eq!(sent(&effects, 2), [Packet::Commit { zxid: zxid(3, 1) }]);
    // Issue 3: UPTODATE contains the latest commit.
    let effects = leader.packet(2, Packet::Ack(Ack::forged(zxid(3, 0))));
    assert_eq!(sent(&effects, 2), [Packet::UpToDate { committed: zxid(3, 1) }]);
}

/// The quorum includes the leader itself.
#[test]
fn leader_serves_once_a_quorum_has_adopted_the_epoch() {
    let mut leader = Replica::elected_leader();
    leader.packet_and_sync(1, Packet::FollowerInfo(learner_info(1)));
    let ack = AckEpoch::forged(Epoch(1), zxid(1, 3));
    let adopting = leader.packet(1, Packet::AckEpoch(ack));
    let effects = leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 0))));
    assert!(effects.is_empty() && !leader.zab.is_serving(), "currentEpoch is not on disk");
    let effects = leader.step(Event::Durable(last_ticket(&adopting).unwrap()));
    assert!(leader.zab.is_serving());
    assert_eq!(sent(&effects, 1), [Packet::UpToDate { committed: zxid(1, 3) }]);
    assert_eq!(leader.zab.next_zxid(), Some(zxid(2, 1)));
}

#[test]
fn observer_is_synchronized_by_an_established_leader_only() {
    let mut leader = Replica::with_history(3, 3, 1);
    leader.elect();
    leader.learner_connects(4);
    leader.packet(4, Packet::ObserverInfo(learner_info(1)));
    leader.join(1);
    let ack = AckEpoch::without_promise(Epoch(1), zxid(1, 3));
    let effects = leader.packet(4, Packet::AckEpoch(ack));
    assert!(effects.is_empty(), "{effects:?}");
    let effects = leader.packet_and_sync(1, Packet::Ack(Ack::forged(zxid(2, 0))));
    let diff = Packet::Diff { zxid: zxid(1, 3) };
    assert_eq!(sent(&effects, 4), [diff, Packet::NewLeader { epoch: Epoch(2) }]);
}

/// A follower that has answered LEADERINFO of epoch 2, with 1.1 to 1.3 in its log and 1.1
/// delivered.
pub(super) fn follower() -> Replica {
    let mut replica = Replica::new(1, 3, 0, &recovered(1, 1, zxid(1, 3), zxid(1, 1)));
    replica.follow(3);
    replica.packet_and_sync(9, Packet::LeaderInfo { epoch: Epoch(2), counts: true });
    replica
}

/// ZOOKEEPER-3911, -4646: history and then currentEpoch are on disk before NEWLEADER is
/// acknowledged. ZOOKEEPER-4643: in that order.
#[test]
fn zookeeper_3911_and_4646_item_1_new_leader_is_acknowledged_after_everything_is_durable() {
    let mut replica = follower();
    replica.packet(9, Packet::Diff { zxid: zxid(1, 3) });
    let history = replica.packet(9, proposal(&[entry(1, 4)]));
    let adoption = replica.packet(9, Packet::NewLeader { epoch: Epoch(2) });
    let (history, adoption) = (last_ticket(&history).unwrap(), last_ticket(&adoption).unwrap());
    assert!(history < adoption);
    assert!(replica.step(Event::Durable(history)).is_empty());
    let effects = replica.step(Event::Durable(adoption));
    assert_eq!(sent(&effects, 9), [Packet::Ack(Ack::forged(zxid(2, 0)))]);
    assert!(!replica.zab.is_serving());
}

/// ZOOKEEPER-4394: a COMMIT may come between NEWLEADER and UPTODATE.
#[test]
fn zookeeper_4394_item_4_a_commit_before_up_to_date_is_applied_after_it() {
    let mut replica = follower();
    replica.packet(9, Packet::Diff { zxid: zxid(1, 3) });
    replica.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
    let effects = replica.packet_and_sync(9, proposal(&[entry(2, 1)]));
    assert_eq!(sent(&effects, 9), [Packet::Ack(Ack::forged(zxid(2, 1)))]);
    let effects = replica.packet(9, Packet::Commit { zxid: zxid(2, 1) });
    assert!(effects.is_empty(), "nothing is applied before UPTODATE: {effects:?}");
    let effects = replica.packet(9, Packet::UpToDate { committed: zxid(1, 3) });
    assert!(
        matches!(
            effects[0],
            Effect::DeliverFromLog { after, through }
                if after == zxid(1, 1) && through == zxid(1, 3)
        ),
        "{effects:?}"
    );
    assert_eq!(delivered(&effects), [zxid(2, 1)]);
    assert!(replica.zab.is_serving());
}

#[test]
fn serving_starts_after_applying_the_commits_in_up_to_date() {
    let mut replica = follower();
    replica.packet(9, Packet::Diff { zxid: zxid(1, 3) });
    replica.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
    let append = replica.packet(9, proposal(&[entry(2, 1)]));
    replica.packet(9, Packet::UpToDate { committed: zxid(2, 1) });
    assert!(!replica.zab.is_serving(), "2.1 is not on this disk yet");
    replica.step(Event::Durable(last_ticket(&append).unwrap()));
    assert!(replica.zab.is_serving());
}

#[test]
fn truncation_precedes_later_disk_effects() {
    let mut replica = follower();
    let cut = replica.packet(9, Packet::Trunc { zxid: zxid(1, 2) });
    assert!(matches!(cut[..], [Effect::TruncateLog { zxid: at, .. }] if at == zxid(1, 2)));
    assert_eq!(replica.zab.last_logged(), zxid(1, 2));
    let append = replica.packet(9, proposal(&[entry(2, 1)]));
    assert!(last_ticket(&cut) < last_ticket(&append));
}

/// ZOOKEEPER-3526: a wrong TRUNC destroyed data.
#[test]
fn truncating_committed_transactions_stops_the_replica() {
    let mut replica = follower();
    let effects = replica.packet(9, Packet::Trunc { zxid: Zxid::ZERO });
    assert!(effects.iter().any(|e| matches!(e, Effect::Halt { .. })), "{effects:?}");
    assert!(!effects.iter().any(|e| matches!(e, Effect::TruncateLog { .. })));
}

/// ZOOKEEPER-3642, -2872: after a SNAP nothing of the old log remains and nothing is acknowledged
/// before it is installed.
#[test]
fn zookeeper_2872_item_7_a_snapshot_replaces_log_and_tree_before_it_is_acknowledged() {
    let mut replica = follower();
    let configuration = Ensemble::default();
    let install = replica.packet(9, Packet::Snap { zxid: zxid(1, 8), configuration });
    assert!(matches!(install[..], [Effect::InstallSnapshot { zxid: at, .. }] if at == zxid(1, 8)));
    assert_eq!((replica.zab.last_logged(), replica.zab.delivered()), (zxid(1, 8), zxid(1, 8)));
    let effects = replica.packet_and_sync(9, Packet::NewLeader { epoch: Epoch(2) });
    assert_eq!(sent(&effects, 9), [Packet::Ack(Ack::forged(zxid(2, 0)))]);
}

#[test]
fn a_gap_in_the_history_is_rejected() {
    let mut replica = follower();
    replica.packet(9, Packet::Diff { zxid: zxid(1, 3) });
    let effects = replica.packet(9, proposal(&[entry(1, 5)]));
    assert_eq!(looked(&effects), Some("PROPOSAL after a gap"));
}

#[test]
fn a_diff_for_another_history_is_rejected() {
    let mut replica = follower();
    let effects = replica.packet(9, Packet::Diff { zxid: zxid(1, 2) });
    assert_eq!(looked(&effects), Some("unexpected DIFF"));
}

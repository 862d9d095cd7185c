//! Broadcast (Zab paper, section 4, phase 3): when proposals are acknowledged, committed and
//! applied.

use super::*;

fn ack(epoch: u32, counter: u32) -> Packet {
    Packet::Ack(Ack::forged(zxid(epoch, counter)))
}

#[test]
fn proposals_are_logged_and_sent_in_the_same_step() {
    let mut leader = Replica::serving_leader();
    let entries = [entry(2, 1), entry(2, 2)];
    let effects = leader.step(Event::Propose(entries.to_vec()));
    assert_eq!(sent(&effects, 1), [proposal(&entries)]);
    assert!(matches!(&effects[0], Effect::AppendTxns { entries: e, .. } if e[..] == entries));
    assert_eq!(leader.zab.next_zxid(), Some(zxid(2, 3)), "any number in flight");
}

/// The leader's acknowledgement needs an `fdatasync`, like that of a follower.
#[test]
fn a_leader_counts_its_own_log_once_it_is_durable() {
    let mut leader = Replica::serving_leader();
    let append = leader.step(Event::Propose(vec![entry(2, 1)]));
    let effects = leader.packet(1, ack(2, 1));
    assert!(effects.is_empty(), "one of three: {effects:?}");
    let effects = leader.step(Event::Durable(last_ticket(&append).unwrap()));
    assert_eq!(sent(&effects, 1), [commit(2, 1)]);
    assert_eq!(delivered(&effects), [zxid(2, 1)]);
}

#[test]
fn quorum_of_followers_commits_before_the_leader_applies() {
    let mut leader = Replica::started(5, 5, 0);
    let vote = Vote { epoch: Epoch(1), zxid: zxid(1, 3), leader: server(5) };
    for id in [1, 2, 3] {
        leader.hear(id, looking(1, vote));
    }
    for id in [1, 2, 3] {
        leader.learner_connects(id);
        leader.packet_and_sync(id.into(), Packet::FollowerInfo(learner_info(1)));
    }
    for id in [1, 2, 3] {
        let promise = AckEpoch::forged(Epoch(1), zxid(1, 3));
        leader.packet_and_sync(id, Packet::AckEpoch(promise));
    }
    for id in [1, 2, 3] {
        leader.packet_and_sync(id, ack(2, 0));
    }
    let append = leader.step(Event::Propose(vec![entry(2, 1), entry(2, 2)]));
    leader.packet(1, ack(2, 2));
    leader.packet(2, ack(2, 1));
    let effects = leader.packet(3, ack(2, 2));
    assert_eq!(sent(&effects, 1), [commit(2, 1)], "three of five have 2.1, two have 2.2");
    assert!(delivered(&effects).is_empty(), "not on the leader's disk");
    let effects = leader.step(Event::Durable(last_ticket(&append).unwrap()));
    assert_eq!(sent(&effects, 2), [commit(2, 2)]);
    assert_eq!(delivered(&effects), [zxid(2, 1), zxid(2, 2)]);
}

#[test]
fn acknowledgements_before_adopting_the_epoch_do_not_count() {
    let mut leader = Replica::serving_leader();
    leader.join(2);
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    let effects = leader.packet(2, ack(2, 1));
    assert!(effects.iter().any(|e| matches!(e, Effect::Disconnect(PeerConnectionId(2)))));
    assert_eq!(leader.zab.committed(), zxid(1, 3));
}

/// The leader must not commit a zxid that other followers do not have.
#[test]
fn an_acknowledgement_without_proposal_closes_the_connection() {
    // After the log, and between two of its entries.
    for unknown in [ack(2, 9), ack(1, 9)] {
        let mut leader = Replica::serving_leader();
        leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
        let effects = leader.packet(1, unknown);
        assert!(effects.iter().any(|e| matches!(e, Effect::Disconnect(PeerConnectionId(1)))));
        assert_eq!(leader.zab.committed(), zxid(1, 3));
    }
}

#[test]
fn observers_are_informed_after_the_commit() {
    let mut leader = Replica::with_history(3, 3, 1);
    leader.establish();
    leader.learner_connects(4);
    leader.packet(4, Packet::ObserverInfo(learner_info(1)));
    leader.packet(4, Packet::AckEpoch(AckEpoch::without_promise(Epoch(1), zxid(1, 3))));
    leader.packet(4, ack(2, 0));
    let effects = leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    assert!(sent(&effects, 4).is_empty(), "not committed yet");
    let effects = leader.packet(1, ack(2, 1));
    assert_eq!(sent(&effects, 4), [Packet::Inform { entries: [entry(2, 1)].into() }]);
}

#[test]
fn proposal_is_acknowledged_once_it_is_on_disk() {
    let mut replica = Replica::serving_follower(1);
    let first = replica.packet(9, proposal(&[entry(2, 1)]));
    let second = replica.packet(9, proposal(&[entry(2, 2)]));
    assert!(sent(&first, 9).is_empty() && sent(&second, 9).is_empty());
    // Group commit: one sync, one acknowledgement.
    let effects = replica.step(Event::Durable(last_ticket(&second).unwrap()));
    assert_eq!(sent(&effects, 9), [ack(2, 2)]);
}

#[test]
fn committed_proposal_is_applied_once_it_is_on_this_disk() {
    let mut replica = Replica::serving_follower(1);
    let append = replica.packet(9, proposal(&[entry(2, 1)]));
    let effects = replica.packet(9, commit(2, 1));
    assert!(effects.is_empty(), "{effects:?}");
    let effects = replica.step(Event::Durable(last_ticket(&append).unwrap()));
    assert_eq!(delivered(&effects), [zxid(2, 1)]);
}

#[test]
fn uncommitted_proposals_are_not_applied() {
    let mut replica = Replica::serving_follower(1);
    let effects = replica.packet_and_sync(9, proposal(&[entry(2, 1), entry(2, 2)]));
    assert!(delivered(&effects).is_empty());
    let effects = replica.packet(9, commit(2, 1));
    assert_eq!(delivered(&effects), [zxid(2, 1)]);
}

#[test]
fn a_follower_leaves_a_leader_that_commits_without_proposal() {
    for unknown in [commit(2, 7), commit(1, 7)] {
        let mut replica = Replica::serving_follower(1);
        replica.packet_and_sync(9, proposal(&[entry(2, 1)]));
        let effects = replica.packet(9, unknown);
        assert_eq!(looked(&effects), Some("COMMIT without PROPOSAL"));
        assert!(effects.iter().any(|e| matches!(e, Effect::StopServing)));
    }
}

/// A proposal can arrive both in the history and in the broadcast after it.
#[test]
fn duplicate_proposals_are_ignored() {
    let mut replica = Replica::serving_follower(1);
    replica.packet_and_sync(9, proposal(&[entry(2, 1)]));
    let effects = replica.packet(9, proposal(&[entry(2, 1), entry(2, 2)]));
    assert!(matches!(&effects[..], [Effect::AppendTxns { entries, .. }] if entries.len() == 1));
}

/// ZOOKEEPER-1277.
#[test]
fn leader_resigns_when_the_epoch_has_no_zxid_left() {
    let mut leader = Replica::serving_leader();
    let mut window = state::log_window::LogWindow::new(zxid(2, u32::MAX - 1));
    std::mem::swap(&mut leader.zab.state.window, &mut window);
    let effects = leader.step(Event::Propose(vec![entry(2, u32::MAX)]));
    assert_eq!(looked(&effects), Some("epoch has no zxids left"));
}

/// ZOOKEEPER-4712: nothing from the old term takes effect.
#[test]
fn zookeeper_4712_item_28_transactions_of_a_previous_term_are_dropped() {
    let mut leader = Replica::serving_leader();
    let effects = leader.step(Event::Disconnected(PeerConnectionId(1)));
    assert_eq!(looked(&effects), Some("lost quorum of followers"));
    assert!(leader.step(Event::Propose(vec![entry(2, 1)])).is_empty());
    assert_eq!(leader.zab.next_zxid(), None);
}

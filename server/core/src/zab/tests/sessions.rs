//! Forwarded requests, syncs, active sessions and revalidation.

use bytes::Bytes;
use znodefs_wire::SessionId;

use super::*;

fn pong(sequence: u64) -> Packet {
    Packet::Ping { sequence, peer_timeout_ms: None, touched: Vec::new() }
}

/// Returns the number of the ping in these effects.
fn ping(effects: &[Effect]) -> Option<u64> {
    effects.iter().find_map(|effect| match effect {
        Effect::Send { packet: Packet::Ping { sequence, .. }, .. } => Some(*sequence),
        _ => None,
    })
}

/// ZOOKEEPER-1675: a former leader must not answer.
#[test]
fn zookeeper_1675_item_36_sync_is_answered_once_a_quorum_confirms_the_leader() {
    let mut leader = Replica::serving_leader();
    let effects = leader.packet(1, Packet::Sync { token: SyncToken::Serial(5) });
    let sequence = ping(&effects).unwrap();
    assert!(!sent(&effects, 1).contains(&Packet::Sync { token: SyncToken::Serial(5) }));
    let effects = leader.packet(1, pong(sequence - 1));
    assert!(effects.is_empty(), "that ping was sent before the sync came");
    let effects = leader.packet(1, pong(sequence));
    assert_eq!(sent(&effects, 1), [Packet::Sync { token: SyncToken::Serial(5) }]);
}

#[test]
fn syncs_during_a_pending_ping_share_the_next_one() {
    let mut leader = Replica::serving_leader();
    let first = ping(&leader.step(Event::Sync { token: SyncToken::Serial(1) })).unwrap();
    assert_eq!(ping(&leader.step(Event::Sync { token: SyncToken::Serial(2) })), None);
    assert_eq!(ping(&leader.packet(1, Packet::Sync { token: SyncToken::Serial(3) })), None);
    let effects = leader.packet(1, pong(first));
    assert!(matches!(effects[0], Effect::SyncDone { token: SyncToken::Serial(1) }), "{effects:?}");
    let second = ping(&effects).unwrap();
    let effects = leader.packet(1, pong(second));
    assert!(matches!(effects[0], Effect::SyncDone { token: SyncToken::Serial(2) }), "{effects:?}");
    assert_eq!(sent(&effects, 1), [Packet::Sync { token: SyncToken::Serial(3) }]);
}

/// The reply follows their commits on the same connection, so the learner applies them first.
#[test]
fn a_sync_waits_for_earlier_proposals() {
    let mut leader = Replica::serving_leader();
    leader.step_and_sync(Event::Propose(vec![entry(2, 1)]));
    let sequence = ping(&leader.packet(1, Packet::Sync { token: SyncToken::Serial(5) })).unwrap();
    assert!(leader.packet(1, pong(sequence)).is_empty());
    let effects = leader.packet(1, Packet::Ack(Ack::forged(zxid(2, 1))));
    let commit = Packet::Commit { zxid: zxid(2, 1) };
    assert_eq!(sent(&effects, 1), [commit, Packet::Sync { token: SyncToken::Serial(5) }]);
}

#[test]
fn a_follower_completes_a_sync_after_applying_earlier_commits() {
    let mut replica = Replica::serving_follower(1);
    let effects = replica.step(Event::Sync { token: SyncToken::Serial(8) });
    assert_eq!(sent(&effects, 9), [Packet::Sync { token: SyncToken::Serial(8) }]);
    let append = replica.packet(9, proposal(&[entry(2, 1)]));
    replica.packet(9, Packet::Commit { zxid: zxid(2, 1) });
    let effects = replica.packet(9, Packet::Sync { token: SyncToken::Serial(8) });
    assert!(effects.is_empty(), "2.1 is committed and not applied here: {effects:?}");
    let effects = replica.step(Event::Durable(last_ticket(&append).unwrap()));
    assert!(
        matches!(effects.last(), Some(Effect::SyncDone { token: SyncToken::Serial(8) })),
        "{effects:?}"
    );
}

#[test]
fn pending_syncs_are_discarded_when_serving_stops() {
    let mut leader = Replica::serving_leader();
    leader.step(Event::Sync { token: SyncToken::Serial(1) });
    let effects = leader.step(Event::Disconnected(PeerConnectionId(1)));
    assert!(effects.iter().any(|e| matches!(e, Effect::StopServing)));
    assert!(!effects.iter().any(|e| matches!(e, Effect::SyncDone { .. })));
}

#[test]
fn a_single_voter_answers_a_sync_immediately() {
    let mut replica = Replica::new(1, 1, 0, &Recovered::default());
    replica.step_and_sync(Event::Start);
    let effects = replica.step(Event::Sync { token: SyncToken::Serial(3) });
    assert!(
        effects.iter().any(|e| matches!(e, Effect::SyncDone { token: SyncToken::Serial(3) })),
        "{effects:?}"
    );
}

#[test]
fn the_answer_to_a_ping_contains_active_sessions() {
    let mut replica = Replica::serving_follower(1);
    for session in [7, 8, 7] {
        let session_id = SessionId(session);
        replica.step(Event::SessionTouched { session_id, timeout_ms: 4_000 });
    }
    let effects = replica.packet(9, pong(31));
    let touched = vec![(SessionId(7), 4_000), (SessionId(8), 4_000)];
    assert_eq!(
        sent(&effects, 9),
        [Packet::Ping { sequence: 31, peer_timeout_ms: None, touched: touched.clone() }]
    );
    let effects = replica.packet(9, pong(32));
    assert_eq!(sent(&effects, 9), [pong(32)], "reported only once");

    let mut leader = Replica::serving_leader();
    let effects = leader
        .packet(1, Packet::Ping { sequence: 1, peer_timeout_ms: None, touched: touched.clone() });
    assert!(
        matches!(&effects[..], [Effect::SessionsTouched { from: ServerId(1), touched: t }] if *t == touched)
    );
}

#[test]
fn revalidation_goes_to_the_leader_and_comes_back() {
    let session_id = SessionId(7);
    let timeout_ms = 4_000;
    let asked = Packet::Revalidate { session_id, timeout_ms };
    let answered = Packet::Revalidated { session_id, timeout_ms, valid: true };

    let mut replica = Replica::serving_follower(1);
    let effects = replica.step(Event::Revalidate { session_id, timeout_ms });
    assert_eq!(sent(&effects, 9), std::slice::from_ref(&asked));
    let effects = replica.packet(9, answered.clone());
    assert!(matches!(effects[..], [Effect::SessionRevalidated { valid: true, .. }]));

    let mut leader = Replica::serving_leader();
    let effects = leader.packet(1, asked);
    let [Effect::RevalidateSession { connection, from: ServerId(1), .. }] = effects[..] else {
        panic!("{effects:?}")
    };
    let valid = true;
    let effects =
        leader.step(Event::SessionRevalidated { connection, session_id, timeout_ms, valid });
    assert_eq!(sent(&effects, 1), [answered]);
}

#[test]
fn forwarded_requests_reach_the_request_processor_in_order() {
    let mut replica = Replica::serving_follower(1);
    let payload = Bytes::from_static(b"create /a");
    let effects = replica.step(Event::Forward(payload.clone()));
    let request = Packet::Request { payload };
    assert_eq!(sent(&effects, 9), std::slice::from_ref(&request));

    let mut leader = Replica::serving_leader();
    let effects = leader.packet(1, request.clone());
    assert!(matches!(effects[..], [Effect::Request { from: ServerId(1), .. }]));
    leader.step(Event::Shutdown);
    assert!(leader.packet(1, request).is_empty(), "the leader is shutting down");
}

//! The bytes of each message as the last release sends them, and damaged ones.

use std::sync::Arc;

use proptest::prelude::any;
use znodefs_core::zab::{
    Ack, AckEpoch, DataState, Ensemble, LearnerInfo, LogEntry, PeerState, ServerId, SyncToken, Vote,
};

use super::*;

const DATA_STATE: DataState = DataState { initialized: true, has_data: false };

fn packets() -> Vec<(Packet, &'static [u8])> {
    let (epoch, zxid, session_id) = (Epoch(7), Zxid(9), SessionId(4));
    let payload = Bytes::from_static(b"x");
    let entries: Arc<[LogEntry]> = [LogEntry { zxid, payload: payload.clone() }].into();
    let info = LearnerInfo { accepted_epoch: epoch, data_state: DATA_STATE, configuration: zxid };
    let ping = |peer_timeout_ms, touched| Packet::Ping { sequence: 6, peer_timeout_ms, touched };
    let revalidated = |valid| Packet::Revalidated { session_id, timeout_ms: 1, valid };
    let serial = |number| Packet::Sync { token: SyncToken::Serial(number) };
    let session = |id| Packet::Sync { token: SyncToken::Session(SessionId(id)) };
    vec![
        (Packet::FollowerInfo(info.clone()), &[3, 0, 7, 1, 0, 18]),
        (Packet::ObserverInfo(info), &[3, 1, 7, 1, 0, 18]),
        (Packet::LeaderInfo { epoch, counts: true }, &[3, 2, 7, 1]),
        (Packet::AckEpoch(AckEpoch::forged(epoch, zxid)), &[3, 3, 7, 18, 1]),
        (Packet::Diff { zxid }, &[3, 4, 18]),
        (Packet::Trunc { zxid }, &[3, 5, 18]),
        (Packet::Snap { zxid, configuration: Ensemble::default() }, &[3, 6, 18, 0, 0, 0, 0, 0]),
        (Packet::NewLeader { epoch }, &[3, 7, 7]),
        (Packet::UpToDate { committed: zxid }, &[3, 8, 18]),
        (Packet::Proposal { entries: entries.clone() }, &[3, 9, 1, 18, 1, b'x']),
        (Packet::Ack(Ack::forged(zxid)), &[3, 10, 18]),
        (Packet::Commit { zxid }, &[3, 11, 18]),
        (Packet::Inform { entries }, &[3, 12, 1, 18, 1, b'x']),
        (ping(None, vec![]), &[3, 13, 6, 0]),
        (ping(None, vec![(session_id, 5)]), &[3, 13, 6, 1, 8, 10]),
        (ping(Some(1_000), vec![]), &[3, 13, 6, 1, 0, 251, 0xd0, 0x07]),
        (Packet::LogsMoves { predecessor: epoch }, &[3, 14, 0, 14, 1, 1]),
        (Packet::LogsMoves { predecessor: Epoch(u32::MAX) }, &[3, 14, 0, 1, 1, 1]),
        (Packet::Revalidate { session_id, timeout_ms: 5 }, &[3, 14, 8, 10, 0]),
        (revalidated(true), &[3, 14, 8, 2, 1, 1]),
        (revalidated(false), &[3, 14, 8, 2, 1, 0]),
        (Packet::Request { payload }, &[3, 15, 1, b'x']),
        (serial(5), &[3, 16, 5]),
        (serial((1 << 48) - 1), &[3, 16, 253, 255, 255, 255, 255, 255, 255, 0, 0]),
        (session(1 << 48), &[3, 16, 253, 0, 0, 0, 0, 0, 0, 1, 0]),
        (session(i64::MIN), &[3, 16, 253, 0, 0, 0, 0, 0, 0, 0, 128]),
        (Packet::Handover { successor: ServerId(2) }, &[3, 17, 2]),
    ]
}

fn lease_messages() -> [(LeaseMessage, &'static [u8]); 2] {
    let (epoch, sent_ms, id) = (Epoch(7), 8, SessionId(2));
    let report = Report { epoch, sent_ms, renewal_ms: 9, sessions: vec![(id, 5)] };
    let renewal = Renewal { epoch, sent_ms, report_ms: 9, quorum_age_ms: 3, ended: vec![id] };
    [
        (LeaseMessage::Report(report), &[0xf0, 0, 7, 8, 9, 1, 4, 10]),
        (LeaseMessage::Renewal(renewal), &[0xf0, 1, 7, 8, 9, 3, 1, 4]),
    ]
}

fn messages() -> Vec<(Message, Vec<u8>)> {
    let identity = SharedIdentity { ensemble_id: EnsembleId([3; 16]), password_key: [5; 32] };
    let mut all = vec![
        (Message::Identity(identity), [&[0][..], &[3; 16], &[5; 32]].concat()),
        (Message::SnapshotBegin { zxid: Zxid(9) }, vec![1, 18]),
        (Message::SnapshotBlock(Bytes::from_static(b"x")), vec![2, 1, b'x']),
    ];
    all.extend(packets().into_iter().map(|(one, bytes)| (Message::Packet(one), bytes.into())));
    all.extend(lease_messages().map(|(one, bytes)| (Message::Lease(one), bytes.into())));
    all
}

#[test]
fn messages_on_the_quorum_connection_keep_their_bytes() {
    for (message, bytes) in messages() {
        assert_eq!(Message::decode(&bytes.clone().into()).unwrap(), message);
        assert_eq!(message.encode().unwrap(), bytes);
    }
}

#[test]
fn messages_on_the_election_link_keep_their_bytes() {
    let looking = |vote| {
        let (state, configuration) = (PeerState::Looking, Ensemble::default());
        let data_state = DATA_STATE;
        let sent =
            Notification { state, round: 4, vote, data_state, configuration, proposed: None };
        ElectionMessage::Notification(sent)
    };
    let vote = Vote { epoch: Epoch(7), zxid: Zxid(9), leader: ServerId(2) };
    let mut all: Vec<(_, &[u8])> = vec![
        (looking(vote), &[0, 4, 7, 18, 2, 1, 0, 0, 0, 0, 0, 0, 0]),
        (looking(Vote::BLANK), &[0, 4, 0, 0, 252, 255, 255, 255, 255, 1, 0, 0, 0, 0, 0, 0, 0]),
        (
            ElectionMessage::Heartbeat,
            &[3, 0, 0, 0, 252, 255, 255, 255, 255, 1, 1, 0, 0, 0, 0, 0, 0],
        ),
    ];
    all.extend(lease_messages().map(|(one, bytes)| (ElectionMessage::Lease(one), bytes)));
    for (message, bytes) in all {
        assert_eq!(ElectionMessage::decode(bytes).unwrap(), message);
        assert_eq!(message.encode().unwrap(), bytes);
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(4000))]

    /// Damaged messages with a valid checksum cause neither a panic nor excessive allocation.
    #[test]
    fn zookeeper_2201_item_32_decoding_damaged_messages_is_safe(
        which in 0..messages().len(),
        changes in proptest::collection::vec((0..200_usize, any::<u8>()), 1..6),
        cut in proptest::option::of(0..200_usize),
        tail in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let (_, mut bytes) = messages().swap_remove(which);
        for (place, value) in changes {
            let place = place % bytes.len();
            bytes[place] = value;
        }
        bytes.truncate(cut.unwrap_or(bytes.len()));
        bytes.extend(tail);
        // The message is not larger than its encoding. Only a ping's negative timeout loses its sign.
        if let Ok(message) = Message::decode(&bytes.clone().into())
            && !matches!(message, Message::Packet(Packet::Ping { peer_timeout_ms: Some(_), .. }))
        {
            proptest::prop_assert!(message.encode().unwrap().len() <= bytes.len());
        }
    }
}

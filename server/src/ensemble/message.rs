//! Messages between a learner and the leader: the protocol's packets, the ensemble's identity, the
//! blocks of snapshots, and the renewal of sessions. No I/O.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs::{Epoch, SessionId, Zxid};
use znodefs_core::codec::{self, CodecError};
use znodefs_core::session_id::PasswordKey;
use znodefs_core::zab::Packet;

use crate::persistence::EnsembleId;

/// Maximum payload of a message with proposals in bytes; longer batches are split.
pub(super) const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Maximum length of a frame between replicas in bytes, which fits the largest transaction.
pub(super) const FRAME_LENGTH_MAX: usize = codec::RECORD_LENGTH_MAX + (64 << 10);

/// The identity shared by all members of an ensemble, created by its first leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SharedIdentity {
    pub ensemble_id: EnsembleId,
    pub password_key: [u8; 32],
}

impl SharedIdentity {
    pub(crate) fn key(&self) -> PasswordKey {
        PasswordKey(self.password_key)
    }
}

/// A message. `P` is a packet, borrowed when sending.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message<P> {
    /// The first message of the leader.
    Identity(SharedIdentity),
    /// From the leader: the blocks of a snapshot follow, then `Packet::Snap`.
    SnapshotBegin {
        zxid: Zxid,
    },
    /// From the leader.
    SnapshotBlock(Bytes),
    Packet(P),
}

/// A message as it is read.
pub(super) type ReceivedMessage = Message<Packet>;

pub(super) type SentMessage<'a> = Message<&'a Packet>;

pub(super) fn encode(message: &SentMessage<'_>) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    codec::encode_into(message, &mut bytes)?;
    Ok(bytes)
}

/// The first byte of a [`LeaseMessage`], with which no [`Message`] or election notification begins.
const LEASE_TAG: u8 = 0xf0;

/// The packet with which a leader says that it answers [`Report`]s. It looks like the rejection of a
/// session that no client has, which versions up to 0.6 ignore.
pub(super) const ANSWERS_REPORTS: Packet =
    Packet::Revalidate { session_id: SessionId(0), timeout_ms: 1, valid: Some(false) };

/// A message that may travel on the quorum connection or on the election link. Times are
/// milliseconds of the monotonic clock of the member that has first sent them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LeaseMessage {
    Report(Report),
    Renewal(Renewal),
}

/// From a learner: it still follows, and has heard from the clients of these sessions.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    pub epoch: Epoch,
    pub sent_ms: u64,
    /// The `sent_ms` of the newest [`Renewal`] that the learner has received, or 0.
    pub renewal_ms: u64,
    /// Sessions with their timeouts in milliseconds.
    pub sessions: Vec<(SessionId, i32)>,
}

/// From the leader: it has renewed the sessions of a report.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Renewal {
    pub epoch: Epoch,
    pub sent_ms: u64,
    /// The `sent_ms` of that [`Report`].
    pub report_ms: u64,
    /// How long ago a quorum last followed the leader.
    pub quorum_age_ms: u64,
    /// The sessions of the report that are not open, in ascending order.
    pub ended: Vec<SessionId>,
}

impl LeaseMessage {
    pub(super) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = vec![LEASE_TAG];
        codec::encode_into(self, &mut bytes)?;
        Ok(bytes)
    }

    /// Returns `None` for another kind of message.
    pub(super) fn decode(payload: &[u8]) -> Option<Result<LeaseMessage, CodecError>> {
        payload.strip_prefix(&[LEASE_TAG]).map(codec::decode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let packet = Packet::NewLeader { epoch: Epoch(7) };
        let bytes = encode(&Message::Packet(&packet)).unwrap();
        let Message::Packet(read) = codec::decode::<ReceivedMessage>(&bytes).unwrap() else {
            panic!("another message")
        };
        assert_eq!(read, packet);
        let block = Bytes::from_static(b"block");
        let bytes = encode(&Message::SnapshotBlock(block.clone())).unwrap();
        let read = codec::decode::<ReceivedMessage>(&bytes).unwrap();
        assert!(matches!(read, Message::SnapshotBlock(read) if read == block));
    }

    /// Members of different releases exchange them.
    #[test]
    fn lease_messages_keep_their_encoding_and_differ_from_all_others() {
        let (epoch, sent_ms, id) = (Epoch(7), 8, SessionId(2));
        let report = Report { epoch, sent_ms, renewal_ms: 9, sessions: vec![(id, 5)] };
        let renewal = Renewal { epoch, sent_ms, report_ms: 9, quorum_age_ms: 3, ended: vec![id] };
        for (message, bytes) in [
            (LeaseMessage::Report(report), [0xf0, 0, 7, 8, 9, 1, 4, 10]),
            (LeaseMessage::Renewal(renewal), [0xf0, 1, 7, 8, 9, 3, 1, 4]),
        ] {
            assert_eq!(message.encode().unwrap(), bytes);
            assert_eq!(LeaseMessage::decode(&bytes).unwrap().unwrap(), message);
        }
        assert!(messages().iter().all(|other| LeaseMessage::decode(other).is_none()));
    }

    /// Returns an example of every kind of message.
    fn messages() -> Vec<Vec<u8>> {
        use std::sync::Arc;
        use znodefs_core::zab::{Ack, DataState, LearnerInfo, LogEntry, ServerId};
        let zxid = Zxid::new(Epoch(7), 3);
        let entries: Arc<[LogEntry]> =
            [LogEntry { zxid, payload: Bytes::from_static(b"set /a") }].into();
        let data_state = DataState { initialized: true, has_data: true };
        let info = LearnerInfo { accepted_epoch: Epoch(7), data_state, configuration: zxid };
        let configuration = znodefs_core::zab::Ensemble::default();
        let identity = SharedIdentity { ensemble_id: EnsembleId([3; 16]), password_key: [5; 32] };
        let packets = [
            Packet::FollowerInfo(info),
            Packet::Snap { zxid, configuration },
            Packet::Proposal { entries: entries.clone() },
            Packet::Inform { entries },
            Packet::Ack(Ack::forged(zxid)),
            Packet::Ping { sequence: 1, touched: vec![(SessionId(4), 4000); 9] },
            Packet::Revalidate { session_id: SessionId(4), timeout_ms: 4000, valid: Some(true) },
            Packet::Request { payload: Bytes::from_static(b"create /a") },
            Packet::Handover { successor: ServerId(2) },
        ];
        let others = [
            Message::Identity(identity),
            Message::SnapshotBegin { zxid },
            Message::SnapshotBlock(Bytes::from_static(b"a block of a snapshot")),
        ];
        let packets = packets.iter().map(Message::Packet).chain(others);
        packets.map(|message| encode(&message).unwrap()).collect()
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(4000))]

        /// Damaged messages with a valid checksum cause neither a panic nor excessive allocation.
        #[test]
        fn zookeeper_2201_item_32_decoding_damaged_messages_is_safe(
            which in 0..12_usize,
            changes in proptest::collection::vec((0..200_usize, proptest::prelude::any::<u8>()), 1..6),
            cut in proptest::option::of(0..200_usize),
            tail in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..20),
        ) {
            let mut bytes = messages().swap_remove(which);
            for (place, value) in changes {
                let place = place % bytes.len();
                bytes[place] = value;
            }
            bytes.truncate(cut.unwrap_or(bytes.len()));
            bytes.extend(tail);
            if let Ok(message) = codec::decode_shared::<ReceivedMessage>(&bytes.clone().into())
                && let Message::Packet(packet) = &message
            {
                // The message is not larger than its encoding.
                let again = encode(&Message::Packet(packet)).unwrap();
                proptest::prop_assert!(again.len() <= bytes.len());
            }
        }
    }
}

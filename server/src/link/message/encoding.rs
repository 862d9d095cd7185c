//! The bytes of the messages between replicas. Members of two releases run together during an
//! upgrade, so they change only with the [version](crate::link::frame::VERSION) of the protocol.
//!
//! Most messages are their record in [`codec`]. The following ones reuse the encoding of another
//! message, or have a special one:
//!
//! | message | its bytes |
//! |---|---|
//! | `Ping::peer_timeout_ms` | the timeout of session 0 in `touched` |
//! | `LogsMoves` | `Revalidate`: session 0 is valid, and its timeout is the predecessor |
//! | `SyncToken::Session` | a token from 2^48 on |
//! | `Heartbeat` | an observer's notification with a blank vote in round 0. Rounds begin with 1 |
//! | `Lease` | the byte 0xf0, with which no other message begins, and then its record |

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_core::codec::{self, CodecError};
use znodefs_core::zab::{
    Ack, AckEpoch, DataState, Ensemble, LearnerInfo, LogEntry, Notification, Packet, PeerState,
    ServerId, SyncToken, Vote,
};
use znodefs_wire::{Epoch, SessionId, Zxid};

use super::{ElectionMessage, LeaseMessage, Message, SharedIdentity};

const LEASE_TAG: u8 = 0xf0;

/// No client has this session.
const NO_SESSION: SessionId = SessionId(0);

/// The high bits of a session ID hold the server ID and a timestamp.
const SESSION_TOKEN_MIN: u64 = 1 << 48;

/// The record of a [`Message`]. The order of the variants is part of the encoding.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Message")]
pub(crate) enum MessageRecord {
    Identity(SharedIdentity),
    SnapshotBegin { zxid: Zxid },
    SnapshotBlock(Bytes),
    Packet(PacketRecord),
}

/// The record of a [`Packet`]. The order of the variants is part of the encoding.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Packet")]
pub enum PacketRecord {
    FollowerInfo(LearnerInfo),
    ObserverInfo(LearnerInfo),
    LeaderInfo {
        epoch: Epoch,
        counts: bool,
    },
    AckEpoch(AckEpoch),
    Diff {
        zxid: Zxid,
    },
    Trunc {
        zxid: Zxid,
    },
    Snap {
        zxid: Zxid,
        configuration: Ensemble,
    },
    NewLeader {
        epoch: Epoch,
    },
    UpToDate {
        committed: Zxid,
    },
    Proposal {
        entries: Arc<[LogEntry]>,
    },
    Ack(Ack),
    Commit {
        zxid: Zxid,
    },
    Inform {
        entries: Arc<[LogEntry]>,
    },
    Ping {
        sequence: u64,
        touched: Vec<(SessionId, i32)>,
    },
    Revalidate {
        session_id: SessionId,
        timeout_ms: i32,
        valid: Option<bool>,
    },
    Request {
        #[serde(deserialize_with = "codec::shared::bytes")]
        payload: Bytes,
    },
    Sync {
        token: u64,
    },
    Handover {
        successor: ServerId,
    },
}

/// Returns the token that names a session, unless its bytes would be those of a serial number.
pub(crate) fn session_token(session_id: SessionId) -> Option<SyncToken> {
    (session_id.0.cast_unsigned() >= SESSION_TOKEN_MIN).then_some(SyncToken::Session(session_id))
}

impl Message {
    pub fn encode(self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::new();
        self.encode_into(&mut bytes)?;
        Ok(bytes)
    }

    /// Appends the message to `out`.
    pub(crate) fn encode_into(self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let record = match self {
            Message::Identity(identity) => MessageRecord::Identity(identity),
            Message::SnapshotBegin { zxid } => MessageRecord::SnapshotBegin { zxid },
            Message::SnapshotBlock(block) => MessageRecord::SnapshotBlock(block),
            Message::Packet(packet) => MessageRecord::Packet(packet.into()),
            Message::Lease(message) => return encode_lease(&message, out),
        };
        codec::encode_into(&record, out)
    }

    /// Decodes a message. Its requests and log entries are slices of `payload`.
    pub(crate) fn decode(payload: &Bytes) -> Result<Message, CodecError> {
        if let [LEASE_TAG, record @ ..] = &payload[..] {
            return codec::decode(record).map(Message::Lease);
        }
        Ok(match codec::decode_shared(payload)? {
            MessageRecord::Identity(identity) => Message::Identity(identity),
            MessageRecord::SnapshotBegin { zxid } => Message::SnapshotBegin { zxid },
            MessageRecord::SnapshotBlock(block) => Message::SnapshotBlock(block),
            MessageRecord::Packet(record) => Message::Packet(record.into()),
        })
    }
}

impl ElectionMessage {
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let mut bytes = Vec::new();
        match self {
            ElectionMessage::Notification(notification) => {
                codec::encode_into(notification, &mut bytes)?;
            }
            ElectionMessage::Heartbeat => codec::encode_into(&heartbeat(), &mut bytes)?,
            ElectionMessage::Lease(message) => encode_lease(message, &mut bytes)?,
        }
        Ok(bytes)
    }

    pub fn decode(payload: &[u8]) -> Result<ElectionMessage, CodecError> {
        if let [LEASE_TAG, record @ ..] = payload {
            return codec::decode(record).map(ElectionMessage::Lease);
        }
        let notification: Notification = codec::decode(payload)?;
        if notification == heartbeat() {
            return Ok(ElectionMessage::Heartbeat);
        }
        Ok(ElectionMessage::Notification(notification))
    }
}

fn encode_lease(message: &LeaseMessage, out: &mut Vec<u8>) -> Result<(), CodecError> {
    out.push(LEASE_TAG);
    codec::encode_into(message, out)
}

fn heartbeat() -> Notification {
    Notification {
        state: PeerState::Observing,
        round: 0,
        vote: Vote::BLANK,
        data_state: DataState { initialized: true, has_data: true },
        configuration: Ensemble::default(),
        proposed: None,
    }
}

impl From<Packet> for PacketRecord {
    fn from(packet: Packet) -> PacketRecord {
        match packet {
            Packet::FollowerInfo(info) => Self::FollowerInfo(info),
            Packet::ObserverInfo(info) => Self::ObserverInfo(info),
            Packet::LeaderInfo { epoch, counts } => Self::LeaderInfo { epoch, counts },
            Packet::AckEpoch(ack) => Self::AckEpoch(ack),
            Packet::Diff { zxid } => Self::Diff { zxid },
            Packet::Trunc { zxid } => Self::Trunc { zxid },
            Packet::Snap { zxid, configuration } => Self::Snap { zxid, configuration },
            Packet::NewLeader { epoch } => Self::NewLeader { epoch },
            Packet::UpToDate { committed } => Self::UpToDate { committed },
            Packet::Proposal { entries } => Self::Proposal { entries },
            Packet::Ack(ack) => Self::Ack(ack),
            Packet::Commit { zxid } => Self::Commit { zxid },
            Packet::Inform { entries } => Self::Inform { entries },
            Packet::Request { payload } => Self::Request { payload },
            Packet::Handover { successor } => Self::Handover { successor },
            Packet::Ping { sequence, peer_timeout_ms, mut touched } => {
                if let Some(timeout_ms) = peer_timeout_ms {
                    touched.push((NO_SESSION, i32::try_from(timeout_ms).unwrap_or(i32::MAX)));
                }
                Self::Ping { sequence, touched }
            }
            Packet::LogsMoves { predecessor } => {
                let timeout_ms = predecessor.0.cast_signed();
                Self::Revalidate { session_id: NO_SESSION, timeout_ms, valid: Some(true) }
            }
            Packet::Revalidate { session_id, timeout_ms } => {
                Self::Revalidate { session_id, timeout_ms, valid: None }
            }
            Packet::Revalidated { session_id, timeout_ms, valid } => {
                Self::Revalidate { session_id, timeout_ms, valid: Some(valid) }
            }
            Packet::Sync { token: SyncToken::Serial(token) } => Self::Sync { token },
            Packet::Sync { token: SyncToken::Session(session_id) } => {
                Self::Sync { token: session_id.0.cast_unsigned() }
            }
        }
    }
}

impl From<PacketRecord> for Packet {
    fn from(record: PacketRecord) -> Packet {
        use PacketRecord as Record;
        match record {
            Record::FollowerInfo(info) => Packet::FollowerInfo(info),
            Record::ObserverInfo(info) => Packet::ObserverInfo(info),
            Record::LeaderInfo { epoch, counts } => Packet::LeaderInfo { epoch, counts },
            Record::AckEpoch(ack) => Packet::AckEpoch(ack),
            Record::Diff { zxid } => Packet::Diff { zxid },
            Record::Trunc { zxid } => Packet::Trunc { zxid },
            Record::Snap { zxid, configuration } => Packet::Snap { zxid, configuration },
            Record::NewLeader { epoch } => Packet::NewLeader { epoch },
            Record::UpToDate { committed } => Packet::UpToDate { committed },
            Record::Proposal { entries } => Packet::Proposal { entries },
            Record::Ack(ack) => Packet::Ack(ack),
            Record::Commit { zxid } => Packet::Commit { zxid },
            Record::Inform { entries } => Packet::Inform { entries },
            Record::Request { payload } => Packet::Request { payload },
            Record::Handover { successor } => Packet::Handover { successor },
            Record::Ping { sequence, touched } => match touched[..] {
                [(NO_SESSION, timeout_ms)] => {
                    let peer_timeout_ms = Some(timeout_ms.unsigned_abs().into());
                    Packet::Ping { sequence, peer_timeout_ms, touched: Vec::new() }
                }
                _ => Packet::Ping { sequence, peer_timeout_ms: None, touched },
            },
            Record::Revalidate { session_id: NO_SESSION, timeout_ms, valid: Some(true) } => {
                Packet::LogsMoves { predecessor: Epoch(timeout_ms.cast_unsigned()) }
            }
            Record::Revalidate { session_id, timeout_ms, valid: None } => {
                Packet::Revalidate { session_id, timeout_ms }
            }
            Record::Revalidate { session_id, timeout_ms, valid: Some(valid) } => {
                Packet::Revalidated { session_id, timeout_ms, valid }
            }
            Record::Sync { token } => {
                let session = session_token(SessionId(token.cast_signed()));
                Packet::Sync { token: session.unwrap_or(SyncToken::Serial(token)) }
            }
        }
    }
}

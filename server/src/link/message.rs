//! The messages that replicas exchange after their handshake: the protocol's packets and votes, the
//! ensemble's identity, the blocks of snapshots, and the renewal of sessions. Only [`encoding`] knows
//! their bytes. No I/O.

pub(crate) mod encoding;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_core::codec;
use znodefs_core::session_id::PasswordKey;
use znodefs_core::zab::{Notification, Packet};
use znodefs_wire::{Epoch, SessionId, Zxid};

use crate::persistence::EnsembleId;

/// Maximum payload of a message with proposals in bytes; longer batches are split.
pub(crate) const ENTRY_BYTES_MAX: usize = 4 << 20;

/// Maximum length of a frame between replicas in bytes, which fits the largest transaction.
pub(crate) const FRAME_LENGTH_MAX: usize = codec::RECORD_LENGTH_MAX + (64 << 10);

/// The identity shared by all members of an ensemble, created by its first leader.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedIdentity {
    pub ensemble_id: EnsembleId,
    pub password_key: [u8; 32],
}

/// Leaves out the key, with which anyone could resume any session.
impl std::fmt::Debug for SharedIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedIdentity")
            .field("ensemble_id", &self.ensemble_id)
            .finish_non_exhaustive()
    }
}

impl SharedIdentity {
    pub(crate) fn key(&self) -> PasswordKey {
        PasswordKey(self.password_key)
    }
}

/// A message on the quorum connection, between a learner and its leader.
#[derive(Debug, PartialEq, Eq)]
pub enum Message {
    /// The first message of the leader.
    Identity(SharedIdentity),
    /// From the leader: the blocks of a snapshot follow, then `Packet::Snap`.
    SnapshotBegin {
        zxid: Zxid,
    },
    /// From the leader.
    SnapshotBlock(Bytes),
    Packet(Packet),
    Lease(LeaseMessage),
}

/// A message on the election link.
#[derive(Debug, PartialEq, Eq)]
pub enum ElectionMessage {
    Notification(Notification),
    /// The sender is alive, but too busy to send anything else.
    Heartbeat,
    Lease(LeaseMessage),
}

/// A message that may travel on the quorum connection or on the election link. Times are
/// milliseconds of the monotonic clock of the member that has first sent them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseMessage {
    Report(Report),
    Renewal(Renewal),
}

/// From a learner: it still follows, and has heard from the clients of these sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub epoch: Epoch,
    pub sent_ms: u64,
    /// The `sent_ms` of the newest [`Renewal`] that the learner has received, or 0.
    pub renewal_ms: u64,
    /// Sessions with their timeouts in milliseconds.
    pub sessions: Vec<(SessionId, i32)>,
}

/// From the leader: it has renewed the sessions of a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    pub epoch: Epoch,
    pub sent_ms: u64,
    /// The `sent_ms` of that `Report`.
    pub report_ms: u64,
    /// How long ago a quorum last followed the leader.
    pub quorum_age_ms: u64,
    /// The sessions of the report that are not open, in ascending order.
    pub ended: Vec<SessionId>,
}

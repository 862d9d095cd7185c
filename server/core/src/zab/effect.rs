//! The effects that the driver executes. It must keep the order of packets on each connection, of
//! disk effects, and of deliveries.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use znodefs_wire::{Epoch, SessionId, Zxid};

use super::event::{PeerConnectionId, ReadId};
use super::packet::{LogEntry, Notification, Packet, SyncToken};
use super::quorum::{Ensemble, QuorumVerifier, ServerId};
use super::state::disk_queue::DiskTicket;

/// The role of a replica in the ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleKind {
    /// Looking for a leader.
    Looking,
    /// Following this leader as a voter.
    Following(ServerId),
    /// Following this leader without a vote.
    Observing(ServerId),
    Leading,
    /// Shut down.
    Retired,
}

/// An action for the driver.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send an election notification, which may get lost.
    Notify { to: SmallVec<ServerId, 8>, notification: Notification },
    /// Connect to the leader's quorum port. The result is `Connected` or `ConnectFailed`.
    Connect {
        /// The leader.
        peer: ServerId,
    },
    /// Close a connection after sending the queued packets, unless that takes long.
    Disconnect(PeerConnectionId),
    /// Send a packet. If the queue of a connection exceeds the driver's limit, the driver closes
    /// it, and the learner synchronizes again.
    Send { to: SmallVec<PeerConnectionId, 8>, packet: Packet },
    /// Send a snapshot followed by `Packet::Snap`, in order with other packets.
    SendSnapshot {
        /// The connection of the learner.
        connection: PeerConnectionId,
        /// The last delivered zxid, which is the state of the snapshot.
        zxid: Zxid,
        /// The committed configuration, which the packet contains.
        configuration: Ensemble,
    },
    /// Use a new configuration: connect to the members of both configurations, and store the
    /// committed one before executing any later delivery.
    Configure(QuorumVerifier),

    /// Append to the log.
    AppendTxns {
        /// The sequence number of this disk effect.
        ticket: DiskTicket,
        /// Consecutive entries.
        entries: Arc<[LogEntry]>,
    },
    /// Remove all entries after `zxid` from the log, atomically even if the process crashes. It is
    /// fatal if that fails or if the log does not contain `zxid`. Delivered entries are never
    /// removed.
    TruncateLog {
        /// The sequence number of this disk effect.
        ticket: DiskTicket,
        /// The last entry to keep, or 0 to remove all.
        zxid: Zxid,
    },
    /// Replace the tree, snapshots and log by the snapshot received on this connection, atomically
    /// even if the process crashes. The tree in memory is replaced at once, before later
    /// deliveries.
    InstallSnapshot {
        /// The sequence number of this disk effect.
        ticket: DiskTicket,
        /// The connection to the leader.
        connection: PeerConnectionId,
        /// The last transaction in the snapshot.
        zxid: Zxid,
    },
    /// Replace acceptedEpoch.
    PersistAcceptedEpoch {
        /// The sequence number of this disk effect.
        ticket: DiskTicket,
        epoch: Epoch,
    },
    /// Replace currentEpoch.
    PersistCurrentEpoch {
        /// The sequence number of this disk effect.
        ticket: DiskTicket,
        epoch: Epoch,
    },
    /// Read durable log entries that are no longer in memory. The result is a
    /// [`LogRead`](super::LogRead) with a limited number of entries, once there is space in the
    /// queue of the connection.
    ReadLog {
        /// Identifies the result.
        read: ReadId,
        /// The learner that needs the entries.
        connection: PeerConnectionId,
        /// The last zxid of the learner.
        from: Zxid,
        /// The last entry to read.
        through: Zxid,
        /// Whether a snapshot cannot be sent instead. If set, the result is `Unavailable` only if
        /// the entries are missing, not if there are too many.
        required: bool,
    },

    /// Apply these entries, which are committed. A slow local disk may not have them yet.
    Deliver(Vec<LogEntry>),
    /// Apply committed entries that were already in the log when the process started.
    DeliverFromLog {
        /// The last entry that is already delivered.
        after: Zxid,
        /// The last entry to deliver.
        through: Zxid,
    },

    /// The role of this replica changed.
    ChangeRole {
        role: RoleKind,
        /// The reason, for the log.
        reason: &'static str,
    },
    StartServing {
        /// The leader.
        leader: ServerId,
        /// The epoch, in which the first transaction has counter 1.
        epoch: Epoch,
    },
    /// Stop serving clients and close their connections. Discard all pending requests, whose
    /// outcome is unknown. The driver may instead let both wait while
    /// [`Zab::keeps_clients`](super::Zab::keeps_clients).
    StopServing,
    /// Reject all pending and new writes until the next [`Effect::StartServing`], because the disk
    /// of the only voter is full. Continue to serve reads.
    RefuseWrites,

    /// Leader: process a request forwarded by a learner. The requests of each learner are in order.
    Request {
        /// The learner.
        from: ServerId,
        payload: Bytes,
    },
    /// Leader: renew sessions that were active on a learner.
    SessionsTouched {
        /// The learner.
        from: ServerId,
        /// Sessions with their timeouts in milliseconds.
        touched: Vec<(SessionId, i32)>,
    },
    /// Leader: check whether a session is open, renew it, and change its owner.
    RevalidateSession {
        /// The connection for the result.
        connection: PeerConnectionId,
        /// The new owner.
        from: ServerId,
        session_id: SessionId,
        timeout_ms: i32,
    },
    /// Learner: handle the leader's answer to a revalidation.
    SessionRevalidated {
        session_id: SessionId,
        timeout_ms: i32,
        /// Whether it is open.
        valid: bool,
    },
    /// Complete a sync: everything committed before its request is delivered.
    SyncDone {
        /// The driver's number for the sync.
        token: SyncToken,
    },

    /// A clean shutdown is complete. The process may exit after sending all queued packets.
    Retired,
    /// Stop the process: the data of this replica contradicts that of its leader.
    Halt {
        /// The contradiction.
        reason: String,
    },
}

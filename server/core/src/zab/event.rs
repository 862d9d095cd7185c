//! The events that the driver reports to the state machine.

use bytes::Bytes;
use znodefs_wire::{Epoch, SessionId, Zxid};

use super::packet::{LogEntry, Notification, Packet, SyncToken};
use super::quorum::ServerId;
use super::state::disk_queue::DiskTicket;

/// Identifies a connection between a learner and its leader. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerConnectionId(pub u64);

/// Identifies a read of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// The result of a read of the log.
#[derive(Clone, Debug)]
pub enum LogRead {
    /// A part of the requested entries.
    Entries {
        /// The last zxid in the history up to the requested one: that of an entry, of the snapshot
        /// with which the log starts, or 0.
        after: Zxid,
        /// Consecutive entries after `after`, up to the last one requested. Empty only if there are
        /// none.
        entries: Vec<LogEntry>,
    },
    /// The log does not contain the entries, or a snapshot is smaller.
    Unavailable,
}

/// The durable state after the disk was full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnDisk {
    pub accepted_epoch: Epoch,
    pub current_epoch: Epoch,
    /// The last zxid of the log.
    pub last_logged: Zxid,
    /// The last zxid applied to the tree.
    pub delivered: Zxid,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// The first event, which starts the replica.
    Start,
    /// [`Zab::deadline`](super::Zab::deadline) is reached. May be sent earlier.
    Tick,

    /// The election link to a replica was established.
    LinkUp(ServerId),
    /// The election link to a replica was lost.
    LinkDown(ServerId),
    /// An election notification arrived.
    Notification {
        from: ServerId,
        notification: Notification,
    },
    /// A replica that is too busy to send anything else has said so on the election link.
    Heartbeat(ServerId),

    /// A learner connected to this replica, or this replica connected to its leader.
    Connected {
        /// The new connection.
        connection: PeerConnectionId,
        /// The other replica.
        peer: ServerId,
        /// Whether it is the result of [`Effect::Connect`](super::Effect::Connect).
        outgoing: bool,
    },
    /// [`Effect::Connect`](super::Effect::Connect) failed.
    ConnectFailed {
        /// The leader.
        peer: ServerId,
    },
    /// A connection was lost. Not sent after [`Effect::Disconnect`](super::Effect::Disconnect).
    Disconnected(PeerConnectionId),
    Packet {
        connection: PeerConnectionId,
        packet: Packet,
    },
    /// A part of a snapshot was sent, or a part of any message was received.
    Progress(PeerConnectionId),

    /// The disk effects up to and including this ticket are durable. The default ticket, which
    /// precedes all others, reports that the disk has completed a step of an effect.
    Durable(DiskTicket),
    /// A read of the log completed.
    LogRead {
        /// The number from [`Effect::ReadLog`](super::Effect::ReadLog).
        read: ReadId,
        answer: LogRead,
    },

    /// The leader's request processor prepared consecutive transactions, beginning with
    /// [`Zab::next_zxid`](super::Zab::next_zxid). Ignored if this replica no longer leads.
    Propose(Vec<LogEntry>),
    /// A client sent a request that must be forwarded to the leader. Ignored while not serving
    /// clients.
    Forward(Bytes),
    /// A client sent `sync`. The result is [`Effect::SyncDone`](super::Effect::SyncDone), unless
    /// the replica stops serving clients before.
    Sync {
        token: SyncToken,
    },
    /// A session was active on this learner.
    SessionTouched {
        session_id: SessionId,
        timeout_ms: i32,
    },
    /// The client of an existing session connected to this learner.
    Revalidate {
        session_id: SessionId,
        timeout_ms: i32,
    },
    /// The result of [`Effect::RevalidateSession`](super::Effect::RevalidateSession) on the leader.
    SessionRevalidated {
        /// The connection of the learner.
        connection: PeerConnectionId,
        session_id: SessionId,
        timeout_ms: i32,
        /// Whether it is open.
        valid: bool,
    },

    /// The disk is full, and pending writes may be lost. The replica leaves the ensemble until
    /// [`Event::DiskHasRoom`].
    DiskFull,
    /// The disk has free space again.
    DiskHasRoom(OnDisk),

    /// An operator wants this voter to lead. Ignored unless this replica is an established leader,
    /// which then follows its successor.
    TransferLeader(ServerId),
    /// Shut down cleanly. A leader appoints a successor. The last effect is
    /// [`Effect::Retired`](super::Effect::Retired).
    Shutdown,
}

//! The events of the core thread, which drives the replica and the protocol between replicas.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::oneshot;
use znodefs_core::zab;
use znodefs_wire::{ConnectRequest, OpCode, SessionId, Zxid};

use crate::link::LinkEvent;
use crate::link::quorum_port::PortEvent;
use crate::persistence::LogEvent;
use crate::shared::connection::{Connection, RawRequest};

/// Sessions grouped by the time until they expire, in milliseconds.
pub(crate) type SessionBuckets = Vec<(u64, Vec<SessionId>)>;

pub enum CoreEvent {
    /// A client sent its ConnectRequest.
    Connect {
        connection: Arc<Connection>,
        request: ConnectRequest,
    },
    /// A client sent requests that only the core can answer. The outbox of the connection contains
    /// a `UnansweredRequest::Core` for each.
    Requests {
        connection: Arc<Connection>,
        /// The requests, in order.
        writes: Vec<WriteRequest>,
    },
    Disconnected {
        connection: Arc<Connection>,
    },
    /// A snapshot was written or failed.
    SnapshotDone(Result<Zxid, String>),
    /// Requests the expiry times of all sessions.
    DumpSessions(oneshot::Sender<SessionBuckets>),
    /// An event for the driver of the protocol between replicas.
    Member(MemberEvent),
    Stop,
}

/// An event for the driver of a member.
pub enum MemberEvent {
    /// An event of the links between election ports.
    Link(LinkEvent),
    /// An event of the connections on quorum ports.
    Port(PortEvent),
    /// A report of the log.
    Log(LogEvent),
    /// The thread of the log has panicked.
    LogPanicked,
    EpochDurable,
    /// Part of the log was read for a learner.
    LogRead(zab::ReadId, zab::LogRead),
    /// A part of a snapshot was sent to a learner.
    SnapshotProgress(zab::PeerConnectionId),
    Lookup(Lookup),
}

/// The result of resolving a host name in this replica's server line.
pub struct Lookup {
    pub host: String,
    pub port: u16,
    /// At least one address, or the reason why there is none.
    pub found: Result<Vec<SocketAddr>, String>,
}

/// A request that only the core can answer.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The decoded opcode.
    pub op_code: OpCode,
    pub request: RawRequest,
}

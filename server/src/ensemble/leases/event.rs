//! The input events and the effects of the [`LeaseKeeper`](super::LeaseKeeper).

use std::sync::Arc;

use znodefs_core::zab::{QuorumVerifier, ServerId};
use znodefs_wire::{Epoch, SessionId};

use crate::link::message::{LeaseMessage, Renewal, Report};
pub(in crate::ensemble) use crate::replica::Clients;
use crate::shared::connection::Connection;
use crate::shared::lease::LeaseStart;

/// The way on which a message has arrived, and on which it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ensemble) enum Route {
    Quorum(u64),
    Election(ServerId),
}

impl Route {
    /// Returns whether a message on this route may belong to the quorum `connection` with `peer`.
    pub(super) fn matches(self, connection: u64, peer: ServerId) -> bool {
        self == Route::Quorum(connection) || self == Route::Election(peer)
    }
}

/// The members whose following counts for a leader.
#[derive(Clone, Copy)]
pub(in crate::ensemble) struct Voters<'a> {
    pub own: ServerId,
    pub quorum: &'a QuorumVerifier,
    /// The members that have adopted the leader's history.
    pub synced: &'a [ServerId],
}

/// An input. A `connection` is one between a learner and its leader.
pub(in crate::ensemble) enum Event<'a> {
    /// The connection is `outgoing` on the learner.
    Connected {
        connection: u64,
        peer: ServerId,
        outgoing: bool,
    },
    Disconnected(u64),
    PingSent {
        connection: u64,
        sequence: u64,
    },
    PingReceived {
        connection: u64,
        sequence: u64,
    },
    /// This member is alive, but busy.
    Heartbeat(ServerId),
    /// The member begins to serve clients.
    Serving {
        leads: bool,
        epoch: Epoch,
    },
    NotServing,
    /// The present voters, in each turn.
    Voters(Voters<'a>),
    /// The present clients, in each turn of a member that may have peers.
    Tick(Clients<'a>),
    Message {
        route: Route,
        message: LeaseMessage,
        voters: Voters<'a>,
    },
}

/// An output. Effects are executed in order.
pub(in crate::ensemble) enum Effect {
    /// Begin the lease of each connection again. With `reports`, it needs renewals from the leader.
    Began {
        reports: bool,
    },
    /// The member no longer serves.
    Ended,
    /// Let all leases run from this time at the latest, and send the output that was withheld.
    Quorum(LeaseStart),
    /// The session of this connection was renewed no earlier than this.
    Renewed(Arc<Connection>, LeaseStart),
    Disconnect {
        connections: Vec<Arc<Connection>>,
        unconfirmed_ms: u64,
    },
    /// An interval has passed. A learner sends this report on these routes.
    Round(Option<(Vec<Route>, Report)>),
    /// Renew these sessions, and then send the renewal with those that have ended.
    Answer {
        route: Route,
        sessions: Vec<(SessionId, i32)>,
        renewal: Renewal,
    },
}

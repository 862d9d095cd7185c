//! The ticket with which another client, usually in another process, continues a session.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::zxid::{SessionId, Zxid};

/// What [`Client::resume`](crate::Client::resume) needs to continue a session. It contains the
/// session's password.
#[derive(Clone, Serialize, Deserialize)]
pub struct SessionTicket {
    pub(super) id: SessionId,
    pub(super) password: Option<Bytes>,
    pub(super) timeout: Duration,
    pub(super) last_zxid: Zxid,
    pub(super) last_event_zxid: Zxid,
    /// The server to try first: as written in the connect string, and its address.
    #[serde(skip)]
    pub(super) first_server: Option<(String, SocketAddr)>,
    /// See [`SessionTicket::delay_shorter_timeout`].
    #[serde(skip)]
    pub(super) shorter_timeout: Option<Duration>,
}

impl SessionTicket {
    /// Returns the ticket of a client that has not reached a server yet.
    pub fn without_session(timeout: Duration) -> SessionTicket {
        SessionTicket {
            id: SessionId(0),
            password: None,
            timeout,
            last_zxid: Zxid::ZERO,
            last_event_zxid: Zxid::ZERO,
            first_server: None,
            shorter_timeout: None,
        }
    }

    /// Returns the session; 0 if the client had none that the ensemble knows.
    pub fn session_id(&self) -> SessionId {
        self.id
    }

    /// Returns the newest transaction in any reply to the client.
    pub fn last_zxid(&self) -> Zxid {
        self.last_zxid
    }

    /// If `timeout` is shorter than the session's, makes the client that resumes it act on it at once,
    /// but request the longer one until that much time has passed. Leases from before may rely on it.
    pub fn delay_shorter_timeout(&mut self, timeout: Duration) {
        self.shorter_timeout =
            (self.id != SessionId(0) && timeout < self.timeout).then_some(timeout);
    }

    /// Returns the timeout on which the client that resumes the session acts at first.
    pub(super) fn first_timeout(&self) -> Duration {
        self.shorter_timeout.unwrap_or(self.timeout)
    }
}

impl fmt::Debug for SessionTicket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SessionTicket").field("id", &self.id).finish_non_exhaustive()
    }
}

//! Implements the mount's interface to a session for the client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use znodefs::client::{Client, Delivery, SessionState};
use znodefs::recipe::EventHub;
use znodefs::wire::Request;
use znodefs::{SessionId, Zxid};

use crate::service::events::EventStream;
use crate::service::{PendingReply, Service};

/// Implements [`Service`] for a client.
pub struct ClientService {
    client: Client,
    outside: RootEvents,
    changes: Arc<EventStream>,
}

/// Events by paths from the real root, including those outside the mount.
#[derive(Clone)]
pub struct RootEvents {
    chroot: Arc<str>,
    events: EventHub,
}

impl RootEvents {
    /// Creates the source for a client with this chroot, or an empty string.
    pub fn new(chroot: &str) -> RootEvents {
        RootEvents { chroot: chroot.into(), events: EventHub::new() }
    }

    /// Processes a delivery of the client. Call it for each one.
    pub fn take(&self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::OutsideEvent(event) => self.events.wake(&event.path),
            Delivery::Event(event) if self.chroot.is_empty() => self.events.wake(&event.path),
            Delivery::Event(event) => {
                self.events.wake(&format!("{}{}", self.chroot, event.path));
            }
            Delivery::State(SessionState::Expired | SessionState::Closed) => {
                self.events.session_ended();
            }
            Delivery::State(_) | Delivery::Reply { .. } => {}
        }
    }
}

impl ClientService {
    /// Creates the service of a client whose sink passes everything to `outside` and `changes`.
    pub fn new(client: Client, outside: RootEvents, changes: Arc<EventStream>) -> ClientService {
        ClientService { client, outside, changes }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }
}

impl Service for ClientService {
    fn submit(&self, request: &Request<'_>) -> PendingReply {
        self.changes.submit(request, || {
            let pending = self.client.submit(request);
            (pending.request_id(), pending)
        })
    }

    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        Box::pin(self.client.submit_absolute(request))
    }

    fn chroot(&self) -> &str {
        &self.outside.chroot
    }

    fn events(&self) -> &EventHub {
        &self.outside.events
    }

    fn session_id(&self) -> SessionId {
        self.client.session_id()
    }

    fn state(&self) -> SessionState {
        self.client.state()
    }

    fn session_timeout(&self) -> Duration {
        self.client.negotiated_timeout()
    }

    fn server(&self) -> Option<SocketAddr> {
        self.client.server_address()
    }

    fn last_zxid(&self) -> Zxid {
        self.client.last_zxid()
    }

    fn request_length_max(&self) -> usize {
        self.client.request_length_max()
    }
}

//! Read-only mode (`readonlymode.enabled`): without a quorum, a replica serves reads of its last
//! state, in local sessions that other replicas do not know. `ensemble` decides when to enter this
//! mode, and `local_request` rejects writes.

use std::sync::Arc;

use tracing::{debug, info};
use znodefs_core::session_tracker::SessionTracker;
use znodefs_wire::{ConnectRequest, SessionId};

use super::role_state::ServingRole;
use super::{Effects, Replica};
use crate::shared::connection::Connection;
use crate::shared::core_event::WriteRequest;

impl Replica {
    /// Enters read-only mode, which ends with [`stop_serving`](Self::stop_serving).
    pub fn start_serving_read_only(&mut self) {
        self.role_state.role = ServingRole::ReadOnly;
        self.sessions = SessionTracker::new(self.config.tick.as_millis() as u64);
    }

    /// Handles the ConnectRequest of a client that accepts read-only mode. Closes the connection
    /// without a reply if the client has a session of the ensemble, because it may still be open.
    pub(super) fn connect_read_only(
        &mut self,
        connection: Arc<Connection>,
        timeout_ms: u64,
        request: &ConnectRequest,
        effects: &mut Effects,
    ) {
        let (asked, password) = (request.session_id, request.password.as_deref());
        let read_only = request.read_only;
        let session_id = if asked == SessionId(0) {
            let session_id = self.new_session_id();
            self.sessions.add(session_id, timeout_ms, self.now.monotonic_ms);
            session_id
        } else if self.password_key.verify_local(asked, password) {
            asked
        } else if self.knows_password(asked, password)
            || self.last_applied() == znodefs_wire::Zxid::ZERO
        {
            // An empty replica lacks the ensemble's key, so any password may be right.
            info!(
                client = %connection.peer,
                session = %asked,
                "closed connection: cannot verify a session without a quorum"
            );
            connection.close();
            return;
        } else {
            self.reject_session(connection, asked, read_only, "wrong session password", effects);
            return;
        };
        connection.last_heard.set(self.now.monotonic_ms);
        let last_heard = connection.last_heard.clone();
        if !self.sessions.attach(session_id, last_heard, timeout_ms) {
            let reason = "local session expired or created by another replica";
            self.reject_session(connection, session_id, read_only, reason, effects);
            return;
        }
        debug!(client = %connection.peer, session = %session_id, "client started a local session");
        self.establish(&connection, session_id, timeout_ms, read_only, effects);
    }

    /// Handles requests in read-only mode. The core receives only `closeSession`.
    pub(super) fn read_only_requests(
        &mut self,
        connection: &Arc<Connection>,
        requests: &[WriteRequest],
        effects: &mut Effects,
    ) {
        self.metrics.add_outstanding(-(requests.len() as i64));
        if !self.by_connection.contains_key(&connection.id) {
            // The connection was closed when the quorum was lost.
            return;
        }
        let session_id = connection.outbox().session_id;
        let zxid = self.last_applied();
        for request in requests {
            let mut outbox = connection.outbox();
            outbox.pop_core();
            outbox.put_reply(request.request.xid, zxid, |_| Ok(()));
        }
        self.session_closed(session_id, effects);
    }
}

//! Tracks the list of revoked keys in the tree (`ssl.roles`), and closes the connections whose key is
//! revoked or whose certificate has expired.
//!
//! It never ends their sessions. A lock holder relies on its lease until the session could have
//! expired, so an earlier end would give the lock a second holder. Meanwhile a client with a valid key
//! can resume the session, and keeps its locks.

use tracing::warn;
use znodefs_wire::{SessionId, Zxid};

use super::Replica;
use crate::shared::connection::Connection;
use crate::shared::database::UsedKey;

#[derive(Debug, Default)]
pub(super) struct Revocation {
    /// The version of the list when it was last copied.
    copied: Option<Zxid>,
    /// A lower bound for the expiry of all connections' certificates, in seconds since 1970.
    next_expiry: i64,
}

impl Replica {
    /// Records the key of a session's new connection. Closes the connection if the key was revoked
    /// after the handshake.
    pub(super) fn note_key(&mut self, session_id: SessionId, connection: &Connection) {
        let Some(key) = connection.outbox().key.take() else { return };
        if self.database.revoked.get().is_some_and(|revoked| revoked.contains(&key)) {
            self.by_connection.remove(&connection.id);
            connection.close();
        }
        let expiry = key.expiry().unwrap_or(i64::MAX);
        self.revocation.next_expiry = self.revocation.next_expiry.min(expiry);
        self.database
            .keys
            .lock()
            .insert(session_id, UsedKey { key, address: connection.peer.ip() });
    }

    fn close_expired_connections(&mut self) {
        let now = self.now.wall_ms / 1000;
        let next_expiry = &mut self.revocation.next_expiry;
        if now <= *next_expiry {
            return;
        }
        *next_expiry = i64::MAX;
        for (session_id, UsedKey { key, .. }) in &*self.database.keys.lock() {
            let Some(expiry) = key.expiry() else { continue };
            if now <= expiry {
                *next_expiry = expiry.min(*next_expiry);
            } else if let Some(connection) = self.by_session.get(session_id) {
                warn!(session = %session_id, %key, "closing connection: its certificate has expired");
                connection.close();
            }
        }
    }

    /// Closes the connections whose key is revoked or whose certificate has expired.
    pub(super) fn close_barred_connections(&mut self) {
        self.close_expired_connections();
        let Some(version) = self.database.copy_revoked_keys(self.revocation.copied) else { return };
        self.revocation.copied = Some(version);
        let Some(revoked) = self.database.revoked.get() else { return };
        for (session_id, UsedKey { key, .. }) in &*self.database.keys.lock() {
            // Without its entry, the requests that it has already queued are dropped.
            if revoked.contains(key)
                && let Some(connection) = self.by_session.get(session_id)
                && self.by_connection.remove(&connection.id).is_some()
            {
                warn!(session = %session_id, %key, "closing connection: its key was revoked");
                connection.close();
            }
        }
    }
}

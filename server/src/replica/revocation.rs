//! Tracks the list of revoked keys in the tree (`ssl.roles`), and ends the sessions of such keys.
//! Closes the connections whose certificates expire.

use std::sync::Arc;

use hashbrown::HashMap;
use tracing::warn;
use znodefs_wire::role::revocation::Revocable;
use znodefs_wire::{SessionId, Zxid};

use super::role_state::ServingRole;
use super::{Effects, Replica};
use crate::shared::connection::Connection;

#[derive(Debug, Default)]
pub(super) struct Revocation {
    /// The version of the list when it was last copied.
    copied: Option<Zxid>,
    /// The key with which each open session last connected here. It outlives the connection, so
    /// that a host that is down loses its locks too.
    pub keys: HashMap<SessionId, Revocable>,
    /// Whether `keys` may contain a revoked one.
    is_due: bool,
    /// A lower bound for the expiry of all connections' certificates, in seconds since 1970.
    next_expiry: i64,
}

impl Replica {
    /// Records the key of a session's new connection. Closes the connection if the key was revoked
    /// after the handshake.
    pub(super) fn note_key(&mut self, session_id: SessionId, connection: &Connection) {
        let Some(key) = connection.outbox().key.take() else { return };
        if self.database.revoked.get().is_some_and(|revoked| revoked.contains(&key)) {
            connection.close();
            self.revocation.is_due = true;
        }
        let expiry = key.expiry().unwrap_or(i64::MAX);
        self.revocation.next_expiry = self.revocation.next_expiry.min(expiry);
        self.revocation.keys.insert(session_id, key);
    }

    /// Closes the connections whose certificates have expired. Their sessions stay open, so a
    /// client with a renewed certificate reconnects and keeps its locks.
    fn close_expired_connections(&mut self) {
        let now = self.now.wall_ms / 1000;
        let Revocation { keys, next_expiry, .. } = &mut self.revocation;
        if now <= *next_expiry {
            return;
        }
        *next_expiry = i64::MAX;
        for (session_id, key) in keys.iter() {
            let Some(expiry) = key.expiry() else { continue };
            if now <= expiry {
                *next_expiry = expiry.min(*next_expiry);
            } else if let Some(connection) = self.by_session.get(session_id) {
                warn!(session = %session_id, %key, "closing connection: its certificate has expired");
                connection.close();
            }
        }
    }

    /// Closes the connections of revoked keys and ends their sessions. If an election loses such a
    /// request, the session expires.
    pub(super) fn end_revoked_sessions(&mut self, effects: &mut Effects) {
        self.close_expired_connections();
        if let Some(version) = self.database.copy_revoked_keys(self.revocation.copied) {
            self.revocation.copied = Some(version);
            self.revocation.is_due = true;
        }
        let role = self.role_state.role;
        if role == ServingRole::NotServing || !std::mem::take(&mut self.revocation.is_due) {
            return;
        }
        let database = Arc::clone(&self.database);
        let Some(revoked) = database.revoked.get() else { return };
        let keys = &mut self.revocation.keys;
        let ended: Vec<_> = keys.extract_if(|_, key| revoked.contains(key)).collect();
        let tree = database.tree.read();
        for (session_id, key) in ended {
            warn!(session = %session_id, %key, "ending session: its key was revoked");
            if let Some(connection) = self.by_session.remove(&session_id) {
                self.by_connection.remove(&connection.id);
                connection.close();
            }
            if matches!(role, ServingRole::Leading | ServingRole::Learning) {
                self.submit_end_of_session(&tree, session_id, effects);
            }
        }
    }
}

//! Counts open sessions by the [`Source`] of the client that created them here. Sessions outlive
//! connections, so the limit on connections does not limit them. No I/O.

use hashbrown::HashMap;
use znodefs_wire::SessionId;

use crate::shared::connection::Source;

/// The open sessions that were created through this replica.
#[derive(Debug, Default)]
pub(super) struct SessionAddresses {
    addresses: HashMap<SessionId, Source>,
    counts: HashMap<Source, usize>,
}

impl SessionAddresses {
    /// Returns the number of open sessions of an address.
    pub(crate) fn count(&self, address: &Source) -> usize {
        self.counts.get(address).copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, session_id: SessionId, address: Source) {
        if self.addresses.insert(session_id, address.clone()).is_none() {
            *self.counts.entry(address).or_default() += 1;
        }
    }

    /// Removes an ended session.
    pub(crate) fn remove(&mut self, session_id: SessionId) {
        let Some(address) = self.addresses.remove(&session_id) else { return };
        if let Some(count) = self.counts.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&address);
            }
        }
    }

    /// Removes all sessions that are no longer open.
    pub(crate) fn retain(&mut self, is_open: impl Fn(SessionId) -> bool) {
        let ended: Vec<SessionId> =
            self.addresses.keys().copied().filter(|session_id| !is_open(*session_id)).collect();
        for session_id in ended {
            self.remove(session_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_sessions_are_counted_by_the_address_that_created_them() {
        let source = |service| Source { address: [127, 0, 0, 1].into(), service };
        let (one, other) = (&source(None), &source(Some("billing".into())));
        let mut sessions = SessionAddresses::default();
        for id in [1, 2, 3, 3] {
            sessions.add(SessionId(id), one.clone());
        }
        sessions.add(SessionId(4), other.clone());
        assert_eq!((sessions.count(one), sessions.count(other)), (3, 1));
        sessions.remove(SessionId(1));
        sessions.remove(SessionId(1));
        assert_eq!(sessions.count(one), 2);
        sessions.retain(|session_id| session_id == SessionId(2));
        assert_eq!((sessions.count(one), sessions.count(other)), (1, 0));
        sessions.retain(|_| false);
        assert!(sessions.addresses.is_empty() && sessions.counts.is_empty());
    }
}

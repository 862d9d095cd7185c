//! Requests that learners forward to the leader. A learner sends the identities of a connection
//! only once, and the leader remembers them. No I/O.

use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use znodefs_core::codec::{self, CodecError};
use znodefs_core::rights::Rights;
use znodefs_wire::SessionId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForwardedRequest {
    pub session_id: SessionId,
    /// The client's number for the request.
    pub xid: i32,
    pub op_code: i32,
    /// The learner's number for the connection.
    pub connection: u64,
    /// Whether the session is local, so that the leader does not know it.
    pub is_local: bool,
    /// The identities of the connection, or `None` if they are unchanged since the last request.
    pub identities: Option<Arc<Rights>>,
    /// The record after the request header.
    #[serde(deserialize_with = "codec::shared::bytes")]
    pub body: Bytes,
}

impl ForwardedRequest {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        let mut bytes = Vec::with_capacity(64 + self.body.len());
        codec::encode_into(self, &mut bytes)?;
        Ok(bytes.into())
    }

    pub(crate) fn decode(payload: &Bytes) -> Result<ForwardedRequest, CodecError> {
        codec::decode_shared(payload)
    }
}

/// Leader: the identities of clients connected to learners, by session. An entry is removed with
/// its session.
#[derive(Debug, Default)]
pub(super) struct ForwardedIdentities {
    /// One entry for each learner, since a request can arrive after its session has moved away.
    sessions: HashMap<SessionId, Vec<KnownIdentities>>,
}

#[derive(Debug)]
struct KnownIdentities {
    server: u8,
    connection: u64,
    identities: Arc<Rights>,
}

impl ForwardedIdentities {
    /// Returns the identities for a request, or `None` if the learner has not sent any for this
    /// connection. Remembers them for later requests if the session is open.
    pub(crate) fn resolve(
        &mut self,
        server: u8,
        request: &ForwardedRequest,
        is_open: bool,
    ) -> Option<Arc<Rights>> {
        let connection = request.connection;
        let Some(identities) = &request.identities else {
            let known = self.sessions.get(&request.session_id)?;
            let known = known.iter().find(|known| known.server == server)?;
            return (known.connection == connection).then(|| known.identities.clone());
        };
        if is_open {
            let known = self.sessions.entry(request.session_id).or_default();
            known.retain(|known| known.server != server);
            known.push(KnownIdentities { server, connection, identities: identities.clone() });
        }
        Some(identities.clone())
    }

    pub(crate) fn remove(&mut self, session_id: SessionId) {
        self.sessions.remove(&session_id);
    }

    pub(crate) fn clear(&mut self) {
        self.sessions.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use znodefs_core::txn::Identity;

    const SESSION: SessionId = SessionId(7);

    fn request(connection: u64, user: Option<&str>) -> ForwardedRequest {
        let identity = |id: &str| Identity { scheme: "digest".into(), id: id.into() };
        let identities = user.map(|user| Arc::new(Rights::from(vec![identity(user)])));
        let body = Bytes::new();
        ForwardedRequest {
            session_id: SESSION,
            xid: 1,
            op_code: 1,
            connection,
            is_local: false,
            identities,
            body,
        }
    }

    #[test]
    fn identities_are_remembered_for_their_connection_until_the_session_ends() {
        let mut known = ForwardedIdentities::default();
        let mut user = |server, request: &ForwardedRequest| {
            let identities = known.resolve(server, request, true)?;
            Some(identities.identities()[0].id.clone())
        };
        assert_eq!(user(2, &request(5, None)), None);
        assert_eq!(user(2, &request(5, Some("bob"))).as_deref(), Some("bob"));
        assert_eq!(user(2, &request(5, None)).as_deref(), Some("bob"));
        assert_eq!(user(2, &request(6, None)), None, "another connection of that replica");
        assert_eq!(user(3, &request(5, None)), None, "another replica's connection");
        assert_eq!(user(3, &request(5, Some("eve"))).as_deref(), Some("eve"));
        assert_eq!(user(2, &request(6, Some("late"))).as_deref(), Some("late"));
        assert_eq!(user(3, &request(5, None)).as_deref(), Some("eve"), "after a late request");
        known.remove(SESSION);
        assert_eq!(known.resolve(3, &request(5, None), true), None);
        assert!(known.resolve(3, &request(5, Some("eve")), false).is_some());
        assert!(known.sessions.is_empty(), "a session that has ended leaves nothing");
    }
}

//! Lists this replica's [`clients`] for a superuser. A page needs the outboxes of other connections,
//! so the asking connection's task builds it while it holds no lock. The core thread has no part in it.

use bytes::BytesMut;
use znodefs_wire::path::clients::{self, Entry, Page};
use znodefs_wire::{Encode, ErrorCode};

use super::{ClientConnection, reserved_path};
use crate::replica::local_request::watcher;
use crate::shared::SharedState;
use crate::shared::connection::{Connection, ConnectionId, Phase, RawRequest};

/// The number of connections in a page, and of characters in a subject. They keep a reply below the
/// default `jute.maxbuffer`.
const PAGE_LENGTH: usize = 1000;
const SUBJECT_LENGTH_MAX: usize = 200;

/// Returns the cursor if the request asks for a page.
pub(super) fn cursor(request: &RawRequest) -> Option<u64> {
    clients::parse(reserved_path(request, clients::PREFIX)?)
}

impl ClientConnection {
    /// Answers the next request if it asks for a page.
    pub(super) fn answer_client_list(&self) {
        let asked = |(request, _): (&RawRequest, _)| Some((cursor(request)?, request.clone()));
        let Some((cursor, request)) = self.connection.outbox().front_local().and_then(asked) else {
            return;
        };
        let data = request.rights.may_inspect(self.shared.config.skip_acl).then(|| {
            let mut data = BytesMut::new();
            page(&self.shared, cursor).encode(&mut data);
            Some(data.freeze())
        });
        self.answer_with(&request, data.ok_or(ErrorCode::NoAuth));
    }
}

fn page(shared: &SharedState, cursor: u64) -> Page {
    let connections = shared.connections.page(ConnectionId(cursor), PAGE_LENGTH + 1);
    let entries = connections.iter().take(PAGE_LENGTH).filter_map(|one| entry(shared, one));
    Page {
        next: connections.get(PAGE_LENGTH).map_or(0, |next| next.id.0),
        entries: entries.collect(),
    }
}

/// Holds one lock at a time, each for a single lookup.
fn entry(shared: &SharedState, connection: &Connection) -> Option<Entry> {
    let outbox = Some(connection.outbox()).filter(|outbox| outbox.phase == Phase::Established)?;
    let (session, requests) = (outbox.session_id, outbox.stats.received);
    let subject =
        outbox.rights.subject().map(|subject| subject.chars().take(SUBJECT_LENGTH_MAX).collect());
    drop(outbox);

    let watches = shared.database.watches.lock().count_of(watcher(connection)).into();
    let ephemerals = shared.database.tree.read().session_ephemerals_count(session) as u64;
    let address = connection.peer.to_string();
    Some(Entry { session, address, subject, requests, watches, ephemerals })
}

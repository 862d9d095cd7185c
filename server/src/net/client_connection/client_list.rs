//! Lists this replica's [`clients`] and [`key_sessions`] for a superuser. A page needs the outboxes of
//! other connections, so the asking connection's task builds it while it holds no lock. The core
//! thread has no part in it.

use bytes::BytesMut;
use znodefs_wire::path::clients::{self, Entry, Page};
use znodefs_wire::path::key_sessions::{self, KeySession, KeySessions};
use znodefs_wire::role::revocation::Revoked;
use znodefs_wire::{Encode, ErrorCode, SessionId};

use super::{ClientConnection, reserved_path};
use crate::replica::local_request::watcher;
use crate::shared::SharedState;
use crate::shared::connection::{Connection, ConnectionId, Phase, RawRequest};

/// The number of connections in a page, and of characters in a subject. They keep a reply below the
/// default `jute.maxbuffer`.
const PAGE_LENGTH: usize = 1000;
const SUBJECT_LENGTH_MAX: usize = 200;

/// The ticks by which the expiry of a session can be late: its replica reports the last packet, and
/// the leader rounds the deadline up.
const EXPIRY_DELAY_TICKS: u32 = 2;

/// The list that a request asks for.
pub(super) enum Query {
    Page { cursor: u64 },
    KeySessions { entry: String },
}

pub(super) fn query(request: &RawRequest) -> Option<Query> {
    if let Some(path) = reserved_path(request, clients::PREFIX) {
        return clients::parse(path).map(|cursor| Query::Page { cursor });
    }
    let entry = reserved_path(request, key_sessions::PREFIX)?.strip_prefix(key_sessions::PREFIX)?;
    Some(Query::KeySessions { entry: entry.into() })
}

impl ClientConnection {
    /// Answers the next request if it asks for a list.
    pub(super) fn answer_client_list(&self) {
        let asked = |(request, _): (&RawRequest, _)| Some((query(request)?, request.clone()));
        let Some((query, request)) = self.connection.outbox().front_local().and_then(asked) else {
            return;
        };
        let data = request.rights.may_inspect(self.shared.config.skip_acl).then(|| {
            let mut data = BytesMut::new();
            match query {
                Query::Page { cursor } => page(&self.shared, cursor).encode(&mut data),
                Query::KeySessions { entry } => {
                    let asker = self.connection.outbox().session_id;
                    barred_by(&self.shared, &entry, asker).encode(&mut data);
                }
            }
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

fn barred_by(shared: &SharedState, entry: &str, asker: SessionId) -> KeySessions {
    let keys = shared.database.keys.lock();
    let mut revoked = Revoked::default();
    revoked.insert(entry, keys.get(&asker).and_then(|used| used.key.issuer()));
    let barred = keys.iter().filter(|(_, used)| revoked.bars(&used.key));
    let sessions = barred.take(PAGE_LENGTH).map(|(id, used)| KeySession {
        id: *id,
        subject: used.key.subject().chars().take(SUBJECT_LENGTH_MAX).collect(),
        address: used.address.to_string(),
    });
    let expiry = shared.config.session_timeout_max + shared.config.tick * EXPIRY_DELAY_TICKS;
    KeySessions { expiry_ms_max: expiry.as_millis() as u64, sessions: sessions.collect() }
}

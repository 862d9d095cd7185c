//! Lists this replica's [`clients`] for a superuser. A page needs the outboxes of other connections,
//! so the asking connection's task builds it while it holds no lock. The core thread has no part in it.

use bytes::BytesMut;
use znodefs::path::clients::{self, Entry, Page};
use znodefs::wire::{Decoder, Encode, Request, Response};
use znodefs::{ErrorCode, OpCode, Stat};
use znodefs_core::txn::Identity;

use super::ClientConnection;
use crate::replica::local_request::watcher;
use crate::shared::SharedState;
use crate::shared::connection::{
    Connection, ConnectionId, Outbox, PENDING_REPLY_BYTES_LIMIT, Phase, RawRequest,
    UnansweredRequest,
};

/// The number of connections in a page, and of characters in a subject. They keep a reply below the
/// default `jute.maxbuffer`.
const PAGE_LENGTH: usize = 1000;
const SUBJECT_LENGTH_MAX: usize = 200;

/// Returns the cursor if the request asks for a page.
pub(super) fn cursor(request: &RawRequest) -> Option<u64> {
    // Every read passes here, and is not worth decoding twice.
    let path = request.body.get(size_of::<i32>()..)?;
    if request.op_code != OpCode::GetData as i32 || !path.starts_with(clients::PREFIX.as_bytes()) {
        return None;
    }
    match Request::decode(OpCode::GetData, &mut Decoder::new(&request.body)) {
        Ok(Request::GetData { path, watch: false }) => clients::parse(path),
        _ => None,
    }
}

/// Queues the request as one with a large reply: the core leaves those to the connection's task, and
/// no later request is read meanwhile.
pub(super) fn queue(request: RawRequest, outbox: &mut Outbox) {
    let reply_length = PENDING_REPLY_BYTES_LIMIT;
    outbox.push_pending(UnansweredRequest::Local { request, reply_length });
}

pub(super) fn is_next(outbox: &Outbox) -> bool {
    outbox.front_local().is_some_and(|(request, _)| cursor(request).is_some())
}

impl ClientConnection {
    /// Answers the next request if it asks for a page.
    pub(super) fn answer_client_list(&self) {
        let shared = &self.shared;
        let asked = |(request, _): (&RawRequest, _)| Some((cursor(request)?, request.clone()));
        let Some((cursor, request)) = self.connection.outbox().front_local().and_then(asked) else {
            return;
        };

        let response = may_ask(shared, &request.identities).then(|| {
            let mut data = BytesMut::new();
            page(shared, cursor).encode(&mut data);
            Response::Data { data: Some(data.freeze()), stat: Stat::default() }
        });

        let tree = shared.database.tree.read();
        let mut outbox = self.connection.outbox();
        // The core may have closed the connection meanwhile.
        if outbox.pop_local().is_some() {
            let (zxid, now_ms) = (tree.last_applied(), shared.clock.monotonic_ms());
            outbox.put_reply(request.xid, zxid, |out| {
                response.map(|response| response.encode(out)).ok_or(ErrorCode::NoAuth)
            });
            let latency_ms = now_ms.saturating_sub(request.received_us / 1000);
            outbox.note_answered(request.xid, request.op_code, zxid, latency_ms, now_ms);
        }
    }
}

/// `skipACL` makes every client a superuser, which must not bypass the whitelist of `cons`.
fn may_ask(shared: &SharedState, identities: &[Identity]) -> bool {
    !shared.config.skip_acl && identities.iter().any(Identity::is_superuser)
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
    let certified = outbox.identities.iter().find(|identity| identity.scheme == "x509");
    let subject = certified.map(|identity| identity.id.chars().take(SUBJECT_LENGTH_MAX).collect());
    drop(outbox);

    let watches = shared.database.watches.lock().count_of(watcher(connection)).into();
    let ephemerals = shared.database.tree.read().session_ephemerals_count(session) as u64;
    let address = connection.peer.to_string();
    Some(Entry { session, address, subject, requests, watches, ephemerals })
}

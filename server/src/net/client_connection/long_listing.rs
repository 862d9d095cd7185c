//! Lists znodes with very many children. The connection's task builds the reply in slices, so that
//! other connections are served and transactions applied in between.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use znodefs_core::tree::{LISTED_AT_ONCE_MAX, Listing, WatchKind};
use znodefs_wire::Request;

use crate::net::client_connection::ClientConnection;
use crate::replica::local_request;
use crate::shared::connection::{PENDING_REPLY_BYTES_LIMIT, RawRequest};
use crate::shared::metrics::Limit;

/// The number of children listed under one lock of the tree, which takes at most a millisecond.
const SLICE: usize = 8192;

/// The largest number of attempts. If children change during each of them, the last one is
/// completed in a single step.
const ATTEMPTS_MAX: u32 = 3;

// No further requests are read after a request for a long listing, so no write has to wait for it.
const _: () = assert!(LISTED_AT_ONCE_MAX >= PENDING_REPLY_BYTES_LIMIT);

pub(super) struct LongListing {
    listing: Listing,
    /// [`Database::replacements`](crate::shared::database::Database::replacements) at the
    /// beginning.
    replacements: u64,
    beginnings: u32,
}

/// Returns whether a request with this reply length is answered in slices.
pub(super) fn is_long_listing(request: &RawRequest, reply_length: usize) -> bool {
    local_request::is_listing(request.op_code) && reply_length > LISTED_AT_ONCE_MAX
}

impl ClientConnection {
    /// Returns the next request if it needs a long listing.
    fn next_listing(&self) -> Option<RawRequest> {
        let outbox = self.connection.outbox();
        let (request, reply_length) = outbox.front_local()?;
        is_long_listing(request, reply_length).then(|| request.clone())
    }

    /// Produces the next slice of a long listing, if there is one. Returns whether more slices
    /// follow.
    pub(super) fn continue_listing(&mut self) -> bool {
        let under_way = self.listing.take();
        let Some(request) = self.next_listing() else { return false };
        let shared = Arc::clone(&self.shared);
        let tree = shared.database.tree.read();
        let session_id = self.connection.outbox().session_id;
        let length = local_request::reply_length(&tree, session_id, 0, &request);
        let asked = local_request::listing(&request).filter(|asked| {
            is_long_listing(&request, length) && (!asked.watch || self.has_room_for_watch())
        });
        let listed = asked.and_then(|asked| {
            let directory = request.rights.may_list(&tree, session_id, asked.path, asked.watch);
            Some((asked, directory.ok()?))
        });
        let Some((asked, directory)) = listed else {
            // The reply has become short, for example an error.
            self.connection.outbox().set_reply_length(0);
            return false;
        };
        let replacements = shared.database.replacements.load(Ordering::Acquire);
        let beginnings = under_way.as_ref().map_or(0, |one| one.beginnings);
        let current = under_way.filter(|one| {
            one.replacements == replacements && one.listing.is_current(&tree, asked.path)
        });
        let begin = || {
            let listing = Listing::begin(&tree, asked.path)?;
            Some(LongListing { listing, replacements, beginnings: beginnings + 1 })
        };
        if current.is_none() && !self.reserve(length) {
            return false;
        }
        let Some(mut one) = current.or_else(begin) else { return false };
        let most = if one.beginnings < ATTEMPTS_MAX { SLICE } else { usize::MAX };
        if one.listing.advance(&tree, directory.filter, most) {
            self.listing = Some(one);
            return true;
        }
        let mut watches = shared.database.watches.lock();
        let connection = Arc::clone(&self.connection);
        let mut outbox = connection.outbox();
        // In the meantime, the core may have answered the request or closed the connection.
        if outbox.front_local().is_none_or(|(next, _)| next.xid != request.xid) {
            return false;
        }
        outbox.pop_local();
        self.take_output(&mut outbox);
        let stat = asked.with_stat.then(|| directory.stat());
        outbox.put_listing(one.listing.into_reply(&tree, request.xid, stat));
        if asked.watch {
            watches.add(asked.path, local_request::watcher(&connection), WatchKind::Children);
        }
        let listed = Request::GetChildren { path: asked.path, watch: false };
        local_request::follow(&tree, &mut watches, &connection, &request, &listed, &mut outbox);
        let now_ms = shared.clock.monotonic_ms();
        let latency_ms = now_ms.saturating_sub(request.received_us / 1000);
        outbox.note_answered(request.xid, request.op_code, tree.last_applied(), latency_ms, now_ms);
        false
    }

    fn has_room_for_watch(&self) -> bool {
        !self.shared.database.watches.lock().is_full(local_request::watcher(&self.connection))
    }

    /// Reserves the memory for a listing. Otherwise lets the connection wait for it.
    fn reserve(&mut self, length: usize) -> bool {
        let is_reserved = self.connection.outbox().reserve_listing(length);
        if !is_reserved {
            self.connection.limits().reached(Limit::Buffers);
            self.needs_room = Some(length);
        }
        is_reserved
    }
}

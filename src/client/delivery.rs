//! Everything that a server sends, as one ordered stream. No I/O.

use crate::SessionState;
use crate::wire::filter::EventDetail;
use crate::wire::{ErrorCode, OpCode, Response, WatchedEvent};
use crate::zxid::Zxid;

/// Receives replies, events and state changes in the order in which the server sent them. An event
/// comes before every reply that shows its change, including the reply to the write that caused it.
///
/// The connection task calls the sink before the [`PendingResponse`](super::PendingResponse) of a
/// reply resolves, so the sink must not block. It may submit requests, but a
/// [`Client`](super::Client) that it owns keeps the session open.
///
/// A reply can arrive before [`Client::submit`](super::Client::submit) has returned. A sink that
/// looks up requests by ID must therefore share a lock with the code that submits them.
pub trait Sink: Send + 'static {
    /// Handles one delivery.
    fn deliver(&mut self, delivery: Delivery<'_>);
}

/// An item of the stream that concerns a [filtered watch](super::Client::filter_watch).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FilterNews<'a> {
    /// Whether the server filters the watch. A new connection counts as filtered until its server
    /// has refused.
    IsFiltered(bool),
    /// The rest of the event that is delivered next.
    Detail(&'a EventDetail),
    /// The last transaction that the server had applied when it answered a ping.
    Progress(Zxid),
    /// The connection has exceeded a limit of the filter. It gets every change from now on.
    Overflowed,
}

impl<F: FnMut(Delivery<'_>) + Send + 'static> Sink for F {
    fn deliver(&mut self, delivery: Delivery<'_>) {
        self(delivery);
    }
}

/// One item of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery<'a> {
    /// A server answered a request. Requests that fail without a reply are not delivered; the
    /// [`State`](Delivery::State) shows the reason.
    Reply {
        /// See [`PendingResponse::request_id`](super::PendingResponse::request_id).
        request_id: u64,
        /// The operation.
        op_code: OpCode,
        /// The last transaction that the server had applied; for a write, its own transaction.
        zxid: Zxid,
        /// The record, with paths relative to the chroot, or the error. A failed multi is a record.
        result: Result<&'a Response, ErrorCode>,
    },
    /// A watch fired. The path is relative to the chroot.
    Event(&'a WatchedEvent),
    /// A watch set with [`Client::submit_absolute`](super::Client::submit_absolute) fired outside
    /// the chroot. The path is absolute.
    OutsideEvent(&'a WatchedEvent),
    /// The session's state changed.
    State(SessionState),
    /// What only the users of a [filtered watch](super::Client::filter_watch) need.
    #[doc(hidden)]
    Filter(FilterNews<'a>),
}

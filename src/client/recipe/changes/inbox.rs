//! Lets several streams share a client. Each has a bounded inbox with its events, its replies and
//! the states of the session, in the order in which the server sent them.
//!
//! Lock order: the inboxes, then the client's request queue.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::time::Instant;

use crate::recipe::dispatcher::changed_parent;
use crate::request_queue::RequestQueue;
use crate::wire::{AddWatchMode, EventType, Request, Response, WatchedEvent, WatcherType};
use crate::{Client, Delivery, ErrorCode, PendingResponse, SessionState, Stat, Zxid, path};

/// The number of inputs after which a reader that has fallen behind gets a comparison instead.
const BACKLOG_MAX: usize = 10_000;

/// A znode's stat and children; `None` if it does not exist.
pub(super) type ZnodeState = Result<Option<(Stat, Vec<String>)>, ErrorCode>;

pub(super) enum Input {
    Event(WatchedEvent),
    State(SessionState, Instant),
    Reply {
        request_id: u64,
        zxid: Zxid,
        result: ZnodeState,
    },
    /// Events were dropped from here until this was read, and so were changes of the state.
    Overflow(Missed),
}

/// The most important of the inputs that a full inbox has dropped.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Missed {
    #[default]
    Event,
    State,
    Expiry,
}

/// The inboxes of a client, by the ID of the request that has set their watch.
#[derive(Default)]
pub(crate) struct Inboxes(Mutex<HashMap<u64, Inbox>>);

#[derive(Default)]
struct Inbox {
    path: String,
    is_recursive: bool,
    /// The watch is set. Earlier events are those of other watches.
    is_open: bool,
    is_unbounded: bool,
    /// An [`Input::Overflow`] is waiting.
    has_overflowed: bool,
    missed: Missed,
    /// The last event was that of a child, and was passed on as a change of the children.
    has_reported_child: bool,
    inputs: VecDeque<Input>,
    requests: HashSet<u64>,
    reader: Option<Waker>,
}

impl Inboxes {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Inbox>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn deliver(&self, delivery: Delivery<'_>) {
        for (id, inbox) in self.lock().iter_mut() {
            if !inbox.is_open {
                inbox.is_open =
                    matches!(delivery, Delivery::Reply { request_id, .. } if request_id == *id);
            } else if let Some(input) = inbox.select(delivery) {
                inbox.push(input);
            }
        }
    }

    /// Sets the watch of a stream again after a request for a weaker one. Before version 3.9,
    /// ZooKeeper keeps only the last kind of watch that a connection has set on a path.
    pub(crate) fn restore_watch(&self, request: &Request<'_>, queue: &RequestQueue) {
        let (path, is_of_children) = match *request {
            Request::GetData { path, watch: true } | Request::Exists { path, watch: true } => {
                (path, false)
            }
            Request::GetChildren { path, watch: true }
            | Request::GetChildren2 { path, watch: true } => (path, true),
            _ => return,
        };
        let inboxes = self.lock();
        let streams = inboxes.values().filter(|inbox| inbox.path == path);
        // A recursive watch does not depend on events about children.
        if let Some(is_recursive) = streams.map(|inbox| inbox.is_recursive).max()
            && !(is_recursive && is_of_children)
        {
            drop(queue.submit(&add_watch(path, is_recursive)));
        }
    }
}

fn add_watch(path: &str, is_recursive: bool) -> Request<'_> {
    let mode =
        if is_recursive { AddWatchMode::PersistentRecursive } else { AddWatchMode::Persistent };
    Request::AddWatch { path, mode: mode.code() }
}

impl Inbox {
    fn watches(&self, path: &str, is_recursive: bool) -> bool {
        self.path == path && self.is_recursive == is_recursive
    }

    /// Returns the input for a delivery that concerns this stream.
    fn select(&mut self, delivery: Delivery<'_>) -> Option<Input> {
        match delivery {
            Delivery::Event(event) => self.select_event(event).map(Input::Event),
            Delivery::State(state) => {
                self.has_reported_child = false;
                Some(Input::State(state, Instant::now()))
            }
            Delivery::Reply { request_id, zxid, result, .. }
                if self.requests.remove(&request_id) =>
            {
                let result = match result {
                    Ok(Response::Children { names, stat }) => Ok(Some((*stat, names.clone()))),
                    Ok(Response::Stat(stat)) => Ok(Some((*stat, Vec::new()))),
                    Ok(_) => Err(ErrorCode::MarshallingError),
                    Err(ErrorCode::NoNode) => Ok(None),
                    Err(code) => Err(code),
                };
                self.has_reported_child = false;
                Some(Input::Reply { request_id, zxid, result })
            }
            Delivery::Reply { .. } | Delivery::OutsideEvent(_) | Delivery::Filter(_) => None,
        }
    }

    fn select_event(&mut self, event: &WatchedEvent) -> Option<WatchedEvent> {
        use EventType::NodeChildrenChanged;
        let is_of_children = event.event_type == NodeChildrenChanged;
        if self.is_recursive {
            let is_wanted = !is_of_children && path::is_within(&event.path, &self.path);
            return is_wanted.then(|| event.clone());
        }

        let is_of_child = changed_parent(event) == Some(&self.path);
        let is_repeated =
            std::mem::replace(&mut self.has_reported_child, is_of_child) && is_of_children;
        if is_of_child {
            let path = self.path.clone();
            return Some(WatchedEvent { event_type: NodeChildrenChanged, path, ..*event });
        }
        (event.path == self.path && !is_repeated).then(|| event.clone())
    }

    fn push(&mut self, input: Input) {
        let is_full = self.inputs.len() >= BACKLOG_MAX && !self.is_unbounded;
        if is_full && !self.has_overflowed && !matches!(input, Input::Reply { .. }) {
            self.has_overflowed = true;
            self.inputs.push_back(Input::Overflow(Missed::Event));
        }
        match input {
            Input::Event(_) if self.has_overflowed => {}
            Input::State(SessionState::Expired, _) if self.has_overflowed => {
                self.missed = Missed::Expiry;
            }
            Input::State(..) if self.has_overflowed => self.missed = self.missed.max(Missed::State),
            // Only the reader's own requests cause replies.
            input => self.inputs.push_back(input),
        }
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// A stream's end of its inbox. Dropping the last one for a watch removes that watch.
pub(super) struct Subscription {
    pub client: Client,
    id: u64,
}

impl Subscription {
    /// Requests the watch, and returns the pending reply.
    pub(super) fn new(
        client: &Client,
        path: &str,
        is_recursive: bool,
    ) -> (Subscription, PendingResponse) {
        let queue = &client.shared.request_queue;
        let mut inboxes = client.dispatcher().inboxes.lock();
        let added = queue.submit(&add_watch(path, is_recursive));
        let id = added.request_id();
        inboxes.insert(id, Inbox { path: path.into(), is_recursive, ..Inbox::default() });

        // The new watch may replace that of another stream: see `restore_watch`.
        if !is_recursive && inboxes.values().any(|inbox| inbox.watches(path, true)) {
            drop(queue.submit(&add_watch(path, true)));
        }
        (Subscription { client: client.clone(), id }, added)
    }

    fn with_inbox<T>(&self, work: impl FnOnce(&mut Inbox) -> T) -> T {
        work(self.client.dispatcher().inboxes.lock().entry(self.id).or_default())
    }

    /// Sends a request whose reply also arrives as an input, in order with the events.
    pub(super) fn submit(&self, request: &Request<'_>) -> PendingResponse {
        self.with_inbox(|inbox| {
            let pending = self.client.shared.request_queue.submit(request);
            inbox.requests.insert(pending.request_id());
            pending
        })
    }

    pub(super) fn forget_requests(&self) {
        self.with_inbox(|inbox| inbox.requests.clear());
    }

    pub(super) fn set_unbounded(&self) {
        self.with_inbox(|inbox| inbox.is_unbounded = true);
    }

    pub(super) fn poll_input(&self, context: &Context<'_>) -> Poll<Input> {
        self.with_inbox(|inbox| match inbox.inputs.pop_front() {
            Some(Input::Overflow(_)) => {
                inbox.has_overflowed = false;
                Poll::Ready(Input::Overflow(std::mem::take(&mut inbox.missed)))
            }
            Some(input) => Poll::Ready(input),
            None => {
                inbox.reader = Some(context.waker().clone());
                Poll::Pending
            }
        })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut inboxes = self.client.dispatcher().inboxes.lock();
        let Some(Inbox { path, is_recursive, .. }) = inboxes.remove(&self.id) else { return };
        if !inboxes.values().any(|other| other.watches(&path, is_recursive)) {
            let kind = if is_recursive {
                WatcherType::PersistentRecursive
            } else {
                WatcherType::Persistent
            };
            // This fails in a long outage, and before ZooKeeper 3.9. The events are then ignored.
            let request = Request::RemoveWatches { path: &path, watcher_type: kind.code() };
            drop(self.client.shared.request_queue.submit(&request));
        }
    }
}

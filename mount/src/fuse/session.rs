//! Connects the client's session with the file system. Requests, replies and events reach the cache
//! in order, so that echoes of the mount's own changes can be distinguished from remote changes.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_client::recipe::EventHub;
use znodefs_client::{Client, Delivery, Error, FilterNews, Reply, SessionState};
use znodefs_mount_core::events::echo::EchoFilter;
use znodefs_mount_core::view::ViewInput;
use znodefs_wire::filter::{ACL_CHANGED, HIDDEN_CHILD};
use znodefs_wire::{MultiResult, Request, Response, SessionId, Zxid};

use crate::kernel::Waiting;
use crate::kernel::mutex::Mutex;
use crate::ops::{Filesystem, locking};
use crate::tree::outage::POLL_PAUSE;
use crate::tree::stale::Stale;
use crate::tree::{PendingReply, Service};

/// Implements [`Service`] for a client.
pub(crate) struct ClientService {
    client: Client,
    outside: RootEvents,
    changes: Arc<EventStream>,
}

/// Wakes the tasks that wait for watch events. Paths include the chroot, and may lie outside the
/// mounted subtree.
#[derive(Clone)]
pub(crate) struct RootEvents {
    chroot: Arc<str>,
    events: EventHub,
}

impl RootEvents {
    /// Creates the event source of a client. `chroot` is empty if the client has none.
    pub(crate) fn new(chroot: &str) -> RootEvents {
        RootEvents { chroot: chroot.into(), events: EventHub::new() }
    }

    /// Wakes the tasks that wait for this watch event, or for the end of the session. Call it for
    /// everything that the client delivers.
    pub(crate) fn take(&self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::OutsideEvent(event) => self.events.wake(&event.path),
            Delivery::Event(event) if self.chroot.is_empty() => self.events.wake(&event.path),
            Delivery::Event(event) => {
                self.events.wake(&format!("{}{}", self.chroot, event.path));
            }
            Delivery::State(SessionState::Expired) => {
                tracing::warn!("session expired; its locks and ephemeral znodes are gone");
                self.events.session_ended();
            }
            Delivery::State(SessionState::Closed) => self.events.session_ended(),
            _ => {}
        }
    }
}

impl ClientService {
    /// Creates the service of a client whose sink passes everything to `outside` and `changes`.
    pub(crate) fn new(
        client: Client,
        outside: RootEvents,
        changes: Arc<EventStream>,
    ) -> ClientService {
        ClientService { client, outside, changes }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }
}

impl Service for ClientService {
    fn submit(&self, request: &Request<'_>) -> PendingReply {
        self.changes.submit(request, || {
            let pending = self.client.submit(request);
            (pending.request_id(), pending)
        })
    }

    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        Box::pin(self.client.submit_unfollowed(request, true))
    }

    fn submit_unfollowed(&self, request: &Request<'_>) -> PendingReply {
        Box::pin(self.client.submit_unfollowed(request, false))
    }

    fn is_filtered(&self) -> bool {
        self.client.is_filtered()
    }

    fn has_filter_overflowed(&self) -> bool {
        self.client.has_filter_overflowed()
    }

    fn is_apache(&self) -> bool {
        *self.changes.servers.lock() == Servers::Apache
    }

    fn submit_as(&self, absolute: &Request<'_>, relative: &Request<'_>) -> PendingReply {
        self.changes.submit(relative, || {
            let pending = self.client.submit_absolute(absolute);
            (pending.request_id(), pending)
        })
    }

    fn note_recovered(&self, relative: &Request<'_>, zxid: Zxid) {
        self.changes.note_recovered(relative, zxid);
    }

    fn chroot(&self) -> &str {
        &self.outside.chroot
    }

    fn events(&self) -> &EventHub {
        &self.outside.events
    }

    fn session_id(&self) -> SessionId {
        self.client.session_id()
    }

    fn state(&self) -> SessionState {
        self.client.state()
    }

    fn since_suspension(&self) -> Option<Duration> {
        self.client.since_suspension()
    }

    fn is_read_only(&self) -> bool {
        self.client.is_read_only()
    }

    fn session_timeout(&self) -> Duration {
        self.client.negotiated_timeout()
    }

    fn server(&self) -> Option<SocketAddr> {
        self.client.server_address()
    }

    fn problems(&self) -> Vec<String> {
        super::problems::of(&self.client)
    }

    fn is_barred(&self) -> bool {
        self.client.is_barred()
    }

    fn revoked(&self) -> Waiting<()> {
        let client = self.client.clone();
        Box::pin(async move {
            while !client.is_revoked() {
                tokio::time::sleep(POLL_PAUSE).await;
            }
        })
    }

    fn last_zxid(&self) -> Zxid {
        self.client.last_zxid()
    }

    fn request_length_max(&self) -> usize {
        self.client.request_length_max()
    }
}

/// The server implementation, inferred from whether it supports filtered watches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Servers {
    #[default]
    Znoded,
    Apache,
}

impl Servers {
    fn learn(&mut self, news: &FilterNews<'_>) {
        match news {
            // Only `znoded` has a filter that can overflow, or sends details.
            FilterNews::Overflowed | FilterNews::Detail(_) => *self = Servers::Znoded,
            FilterNews::IsFiltered(false) => *self = Servers::Apache,
            // `IsFiltered(true)` does not prove `znoded`: the client also reports it while
            // disconnected.
            _ => {}
        }
    }
}

/// Connects a session with a file system. Create it before the session.
#[derive(Default)]
pub struct EventStream {
    filesystem: OnceLock<Weak<Filesystem>>,
    stale: OnceLock<Arc<Stale>>,
    servers: Mutex<Servers>,
    position: Mutex<EventPosition>,
}

/// A position in the stream of watch events: the last zxid, and how many of its events have
/// arrived. Events of markers are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EventPosition {
    zxid: Zxid,
    count: u32,
}

impl EventPosition {
    /// Returns the position after all events of a transaction.
    pub(crate) fn end_of(zxid: Zxid) -> EventPosition {
        EventPosition { zxid, count: u32::MAX }
    }

    /// Counts an event of a transaction.
    pub(crate) fn advance(&mut self, zxid: Zxid) {
        let count = if zxid == self.zxid { self.count.saturating_add(1) } else { 1 };
        *self = EventPosition { zxid, count };
    }
}

impl EventStream {
    /// Handles everything that the client receives.
    pub fn deliver(&self, delivery: Delivery<'_>) {
        if let Delivery::Filter(news) = delivery {
            return self.note_filter(news);
        }
        let Some(filesystem) = self.filesystem() else { return };
        match (self.stale.get(), delivery) {
            (Some(stale), Delivery::State(_)) => track_staleness(&filesystem, stale),
            (Some(stale), _) => stale.deliver(delivery),
            (None, _) => {}
        }

        let answered = filesystem.tree.service().last_zxid();
        let input = match delivery {
            // Every change of every mount sets a marker.
            Delivery::Event(event) if filesystem.tree.is_marker_change(event) => {
                // The marker shows that a mount made this transaction. So if it looks like a
                // rename, it is one.
                if let Some(zxid) = event.zxid {
                    let is_rename = true;
                    filesystem.cache.lock().keep_verdict(zxid, is_rename);
                }
                return;
            }
            Delivery::Event(event) if event.event_type == ACL_CHANGED => {
                let zxid = event.zxid.unwrap_or(answered);
                return filesystem.cache.lock().acl_changed(&event.path, zxid);
            }
            Delivery::Event(event) if event.event_type == HIDDEN_CHILD => {
                let view = &mut filesystem.cache.lock();
                return view.hidden_child_changed(&event.path, event.zxid);
            }
            Delivery::Event(event) => {
                self.position.lock().advance(event.zxid.unwrap_or_default());
                locking::events::check_locks(&filesystem, event);
                ViewInput::Reported { event, answered }
            }
            Delivery::Reply { request_id, zxid, result, .. } => {
                note_reply(&filesystem, zxid);
                filesystem.cache.reply_arrived();
                let succeeded = match result {
                    Ok(Response::Multi(results)) => {
                        results.iter().all(|result| matches!(result, MultiResult::Ok(..)))
                    }
                    result => result.is_ok(),
                };
                ViewInput::Answered { request_id, zxid: succeeded.then_some(zxid) }
            }
            Delivery::State(state) => {
                filesystem.locks.review_all();
                if state == SessionState::Connected {
                    follow_again(&filesystem);
                }
                ViewInput::Session { state, answered }
            }
            // Events outside the mount's root are not shown.
            _ => return,
        };
        filesystem.cache.lock().step(input);
    }

    /// Handles what the client learns from a filtered watch.
    fn note_filter(&self, news: FilterNews<'_>) {
        self.servers.lock().learn(&news);
        let Some(filesystem) = self.filesystem() else { return };
        match news {
            FilterNews::Detail(detail) => {
                let state = filesystem.tree.described(&detail.znode).flatten();
                filesystem.cache.lock().expect_detail(detail, state);
            }
            FilterNews::IsFiltered(false) => filesystem.cache.filter_ended(),
            FilterNews::Overflowed => filesystem.cache.lock().sweeper().request_early(),
            FilterNews::Progress(zxid) => note_reply(&filesystem, zxid),
            _ => {}
        }
    }

    pub(crate) fn position(&self) -> EventPosition {
        *self.position.lock()
    }

    fn filesystem(&self) -> Option<Arc<Filesystem>> {
        self.filesystem.get()?.upgrade()
    }

    /// Starts passing events to a file system.
    pub fn attach(&self, filesystem: &Arc<Filesystem>) {
        // A session has only one file system, so a second call changes nothing.
        let _ = self.filesystem.set(Arc::downgrade(filesystem));
        if let Some(stale) = filesystem.tree.stale() {
            track_staleness(filesystem, self.stale.get_or_init(|| stale.clone()));
        }
    }

    /// Records a request as this mount's own transaction `zxid`, after its reply was lost.
    pub fn note_recovered(&self, request: &Request<'_>, zxid: Zxid) {
        if let Some(filesystem) = self.filesystem() {
            filesystem.cache.lock().step(ViewInput::Recovered { request, zxid });
        }
    }

    /// Sends a request and recognizes its echo. `send` returns the request's ID and its reply.
    pub fn submit<R>(
        self: &Arc<Self>,
        request: &Request<'_>,
        send: impl FnOnce() -> (u64, R),
    ) -> PendingReply
    where
        R: Future<Output = Result<Reply, Error>> + Send + 'static,
    {
        let send = || match self.stale.get() {
            Some(stale) => stale.track(request, send),
            None => send(),
        };
        let is_write = EchoFilter::is_write(request) || matches!(request, Request::SetAcl { .. });
        let filesystem = if is_write { self.filesystem() } else { None };
        let Some(filesystem) = filesystem else {
            let (_, pending) = send();
            return Box::pin(pending);
        };

        // Sent under the view's lock, so that the view records it before its reply.
        let mut view = filesystem.cache.lock();
        let (request_id, pending) = send();
        view.step(ViewInput::Submitted { request_id, request });
        drop(view);

        let unanswered = Unanswered { events: self.clone(), request_id };
        let created = created_paths(request);
        Box::pin(async move {
            let result = pending.await;
            // The server subscribes only the creating connection to a new directory. If the reply
            // was lost, so was that connection: subscribe on the next one.
            if result.as_ref().is_err_and(Error::is_outcome_unknown)
                && let Some(filesystem) = unanswered.events.filesystem()
            {
                drop(filesystem.tree.follow(&created));
            }
            drop(unanswered);
            result
        })
    }
}

fn created_paths(request: &Request<'_>) -> Vec<String> {
    match request {
        Request::Create(create) => vec![create.path.into()],
        Request::Multi(operations) => operations.iter().flat_map(created_paths).collect(),
        _ => Vec::new(),
    }
}

/// Subscribes the filtered watch of a new connection to the announced directories and to the znodes
/// of held locks.
pub(crate) fn follow_again(filesystem: &Filesystem) {
    let mut znodes = filesystem.cache.lock().announced_directories();
    znodes.extend(filesystem.watched_paths());
    // The call has sent the request, and its reply is not needed.
    drop(filesystem.tree.follow(&znodes));
    filesystem.cache.lock().want_attribute_events();
}

/// Records what every reply proves, including the reply to a ping: the session is alive, and all
/// watch events up to `zxid` have arrived.
fn note_reply(filesystem: &Filesystem, zxid: Zxid) {
    filesystem.locks.session_confirmed();
    filesystem.cache.lock().watch_reached(zxid);
}

/// Passes a change of the session's state to `-o stale`. The view is locked first, so that it
/// cannot cache a stale reply before it learns of the outage.
fn track_staleness(filesystem: &Filesystem, stale: &Stale) {
    let mut view = filesystem.cache.lock();
    view.step(ViewInput::Stale(stale.session_changed(filesystem.tree.service())));
}

/// Marks a write as finished when dropped. Watch events that may be its echo are held back until
/// its reply, which may never arrive.
struct Unanswered {
    events: Arc<EventStream>,
    request_id: u64,
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if let Some(filesystem) = self.events.filesystem() {
            // This is a no-op if the request's reply was already delivered.
            filesystem
                .cache
                .lock()
                .step(ViewInput::Answered { request_id: self.request_id, zxid: None });
        }
    }
}

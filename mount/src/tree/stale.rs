//! `-o stale`: answers the reads of programs while the servers have no quorum, from memory or from
//! a read-only server. All other requests wait or fail as in any outage. [`last_known`] decides
//! what may be answered; this module connects it with the session.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use znodefs_client::recipe::lock_directory::is_lock_directory;
use znodefs_client::{Delivery, Error, Reply, SessionState};
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::metadata::permission::ProvedIdentities;
use znodefs_mount_core::stale::downloads::Downloads;
use znodefs_mount_core::stale::last_known::{self, LastKnown, Read};
use znodefs_wire::{ErrorCode, OpCode, Request, Response};

use super::{PendingReply, Service, Tree};
use crate::kernel::Timer;
use crate::kernel::mutex::{Mutex, order};

/// The number of znodes to refresh at once.
const WINDOW: Limit = Limit::new(128, 1);

/// The kind of server that the session is connected to, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Link {
    Quorum,
    ReadOnly,
    None,
}

/// A time without a quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Staleness {
    pub since: SystemTime,
    /// When `-o stale` stops serving reads, and whether that time has passed.
    pub until: SystemTime,
    pub is_over: bool,
    pub link: Link,
}

struct StaleState {
    known: LastKnown,
    link: Link,
    /// When the quorum was lost, by the monotonic clock.
    lost_at: Duration,
    /// The same time by the wall clock.
    lost_at_wall: SystemTime,
}

/// The [`StaleState`] in a take-over.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedStale {
    known: last_known::SavedEntries,
    link: Link,
    lost_at: Duration,
    lost_at_wall: SystemTime,
}

pub(crate) struct Stale {
    limit: Duration,
    clock: Arc<dyn Timer>,
    /// The session, to ask whether the servers reject its certificate. Set by [`Tree::with_stale`].
    service: Option<Weak<dyn Service>>,
    state: Mutex<StaleState, order::Stale>,
    refresh_due: Notify,
    disconnected: Notify,
}

impl Stale {
    pub(crate) fn new(
        limit: Duration,
        bytes_max: usize,
        identities: ProvedIdentities,
        clock: Arc<dyn Timer>,
    ) -> Stale {
        let state = Mutex::new(StaleState {
            known: LastKnown::new(bytes_max, identities),
            link: Link::Quorum,
            lost_at: clock.now(),
            lost_at_wall: clock.wall(),
        });
        Stale {
            limit,
            clock,
            service: None,
            state,
            refresh_due: Notify::new(),
            disconnected: Notify::new(),
        }
    }

    /// Handles a change of the session's state. Returns whether reads may be stale from now on, for
    /// lack of a quorum.
    pub(crate) fn session_changed(&self, service: &dyn Service) -> bool {
        let link = match service.state() {
            SessionState::Connected if service.is_read_only() => Link::ReadOnly,
            SessionState::Connected => Link::Quorum,
            _ => Link::None,
        };
        self.change(|state| {
            if state.link == Link::Quorum {
                state.lost_at = self.clock.now();
                state.lost_at_wall = self.clock.wall();
            }
            state.link = link;
            state.known.set_connected(link != Link::None);
        });
        if link == Link::None {
            self.disconnected.notify_waiters();
        }
        link != Link::Quorum
    }

    /// Processes the replies and events of the session, in their order.
    pub(crate) fn deliver(&self, delivery: Delivery<'_>) {
        match delivery {
            Delivery::Event(event) => self.change(|state| state.known.reported(event)),
            Delivery::Reply { request_id, result, .. } => {
                self.change(|state| state.known.answered(request_id, result));
            }
            _ => {}
        }
    }

    /// Records a request before its reply can be delivered. `send` returns its ID.
    pub(crate) fn track<R>(
        &self,
        request: &Request<'_>,
        send: impl FnOnce() -> (u64, R),
    ) -> (u64, R) {
        // Hold the lock while sending, so that `deliver` cannot get the reply first.
        let mut state = self.state.lock();
        let (request_id, sent) = send();
        state.known.submitted(request_id, request);
        (request_id, sent)
    }

    fn change(&self, change: impl FnOnce(&mut StaleState)) {
        let mut state = self.state.lock();
        change(&mut state);
        if state.known.due() > 0 {
            self.refresh_due.notify_one();
        }
    }

    /// Returns `None` while the servers have a quorum.
    pub(crate) fn staleness(&self) -> Option<Staleness> {
        let StaleState { link, lost_at, lost_at_wall: since, .. } = *self.state.lock();
        (link != Link::Quorum).then(|| Staleness {
            since,
            until: since + self.limit,
            is_over: self.is_over(lost_at),
            link,
        })
    }

    /// Returns whether `-o stale` must stop serving reads: its time is up, or the servers reject
    /// the mount's certificate, which is not an outage.
    fn is_over(&self, lost_at: Duration) -> bool {
        self.clock.now().saturating_sub(lost_at) >= self.limit
            || self
                .service
                .as_ref()
                .and_then(Weak::upgrade)
                .is_some_and(|service| service.is_barred())
    }

    /// Returns the size of the `-o stale` cache and its number of pending refreshes, for
    /// `@status/stats`.
    pub(crate) fn sizes(&self) -> [(&'static str, usize); 2] {
        let known = &self.state.lock().known;
        [("stale_bytes", known.size()), ("stale_refreshes", known.due() + known.in_flight())]
    }

    /// Returns the directories that must be followed to keep the `-o stale` cache up to date.
    pub(crate) fn directories(&self) -> BTreeSet<Arc<str>> {
        self.state.lock().known.directories()
    }

    /// Serves a read from the `-o stale` cache, if no server is connected.
    fn recall(&self, read: Read, path: &str) -> Option<Result<Reply, Error>> {
        let state = self.state.lock();
        if state.link != Link::None || self.is_over(state.lost_at) {
            return None;
        }
        let operation = read.request(path).op_code();
        Some(match state.known.answer(read, path)? {
            Ok(response) => {
                Ok(Reply { zxid: znodefs_wire::Zxid::ZERO, response, length_max: None })
            }
            Err(code) => Err(Error::Service { code, operation, path: path.into() }),
        })
    }

    /// Returns a timeout error, as if no server were connected, for a request that a read-only
    /// server must not answer.
    fn refusal(&self, operation: OpCode, path: &str) -> Error {
        let waited = self.clock.now().saturating_sub(self.state.lock().lost_at);
        let reason = "the server has no quorum".into();
        Error::TimedOut { operation, path: path.into(), waited, reason }
    }

    /// Sends a request, or answers it from the cache while no server is connected.
    pub(super) fn submit(self: &Arc<Self>, tree: &Tree, request: &Request<'_>) -> PendingReply {
        let StaleState { link, lost_at, .. } = *self.state.lock();
        let read = if tree.accepts_stale { Read::of(request) } else { None };
        let operation = request.op_code();
        let path = request.path().unwrap_or_default();
        if link == Link::ReadOnly && (read.is_none() || self.is_over(lost_at)) {
            return Box::pin(ready(Err(self.refusal(operation, path))));
        }
        let Some(read) = read else { return tree.send(request) };
        if let Some(answer) = self.recall(read, path) {
            return Box::pin(ready(answer));
        }

        self.change(|state| state.known.expect(read, path));
        let this = self.clone();
        let path = path.to_string();
        let mut pending = tree.send(request);
        let direct = Tree { stale: None, ..tree.clone() };
        Box::pin(async move {
            // If the connection is lost while the request is pending, try the cache again.
            let reply = loop {
                let disconnected = this.disconnected.notified();
                if let Some(answer) = this.recall(read, &path) {
                    return answer;
                }
                tokio::select! {
                    biased;
                    reply = &mut pending => break reply,
                    () = disconnected => {}
                }
            };

            let is_answer = |error: &Error| error.code() == Some(ErrorCode::NoNode);
            if link == Link::None && reply.as_ref().err().is_none_or(is_answer) {
                this.change(|state| state.known.keep(read, &path));
            }
            // A read-only server may show a lock whose holder is gone.
            let is_old = link == Link::ReadOnly || this.state.lock().link == Link::ReadOnly;
            match reply {
                Ok(reply)
                    if is_old && direct.is_lock_or_ephemeral(&path, &reply.response).await? =>
                {
                    Err(this.refusal(operation, &path))
                }
                reply => reply,
            }
        })
    }

    pub(super) fn save(&self) -> SavedStale {
        let state = self.state.lock();
        let StaleState { link, lost_at, lost_at_wall, .. } = *state;
        SavedStale { known: state.known.save(), link, lost_at, lost_at_wall }
    }

    pub(super) fn load(&self, saved: SavedStale) {
        let mut state = self.state.lock();
        state.known.load(saved.known);
        state.link = saved.link;
        state.lost_at = saved.lost_at;
        state.lost_at_wall = saved.lost_at_wall;
    }
}

impl Tree {
    /// Enables `-o stale` for the operations that [`Tree::accepting_stale`] returns.
    pub(crate) fn with_stale(self, stale: Option<Stale>) -> Tree {
        let service = Some(Arc::downgrade(&self.service));
        Tree { stale: stale.map(|stale| Arc::new(Stale { service, ..stale })), ..self }
    }

    /// Returns a clone whose reads `-o stale` may serve in an outage. Their results may only be
    /// shown to programs: no change or lock may depend on them.
    pub(crate) fn accepting_stale(&self) -> Tree {
        Tree { accepts_stale: true, ..self.clone() }
    }

    pub(crate) fn stale(&self) -> Option<&Arc<Stale>> {
        self.stale.as_ref()
    }

    /// Returns whether `-o stale` is answering reads.
    pub(crate) fn is_stale(&self) -> bool {
        self.stale().and_then(|stale| stale.staleness()).is_some_and(|staleness| !staleness.is_over)
    }

    /// Makes `-o stale` keep what a program has just read, even if another cache has served the
    /// read.
    pub(crate) fn keep_readable(&self, read: Read, path: &str) {
        if let Some(stale) = self.stale() {
            stale.change(|state| state.known.keep(read, path));
        }
    }

    /// Returns whether another cache may serve a read without a request. With `-o stale`, only if
    /// the result is also stored for an outage.
    pub(crate) fn may_skip(&self, read: Read, path: &str) -> bool {
        if !self.accepts_stale {
            return true;
        }
        let Some(stale) = self.stale() else { return true };
        let is_known = stale.state.lock().known.answer(read, path).is_some();
        if is_known {
            stale.change(|state| state.known.expect(read, path));
        }
        is_known
    }

    /// Refetches the changed znodes in the `-o stale` cache. Runs until the future is dropped.
    pub(crate) async fn refresh_stale(self) {
        let Some(stale) = self.stale() else { return };
        let mut downloads = Downloads::default();
        loop {
            let now = self.now();
            let (is_idle, due) = {
                let known = &mut stale.state.lock().known;
                let postponed =
                    downloads.take_postponed(WINDOW.get(), |path| known.missing_length(path), now);
                let mut due = known.take_due(WINDOW.get());
                let is_idle = postponed.is_empty() && due.is_empty();
                due.retain(|(read, path)| {
                    *read != Read::Data
                        || downloads.allow(path, known.payer(path), known.length(path), now)
                });
                (is_idle, postponed.into_iter().map(|path| (Read::Data, path)).chain(due))
            };

            let sent: Vec<_> = due.map(|(read, path)| self.send(&read.request(&path))).collect();
            // The results are not needed here: `Stale::deliver` caches each reply as it arrives.
            for reply in sent {
                let _ = reply.await;
            }
            if !is_idle {
                continue;
            }

            match downloads.next_time() {
                None => stale.refresh_due.notified().await,
                Some(time) => tokio::select! {
                    biased;
                    () = stale.refresh_due.notified() => {}
                    () = self.clock.sleep(time.saturating_sub(now)) => {}
                },
            }
        }
    }

    /// Returns whether a znode is ephemeral or a lock directory. A stale read must not suggest that
    /// its holder is alive.
    async fn is_lock_or_ephemeral(&self, path: &str, response: &Response) -> Result<bool, Error> {
        let Some(stat) = last_known::stat_of(response) else { return Ok(false) };
        Ok(stat.ephemeral_owner.0 != 0 || is_lock_directory(self, path, stat, None).await?)
    }
}

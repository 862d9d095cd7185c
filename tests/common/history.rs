//! Records what clients requested and observed, and checks whether a correct coordination service
//! could have caused it. No I/O and no clock: the tests with real processes (`tests/server/ensemble`) and
//! the simulator (`tests/simulation`) use the same [`History`].
//!
//! [`History::check`] relies on the zxid in every ZooKeeper reply, since zxids define the total
//! order of writes. They determine the position of acknowledged writes and of reads. Only writes
//! with an unknown outcome need a search, one znode at a time. The checks are:
//!
//! - writes are linearizable, and so are reads after a sync (`order`);
//! - a session's requests take effect in order, and its zxids never decrease, even after it has
//!   switched servers (`order`);
//! - every read shows the effects of the writes up to its zxid on any replica; rejected writes have
//!   a reason and no effect, unknown ones at most one effect, and acknowledged ones persist
//!   (`resolve`, `timeline`, `search`); the stats of a znode are consistent (`stats`);
//! - ephemeral znodes exist until their session ends (the same modules);
//! - a watch fires once, before any reply that shows the change, even after a reconnection
//!   (`watches`).
//!
//! Writes should use distinct values, so that the effects of unknown writes can be recognized.

mod call;
mod order;
mod report;
mod resolve;
mod search;
mod stats;
#[cfg(test)]
mod tests;
mod timeline;
mod watches;

use std::time::Duration;

use znodefs::wire::{Request, Response, WatchedEvent};
use znodefs::{ErrorCode, SessionId, Zxid};

pub use call::{Call, Outcome, Reply, Value, Write, Written};
pub use report::{Report, Violation};

/// A client with one session. Each new session is another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub usize);

/// Identifies a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub usize);

/// A request and its outcome.
#[derive(Clone, Debug)]
struct Operation {
    client: ClientId,
    call: Call,
    outcome: Outcome,
    /// The highest zxid that any client had seen when the request was sent.
    frontier: Zxid,
    /// The operation that had returned it.
    frontier_at: Option<OperationId>,
}

#[derive(Clone, Debug, Default)]
struct Session {
    id: Option<SessionId>,
    /// The lowest zxid in a reply to a write or sync that was sent after the session had certainly
    /// ended.
    over_by: Option<Zxid>,
}

/// An event of the history, in the order of recording.
#[derive(Clone, Debug)]
enum Step {
    Opened(SessionId),
    Invoked(OperationId),
    Completed(OperationId),
    Event(WatchedEvent),
    Disconnected,
    Reconnected { watches_kept: bool },
    Over { certain: bool },
}

#[derive(Clone, Debug)]
struct Noted {
    client: ClientId,
    /// The time since the start, only for reports.
    at: Duration,
    step: Step,
}

/// Everything that clients observed.
///
/// The order of the calls must match real time: record a request before sending it, and its outcome
/// after the reply. Record replies and events of a client in the order in which they arrived.
#[derive(Clone, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    sessions: Vec<Session>,
    noted: Vec<Noted>,
    frontier: Zxid,
    frontier_at: Option<OperationId>,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> History {
        History::default()
    }

    fn note(&mut self, client: ClientId, at: Duration, step: Step) {
        self.noted.push(Noted { client, at, step });
    }

    /// Adds a client.
    pub fn client(&mut self) -> ClientId {
        self.sessions.push(Session::default());
        ClientId(self.sessions.len() - 1)
    }

    /// Records a new session.
    pub fn opened(&mut self, client: ClientId, at: Duration, session: SessionId) {
        self.sessions[client.0].id = Some(session);
        self.note(client, at, Step::Opened(session));
    }

    /// Records a request before it is sent. Without a completion, its outcome is unknown.
    pub fn invoke(&mut self, client: ClientId, at: Duration, request: &Request<'_>) -> OperationId {
        self.invoke_call(client, at, Call::of(request))
    }

    /// Like [`History::invoke`].
    pub fn invoke_call(&mut self, client: ClientId, at: Duration, call: Call) -> OperationId {
        let operation = OperationId(self.operations.len());
        let (frontier, frontier_at) = (self.frontier, self.frontier_at);
        let outcome = Outcome::Unknown;
        self.operations.push(Operation { client, call, outcome, frontier, frontier_at });
        self.note(client, at, Step::Invoked(operation));
        operation
    }

    /// Records a reply with its zxid and content or error.
    pub fn complete(
        &mut self,
        operation: OperationId,
        at: Duration,
        zxid: Zxid,
        answer: Result<&Response, ErrorCode>,
    ) {
        self.complete_with(operation, at, Outcome::of(zxid, answer));
    }

    /// Like [`History::complete`].
    pub fn complete_with(&mut self, operation: OperationId, at: Duration, outcome: Outcome) {
        let client = self.operations[operation.0].client;
        if let Some(zxid) = outcome.zxid()
            && zxid > self.frontier
        {
            (self.frontier, self.frontier_at) = (zxid, Some(operation));
        }
        self.operations[operation.0].outcome = outcome;
        self.note(client, at, Step::Completed(operation));
    }

    /// Records that the connection was lost before the reply.
    pub fn lose(&mut self, operation: OperationId, at: Duration) {
        self.complete_with(operation, at, Outcome::Unknown);
    }

    /// Records that the request was not sent.
    pub fn not_sent(&mut self, operation: OperationId, at: Duration) {
        self.complete_with(operation, at, Outcome::NotSent);
    }

    /// Records a watch event.
    pub fn event(&mut self, client: ClientId, at: Duration, event: &WatchedEvent) {
        self.note(client, at, Step::Event(event.clone()));
    }

    /// Records that the connection was lost. The session may continue.
    pub fn disconnected(&mut self, client: ClientId, at: Duration) {
        self.note(client, at, Step::Disconnected);
    }

    /// Records that the session continues on another connection. `watches_kept` tells whether its
    /// watches were set again (`setWatches`) before other requests.
    pub fn reconnected(&mut self, client: ClientId, at: Duration, watches_kept: bool) {
        self.note(client, at, Step::Reconnected { watches_kept });
    }

    /// Records that the server reported the session as expired. If that happens late in a leader's
    /// term, it may take effect only under the next one, so it implies nothing for other clients
    /// yet.
    pub fn expired(&mut self, client: ClientId, at: Duration) {
        self.note(client, at, Step::Over { certain: false });
    }

    /// Records that the session must have expired, because it was idle for much longer than its
    /// timeout. Later requests must not see its ephemeral znodes.
    pub fn must_be_over(&mut self, client: ClientId, at: Duration) {
        self.note(client, at, Step::Over { certain: true });
    }

    /// Returns the number of requests.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns whether there were no requests.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Returns the number of sessions.
    pub fn sessions(&self) -> usize {
        self.sessions.iter().filter(|session| session.id.is_some()).count()
    }

    /// Returns the outcome of a request.
    pub fn outcome(&self, operation: OperationId) -> &Outcome {
        &self.operations[operation.0].outcome
    }

    /// Checks the history.
    pub fn check(&self) -> Report {
        let mut report = Report::new(self);
        order::check(self, &mut report);
        let sessions = self.sessions_over();
        let resolved = resolve::resolve(self, &sessions, &mut report);
        let timelines = timeline::build(self, &sessions, &resolved, &mut report);
        stats::check(self, &timelines, &mut report);
        let changes = search::check(self, &timelines, &mut report);
        watches::check(self, &changes, &mut report);
        report
    }

    /// Returns the sessions, with the zxid by which those that must have ended did so.
    fn sessions_over(&self) -> Vec<Session> {
        let mut sessions = self.sessions.clone();
        let mut over = Vec::new();
        // The first ended session without a known zxid.
        let mut unbound = 0;
        // The number of ended sessions when each operation was sent.
        let mut over_when_sent = vec![0; self.operations.len()];
        for noted in &self.noted {
            match &noted.step {
                Step::Over { certain: true } => over.push(noted.client),
                Step::Invoked(operation) => over_when_sent[operation.0] = over.len(),
                Step::Completed(operation) => {
                    let Operation { call, outcome, .. } = &self.operations[operation.0];
                    let asks_the_leader = call.is_write() || *call == Call::Sync;
                    let Outcome::Done { zxid, .. } = outcome else { continue };
                    while asks_the_leader && unbound < over_when_sent[operation.0] {
                        let client: ClientId = over[unbound];
                        sessions[client.0].over_by = Some(*zxid);
                        unbound += 1;
                    }
                }
                _ => {}
            }
        }
        sessions
    }
}

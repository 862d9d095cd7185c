//! The servers: one order of transactions, which each server applies with its own delay. The tree
//! and the request processor are production code; the replica level simulates replication.

mod conditions;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use znodefs::client::Error;
use znodefs::wire::filter::EventDetail;
use znodefs::wire::{Decoder, Encode, MultiResult, Request, Response, WatchedEvent};
use znodefs::{Acl, ErrorCode, OpCode, SessionId, Zxid};
use znodefs_core::request_processor::{
    PendingRequest, RequestProcessor, RequestProcessorOptions, SessionOwner,
};
use znodefs_core::tree::read_request::{Reader, answer};
use znodefs_core::tree::{DataTree, put_reply};
use znodefs_core::txn::{Txn, TxnBody};
use znodefs_tests::local_disk::{Entry, Tree};

use super::clock::VirtualClock;
use super::history::History;
use super::mutations::Mutation;
use super::privacy;
use super::shared_random::SharedRandom;
use super::watches::{Filtering, Watches};

/// The number of servers.
const SERVERS: usize = 3;

const OWNER: SessionOwner = SessionOwner(1);

/// The session of clients that use the protocol directly.
pub const DIRECT: SessionId = SessionId(0x1000);

/// A request in flight.
pub struct Sent {
    pub id: u64,
    pub op_code: OpCode,
    pub body: Bytes,
    /// Whether a filtered watch follows its directories.
    pub follows: bool,
}

/// A message from a server.
pub enum Packet {
    Event(WatchedEvent, Option<EventDetail>),
    /// The watch is not filtered.
    Unfiltered,
    /// The filter has exceeded a limit, and reports every change.
    Widened,
    Reply {
        id: u64,
        op_code: OpCode,
        zxid: Zxid,
        result: Result<Response, ErrorCode>,
    },
}

/// The request that has caused a transaction.
#[derive(Clone, Copy)]
struct Origin {
    connection: u64,
    id: u64,
    op_code: OpCode,
    follows: bool,
}

struct Proposal {
    txn: Txn,
    origin: Option<Origin>,
    committed_us: u64,
}

struct Server {
    /// The least time between a commit and its application here.
    lag_us: u64,
    tree: DataTree,
    applied: usize,
    watches: Watches,
}

struct Connection {
    server: usize,
    down: mpsc::UnboundedSender<Packet>,
    /// The write that the server works on.
    writing: Option<oneshot::Sender<()>>,
    /// Counts events, so that a mutation can drop one.
    events: u64,
}

struct State {
    processor: RequestProcessor,
    leader: DataTree,
    log: Vec<Proposal>,
    servers: Vec<Server>,
    connections: BTreeMap<u64, Connection>,
    last_connection: u64,
    /// The first znode that has not been private.
    exposed: Option<String>,
}

/// The servers.
pub struct Ensemble {
    state: Mutex<State>,
    clock: Arc<VirtualClock>,
    random: Arc<SharedRandom>,
    pub history: Arc<History>,
    mutation: Option<Mutation>,
    filtering: Filtering,
    /// For each server, signals that a transaction is pending or was applied.
    proposed: Vec<Notify>,
    applied: Notify,
    stalled_until_us: Mutex<u64>,
}

impl Ensemble {
    /// Returns the end of the last time in which a server took long to apply a transaction.
    pub fn stalled_until_us(&self) -> u64 {
        *self.stalled_until_us.lock()
    }

    /// Starts the servers with these sessions. Must be called within a runtime.
    pub fn start(
        clock: Arc<VirtualClock>,
        random: Arc<SharedRandom>,
        sessions: &[SessionId],
        filtering: Filtering,
        mutation: Option<Mutation>,
    ) -> Arc<Ensemble> {
        let options =
            RequestProcessorOptions { extended_types_enabled: true, ..Default::default() };
        let server = |number| Server {
            lag_us: 0,
            tree: DataTree::new(1),
            applied: 0,
            watches: Watches::new(filtering, number, mutation),
        };
        let state = State {
            processor: RequestProcessor::new(options, 1),
            leader: DataTree::new(1),
            log: Vec::new(),
            servers: (0..SERVERS).map(server).collect(),
            connections: BTreeMap::new(),
            last_connection: 0,
            exposed: None,
        };
        let ensemble = Arc::new(Ensemble {
            state: Mutex::new(state),
            clock,
            random,
            history: Arc::default(),
            mutation,
            filtering,
            proposed: (0..SERVERS).map(|_| Notify::new()).collect(),
            applied: Notify::new(),
            stalled_until_us: Mutex::default(),
        });
        for session in sessions.iter().chain([&DIRECT]) {
            let mut state = ensemble.state.lock();
            let created =
                state.processor.prepare_create_session(*session, 10_000, OWNER, 1_000_000);
            ensemble.commit(&mut state, created.expect("a new session"), None);
        }
        for server in 0..SERVERS {
            tokio::spawn(ensemble.clone().follow(server));
        }
        ensemble
    }

    fn commit(&self, state: &mut State, txn: Txn, origin: Option<Origin>) {
        let mut touched = Vec::new();
        state.leader.apply(&txn, &mut |event| touched.push(event.path.to_string()));
        state.processor.applied(txn.zxid);
        self.history.record(&state.leader, txn.zxid, touched);
        if state.exposed.is_none() {
            state.exposed = privacy::find_exposed(&state.leader, privacy::PRIVATE);
        }
        state.log.push(Proposal { txn, origin, committed_us: self.clock.now_us() });
        self.proposed.iter().for_each(Notify::notify_one);
    }

    fn propose(
        &self,
        session_id: SessionId,
        (op_code, body): (OpCode, &Bytes),
        origin: Option<Origin>,
    ) {
        let state = &mut *self.state.lock();
        let rights = &privacy::identities(session_id).into();
        // During an upgrade, an older replica leads in every other second.
        let is_new = self.filtering == Filtering::All
            || self.filtering == Filtering::Some && self.clock.now_us() % 2_000_000 < 1_000_000;
        let body = &conditions::as_understood(op_code, body, is_new, self.mutation);
        let request = PendingRequest { session_id, xid: 1, op_code, body, rights, owner: OWNER };
        let time_ms = 1_000_000 + (self.clock.now_us() / 1000) as i64;
        let prepared = state.processor.prepare(&state.leader, &request, time_ms);
        self.commit(state, prepared.expect("a write"), origin);
    }

    /// Executes a write of a client without a mount.
    pub fn write(&self, request: &Request<'_>) {
        self.propose(DIRECT, (request.op_code(), &encode(request)), None);
    }

    pub fn set_lags(&self, lags_us: [u64; SERVERS]) {
        for (server, lag_us) in self.state.lock().servers.iter_mut().zip(lags_us) {
            server.lag_us = lag_us;
        }
    }

    /// Returns what the leader has at these paths.
    pub fn entries(&self, paths: &BTreeMap<&'static str, String>) -> Tree {
        let leader = &self.state.lock().leader;
        let found = paths.iter().filter_map(|(name, path)| Some((*name, leader.node(path)?)));
        found.map(|(name, node)| (name, Entry::of(node.data(), node.acl()))).collect()
    }

    pub fn is_ephemeral(&self, path: &str) -> bool {
        let state = self.state.lock();
        state.leader.node(path).is_some_and(|node| node.stat().ephemeral_owner != SessionId(0))
    }

    /// Returns the last transaction that has created or deleted a child of a znode.
    pub fn children_changed(&self, path: &str) -> Option<Zxid> {
        self.state.lock().leader.node(path).map(|node| node.stat().pzxid)
    }

    /// Describes the first znode in the private directory that had a wrong ACL.
    pub fn exposed(&self) -> Option<String> {
        self.state.lock().exposed.clone()
    }

    /// Applies transactions on one server, some time after they were committed.
    async fn follow(self: Arc<Ensemble>, server: usize) {
        loop {
            let due_us = {
                let State { servers, log, .. } = &*self.state.lock();
                let Server { applied, lag_us, .. } = &servers[server];
                log.get(*applied).map(|next| next.committed_us + lag_us)
            };
            let Some(due_us) = due_us else {
                self.proposed[server].notified().await;
                continue;
            };
            let stalls = self.random.one_in(40);
            let lag = self.random.around(if stalls { 100_000 } else { 300 });
            if stalls {
                let end = self.stalled_until_us().max(self.clock.now_us() + lag);
                *self.stalled_until_us.lock() = end;
            }
            self.clock.sleep_us(lag.max(due_us.saturating_sub(self.clock.now_us()))).await;
            self.apply_next(server);
            self.applied.notify_waiters();
        }
    }

    fn apply_next(&self, server: usize) {
        let State { log, servers, connections, .. } = &mut *self.state.lock();
        let Server { tree, applied, watches, .. } = &mut servers[server];
        let Some(Proposal { txn, origin, .. }) = log.get(*applied) else { return };
        *applied += 1;
        let writer = origin.filter(|origin| origin.follows).map(|origin| origin.connection);
        let (result, mut packets) = watches.apply(tree, txn, writer);
        let here = connections.iter_mut().filter(|(_, connection)| connection.server == server);
        for (number, connection) in here {
            let mut reply = None;
            if let Some(Origin { id, op_code, .. }) = origin.filter(|it| it.connection == *number) {
                let mut out = BytesMut::new();
                let result = match put_reply(txn, &result, &mut out) {
                    Ok(()) => Ok(decode(op_code, out.freeze())),
                    Err(code) => Err(code),
                };
                reply = Some(Packet::Reply { id, op_code, zxid: txn.zxid, result });
                connection.writing = None;
            }
            // Sending to a closed connection fails.
            if self.mutation == Some(Mutation::ReplyBeforeEvents)
                && let Some(reply) = reply.take()
            {
                let _ = connection.down.send(reply);
            }
            let mut events = packets.remove(number).unwrap_or_default();
            if self.mutation == Some(Mutation::ReportFirstOfTransaction) {
                events.truncate(1);
            }
            for event in events {
                connection.events += 1;
                let is_lost =
                    self.mutation == Some(Mutation::LoseAnEvent) && connection.events == 20;
                if !is_lost {
                    let _ = connection.down.send(event);
                }
            }
            if let Some(reply) = reply {
                let _ = connection.down.send(reply);
            }
        }
    }

    /// Connects a session to a server that has applied everything that it has seen, if there is one
    /// among those tried.
    pub fn connect(
        self: &Arc<Ensemble>,
        session: SessionId,
        seen: Zxid,
    ) -> Option<(u64, mpsc::UnboundedSender<Sent>, mpsc::UnboundedReceiver<Packet>)> {
        let server = self.random.below(SERVERS);
        let mut state = self.state.lock();
        if state.servers[server].tree.last_applied() < seen {
            return None;
        }
        state.last_connection += 1;
        let number = state.last_connection;
        let (up, requests) = mpsc::unbounded_channel();
        let (down, packets) = mpsc::unbounded_channel();
        if !state.servers[server].watches.connect(number) {
            let _ = down.send(Packet::Unfiltered);
        }
        let connection = Connection { server, down, writing: None, events: 0 };
        state.connections.insert(number, connection);
        drop(state);
        tokio::spawn(self.clone().serve(number, server, session, requests));
        Some((number, up, packets))
    }

    /// Expires a session and opens another for its client.
    pub fn renew(&self, session: SessionId, new: SessionId) {
        let state = &mut *self.state.lock();
        let time_ms = 1_000_000 + (self.clock.now_us() / 1000) as i64;
        let closed = state.processor.prepare_close_session(&state.leader, session, 0, time_ms);
        let mut closed = closed.expect("an epoch with room");
        // Servers sort by path, but the names of contenders are random numbers without a seed.
        if let TxnBody::CloseSession { ephemerals } = &mut closed.body {
            ephemerals.sort_by_key(|path| state.leader.node(path).map(|node| node.stat().czxid));
        }
        self.commit(state, closed, None);
        let created = state.processor.prepare_create_session(new, 10_000, OWNER, time_ms);
        self.commit(state, created.expect("an epoch with room"), None);
    }

    /// Notifies the server that a connection is lost.
    pub fn disconnect(&self, connection: u64) {
        let mut state = self.state.lock();
        if let Some(lost) = state.connections.remove(&connection) {
            state.servers[lost.server].watches.disconnect(connection);
        }
    }

    /// Serves the requests of a connection in their order.
    async fn serve(
        self: Arc<Ensemble>,
        number: u64,
        server: usize,
        session: SessionId,
        mut requests: mpsc::UnboundedReceiver<Sent>,
    ) {
        while let Some(Sent { id, op_code, body, follows }) = requests.recv().await {
            if self.random.one_in(3) {
                self.clock.sleep_us(self.random.around(100)).await;
            }
            if is_write(op_code) {
                let (written, wait) = oneshot::channel();
                match self.state.lock().connections.get_mut(&number) {
                    Some(connection) => connection.writing = Some(written),
                    None => return,
                }
                self.propose(
                    session,
                    (op_code, &body),
                    Some(Origin { connection: number, id, op_code, follows }),
                );
                // It ends when the server has replied or the connection is lost.
                let _ = wait.await;
                continue;
            }
            if op_code == OpCode::Sync && self.mutation != Some(Mutation::SyncEarly) {
                let target = self.state.lock().log.len();
                while self.state.lock().servers[server].applied < target {
                    self.applied.notified().await;
                }
            }
            let State { servers, connections, .. } = &mut *self.state.lock();
            let Some(connection) = connections.get(&number) else { return };
            let Server { tree, watches, .. } = &mut servers[server];
            let request = Request::decode(op_code, &mut Decoder::new(&body)).expect("a request");
            let rights = &privacy::identities(session).into();
            let reader = Reader { session_id: session, rights, room: usize::MAX };
            let mut out = BytesMut::new();
            let outcome = answer(&Default::default(), tree, reader, &request, &mut out);
            outcome.watch.into_iter().for_each(|watch| watches.add(number, watch));
            let mut result = match outcome.error {
                None => Ok(decode(op_code, out.freeze())),
                Some(code) => Err(code),
            };
            if let Request::CheckWatches { path, .. } = request {
                let is_granted = watches.change_filter(number, path);
                result =
                    is_granted.then(|| decode(op_code, Bytes::new())).ok_or(ErrorCode::NoWatcher);
            }
            if self.mutation == Some(Mutation::HideAcls)
                && let Ok(Response::Acl { acl, .. }) = &mut result
            {
                *acl = Acl::open();
            }
            if let Ok(Response::Multi(descriptions)) = &mut result
                && !watches.describes()
            {
                descriptions.fill(MultiResult::Error(ErrorCode::NoNode.code()));
            }
            let reply = Packet::Reply { id, op_code, zxid: tree.last_applied(), result };
            let _ = connection.down.send(reply);
            if let Some(packet) = follows.then(|| watches.follow(tree, number, &request)).flatten()
            {
                let _ = connection.down.send(packet);
            }
        }
    }
}

pub fn encode(request: &Request<'_>) -> Bytes {
    let mut body = BytesMut::new();
    request.encode(&mut body);
    body.freeze()
}

fn decode(op_code: OpCode, record: Bytes) -> Response {
    Response::decode(op_code, &mut Decoder::new(&record)).expect("a server's own record")
}

/// Converts a server's error code to the client's error.
pub fn service_error(code: ErrorCode, operation: OpCode, path: &str) -> Error {
    Error::Service { code, operation, path: path.to_string() }
}

pub fn is_write(op_code: OpCode) -> bool {
    use OpCode::*;
    matches!(
        op_code,
        Create | Create2 | CreateContainer | CreateTtl | Delete | SetData | SetAcl | Multi
    )
}

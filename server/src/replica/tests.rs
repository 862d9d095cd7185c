//! Unit tests of the core, without threads, sockets and disks.

mod syncs;
mod time;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use znodefs_core::codec;
use znodefs_core::tree::DataTree;
use znodefs_core::txn::{TxnBody, TxnOrigin};
use znodefs_wire::request::{CreateRequest, put_request};
use znodefs_wire::{
    Acl, ConnectRequest, CreateMode, Decoder, Epoch, ErrorCode, OpCode, ReplyHeader, Request, Zxid,
    take_frame,
};

use super::*;
use crate::shared::connection::{Phase, RawRequest, UnansweredRequest};
use crate::shared::core_event::{CoreEvent, WriteRequest};
use crate::shared::database::Database;
use crate::shared::lease::LeaseStart;

struct Core {
    replica: Replica,
    effects: Effects,
    database: Arc<Database>,
    /// Proposed and uncommitted transactions.
    proposed: VecDeque<zab::LogEntry>,
    connections: u64,
    now: Now,
}

impl Core {
    /// Creates the only voter of an ensemble.
    fn new() -> Core {
        Core::on(Arc::new(Database::new(DataTree::new(1), 1)), None)
    }

    fn learner() -> Core {
        let mut core = Core::new();
        core.replica.stop_serving(&mut core.effects);
        core.replica.start_serving(false, Epoch(7));
        core
    }

    /// Creates the only voter of an ensemble with a recovered database.
    fn on(database: Arc<Database>, write_times: Option<SavedWriteTimes>) -> Core {
        let address = "127.0.0.1:0".parse().unwrap();
        let used = database.tree.read().last_applied().epoch();
        let epoch = Epoch(used.0 + 1).max(Epoch(7));
        let parts = ReplicaParts {
            database: Arc::clone(&database),
            metrics: Arc::default(),
            config: ServerConfig::standalone("/none", address),
            epoch,
            password_key: PasswordKey([1; 32]),
            seed: 1,
            write_times,
            imported_sessions: None,
            audit: None,
        };
        let mut replica = Replica::new(parts, Now::default());
        replica.start_serving(true, epoch);
        Core {
            replica,
            effects: Effects::default(),
            database,
            proposed: VecDeque::new(),
            connections: 0,
            now: Now { monotonic_ms: 5, monotonic_us: 5000, wall_ms: 5 },
        }
    }

    fn handle(&mut self, event: CoreEvent) {
        self.replica.handle(event, self.now, &mut self.effects);
        let batch = std::mem::take(&mut self.effects.append);
        self.proposed.extend(batch.into_entries());
    }

    fn commit(&mut self, count: usize) {
        let entries: Vec<zab::LogEntry> = self.proposed.drain(..count).collect();
        self.replica.deliver_entries(&entries, &mut self.effects);
    }

    fn commit_all(&mut self) {
        self.commit(self.proposed.len());
    }

    fn proposed(&self) -> Vec<Zxid> {
        self.proposed.iter().map(|entry| entry.zxid).collect()
    }

    /// A client sends its first request on a new connection.
    fn greet(&mut self, request: ConnectRequest) -> Arc<Connection> {
        self.connections += 1;
        let peer = "127.0.0.1:9".parse().unwrap();
        let connection =
            Arc::new(Connection::new(ConnectionId(self.connections), peer, 0, 0, Arc::default()));
        self.handle(CoreEvent::Connect { connection: Arc::clone(&connection), request });
        connection
    }

    /// A client asks for an existing session on a new connection.
    fn resume(&mut self, session_id: SessionId) -> Arc<Connection> {
        let password = Some(PasswordKey([1; 32]).password(session_id));
        let request = ConnectRequest {
            timeout_ms: 10_000,
            session_id,
            password,
            ..ConnectRequest::default()
        };
        self.greet(request)
    }

    fn begin_connecting(&mut self) -> Arc<Connection> {
        let request = ConnectRequest { timeout_ms: 10_000, ..ConnectRequest::default() };
        self.greet(request)
    }

    fn connect(&mut self) -> Arc<Connection> {
        let connection = self.begin_connecting();
        self.commit_all();
        assert_eq!(connection.outbox().phase, Phase::Established);
        connection.outbox().buffer.clear();
        connection
    }

    fn create(&mut self, connection: &Arc<Connection>, xid: i32, path: &str) {
        let create = CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0);
        self.write(connection, xid, &Request::Create(create));
    }

    fn write(&mut self, connection: &Arc<Connection>, xid: i32, request: &Request<'_>) {
        let mut out = BytesMut::new();
        put_request(&mut out, xid, request);
        let body = out.freeze().slice(12..);
        let op_code = request.op_code();
        let body_length = body.len();
        let code = op_code as i32;
        connection.outbox().push_pending(UnansweredRequest::Core {
            xid,
            op_code: code,
            body_length,
        });
        let request = raw(xid, code, body);
        let writes = vec![WriteRequest { op_code, request }];
        self.handle(CoreEvent::Requests { connection: Arc::clone(connection), writes });
    }
}

fn raw(xid: i32, op_code: i32, body: Bytes) -> RawRequest {
    RawRequest { xid, op_code, body, rights: Arc::default(), received_us: 0 }
}

/// Returns the numbers, zxids and errors of all replies in the outbox.
fn replies(connection: &Connection) -> Vec<(i32, Zxid, i32)> {
    let mut buffer = std::mem::take(&mut connection.outbox().buffer);
    std::iter::from_fn(|| take_frame(&mut buffer, 1 << 20).unwrap())
        .map(|frame| ReplyHeader::decode(&mut Decoder::new(&frame)).unwrap())
        .map(|header| (header.xid, header.zxid, header.error))
        .collect()
}

#[test]
fn nothing_is_applied_or_answered_before_it_is_committed() {
    let mut core = Core::new();
    let connection = core.connect();
    core.create(&connection, 1, "/a");
    core.create(&connection, 2, "/b");
    assert_eq!(core.proposed(), [Zxid::new(Epoch(7), 2), Zxid::new(Epoch(7), 3)]);
    assert!(core.database.tree.read().node("/a").is_none());
    assert!(connection.outbox().buffer.is_empty());
    core.commit(1);
    assert!(core.database.tree.read().node("/a").is_some());
    assert!(core.database.tree.read().node("/b").is_none());
    assert_eq!(replies(&connection), [(1, Zxid::new(Epoch(7), 2), 0)]);
    core.commit_all();
    assert_eq!(replies(&connection), [(2, Zxid::new(Epoch(7), 3), 0)]);
}

#[test]
fn reports_renew_a_session_until_it_expires_which_ends_its_lease_at_once() {
    let mut core = Core::new();
    let connection = core.connect();
    let session_id = connection.outbox().session_id;
    let unknown = SessionId(session_id.0 + 1);
    let report = [(unknown, 10_000), (session_id, 10_000)];
    for _ in 0..3 {
        core.now.monotonic_ms += 9_000;
        core.replica.tick(core.now, &mut core.effects);
        assert_eq!(core.replica.renew_sessions(&report), [unknown]);
    }
    assert_eq!(connection.renewed.get(), LeaseStart::Unlimited);

    // One leap would count as a pause of the replica. The session's end stays uncommitted.
    for _ in 0..20 {
        core.now.monotonic_ms += 1_000;
        core.replica.tick(core.now, &mut core.effects);
    }
    assert_eq!(core.replica.renew_sessions(&report), [session_id, unknown]);
    assert_eq!(connection.renewed.get(), LeaseStart::Unconfirmed);
}

#[test]
fn a_forwarded_write_fails_unless_the_leader_knows_the_identities_of_its_connection() {
    let mut core = Core::new();
    let mut forward = |op_code: OpCode, connection, identities, body: Bytes| {
        let request = forwarded_request::ForwardedRequest {
            session_id: SessionId(2 << 56),
            xid: 1,
            op_code: op_code as i32,
            connection,
            is_local: false,
            identities,
            body,
        };
        core.replica.on_forwarded(zab::ServerId(2), &request.encode().unwrap(), &mut core.effects);
        core.replica.proposed.back().unwrap().body.clone()
    };
    forward(OpCode::CreateSession, 5, None, Bytes::from_static(&[0, 0, 99, 0]));
    let mut out = BytesMut::new();
    put_request(&mut out, 1, &Request::SetData { path: "/", data: None, version: -1 });
    let body = out.freeze().slice(12..);
    let mut set = |connection, known| forward(OpCode::SetData, connection, known, body.clone());
    assert!(matches!(set(5, Some(Arc::default())), TxnBody::Change(_)));
    assert!(matches!(set(5, None), TxnBody::Change(_)));
    assert_eq!(set(4, None), TxnBody::Error(ErrorCode::SessionMoved.code()));
}

#[test]
fn a_sync_confirms_no_session_whose_end_is_proposed() {
    let mut core = Core::new();
    let connection = core.connect();
    let session_id = connection.outbox().session_id;
    let token = zab::SyncToken::Session(session_id);
    let unknown = zab::SyncToken::Session(SessionId(session_id.0 + 1));
    assert!(core.replica.renew_for_sync(token));
    assert!(!core.replica.renew_for_sync(unknown));
    core.write(&connection, 1, &Request::CloseSession);
    assert!(!core.replica.renew_for_sync(token));
}

#[test]
fn a_read_between_two_writes_is_answered_in_order() {
    let mut core = Core::new();
    let connection = core.connect();
    core.create(&connection, 1, "/a");
    let exists = Bytes::from_static(b"\0\0\0\x02/b\0");
    let request = raw(2, OpCode::Exists as i32, exists);
    connection.outbox().push_pending(UnansweredRequest::Local { request, reply_length: 100 });
    core.create(&connection, 3, "/b");
    core.commit_all();
    let no_node = ErrorCode::NoNode.code();
    let (first, second) = (Zxid::new(Epoch(7), 2), Zxid::new(Epoch(7), 3));
    assert_eq!(replies(&connection), [(1, first, 0), (2, first, no_node), (3, second, 0)]);
    assert_eq!(core.effects.wake.len(), 1, "woken once");
}

#[test]
fn with_a_full_disk_writes_fail_and_clients_keep_their_sessions() {
    let mut core = Core::new();
    let connection = core.connect();
    let newcomer = core.begin_connecting();
    core.create(&connection, 1, "/a");
    core.create(&connection, 2, "/b");
    core.proposed.clear();
    core.replica.refuse_writes(&mut core.effects);
    core.create(&connection, 3, "/c");
    let (shown, error) = (Zxid::new(Epoch(7), 1), ErrorCode::SystemError.code());
    assert_eq!(replies(&connection), [(1, shown, error), (2, shown, error), (3, shown, error)]);
    assert_eq!(newcomer.outbox().phase, Phase::Closing);
    assert!(core.proposed.is_empty());

    core.replica.start_serving(true, Epoch(8));
    core.create(&connection, 4, "/a");
    assert_eq!(core.proposed(), [Zxid::new(Epoch(8), 1)]);
    core.commit_all();
    assert_eq!(replies(&connection), [(4, Zxid::new(Epoch(8), 1), 0)]);
    assert!(core.database.tree.read().node("/b").is_none());
}

#[test]
fn a_client_whose_session_is_being_confirmed_does_not_wait_for_a_full_disk() {
    let mut core = Core::new();
    let connection = core.resume(SessionId(5));
    assert_eq!(connection.outbox().phase, Phase::Connecting);
    core.replica.refuse_writes(&mut core.effects);
    assert_eq!(connection.outbox().phase, Phase::Closing);
}

#[test]
fn a_session_whose_end_was_refused_by_a_full_disk_can_be_resumed() {
    let mut core = Core::new();
    let former = core.connect();
    let session_id = former.outbox().session_id;
    core.write(&former, 1, &Request::CloseSession);
    core.replica.refuse_writes(&mut core.effects);
    assert_eq!(core.resume(session_id).outbox().phase, Phase::Established);
}

#[test]
fn the_old_connection_of_a_session_is_closed_before_asking_the_leader() {
    let mut core = Core::learner();
    let former = core.begin_connecting();
    let forwarded = core.effects.zab.drain(..).find_map(|event| match event {
        zab::Event::Forward(payload) => forwarded_request::ForwardedRequest::decode(&payload).ok(),
        _ => None,
    });
    let (zxid, session_id) = (Zxid::new(Epoch(7), 1), forwarded.unwrap().session_id);
    let origin =
        TxnOrigin { server: core.replica.config.server_id.byte(), connection: former.id.0 };
    let body = TxnBody::CreateSession { timeout_ms: 10_000 };
    let txn = Txn { zxid, session_id, xid: 0, origin, time_ms: 0, body };
    let mut payload = Vec::new();
    codec::encode_into(&txn, &mut payload).unwrap();
    core.replica
        .deliver_entries(&[zab::LogEntry { zxid, payload: payload.into() }], &mut core.effects);
    assert_eq!(former.outbox().phase, Phase::Established);

    core.resume(session_id);
    let asks = |event: &zab::Event| matches!(event, zab::Event::Revalidate { .. });
    assert!(core.effects.zab.iter().any(asks));
    assert_eq!(former.outbox().phase, Phase::Closing);
}

#[test]
fn an_unknown_session_is_rejected_after_a_quorum_has_confirmed_the_leader() {
    let mut core = Core::learner();
    let session_id = SessionId(5);
    let connection = core.resume(session_id);
    core.effects.zab.clear();
    core.replica.session_revalidated(session_id, false, &mut core.effects);
    let [zab::Event::Sync { token }] = core.effects.zab[..] else {
        panic!("{:?}", core.effects.zab);
    };
    assert_eq!(connection.outbox().phase, Phase::Connecting);
    core.replica.sync_done(token, &mut core.effects);
    assert_eq!(connection.outbox().phase, Phase::Closing);
}

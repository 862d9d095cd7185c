//! An in-memory service for tests with the replica's tree and request processor. Tests can make
//! other changes before a request, or lose requests and replies.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use znodefs_client::recipe::EventHub;
use znodefs_client::{Error, Reply, SessionState};
use znodefs_core::request_processor::{
    PendingRequest, RequestProcessor, RequestProcessorOptions, SessionOwner,
};
use znodefs_core::rights::Rights;
use znodefs_core::tree::read_request::{Reader, answer};
use znodefs_core::tree::{DataTree, put_reply};
use znodefs_core::txn::{Identity, Txn};
use znodefs_mount_core::naming::MARKER_PREFIX;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{
    Acl, CreateMode, Decoder, Encode, ErrorCode, OpCode, Request, Response, SessionId, Stat, Zxid,
    condition,
};

use super::{PendingReply, Service};

/// The session of the mount under test.
pub(crate) const OURS: SessionId = SessionId(0x11);
/// The session of another client.
pub(crate) const THEIRS: SessionId = SessionId(0x22);

const OWNER: SessionOwner = SessionOwner(1);

struct Server {
    tree: DataTree,
    processor: RequestProcessor,
    time_ms: i64,
    session: SessionId,
    session_state: SessionState,
    identities: Vec<Identity>,
    /// The queue of injected faults. Each fires at the next request with its opcode, or without
    /// one at the next write.
    injections: VecDeque<(Option<OpCode>, Injection)>,
    /// All requests as opcode and path.
    log: Vec<String>,
    request_length_max: usize,
}

enum Injection {
    /// Another client makes changes.
    Act(Box<dyn FnOnce(&TestTree) + Send>),
    /// The request is executed, but its reply is lost.
    LoseReply,
    /// The request is lost.
    LoseRequest,
    /// The request is executed, and other tasks run before its reply arrives.
    DelayReply,
    /// The request fails without an effect.
    Fail(Error),
}

/// The service. Clones share the tree.
#[derive(Clone)]
pub(crate) struct TestTree {
    server: Arc<Mutex<Server>>,
    events: EventHub,
}

impl TestTree {
    /// Sets the state that the mount sees. Requests are answered in every state.
    pub(crate) fn enter(&self, state: SessionState) {
        self.server.lock().session_state = state;
    }

    /// Creates an empty tree with two sessions.
    pub(crate) fn new() -> TestTree {
        let options =
            RequestProcessorOptions { extended_types_enabled: true, ..Default::default() };
        let state = Server {
            tree: DataTree::new(1),
            processor: RequestProcessor::new(options, 1),
            time_ms: 1_000_000,
            session: OURS,
            session_state: SessionState::Connected,
            identities: Vec::new(),
            injections: VecDeque::new(),
            log: Vec::new(),
            request_length_max: usize::MAX,
        };
        let tree = TestTree { server: Arc::new(Mutex::new(state)), events: EventHub::new() };
        tree.open_session(OURS);
        tree.open_session(THEIRS);
        tree
    }

    /// Opens a session, which the mount uses after `OURS` has expired.
    pub(crate) fn open_session(&self, session: SessionId) {
        let mut state = self.server.lock();
        let time_ms = state.time_ms;
        let txn = state.processor.prepare_create_session(session, 10_000, OWNER, time_ms).unwrap();
        state.apply(&txn);
    }

    /// Expires the mount's session and replaces it.
    pub(crate) fn renew_session(&self, session: SessionId) {
        {
            let mut state = self.server.lock();
            let Server { tree, processor, time_ms, session: old, .. } = &mut *state;
            let txn = processor.prepare_close_session(tree, *old, 0, *time_ms).unwrap();
            state.apply(&txn);
            state.session = session;
        }
        self.open_session(session);
    }

    /// Keeps the mount from creating markers.
    pub(crate) fn forbid_markers(&self) {
        let acl = vec![Acl::world(znodefs_wire::Permissions::READ)];
        self.theirs(&Request::SetAcl { path: "/zookeeper", acl, version: -1 });
    }

    /// Treats longer requests as ZooKeeper does with `jute.maxbuffer`.
    pub(crate) fn close_connections_above(&self, length: usize) {
        self.server.lock().request_length_max = length;
    }

    /// Authenticates the mount.
    pub(crate) fn authenticate(&self, scheme: &str, id: &str) {
        let identity = Identity { scheme: scheme.into(), id: id.into() };
        self.server.lock().identities.push(identity);
    }

    /// Runs a function before the mount's next request of this type.
    pub(crate) fn before(&self, op_code: OpCode, act: impl FnOnce(&TestTree) + Send + 'static) {
        self.server.lock().injections.push_back((Some(op_code), Injection::Act(Box::new(act))));
    }

    /// Runs a function before the mount's next write of any type.
    pub(crate) fn before_write(&self, act: impl FnOnce(&TestTree) + Send + 'static) {
        self.server.lock().injections.push_back((None, Injection::Act(Box::new(act))));
    }

    /// Loses the reply to the mount's next request of this type.
    pub(crate) fn lose_reply(&self, op_code: OpCode) {
        self.server.lock().injections.push_back((Some(op_code), Injection::LoseReply));
    }

    /// Loses the mount's next request of this type.
    pub(crate) fn lose_request(&self, op_code: OpCode) {
        self.server.lock().injections.push_back((Some(op_code), Injection::LoseRequest));
    }

    /// Delays the reply to the mount's next request of this type.
    pub(crate) fn delay_reply(&self, op_code: OpCode) {
        self.server.lock().injections.push_back((Some(op_code), Injection::DelayReply));
    }

    /// Rejects the mount's next request of this type.
    pub(crate) fn reject(&self, op_code: OpCode, code: ErrorCode) {
        self.fail(op_code, Error::Service { code, operation: op_code, path: String::new() });
    }

    /// Lets the mount's next request of this type time out before it is sent.
    pub(crate) fn time_out(&self, op_code: OpCode) {
        let error = Error::TimedOut {
            operation: op_code,
            path: Default::default(),
            waited: Default::default(),
            reason: Default::default(),
        };
        self.fail(op_code, error);
    }

    /// Fails the mount's next request of this type.
    pub(crate) fn fail(&self, op_code: OpCode, error: Error) {
        self.server.lock().injections.push_back((Some(op_code), Injection::Fail(error)));
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.server.lock().log)
    }

    /// Executes a request of the other client.
    pub(crate) fn theirs(&self, request: &Request<'_>) -> Response {
        self.server.lock().serve(THEIRS, &[], request).expect("the other client's request").response
    }

    /// Returns the paths of all markers.
    pub(crate) fn markers(&self) -> Vec<String> {
        let listed = self.theirs(&Request::GetChildren2 { path: "/zookeeper", watch: false });
        let Response::Children { names, .. } = listed else { panic!("{listed:?}") };
        let paths = names.iter().map(|name| format!("/zookeeper/{name}"));
        paths.filter(|path| path.starts_with(MARKER_PREFIX)).collect()
    }

    /// Another client creates a znode.
    pub(crate) fn create(&self, path: &str, data: Option<&str>) {
        self.create_with(path, data, CreateMode::Persistent, Acl::open());
    }

    /// Another client creates a znode of this type.
    pub(crate) fn create_with(
        &self,
        path: &str,
        data: Option<&str>,
        mode: CreateMode,
        acl: Vec<Acl>,
    ) {
        let data = data.map(|data| data.to_string().into());
        self.theirs(&Request::Create(CreateRequest::new(path, data, acl, mode, 0)));
    }

    /// Another client sets data.
    pub(crate) fn set(&self, path: &str, data: &str) {
        let data = Some(data.to_string().into());
        self.theirs(&Request::SetData { path, data, version: -1 });
    }

    /// Another client sets the data to null.
    pub(crate) fn clear(&self, path: &str) {
        self.theirs(&Request::SetData { path, data: None, version: -1 });
    }

    /// Another client sets an ACL.
    pub(crate) fn set_acl(&self, path: &str, acl: &str) {
        self.theirs(&Request::SetAcl { path, acl: Acl::parse_list(acl).unwrap(), version: -1 });
    }

    /// Another client deletes a znode.
    pub(crate) fn delete(&self, path: &str) {
        self.theirs(&Request::Delete { path, version: -1 });
    }

    /// Returns a znode's data as text, if any.
    pub(crate) fn data(&self, path: &str) -> Option<String> {
        let state = self.server.lock();
        let node = state.tree.node(path).unwrap_or_else(|| panic!("no znode {path}"));
        node.data().map(|data| String::from_utf8(data.to_vec()).unwrap())
    }

    /// Returns a znode's stat, if it exists.
    pub(crate) fn stat(&self, path: &str) -> Option<Stat> {
        Some(self.server.lock().tree.node(path)?.stat())
    }

    /// Returns a znode's ACL as text.
    pub(crate) fn acl(&self, path: &str) -> String {
        Acl::format_list(self.server.lock().tree.node(path).unwrap().acl())
    }
}

impl Server {
    fn serve(
        &mut self,
        session_id: SessionId,
        identities: &[Identity],
        request: &Request<'_>,
    ) -> Result<Reply, Error> {
        let op_code = request.op_code();
        let mut body = BytesMut::new();
        request.encode(&mut body);
        if body.len() > self.request_length_max {
            return Err(lost_reply(request));
        }
        let body = body.freeze();
        let rights = &Rights::from(identities.to_vec());
        let mut out = BytesMut::new();
        let error = if is_write(op_code) {
            self.time_ms += 1;
            let pending =
                PendingRequest { session_id, xid: 1, op_code, body: &body, rights, owner: OWNER };
            let txn = self.processor.prepare(&self.tree, &pending, self.time_ms).unwrap();
            let applied = self.apply(&txn);
            put_reply(&txn, &applied, &mut out).err()
        } else {
            answer(
                &Default::default(),
                &self.tree,
                Reader { session_id, rights, room: usize::MAX },
                request,
                &mut out,
            )
            .error
        };
        match error {
            Some(code) => {
                let path = request.path().unwrap_or_default().to_string();
                Err(Error::Service { code, operation: op_code, path })
            }
            None => {
                let response = Response::decode(op_code, &mut Decoder::new(&out.freeze())).unwrap();
                Ok(Reply { zxid: self.tree.last_applied(), response, length_max: None })
            }
        }
    }

    fn apply(&mut self, txn: &Txn) -> znodefs_core::tree::Applied {
        let applied = self.tree.apply(txn, &mut |_| {});
        self.processor.applied(txn.zxid);
        applied
    }
}

/// Returns the error of a request whose connection was lost before the reply.
fn lost_reply(request: &Request<'_>) -> Error {
    Error::ConnectionLoss {
        operation: request.op_code(),
        path: request.path().unwrap_or_default().to_string(),
        reason: "the test loses the reply".into(),
    }
}

fn is_write(op_code: OpCode) -> bool {
    use OpCode::*;
    matches!(
        op_code,
        Create | Create2 | CreateContainer | CreateTtl | Delete | SetData | SetAcl | Multi
    )
}

impl Service for TestTree {
    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        self.submit(request)
    }

    fn chroot(&self) -> &str {
        ""
    }

    fn events(&self) -> &EventHub {
        &self.events
    }

    fn submit(&self, request: &Request<'_>) -> PendingReply {
        // Tests name a change by its own opcode, so unwrap the multi that adds the marker and the
        // checks.
        let is_marker = |request: &Request<'_>| {
            request.path().is_some_and(|path| path.starts_with(MARKER_PREFIX))
        };
        let is_check = |request: &&Request<'_>| matches!(request, Request::Check { .. });
        let change = match request {
            Request::Multi(all) if is_marker(&all[0]) => {
                match all[1..].iter().filter(|operation| !is_check(operation)).collect::<Vec<_>>()[..]
                {
                    [only] => only,
                    _ => request,
                }
            }
            request => request,
        };
        let op_code = change.op_code();
        let conditional = change.path().and_then(condition::parse).map(|(path, _)| path);
        let injection = if is_marker(change) && conditional.is_none() {
            None
        } else {
            let mut state = self.server.lock();
            let path = conditional.or(change.path()).unwrap_or_default();
            state.log.push(format!("{} {path}", op_code.name()));
            let is_due =
                |next: Option<OpCode>| next.map_or(is_write(op_code), |wanted| wanted == op_code);
            state.injections.pop_front_if(|(next, _)| is_due(*next)).map(|(_, injection)| injection)
        };

        let is_late = matches!(injection, Some(Injection::DelayReply));
        let lost = match injection {
            Some(Injection::LoseRequest) => {
                return Box::pin(std::future::ready(Err(lost_reply(request))));
            }
            Some(Injection::Fail(error)) => return Box::pin(std::future::ready(Err(error))),
            Some(Injection::LoseReply) => true,
            Some(Injection::Act(act)) => {
                act(self);
                false
            }
            Some(Injection::DelayReply) | None => false,
        };

        let mut state = self.server.lock();
        let session = state.session;
        let identities = state.identities.clone();
        let reply = state.serve(session, &identities, request);
        let reply = if lost { Err(lost_reply(request)) } else { reply };
        Box::pin(async move {
            if is_late {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            reply
        })
    }

    fn session_id(&self) -> SessionId {
        self.server.lock().session
    }

    fn state(&self) -> SessionState {
        self.server.lock().session_state
    }

    fn session_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn server(&self) -> Option<SocketAddr> {
        None
    }

    fn last_zxid(&self) -> Zxid {
        self.server.lock().tree.last_applied()
    }
}

//! One of the two servers with the clients of a run: sends steps, and collects normalized
//! observations.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use znodefs::wire::request::put_request_below;
use znodefs::wire::{
    ConnectRequest, Decoder, Encode, OpCode, Request, RequestHeader, Response, WatchSets,
    put_frame, xid,
};
use znodefs::{Acl, ErrorCode, SessionId, Zxid};
use znodefs_tests::wire_client::Limits;
use znodefs_tests::{Server, WireClient, wait_for};

use super::normalize::{Event, Normalizer};
use super::step::{Action, CLIENTS, Call, Connect, Scope, Step};

/// A server that does not answer in this time is silent.
const LIMITS: Limits = Limits { connect: Duration::from_secs(20), answer: Duration::from_secs(5) };

/// The time in which a server closes a connection after an error.
const CLOSE_LIMIT: Duration = Duration::from_millis(100);

/// Sessions must not expire during a run.
const SESSION_TIMEOUT_MS: i32 = 40_000;

const CONFIG: &str = "/zookeeper/config";

/// Changes a reply, to prove that the comparison detects it.
pub type Defect = fn(&mut Response);

/// A client's observations in a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The result of connecting, if the client connected.
    pub connected: Option<Connected>,
    pub replies: Vec<Reply>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Connected {
    /// The server closed the connection without an answer.
    Rejected,
    To {
        session: SessionId,
        timeout_ms: i32,
        read_only: Option<bool>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The events before the reply.
    pub events: Vec<Event>,
    pub answer: Answer,
    /// Whether the connection was closed after the reply.
    pub closed: bool,
}

impl Reply {
    pub fn is_success(&self) -> bool {
        matches!(self.answer, Answer::Record { result: Ok(_), .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The connection was closed, or the server was silent.
    None,
    Record {
        xid: i32,
        zxid: Zxid,
        result: Result<Response, ErrorCode>,
        unread: usize,
    },
    Undecodable(Bytes),
}

#[derive(Default)]
struct Client {
    connection: Option<WireClient>,
    session: Option<(SessionId, Bytes)>,
    next_xid: i32,
    /// Whether a session has ended since the last events. Its ephemeral znodes are deleted in any
    /// order.
    unordered: bool,
}

pub struct Subject {
    server: Box<dyn Server>,
    admin: WireClient,
    clients: [Client; CLIENTS],
    runs: u32,
    normalizer: Normalizer,
    defect: Option<Defect>,
    /// Whether a failed write follows each resumed session. In an ensemble, `znoded` uses up a zxid
    /// then, and ZooKeeper must keep in step.
    pub pads_resumptions: bool,
}

impl Subject {
    pub fn new(server: Box<dyn Server>, defect: Option<Defect>) -> Subject {
        let mut admin = WireClient::connect(&server.address());
        let credential = Bytes::from_static(b"super:test");
        admin.call(&Request::Auth { scheme: "digest", credential }).expect("the superuser");
        // The user u1 may change the configuration. Clients do not log in as the superuser, because
        // replicas delay this after failed logins.
        let acl = Acl::parse_list("world:anyone:r,digest:u1:fpT/y03U+EjItKZOSLGvjnJlyng=:rw");
        let acl = acl.expect("a valid list");
        admin.call(&Request::SetAcl { path: CONFIG, acl, version: -1 }).expect("the superuser's");
        let (clients, normalizer) = (Default::default(), Normalizer::default());
        Subject { server, admin, clients, runs: 0, normalizer, defect, pads_resumptions: false }
    }

    /// Creates the directory of a run.
    pub fn begin(&mut self) {
        self.runs += 1;
        let directory = format!("/run-{:06}", self.runs);
        for path in
            [&directory, &format!("{directory}/kept"), &format!("/zookeeper/quota{directory}")]
        {
            self.admin.create(path, Some(b""));
        }
        self.clients = Default::default();
        self.normalizer = Normalizer::new(directory, &mut self.admin);
    }

    /// Removes everything that the run has left.
    pub fn end(&mut self) {
        for client in 0..CLIENTS {
            if self.clients[client].session.is_some() {
                let call = Call::Valid { scope: Scope::Root, request: Request::CloseSession };
                let step = Step { client, action: Action::Send(vec![call]) };
                self.take(&step);
            }
        }
        let directory = self.normalizer.directory.clone();
        remove(&mut self.admin, &format!("/zookeeper/quota{directory}"));
        remove(&mut self.admin, &directory);
        self.admin.set("/", Some(b""));
        let members = self.admin.data(CONFIG).unwrap_or_default();
        if String::from_utf8_lossy(&members).contains(":observer") {
            let (joining, new_members) = (None, None);
            let leaving = Some("2,3");
            let reconfig =
                Request::Reconfig { joining, leaving, new_members, current_config_id: -1 };
            self.admin.call(&reconfig).expect("the first configuration");
        }
    }

    pub fn is_connected(&self, client: usize) -> bool {
        self.clients[client].connection.is_some()
    }

    /// Executes a step.
    pub fn take(&mut self, step: &Step) -> Observation {
        let calls = match &step.action {
            Action::Connect(how) => {
                let connected = Some(self.connect(step.client, *how));
                return Observation { connected, replies: Vec::new() };
            }
            Action::Send(calls) => calls,
        };
        let is_connected = self.is_connected(step.client);
        let connected = (!is_connected).then(|| self.connect(step.client, Connect::Resume));
        let mut out = BytesMut::new();
        let xids: Vec<i32> =
            calls.iter().map(|call| self.put(step.client, call, &mut out)).collect();
        if let Some(connection) = &mut self.clients[step.client].connection {
            // If the connection is closed, receiving fails too.
            let _ = connection.send_raw(&out);
        }
        let mut replies: Vec<Reply> = calls
            .iter()
            .zip(xids)
            .map(|(call, xid)| self.receive(step.client, call, xid))
            .collect();
        if let Some(last) = replies.last_mut() {
            last.closed |= self.is_closed(step.client, last);
        }
        Observation { connected, replies }
    }

    fn connect(&mut self, client: usize, how: Connect) -> Connected {
        let session = self.clients[client].session.clone();
        let (session_id, password) =
            session.unwrap_or((SessionId(0), Bytes::from_static(&[0; 16])));
        let mut request = ConnectRequest {
            timeout_ms: SESSION_TIMEOUT_MS,
            session_id,
            password: Some(password),
            read_only: Some(false),
            ..ConnectRequest::default()
        };
        match how {
            Connect::Resume => {}
            Connect::WrongPassword => request.password = Some(Bytes::from_static(&[7; 16])),
            Connect::NewerZxid => request.last_zxid_seen = Zxid(i64::MAX),
            Connect::Briefly { timeout_ms, read_only } => {
                request = ConnectRequest { timeout_ms, read_only, ..ConnectRequest::default() };
            }
        }
        let opened = WireClient::connect_within(&self.server.address(), &request, LIMITS);
        let mut opened = opened.ok();
        opened.iter_mut().for_each(WireClient::keep_session);
        let connected = match &opened {
            None => Connected::Rejected,
            Some(connection) => Connected::To {
                session: self.normalizer.session(connection.session_id),
                timeout_ms: connection.timeout_ms,
                read_only: connection.read_only,
            },
        };
        if matches!(how, Connect::Briefly { .. }) {
            if let Some(connection) = &mut opened {
                // Only the connect response matters.
                let _ = connection.try_call(&Request::CloseSession);
            }
            return connected;
        }
        let slot = &mut self.clients[client];
        let opened = opened.filter(|connection| connection.session_id.0 != 0);
        if let Some(connection) = &opened {
            slot.session = Some((connection.session_id, connection.password.clone()));
            if self.pads_resumptions && connection.session_id == session_id {
                let failed = self.admin.call(&Request::Delete { path: "/missing", version: -1 });
                assert_eq!(failed, Err(ErrorCode::NoNode));
            }
        }
        slot.connection = opened;
        connected
    }

    /// Appends a request, and returns its number.
    fn put(&mut self, client: usize, call: &Call, out: &mut BytesMut) -> i32 {
        let slot = &mut self.clients[client];
        slot.next_xid += 1;
        let (scope, request) = match call {
            Call::Valid { scope, request } => (*scope, request),
            Call::Raw { op_code, body } => {
                put_frame(out, |out| {
                    RequestHeader { xid: slot.next_xid, op_code: *op_code }.encode(out);
                    out.extend_from_slice(body);
                });
                return slot.next_xid;
            }
        };
        let directory = self.normalizer.directory.as_str();
        let prefix = match scope {
            Scope::Root => String::new(),
            Scope::Run => directory.to_string(),
            Scope::Quota => format!("/zookeeper/quota{directory}"),
        };
        let xid = match request {
            Request::Auth { .. } => xid::AUTH,
            Request::Ping => xid::PING,
            _ => slot.next_xid,
        };
        match request {
            Request::SetWatches(sets) | Request::SetWatches2(sets) => {
                let below = |paths: &[&str]| -> Vec<String> {
                    paths.iter().map(|path| format!("{prefix}{path}")).collect()
                };
                let lists = [&sets.data, &sets.exists, &sets.children, &sets.persistent];
                let [data, exists, children, persistent] = lists.map(|paths| below(paths));
                let recursive = below(&sets.persistent_recursive);
                let sets = WatchSets {
                    relative_zxid: Zxid(self.normalizer.start.0 + sets.relative_zxid.0),
                    data: strings(&data),
                    exists: strings(&exists),
                    children: strings(&children),
                    persistent: strings(&persistent),
                    persistent_recursive: strings(&recursive),
                };
                let request = match request.op_code() {
                    OpCode::SetWatches => Request::SetWatches(sets),
                    _ => Request::SetWatches2(sets),
                };
                put_request_below(out, xid, "", &request);
            }
            Request::Reconfig { joining, leaving, new_members, current_config_id: 1 } => {
                let text = self.admin.data(CONFIG).unwrap_or_default();
                let current_config_id = version_of(&String::from_utf8_lossy(&text));
                let (joining, leaving, new_members) = (*joining, *leaving, *new_members);
                let request =
                    Request::Reconfig { joining, leaving, new_members, current_config_id };
                put_request_below(out, xid, "", &request);
            }
            request => put_request_below(out, xid, &prefix, request),
        }
        xid
    }

    fn receive(&mut self, client: usize, call: &Call, xid: i32) -> Reply {
        let slot = &mut self.clients[client];
        let Some(connection) = &mut slot.connection else {
            return Reply { events: Vec::new(), answer: Answer::None, closed: true };
        };
        let received = connection.receive_record();
        let mut events = self.normalizer.events(connection.take_events());
        // ZooKeeper notifies a persistent watch twice of a reconfiguration.
        events.dedup_by(|one, other| one == other && one.0 == CONFIG);
        let is_end = matches!(call, Call::Valid { request: Request::CloseSession, .. });
        if std::mem::take(&mut slot.unordered) || is_end {
            events.sort();
        }
        let Ok((header, record)) = received else {
            slot.connection = None;
            return Reply { events, answer: Answer::None, closed: true };
        };
        let error = ErrorCode::from_code(header.error);
        if is_end {
            slot.connection = None;
        }
        if is_end && error.is_none() {
            slot.session = None;
            self.clients.iter_mut().for_each(|client| client.unordered = true);
        }
        let answer = self.answer(call, header.xid - xid, header.zxid, error, &record);
        Reply { events, answer, closed: is_end }
    }

    /// Returns whether the server has closed the connection after an error that may have this
    /// effect.
    fn is_closed(&mut self, client: usize, last: &Reply) -> bool {
        let Answer::Record { result: Err(error), .. } = &last.answer else { return false };
        let connection = &mut self.clients[client].connection;
        // A server that closes the connection does not answer a ping.
        let mut is_lost = || (!connection.as_mut().is_some_and(is_open)).then_some(());
        let lost = match error {
            // ZooKeeper may answer further requests until it closes the connection.
            ErrorCode::AuthFailed | ErrorCode::Unimplemented => wait_for(CLOSE_LIMIT, is_lost),
            error if error.code() > -100 => is_lost(),
            _ => None,
        };
        if lost.is_some() {
            *connection = None;
        }
        connection.is_none()
    }

    fn answer(
        &mut self,
        call: &Call,
        xid: i32,
        zxid: Zxid,
        error: Option<ErrorCode>,
        record: &Bytes,
    ) -> Answer {
        let zxid = self.normalizer.zxid(zxid);
        let mut decoder = Decoder::new(record);
        let op_code = match call {
            Call::Valid { request, .. } => Some(request.op_code()),
            Call::Raw { op_code, .. } => OpCode::from_code(*op_code),
        };
        let result = match (error, op_code) {
            (Some(error), _) => Err(error),
            (None, None) => Ok(Response::Empty),
            (None, Some(op_code)) => match Response::decode(op_code, &mut decoder) {
                Ok(mut response) => {
                    self.defect.inspect(|defect| defect(&mut response));
                    Ok(self.normalizer.response(call, response))
                }
                Err(_) => return Answer::Undecodable(record.clone()),
            },
        };
        Answer::Record { xid, zxid, result, unread: decoder.remaining() }
    }
}

fn strings(owned: &[String]) -> Vec<&str> {
    owned.iter().map(String::as_str).collect()
}

fn is_open(connection: &mut WireClient) -> bool {
    let mut ping = BytesMut::new();
    put_request_below(&mut ping, xid::PING, "", &Request::Ping);
    connection.send_raw(&ping).is_ok() && connection.receive_record().is_ok()
}

/// Returns the version in the text of a configuration.
pub fn version_of(configuration: &str) -> i64 {
    let line = configuration.lines().find_map(|line| line.strip_prefix("version="));
    line.and_then(|text| i64::from_str_radix(text, 16).ok()).unwrap_or_default()
}

/// Removes a subtree.
fn remove(admin: &mut WireClient, path: &str) {
    for name in admin.children(path) {
        remove(admin, &format!("{path}/{name}"));
    }
    admin.delete(path).expect(path);
}

//! A simple, blocking client of the ZooKeeper protocol: one connection, one request at a time. It
//! shares the records with the product but not the client library, so that it can detect its
//! faults, and can send arbitrary bytes. With a comma-separated list of servers it switches between
//! them (`roaming`).

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use znodefs::wire::request::{CreateRequest, MultiOp, put_request};
use znodefs::wire::{
    ConnectRequest, ConnectResponse, Decoder, Encode, EventType, MultiResult, ReplyHeader, Request,
    Response, WatchedEvent, put_frame, xid,
};
use znodefs::{Acl, CreateMode, ErrorCode, SessionId, Stat, Zxid};

use crate::clients::roaming::{self, Roaming};

/// The timeouts of a client.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For connecting. Without a timeout, connecting to an unreachable server takes minutes.
    pub connect: Duration,
    /// For a reply.
    pub answer: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { connect: Duration::from_secs(10), answer: Duration::from_secs(30) }
    }
}

/// The requested session timeout in milliseconds.
const SESSION_TIMEOUT_MS: i32 = 30_000;

/// A connection with a session.
#[derive(Debug)]
pub struct WireClient {
    stream: TcpStream,
    next_xid: i32,
    awaited: VecDeque<i32>,
    events: VecDeque<WatchedEvent>,
    roaming: Option<Roaming>,
    says_goodbye: bool,
    /// The session ID.
    pub session_id: SessionId,
    /// The session password.
    pub password: Bytes,
    /// The session timeout that the server granted, in milliseconds.
    pub timeout_ms: i32,
    /// Whether the server is read-only, if it has reported that.
    pub read_only: Option<bool>,
    /// The zxid of the last reply.
    pub last_zxid: Zxid,
}

/// A reply: the content or the server's error.
pub type Answer = Result<Response, ErrorCode>;

impl WireClient {
    /// Connects to `HOST:PORT`, or to one of several servers, and opens a session.
    #[track_caller]
    pub fn connect(address: &str) -> WireClient {
        WireClient::try_connect(address).expect("a session")
    }

    /// Like [`WireClient::connect`], but returns an error if no server answers.
    pub fn try_connect(address: &str) -> std::io::Result<WireClient> {
        let request = ConnectRequest {
            timeout_ms: SESSION_TIMEOUT_MS,
            password: Some(Bytes::from_static(&[0; 16])),
            ..ConnectRequest::default()
        };
        WireClient::connect_with(address, &request)
    }

    /// Connects with this connect request. Returns an error if the server closes the connection. A
    /// rejected session has the ID 0.
    pub fn connect_with(address: &str, request: &ConnectRequest) -> std::io::Result<WireClient> {
        let roaming = Roaming::among(address, request.timeout_ms);
        let (stream, response) = match &roaming {
            Some(roaming) => roaming.open(request)?,
            None => open(address, request, Limits::default())?,
        };
        Ok(WireClient::new(stream, response, roaming))
    }

    /// Like [`WireClient::connect_with`], for this server only and with other timeouts.
    pub fn connect_within(
        address: &str,
        request: &ConnectRequest,
        limits: Limits,
    ) -> std::io::Result<WireClient> {
        let (stream, response) = open(address, request, limits)?;
        Ok(WireClient::new(stream, response, None))
    }

    fn new(stream: TcpStream, response: ConnectResponse, roaming: Option<Roaming>) -> WireClient {
        WireClient {
            stream,
            next_xid: 1,
            awaited: VecDeque::new(),
            events: VecDeque::new(),
            roaming,
            says_goodbye: true,
            session_id: response.session_id,
            password: response.password,
            timeout_ms: response.timeout_ms,
            read_only: response.read_only,
            last_zxid: Zxid(0),
        }
    }

    /// Sends a request and waits for its reply.
    ///
    /// # Panics
    ///
    /// If the connection is closed.
    #[track_caller]
    pub fn call(&mut self, request: &Request<'_>) -> Answer {
        self.try_call(request).expect("an answer")
    }

    /// Sends a request and waits for its reply. Returns an error if the connection is closed.
    pub fn try_call(&mut self, request: &Request<'_>) -> std::io::Result<Answer> {
        if self.roaming.is_some() {
            return Ok(roaming::call(self, request));
        }
        self.call_here(request)
    }

    /// Like [`WireClient::try_call`], on this connection only.
    pub(crate) fn call_here(&mut self, request: &Request<'_>) -> std::io::Result<Answer> {
        self.send_here(&[request])?;
        self.receive_here(request)
    }

    /// Sends requests together, and waits for their replies.
    pub fn try_call_all(&mut self, requests: &[Request<'_>]) -> std::io::Result<Vec<Answer>> {
        self.send(&Vec::from_iter(requests))?;
        requests.iter().map(|request| self.receive(request)).collect()
    }

    /// Sends requests without waiting for replies.
    pub fn send(&mut self, requests: &[&Request<'_>]) -> std::io::Result<()> {
        let sent = self.send_here(requests);
        self.or_inconclusive(sent)
    }

    fn send_here(&mut self, requests: &[&Request<'_>]) -> std::io::Result<()> {
        let mut out = BytesMut::new();
        for request in requests {
            let xid = match request {
                Request::Auth { .. } => xid::AUTH,
                Request::Ping => xid::PING,
                _ => self.next_xid,
            };
            self.next_xid += i32::from(xid > 0);
            self.awaited.push_back(xid);
            put_request(&mut out, xid, request);
        }
        self.stream.write_all(&out)
    }

    /// Receives the reply to the earliest pending request, which must be this one.
    pub fn receive(&mut self, request: &Request<'_>) -> std::io::Result<Answer> {
        let received = self.receive_here(request);
        self.or_inconclusive(received)
    }

    /// Pipelined requests are not repeated on another server.
    fn or_inconclusive<T>(&self, result: std::io::Result<T>) -> std::io::Result<T> {
        match result {
            Err(error) if self.roaming.is_some() => roaming::lost(&error),
            result => result,
        }
    }

    fn receive_here(&mut self, request: &Request<'_>) -> std::io::Result<Answer> {
        let (header, record) = self.receive_record()?;
        // A replica sends these unasked while a request waits for a slow disk.
        if header.xid == xid::PING && !self.awaited.contains(&xid::PING) {
            return self.receive_here(request);
        }
        assert_eq!(Some(header.xid), self.awaited.pop_front(), "answers in request order");
        self.last_zxid = header.zxid;
        let mut decoder = Decoder::new(&record);
        Ok(match ErrorCode::from_code(header.error) {
            Some(error) => Err(error),
            None => Ok(Response::decode(request.op_code(), &mut decoder).expect("a record")),
        })
    }

    /// Receives the next reply without decoding its record.
    pub fn receive_record(&mut self) -> std::io::Result<(ReplyHeader, Bytes)> {
        loop {
            let mut frame = read_frame(&mut self.stream)?;
            let mut decoder = Decoder::new(&frame);
            let header = ReplyHeader::decode(&mut decoder).expect("a reply header");
            if header.xid == xid::NOTIFICATION {
                let event = WatchedEvent::decode(header.zxid, &mut decoder);
                self.events.push_back(event.expect("a watch event"));
                continue;
            }
            let record = frame.split_off(frame.len() - decoder.remaining());
            return Ok((header, record));
        }
    }

    /// Returns the events that arrived before the last reply.
    pub fn events_so_far(&mut self) -> Vec<(EventType, String)> {
        self.events.drain(..).map(|event| (event.event_type, event.path)).collect()
    }

    /// Returns the unmodified events.
    pub fn take_events(&mut self) -> Vec<WatchedEvent> {
        self.events.drain(..).collect()
    }

    /// Closes the connection but not the session.
    pub fn abandon(mut self) {
        self.keep_session();
    }

    /// Makes dropping the client close only the connection.
    pub fn keep_session(&mut self) {
        self.says_goodbye = false;
    }

    /// Waits for the next watch event.
    ///
    /// # Panics
    ///
    /// If none arrives in time.
    #[track_caller]
    pub fn next_event(&mut self) -> WatchedEvent {
        while self.events.is_empty() {
            let frame = read_frame(&mut self.stream);
            let frame = self.or_inconclusive(frame).expect("a watch event");
            let mut decoder = Decoder::new(&frame);
            let header = ReplyHeader::decode(&mut decoder).expect("a reply header");
            assert_eq!(header.xid, xid::NOTIFICATION);
            let event = WatchedEvent::decode(header.zxid, &mut decoder);
            self.events.push_back(event.expect("a watch event"));
        }
        self.events.pop_front().expect("just awaited")
    }

    /// Creates a znode open to everyone, and returns its path.
    pub fn create_with(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        mode: CreateMode,
    ) -> Result<String, ErrorCode> {
        let data = data.map(Bytes::copy_from_slice);
        let create = CreateRequest::new(path, data, Acl::open(), mode, 0);
        match self.call(&Request::Create(create))? {
            Response::Created { path, .. } => Ok(path),
            other => panic!("unexpected response type: {other:?}"),
        }
    }

    /// Creates a persistent znode. It must not exist.
    #[track_caller]
    pub fn create(&mut self, path: &str, data: Option<&[u8]>) {
        self.create_with(path, data, CreateMode::Persistent).expect(path);
    }

    /// Returns the data and stat of a znode.
    pub fn get(&mut self, path: &str) -> Result<(Option<Bytes>, Stat), ErrorCode> {
        match self.call(&Request::GetData { path, watch: false })? {
            Response::Data { data, stat } => Ok((data, stat)),
            other => panic!("unexpected response type: {other:?}"),
        }
    }

    /// Returns the data of an existing znode.
    #[track_caller]
    pub fn data(&mut self, path: &str) -> Option<Bytes> {
        self.get(path).unwrap_or_else(|error| panic!("{path}: {error}")).0
    }

    /// Returns the stat of a znode, or `None` if it does not exist.
    pub fn stat(&mut self, path: &str) -> Option<Stat> {
        match self.call(&Request::Exists { path, watch: false }) {
            Ok(Response::Stat(stat)) => Some(stat),
            Err(ErrorCode::NoNode) => None,
            other => panic!("{path}: {other:?}"),
        }
    }

    /// Sets the data of a znode with any version.
    #[track_caller]
    pub fn set(&mut self, path: &str, data: Option<&[u8]>) {
        let data = data.map(Bytes::copy_from_slice);
        let answer = self.call(&Request::SetData { path, data, version: -1 });
        assert!(answer.is_ok(), "{path}: {answer:?}");
    }

    /// Deletes a znode with any version.
    pub fn delete(&mut self, path: &str) -> Result<(), ErrorCode> {
        self.call(&Request::Delete { path, version: -1 }).map(drop)
    }

    /// Returns the sorted names of the children.
    #[track_caller]
    pub fn children(&mut self, path: &str) -> Vec<String> {
        match self.call(&Request::GetChildren { path, watch: false }) {
            Ok(Response::Names(mut names)) => {
                names.sort();
                names
            }
            other => panic!("{path}: {other:?}"),
        }
    }

    /// Returns the ACL of an existing znode.
    #[track_caller]
    pub fn acl(&mut self, path: &str) -> Vec<Acl> {
        match self.call(&Request::GetAcl { path }) {
            Ok(Response::Acl { acl, .. }) => acl,
            other => panic!("{path}: {other:?}"),
        }
    }

    /// Sends a multi.
    pub fn multi(&mut self, operations: Vec<MultiOp<'_>>) -> Vec<MultiResult> {
        match self.call(&Request::Multi(operations)) {
            Ok(Response::Multi(results)) => results,
            other => panic!("unexpected response type: {other:?}"),
        }
    }

    /// Sends raw bytes.
    pub fn send_raw(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Returns the state of a client with several servers.
    pub(crate) fn roaming(&mut self) -> Option<&mut Roaming> {
        self.roaming.as_mut()
    }

    /// Continues the session on another connection.
    pub(crate) fn go_on_with(&mut self, stream: TcpStream) {
        self.stream = stream;
        self.awaited.clear();
    }

    /// Returns whether the connection is known to be closed, without waiting.
    pub(crate) fn is_closed(&self) -> bool {
        let blocking = |yes: bool| self.stream.set_nonblocking(!yes).expect("a flag of a socket");
        blocking(false);
        let peeked = self.stream.peek(&mut [0]);
        blocking(true);
        match peeked {
            Ok(length) => length == 0,
            Err(error) => error.kind() != std::io::ErrorKind::WouldBlock,
        }
    }

    /// Returns whether the server closes the connection within `limit`.
    pub fn is_closed_within(&mut self, limit: Duration) -> bool {
        self.stream.set_read_timeout(Some(limit)).expect("a read timeout");
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return true,
                Ok(_) => {}
                Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
            }
        }
    }
}

impl Drop for WireClient {
    fn drop(&mut self) {
        if !self.says_goodbye {
            return;
        }
        // Deletes the session's ephemeral znodes now. The server may have closed the connection
        // already.
        let mut out = BytesMut::new();
        put_request(&mut out, self.next_xid, &Request::CloseSession);
        let _ = self.stream.write_all(&out);
    }
}

/// Connects to one server with this connect request, and returns its reply.
pub(crate) fn open(
    address: &str,
    request: &ConnectRequest,
    limits: Limits,
) -> std::io::Result<(TcpStream, ConnectResponse)> {
    let mut addresses = address.to_socket_addrs()?;
    let address = addresses.next().ok_or(std::io::ErrorKind::AddrNotAvailable)?;
    let mut stream = TcpStream::connect_timeout(&address, limits.connect)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(limits.answer))?;
    stream.set_write_timeout(Some(limits.answer))?;
    let mut out = BytesMut::new();
    put_frame(&mut out, |out| request.encode(out));
    stream.write_all(&out)?;
    let frame = read_frame(&mut stream)?;
    let response = ConnectResponse::decode(&mut Decoder::new(&frame)).expect("a connect response");
    Ok((stream, response))
}

fn read_frame(stream: &mut TcpStream) -> std::io::Result<Bytes> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = i32::from_be_bytes(length);
    let mut frame = vec![0; usize::try_from(length).expect("a length that is not negative")];
    stream.read_exact(&mut frame)?;
    Ok(Bytes::from(frame))
}

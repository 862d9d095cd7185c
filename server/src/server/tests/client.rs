//! A low-level client that sends and receives single frames.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use znodefs_wire::request::{CreateRequest, put_request};
use znodefs_wire::{
    Acl, ConnectRequest, ConnectResponse, CreateMode, Decoder, Encode, ErrorCode, EventType,
    ReplyHeader, Request, Response, SessionId, Stat, WatchedEvent, Zxid, put_frame, take_frame,
    xid,
};

use super::LIMIT;

/// A connection with a session.
pub(crate) struct TestClient {
    stream: TcpStream,
    input: BytesMut,
    next_xid: i32,
    pub session_id: SessionId,
    pub password: Bytes,
    pub timeout_ms: i32,
    /// The received events with their headers.
    pub events: VecDeque<(Zxid, WatchedEvent)>,
}

/// A decoded reply.
#[derive(Debug)]
pub(crate) struct Reply {
    pub header: ReplyHeader,
    pub response: Result<Response, ErrorCode>,
}

impl Reply {
    pub(crate) fn error(&self) -> Option<ErrorCode> {
        self.response.as_ref().err().copied()
    }

    pub(crate) fn stat(self) -> Stat {
        match self.response.unwrap() {
            Response::Stat(stat)
            | Response::Created { stat, .. }
            | Response::Data { stat, .. }
            | Response::Children { stat, .. } => stat,
            other => panic!("no stat in {other:?}"),
        }
    }

    pub(crate) fn data(self) -> Bytes {
        match self.response.unwrap() {
            Response::Data { data, .. } => data.unwrap(),
            other => panic!("no data in {other:?}"),
        }
    }

    pub(crate) fn path(self) -> String {
        match self.response.unwrap() {
            Response::Path(path) | Response::Created { path, .. } => path,
            other => panic!("no path in {other:?}"),
        }
    }
}

pub(crate) fn create<'a>(path: &'a str, data: &'static str, mode: CreateMode) -> Request<'a> {
    let data = Some(Bytes::from_static(data.as_bytes()));
    Request::Create(CreateRequest::new(path, data, Acl::open(), mode, 0))
}

pub(crate) fn set<'a>(path: &'a str, data: &'static str) -> Request<'a> {
    Request::SetData { path, data: Some(Bytes::from_static(data.as_bytes())), version: -1 }
}

pub(crate) fn get(path: &str) -> Request<'_> {
    Request::GetData { path, watch: false }
}

/// Returns the ConnectRequest for a new session.
pub(crate) fn new_session() -> ConnectRequest {
    ConnectRequest {
        timeout_ms: 10_000,
        password: Some(Bytes::from_static(&[0; 16])),
        read_only: Some(false),
        ..ConnectRequest::default()
    }
}

impl TestClient {
    pub(crate) async fn connect(address: SocketAddr) -> TestClient {
        let client = TestClient::connect_with(address, &new_session()).await;
        client.expect("the replica closed the connection")
    }

    /// Sends a ConnectRequest. Returns `None` if the replica closes the connection without a reply.
    pub(crate) async fn connect_with(
        address: SocketAddr,
        request: &ConnectRequest,
    ) -> Option<TestClient> {
        let mut client = TestClient::open(address).await;
        client.greet(request).await.map(|_| client)
    }

    pub(crate) async fn greet(&mut self, request: &ConnectRequest) -> Option<ConnectResponse> {
        let mut out = BytesMut::new();
        put_frame(&mut out, |out| request.encode(out));
        self.send_bytes(&out).await;
        self.read_connect_response().await
    }

    /// Opens a connection without sending anything.
    pub(crate) async fn open(address: SocketAddr) -> TestClient {
        TestClient {
            stream: TcpStream::connect(address).await.unwrap(),
            input: BytesMut::new(),
            next_xid: 1,
            session_id: SessionId(0),
            password: Bytes::new(),
            timeout_ms: 0,
            events: VecDeque::new(),
        }
    }

    pub(crate) async fn read_connect_response(&mut self) -> Option<ConnectResponse> {
        let frame = self.receive_frame().await?;
        let response = ConnectResponse::decode(&mut Decoder::new(&frame)).unwrap();
        self.session_id = response.session_id;
        self.password = response.password.clone();
        self.timeout_ms = response.timeout_ms;
        Some(response)
    }

    /// Returns the ConnectRequest that resumes this client's session.
    pub(crate) fn reconnect_request(&self) -> ConnectRequest {
        ConnectRequest {
            session_id: self.session_id,
            password: Some(self.password.clone()),
            ..new_session()
        }
    }

    pub(crate) async fn send_bytes(&mut self, bytes: &[u8]) {
        // Receiving will detect a closed connection.
        let _ = self.stream.write_all(bytes).await;
    }

    /// Sends requests in a single write and returns the number of the first one.
    pub(crate) async fn send(&mut self, requests: &[Request<'_>]) -> i32 {
        let first = self.next_xid;
        let mut out = BytesMut::new();
        for request in requests {
            put_request(&mut out, self.next_xid, request);
            self.next_xid += 1;
        }
        self.send_bytes(&out).await;
        first
    }

    /// Receives the next frame, or `None` if the connection is closed.
    pub(crate) async fn receive_frame(&mut self) -> Option<Bytes> {
        let receiving = async {
            loop {
                if let Some(frame) = take_frame(&mut self.input, 256 << 20).unwrap() {
                    return Some(frame);
                }
                match self.stream.read_buf(&mut self.input).await {
                    Ok(0) | Err(_) => return None,
                    Ok(_) => {}
                }
            }
        };
        tokio::time::timeout(LIMIT, receiving).await.expect("nothing came in time")
    }

    /// Receives the next reply to a request of this kind, and stores preceding events.
    pub(crate) async fn receive(&mut self, request: &Request<'_>) -> Option<Reply> {
        loop {
            let frame = self.receive_frame().await?;
            let mut decoder = Decoder::new(&frame);
            let header = ReplyHeader::decode(&mut decoder).unwrap();
            if header.xid == xid::NOTIFICATION {
                self.events.push_back((
                    header.zxid,
                    WatchedEvent::decode(header.zxid, &mut decoder).unwrap(),
                ));
                continue;
            }
            let response = match ErrorCode::from_code(header.error) {
                Some(error) => Err(error),
                None => Ok(Response::decode(request.op_code(), &mut decoder).unwrap()),
            };
            assert_eq!(decoder.remaining(), 0, "trailing bytes after the reply to {request:?}");
            return Some(Reply { header, response });
        }
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn call(&mut self, request: &Request<'_>) -> Reply {
        let sent = self.send(std::slice::from_ref(request)).await;
        let reply = self.receive(request).await.expect("the replica closed the connection");
        assert_eq!(reply.header.xid, sent);
        reply
    }

    pub(crate) async fn create(&mut self, path: &str, data: &'static str) -> Reply {
        self.call(&create(path, data, CreateMode::Persistent)).await
    }

    /// Returns the types and paths of all events received before the reply to a ping.
    pub(crate) async fn drain_events(&mut self) -> Vec<(EventType, String)> {
        self.call(&Request::Ping).await;
        self.events.drain(..).map(|(_, event)| (event.event_type, event.path)).collect()
    }

    /// Returns whether the replica closes the connection without sending anything.
    pub(crate) async fn is_closed_silently(&mut self) -> bool {
        self.receive_frame().await.is_none() && self.input.is_empty()
    }

    /// Returns whether the replica ends the connection without sending anything, and without a
    /// reset, which may discard replies that the client has not read.
    pub(crate) async fn is_finished(&mut self) -> bool {
        let reading = self.stream.read_buf(&mut self.input);
        let read = tokio::time::timeout(LIMIT, reading).await.expect("nothing came in time");
        matches!(read, Ok(0)) && self.input.is_empty()
    }

    /// Reads until the replica closes the connection.
    pub(crate) async fn read_to_end(&mut self) -> String {
        let mut text = Vec::new();
        let reading = self.stream.read_to_end(&mut text);
        tokio::time::timeout(LIMIT, reading).await.expect("nothing came in time").unwrap();
        String::from_utf8(text).unwrap()
    }
}

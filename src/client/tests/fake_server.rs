//! A scripted server on 127.0.0.1: the test decides each packet.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::ConnectString;
use crate::wire::watch::put_notification;
use crate::wire::{
    ConnectRequest, ConnectResponse, Decoder, Encode, EventType, OpCode, ReplyHeader, Request,
    RequestHeader, Response, put_frame, take_frame,
};
use crate::zxid::{SessionId, Zxid};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn in_time<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("timed out")
}

pub(crate) struct FakeServer {
    listener: TcpListener,
}

impl FakeServer {
    pub(crate) async fn start() -> FakeServer {
        FakeServer { listener: TcpListener::bind("127.0.0.1:0").await.unwrap() }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }

    pub(crate) fn connect_string(&self) -> ConnectString {
        self.address().to_string().parse().unwrap()
    }

    /// Accepts a connection without reading the connect request.
    pub(crate) async fn accept(&self) -> FakeConnection {
        let (stream, _) = in_time(self.listener.accept()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        FakeConnection { stream, input: BytesMut::new() }
    }

    /// Accepts a connection and grants this session.
    pub(crate) async fn accept_session(&self, session_id: i64) -> (FakeConnection, ConnectRequest) {
        let mut connection = self.accept().await;
        let greeting = connection.greeting().await;
        connection.welcome(session_id, greeting.timeout_ms).await;
        (connection, greeting)
    }
}

pub(crate) struct FakeConnection {
    stream: TcpStream,
    input: BytesMut,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Received {
    pub xid: i32,
    pub op_code: OpCode,
    pub path: String,
}

impl FakeConnection {
    /// Reads a frame; `None` at the end of the stream.
    async fn frame(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = take_frame(&mut self.input, 1 << 20).unwrap() {
                return Some(frame);
            }
            match in_time(self.stream.read_buf(&mut self.input)).await {
                Ok(1..) => {}
                Ok(0) | Err(_) => return None,
            }
        }
    }

    pub(crate) async fn greeting(&mut self) -> ConnectRequest {
        let frame = self.frame().await.unwrap();
        ConnectRequest::decode(&mut Decoder::new(&frame)).unwrap()
    }

    pub(crate) async fn welcome(&mut self, session_id: i64, timeout_ms: i32) {
        let session_id = SessionId(session_id);
        let password = Bytes::from_static(b"0123456789abcdef");
        let read_only = Some(false);
        let response =
            ConnectResponse { protocol_version: 0, timeout_ms, session_id, password, read_only };
        self.send_frame(|out| response.encode(out)).await;
    }

    pub(crate) async fn refuse_session(&mut self) {
        self.send_frame(|out| ConnectResponse::invalid_session(Some(false)).encode(out)).await;
    }

    async fn send_frame(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let mut out = BytesMut::new();
        put_frame(&mut out, write);
        self.send(&out).await;
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        // Fails if the client has closed the connection, as it does in some tests.
        let _ = in_time(self.stream.write_all(bytes)).await;
    }

    /// Reads a request other than a ping; `None` at the end of the stream.
    pub(crate) async fn request(&mut self) -> Option<Received> {
        loop {
            let received = self.any_request().await?;
            if received.op_code != OpCode::Ping {
                return Some(received);
            }
        }
    }

    pub(crate) async fn any_request(&mut self) -> Option<Received> {
        let frame = self.frame().await?;
        let mut decoder = Decoder::new(&frame);
        let header = RequestHeader::decode(&mut decoder).unwrap();
        let op_code = OpCode::from_code(header.op_code).unwrap();
        let request = Request::decode(op_code, &mut decoder).unwrap();
        let path = match &request {
            Request::SetWatches2(sets) => sets.persistent_recursive.join(" "),
            Request::SetWatches(sets) => sets.data.join(" "),
            other => other.path().unwrap_or_default().to_string(),
        };
        Some(Received { xid: header.xid, op_code, path })
    }

    /// Reads a request, checks that it is this operation, and returns its xid.
    pub(crate) async fn expect(&mut self, op_code: OpCode, path: &str) -> i32 {
        let received = self.request().await.expect("a request");
        assert_eq!((received.op_code, received.path.as_str()), (op_code, path));
        received.xid
    }

    pub(crate) async fn reply(&mut self, xid: i32, zxid: i64, record: &Response) {
        self.send(&reply(xid, zxid, record)).await;
    }

    pub(crate) async fn fail(&mut self, xid: i32, zxid: i64, error: i32) {
        self.send_frame(|out| ReplyHeader { xid, zxid: Zxid(zxid), error }.encode(out)).await;
    }

    pub(crate) async fn event(&mut self, zxid: i64, event: EventType, path: &str) {
        let mut out = BytesMut::new();
        put_notification(&mut out, Zxid(zxid), event, path);
        self.send(&out).await;
    }

    /// Waits until the client closes the connection.
    pub(crate) async fn closed(&mut self) {
        while self.frame().await.is_some() {}
    }
}

/// Encodes a reply.
pub(crate) fn reply(xid: i32, zxid: i64, record: &Response) -> Bytes {
    packet(xid, zxid, 0, record).freeze()
}

pub(crate) fn packet(xid: i32, zxid: i64, error: i32, record: &Response) -> BytesMut {
    let mut out = BytesMut::new();
    put_frame(&mut out, |out| {
        ReplyHeader { xid, zxid: Zxid(zxid), error }.encode(out);
        if error == 0 {
            record.encode(out);
        }
    });
    out
}

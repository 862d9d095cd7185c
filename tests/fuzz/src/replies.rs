//! A client with a malicious server: replies without requests, truncated and endless records,
//! events without a path.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use serde::Deserialize;
use znodefs::client::{Client, ClientOptions, Delivery, OfflineConnection};
use znodefs::wire::watch::put_watcher_event;
use znodefs::wire::{
    ConnectResponse, Decoder, Encode, EventType, KeeperState, ReplyHeader, RequestHeader, Response,
    put_frame, take_frame, xid,
};
use znodefs::{SessionId, Zxid};

use crate::client_request::ClientRequest;
use crate::steps::steps;

/// A step of the test.
#[derive(Debug, Deserialize)]
enum Step<'a> {
    /// The program sends a request.
    Request(#[serde(borrow)] ClientRequest<'a>),
    /// The server answers the oldest request with a repeated record.
    Reply { zxid: i64, error: i32, record: &'a [u8], times: u16 },
    /// The server accepts the session.
    Welcome { timeout_ms: i32, session_id: i64, password: &'a [u8], read_only: Option<bool> },
    /// A watch fires.
    Event { zxid: i64, event: i32, state: i32, path: &'a str },
    /// The server sends an arbitrary frame.
    Frame(&'a [u8]),
    /// The server sends arbitrary data.
    Bytes(&'a [u8]),
    /// Advances the time.
    Wait { milliseconds: u16 },
    /// Closes the connection and opens the next one.
    Break,
}

/// A client and the state of its server.
struct World {
    client: Client,
    connection: OfflineConnection,
    now: Duration,
    /// The xids of the pending requests.
    asked: VecDeque<i32>,
    /// Whether the connect request, which has no xid, was received.
    greeted: bool,
    input: BytesMut,
}

pub fn run(input: &[u8]) {
    let (first, input) = input.split_first().unwrap_or((&0, &[]));
    let flag = |bit: u8| first >> bit & 1 == 1;
    let options = ClientOptions {
        auth: if flag(0) { vec![("digest".into(), "a:b".into())] } else { Vec::new() },
        read_only: flag(1),
        renew_session: flag(2),
        retry_reads: flag(3),
        frame_length_max: 1 << 20,
        reply_length_max: 1 << 20,
        ..ClientOptions::default()
    };
    let servers = if flag(4) { "server/app" } else { "server" };
    let has_chroot = flag(4);
    let sink = move |delivery: Delivery<'_>| {
        if let Delivery::Reply { op_code, result: Ok(response), .. } = delivery
            && !has_chroot
        {
            survives(op_code, response);
        }
    };
    let servers = servers.parse().expect("a connect string");
    let (client, connection) = OfflineConnection::with_client(&servers, options, sink);
    let mut world = World {
        client,
        connection,
        now: Duration::ZERO,
        asked: VecDeque::new(),
        greeted: false,
        input: BytesMut::new(),
    };
    world.open();
    for step in steps(input) {
        if world.connection.is_over() {
            break;
        }
        world.take(step);
    }
}

/// Checks that a decoded reply can be encoded and decoded again.
fn survives(op_code: znodefs::OpCode, response: &Response) {
    let mut out = BytesMut::new();
    response.encode(&mut out);
    let decoded = Response::decode(op_code, &mut Decoder::new(&out.freeze()));
    assert_eq!(decoded.as_ref(), Ok(response));
}

impl World {
    fn open(&mut self) {
        self.asked.clear();
        self.input.clear();
        self.greeted = false;
        self.connection.open(self.now, Duration::from_secs(3));
        self.listen();
    }

    /// Reads the client's requests.
    fn listen(&mut self) {
        let mut sent = self.connection.take_sent(self.now);
        while let Some(frame) = take_frame(&mut sent, 2 << 20).expect("a client sends frames") {
            if std::mem::replace(&mut self.greeted, true) {
                let header = RequestHeader::decode(&mut Decoder::new(&frame));
                self.asked.push_back(header.expect("a client sends requests").xid);
            }
        }
        assert!(sent.is_empty(), "a client sends whole frames");
    }

    fn take(&mut self, step: Step<'_>) {
        match step {
            Step::Request(ask) => ask.with(|request| drop(self.client.submit(request))),
            Step::Reply { zxid, error, record, times } => {
                let Some(xid) = self.asked.pop_front() else { return };
                put_frame(&mut self.input, |out| {
                    ReplyHeader { xid, zxid: Zxid(zxid), error }.encode(out);
                    // The client does not accept longer frames.
                    let times = usize::from(times).min((1 << 20) / record.len().max(1));
                    (0..times.max(1)).for_each(|_| out.put_slice(record));
                });
            }
            Step::Welcome { timeout_ms, session_id, password, read_only } => {
                let session_id = SessionId(session_id);
                let password = Bytes::copy_from_slice(password);
                let protocol_version = 0;
                let response = ConnectResponse {
                    protocol_version,
                    timeout_ms,
                    session_id,
                    password,
                    read_only,
                };
                put_frame(&mut self.input, |out| response.encode(out));
            }
            Step::Event { zxid, event, state, path } => put_frame(&mut self.input, |out| {
                ReplyHeader { xid: xid::NOTIFICATION, zxid: Zxid(zxid), error: 0 }.encode(out);
                put_watcher_event(out, EventType::from_code(event), KeeperState(state), path);
            }),
            Step::Frame(frame) => put_frame(&mut self.input, |out| out.put_slice(frame)),
            Step::Bytes(bytes) => self.input.put_slice(bytes),
            Step::Wait { milliseconds } => {
                self.now += Duration::from_millis(milliseconds.into());
                if let Err(reason) = self.connection.tick(self.now) {
                    self.reopen(&reason);
                }
            }
            Step::Break => self.reopen("the test breaks it"),
        }
        if !self.input.is_empty()
            && let Err(reason) = self.connection.receive(&mut self.input, self.now)
        {
            self.reopen(&reason);
        }
        self.listen();
    }

    fn reopen(&mut self, reason: &str) {
        self.connection.lost(reason, self.now);
        if !self.connection.is_over() {
            self.open();
        }
    }
}

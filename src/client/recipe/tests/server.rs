//! A server in memory for one client. It answers only while a test waits for it, and after all tasks
//! have run, so each exchange is one round trip.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::TIMEOUT;
use super::tree::Tree;
use crate::tests::fake_server::{in_time, packet};
use crate::wire::{
    ConnectRequest, ConnectResponse, Decoder, Encode, Request, RequestHeader, Response, put_frame,
    take_frame,
};
use crate::{Client, ClientOptions, ClientState, Delivery, Error, ErrorCode};
use crate::{OfflineConnection, OpCode, SessionId};

/// What happens to a request.
pub(super) enum Fault {
    /// Nothing, so that the next fault hits a later request.
    None,
    Refuse(ErrorCode),
    /// The connection breaks before the request takes effect.
    LoseRequest,
    /// The connection breaks after it.
    LoseReply,
    /// The server stops before it, until [`Server::resume`].
    Stall,
    /// Another client is faster.
    Race(Box<dyn FnOnce(&mut Tree)>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Cut,
    Closed,
    Handshaking,
    Open,
}

pub(super) struct Server {
    pub tree: Tree,
    /// The requests so far, as `OPERATION PATH`.
    pub requests: Vec<String>,
    pub round_trips: usize,
    connection: OfflineConnection,
    client: Arc<ClientState>,
    link: Link,
    is_stalled: bool,
    input: BytesMut,
    /// The client's newest session.
    session: SessionId,
    has_expired: bool,
    faults: Vec<(OpCode, Fault)>,
    /// The time of the client's connection, which stands still until [`Server::time_out`].
    now: Duration,
}

impl Server {
    /// Returns a server and a client that renews its session.
    pub(super) fn start() -> (Server, Client) {
        Server::with("", ClientOptions { renew_session: true, ..ClientOptions::default() })
    }

    /// Returns a server and a client that ends with its session.
    pub(super) fn without_renewal() -> (Server, Client) {
        Server::with("", ClientOptions::default())
    }

    pub(super) fn with(chroot: &str, options: ClientOptions) -> (Server, Client) {
        let options = options.with_session_timeout(TIMEOUT);
        let (mut server, client) = Server::unconnected(chroot, options);
        while server.exchange() {}
        (server, client)
    }

    pub(super) fn unconnected(chroot: &str, options: ClientOptions) -> (Server, Client) {
        let servers = format!("127.0.0.1{chroot}").parse().unwrap();
        let (client, connection) =
            OfflineConnection::with_client(&servers, options, |_: Delivery<'_>| {});
        let mut tree = Tree::new();
        tree.put(client.chroot().unwrap_or("/"));
        let server = Server {
            tree,
            requests: Vec::new(),
            round_trips: 0,
            connection,
            client: client.shared.clone(),
            link: Link::Closed,
            is_stalled: false,
            input: BytesMut::new(),
            session: SessionId(0),
            has_expired: false,
            faults: Vec::new(),
            now: Duration::ZERO,
        };
        (server, client)
    }

    /// Serves until the future is ready.
    pub(super) async fn run<F: IntoFuture>(&mut self, future: F) -> F::Output {
        let future = pin!(future.into_future());
        tokio::select! {
            biased;
            output = future => output,
            () = self.until(|_| false) => unreachable!(),
        }
    }

    /// Serves until a condition holds, also across the pauses before retries.
    pub(super) async fn until(&mut self, condition: impl Fn(&Server) -> bool) {
        in_time(async {
            loop {
                self.settle().await;
                if condition(self) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }

    /// Serves until all tasks wait for something else.
    pub(super) async fn settle(&mut self) {
        for _ in 0..1000 {
            for _ in 0..8 {
                tokio::task::yield_now().await;
            }
            if !self.exchange() {
                return;
            }
        }
        panic!("the client does not stop: {:?}", self.requests.last());
    }

    /// Returns the requests since the last call.
    pub(super) fn take_requests(&mut self) -> Vec<String> {
        self.round_trips = 0;
        std::mem::take(&mut self.requests)
    }

    /// Returns how many requests of an operation have arrived.
    pub(super) fn count(&self, operation: OpCode) -> usize {
        let prefix = format!("{} ", operation.name());
        self.requests.iter().filter(|request| request.starts_with(&prefix)).count()
    }

    /// Plans a fault for the next request of an operation that has none yet.
    pub(super) fn on(&mut self, operation: OpCode, fault: Fault) {
        self.faults.push((operation, fault));
    }

    pub(super) fn before(&mut self, operation: OpCode, race: impl FnOnce(&mut Tree) + 'static) {
        self.on(operation, Fault::Race(Box::new(race)));
    }

    pub(super) fn stall(&mut self) {
        self.is_stalled = true;
    }

    pub(super) fn resume(&mut self) {
        self.is_stalled = false;
    }

    /// Closes the connection, and accepts none until [`Server::mend`].
    pub(super) fn cut(&mut self) {
        self.close();
        self.link = Link::Cut;
    }

    pub(super) fn mend(&mut self) {
        self.link = Link::Closed;
    }

    /// Closes the connection. The client opens the next one at once.
    pub(super) fn close(&mut self) {
        self.input.clear();
        self.tree.output.clear();
        self.tree.watches.clear();
        self.connection.lost("test", self.now);
        (self.link, self.is_stalled) = (Link::Closed, false);
        if self.connection.is_over() {
            // As the task of a real connection does.
            self.client.request_queue.reject_all(Error::SessionExpired);
        }
    }

    /// Lets an outage last until requests fail without being sent.
    pub(super) fn time_out(&mut self) {
        self.now += TIMEOUT;
        self.connection.tick(self.now).unwrap();
    }

    /// Ends the session while the client has no connection.
    pub(super) fn expire(&mut self) {
        self.close();
        self.expire_unnoticed();
    }

    /// Ends the session as a leader does. Like a follower, the server reports the deletions, and
    /// answers reads until a request needs the leader.
    pub(super) fn expire_unnoticed(&mut self) {
        self.tree.end_session(self.session);
        self.has_expired = true;
    }

    /// Answers what the client has sent. Returns whether anything has happened.
    fn exchange(&mut self) -> bool {
        if self.link == Link::Closed && !self.connection.is_over() {
            self.connection.open(self.now, TIMEOUT);
            self.link = Link::Handshaking;
        }
        let sent = self.connection.take_sent(self.now);
        self.input.extend_from_slice(&sent);

        let mut has_answered = false;
        while !self.is_stalled
            && let Some(frame) = take_frame(&mut self.input, usize::MAX).unwrap()
        {
            has_answered = true;
            match self.link {
                Link::Handshaking => self.greet(&frame),
                _ => self.handle(&frame),
            }
        }
        self.round_trips += usize::from(has_answered);
        self.flush() || has_answered
    }

    fn flush(&mut self) -> bool {
        let mut output = self.tree.output.split();
        let has_output = !output.is_empty();
        if has_output && self.connection.receive(&mut output, self.now).is_err() {
            self.close();
        }
        has_output
    }

    fn greet(&mut self, frame: &Bytes) {
        let request = ConnectRequest::decode(&mut Decoder::new(frame)).unwrap();
        if request.session_id == SessionId(0) {
            (self.session, self.has_expired) = (SessionId(self.session.0 + 1), false);
        }
        let mut response = ConnectResponse::invalid_session(Some(false));
        if !self.has_expired {
            (response.session_id, response.timeout_ms) = (self.session, request.timeout_ms);
        }
        put_frame(&mut self.tree.output, |out| response.encode(out));
        self.link = Link::Open;
    }

    fn handle(&mut self, frame: &Bytes) {
        let mut decoder = Decoder::new(frame);
        let header = RequestHeader::decode(&mut decoder).unwrap();
        let operation = OpCode::from_code(header.op_code).unwrap();
        let request = Request::decode(operation, &mut decoder).unwrap();
        let needs_leader =
            matches!(request, Request::Sync { .. } | Request::Create(_) | Request::Delete { .. });
        let planned = self.faults.iter().position(|(hit, _)| *hit == operation);
        let fault = planned.map_or(Fault::None, |index| self.faults.remove(index).1);
        let loses_reply = matches!(fault, Fault::LoseReply);

        let refusal = match fault {
            _ if self.has_expired && needs_leader => return self.break_off(),
            Fault::LoseRequest => return self.break_off(),
            Fault::Stall => {
                let later = self.input.split();
                put_frame(&mut self.input, |out| out.extend_from_slice(frame));
                self.input.extend_from_slice(&later);
                return self.stall();
            }
            Fault::Race(race) => {
                race(&mut self.tree);
                None
            }
            Fault::Refuse(code) => Some(code),
            Fault::None | Fault::LoseReply => None,
        };

        self.requests.push(format!("{} {}", operation.name(), request.path().unwrap_or_default()));
        let result = refusal.map_or_else(|| self.tree.answer(request, self.session), Err);
        if loses_reply {
            return self.break_off();
        }
        let error = result.as_ref().err().map_or(0, |code| code.code());
        let reply = packet(header.xid, self.tree.zxid.0, error, &result.unwrap_or(Response::Empty));
        self.tree.output.extend_from_slice(&reply);
    }

    /// Closes the connection after the replies so far.
    fn break_off(&mut self) {
        self.flush();
        self.close();
    }
}

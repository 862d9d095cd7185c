//! A connection without a socket, for tests of how the client handles what servers send. It drives
//! the session like the task in `connection`, with bytes and times as arguments. No I/O.

use std::hash::RandomState;
use std::time::Duration;

use bytes::BytesMut;

use super::connection::DeliveryHandler;
use super::request_queue::Completion;
use super::session::{ClientSession, SessionConfig};
use super::{Client, ClientOptions, ConnectString, Sink};

/// The connection of a client without a socket.
///
/// Times are durations since the client was created. After an error, call
/// [`lost`](OfflineConnection::lost).
pub struct OfflineConnection {
    session: ClientSession<Completion>,
    handler: DeliveryHandler,
}

impl OfflineConnection {
    /// Creates a client and its connection. Call [`open`](OfflineConnection::open) next.
    pub fn with_client(
        servers: &ConnectString,
        options: ClientOptions,
        sink: impl Sink,
    ) -> (Client, OfflineConnection) {
        let client = Client::new(servers, &options);
        let handler = DeliveryHandler::new(client.shared.clone(), Box::new(sink));
        let config = SessionConfig::new(servers, &options, RandomState::new());
        let session = ClientSession::new(config, options.auth);
        (client, OfflineConnection { session, handler })
    }

    /// Opens the connection. The server must answer the connect request within `timeout`.
    pub fn open(&mut self, now: Duration, timeout: Duration) {
        self.session.connection_opened(now, timeout);
    }

    /// Returns the bytes that the client sends.
    pub fn take_sent(&mut self, now: Duration) -> BytesMut {
        self.take_submitted(now);
        let mut sent = BytesMut::new();
        for bytes in self.session.outgoing.drain(..) {
            sent.extend_from_slice(&bytes);
        }
        sent
    }

    /// Handles and removes the complete frames in `input`, which come from the server.
    pub fn receive(&mut self, input: &mut BytesMut, now: Duration) -> Result<(), String> {
        self.take_submitted(now);
        self.session.receive(input, now, &mut self.handler).map_err(|failure| failure.to_string())
    }

    /// Handles expired deadlines and sends pings.
    pub fn tick(&mut self, now: Duration) -> Result<(), String> {
        self.take_submitted(now);
        self.session.tick(now, &mut self.handler)
    }

    /// Closes the connection. The session may continue on the next one.
    pub fn lost(&mut self, reason: &str, now: Duration) {
        self.session.connection_lost(reason, now, &mut self.handler);
    }

    /// Returns whether the session has ended for good.
    pub fn is_over(&self) -> bool {
        self.session.final_error().is_some()
    }

    fn take_submitted(&mut self, now: Duration) {
        while let Some(batch) = self.handler.take_batch() {
            self.session.submit(batch, now, &mut self.handler);
        }
    }
}

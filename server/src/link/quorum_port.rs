//! The quorum port: connections from learners to the leader, each with a unique number, so that
//! messages of an old connection are never attributed to a new one. Zab decides when to connect and
//! interprets the messages.
//!
//! Handshakes run on the runtime that starts the port, since anyone can cause them. Established
//! connections run on the core thread, so that a message and its reply need no other thread.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;
use znodefs_client::tls::Transport;

use super::endpoint::{Endpoint, Host, Members, split};
use super::handshake::{self, EnsembleId, Hello, ServerId};
use super::peer_connection::{self, Received, SendQueue};
use super::tcp::connect_tcp;
use super::{LinkOptions, Listening};

/// An event of the quorum port. `connection` is a number that is never reused in this process.
#[derive(Debug)]
pub enum PortEvent {
    /// `outgoing` is whether `QuorumPort::connect` requested the connection.
    Connected { connection: u64, peer: ServerId, outgoing: bool },
    /// `reason` lists each address with its error.
    ConnectFailed { peer: ServerId, reason: String },
    /// Messages of one connection arrive in order.
    Message { connection: u64, payload: Vec<u8> },
    /// A message is arriving slowly.
    Receiving { connection: u64 },
    /// Undelivered messages are lost.
    Disconnected { connection: u64, reason: String },
}

/// Receives the port's events. Called from its tasks, so it must not block.
pub(crate) type PortSink = Arc<dyn Fn(PortEvent) + Send + Sync>;

/// The quorum port of a replica. Dropping it closes all connections.
pub(crate) struct QuorumPort {
    shared: Arc<SharedPort>,
    listening: Listening,
}

struct SharedPort {
    endpoint: Endpoint,
    sink: PortSink,
    runtime: Handle,
    /// The runtime for established connections.
    core: Handle,
    tasks: TaskTracker,
    state: Mutex<PortState>,
}

#[derive(Default)]
struct PortState {
    peers: HashMap<ServerId, Vec<String>>,
    connections: HashMap<u64, Arc<SendQueue>>,
    next_connection: u64,
    closed: bool,
}

impl QuorumPort {
    /// Listens on `address`. Established connections run on `core`.
    pub(crate) fn start(
        address: SocketAddr,
        options: LinkOptions,
        ensemble_id: Option<EnsembleId>,
        core: Handle,
        sink: PortSink,
    ) -> io::Result<QuorumPort> {
        let shared = Arc::new(SharedPort {
            endpoint: Endpoint::new(options, ensemble_id),
            sink,
            runtime: Handle::current(),
            core,
            tasks: TaskTracker::new(),
            state: Mutex::default(),
        });
        let listening = Listening::start(address, Arc::downgrade(&shared))?;
        Ok(QuorumPort { shared, listening })
    }

    pub(crate) fn listening(&self) -> &Listening {
        &self.listening
    }

    pub(crate) fn probe(&self) -> PortProbe {
        PortProbe(Arc::clone(&self.shared))
    }

    /// Sets the other replicas, each with its addresses `HOST:PORT`.
    pub(crate) fn set_peers(&self, peers: HashMap<ServerId, Vec<String>>) {
        self.shared.state.lock().peers = peers;
        self.shared.endpoint.open();
    }

    /// Restricts connections to replicas of this ensemble.
    pub(crate) fn set_ensemble_id(&self, ensemble_id: EnsembleId) {
        self.shared.endpoint.set_ensemble_id(ensemble_id);
    }

    /// Connects to a peer. Replies with [`PortEvent::Connected`] or [`PortEvent::ConnectFailed`].
    pub(crate) fn connect(&self, peer: ServerId) {
        let shared = Arc::clone(&self.shared);
        self.shared.runtime.spawn(async move {
            match shared.endpoint.dial(peer, &shared.addresses(peer)).await {
                Ok(stream) => shared.run(peer, stream, true).await,
                Err(error) => {
                    let reason = error.reason;
                    if error.is_rejection {
                        let warning = format!("cannot connect to leader {peer}: {reason}");
                        shared.endpoint.warn_limited(&warning);
                    }
                    (shared.sink)(PortEvent::ConnectFailed { peer, reason });
                }
            }
        });
    }

    /// Queues a message for the next [`flush`](QuorumPort::flush); returns `false` if the
    /// connection has ended. Closes it if too many bytes are unsent.
    pub(crate) fn send(&self, connection: u64, payload: &[u8]) -> bool {
        let queue = self.shared.state.lock().connections.get(&connection).cloned();
        queue
            .is_some_and(|queue| queue.push(payload, self.shared.endpoint.options.unsent_bytes_max))
    }

    /// Sends all queued messages.
    pub(crate) fn flush(&self) {
        self.shared.state.lock().connections.values().for_each(|queue| queue.send());
    }

    /// Returns the number of bytes that wait for the socket of a connection.
    pub(crate) fn unsent_bytes(&self, connection: u64) -> usize {
        let state = self.shared.state.lock();
        state.connections.get(&connection).map_or(0, |queue| queue.unsent_bytes())
    }

    /// Closes a connection after writing its unsent messages, unless that takes long.
    pub(crate) fn disconnect(&self, connection: u64) {
        if let Some(queue) = self.shared.state.lock().connections.get(&connection) {
            queue.finish();
        }
    }

    /// Waits until at most `limit` bytes are unsent or the connection has ended.
    pub(crate) async fn wait_for_space(&self, connection: u64, limit: usize) {
        let queue = self.shared.state.lock().connections.get(&connection).cloned();
        if let Some(queue) = queue {
            queue.wait_for_space(limit).await;
        }
    }

    /// Returns the tasks of the connections, which end after writing their unsent messages.
    pub(crate) fn tasks(&self) -> TaskTracker {
        self.shared.tasks.clone()
    }

    /// Starts a stream of messages, such as a snapshot. Other messages on the connection wait until
    /// the stream is dropped. Returns `None` if the connection has ended.
    pub(crate) fn start_stream(&self, connection: u64) -> Option<FrameStream> {
        let queue = self.shared.state.lock().connections.get(&connection).cloned()?;
        queue.start_stream();
        Some(FrameStream { queue })
    }
}

/// Examines the quorum ports of peers without a handshake, so that Zab sees nothing of it.
#[derive(Clone)]
pub(crate) struct PortProbe(Arc<SharedPort>);

impl PortProbe {
    /// Opens and closes a TCP connection. The error lists each address with its reason.
    pub(crate) async fn connect(&self, peer: ServerId) -> Result<(), String> {
        let mut reasons = Vec::new();
        for address in self.0.addresses(peer) {
            match connect_tcp(&self.0.endpoint.options, &address).await {
                Ok(_) => return Ok(()),
                Err(error) => reasons.push(format!("{address}: {error}")),
            }
        }
        Err(reasons.join(", "))
    }

    /// Returns the addresses to which the hosts of a peer's line resolve.
    pub(crate) async fn resolve(&self, peer: ServerId) -> Vec<IpAddr> {
        let mut all = Vec::new();
        for address in self.0.addresses(peer) {
            let Ok((host, port)) = split(&address) else { continue };
            let found = self.0.endpoint.options.resolver.resolve(host, port).await;
            all.extend(found.iter().flatten().map(|found| found.ip().to_canonical()));
        }
        all
    }
}

/// A stream of messages that takes precedence over others on its connection.
pub(crate) struct FrameStream {
    queue: Arc<SendQueue>,
}

impl FrameStream {
    /// Queues a message once there is space; returns `false` if the connection has ended.
    pub(crate) async fn send(&self, payload: &[u8]) -> bool {
        self.queue.stream(payload).await
    }

    /// Closes the connection because the stream cannot be completed.
    pub(crate) fn abort(self, reason: &str) {
        self.queue.close(reason);
    }
}

impl Drop for FrameStream {
    fn drop(&mut self) {
        self.queue.end_stream();
    }
}

impl Drop for QuorumPort {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        for (_, queue) in state.connections.drain() {
            queue.close("this replica is shutting down");
        }
    }
}

impl Host for SharedPort {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn members(&self) -> Members {
        self.state.lock().peers.clone()
    }

    fn rejection_reason(&self, hello: &Hello) -> Option<String> {
        let state = self.state.lock();
        let is_known =
            self.endpoint.options.accepts_unknown || state.peers.contains_key(&hello.own_id);
        (!is_known).then(|| handshake::not_configured(hello.own_id))
    }

    async fn run_accepted(self: Arc<SharedPort>, peer: ServerId, stream: Transport) {
        self.run(peer, stream, false).await;
    }
}

impl SharedPort {
    fn addresses(&self, peer: ServerId) -> Vec<String> {
        self.state.lock().peers.get(&peer).cloned().unwrap_or_default()
    }

    /// Runs a connection after the handshake until it ends.
    async fn run(&self, peer: ServerId, stream: Transport, outgoing: bool) {
        let queue = Arc::new(SendQueue::new());
        let connection = {
            let mut state = self.state.lock();
            if state.closed {
                return;
            }
            let connection = state.next_connection;
            state.next_connection += 1;
            state.connections.insert(connection, Arc::clone(&queue));
            connection
        };
        (self.sink)(PortEvent::Connected { connection, peer, outgoing });
        let sink = Arc::clone(&self.sink);
        let take = move |received| {
            sink(match received {
                Received::Frame(payload) => PortEvent::Message { connection, payload },
                Received::Part => PortEvent::Receiving { connection },
            });
        };
        let limit = self.endpoint.options.frame_length_max;
        let key = self.endpoint.revocable_key(&stream);
        let sending = Arc::clone(&queue);
        let running = self.core.spawn(self.tasks.track_future(async move {
            peer_connection::run(stream, &sending, limit, take).await
        }));
        let ended = self.endpoint.close_if_revoked(key, &queue, running).await;
        // Fails if the core thread has ended.
        let reason = ended.unwrap_or_else(|error| error.to_string());
        queue.close(&reason);
        self.state.lock().connections.remove(&connection);
        tracing::debug!(peer = %peer, connection, %reason, "quorum connection ended");
        (self.sink)(PortEvent::Disconnected { connection, reason });
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;
    use crate::link::tests::options;

    struct PortHarness {
        port: QuorumPort,
        events: UnboundedReceiver<PortEvent>,
    }

    async fn replica(id: u32, unsent_bytes_max: usize) -> PortHarness {
        let (sender, events) = unbounded_channel();
        let options = LinkOptions { unsent_bytes_max, ..options(id, None) };
        let sink: PortSink = Arc::new(move |event| {
            // Fails after the end of the test.
            let _ = sender.send(event);
        });
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let port = QuorumPort::start(address, options, None, Handle::current(), sink).unwrap();
        PortHarness { port, events }
    }

    impl PortHarness {
        async fn next(&mut self) -> PortEvent {
            let next = self.events.recv();
            tokio::time::timeout(Duration::from_secs(20), next).await.unwrap().unwrap()
        }

        async fn connected(&mut self) -> u64 {
            match self.next().await {
                PortEvent::Connected { connection, .. } => connection,
                other => panic!("{other:?}"),
            }
        }

        async fn message(&mut self) -> Vec<u8> {
            loop {
                match self.next().await {
                    PortEvent::Message { payload, .. } => return payload,
                    PortEvent::Receiving { .. } => {}
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    async fn leader_and_learner(limit: usize) -> (PortHarness, PortHarness, u64, u64) {
        let (mut leader, mut learner) = (replica(1, limit).await, replica(2, limit).await);
        leader.port.set_peers(HashMap::from([(ServerId(2), vec![])]));
        let address = leader.port.listening().first().to_string();
        learner.port.set_peers(HashMap::from([(ServerId(1), vec![address])]));
        learner.port.connect(ServerId(1));
        let (of_leader, of_learner) = (leader.connected().await, learner.connected().await);
        (leader, learner, of_leader, of_learner)
    }

    #[tokio::test]
    async fn messages_sent_during_a_stream_arrive_after_it() {
        let (leader, mut learner, connection, _) = leader_and_learner(4096).await;
        let stream = leader.port.start_stream(connection).unwrap();
        assert!(leader.port.send(connection, b"after"));
        leader.port.flush();
        let streamed = tokio::spawn(async move {
            for number in 0..100u8 {
                assert!(stream.send(&[number; 1000]).await);
            }
        });
        for number in 0..100u8 {
            assert_eq!(learner.message().await, [number; 1000]);
        }
        streamed.await.unwrap();
        assert_eq!(learner.message().await, b"after");
    }

    #[tokio::test]
    async fn long_and_short_messages_keep_their_order_when_the_socket_is_full() {
        let (leader, mut learner, connection, _) = leader_and_learner(64 << 20).await;
        let message = |number: u8| vec![number; [9, 70_000, 900_000][usize::from(number) % 3]];
        // The first round lets the connection's task start.
        for numbers in [0..1, 1..40] {
            assert!(numbers.clone().all(|number| leader.port.send(connection, &message(number))));
            leader.port.flush();
            for number in numbers {
                assert!(learner.message().await == message(number), "{number}");
            }
        }
    }

    #[tokio::test]
    async fn disconnecting_sends_all_queued_messages_first() {
        let (mut leader, mut learner, connection, _) = leader_and_learner(4096).await;
        assert!(leader.port.send(connection, b"last"));
        leader.port.disconnect(connection);
        assert_eq!(learner.message().await, b"last");
        assert!(matches!(learner.next().await, PortEvent::Disconnected { .. }));
        assert!(matches!(leader.next().await, PortEvent::Disconnected { .. }));
        assert!(!leader.port.send(connection, b"too late"));
    }

    #[tokio::test]
    async fn a_failed_connection_reports_every_address() {
        let mut learner = replica(2, 4096).await;
        // A bound socket that does not listen refuses connections and reserves its port.
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = unused.local_addr().unwrap().to_string();
        learner.port.set_peers(HashMap::from([(ServerId(1), vec![address.clone()])]));
        learner.port.connect(ServerId(1));
        let PortEvent::ConnectFailed { reason, .. } = learner.next().await else {
            panic!("unexpected connection")
        };
        assert!(reason.contains(&address), "{reason}");
    }
}

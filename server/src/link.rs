//! Connections between replicas, with framing, optional TLS, a handshake, reconnection with
//! back-off and a limit on unsent data. Does not interpret messages; `znodefs_core::zab` does.
//!
//! [`LinkSet`] keeps one connection to each peer on the election port, and [`quorum_port`] makes
//! connections between learners and the leader on request. Messages in flight on a broken
//! connection are lost, and the protocol above starts over on the next one.

pub(crate) mod backlog;
mod endpoint;
pub(crate) mod foreign_protocol;
pub(crate) mod frame;
pub(crate) mod handshake;
mod instances;
mod listening;
pub(crate) mod message;
mod peer_connection;
pub(crate) mod quorum_port;
mod sightings;
mod tcp;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use znodefs_client::tls::Transport;

use endpoint::{Endpoint, Host, Members};
use handshake::Hello;
pub use handshake::Plane;
pub(crate) use handshake::{EnsembleId, ServerId};
use instances::Instances;
pub(crate) use listening::Listening;
use peer_connection::{Received, SendQueue};

use crate::base::resolver::Resolver;
use crate::security::gate::Gate;
use crate::security::revoked::RevokedKeys;
use crate::security::tls::QuorumTls;

/// Initial pause between connection attempts; doubled up to [`RETRY_PAUSE_MAX`].
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Time that the replica with the lower ID waits for its peer to dial before it dials itself. The
/// peer may not know it yet, or may be unreachable, which this replica should report too.
const DIAL_DELAY: Duration = Duration::from_millis(500);
/// Maximum pause between connection attempts, and so the time that a restarted peer may have to
/// wait.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// How long the peer's kernel may leave data unacknowledged before the link is closed and dialled
/// again. TCP doubles its pauses, so after an outage of a minute it would stay silent for another.
const UNACKNOWLEDGED_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum LinkEvent {
    /// The link can be used.
    Connected { peer: ServerId },
    /// The link ended; undelivered messages are lost.
    Lost { peer: ServerId, reason: String },
    /// Messages of one link arrive in order.
    Message { peer: ServerId, payload: Vec<u8> },
    /// Connecting failed; not repeated while the reason stays the same. `reason` lists each address
    /// with its error.
    NotReached { peer: ServerId, reason: String },
}

pub(crate) struct LinkState {
    pub is_up: bool,
    pub processes: sightings::Running,
}

/// Receives link events. Called from the links' tasks, so it must not block.
pub(crate) type LinkSink = Arc<dyn Fn(LinkEvent) + Send + Sync>;

/// Options for the connections on a port.
#[derive(Clone, Debug)]
pub(crate) struct LinkOptions {
    pub own_id: ServerId,
    /// The kind of port.
    pub plane: Plane,
    /// Maximum unsent bytes for one peer; a slower peer is disconnected and has to catch up later.
    pub unsent_bytes_max: usize,
    /// Maximum length of a frame in bytes.
    pub frame_length_max: usize,
    /// A random number of this process.
    pub instance: u64,
    /// Whether to accept replicas of the same ensemble that are not members yet.
    pub accepts_unknown: bool,
    /// Without TLS, connections are neither encrypted nor authenticated.
    pub tls: Option<Arc<QuorumTls>>,
    /// With `ssl.roles`: peers need the role of a replica, and a key that is not among these.
    pub revoked: Option<RevokedKeys>,
    /// This replica's addresses, `HOST:PORT`, from its server line.
    pub own_addresses: Vec<String>,
    pub resolver: Resolver,
    /// Keeps strangers out; `None` if peers prove their identity, or the port was opened to all.
    pub gate: Option<Arc<Gate>>,
}

/// The links of a replica on one port. Dropping it closes them.
pub(crate) struct LinkSet {
    shared: Arc<SharedLinks>,
    listening: Listening,
}

struct SharedLinks {
    endpoint: Endpoint,
    sink: LinkSink,
    runtime: tokio::runtime::Handle,
    state: Mutex<LinkTable>,
}

#[derive(Default)]
struct LinkTable {
    peers: HashMap<ServerId, Peer>,
    instances: Instances,
    next_link: u64,
    closed: bool,
}

#[derive(Default)]
struct Peer {
    addresses: Vec<String>,
    /// Whether the peer is not configured; it is then removed when its link ends.
    is_unknown: bool,
    /// Wakes the dialling task when the link is lost or the addresses change.
    wake: Arc<Notify>,
    dialling: Option<JoinHandle<()>>,
    link: Option<Link>,
    /// Held by the current link, so that its `Lost` event precedes `Connected` of the next one.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Link {
    number: u64,
    queue: Arc<SendQueue>,
}

impl LinkSet {
    /// Listens on `address`. [`set_peers`](LinkSet::set_peers) then starts the links.
    pub(crate) fn start(
        address: SocketAddr,
        options: LinkOptions,
        ensemble_id: Option<EnsembleId>,
        sink: LinkSink,
    ) -> io::Result<LinkSet> {
        let shared = Arc::new(SharedLinks {
            endpoint: Endpoint::new(options, ensemble_id),
            sink,
            runtime: tokio::runtime::Handle::current(),
            state: Mutex::default(),
        });
        let listening = Listening::start(address, Arc::downgrade(&shared))?;
        Ok(LinkSet { shared, listening })
    }

    pub(crate) fn listening(&self) -> &Listening {
        &self.listening
    }

    /// Sets the other replicas, each with its addresses `HOST:PORT`, and closes links to all
    /// others. Host names are resolved at every attempt.
    pub(crate) fn set_peers(&self, peers: HashMap<ServerId, Vec<String>>) {
        let mut state = self.shared.state.lock();
        let accepts_unknown = self.shared.endpoint.options.accepts_unknown;
        state.peers.retain(|id, peer| {
            let stays = peers.contains_key(id) || (accepts_unknown && peer.is_unknown);
            if !stays {
                peer.close("the peer left the ensemble");
            }
            stays
        });
        for (id, addresses) in peers {
            if id == self.shared.endpoint.options.own_id {
                continue;
            }
            let peer = state.peers.entry(id).or_default();
            peer.addresses = addresses;
            peer.is_unknown = false;
            peer.wake.notify_one();
            // One connection per pair: the replica with the higher ID dials first.
            if peer.dialling.is_none() {
                let dials_first = self.shared.endpoint.options.own_id > id;
                let delay = if dials_first { None } else { Some(DIAL_DELAY) };
                let (shared, wake) = (Arc::downgrade(&self.shared), peer.wake.clone());
                let task = dial_peer(shared, id, wake, delay);
                peer.dialling = Some(self.shared.runtime.spawn(task));
            }
        }
        self.shared.endpoint.open();
    }

    /// Restricts connections to replicas of this ensemble.
    pub(crate) fn set_ensemble_id(&self, ensemble_id: EnsembleId) {
        self.shared.endpoint.set_ensemble_id(ensemble_id);
    }

    /// Queues a message; returns `false` without a link. Closes the link if too many bytes are
    /// unsent.
    pub(crate) fn send(&self, peer: ServerId, payload: &[u8]) -> bool {
        let state = self.shared.state.lock();
        let Some(link) = state.peers.get(&peer).and_then(|peer| peer.link.as_ref()) else {
            return false;
        };
        let is_queued = link.queue.push(payload, self.shared.endpoint.options.unsent_bytes_max);
        link.queue.send();
        is_queued
    }

    /// Returns a function that sends `payload` on all links, from any thread.
    pub(crate) fn broadcaster(&self, payload: Vec<u8>) -> impl Fn() + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            for link in shared.state.lock().peers.values().filter_map(|peer| peer.link.as_ref()) {
                link.queue.push(&payload, shared.endpoint.options.unsent_bytes_max);
                link.queue.send();
            }
        }
    }

    /// Returns a function that tells the state of the link to a peer, from any thread.
    pub(crate) fn link_check(&self) -> impl Fn(ServerId) -> LinkState + Send + use<> {
        let shared = Arc::clone(&self.shared);
        move |peer| {
            let is_up =
                shared.state.lock().peers.get(&peer).is_some_and(|peer| peer.link.is_some());
            LinkState { is_up, processes: shared.endpoint.running(peer, is_up) }
        }
    }

    /// Closes the link to a peer; reconnects immediately.
    pub(crate) fn disconnect(&self, peer: ServerId, reason: &str) {
        let state = self.shared.state.lock();
        if let Some(link) = state.peers.get(&peer).and_then(|peer| peer.link.as_ref()) {
            link.queue.close(reason);
        }
    }
}

impl Drop for LinkSet {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        for (_, mut peer) in state.peers.drain() {
            peer.close("this replica is shutting down");
        }
    }
}

impl Peer {
    fn close(&mut self, reason: &str) {
        if let Some(dialling) = self.dialling.take() {
            dialling.abort();
        }
        if let Some(link) = self.link.take() {
            link.queue.close(reason);
        }
    }
}

impl Host for SharedLinks {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    fn members(&self) -> Members {
        let state = self.state.lock();
        let named = state.peers.iter().filter(|(_, peer)| !peer.is_unknown);
        named.map(|(id, peer)| (*id, peer.addresses.clone())).collect()
    }

    fn rejection_reason(&self, hello: &Hello) -> Option<String> {
        let mut state = self.state.lock();
        let peer = state.peers.get(&hello.own_id);
        if peer.is_none() && !self.endpoint.options.accepts_unknown {
            return Some(handshake::not_configured(hello.own_id));
        }
        let is_linked = peer.is_some_and(|peer| peer.link.is_some());
        let is_admitted = state.instances.admit(hello.own_id, hello.instance, is_linked);
        (!is_admitted).then(|| handshake::id_conflict(hello.own_id))
    }

    async fn run_accepted(self: Arc<SharedLinks>, peer: ServerId, stream: Transport) {
        self.run_link(peer, stream).await;
    }
}

impl SharedLinks {
    /// Runs a link after the handshake until it ends.
    async fn run_link(self: &Arc<SharedLinks>, peer_id: ServerId, stream: Transport) {
        if let Err(error) =
            SockRef::from(stream.tcp()).set_tcp_user_timeout(Some(UNACKNOWLEDGED_LIMIT))
        {
            tracing::debug!(peer = %peer_id, %error, "cannot set TCP_USER_TIMEOUT");
        }
        let queue = Arc::new(SendQueue::new());
        let (number, turn) = {
            let mut state = self.state.lock();
            let number = state.next_link;
            state.next_link += 1;
            let closed = state.closed;
            if self.endpoint.options.accepts_unknown && !closed {
                let unknown = || Peer { is_unknown: true, ..Peer::default() };
                state.peers.entry(peer_id).or_insert_with(unknown);
            }
            let Some(peer) = state.peers.get_mut(&peer_id).filter(|_| !closed) else { return };
            let link = Link { number, queue: queue.clone() };
            if let Some(old) = peer.link.replace(link) {
                old.queue.close("the peer opened a new link");
            }
            // A peer that has dialled may become the leader, and may have moved.
            self.endpoint.refresh_addresses(&peer.addresses);
            (number, peer.turn.clone())
        };
        let _turn = turn.lock().await;
        let sink = self.sink.clone();
        sink(LinkEvent::Connected { peer: peer_id });
        let take = |received| {
            if let Received::Frame(payload) = received {
                sink(LinkEvent::Message { peer: peer_id, payload });
            }
        };
        let limit = self.endpoint.options.frame_length_max;
        let key = self.endpoint.revocable_key(&stream);
        let running = peer_connection::run(stream, &queue, limit, take);
        let reason = self.endpoint.close_if_revoked(key, &queue, running).await;
        let mut state = self.state.lock();
        if let Some(peer) = state.peers.get_mut(&peer_id) {
            if peer.link.as_ref().is_some_and(|link| link.number == number) {
                peer.link = None;
            }
            peer.wake.notify_one();
            if peer.is_unknown && peer.link.is_none() {
                state.peers.remove(&peer_id);
            }
        }
        drop(state);
        tracing::info!(peer = %peer_id, plane = %self.endpoint.options.plane, %reason, "link lost");
        sink(LinkEvent::Lost { peer: peer_id, reason });
    }
}

/// Keeps a link to a peer; dials only after `delay`, if given, to let the peer dial first.
async fn dial_peer(
    shared: Weak<SharedLinks>,
    peer: ServerId,
    wake: Arc<Notify>,
    delay: Option<Duration>,
) {
    let mut pause = RETRY_PAUSE_MIN;
    let mut last_error = String::new();
    loop {
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        let Some(shared) = shared.upgrade() else { return };
        let known = {
            let state = shared.state.lock();
            let peer = state.peers.get(&peer);
            if delay.is_some() && peer.is_some_and(|peer| peer.link.is_some()) {
                continue;
            }
            peer.map(|peer| peer.addresses.clone())
        };
        match shared.endpoint.dial(peer, &known.unwrap_or_default()).await {
            Ok(stream) => {
                pause = RETRY_PAUSE_MIN;
                last_error.clear();
                shared.run_link(peer, stream).await;
            }
            Err(error) => {
                let reason = error.reason;
                if reason != last_error {
                    // Only the replica that dials first logs it.
                    if delay.is_none() {
                        let plane = shared.endpoint.options.plane;
                        tracing::warn!(peer = %peer, %plane, %reason, "cannot connect to peer");
                    }
                    last_error.clone_from(&reason);
                    (shared.sink)(LinkEvent::NotReached { peer, reason });
                }
            }
        }
        drop(shared);
        let _ = tokio::time::timeout(pause, wake.notified()).await;
        pause = (pause * 2).min(RETRY_PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests;

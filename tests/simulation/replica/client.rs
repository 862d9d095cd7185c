//! A simulated client with its session, connection, requests and watches. Its behavior without a
//! quorum is in [`read_only`].

pub mod read_only;
pub mod replies;
pub mod request;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use znodefs::wire::{ConnectRequest, Encode, put_frame, xid};
use znodefs::{SessionId, Zxid};

use self::read_only::{Alone, Offer};
use self::request::{ClientRequest, PendingRequest};
use super::faults::revocation::Keys;
use super::invariants::watches::Watches;
use super::world::{Happening, Phase, World};
use crate::network::{Side, Wire};

/// The timeout for the connect response in microseconds.
const CONNECT_US: u64 = 1_500_000;

/// The client's view of its session.
#[derive(Clone, Debug)]
pub struct Session {
    pub id: SessionId,
    pub password: Bytes,
    pub timeout_us: u64,
    /// The highest zxid seen in this session.
    pub seen: Zxid,
}

/// A connection.
#[derive(Debug)]
pub struct Link {
    pub number: usize,
    pub node: usize,
    /// The session offered in the connect request, and whether read-only service is accepted.
    pub offer: Offer,
    pub read_only: Option<bool>,
    pub seen: Zxid,
    /// The read-only service of a member without a quorum.
    pub alone: Option<Alone>,
    pub input: BytesMut,
    /// Whether the connect response was received.
    pub established: bool,
    pub since: u64,
    /// The newest state that any client had seen at that time.
    pub floor: Zxid,
    /// When data was last received and sent.
    pub heard: u64,
    pub sent: u64,
    pub pinged: u64,
    /// The last request of earlier connections, until a reply shows that the move is committed.
    pub moving: Option<i32>,
    pub asked: VecDeque<PendingRequest>,
}

/// A client.
pub struct Client {
    pub session: Option<Session>,
    pub link: Option<Link>,
    /// A previous connection of the session that was not closed.
    pub former: Option<Link>,
    pub watches: Watches,
    pub keys: Keys,
    /// Whether the client only watches the whole tree.
    pub watches_all: bool,
    pub next_xid: i32,
    /// The number of writes without a reply that may still take effect.
    pub open_writes: usize,
    /// Whether it accepts read-only service without a quorum.
    pub may_be_read_only: bool,
    /// Its session with a member without a quorum.
    pub local: Option<Session>,
    /// The highest zxid seen there.
    pub seen_alone: Zxid,
    /// When it could last write.
    pub could_write_us: u64,
    /// It does nothing before this time.
    pub silent_until: u64,
    /// It only pings before this time, like the holder of a lock.
    pub idle_until: u64,
    /// The number of its next actions that follow each other within a round trip, and send syncs.
    pub pipelined: usize,
    /// Whether it has ended.
    pub gone: bool,
}

impl Client {
    /// Creates a client.
    pub fn new(number: usize, may_be_read_only: bool) -> Client {
        Client {
            session: None,
            link: None,
            former: None,
            watches: Watches::default(),
            keys: Keys::default(),
            watches_all: number % 4 == 3,
            next_xid: 1,
            open_writes: 0,
            may_be_read_only,
            local: None,
            seen_alone: Zxid::ZERO,
            could_write_us: 0,
            silent_until: 0,
            idle_until: 0,
            pipelined: 0,
            gone: false,
        }
    }

    /// Returns the session that it offers.
    pub fn offered(&self, offer: Offer) -> Option<&Session> {
        match offer {
            Offer::Nothing => None,
            Offer::Session => self.session.as_ref(),
            Offer::Local => self.local.as_ref(),
        }
    }

    /// Returns whether it has a session on a connection.
    pub fn is_established(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.established)
    }
}

impl World {
    pub fn participant(&self, client: usize) -> usize {
        self.nodes.len() + client
    }

    /// Sends a request.
    pub fn ask(&mut self, client: usize, ask: ClientRequest) {
        let participant = self.participant(client);
        let now = self.agenda.now();
        let floor = match ask {
            ClientRequest::Sync => self.invariants.order.last(),
            _ => self.invariants.requests.observed,
        };
        let state = &mut self.clients[client];
        let Some(link) = &mut state.link else { return };
        let follows_sync = link.asked.iter().any(|asked| asked.ask == ClientRequest::Sync);
        self.counts.pipelined_syncs += u64::from(follows_sync && ask == ClientRequest::Sync);
        let number = match ask {
            ClientRequest::Ping => xid::PING,
            _ => {
                state.next_xid += 1;
                state.next_xid
            }
        };
        let (bytes, connection) = (ask.encode(number), link.number);
        self.log.asked(now, client, number, &ask);
        if let Some(alone) = &link.alone
            && ask.is_write()
        {
            let reason = "requests without a quorum have no effect";
            self.invariants.requests.forbid(alone.session_id, number, reason);
        }
        state.open_writes += usize::from(ask.is_write());
        if ask == ClientRequest::Ping {
            link.pinged = now;
        }
        link.asked.push_back(PendingRequest { xid: number, ask, floor, sent_us: now });
        link.sent = now;
        self.counts.requests += 1;
        self.transmit(participant, connection, Wire::Message(bytes));
    }

    /// Makes a client perform a random action.
    pub fn client_acts(&mut self, client: usize) {
        let pipelines = self.clients[client].pipelined > 0;
        self.clients[client].pipelined -= usize::from(pipelines);
        let mean_us = if pipelines { self.plan.latency.max_us } else { self.plan.client_mean_us };
        let delay = self.client_random.around(mean_us);
        self.agenda.schedule_in(delay, Happening::Client { client });
        let leaves = matches!(self.phase, Phase::Leaving { .. } | Phase::Done);
        let state = &self.clients[client];
        let rests = state.silent_until.max(state.idle_until) > self.agenda.now();
        if leaves || state.gone || rests || !state.is_established() {
            return;
        }
        if self.is_alone(client) {
            return self.acts_alone(client);
        }
        if pipelines {
            return self.pipeline_syncs(client);
        }
        let may_hang =
            self.plan.limits.faults > 0 && !self.is_healed() && self.plan.margins.is_none();
        match self.client_random.below(400) {
            0..=3 => return self.drop_link(client),
            4..=9 => return self.move_on(client),
            10..=11 if may_hang => {
                // The process hangs, and its session may expire.
                let time = self.client_random.between(100_000, 2 * self.plan.session_us_max());
                self.clients[client].silent_until = self.agenda.now() + time;
                return;
            }
            12..=13 => {
                self.ask(
                    client,
                    ClientRequest::Create {
                        path: "/r0/e0".to_owned(),
                        data: "last".to_owned(),
                        mode: znodefs::CreateMode::Ephemeral,
                    },
                );
                self.ask(client, ClientRequest::Close);
                // Requests after the end of a session must not take effect.
                let ask = self.some_request(client);
                return self.ask(client, ask);
            }
            14..=21 => self.clients[client].pipelined = 2 + self.client_random.below(12),
            _ => {}
        }
        let count = if self.client_random.one_in(4) { self.client_random.between(2, 5) } else { 1 };
        for _ in 0..count {
            let ask = self.some_request(client);
            let read = (ask == ClientRequest::Sync)
                .then(|| ClientRequest::Get { path: "/r0".into(), watch: false });
            self.ask(client, ask);
            if let Some(read) = read {
                self.ask(client, read);
            }
        }
    }

    /// Sends syncs among other requests, like a program that renews many leases while it works.
    fn pipeline_syncs(&mut self, client: usize) {
        // Some bursts exceed the messages that a connection may have in flight.
        let count = if self.client_random.one_in(20) { 24 } else { 1 };
        for _ in 0..count {
            self.ask(client, ClientRequest::Sync);
            let ask = self.some_request(client);
            self.ask(client, ask);
        }
    }

    /// Checks a client's timeouts.
    pub fn client_looks_at_clock(&mut self, client: usize) {
        let delay = self.client_random.between(10_000, 40_000);
        self.agenda.schedule_in(delay, Happening::Watchdog { client });
        let now = self.agenda.now();
        let state = &self.clients[client];
        if state.gone || state.silent_until > now {
            return;
        }
        let Some(link) = &state.link else {
            if self.plan.margins.is_some() || self.client_random.percent(30) {
                self.connect_client(client);
            }
            return;
        };
        let session_us = state.session.as_ref().map_or(CONNECT_US, |session| session.timeout_us);
        let timeout_us = link.alone.as_ref().map_or(session_us, |alone| alone.timeout_us);
        if !link.established {
            if now - link.since > CONNECT_US {
                self.drop_link(client);
            }
        } else if now - link.heard > timeout_us * 2 / 3 {
            self.drop_link(client);
        } else if now - link.sent.min(link.heard.max(link.pinged)) > timeout_us / 4 {
            self.ask(client, ClientRequest::Ping);
        }
        if self.is_alone(client) {
            self.looks_for_quorum(client);
        } else if self.clients[client].is_established() {
            self.clients[client].could_write_us = now;
        }
    }

    /// Abandons a connection. The outcome of pending requests is unknown.
    pub fn drop_link(&mut self, client: usize) {
        let participant = self.participant(client);
        let links = [self.clients[client].link.take(), self.clients[client].former.take()];
        for link in links.into_iter().flatten() {
            self.close(participant, link.number);
        }
    }

    /// Continues the session on another connection without closing this one.
    pub fn move_on(&mut self, client: usize) {
        let participant = self.participant(client);
        if let Some(former) = self.clients[client].former.take() {
            self.close(participant, former.number);
        }
        self.clients[client].former = self.clients[client].link.take();
        self.connect_client(client);
    }

    fn connect_client(&mut self, client: usize) {
        let mut node = self.client_random.below(self.nodes.len());
        // Real clients try the member that they have left last. Elsewhere, a bad choice is a fault.
        if self.plan.margins.is_some() && self.nodes[node].paused_until > self.agenda.now() {
            node = (node + 1) % self.nodes.len();
        }
        self.connect_client_to(client, node);
    }

    /// Connects to a node, if it accepts clients.
    pub fn connect_client_to(&mut self, client: usize, node: usize) {
        let Some(number) = self.dial(client, node) else { return };
        let (now, floor) = (self.agenda.now(), self.invariants.requests.observed);
        let any = self.client_random.between(2, 22);
        // Like real programs, two of three clients always ask for the same.
        let ticks = [any, 2 + self.plan.seed % 3, 2 + self.plan.seed % 19][client % 3];
        let timeout_ms = self.plan.margins.map_or(ticks * self.plan.tick_ms, |it| it.session_ms);
        let (offer, read_only) = self.some_offer(client);
        let state = &mut self.clients[client];
        state.watches.reconnected();
        let zeros = Bytes::from_static(&[0; 16]);
        let (session_id, password) = match state.offered(offer) {
            Some(session) => (session.id, session.password.clone()),
            None => (SessionId(0), zeros),
        };
        let seen_in_session = state.session.as_ref().map_or(Zxid::ZERO, |session| session.seen);
        let seen = match offer {
            Offer::Session => seen_in_session,
            Offer::Nothing | Offer::Local => seen_in_session.max(state.seen_alone),
        };
        state.link = Some(Link {
            number,
            node,
            offer,
            read_only,
            seen,
            alone: None,
            input: BytesMut::new(),
            established: false,
            since: now,
            floor,
            heard: now,
            sent: now,
            pinged: now,
            moving: None,
            asked: VecDeque::new(),
        });
        if offer == Offer::Session {
            self.invariants.sessions.asked(session_id, timeout_ms);
        }
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: seen,
            timeout_ms: timeout_ms as i32,
            session_id,
            password: Some(password),
            read_only,
        };
        let mut out = BytesMut::new();
        put_frame(&mut out, |out| {
            request.encode(out);
            // The other clients are those of ZooKeeper.
            if client.is_multiple_of(2) && read_only.is_some() && state.open_writes == 0 {
                out.extend_from_slice(&[ConnectRequest::SETTLED]);
            }
        });
        self.log.note(now, || format!("client {client} connects to node {node}"));
        let participant = self.participant(client);
        self.transmit(participant, number, Wire::Message(out.to_vec()));
    }

    /// Handles the loss of a client's connection.
    pub fn client_loses(&mut self, client: usize, connection: usize) {
        let state = &mut self.clients[client];
        let lost = state.link.take_if(|link| link.number == connection);
        if let Some(link) = lost
            && !link.established
            && self.reads_alone(link.node)
        {
            self.counts.read_only_turned_away += 1;
        }
        let state = &mut self.clients[client];
        state.former.take_if(|link| link.number == connection);
    }

    /// Uses the previous connection again after the session has moved.
    pub fn use_former_link(&mut self, client: usize) {
        let participant = self.participant(client);
        let state = &mut self.clients[client];
        let (Some(former), Some(session)) = (&state.former, &state.session) else { return };
        if !former.established {
            return;
        }
        let (connection, session_id) = (former.number, session.id);
        // A leader that does not know its successor yet moves no sessions.
        let newest = self.nodes.iter().map(|node| node.adopted).max();
        let link = state.link.as_ref().and_then(|link| self.network.connection(link.number));
        let server = link.map(|link| link.end(Side::Leader).node);
        let moved = server.is_some_and(|node| Some(self.nodes[node].adopted) == newest);
        state.next_xid += 1;
        state.open_writes += 1;
        let number = state.next_xid;
        let ask =
            ClientRequest::Set { path: "/r0".to_owned(), data: "moved".to_owned(), version: -1 };
        if moved {
            let reason = "nothing takes effect through a connection that lost its session";
            self.invariants.requests.forbid(session_id, number, reason);
        }
        self.log.asked(self.agenda.now(), client, number, &ask);
        self.counts.moved_writes += 1;
        self.transmit(participant, connection, Wire::Message(ask.encode(number)));
    }

    /// Ends all clients: half of them close their sessions.
    pub fn clients_leave(&mut self) {
        for client in 0..self.clients.len() {
            if client % 2 == 0 && self.clients[client].is_established() {
                self.ask(client, ClientRequest::Close);
            } else {
                self.drop_link(client);
            }
            self.clients[client].gone = true;
        }
    }
}

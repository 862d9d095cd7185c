//! A mount's session: provides the guarantees of the real client over simulated connections that
//! break.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use znodefs::client::{Delivery, Error, FilterNews, Reply, SessionState};
use znodefs::recipe::EventHub;
use znodefs::wire::{Request, Response, filter};
use znodefs::{OpCode, SessionId, Stat, Zxid};
use znodefs_mount::harness::PendingReply;
use znodefs_mount::{EventStream, Service};

use super::clock::VirtualClock;
use super::ensemble::{Ensemble, Packet, Sent, encode, is_write, service_error};
use super::mutations::Mutation;
use super::shared_random::SharedRandom;
use super::stale;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The time between two attempts to connect in a partition.
const RETRY_US: u64 = 230_000;

struct Asked {
    since_us: u64,
    id: u64,
    op_code: OpCode,
    body: Bytes,
    path: String,
    follows: bool,
    complete: oneshot::Sender<Result<Reply, Error>>,
}

struct Line {
    id: SessionId,
    state: SessionState,
    is_filtered: bool,
    last_id: u64,
    /// The newest transactions that a reply and an event have shown.
    replied: Zxid,
    reported: Zxid,
    unsent: VecDeque<Asked>,
    in_flight: VecDeque<Asked>,
    outages: u64,
    expiries: u64,
    /// The least duration of the next outage.
    outage_us: u64,
    is_busy: bool,
    stalls: bool,
    may_expire: bool,
    /// In a partition, how long the client takes to notice it.
    partition: Option<u64>,
    /// The same for a partition that begins when the next transaction has been sent.
    next_partition: Option<u64>,
    /// The next session, if the servers have ended this one.
    successor: Option<SessionId>,
}

/// The session.
pub struct Session {
    events: Mutex<Arc<EventStream>>,
    waiters: EventHub,
    line: Mutex<Line>,
    submitted: Notify,
    /// The connection breaks.
    cut: Notify,
    clock: Arc<VirtualClock>,
    random: Arc<SharedRandom>,
    mutation: Option<Mutation>,
}

impl Session {
    pub fn start(
        id: SessionId,
        ensemble: &Arc<Ensemble>,
        (clock, random): (Arc<VirtualClock>, Arc<SharedRandom>),
        mutation: Option<Mutation>,
    ) -> Arc<Session> {
        let line = Line {
            id,
            state: SessionState::Connecting,
            is_filtered: true,
            last_id: 0,
            replied: Zxid::ZERO,
            reported: Zxid::ZERO,
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            outages: 0,
            expiries: 0,
            outage_us: 0,
            is_busy: false,
            stalls: false,
            may_expire: true,
            partition: None,
            next_partition: None,
            successor: None,
        };
        let (submitted, cut) = (Notify::new(), Notify::new());
        let (waiters, line) = (EventHub::new(), Mutex::new(line));
        let events = Mutex::default();
        let session = Session { events, waiters, line, submitted, cut, clock, random, mutation };
        let session = Arc::new(session);
        tokio::spawn(session.clone().run(ensemble.clone()));
        session
    }

    pub fn deliver_to(&self, events: Arc<EventStream>) {
        *self.events.lock() = events;
    }

    fn stream(&self) -> Arc<EventStream> {
        self.events.lock().clone()
    }

    /// Drops the requests that a process has not sent before its end.
    pub fn forget_unsent(&self) {
        self.line.lock().unsent.clear();
    }

    /// On a busy machine, the task of a reply may run only after later replies have been processed.
    pub fn set_busy(&self, is_busy: bool) {
        self.line.lock().is_busy = is_busy;
    }

    /// Makes the task of the next transaction run long after its reply.
    pub fn stall(&self) {
        self.line.lock().stalls = true;
    }

    pub fn never_expire(&self) {
        self.line.lock().may_expire = false;
    }

    /// Breaks the connection.
    pub fn cut(&self) {
        self.cut.notify_waiters();
    }

    /// Breaks the connection for at least this long.
    pub fn cut_for(&self, outage_us: u64) {
        self.line.lock().outage_us = outage_us;
        self.cut();
    }

    /// Begins a partition, which the client notices after this time. The session survives it, unless
    /// [`Session::expire_at_servers`] is called.
    pub fn isolate(&self, unnoticed_us: u64) {
        self.line.lock().partition = Some(unnoticed_us);
        self.cut();
    }

    /// Like [`Session::isolate`], once the next transaction has been sent. The servers may get it,
    /// but its reply is lost.
    pub fn isolate_at_transaction(&self, unnoticed_us: u64) {
        self.line.lock().next_partition = Some(unnoticed_us);
    }

    /// Ends a partition, and waits for the next connection.
    pub async fn rejoin(&self) {
        while self.is_connected() {
            self.clock.sleep_us(RETRY_US).await;
        }
        self.line.lock().partition = None;
        while !self.is_connected() {
            self.clock.sleep_us(RETRY_US).await;
        }
    }

    pub fn expire_at_servers(&self, ensemble: &Ensemble) {
        let line = &mut *self.line.lock();
        ensemble.renew(line.id, *line.successor.insert(SessionId(line.id.0 + 0x100)));
    }

    /// Waits for the end of a partition, and gives up requests after the session timeout.
    async fn wait_in_partition(&self) {
        let began_us = self.clock.now_us();
        while self.line.lock().partition.is_some() {
            self.clock.sleep_us(RETRY_US).await;
            let waited =
                |it: &Asked| Duration::from_micros(self.clock.now_us() - it.since_us.max(began_us));
            let unsent = &mut self.line.lock().unsent;
            let late = unsent.iter().take_while(|it| waited(it) >= TIMEOUT).count();
            for Asked { op_code: operation, path, complete, .. } in unsent.drain(..late) {
                let reason = "partition".into();
                let _ = complete.send(Err(Error::TimedOut {
                    operation,
                    path,
                    waited: TIMEOUT,
                    reason,
                }));
            }
        }
    }

    /// How often the connection was lost.
    pub fn outages(&self) -> u64 {
        self.line.lock().outages
    }

    /// How often the session has expired.
    pub fn expiries(&self) -> u64 {
        self.line.lock().expiries
    }

    pub fn is_connected(&self) -> bool {
        self.line.lock().state == SessionState::Connected
    }

    fn enter(&self, state: SessionState) {
        {
            let mut line = self.line.lock();
            line.state = state;
            line.is_filtered = true;
            line.outages += u64::from(state == SessionState::Suspended);
        }
        if self.mutation != Some(Mutation::IgnoreDisconnections) {
            self.stream().deliver(Delivery::State(state));
        }
    }

    async fn run(self: Arc<Session>, ensemble: Arc<Ensemble>) {
        loop {
            self.wait_in_partition().await;
            self.notice_expiry();
            let (id, seen) = {
                let line = self.line.lock();
                (line.id, line.replied.max(line.reported))
            };
            let Some((number, up, mut down)) = ensemble.connect(id, seen) else {
                self.clock.sleep_us(1000 + self.random.around(1000)).await;
                continue;
            };
            self.enter(SessionState::Connected);
            // The real client restores its watches. Waking all waiters has the same effect.
            self.waiters.session_ended();
            while self.line.lock().partition.is_none() {
                self.send(&up);
                if self.line.lock().partition.is_some() {
                    break;
                }
                tokio::select! {
                    biased;
                    () = self.cut.notified() => break,
                    packet = down.recv() => {
                        let Some(packet) = packet else { break };
                        if self.random.one_in(3) {
                            self.clock.sleep_us(self.random.around(100)).await;
                        }
                        // Gives programs the time to act on the early reply.
                        let is_late = self.mutation == Some(Mutation::ReplyBeforeEvents);
                        if is_late && matches!(packet, Packet::Event(..)) {
                            self.clock.sleep_us(2000).await;
                        }
                        self.receive(packet);
                    }
                    () = self.submitted.notified() => {}
                }
            }
            let partition = self.line.lock().partition;
            if let Some(unnoticed_us) = partition {
                self.clock.sleep_us(unnoticed_us).await;
                let line = &mut *self.line.lock();
                line.in_flight.append(&mut line.unsent);
            }
            self.enter(SessionState::Suspended);
            self.requeue();
            // The server may still execute the requests that it has received.
            let notices = self.random.around(1000);
            self.clock.sleep_us(notices).await;
            ensemble.disconnect(number);
            let outage = self.random.pick(&[100, 10_000, 10_000, 900_000]);
            let least = std::mem::take(&mut self.line.lock().outage_us);
            self.clock.sleep_us(self.random.around(outage).max(least)).await;
            if partition.is_none() && self.random.one_in(4) && self.line.lock().may_expire {
                self.expire_at_servers(&ensemble);
            }
        }
    }

    /// If the servers have ended the session, a new one continues without its ephemeral znodes. Reads
    /// are sent again, writes fail.
    fn notice_expiry(&self) {
        let lost: VecDeque<Asked> = {
            let line = &mut *self.line.lock();
            let Some(new) = line.successor.take() else { return };
            line.id = new;
            line.expiries += 1;
            let (writes, reads) =
                line.unsent.drain(..).partition(|asked: &Asked| is_write(asked.op_code));
            line.unsent = reads;
            writes
        };
        self.enter(SessionState::Expired);
        self.waiters.session_ended();
        for asked in lost {
            let _ = asked.complete.send(Err(Error::SessionExpired));
        }
    }

    fn send(&self, up: &tokio::sync::mpsc::UnboundedSender<Sent>) {
        let line = &mut *self.line.lock();
        for asked in line.unsent.drain(..) {
            let Asked { id, op_code, ref body, follows, .. } = asked;
            // Without a server the connection is about to end.
            let _ = up.send(Sent { id, op_code, body: body.clone(), follows });
            line.in_flight.push_back(asked);
            if op_code == OpCode::Multi && line.next_partition.is_some() {
                line.partition = line.next_partition.take();
            }
        }
    }

    fn receive(&self, packet: Packet) {
        match packet {
            Packet::Widened => self.stream().deliver(Delivery::Filter(FilterNews::Overflowed)),
            Packet::Unfiltered => {
                self.line.lock().is_filtered = false;
                self.stream().deliver(Delivery::Filter(FilterNews::IsFiltered(false)));
            }
            Packet::Event(event, detail) => {
                {
                    let mut line = self.line.lock();
                    line.reported = line.reported.max(event.zxid.unwrap_or(Zxid::ZERO));
                }
                self.waiters.event(&event);
                if let Some(detail) = &detail {
                    self.stream().deliver(Delivery::Filter(FilterNews::Detail(detail)));
                }
                self.stream().deliver(Delivery::Event(&event));
            }
            Packet::Reply { id, op_code, zxid, mut result } => {
                let asked = {
                    let mut line = self.line.lock();
                    line.replied = line.replied.max(zxid);
                    line.in_flight.pop_front()
                };
                let asked = asked.filter(|asked| asked.id == id).expect("replies come in order");
                if self.mutation == Some(Mutation::HideOwner) && asked.path == stale::ALIVE {
                    result.iter_mut().for_each(stale::hide_owner);
                }
                if result.is_ok() && filter::root_of(&asked.path).is_some() {
                    self.line.lock().is_filtered = true;
                }
                let outcome = result.as_ref().map_err(|code| *code);
                let delivery = Delivery::Reply { request_id: id, op_code, zxid, result: outcome };
                self.stream().deliver(delivery);
                let result = result
                    .map(|response| Reply { zxid, response, length_max: None })
                    .map_err(|code| service_error(code, op_code, &asked.path));
                // The caller may have dropped the receiver.
                let _ = asked.complete.send(result);
            }
        }
    }

    /// Reads are sent again; the outcome of writes is unknown.
    fn requeue(&self) {
        let mut lost = Vec::new();
        {
            let mut line = self.line.lock();
            let in_flight = std::mem::take(&mut line.in_flight);
            let (writes, mut reads): (VecDeque<_>, VecDeque<_>) =
                in_flight.into_iter().partition(|asked| is_write(asked.op_code));
            reads.append(&mut line.unsent);
            line.unsent = reads;
            lost.extend(writes);
        }
        for Asked { op_code, path, complete, .. } in lost {
            let reason = "cut".to_string();
            let _ = complete.send(Err(Error::ConnectionLoss { operation: op_code, path, reason }));
        }
    }
}

/// The session as the mount's service.
pub struct Client(pub Arc<Session>);

impl Session {
    /// Queues a request, and returns its ID and its reply.
    fn ask(
        &self,
        request: &Request<'_>,
        follows: bool,
    ) -> (u64, impl Future<Output = Result<Reply, Error>> + use<>) {
        let (complete, reply) = oneshot::channel();
        let mut line = self.line.lock();
        line.last_id += 1;
        let id = line.last_id;
        let path = request.path().unwrap_or_default().to_string();
        let (op_code, body) = (request.op_code(), encode(request));
        line.unsent.push_back(Asked {
            since_us: self.clock.now_us(),
            id,
            op_code,
            body,
            path,
            follows,
            complete,
        });
        let is_late = line.is_busy && self.random.one_in(20);
        let stalls = matches!(request, Request::Multi(_)) && std::mem::take(&mut line.stalls);
        drop(line);
        self.submitted.notify_one();
        let clock = self.clock.clone();
        let delay_us = stalls.then_some(500_000).or(is_late.then(|| self.random.around(3000)));
        (id, async move {
            let reply = reply.await.unwrap_or(Err(Error::Closed));
            if let Some(delay_us) = delay_us {
                clock.sleep_us(delay_us).await;
            }
            reply
        })
    }
}

impl Service for Client {
    fn submit(&self, request: &Request<'_>) -> PendingReply {
        self.submit_as(request, request)
    }

    fn submit_as(&self, absolute: &Request<'_>, relative: &Request<'_>) -> PendingReply {
        self.0.stream().submit(relative, || self.0.ask(absolute, true))
    }

    fn note_recovered(&self, relative: &Request<'_>, zxid: Zxid) {
        self.0.stream().note_recovered(relative, zxid);
    }

    fn submit_absolute(&self, request: &Request<'_>) -> PendingReply {
        if self.0.mutation == Some(Mutation::DenyLostCreations)
            && matches!(request, Request::SetData { path, .. } if path.starts_with("/zookeeper/"))
        {
            let reply = Reply {
                zxid: self.last_zxid(),
                response: Response::Stat(Stat::default()),
                length_max: None,
            };
            return Box::pin(std::future::ready(Ok(reply)));
        }
        self.submit_unfollowed(request)
    }

    fn submit_unfollowed(&self, request: &Request<'_>) -> PendingReply {
        Box::pin(self.0.ask(request, false).1)
    }

    fn is_filtered(&self) -> bool {
        self.0.line.lock().is_filtered
    }

    fn chroot(&self) -> &str {
        ""
    }

    fn events(&self) -> &EventHub {
        &self.0.waiters
    }

    fn session_id(&self) -> SessionId {
        self.0.line.lock().id
    }

    fn state(&self) -> SessionState {
        self.0.line.lock().state
    }

    fn session_timeout(&self) -> Duration {
        TIMEOUT
    }

    fn server(&self) -> Option<SocketAddr> {
        None
    }

    fn last_zxid(&self) -> Zxid {
        self.0.line.lock().replied
    }
}

//! Three members of an ensemble, one of which becomes faulty: messages are changed, lost or
//! invented. Votes, snapshots, proposals and client requests go through the members' decoders and
//! state machines.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use znodefs::Zxid;
use znodefs::wire::membership::parse_members;
use znodefs_core::codec;
use znodefs_core::tree::DataTree;
use znodefs_core::zab::{self, Notification};
use znodefs_server::ServerConfig;
use znodefs_server::harness::{
    self, Clock, CoreEvent, Disk, Disks, Driver, EnsembleId, Environment, FatalError, LinkEvent,
    LogReading, LogThread, LogWorker, ManualClock, MemberEvent, MemberIo, MemoryDisk, NextMessage,
    PacketRecord, PortEvent, SharedState, SnapshotTask, SnapshotTransfer, Workers, ensemble,
};

use crate::client::Client;
use crate::client_request::ClientRequest;
use crate::steps::{note, steps};

/// A step of the test.
#[derive(Debug, Deserialize)]
enum Step<'a> {
    /// Delivers this many messages, or advances the time if there are none.
    Go(u8),
    /// Changes a byte of a pending message.
    Change {
        message: u8,
        at: u8,
        value: u8,
    },
    /// Drops or duplicates a pending message.
    Lose {
        message: u8,
    },
    Repeat {
        message: u8,
    },
    /// A member sends a packet on one of its connections.
    Packet {
        connection: u8,
        back: bool,
        packet: PacketRecord,
    },
    Message {
        connection: u8,
        back: bool,
        payload: &'a [u8],
    },
    /// A member sends a notification.
    Notify {
        from: u8,
        to: u8,
        notification: Notification,
    },
    /// A connection between members breaks.
    Break {
        connection: u8,
    },
    /// A member is restarted.
    Restart {
        member: u8,
    },
    /// A member's client sends a request.
    Request {
        member: u8,
        #[serde(borrow)]
        ask: ClientRequest<'a>,
    },
}

const MEMBERS: usize = 3;

/// The maximum number of events until an ensemble of correct members serves clients.
const EVENTS_TO_FORM_MAX: usize = 1000;

/// The number of events after the last step, since a fault may take effect later.
const EVENTS_AFTER: usize = 60;

/// An effect of a member.
enum Action {
    Notify(usize, Vec<u8>),
    Connect(usize),
    Send(u64, Vec<u8>),
    Disconnect(u64),
    SendSnapshot(SnapshotTransfer),
    ReadLog(LogReading),
    StartLog(LogWorker),
    StartSnapshot(SnapshotTask),
}

/// Records the effects of a member.
#[derive(Default)]
struct Wishes {
    actions: Mutex<Vec<Action>>,
    ensemble_id: Mutex<Option<EnsembleId>>,
}

impl Wishes {
    fn add(&self, action: Action) {
        self.actions.lock().push(action);
    }
}

impl Workers for Wishes {
    fn start_log(&self, worker: LogWorker) -> io::Result<Option<LogThread>> {
        self.add(Action::StartLog(worker));
        Ok(None)
    }

    fn start_snapshot(&self, task: SnapshotTask) -> io::Result<Option<JoinHandle<()>>> {
        self.add(Action::StartSnapshot(task));
        Ok(None)
    }
}

impl MemberIo for Wishes {
    fn notify(&self, peer: zab::ServerId, payload: &[u8]) {
        self.add(Action::Notify(place(peer), payload.to_vec()));
    }

    fn break_link(&self, _peer: zab::ServerId, _reason: &str) {}

    fn connect(&self, peer: zab::ServerId) {
        self.add(Action::Connect(place(peer)));
    }

    fn send(&self, connection: u64, payload: &[u8]) {
        self.add(Action::Send(connection, payload.to_vec()));
    }

    fn disconnect(&self, connection: u64) {
        self.add(Action::Disconnect(connection));
    }

    fn set_ensemble_id(&self, ensemble_id: EnsembleId) {
        *self.ensemble_id.lock() = Some(ensemble_id);
    }

    fn send_snapshot(&self, transfer: SnapshotTransfer) {
        self.add(Action::SendSnapshot(transfer));
    }

    fn read_log(&self, reading: LogReading) {
        self.add(Action::ReadLog(reading));
    }

    fn discard(&self, tree: DataTree) {
        drop(tree);
    }
}

/// A running member.
struct Process {
    service: Arc<SharedState>,
    driver: Driver,
    wishes: Arc<Wishes>,
    log: Option<LogWorker>,
    client: Client,
}

/// A pending message.
#[derive(Clone, Debug)]
struct Message {
    to: usize,
    /// The connection on the quorum port, or the sender of a notification.
    way: Way,
    payload: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Connection(u64),
    Election(usize),
}

struct World {
    clock: Arc<ManualClock>,
    disks: [MemoryDisk; MEMBERS],
    processes: [Option<Process>; MEMBERS],
    messages: VecDeque<Message>,
    /// Both ends of each connection by number; `None` if it is closed.
    connections: Vec<Option<(usize, usize)>>,
}

pub fn run(input: &[u8]) {
    let mut world = World {
        clock: Arc::new(ManualClock::at(1_700_000_000_000)),
        disks: [1, 2, 3].map(MemoryDisk::new),
        processes: [const { None }; MEMBERS],
        messages: VecDeque::new(),
        connections: Vec::new(),
    };
    (0..MEMBERS).for_each(|member| world.start(member));
    // Half of the inputs start during the election.
    let (first, input) = input.split_first().unwrap_or((&0, &[]));
    if first % 2 == 0 {
        world.form();
    }
    for step in steps(input) {
        world.take(step);
    }
    world.go(EVENTS_AFTER);
}

fn place(id: zab::ServerId) -> usize {
    (id.0 as usize).wrapping_sub(1) % MEMBERS
}

fn id(member: usize) -> zab::ServerId {
    zab::ServerId(member as u32 + 1)
}

fn config(member: usize) -> ServerConfig {
    let mut config = ServerConfig::standalone("/memory", ([127, 0, 0, 1], 2181).into());
    config.server_id = id(member);
    let members = "server.1=a:1:2;3,server.2=b:1:2;3,server.3=c:1:2;3";
    config.members = parse_members(members).expect("members");
    config.tick = Duration::from_millis(200);
    config.log_preallocation = 4 << 10;
    config.snapshot_txns = 10;
    config.reconfig_enabled = true;
    config.skip_acl = true;
    config
}

impl World {
    fn start(&mut self, member: usize) {
        let clock: Arc<dyn Clock> = self.clock.clone();
        let seed = AtomicU64::new(member as u64 + 1);
        let environment = Environment {
            clock: Arc::clone(&clock),
            random: Arc::new(move |bytes: &mut [u8]| {
                for byte in bytes {
                    let next = seed.load(Ordering::Relaxed).wrapping_mul(0x5851_f42d_4c95_7f2d) + 1;
                    seed.store(next, Ordering::Relaxed);
                    *byte = (next >> 56) as u8;
                }
                Ok(())
            }),
        };
        let disk: Arc<dyn Disk> = Arc::new(self.disks[member].clone());
        let disks = Disks { data: Arc::clone(&disk), log: disk };
        let config = config(member);
        // A member may be unable to start with data that a faulty one has sent.
        let Ok(recovered) = ensemble::recover(&config, disks, &environment) else { return };
        let wishes = Arc::new(Wishes::default());
        *wishes.ensemble_id.lock() = recovered.ensemble_id();
        let database = Arc::clone(&recovered.database);
        let service = Arc::new(SharedState::new(config, database, clock));
        let Ok(driver) = ensemble::assemble(&service, recovered, &environment, wishes.clone())
        else {
            return;
        };
        let client = Client::default();
        self.processes[member] = Some(Process { service, driver, wishes, log: None, client });
        self.turn(member, |process, _| process.driver.begin());
        for peer in (0..MEMBERS).filter(|peer| *peer != member) {
            self.tell(member, MemberEvent::Link(LinkEvent::Connected { peer: id(peer) }));
            self.tell(peer, MemberEvent::Link(LinkEvent::Connected { peer: id(member) }));
        }
    }

    fn stop(&mut self, member: usize) {
        if self.processes[member].take().is_none() {
            return;
        }
        let of_member = |ends: &Option<(usize, usize)>| {
            ends.is_some_and(|(one, other)| one == member || other == member)
        };
        for connection in 0..self.connections.len() {
            if of_member(&self.connections[connection]) {
                self.disconnect(connection as u64);
            }
        }
        for peer in 0..MEMBERS {
            let reason = "it stopped".into();
            self.tell(peer, MemberEvent::Link(LinkEvent::Lost { peer: id(member), reason }));
        }
    }

    fn take(&mut self, step: Step<'_>) {
        let count = self.messages.len().max(1);
        match step {
            Step::Go(events) => self.go(events.into()),
            Step::Change { message, at, value } => {
                if let Some(message) = self.messages.get_mut(usize::from(message) % count) {
                    let length = message.payload.len().max(1);
                    if let Some(byte) = message.payload.get_mut(usize::from(at) % length) {
                        *byte = value;
                    }
                }
            }
            Step::Lose { message } => {
                drop(self.messages.remove(usize::from(message) % count));
            }
            Step::Repeat { message } => {
                self.messages.extend(self.messages.get(usize::from(message) % count).cloned());
            }
            Step::Packet { connection, back, packet } => {
                let payload = harness::Message::Packet(packet.into()).encode().expect("a packet");
                self.send(connection, back, payload);
            }
            Step::Message { connection, back, payload } => {
                self.send(connection, back, payload.to_vec());
            }
            Step::Notify { from, to, notification } => {
                let mut payload = Vec::new();
                codec::encode_into(&notification, &mut payload).expect("a notification");
                let (from, to) = (usize::from(from) % MEMBERS, usize::from(to) % MEMBERS);
                self.messages.push_front(Message { to, way: Way::Election(from), payload });
            }
            Step::Break { connection } => {
                let connection = usize::from(connection) % self.connections.len().max(1);
                self.disconnect(connection as u64);
            }
            Step::Restart { member } => {
                let member = usize::from(member) % MEMBERS;
                self.stop(member);
                self.start(member);
            }
            Step::Request { member, ask } => {
                let member = usize::from(member) % MEMBERS;
                let Some(process) = &mut self.processes[member] else { return };
                if !process.client.is_connected() {
                    let session = process.client.session.clone();
                    let request = Client::connect_request(session, 10_000, Zxid::ZERO);
                    process.client.connect(&process.service, 0, &request);
                }
                let (op_code, record) = ask.encode();
                process.client.send(op_code as i32, &record);
                self.turn(member, |_, _| Ok(()));
            }
        }
    }

    /// Sends a message on an open connection in either direction.
    fn send(&mut self, connection: u8, back: bool, payload: Vec<u8>) {
        let open = self.connections.iter().enumerate().filter(|(_, ends)| ends.is_some());
        let open: Vec<usize> = open.map(|(number, _)| number).collect();
        let Some(number) = open.get(usize::from(connection) % open.len().max(1)) else { return };
        if let Some((one, other)) = self.connections[*number] {
            let to = if back { one } else { other };
            let way = Way::Connection(*number as u64);
            self.messages.push_front(Message { to, way, payload });
        }
    }

    /// Lets the members elect a leader and serve clients.
    fn form(&mut self) {
        let serves = |process: &Option<Process>| {
            process.as_ref().is_some_and(|process| process.service.status.borrow().serving)
        };
        for _ in 0..EVENTS_TO_FORM_MAX {
            if self.processes.iter().all(serves) {
                return;
            }
            self.go(1);
        }
        panic!("members that work together have not elected a leader");
    }

    /// Processes this many events.
    fn go(&mut self, events: usize) {
        for _ in 0..events {
            let Some(message) = self.messages.pop_front() else {
                self.wait();
                continue;
            };
            note(&message);
            let Message { to, way, payload } = message;
            match way {
                Way::Connection(connection) => {
                    self.tell(to, MemberEvent::Port(PortEvent::Message { connection, payload }));
                }
                Way::Election(from) => {
                    let peer = id(from);
                    self.tell(to, MemberEvent::Link(LinkEvent::Message { peer, payload }));
                }
            }
        }
    }

    /// Advances the time until a member has something to do.
    fn wait(&mut self) {
        let now_ms = self.clock.monotonic_ms();
        let due = self.processes.iter().flatten().map(|process| process.driver.next_due_ms());
        let due_ms = due.min().unwrap_or(now_ms).clamp(now_ms, now_ms + 10_000);
        self.clock.advance(Duration::from_millis(due_ms - now_ms));
        (0..MEMBERS).for_each(|member| self.turn(member, |_, _| Ok(())));
    }

    fn tell(&mut self, member: usize, event: MemberEvent) {
        if let Some(process) = &self.processes[member] {
            process.service.mailbox.push(CoreEvent::Member(event));
            self.turn(member, |_, _| Ok(()));
        }
    }

    fn disconnect(&mut self, connection: u64) {
        let Some((one, other)) =
            self.connections.get_mut(connection as usize).and_then(Option::take)
        else {
            return;
        };
        for member in [one, other] {
            let reason = "it is closed".into();
            self.tell(member, MemberEvent::Port(PortEvent::Disconnected { connection, reason }));
        }
    }

    /// Runs a member until it is idle.
    fn turn(
        &mut self,
        member: usize,
        first: impl FnOnce(&mut Process, &mut Vec<CoreEvent>) -> Result<(), FatalError>,
    ) {
        let mut events = Vec::new();
        let Some(process) = &mut self.processes[member] else { return };
        let mut result = first(process, &mut events);
        loop {
            let Some(process) = &mut self.processes[member] else { return };
            if result.is_err() || process.driver.is_retired() {
                note(&format!("member {} stops: {result:?}", id(member)));
                assert!(result.is_ok(), "{result:?}");
                return self.stop(member);
            }
            let actions = std::mem::take(&mut *process.wishes.actions.lock());
            for action in actions {
                self.act(member, action);
            }
            let Some(process) = &mut self.processes[member] else { return };
            if process.log.as_mut().is_some_and(|log| log.has_work() && !log.run_queued()) {
                process.log = None;
            }
            if process.client.serve() {
                process.client.disconnect(&process.service);
            }
            process.service.mailbox.take(&mut events);
            let is_idle = events.is_empty();
            result = process.driver.turn(&mut events);
            if is_idle && result.is_ok() && process.wishes.actions.lock().is_empty() {
                return;
            }
        }
    }

    fn act(&mut self, member: usize, action: Action) {
        match action {
            Action::Notify(to, payload) => {
                self.messages.push_back(Message { to, way: Way::Election(member), payload });
            }
            Action::Connect(to) => self.connect(member, to),
            Action::Send(connection, payload) => self.transmit(member, connection, payload),
            Action::Disconnect(connection) => self.disconnect(connection),
            Action::SendSnapshot(mut transfer) => {
                let connection = transfer.connection().0;
                loop {
                    match transfer.next_message() {
                        NextMessage::Message(payload) => self.transmit(member, connection, payload),
                        NextMessage::Complete => break,
                        NextMessage::Failed => return self.disconnect(connection),
                    }
                }
            }
            Action::ReadLog(reading) => reading.read(),
            Action::StartSnapshot(task) => task.run(),
            Action::StartLog(worker) => {
                let Some(process) = &mut self.processes[member] else { return };
                if let Some(mut former) = process.log.replace(worker) {
                    former.run_queued();
                    former.close();
                }
            }
        }
    }

    fn transmit(&mut self, from: usize, connection: u64, payload: Vec<u8>) {
        if let Some(Some((one, other))) = self.connections.get(connection as usize) {
            let to = if *one == from { *other } else { *one };
            self.messages.push_back(Message { to, way: Way::Connection(connection), payload });
        }
    }

    /// Connects two members.
    fn connect(&mut self, from: usize, to: usize) {
        let id_of = |member: usize| {
            let process = self.processes[member].as_ref()?;
            Some(*process.wishes.ensemble_id.lock())
        };
        let is_stranger = match (id_of(from), id_of(to)) {
            (_, None) => true,
            (Some(Some(own)), Some(Some(other))) => own != other,
            _ => false,
        };
        let push = |member: usize, event| {
            if let Some(process) = &self.processes[member] {
                process.service.mailbox.push(CoreEvent::Member(MemberEvent::Port(event)));
            }
        };
        if is_stranger || from == to {
            return push(from, PortEvent::ConnectFailed { peer: id(to), reason: "refused".into() });
        }
        let connection = self.connections.len() as u64;
        push(from, PortEvent::Connected { connection, peer: id(to), outgoing: true });
        push(to, PortEvent::Connected { connection, peer: id(from), outgoing: false });
        self.connections.push(Some((from, to)));
    }
}

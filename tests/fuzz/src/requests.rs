//! Clients of a standalone replica. Their data goes through the decoders, the core, the request
//! processor and the tree. The disk may be slow or full.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use znodefs::{Epoch, Zxid};
use znodefs_core::codec;
use znodefs_core::session_id::PasswordKey;
use znodefs_core::tree::{DataTree, SnapshotCursor, TreeRestorer};
use znodefs_core::txn::Txn;
use znodefs_core::zab::{self, LogEntry};
use znodefs_server::ServerConfig;
use znodefs_server::harness::{
    Clock, CoreEvent, Database, Effects, ManualClock, Now, Replica, ReplicaParts, SharedState,
};

use crate::client::Client;
use crate::client_request::ClientRequest;
use crate::steps::steps;

/// A step of the test.
#[derive(Debug, Deserialize)]
enum Step<'a> {
    /// A client sends a request.
    Request {
        client: u8,
        #[serde(borrow)]
        ask: ClientRequest<'a>,
    },
    /// A client connects, and requests another client's session or a new one.
    Connect { client: u8, session_of: Option<u8>, timeout_ms: i32, seen: i64 },
    /// A client sends an arbitrary request.
    Record { client: u8, op_code: i32, record: &'a [u8] },
    /// A client sends arbitrary data.
    Bytes { client: u8, bytes: &'a [u8] },
    /// A client's connection breaks.
    Break { client: u8 },
    /// Advances the time.
    Wait { milliseconds: u32 },
    /// Changes the behavior of the log.
    Log(Log),
}

#[derive(Clone, Copy, Debug, Deserialize)]
enum Log {
    Works,
    Hangs,
    IsFull,
}

const CLIENTS: usize = 3;

struct World {
    clock: Arc<ManualClock>,
    service: Arc<SharedState>,
    core: Replica,
    effects: Effects,
    clients: [Client; CLIENTS],
    log: Log,
    /// Transactions that are not durable yet.
    waiting: Vec<LogEntry>,
    /// Pending `sync` requests that wait for earlier proposals.
    syncs: Vec<zab::SyncToken>,
    epoch: Epoch,
    durable: Zxid,
    /// The state that a recovery would create from the log.
    replayed: DataTree,
}

const START_MS: u64 = 1_700_000_000_000;

pub fn run(input: &[u8]) {
    let mut config = ServerConfig::standalone("/nowhere", ([127, 0, 0, 1], 2181).into());
    config.enforce_quota = true;
    config.reconfig_enabled = true;
    run_with(config, input);
}

/// Like [`run`], with this configuration.
pub fn run_with(config: ServerConfig, input: &[u8]) {
    let mut world = World::new(config);
    let connect = |client| Step::Connect { client, session_of: None, timeout_ms: 10_000, seen: 0 };
    world.take(connect(0));
    world.take(connect(1));
    for step in steps(input) {
        world.take(step);
    }
    world.take(Step::Log(Log::Works));
    world.check_state();
    world.check_traces();
}

impl World {
    fn new(config: ServerConfig) -> World {
        let clock = Arc::new(ManualClock::at(START_MS));
        let database = Arc::new(Database::new(DataTree::new(1), 2));
        let shared: Arc<dyn Clock> = clock.clone();
        let service = SharedState::new(config.clone(), Arc::clone(&database), shared);
        let epoch = Epoch(1);
        let parts = ReplicaParts {
            database,
            metrics: Arc::clone(&service.metrics),
            config,
            epoch,
            password_key: PasswordKey([7; 32]),
            seed: 3,
            write_times: None,
            imported_sessions: None,
            audit: None,
        };
        let now = Now { monotonic_ms: START_MS, wall_ms: START_MS as i64, ..Now::default() };
        let mut core = Replica::new(parts, now);
        core.start_serving(true, epoch);
        World {
            clock,
            service: Arc::new(service),
            core,
            effects: Effects::default(),
            clients: Default::default(),
            log: Log::Works,
            waiting: Vec::new(),
            syncs: Vec::new(),
            epoch,
            durable: Zxid::ZERO,
            replayed: DataTree::new(4),
        }
    }

    fn take(&mut self, step: Step<'_>) {
        match step {
            Step::Connect { client, session_of, timeout_ms, seen } => {
                self.connect(place(client), session_of.map(place), timeout_ms, seen);
            }
            Step::Request { client, ask } => {
                let (op_code, record) = ask.encode();
                self.clients[place(client)].send(op_code as i32, &record);
            }
            Step::Record { client, op_code, record } => {
                self.clients[place(client)].send(op_code, record);
            }
            Step::Bytes { client, bytes } => self.clients[place(client)].send_bytes(bytes),
            Step::Break { client } => self.disconnect(place(client)),
            Step::Wait { milliseconds } => {
                self.clock.advance(Duration::from_millis(milliseconds.into()));
            }
            Step::Log(log) => self.log = log,
        }
        self.settle();
    }

    fn connect(&mut self, client: usize, session_of: Option<usize>, timeout_ms: i32, seen: i64) {
        self.disconnect(client);
        let session = session_of.and_then(|other| self.clients[other].session.clone());
        let request = Client::connect_request(session, timeout_ms, Zxid(seen));
        self.clients[client].connect(&self.service, client as u8, &request);
    }

    fn disconnect(&mut self, client: usize) {
        self.clients[client].disconnect(&self.service);
    }

    /// Runs clients and core until both are idle.
    fn settle(&mut self) {
        let mut events = Vec::new();
        loop {
            for client in 0..CLIENTS {
                if self.clients[client].serve() {
                    self.disconnect(client);
                }
            }
            self.service.mailbox.take(&mut events);
            let is_idle = events.is_empty();
            let now_ms = self.clock.monotonic_ms();
            let now = Now { monotonic_ms: now_ms, wall_ms: now_ms as i64, ..Now::default() };
            for event in events.drain(..) {
                self.core.handle(event, now, &mut self.effects);
            }
            self.core.tick(now, &mut self.effects);
            if !self.carry_out() && is_idle && self.service.mailbox.is_empty() {
                return;
            }
        }
    }

    /// Executes the effects of the core, like its driver. Returns whether there were any.
    fn carry_out(&mut self) -> bool {
        let Effects { append, zab, wake, take_snapshot, fatal, .. } =
            std::mem::take(&mut self.effects);
        assert!(fatal.is_none(), "a client has stopped the replica: {fatal:?}");
        let mut worked = !wake.is_empty() || !append.ends.is_empty() || !zab.is_empty();
        self.waiting.extend(append.into_entries());
        self.syncs.extend(zab.iter().filter_map(|event| match event {
            zab::Event::Sync { token } => Some(*token),
            _ => None,
        }));
        match self.log {
            Log::Hangs => {}
            Log::IsFull if self.core.refuses_writes() => {}
            Log::IsFull => {
                self.waiting.clear();
                self.syncs.clear();
                self.core.refuse_writes(&mut self.effects);
            }
            Log::Works => {
                if self.core.refuses_writes() {
                    self.epoch.0 += 1;
                    self.core.start_serving(true, self.epoch);
                }
                worked |= !self.waiting.is_empty() || !self.syncs.is_empty();
                self.commit();
            }
        }
        if take_snapshot {
            self.service.mailbox.push(CoreEvent::SnapshotDone(Ok(self.durable)));
        }
        worked
    }

    fn commit(&mut self) {
        let entries = std::mem::take(&mut self.waiting);
        for entry in &entries {
            let txn: Txn = codec::decode(&entry.payload).expect("a logged transaction");
            self.replayed.apply(&txn, &mut |_| {});
            self.durable = entry.zxid;
        }
        self.core.deliver_entries(&entries, &mut self.effects);
        for token in std::mem::take(&mut self.syncs) {
            self.core.sync_done(token, &mut self.effects);
        }
    }

    /// Checks that a restart would recover the same state from the log and from a snapshot, and
    /// that every request was answered.
    fn check_state(&self) {
        let tree = self.service.database.tree.read();
        assert_eq!(self.replayed.digest(), tree.digest(), "the replayed state differs");
        let (mut cursor, mut restorer) = (SnapshotCursor::new(&tree), TreeRestorer::new(5));
        loop {
            let mut block = Vec::new();
            let more = tree.snapshot_block(&mut cursor, 256, &mut block);
            restorer.block(&block).expect("a block of a snapshot");
            if !more {
                break;
            }
        }
        let restored = restorer.finish().expect("a snapshot");
        assert_eq!(restored.digest(), tree.digest(), "the restored state differs");
        self.clients.iter().for_each(Client::check_answered);
    }

    /// Checks that nothing remains of clients whose sessions have expired.
    fn check_traces(&mut self) {
        (0..CLIENTS).for_each(|client| self.disconnect(client));
        let (tick, most) = (self.service.config.tick, self.service.config.session_timeout_max);
        // The replica checks its sessions at least once a tick.
        for _ in 0..most.div_duration_f64(tick) as usize + 3 {
            self.clock.advance(tick);
            self.settle();
        }
        let tree = self.service.database.tree.read();
        assert_eq!((tree.session_count(), tree.ephemerals_count()), (0, 0));
        assert!(self.service.connections.is_empty());
        assert_eq!(self.service.limits.buffers.used_bytes(), 0);
        assert_eq!(self.service.metrics.outstanding(), 0);
        assert_eq!(self.service.database.watches.lock().summary().watches, 0);
    }
}

fn place(client: u8) -> usize {
    usize::from(client) % CLIENTS
}

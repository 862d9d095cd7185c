//! A simulated node: its disks and clocks, which persist, and its current process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use znodefs::wire::membership::Member;
use znodefs::{Epoch, Zxid};
use znodefs_server::harness::{
    ClientConnection, Clock, Disk, Disks, Driver, Environment, LogWorker, MemoryDisk, SharedState,
    SnapshotTask, ensemble, keys,
};

use super::clock::NodeClock;
use super::invariants::recovered::{Found, look_at};
use super::member_io::SimulatedIo;
use super::mutation::SharedSyncs;
use super::plan::Plan;
use super::queues::Outgoing;
use crate::crash_point::CrashPoint;
use crate::random::Random;

/// The replica's side of a client connection.
pub struct Served {
    pub client: ClientConnection,
    /// Whether the connect request has not arrived yet.
    pub is_new: bool,
    /// Whether processing it is scheduled.
    pub planned: bool,
    /// Requests that a mutation holds back.
    pub held: Vec<u8>,
    /// Whether the connection waited for a leader after the last turn.
    pub has_waited: bool,
    /// While the member does not serve, the number of bytes that it had produced until then.
    pub sendable: Option<u64>,
    /// When the client's last bytes arrived, in microseconds. `None` while it waits for the reply to
    /// its connect request, and so cannot ping.
    pub heard_us: Option<u64>,
}

impl Served {
    pub fn new(client: ClientConnection) -> Served {
        Served {
            client,
            is_new: true,
            planned: false,
            held: Vec::new(),
            has_waited: false,
            sendable: None,
            heard_us: None,
        }
    }
}

/// A running member.
pub struct Process {
    pub service: Arc<SharedState>,
    pub driver: Driver,
    pub member_io: Arc<SimulatedIo>,
    pub log: Option<LogWorker>,
    /// Whether work of the log is scheduled.
    pub log_planned: bool,
    /// Whether the log waits for a slow disk.
    pub is_syncing: bool,
    /// Until when its core takes no turn.
    pub busy_until: u64,
    pub snapshot: Option<SnapshotTask>,
    pub queues: BTreeMap<u64, Outgoing>,
    pub shared_syncs: SharedSyncs,
    pub clients: BTreeMap<usize, Served>,
    /// When the next turn of the driver is scheduled.
    pub turn_at: u64,
    pub serving: bool,
    pub leads: bool,
    /// When it last heard from another member while it served, in microseconds.
    pub contact_us: u64,
    /// The zxid of the state that it serves without a quorum.
    pub shows_alone: Option<Zxid>,
    /// From this zxid on, equal zxids mean equal states. Before, a fuzzy snapshot may have an
    /// effect.
    pub exact_from: Zxid,
    /// The last zxid that was compared.
    pub compared: Zxid,
    /// How often its tree was replaced.
    pub replacements: u64,
    pub links: Vec<bool>,
    /// The nodes whose addresses it knows.
    pub peers: BTreeSet<usize>,
}

/// A node's promises to others, which its disk must contain after any crash.
#[derive(Clone, Copy, Debug, Default)]
pub struct Promises {
    pub acknowledged: Zxid,
    pub promised: Epoch,
    pub adopted: Epoch,
}

impl Promises {
    /// Drops the promises about its history, but not those about epochs.
    pub fn forget_history(&mut self) {
        *self = Promises { promised: self.promised, ..Promises::default() };
    }

    /// Records that its log was truncated after this transaction or starts there.
    pub fn cut(&mut self, zxid: Zxid) {
        self.acknowledged = self.acknowledged.min(zxid);
    }

    /// Records that it acknowledges a transaction or, with counter 0, an epoch.
    pub fn acknowledge(&mut self, zxid: Zxid) {
        match zxid.counter() {
            0 => self.adopted = self.adopted.max(zxid.epoch()),
            _ => self.acknowledged = self.acknowledged.max(zxid),
        }
    }
}

/// A node.
pub struct Node {
    pub data: MemoryDisk,
    /// The separate disk of the log, if any.
    pub log_disk: MemoryDisk,
    /// The size of each of its disks in bytes, if it is limited.
    pub disk_bytes: Option<u64>,
    pub clock: Arc<NodeClock>,
    pub process: Option<Process>,
    /// The members in its configuration file.
    pub lines: Vec<Member>,
    /// The number of the process.
    pub incarnation: u32,
    pub promises: Promises,
    /// The last transaction that was durable here, including on replaced disks.
    pub durable: Zxid,
    /// The newest configuration that it knows to be committed.
    pub configured: Zxid,
    /// The last known currentEpoch, or 0 without data.
    pub adopted: Epoch,
    pub paused_until: u64,
    /// Until when its log does no work.
    pub disk_hangs_until: u64,
    /// Until when new connections to its quorum port are dropped.
    pub port_blocked_until: u64,
    /// A crash in the middle of other work.
    pub crash_point: CrashPoint,
    /// The additional delay of each sync in microseconds.
    pub slowness_us: u64,
    /// The length in bytes of the entries that its log has not written yet, and of the longest
    /// write.
    pub unwritten: usize,
    pub longest_write: usize,
    /// Whether the data on its disk was damaged.
    pub damaged: bool,
    /// Whether an operator has restored it as a member of another ensemble.
    pub is_stranger: bool,
    /// Whether its last write was misdirected before a start that a power failure interrupted.
    pub went_astray: bool,
    /// Whether its disk has failed, so that the process may stop.
    pub disk_fails: bool,
    random: Arc<Mutex<Random>>,
}

impl Node {
    /// Creates a node that has never run.
    pub fn new(plan: &Plan, clock: NodeClock, random: &mut Random) -> Node {
        let data = MemoryDisk::new(random.next());
        let log_disk =
            if plan.log_apart { MemoryDisk::at("/log", random.next()) } else { data.clone() };
        Node {
            data,
            log_disk,
            disk_bytes: None,
            clock: Arc::new(clock),
            process: None,
            lines: plan.founders(),
            incarnation: 0,
            promises: Promises::default(),
            durable: Zxid::ZERO,
            configured: Zxid::ZERO,
            adopted: Epoch(0),
            paused_until: 0,
            disk_hangs_until: 0,
            port_blocked_until: 0,
            crash_point: CrashPoint::default(),
            slowness_us: 0,
            unwritten: 0,
            longest_write: 0,
            damaged: false,
            is_stranger: false,
            went_astray: false,
            disk_fails: false,
            random: Arc::new(Mutex::new(Random::new(random.next()))),
        }
    }

    /// Returns whether either disk has no power.
    pub fn power_is_off(&self) -> bool {
        self.data.is_off() || self.log_disk.is_off()
    }

    /// Starts the process with the data on the disk, and returns what it has found.
    pub fn start(&mut self, plan: &Plan, node: usize) -> Result<Found, String> {
        let random = Arc::clone(&self.random);
        let clock: Arc<dyn Clock> = self.clock.clone();
        let environment = Environment {
            clock: Arc::clone(&clock),
            random: Arc::new(move |bytes: &mut [u8]| {
                for piece in bytes.chunks_mut(8) {
                    let number = random.lock().next().to_le_bytes();
                    piece.copy_from_slice(&number[..piece.len()]);
                }
                Ok(())
            }),
        };
        if let Some(mutation) = plan.mutation {
            mutation.change_disks(&self.data, &self.log_disk);
        }
        let data: Arc<dyn Disk> = Arc::new(self.data.clone());
        let log: Arc<dyn Disk> =
            if plan.log_apart { Arc::new(self.log_disk.clone()) } else { Arc::clone(&data) };
        let config = plan.config(node, self.lines.clone());
        let recovered = ensemble::recover(&config, Disks { data, log }, &environment)
            .map_err(|error| error.to_string())?;
        let found = look_at(&recovered)?;
        let database = Arc::clone(&recovered.database);
        keys::follow_revocations(&database);
        let service = SharedState::new(config, database, clock);
        let service = Arc::new(service);
        let member_io = Arc::new(SimulatedIo::default());
        member_io.found_ensemble_id(recovered.ensemble_id(), recovered.joined());
        let driver = ensemble::assemble(&service, recovered, &environment, member_io.clone())
            .map_err(|error| error.to_string())?;
        self.adopted = found.current_epoch;
        self.process = Some(Process {
            service,
            driver,
            member_io,
            log: None,
            log_planned: false,
            is_syncing: false,
            busy_until: 0,
            snapshot: None,
            queues: BTreeMap::new(),
            shared_syncs: SharedSyncs::default(),
            clients: BTreeMap::new(),
            turn_at: u64::MAX,
            serving: false,
            leads: false,
            contact_us: 0,
            shows_alone: None,
            exact_from: Zxid(i64::MAX),
            compared: Zxid::ZERO,
            replacements: 0,
            links: vec![false; plan.nodes()],
            peers: BTreeSet::new(),
        });
        Ok(found)
    }

    /// Ends the process, with a power failure if `power` is set.
    pub fn stop(&mut self, power: bool) {
        if let Some(process) = &self.process
            && let Some(log) = &process.log
        {
            self.durable = self.durable.max(log.durable_zxid());
        }
        if power {
            // Do this first, so that the last writes of the process do not reach the disk.
            self.data.crash();
            self.log_disk.crash();
        }
        self.process = None;
        self.unwritten = 0;
        self.incarnation += 1;
        self.paused_until = 0;
        self.crash_point = CrashPoint::default();
    }
}

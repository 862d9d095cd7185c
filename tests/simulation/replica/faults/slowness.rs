//! Members that are alive but late: slow disks, slow links, busy cores, and pauses of all members.

use znodefs_core::zab::ZabSettings;
use znodefs_server::harness::{CoreEvent, Disk, ElectionMessage, MemberEvent, PortEvent};

use crate::network::Side;
use crate::replica::world::{Happening, World};

/// The time between two reports of a message that arrives slowly, in microseconds.
const PART_US: u64 = 40_000;

/// The largest difference between the times at which paused members continue, in microseconds.
const SKEW_US_MAX: u64 = 100_000;

/// A limit on the bandwidth between members.
#[derive(Clone, Copy)]
pub struct SlowLinks {
    /// Its end in microseconds.
    pub until: u64,
    pub bytes_per_second: u64,
    /// The member whose connections it concerns, or `None` for all.
    pub node: Option<usize>,
    /// How long the link takes for what sockets and routers hold, in microseconds.
    pub socket_us: u64,
}

impl SlowLinks {
    pub const NONE: SlowLinks =
        SlowLinks { until: 0, bytes_per_second: 1, node: None, socket_us: 1_000_000 };
}

/// The rest of the log's work on a slow disk.
pub struct Syncing {
    syncs: u64,
    /// What the log reports afterwards.
    events: Vec<CoreEvent>,
}

impl World {
    /// Lets each sync of a node take longer.
    pub fn set_slowness(&mut self, node: usize, slowness_us: u64) {
        self.nodes[node].slowness_us = slowness_us;
        self.log.fault(self.agenda.now(), || {
            format!("node {node}: each sync takes {slowness_us} us longer")
        });
    }

    /// Runs `work` for the log. Its first sync has already taken its time. On a slow disk, the log
    /// reports nothing and takes no more work until the others have too.
    pub fn with_slow_syncs<T>(&mut self, node: usize, work: impl FnOnce() -> T) -> T {
        let state = &self.nodes[node];
        let slow = state.process.as_ref().filter(|_| state.slowness_us > 0);
        let Some(service) = slow.map(|process| process.service.clone()) else { return work() };
        let mut earlier = Vec::new();
        service.mailbox.take(&mut earlier);
        let before = self.sync_count(node);
        let result = work();
        let syncs = (self.sync_count(node) - before).max(1);
        let mut events = Vec::new();
        service.mailbox.take(&mut events);
        for event in earlier {
            service.mailbox.push(event);
        }
        self.complete_sync(node, self.nodes[node].incarnation, Syncing { syncs, events });
        result
    }

    fn sync_count(&self, node: usize) -> u64 {
        let state = &self.nodes[node];
        state.data.sync_count() + if self.plan.log_apart { state.log_disk.sync_count() } else { 0 }
    }

    /// Completes one sync of the log's work.
    pub fn complete_sync(&mut self, node: usize, life: u32, mut rest: Syncing) {
        let slowness_us = self.nodes[node].slowness_us;
        let Some(process) = self.process(node, life) else { return };
        rest.syncs -= 1;
        process.is_syncing = rest.syncs > 0;
        if process.is_syncing {
            self.counts.slow_syncs += 1;
            self.agenda.schedule_in(slowness_us, Happening::Synced { node, life, rest });
        } else {
            rest.events.into_iter().for_each(|event| process.service.mailbox.push(event));
        }
        self.nodes[node].data.count_sync();
        self.plan_turn(node, self.agenda.now());
    }

    /// Limits the bandwidth between members for some time, so that messages queue up.
    pub fn slow_down_links(&mut self, time: u64) {
        let bytes_per_second = self.fault_random.pick(&[100, 300, 1_000, 3_000]);
        self.slow_links =
            SlowLinks { until: self.agenda.now() + time, bytes_per_second, ..SlowLinks::NONE };
        self.counts.slow_links += 1;
        self.log.fault(self.agenda.now(), || {
            format!("links carry {bytes_per_second} bytes a second for {} ms", time / 1_000)
        });
    }

    /// Returns how long a message occupies its connection, and reports its parts to the receiver.
    pub fn transmission_us(&mut self, connection: usize, to: Side, length: usize) -> u64 {
        let SlowLinks { until, bytes_per_second, node, .. } = self.slow_links;
        let start = self.network.free_at(connection, to).max(self.agenda.now());
        let is_slow = self.network.connection(connection).is_some_and(|one| {
            let ends = [Side::Learner, Side::Leader].map(|side| one.end(side).node);
            ends[0] < self.nodes.len() && node.is_none_or(|node| ends.contains(&node))
        });
        if start >= until || !is_slow {
            return 0;
        }
        let time = (length as u64 * 1_000_000 / bytes_per_second).min(until - start);
        for part in 1..=time / PART_US {
            self.agenda.schedule(start + part * PART_US, Happening::Receiving { connection, to });
        }
        time
    }

    /// Tells a member that a part of a message has arrived.
    pub fn receive_part(&mut self, number: usize, to: Side) {
        let Some(connection) = self.network.connection(number) else { return };
        let end = connection.end(to);
        if end.open && !self.network.is_blocked(connection.end(to.other()).node, end.node) {
            let event = PortEvent::Receiving { connection: number as u64 };
            self.tell(end.node, MemberEvent::Port(event));
        }
    }

    /// Pauses all members, as when their host is migrated.
    pub fn pause_all(&mut self, time: u64) {
        for state in &mut self.nodes {
            let skew_us = self.fault_random.between(0, SKEW_US_MAX);
            state.paused_until = self.agenda.now() + time + skew_us;
        }
        self.counts.pauses_of_all += 1;
        self.log.fault(self.agenda.now(), || format!("all are suspended for {} ms", time / 1_000));
    }

    /// Lets the core of a member take no turn, while its other threads run.
    pub fn keep_busy(&mut self, node: usize, time: u64) {
        let life = self.nodes[node].incarnation;
        let config = self.plan.config(node, self.plan.founders());
        let settings = ZabSettings {
            tick_ms: self.plan.tick_ms,
            peer_timeout_ms: config.peer_timeout.map(|timeout| timeout.as_millis() as u64),
            ..ZabSettings::default()
        };
        let until = self.agenda.now() + time;
        let Some(process) = self.process(node, life) else { return };
        process.busy_until = until;
        // The times of `ensemble::heartbeat`.
        let interval_us = settings.ping_interval_ms() * 1_000;
        let first = self.agenda.now() + interval_us * 7 / 4;
        for at in (first..until).step_by(interval_us as usize) {
            self.agenda.schedule(at, Happening::Heartbeat { node, life });
        }
        self.counts.busy_cores += 1;
        self.log
            .fault(self.agenda.now(), || format!("node {node} is busy for {} ms", time / 1_000));
    }

    /// Sends the heartbeat of a busy member.
    pub fn send_heartbeat(&mut self, node: usize, life: u32) {
        let payload = ElectionMessage::Heartbeat.encode().expect("it is short");
        if self.process(node, life).is_some() {
            for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
                self.notify(node, peer, payload.clone());
            }
        }
    }
}

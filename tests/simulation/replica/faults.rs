//! Faults of processes and the network: crashes, restarts, partitions, pauses, broken connections
//! and clock jumps.

pub mod bad_disks;
pub mod damage;
pub mod elections;
pub mod episodes;
pub mod full_link;
mod healing;
pub mod margins;
pub mod operator;
pub mod revocation;
pub mod slowness;

use znodefs::Zxid;
use znodefs_core::zab::Packet;
use znodefs_server::harness::Message;

use super::client::Link;
use super::client::request::ClientRequest;
use super::invariants::recovered::{check_adopted, check_found, holds_acknowledged};
use super::invariants::violation;
use super::node::Promises;
use super::plan::Plan;
use super::world::{Happening, World};
use crate::crash_point::CrashPoint;
use crate::network::Side;

/// A day in milliseconds.
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

impl World {
    /// Injects a fault and schedules the next one.
    pub fn fault(&mut self) {
        if !self.count_fault() {
            return;
        }
        let delay = self.fault_random.around(self.plan.fault_mean_us);
        self.agenda.schedule_in(delay, Happening::Fault);
        if self.fault_random.percent(self.plan.surprise_percent) {
            return self.surprise_clients();
        }
        if self.plan.may_change() && self.fault_random.percent(self.plan.reconfiguration_percent) {
            return self.reconfigure();
        }
        if self.agenda.now() < self.quorum_lost_until && self.fault_random.percent(75) {
            // With permanent faults, elections would fail too often.
            return;
        }
        if self.plan.reads_without_quorum() && self.fault_random.percent(20) {
            return self.lose_quorum();
        }
        if self.plan.revokes_keys() && self.fault_random.percent(30) {
            return self.revoke_key();
        }
        let node = self.fault_random.below(self.nodes.len());
        self.disturb(self.agenda.now());
        if self.has_careless_operator() && self.fault_random.percent(15) {
            return self.restore_carelessly(node);
        }
        if self.plan.has_silent_faults && self.fault_random.percent(20) {
            return self.silent_fault(node);
        }
        if self.plan.transfers_leadership && self.fault_random.percent(30) {
            return self.transfer_leadership(node);
        }
        match self.fault_random.below(100) {
            0..=9 => self.crash(node, true),
            10..=14 => self.crash(node, false),
            15..=24 => {
                // The crash comes in the middle of other work.
                let effects = self.fault_random.between(0, 200);
                self.nodes[node].crash_point = CrashPoint::after(effects);
            }
            25..=34 => self.cut_power(node),
            35..=39 => self.crash_leader(),
            40..=41 => self.crash_all(),
            42..=46 => self.isolate(node),
            47..=50 => self.isolate_leader(),
            51..=54 => self.split(),
            55..=58 => self.block_one_way(),
            59..=60 => self.flap(node),
            61..=65 => self.break_connection(),
            66..=67 => self.appoint(node),
            68..=70 => self.pause(node),
            71..=72 => self.pause_leader(),
            73..=75 => self.slow_down_disk(node),
            76..=79 => self.shut_down(node),
            80..=82 => self.jump(node),
            83..=84 => self.wipe(node),
            85..=87 => self.fail_sync(node),
            88..=90 => self.fill_disk(node),
            91..=93 => self.rot(node),
            94..=95 => self.misdirect(node),
            _ => self.free_all_ways(),
        }
    }

    /// Injects a fault that causes no error, in half of the cases at the leader.
    fn silent_fault(&mut self, node: usize) {
        let leader = self.leader();
        let node = leader.filter(|_| self.fault_random.percent(50)).unwrap_or(node);
        let time = self.disturbed_time();
        let until = self.agenda.now() + time;
        let what = match self.fault_random.below(7) {
            0 => {
                self.nodes[node].disk_hangs_until = until;
                "its disk hangs"
            }
            1 => {
                self.nodes[node].port_blocked_until = until;
                self.crash_leader();
                "its quorum port is blocked"
            }
            2 => return self.pause_all(time),
            3 => return self.slow_down_links(time),
            4 => return self.keep_busy(node, time),
            5 => return self.cut_pairs(time),
            _ => return self.rot_last_record(node),
        };
        self.log.fault(self.agenda.now(), || format!("node {node}: {what} until {until} us"));
    }

    /// Counts a fault. Returns `false` if no more are allowed.
    pub fn count_fault(&mut self) -> bool {
        let is_allowed = !self.is_healed() && self.counts.faults < self.plan.limits.faults;
        self.counts.faults += u64::from(is_allowed);
        is_allowed
    }

    /// May schedule a fault if a node has an uncommitted reconfiguration. That state lasts for
    /// milliseconds, so faults at random times rarely hit it.
    pub fn plan_interruption(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let is_joint = process.driver.zab().quorum().is_joint();
        if self.plan.interrupts_reconfigurations && is_joint && self.fault_random.percent(30) {
            let delay = self.fault_random.between(0, 4 * self.plan.latency.max_us + 2_000);
            self.agenda.schedule_in(delay, Happening::Interrupt { node });
        }
    }

    /// Injects a fault in the middle of a reconfiguration or a transfer of the leadership.
    pub fn interrupt(&mut self, node: usize) {
        if !self.count_fault() {
            return;
        }
        self.disturb(self.agenda.now());
        match self.fault_random.below(4) {
            0 => self.crash(node, true),
            1 => self.split(),
            2 => self.crash_leader(),
            _ => self.crash_all(),
        }
    }

    /// Returns the duration of a fault in microseconds.
    pub fn some_time(&mut self) -> u64 {
        match self.fault_random.below(10) {
            0 => self.fault_random.between(3_000_000, 10_000_000),
            1..=4 => self.fault_random.between(300_000, 3_000_000),
            _ => self.fault_random.between(1_000, 300_000),
        }
    }

    /// Returns a duration and records the disturbance.
    pub fn disturbed_time(&mut self) -> u64 {
        let time = self.some_time();
        self.disturb(self.agenda.now() + time);
        time
    }

    /// Kills a process, with or without a power failure, and schedules its restart.
    pub fn crash(&mut self, node: usize, power: bool) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.counts.crashes += 1;
        let what = if power { "loses its power" } else { "is killed" };
        self.log.fault(self.agenda.now(), || format!("node {node} {what}"));
        self.end_process(node, power);
        let delay = self.disturbed_time();
        self.agenda.schedule_in(delay, Happening::Start { node });
    }

    /// Ends a process as its peers see it.
    pub fn end_process(&mut self, node: usize, power: bool) {
        self.leave_connections(node);
        self.nodes[node].stop(power);
        self.look_at_links(node);
    }

    /// Handles a process that has stopped after an error.
    pub fn stops(&mut self, node: usize, reason: &str) {
        self.log.fault(self.agenda.now(), || format!("node {node} stops: {reason}"));
        self.counts.stops += 1;
        let state = &self.nodes[node];
        if !state.disk_fails && !state.damaged {
            let detail = format!("node {node}: {reason}");
            self.check(violation("no member stops without a reason", detail));
        }
        // Half of the time the machine is restarted too.
        let power = self.fault_random.percent(50);
        self.end_process(node, power);
        let delay = self.disturbed_time();
        self.agenda.schedule_in(delay, Happening::Start { node });
    }

    /// Returns the leader's node.
    pub fn leader(&self) -> Option<usize> {
        let leads = |process: &super::node::Process| process.leads && process.serving;
        self.nodes.iter().position(|node| node.process.as_ref().is_some_and(leads))
    }

    fn crash_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.crash(leader, true);
        }
    }

    /// In half of the cases also pauses the leader, which then does not know how long it was
    /// isolated.
    fn isolate_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.isolate(leader);
            if self.fault_random.percent(50) {
                self.pause(leader);
            }
        }
    }

    /// Pauses the leader for so long that the others may elect another one.
    fn pause_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.pause(leader);
        }
    }

    /// Names a possibly unsuitable successor, as an election or a leader that hands over may do. It
    /// is only a hint, which may cost time but nothing else.
    fn appoint(&mut self, node: usize) {
        let Some(leader) = self.leader() else { return };
        let shortest = |node: &usize| self.nodes[*node].durable;
        let voters = (0..self.nodes.len()).filter(|node| self.may_vote(*node));
        let last = voters.min_by_key(shortest).unwrap_or(node);
        let node = if self.fault_random.percent(50) { node } else { last };
        let Some(process) = &self.nodes[leader].process else { return };
        let (successor, life) = (Plan::id(node), self.nodes[leader].incarnation);
        if !process.driver.zab().quorum().is_voter(successor) {
            return;
        }
        let packet = Packet::Handover { successor };
        let bytes = Message::Packet(packet).encode().expect("it is short");
        self.log
            .fault(self.agenda.now(), || format!("node {node} is named as successor of {leader}"));
        for (connection, side) in self.network.connections_of(leader, life) {
            let other = self.network.connection(connection).map(|one| one.end(side.other()).node);
            if side == Side::Leader && other.is_some_and(|other| other < self.nodes.len()) {
                self.send(leader, connection as u64, &bytes);
            }
        }
    }

    /// Lets a client of the leader ask for a successor. In half of the cases a fault interrupts the
    /// transfer.
    fn transfer_leadership(&mut self, node: usize) {
        let Some(leader) = self.leader() else { return };
        let asks = |link: &Link| link.established && link.node == leader && link.alone.is_none();
        let client = self.clients.iter().position(|client| client.link.as_ref().is_some_and(asks));
        let Some(client) = client else { return };
        self.log
            .fault(self.agenda.now(), || format!("node {leader} is asked to hand over to {node}"));
        self.ask(client, ClientRequest::TransferLeader(Plan::id(node)));
        if self.fault_random.percent(50) {
            let delay = self.fault_random.between(0, 4 * self.plan.latency.max_us + 20_000);
            self.agenda.schedule_in(delay, Happening::Interrupt { node });
        }
    }

    fn crash_all(&mut self) {
        for node in 0..self.nodes.len() {
            self.crash(node, true);
        }
    }

    /// Starts a node's process.
    pub fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            return;
        }
        self.empty_if_restored(node);
        if self.nodes[node].power_is_off() {
            self.nodes[node].stop(true);
        }
        self.disturb(self.agenda.now());
        let newest = self.invariants.order.last();
        let went_astray = std::mem::take(&mut self.nodes[node].went_astray)
            || self.nodes[node].log_disk.last_write_was_misdirected();
        self.name_others(node);
        let started = self.nodes[node].start(&self.plan, node);
        self.counts.starts += 1;
        if self.nodes[node].power_is_off() {
            // The power failed during the start.
            self.nodes[node].went_astray = went_astray;
            self.nodes[node].stop(true);
            return self.agenda.schedule_in(1_000, Happening::Start { node });
        }
        let found = match started {
            Ok(found) => found,
            Err(reason) => return self.cannot_start(node, &reason),
        };
        self.log.fault(self.agenda.now(), || {
            let (snapshot, last) = (found.snapshot, found.last_logged);
            format!("node {node} starts with a snapshot of {snapshot} and a log up to {last}")
        });
        if (went_astray || self.nodes[node].damaged) && found.incomplete {
            // The replica has detected the loss, and does not vote until it has caught up.
            self.nodes[node].promises.forget_history();
        }
        let promises = self.nodes[node].promises;
        let committed = self.invariants.order.last_before(found.current_epoch);
        let holds_all =
            holds_acknowledged(&found, &promises) && check_adopted(node, &found, committed).is_ok();
        if went_astray && !holds_all {
            // No replica can distinguish this from a write interrupted by a power failure.
            return self.cannot_start(node, "its last write was misdirected");
        }
        let check = check_found(node, &found, &promises)
            .and_then(|()| check_adopted(node, &found, committed))
            .and_then(|()| self.invariants.order.found(node, found.snapshot, &found.entries));
        self.check(check);
        if let Some(process) = &mut self.nodes[node].process {
            // An incomplete snapshot may contain anything committed by then.
            process.exact_from = if found.snapshot.0 > 0 { newest } else { found.snapshot };
            let begun = process.driver.begin();
            self.after_turn(node, begun);
        }
        self.look_at_links(node);
    }

    fn cannot_start(&mut self, node: usize, reason: &str) {
        self.log.fault(self.agenda.now(), || format!("node {node} cannot start: {reason}"));
        let state = &mut self.nodes[node];
        state.process = None;
        if state.damaged {
            // The administrator follows the message and empties the directory.
            self.counts.refused_starts += 1;
            self.empty(node);
        } else if !state.disk_fails {
            let detail = format!("node {node}: {reason}");
            self.check(violation("a node recovers from its disk", detail));
        }
        let delay = self.disturbed_time();
        self.agenda.schedule_in(delay, Happening::Start { node });
    }

    fn isolate(&mut self, node: usize) {
        let time = self.disturbed_time();
        // The clients may or may not stay connected.
        let others =
            if self.fault_random.percent(50) { self.nodes.len() } else { self.participants() };
        self.cut_off(node, others, time);
    }

    /// Removes the quorum for so long that members serve reads without it.
    fn lose_quorum(&mut self) {
        self.counts.quorums_lost += 1;
        let time = self.fault_random.between(3_000_000, 15_000_000);
        self.quorum_lost_until = self.agenda.now() + time;
        self.disturb(self.quorum_lost_until);
        self.log.fault(self.agenda.now(), || format!("no quorum is left for {} ms", time / 1_000));
        let survivor = self.fault_random.below(self.nodes.len());
        let what = self.fault_random.below(3);
        for node in 0..self.nodes.len() {
            match what {
                // They are isolated from each other but not from clients.
                0 => self.cut_off(node, self.nodes.len(), time),
                // They also restart, and only know what is on their disks.
                1 => {
                    self.cut_off(node, self.nodes.len(), time);
                    self.crash(node, true);
                }
                _ if node == survivor || self.nodes[node].process.is_none() => {}
                _ => {
                    self.counts.crashes += 1;
                    self.end_process(node, true);
                    self.agenda.schedule_in(time, Happening::Start { node });
                }
            }
        }
    }

    fn pause(&mut self, node: usize) {
        let time = self.disturbed_time();
        self.nodes[node].paused_until = self.agenda.now() + time;
        self.log.fault(self.agenda.now(), || {
            format!("node {node} is suspended for {} ms", time / 1_000)
        });
    }

    fn slow_down_disk(&mut self, node: usize) {
        let slowness_us = if self.fault_random.percent(30) {
            0
        } else {
            self.fault_random.between(1_000, 500_000)
        };
        self.set_slowness(node, slowness_us);
    }

    /// Shuts a node down cleanly, and schedules its restart.
    pub fn shut_down(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        self.log.fault(self.agenda.now(), || format!("node {node} is asked to shut down"));
        process.service.mailbox.push(znodefs_server::harness::CoreEvent::Stop);
        let all = process.service.connections.stop();
        for connection in &all {
            connection.close();
        }
        self.poke(node);
    }

    /// Handles a clean shutdown and schedules the restart.
    pub fn retire(&mut self, node: usize) {
        self.counts.handovers += 1;
        self.log.fault(self.agenda.now(), || format!("node {node} has shut down"));
        let state = &mut self.nodes[node];
        if let Some(mut log) = state.process.as_mut().and_then(|process| process.log.take()) {
            log.run_queued();
            state.durable = state.durable.max(log.durable_zxid());
            log.close();
        }
        self.end_process(node, false);
        let delay = self.disturbed_time();
        self.agenda.schedule_in(delay, Happening::Start { node });
    }

    /// Moves the wall clock, which may only affect the times of znodes.
    fn jump(&mut self, node: usize) {
        let by_ms = self.fault_random.between(0, 2 * DAY_MS as u64) as i64 - DAY_MS;
        self.log.fault(self.agenda.now(), || {
            format!("node {node}: its wall clock jumps by {by_ms} ms")
        });
        self.nodes[node].clock.jump(by_ms);
        self.counts.jumps += 1;
    }

    /// Replaces a node's disk with an empty one.
    pub fn empty(&mut self, node: usize) {
        self.log.fault(self.agenda.now(), || format!("node {node} is emptied"));
        self.counts.wipes += 1;
        let (data, log) = (self.random.next(), self.random.next());
        let plan: &Plan = &self.plan;
        let state = &mut self.nodes[node];
        state.data = znodefs_server::harness::MemoryDisk::new(data);
        state.log_disk = if plan.log_apart {
            znodefs_server::harness::MemoryDisk::at("/log", log)
        } else {
            state.data.clone()
        };
        state.promises = Promises::default();
        state.configured = Zxid::ZERO;
        state.adopted = znodefs::Epoch(0);
        state.damaged = false;
        state.disk_fails = false;
        self.bring_lines_up_to_date(node);
    }

    fn wipe(&mut self, node: usize) {
        if !self.may_lose(node) {
            return;
        }
        if self.nodes[node].process.is_some() {
            self.end_process(node, true);
            let delay = self.disturbed_time();
            self.agenda.schedule_in(delay, Happening::Start { node });
        }
        self.empty(node);
    }
}

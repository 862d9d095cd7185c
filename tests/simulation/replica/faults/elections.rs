//! Faults for members that keep their clients: elections in quick succession, and those in which a
//! member has a write whose fate it does not know.

use znodefs_core::zab::Event;

use crate::network::Side;
use crate::networked::NetworkEvent;
use crate::replica::client::Link;
use crate::replica::client::request::ClientRequest;
use crate::replica::plan::Plan;
use crate::replica::world::{Happening, World};

/// More snapshots than a member keeps the log for.
const BURSTS: u64 = 6;

impl World {
    /// Injects one of these faults.
    pub fn surprise_clients(&mut self) {
        let Some(leader) = self.leader() else { return };
        let client = self.fault_random.below(self.clients.len().max(1));
        let state = self.clients.get(client).filter(|one| one.silent_until <= self.agenda.now());
        let link = state.and_then(|state| state.link.as_ref());
        let link = link.filter(|link| link.established && link.alone.is_none());
        match (
            link.map(|link| link.node).filter(|node| *node != leader),
            self.fault_random.below(6),
        ) {
            (Some(node), 0..=1) => self.strand_write(client, node),
            (Some(node), 2) => self.rejoin_during_write(client, node, leader),
            (Some(node), 3) => self.miss_history(node, leader),
            _ => self.hand_over(),
        }
    }

    /// Lets the leader appoint a successor, which may soon do the same.
    pub fn hand_over(&mut self) {
        let now = self.agenda.now();
        let runs = |leader: &usize| self.nodes[*leader].paused_until <= now;
        let Some(leader) = self.leader().filter(|leader| runs(leader) && !self.is_healed()) else {
            return;
        };
        let successor = self.fault_random.below(self.nodes.len());
        self.hand_over_to(leader, successor);
        if self.fault_random.percent(40) {
            let delay = self.fault_random.between(0, self.round_trips_us(8));
            self.agenda.schedule_in(delay, Happening::HandOver);
        }
    }

    pub(super) fn hand_over_to(&mut self, leader: usize, successor: usize) {
        let (now, successor) = (self.agenda.now(), Plan::id(successor));
        let Some(process) = &mut self.nodes[leader].process else { return };
        let result = process.driver.step(Event::TransferLeader(successor));
        self.log.fault(now, || format!("node {leader} hands over"));
        self.disturb(now);
        self.plan_turn(leader, now);
        self.after_turn(leader, result);
    }

    /// Lets a client give a write up and move, while its member is cut off. The member returns after
    /// an election.
    fn strand_write(&mut self, client: usize, node: usize) {
        let moved_us = self.round_trips_us(4);
        let time = moved_us + self.fault_random.between(0, self.round_trips_us(10));
        self.disturb(self.agenda.now() + time);
        self.cut_off(node, self.nodes.len(), time);
        self.write_register(client);
        self.move_on(client);
        let delay = self.fault_random.between(moved_us / 2, time);
        self.agenda.schedule_in(delay, Happening::HandOver);
    }

    /// Lets a member lose its connection and return to the same leader, before the disks of the
    /// others have the write that it has forwarded.
    fn rejoin_during_write(&mut self, client: usize, node: usize, leader: usize) {
        let until = self.agenda.now() + self.round_trips_us(20);
        self.disturb(until);
        self.log.fault(self.agenda.now(), || format!("node {node} rejoins while other disks hang"));
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.nodes[other].disk_hangs_until = self.nodes[other].disk_hangs_until.max(until);
        }
        self.write_register(client);
        self.break_from_leader(node, leader, self.round_trips_us(1));
    }

    /// Cuts a member off while the others write much and restart, so that it may need a snapshot.
    fn miss_history(&mut self, node: usize, leader: usize) {
        let is_elsewhere = |link: &Link| link.established && link.node != node;
        let writer =
            self.clients.iter().position(|one| one.link.as_ref().is_some_and(is_elsewhere));
        let Some(client) = writer else { return };
        let time = self.round_trips_us(BURSTS) + 100_000;
        self.disturb(self.agenda.now() + time);
        self.break_from_leader(node, leader, 0);
        self.cut_off(node, self.nodes.len(), time);
        for burst in 0..BURSTS {
            self.agenda.schedule_in(time * burst / (BURSTS + 1), Happening::Burst { client });
        }
        self.agenda.schedule_in(time, Happening::RestartOthers { node });
    }

    /// Lets a client send enough writes for a snapshot.
    pub fn write_burst(&mut self, client: usize) {
        let state = &self.clients[client];
        if state.is_established() && !state.gone && !self.is_alone(client) {
            (0..10).for_each(|_| self.write_register(client));
        }
    }

    /// Restarts the processes of all other nodes at once.
    pub fn restart_others(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if self.nodes[other].process.is_some() && !self.is_healed() {
                self.log.fault(self.agenda.now(), || format!("node {other} is restarted"));
                self.end_process(other, false);
                self.agenda.schedule_in(1, Happening::Start { node: other });
            }
        }
    }

    fn break_from_leader(&mut self, node: usize, leader: usize, delay: u64) {
        for (connection, side) in self.network.connections_of(node, self.life_of(node)) {
            let known = self.network.connection(connection);
            if known.is_some_and(|one| one.end(Side::Leader).node == leader) {
                self.plan_in(delay, NetworkEvent::Reset { connection, side });
            }
        }
    }

    fn write_register(&mut self, client: usize) {
        let data = format!("{client}-{}", self.clients[client].next_xid);
        self.ask(client, ClientRequest::Set { path: "/r0".to_owned(), data, version: -1 });
    }

    /// Returns the time of round trips with a sync of a disk each.
    fn round_trips_us(&self, count: u64) -> u64 {
        count * (2 * self.plan.latency.max_us + 2_000)
    }
}

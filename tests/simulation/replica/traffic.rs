//! Connections and links between members, and between clients and members.

use znodefs_server::harness::{
    ClientConnection, Clock, LinkEvent, MemberEvent, PortEvent, WaitReason, client_connection, keys,
};

use super::node::Served;
use super::plan::Plan;
use super::world::{Happening, Phase, World};
use crate::network::{End, Wire};

impl World {
    /// Sends a notification, which may be lost.
    pub fn notify(&mut self, from: usize, to: usize, payload: Vec<u8>) {
        let lost = self.random.percent(self.network.loss_percent);
        let linked = self.nodes[from].process.as_ref().is_some_and(|process| process.links[to]);
        if lost || !linked || self.network.is_blocked(from, to) || self.nodes[to].process.is_none()
        {
            return;
        }
        let delay = self.network.delay_between(from, to, &mut self.random);
        self.agenda.schedule_in(delay, Happening::Notification { from, to, payload });
    }

    /// Delivers a notification.
    pub fn notified(&mut self, from: usize, to: usize, payload: Vec<u8>) {
        self.tell_of_link(to, LinkEvent::Message { peer: Plan::id(from), payload });
    }

    fn client_number(&self, participant: usize) -> Option<usize> {
        participant.checked_sub(self.nodes.len())
    }

    fn node_hears(&mut self, node: usize, connection: usize, mut payload: Vec<u8>) {
        let (life, mutation) = (self.nodes[node].incarnation, self.plan.mutation);
        let now = self.agenda.now();
        let Some(process) = self.process(node, life) else { return };
        if let Some(served) = process.clients.get_mut(&connection) {
            served.heard_us = (!served.is_new).then_some(now);
            if let Some(mutation) = mutation {
                let read_only = process.service.status.borrow().read_only;
                if served.is_new {
                    mutation.change_connect_request(&mut payload, read_only);
                } else {
                    mutation.change_request(&mut payload, &mut served.held);
                }
            }
            served.client.input().extend_from_slice(&payload);
            let session_id = served.client.connection().outbox().session_id;
            let serving = process.serving;
            if serving {
                self.invariants.sessions.touched(session_id, now);
            }
            return self.serve(node, life, connection);
        }
        let connection = connection as u64;
        let copies = process.shared_syncs.copies(connection, &payload);
        for payload in std::iter::repeat_n(payload, copies) {
            self.tell(node, MemberEvent::Port(PortEvent::Message { connection, payload }));
        }
    }

    /// Connects a member to another's quorum port.
    pub fn connect(&mut self, from: usize, life: u32, to: usize) {
        let delay = self.network.delay(&mut self.random);
        let Some(process) = self.process(from, life) else { return };
        let own = process.member_io.ensemble_id();
        let unknown = !process.member_io.knows_quorum_port(Plan::id(to));
        let other = self.nodes[to].process.as_ref().map(|process| process.member_io.ensemble_id());
        let strangers = matches!((own, other), (Some(own), Some(Some(other))) if own != other);
        let is_blocked = self.agenda.now() < self.nodes[to].port_blocked_until;
        if other.is_none()
            || unknown
            || strangers
            || is_blocked
            || !self.network.is_connected(from, to)
        {
            let delay = delay + if other.is_none() { 0 } else { 100_000 };
            self.agenda.schedule_in(delay, Happening::ConnectFailed { from, life, to });
            return;
        }
        let leader = (to, self.nodes[to].incarnation);
        let connection = self.network.connect((from, life), leader);
        let (number, peer) = (connection as u64, Plan::id(from));
        // This must precede anything that arrives on the connection.
        let event = PortEvent::Connected { connection: number, peer, outgoing: false };
        self.tell(to, MemberEvent::Port(event));
        let (connection, peer) = (number, Plan::id(to));
        self.tell(
            from,
            MemberEvent::Port(PortEvent::Connected { connection, peer, outgoing: true }),
        );
    }

    /// Reports a failed connection.
    pub fn connect_failed(&mut self, from: usize, life: u32, to: usize) {
        if self.process(from, life).is_some() {
            let (peer, reason) = (Plan::id(to), "not reached".into());
            self.tell(from, MemberEvent::Port(PortEvent::ConnectFailed { peer, reason }));
        }
    }

    /// Connects a client to a node. Returns the number of the connection, or `None` if the node
    /// does not accept it.
    pub fn dial(&mut self, client: usize, node: usize) -> Option<usize> {
        let participant = self.nodes.len() + client;
        let life = self.nodes[node].incarnation;
        if self.nodes[node].process.is_none() || !self.network.is_connected(participant, node) {
            return None;
        }
        let key = self.key_of(client);
        if keys::is_revoked(&self.process(node, life)?.service.database, &key) {
            self.counts.revoked_keys_rejected += 1;
            return None;
        }
        let connection = self.network.connect((participant, 0), (node, life));
        let (wall_ms, now_ms) = {
            let clock = &self.nodes[node].clock;
            (clock.wall_ms(), clock.monotonic_ms())
        };
        let process = self.process(node, life)?;
        let peer = ([127, 0, 0, 1], 40_000 + client as u16).into();
        let admitted = process.service.connections.admit(peer, wall_ms, now_ms).ok()?;
        keys::present(&admitted, &key);
        let client = ClientConnection::new(process.service.clone(), admitted);
        process.clients.insert(connection, Served::new(client));
        Some(connection)
    }

    /// Lets a replica process a client's connection, like its task.
    pub fn serve(&mut self, node: usize, life: u32, connection: usize) {
        let Some(process) = self.process(node, life) else { return };
        let Some(served) = process.clients.get_mut(&connection) else { return };
        served.planned = false;
        let mut output = Vec::new();
        let mut write = |bytes: &[u8]| {
            output.extend_from_slice(bytes);
            Ok(bytes.len())
        };
        let client = &mut served.client;
        let mut over = false;
        if served.is_new {
            match client.take_connect_request() {
                Ok(true) => served.is_new = false,
                Ok(false) => {}
                Err(_) => over = true,
            }
        }
        over = over || client.work(&mut write).is_err();
        while !over && matches!(client.waits_for(), Ok(WaitReason::Turn)) {
            over = client.work(&mut write).is_err();
        }
        match client.waits_for() {
            Ok(WaitReason::ToFinish) => {
                while client.write_output(&mut write).is_ok_and(|all| !all) {}
                over = true;
            }
            Ok(WaitReason::For { .. } | WaitReason::Turn) => {}
            Err(_) => over = true,
        }
        self.check_silence(node, connection);
        if !over {
            self.check_replies(node, connection, &output);
        }
        let Some(process) = self.process(node, life) else { return };
        if over && let Some(served) = process.clients.remove(&connection) {
            client_connection::forget(&process.service, served.client.connection());
        }
        if let Some(mutation) = self.plan.mutation {
            mutation.change_replies(&mut output);
        }
        if !output.is_empty() {
            self.transmit(node, connection, Wire::Message(output));
        }
        if over {
            self.close(node, connection);
        }
        self.poke(node);
    }
}

impl World {
    /// Clients have only one incarnation.
    pub fn life_of(&self, participant: usize) -> u32 {
        self.nodes.get(participant).map_or(0, |node| node.incarnation)
    }

    pub fn hear(&mut self, end: End, connection: usize, payload: Vec<u8>) {
        match self.client_number(end.node) {
            Some(client) => self.client_receives(client, connection, &payload),
            None => self.node_hears(end.node, connection, payload),
        }
    }

    pub fn connection_lost(&mut self, end: End, connection: usize) {
        if let Some(client) = self.client_number(end.node) {
            return self.client_loses(client, connection);
        }
        let Some(process) = self.process(end.node, end.incarnation) else { return };
        if let Some(served) = process.clients.remove(&connection) {
            client_connection::forget(&process.service, served.client.connection());
            return self.poke(end.node);
        }
        process.queues.remove(&(connection as u64));
        let (connection, reason) = (connection as u64, "lost".into());
        self.tell(end.node, MemberEvent::Port(PortEvent::Disconnected { connection, reason }));
    }

    pub fn check_link(&mut self, node: usize, peer: usize) {
        let up = self.nodes[peer].process.is_some()
            && self.network.is_connected(node, peer)
            && !self.are_strangers(node, peer)
            && self.are_acquainted(node, peer);
        let Some(process) = &mut self.nodes[node].process else { return };
        if process.links[peer] != up {
            process.links[peer] = up;
            let peer = Plan::id(peer);
            self.tell_of_link(
                node,
                if up {
                    LinkEvent::Connected { peer }
                } else {
                    LinkEvent::Lost { peer, reason: "lost".into() }
                },
            );
        }
    }

    pub fn participants(&self) -> usize {
        self.nodes.len() + self.clients.len()
    }

    pub fn is_healed(&self) -> bool {
        self.phase != Phase::Faults
    }

    pub fn way_changes(&mut self, from: usize, to: usize, blocked: bool) {
        self.disturb(self.agenda.now());
        self.log.fault(self.agenda.now(), || {
            let what = if blocked { "is blocked" } else { "is free" };
            format!("the route from {from} to {to} {what}")
        });
    }

    pub fn connection_breaks(&mut self, connection: usize) {
        self.log.fault(self.agenda.now(), || format!("connection {connection} breaks"));
    }

    pub fn disturb(&mut self, until: u64) {
        self.disturbed_us = self.disturbed_us.max(until);
    }
}

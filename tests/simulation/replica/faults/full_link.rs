//! Episodes in which one member is behind a link that carries less than the clients write, for
//! longer than their sessions last. The session of no running client may expire meanwhile.

use super::slowness::SlowLinks;
use crate::replica::invariants::violation;
use crate::replica::world::World;

/// The client that stays idle, at a learner whose connection to the leader is full.
const IDLE_CLIENT: usize = 1;

impl World {
    /// Begins such an episode, and returns its length in microseconds.
    pub fn begin_full_link(&mut self) -> u64 {
        let Some(leader) = self.leader() else { return 0 };
        let any = self.fault_random.below(self.nodes.len());
        let node = self.fault_random.pick(&[leader, any, any]);
        let length = self.fault_random.between(15_000_000, 45_000_000);
        self.fill_link(node, length);
        length
    }

    /// Puts a member behind a slow link for this time in microseconds.
    pub fn fill_link(&mut self, node: usize, length: u64) {
        let now = self.agenda.now();
        let bytes_per_second = self.fault_random.pick(&[100, 300, 1_000]);
        let socket_us = self.fault_random.pick(&[300_000, 3_000_000, 30_000_000]);
        self.slow_links =
            SlowLinks { until: now + length, bytes_per_second, node: Some(node), socket_us };
        if self.clients.get(IDLE_CLIENT).is_some_and(|client| client.silent_until <= now) {
            let is_leader = self.leader() == Some(node);
            self.clients[IDLE_CLIENT].idle_until = now + length;
            self.drop_link(IDLE_CLIENT);
            self.connect_client_to(IDLE_CLIENT, (node + usize::from(is_leader)) % self.nodes.len());
        }
        self.counts.full_links += 1;
        self.log.fault(now, || {
            format!(
                "node {node}: its link carries {bytes_per_second} bytes a second for {length} us"
            )
        });
    }

    /// Checks the sessions of running clients when one ends.
    pub fn check_sessions_on_full_link(&mut self) {
        let (now, SlowLinks { until, node, .. }) = (self.agenda.now(), self.slow_links);
        let (Some(node), true) = (node, now < until) else { return };
        let lost = self.clients.iter().position(|client| {
            let session = client.session.as_ref();
            let life = session.and_then(|session| self.invariants.sessions.life(session.id));
            life.is_some_and(|life| {
                let has_run = |at: u64| client.silent_until + 2 * self.plan.session_us_max() < at;
                life.expired_us.is_some_and(|at| client.silent_until == 0 || has_run(at))
            })
        });
        if let Some(client) = lost {
            let detail = format!("client {client}, with node {node} behind the link");
            self.check(violation("a full link ends no session", detail));
        }
    }
}

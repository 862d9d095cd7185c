//! Uses round trips to determine the start time of the clients' [leases](crate::shared::lease).
//! Receiving bytes is not enough, because on a saturated link they may be minutes old. A state
//! machine without I/O.
//!
//! ```text
//! learner                                              leader
//!    ── Report: my time, your last time, sessions ──▶  renews the sessions; the learner has
//!                                                      followed after "your last time"
//!    ◀── Renewal: my time, your time, quorum's age ──
//! the sessions were renewed after "your time"
//! ```
//!
//! Both messages use the quorum connection. While that connection is backed up, they are also sent
//! on the election link, which has no backlog. So neither forwarded writes nor proposals keep a
//! session from being renewed.
//!
//! Times are milliseconds of a monotonic clock. A member compares only times of its own clock, and
//! durations, so clocks need not be synchronized.

mod event;
mod leader;
mod learner;
#[cfg(test)]
mod tests;
mod timer;

use znodefs_wire::Epoch;

use crate::link::message::LeaseMessage;
use crate::shared::lease::LeaseStart;
pub(super) use event::{Clients, Effect, Event, Route, Voters};
use leader::Leader;
use learner::Learner;
use timer::Timer;

/// Who confirms the leases of a member that serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Its followers.
    Leader,
    /// Its leader.
    Learner,
}

/// The time in which a member serves under one leader.
struct Service {
    role: Role,
    epoch: Epoch,
    since_ms: u64,
    /// When a quorum last followed the leader. On a learner, not after its last answered report.
    quorum: LeaseStart,
}

/// The leases of a member. It has the state of both roles, since peers connect before it serves.
pub(super) struct LeaseKeeper {
    leader: Leader,
    learner: Learner,
    service: Option<Service>,
    timer: Timer,
    session_timeout_min_ms: u64,
}

impl LeaseKeeper {
    pub(super) fn new(ping_interval_ms: u64, session_timeout_min_ms: u64) -> LeaseKeeper {
        LeaseKeeper {
            leader: Leader::default(),
            learner: Learner::default(),
            service: None,
            timer: Timer::new(ping_interval_ms, session_timeout_min_ms),
            session_timeout_min_ms,
        }
    }

    /// Returns when an [`Event::Tick`] is due.
    pub(super) fn deadline(&self) -> Option<u64> {
        self.timer.deadline()
    }

    /// Processes an event, and appends its effects.
    pub(super) fn step(&mut self, now_ms: u64, event: Event<'_>, effects: &mut Vec<Effect>) {
        match event {
            Event::Connected { connection, peer, outgoing: true } => {
                self.learner.connected(connection, peer, now_ms);
            }
            Event::Connected { connection, peer, outgoing: false } => {
                self.leader.connected(connection, peer, now_ms);
            }
            Event::Disconnected(connection) => {
                self.leader.disconnected(connection);
                self.learner.disconnected(connection);
            }
            Event::PingSent { connection, sequence } => {
                self.leader.ping_sent(connection, sequence, now_ms);
            }
            Event::PingReceived { connection, sequence } => {
                self.leader.ping_answered(connection, sequence);
            }
            Event::Heartbeat(peer) if self.leader.knows(peer) || self.learner.knows(peer) => {
                self.timer.peer_is_busy(now_ms);
            }
            Event::Heartbeat(_) => {}
            Event::Serving { leads, epoch } => self.begin(leads, epoch, now_ms, effects),
            Event::NotServing => {
                self.timer.stop();
                self.learner.forget_clients();
                effects.extend(self.service.take().map(|_| Effect::Ended));
            }
            Event::Voters(voters) => {
                if let Some(service) = self.service.as_mut().filter(|it| it.role == Role::Leader) {
                    self.leader.update_quorum(service, &voters, now_ms, effects);
                }
            }
            Event::Tick(clients) => self.tick(clients, now_ms, effects),
            Event::Message { route, message, voters } => match (message, &mut self.service) {
                (LeaseMessage::Report(report), Some(service)) if service.role == Role::Leader => {
                    self.leader.on_report(service, route, report, &voters, now_ms, effects);
                }
                (LeaseMessage::Renewal(renewal), Some(service))
                    if service.role == Role::Learner =>
                {
                    self.learner.on_renewal(service, route, &renewal, now_ms, effects);
                }
                _ => {}
            },
        }
    }

    fn begin(&mut self, leads: bool, epoch: Epoch, now_ms: u64, effects: &mut Vec<Effect>) {
        let role = if leads { Role::Leader } else { Role::Learner };
        let quorum = LeaseStart::Unconfirmed;
        self.service = Some(Service { role, epoch, since_ms: now_ms, quorum });
        self.timer.stop();
        self.learner.forget_clients();
        effects.extend([Effect::Began { reports: role == Role::Learner }, Effect::Quorum(quorum)]);
    }

    fn tick(&mut self, clients: Clients<'_>, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(service) = &self.service else { return };
        if !self.timer.advance(now_ms) {
            return;
        }
        if !self.timer.is_excused(now_ms) {
            effects.extend(self.disconnect_unconfirmed(service, clients, now_ms));
        }
        let report = match service.role {
            Role::Leader => None,
            Role::Learner => self.learner.report(service, clients, now_ms, effects),
        };
        effects.push(Effect::Round(report));
    }

    /// Disconnects the clients whose lease has ended and will not be renewed soon, since nothing was
    /// confirmed for a third of their timeout. They have time to move to another member.
    fn disconnect_unconfirmed(
        &self,
        service: &Service,
        clients: Clients<'_>,
        now_ms: u64,
    ) -> Option<Effect> {
        // Under a new leader, the first round trip is still to come.
        let unconfirmed_ms = service.quorum.age_ms(now_ms).min(now_ms - service.since_ms);
        if unconfirmed_ms < self.session_timeout_min_ms / 3 {
            return None;
        }
        let due = clients.connections.values().filter(|connection| {
            let outbox = connection.outbox();
            outbox.timeout_ms / 3 <= unconfirmed_ms
                && connection.has_lease_ended(&outbox, service.quorum, || now_ms)
        });
        let connections: Vec<_> = due.cloned().collect();
        (!connections.is_empty()).then_some(Effect::Disconnect { connections, unconfirmed_ms })
    }
}

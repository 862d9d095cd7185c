//! Passes events to the state machine of [leases](crate::ensemble::leases), and executes its effects.

use tracing::warn;
use znodefs_core::zab::{Packet, PeerConnectionId, RoleKind};
use znodefs_wire::Epoch;

use super::Driver;
use crate::ensemble::CoreResult;
use crate::ensemble::leases::{Effect, Event, Route, Voters};
use crate::error::FatalError;
use crate::link::message::{ElectionMessage, LeaseMessage, Message, Report};

impl Driver {
    /// Passes on an event. Its effects, if any, wait for the next call that executes them.
    pub(super) fn notify_leases(&mut self, event: Event<'_>) {
        self.leases.step(self.now.monotonic_ms, event, &mut self.lease_effects);
    }

    /// Begins the leases when the member begins to serve.
    pub(super) fn begin_leases(&mut self, leads: bool, epoch: Epoch) -> CoreResult {
        self.notify_leases(Event::Serving { leads, epoch });
        self.execute_lease_effects()?;
        self.maintain_leases()
    }

    /// Reports, and disconnects clients whose leases have ended, if that is due. Called in each turn.
    pub(super) fn maintain_leases(&mut self) -> CoreResult {
        #[allow(clippy::redundant_closure, reason = "a variant is not generic over its lifetime")]
        self.notify_leases_with_voters(|voters| Event::Voters(voters));
        if self.shared.config.is_member() {
            let tick = Event::Tick(self.replica.clients());
            self.leases.step(self.now.monotonic_ms, tick, &mut self.lease_effects);
        }
        self.execute_lease_effects()
    }

    /// Passes on an event that needs the present state of the protocol.
    fn notify_leases_with_voters(&mut self, event: impl FnOnce(Voters<'_>) -> Event<'_>) {
        if !self.zab.is_serving() {
            return self.notify_leases(Event::NotServing);
        }
        let (own, synced) = (self.shared.config.server_id, self.zab.synced());
        let voters = Voters { own, quorum: self.zab.quorum(), synced: &synced };
        self.leases.step(self.now.monotonic_ms, event(voters), &mut self.lease_effects);
    }

    /// Takes note of a packet before it is sent.
    pub(super) fn before_sending(&mut self, to: &[PeerConnectionId], packet: &Packet) {
        if let Packet::Ping { sequence, .. } = *packet {
            for &PeerConnectionId(connection) in to {
                self.notify_leases(Event::PingSent { connection, sequence });
            }
        }
    }

    pub(super) fn on_lease_message(&mut self, route: Route, message: LeaseMessage) -> CoreResult {
        self.notify_leases_with_voters(|voters| Event::Message { route, message, voters });
        self.execute_lease_effects()
    }

    fn execute_lease_effects(&mut self) -> CoreResult {
        for effect in std::mem::take(&mut self.lease_effects) {
            match effect {
                Effect::Began { reports } => self.replica.begin_leases(reports),
                Effect::Ended => self.shared.backlogs.lock().clear(),
                Effect::Quorum(start) => {
                    self.shared.leases.quorum.set(start);
                    self.shared.leases.wake_waiting();
                }
                Effect::Renewed(connection, start) => connection.renewed.set(start),
                Effect::Disconnect { connections, unconfirmed_ms } => {
                    for connection in &connections {
                        connection.close();
                    }
                    warn!(
                        clients = connections.len(),
                        unconfirmed_ms,
                        "disconnected clients: the leader and its quorum do not confirm their sessions"
                    );
                }
                Effect::Round(report) => self.end_round(report)?,
                Effect::Answer { route, sessions, mut renewal } => {
                    renewal.ended = self.replica.renew_sessions(&sessions);
                    self.send_lease_message(route, LeaseMessage::Renewal(renewal))?;
                }
            }
        }
        Ok(())
    }

    /// Publishes the backlogs, keeps the sessions of connecting clients alive, and sends the report.
    fn end_round(&mut self, report: Option<(Vec<Route>, Report)>) -> CoreResult {
        let all = self.connections.iter();
        let backlogs = all.map(|(connection, one)| (one.peer, self.io.unsent_bytes(*connection)));
        *self.shared.backlogs.lock() = backlogs.collect();
        let connecting = self.replica.connecting_sessions();
        if self.zab.role() == RoleKind::Leading {
            self.replica.sessions_touched(&connecting);
        }
        let Some((routes, mut report)) = report else { return Ok(()) };
        report.sessions.splice(..0, connecting);
        for route in routes {
            self.send_lease_message(route, LeaseMessage::Report(report.clone()))?;
        }
        Ok(())
    }

    fn send_lease_message(&self, route: Route, message: LeaseMessage) -> CoreResult {
        let sent = match route {
            Route::Quorum(connection) => {
                Message::Lease(message).encode().map(|bytes| self.io.send(connection, &bytes))
            }
            Route::Election(peer) => {
                ElectionMessage::Lease(message).encode().map(|bytes| self.io.notify(peer, &bytes))
            }
        };
        sent.map_err(|error| FatalError::Encode("a renewal", error))
    }
}

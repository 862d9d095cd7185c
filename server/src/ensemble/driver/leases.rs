//! Finds out, by round trips, from when the [leases](crate::shared::lease) of clients run. Bytes that
//! arrive prove nothing: on a full link they may be minutes old.
//!
//! ```text
//! learner                                              leader
//!    ── Report: my time, your last time, sessions ──▶  renews the sessions; the learner has
//!                                                      followed after "your last time"
//!    ◀── Renewal: my time, your time, quorum's age ──
//! the sessions were renewed after "your time"
//! ```
//!
//! Both travel on the quorum connection. While that is late, they also take the election link, which
//! has no backlog. So neither forwarded writes nor proposals keep a session from being renewed.
//!
//! A leader up to version 0.6 answers no reports. Its learners name their sessions in their answers
//! to its pings, and have unlimited leases. For learners of these versions, a leader relies on pings.

use tracing::warn;
use znodefs::SessionId;
use znodefs_core::codec::CodecError;
use znodefs_core::zab::{Packet, PeerConnectionId, RoleKind, ServerId};

use super::Driver;
use crate::ensemble::CoreResult;
use crate::ensemble::message::{ANSWERS_REPORTS, LeaseMessage, Renewal, Report};
use crate::error::FatalError;
use crate::shared::lease::LeaseStart;

/// The number of reports within the shortest session timeout.
const REPORTS_PER_TIMEOUT: u64 = 8;

/// The shortest time between two reports in milliseconds.
const INTERVAL_MIN_MS: u64 = 10;

/// The way on which a message has arrived, and on which it is answered.
#[derive(Clone, Copy)]
pub(super) enum Route {
    Quorum(u64),
    Election(ServerId),
}

/// The round trips on one quorum connection. Times are milliseconds of the monotonic clock.
#[derive(Default)]
pub(in crate::ensemble) struct RoundTrips {
    /// Leader: a time after which the learner has still followed. Learner: when it connected.
    followed_ms: u64,
    /// Leader: the number of a ping without an answer, and when it was sent.
    ping: Option<(u64, u64)>,
    /// Learner: whether the leader answers reports.
    reports: bool,
    /// Learner: when it sent the last report, unless that was answered on this connection.
    unanswered_ms: Option<u64>,
    /// Learner: the leader's time in its newest renewal.
    renewal_ms: u64,
}

impl RoundTrips {
    pub(super) fn new(now_ms: u64) -> RoundTrips {
        RoundTrips { followed_ms: now_ms, ..RoundTrips::default() }
    }
}

/// When a member reports and looks at its leases, in milliseconds of the monotonic clock.
pub(super) struct LeaseTimer {
    interval_ms: u64,
    /// `None` while the member does not serve clients.
    last_ms: Option<u64>,
    /// Until when clients stay connected without a confirmation.
    excused_until_ms: u64,
    serving_since_ms: u64,
}

impl LeaseTimer {
    /// Chooses an interval in which a ping comes first, so that reports cause no wakeups of their own.
    pub(super) fn new(ping_interval_ms: u64, session_timeout_min_ms: u64) -> LeaseTimer {
        let interval_ms = (ping_interval_ms * 5 / 4)
            .min(session_timeout_min_ms / REPORTS_PER_TIMEOUT)
            .max(INTERVAL_MIN_MS);
        LeaseTimer { interval_ms, last_ms: None, excused_until_ms: 0, serving_since_ms: 0 }
    }

    pub(super) fn next_due_ms(&self) -> u64 {
        self.last_ms.map_or(u64::MAX, |last_ms| last_ms + self.interval_ms)
    }

    /// Returns whether most of the interval has passed, and then begins the next one.
    fn advance(&mut self, now_ms: u64) -> bool {
        let elapsed_ms = self.last_ms.map_or(self.interval_ms, |last_ms| now_ms - last_ms);
        if elapsed_ms > 2 * self.interval_ms {
            // The answers may wait in the sockets of a member that was paused.
            self.excuse(now_ms + 2 * self.interval_ms);
        }
        let is_due = elapsed_ms >= self.interval_ms * 3 / 4;
        if is_due {
            self.last_ms = Some(now_ms);
        }
        is_due
    }

    fn excuse(&mut self, until_ms: u64) {
        self.excused_until_ms = self.excused_until_ms.max(until_ms);
    }
}

impl Driver {
    /// Returns the connection to a leader that answers reports.
    fn reporting_connection(&self) -> Option<u64> {
        let mut all = self.connections.iter();
        all.find(|(_, one)| one.round_trips.reports).map(|(connection, _)| *connection)
    }

    /// Returns whether this learner sends reports, and so names no sessions in its answers to pings.
    pub(super) fn sends_reports(&self) -> bool {
        self.reporting_connection().is_some()
    }

    /// Begins the leases when the member begins to serve.
    pub(super) fn begin_leases(&mut self, leads: bool) -> CoreResult {
        let reports = self.sends_reports();
        self.replica.begin_leases(reports);
        self.shared.leases.quorum.set(if leads || reports {
            LeaseStart::Unconfirmed
        } else {
            LeaseStart::Unlimited
        });
        self.lease_timer.last_ms = None;
        // The first round trip is still to come.
        self.lease_timer.serving_since_ms = self.now.monotonic_ms;
        self.maintain_leases()?;
        self.shared.leases.wake_waiting();
        Ok(())
    }

    /// Reports, and disconnects clients whose leases have ended, if that is due. Called in each turn.
    pub(super) fn maintain_leases(&mut self) -> CoreResult {
        if !self.zab.is_serving() {
            if self.lease_timer.last_ms.take().is_some() {
                self.shared.backlogs.lock().clear();
            }
            return Ok(());
        }
        if self.zab.role() == RoleKind::Leading {
            self.update_quorum_time();
        }
        let now_ms = self.now.monotonic_ms;
        if !self.shared.config.is_member() || !self.lease_timer.advance(now_ms) {
            return Ok(());
        }
        if self.lease_timer.excused_until_ms <= now_ms {
            let serving_ms = now_ms - self.lease_timer.serving_since_ms;
            self.replica.disconnect_unconfirmed_clients(&self.shared.leases, serving_ms);
        }
        let all = self.connections.iter();
        let backlogs = all.map(|(connection, one)| (one.peer, self.io.unsent_bytes(*connection)));
        *self.shared.backlogs.lock() = backlogs.collect();
        let connecting = self.replica.connecting_sessions();
        if self.zab.role() == RoleKind::Leading {
            self.replica.sessions_touched(&connecting);
        }
        self.report(connecting)
    }

    /// Keeps clients connected while a member is busy, since no other member could serve them sooner.
    pub(super) fn note_heartbeat(&mut self, from: ServerId) {
        if self.connections.values().any(|one| one.peer == from) {
            let until_ms = self.now.monotonic_ms + 2 * self.zab.ping_interval_ms();
            self.lease_timer.excuse(until_ms);
        }
    }

    /// Leader: takes note of a packet before it is sent.
    pub(super) fn before_sending(
        &mut self,
        to: &[PeerConnectionId],
        packet: &Packet,
    ) -> CoreResult {
        match packet {
            Packet::UpToDate { .. } => return self.send_whole(to, &ANSWERS_REPORTS),
            Packet::Ping { sequence, .. } => {
                for connection in to {
                    if let Some(one) = self.connections.get_mut(&connection.0) {
                        one.round_trips.ping.get_or_insert((*sequence, self.now.monotonic_ms));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Takes note of a packet that has arrived.
    pub(super) fn note_packet(&mut self, connection: u64, packet: &Packet) {
        let Some(one) = self.connections.get_mut(&connection) else { return };
        let trips = &mut one.round_trips;
        match packet {
            Packet::Ping { sequence, .. } if !one.outgoing => {
                if let Some((_, sent_ms)) = trips.ping.take_if(|(ping, _)| *ping <= *sequence) {
                    trips.followed_ms = trips.followed_ms.max(sent_ms);
                }
            }
            Packet::Revalidate { .. } if one.outgoing => {
                trips.reports |= *packet == ANSWERS_REPORTS
            }
            _ => {}
        }
    }

    pub(super) fn on_lease_message(
        &mut self,
        route: Route,
        message: Result<LeaseMessage, CodecError>,
    ) -> CoreResult {
        match (message, route) {
            (Ok(LeaseMessage::Report(report)), _) => return self.on_report(route, &report),
            (Ok(LeaseMessage::Renewal(renewal)), _) => self.on_renewal(route, &renewal),
            (Err(error), Route::Quorum(connection)) => {
                return self.reject(connection, &format!("malformed message: {error}"));
            }
            (Err(error), Route::Election(peer)) => {
                warn!(%peer, %error, "invalid message on the election link");
                self.io.break_link(peer, "invalid message");
            }
        }
        Ok(())
    }

    /// Returns the quorum connection to the sender of a message.
    fn connection_of(&self, route: Route, outgoing: bool) -> Option<u64> {
        let mut all = self.connections.iter().rev().filter(|(_, one)| one.outgoing == outgoing);
        let found = all.find(|(connection, one)| match route {
            Route::Quorum(own) => **connection == own,
            Route::Election(peer) => one.peer == peer,
        });
        found.map(|(connection, _)| *connection)
    }

    fn send_lease_message(&self, routes: &[Route], message: &LeaseMessage) -> CoreResult {
        let payload = message.encode().map_err(|error| FatalError::Encode("a renewal", error))?;
        for route in routes {
            match *route {
                Route::Quorum(connection) => self.io.send(connection, &payload),
                Route::Election(peer) => self.io.notify(peer, &payload),
            }
        }
        Ok(())
    }

    /// Learner: sends a report with these sessions and those of its clients.
    fn report(&mut self, mut sessions: Vec<(SessionId, i32)>) -> CoreResult {
        let reporting = self.connections.iter_mut().find(|(_, one)| one.round_trips.reports);
        let Some((connection, one)) = reporting else { return Ok(()) };
        let (sent_ms, renewal_ms) = (self.now.monotonic_ms, one.round_trips.renewal_ms);
        let is_late = one.round_trips.unanswered_ms.replace(sent_ms).is_some();
        let routes = [Route::Quorum(*connection), Route::Election(one.peer)];
        sessions.extend(self.replica.sessions_to_report());
        let report = Report { epoch: self.zab.current_epoch(), sent_ms, renewal_ms, sessions };
        self.send_lease_message(&routes[..=usize::from(is_late)], &LeaseMessage::Report(report))
    }

    /// Leader: renews the sessions of a report, and answers.
    fn on_report(&mut self, route: Route, report: &Report) -> CoreResult {
        let (epoch, sent_ms) = (self.zab.current_epoch(), self.now.monotonic_ms);
        let leads = self.zab.role() == RoleKind::Leading && self.zab.is_serving();
        let connection =
            self.connection_of(route, false).filter(|_| leads && report.epoch == epoch);
        let Some(one) = connection.and_then(|it| self.connections.get_mut(&it)) else {
            return Ok(());
        };
        let trips = &mut one.round_trips;
        trips.followed_ms = trips.followed_ms.max(report.renewal_ms.min(sent_ms));
        self.update_quorum_time();
        let quorum_age_ms = self.shared.leases.quorum.get().age_ms(sent_ms);
        let (report_ms, ended) = (report.sent_ms, self.replica.renew_sessions(&report.sessions));
        let renewal = Renewal { epoch, sent_ms, report_ms, quorum_age_ms, ended };
        self.send_lease_message(&[route], &LeaseMessage::Renewal(renewal))
    }

    /// Learner: extends the leases.
    fn on_renewal(&mut self, route: Route, renewal: &Renewal) {
        let connection = self.connection_of(route, true);
        let Some(one) = connection.and_then(|it| self.connections.get_mut(&it)) else { return };
        let trips = &mut one.round_trips;
        // On the election link, it may belong to an earlier connection.
        let is_current = renewal.epoch == self.zab.current_epoch()
            && (trips.followed_ms..=self.now.monotonic_ms).contains(&renewal.report_ms);
        if !is_current || !trips.reports || !self.zab.is_serving() {
            return;
        }
        if let Route::Quorum(_) = route {
            trips.unanswered_ms.take_if(|sent_ms| *sent_ms <= renewal.report_ms);
        }
        trips.renewal_ms = trips.renewal_ms.max(renewal.sent_ms);
        self.replica.sessions_renewed(renewal.report_ms, &renewal.ended);
        let leases = &self.shared.leases;
        let quorum_ms = LeaseStart::before(renewal.report_ms, renewal.quorum_age_ms);
        leases.quorum.set(quorum_ms.max(leases.quorum.get()));
        leases.wake_waiting();
    }

    /// Leader: publishes when a quorum last followed.
    fn update_quorum_time(&self) {
        let (own, synced) = (self.shared.config.server_id, self.zab.synced());
        let followed_ms = self.zab.quorum().reached_by_quorum(|id| {
            let of_member = self.connections.values().filter(|one| one.peer == id && !one.outgoing);
            match id == own {
                true => LeaseStart::Unlimited,
                false if !synced.contains(&id) => LeaseStart::Unconfirmed,
                // A newer connection may not have replaced the older one yet.
                false => of_member
                    .map(|one| one.round_trips.followed_ms)
                    .min()
                    .map_or(LeaseStart::Unconfirmed, LeaseStart::at),
            }
        });
        let leases = &self.shared.leases;
        let known_ms = leases.quorum.get();
        // A leader that was a quorum by itself has been one until now.
        let quorum_ms = followed_ms.max(known_ms.min(LeaseStart::at(self.now.monotonic_ms)));
        if quorum_ms != known_ms {
            leases.quorum.set(quorum_ms);
            leases.wake_waiting();
        }
    }
}

//! The side of a follower or observer: reports its clients, and extends their leases.
//!
//! Once a client has sent something, every report includes its session until the leader has
//! answered one of those reports. So reports may be lost, repeated or reordered.

use std::collections::BTreeMap;
use std::sync::Arc;

use znodefs_core::zab::ServerId;
use znodefs_wire::SessionId;

use super::{Clients, Effect, Route, Service};
use crate::link::message::{Renewal, Report};
use crate::shared::connection::{Connection, ConnectionId};
use crate::shared::lease::LeaseStart;

/// The connection to a leader.
struct Link {
    leader: ServerId,
    connected_ms: u64,
    /// When the last report was sent, unless it was answered on the quorum connection.
    unanswered_ms: Option<u64>,
    /// The leader's time in its newest renewal.
    renewal_ms: Option<u64>,
}

/// A connection whose client was heard after the last renewal of its session.
struct Unrenewed {
    connection: Arc<Connection>,
    session_id: SessionId,
    timeout_ms: i32,
    /// The time of the first report that names it.
    first_report_ms: u64,
}

#[derive(Default)]
pub(super) struct Learner {
    /// Zab closes all but one.
    links: BTreeMap<u64, Link>,
    unrenewed: BTreeMap<ConnectionId, Unrenewed>,
}

impl Learner {
    pub(super) fn connected(&mut self, connection: u64, leader: ServerId, now_ms: u64) {
        self.links.insert(
            connection,
            Link { leader, connected_ms: now_ms, unanswered_ms: None, renewal_ms: None },
        );
    }

    pub(super) fn disconnected(&mut self, connection: u64) {
        self.links.remove(&connection);
    }

    pub(super) fn knows(&self, peer: ServerId) -> bool {
        self.links.values().any(|link| link.leader == peer)
    }

    pub(super) fn forget_clients(&mut self) {
        self.unrenewed.clear();
    }

    /// Returns the next report with its routes, unless the leader is lost.
    pub(super) fn report(
        &mut self,
        service: &Service,
        clients: Clients<'_>,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<(Vec<Route>, Report)> {
        let (&connection, link) = self.links.iter_mut().next()?;
        let mut routes = vec![Route::Quorum(connection)];
        if link.unanswered_ms.replace(now_ms).is_some() {
            routes.push(Route::Election(link.leader));
        }
        // The start of the leader's clock claims nothing.
        let renewal_ms = link.renewal_ms.unwrap_or_default();
        for (session_id, connection) in clients.connections {
            if clients.local.contains(*session_id) {
                effects.push(Effect::Renewed(Arc::clone(connection), LeaseStart::at(now_ms)));
            } else if connection.outdated_renewal().is_some() {
                self.unrenewed.entry(connection.id).or_insert_with(|| Unrenewed {
                    connection: Arc::clone(connection),
                    session_id: *session_id,
                    timeout_ms: connection.outbox().timeout_ms as i32,
                    first_report_ms: now_ms,
                });
            }
        }
        let sessions = self.unrenewed.values().map(|it| (it.session_id, it.timeout_ms)).collect();
        Some((routes, Report { epoch: service.epoch, sent_ms: now_ms, renewal_ms, sessions }))
    }

    pub(super) fn on_renewal(
        &mut self,
        service: &mut Service,
        route: Route,
        renewal: &Renewal,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let &Renewal { epoch, sent_ms, report_ms, quorum_age_ms, ref ended } = renewal;
        let newest = self.links.iter_mut().rfind(|(id, link)| route.matches(**id, link.leader));
        let Some((_, link)) = newest else { return };
        // On the election link, it may belong to an earlier connection.
        if epoch != service.epoch || !(link.connected_ms..=now_ms).contains(&report_ms) {
            return;
        }
        if let Route::Quorum(_) = route {
            link.unanswered_ms.take_if(|unanswered_ms| *unanswered_ms <= report_ms);
        }
        link.renewal_ms = link.renewal_ms.max(Some(sent_ms));
        self.unrenewed.retain(|_, Unrenewed { connection, session_id, first_report_ms, .. }| {
            if report_ms < *first_report_ms {
                return true;
            }
            if ended.binary_search(session_id).is_ok() {
                return false;
            }
            let renewed = connection.renewed.get().max(LeaseStart::at(report_ms));
            effects.push(Effect::Renewed(Arc::clone(connection), renewed));
            report_ms <= connection.last_heard.get()
        });
        service.quorum = service.quorum.max(LeaseStart::before(report_ms, quorum_age_ms));
        effects.push(Effect::Quorum(service.quorum));
    }
}

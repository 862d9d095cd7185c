//! Reconfiguration: changing the members of a running ensemble. See Alexander Shraer, Benjamin
//! Reed, Dahlia Malkhi, Flavio Junqueira: "Dynamic Reconfiguration of Primary/Backup Clusters", ATC
//! 2012.
//!
//! A reconfiguration is a transaction, and its zxid is the version of the new configuration:
//!
//! - A replica with the transaction **in its log** needs a quorum of the old and one of the new
//!   configuration for all decisions
//!   ([`QuorumVerifier::Joint`](super::quorum::QuorumVerifier::Joint)). Once it knows that the
//!   transaction is **committed**, it needs only one of the new configuration. TRUNC of the
//!   transaction restores the old configuration, and SNAP brings the configuration of the snapshot.
//!   The driver also stores the committed configuration in a file, so that a replica does not ask
//!   removed members for votes after a restart.
//! - The request processor rejects a reconfiguration until the previous one is committed. So only
//!   the last one in a log may be uncommitted.
//! - The **leader** decides who votes. A learner that becomes a voter receives the uncommitted
//!   proposals on its existing connection, and acknowledges proposals as soon as the transaction is
//!   in its log. The leader ignores acknowledgements of a learner that lost its vote. LEADERINFO
//!   tells a learner whether its promise counts. It must keep a promise that counts even if it does
//!   not know that it is a voter, because another leader may count it too.
//! - A leader that loses its vote appoints the new voter with the longest log as its successor,
//!   which begins the next epoch. It first waits up to 20 ms until the others have the transaction.
//! - A replica that is **not a member** (one that joins or was removed) behaves like an observer.
//!   It learns the committed configuration from election notifications.
//! - During an election, a replica that is not a voter repeats the best vote it receives. A replica
//!   with the transaction in its log may need votes of members that have not received it. They
//!   may not know its address either, so its notifications include the uncommitted configuration.
//!
//! After the commit, a quorum of the new configuration is enough: a quorum of the old one has the
//! transaction, so a leader that still uses the old configuration finds a replica with a longer log
//! in any quorum and steps down during discovery.

use znodefs_wire::Zxid;

use super::event::PeerConnectionId;
use super::leader::{HandlerPhase, Leader, Next};
use super::packet::{LogEntry, Packet};
use super::quorum::ServerId;
use super::state::ZabState;

impl Leader {
    /// Starts sending proposals to learners that became voters. `before` is the end of the log
    /// before the reconfiguration.
    pub(super) fn promote_voters(&mut self, state: &mut ZabState, before: Zxid) {
        let to: Vec<PeerConnectionId> = self
            .connections(|handler| handler.observer && state.quorum.is_voter(handler.sid))
            .into_vec();
        for connection in to {
            let Some(handler) = self.learners.get_mut(&connection) else { continue };
            handler.observer = false;
            if handler.phase.is_forwarding() {
                let proposed: Vec<LogEntry> =
                    state.window.between(state.committed, before).cloned().collect();
                self.send_entries(state, connection, proposed);
            }
        }
    }

    /// Schedules the handover if this leader lost its vote, and has delivered the reconfiguration:
    /// one of its clients may wait for the reply.
    pub(super) fn plan_handover(&mut self, state: &ZabState) {
        if !state.is_voter() && state.delivered >= state.quorum.committed().version {
            self.hand_over_at.get_or_insert(state.now + state.settings.handover_wait_ms);
        }
    }

    /// Appoints a successor once all voters have the reconfiguration on disk or the wait timed out.
    pub(super) fn try_hand_over(&mut self, state: &mut ZabState) -> Next {
        let Some(at) = self.hand_over_at else { return Next::Stay };
        if state.is_voter() {
            // Another reconfiguration made it a voter again.
            self.hand_over_at = None;
            return Next::Stay;
        }
        let version = state.quorum.committed().version;
        let active = |handler: &&super::leader::LearnerHandler| {
            handler.phase == HandlerPhase::Active && state.quorum.is_voter(handler.sid)
        };
        let is_replicated = state.delivered >= version
            && self.learners.values().filter(active).all(|handler| handler.acked >= version);
        if !is_replicated && state.now < at {
            return Next::Stay;
        }
        match self.appoint_successor(state) {
            Some(successor) => Next::Appointed(successor),
            None => {
                self.hand_over_at = Some(state.now + state.settings.handover_wait_ms.max(1));
                Next::Stay
            }
        }
    }

    /// Appoints the requested voter, or else the one with the longest log, as the next leader.
    pub(super) fn appoint_successor(&mut self, state: &mut ZabState) -> Option<ServerId> {
        let may_lead = |sid| state.quorum.committed().is_voter(sid);
        let best = self
            .learners
            .values()
            .filter(|handler| handler.phase == HandlerPhase::Active && may_lead(handler.sid))
            .max_by_key(|handler| {
                (Some(handler.sid) == self.successor, handler.acked, handler.sid)
            });
        let successor = best.map(|handler| handler.sid)?;
        let to = self.connections(|handler| handler.phase == HandlerPhase::Active);
        state.send_all(to, Packet::Handover { successor });
        Some(successor)
    }
}

//! Messages besides transactions: forwarded requests, syncs, active sessions, and revalidation of
//! sessions. The driver manages the sessions.
//!
//! The leader answers a sync after a quorum has answered a later ping, which proves that it still
//! leads (ZOOKEEPER-1675), and after all earlier proposals are committed. One ping serves all
//! pending syncs. A sync that the driver [vouches for](Zab::vouch_for_sync) needs no disk.

use bytes::Bytes;
use znodefs_wire::{SessionId, Zxid};

use super::Zab;
use super::effect::Effect;
use super::event::PeerConnectionId;
use super::follower::Follower;
use super::leader::{HandlerPhase, Leader, Next, PendingSync};
use super::packet::{Packet, SyncToken};
use super::settings::PINGS_PER_TIMEOUT;
use super::state::ZabState;

/// The number of a learner's ping that answers none. The leader counts from 1.
const UNSOLICITED_PING: u64 = 0;

impl Zab {
    /// Lets the `sync` with this token, which must be the next event, complete without waiting for
    /// uncommitted proposals. No client can have seen those. The caller guarantees that none of
    /// them is a write of the requesting client or closes its session.
    pub fn vouch_for_sync(&mut self, token: SyncToken) {
        self.state.vouched = Some(token);
    }
}

impl Leader {
    /// Handles a forwarded request.
    pub(super) fn on_request(
        &mut self,
        state: &mut ZabState,
        connection: PeerConnectionId,
        payload: Bytes,
    ) -> Next {
        if let Some(handler) = self.learners.get(&connection)
            && self.next_zxid(state).is_some()
        {
            state.effects.push(Effect::Request { from: handler.sid, payload });
        }
        Next::Stay
    }

    /// Handles the revalidation of a session that moved to a learner.
    pub(super) fn on_revalidate(
        &mut self,
        state: &mut ZabState,
        connection: PeerConnectionId,
        session_id: SessionId,
        timeout_ms: i32,
    ) -> Next {
        if let Some(handler) = self.learners.get(&connection) {
            let from = handler.sid;
            let asked = Effect::RevalidateSession { connection, from, session_id, timeout_ms };
            state.effects.push(asked);
        }
        Next::Stay
    }

    /// Handles a sync from a learner or a local client.
    pub(super) fn on_sync(
        &mut self,
        state: &mut ZabState,
        learner: Option<PeerConnectionId>,
        token: SyncToken,
    ) -> Next {
        if !self.is_established() {
            return Next::Stay;
        }
        let sequence = self.ping_sequence + 1;
        let zxid = if state.vouched == Some(token) { state.committed } else { state.window.last() };
        self.syncs.push(PendingSync { learner, token, sequence, zxid });
        if self.confirming.is_none() {
            self.confirm(state);
        }
        self.answer_syncs(state);
        Next::Stay
    }

    fn confirm(&mut self, state: &mut ZabState) {
        self.ping(state);
        self.confirming = Some(self.ping_sequence);
    }

    /// Pings all learners.
    pub(super) fn ping(&mut self, state: &mut ZabState) {
        self.ping_sequence += 1;
        let to = self.connections(|_| true);
        let (sequence, peer_timeout_ms) = (self.ping_sequence, state.settings.peer_timeout_ms);
        let packet = Packet::Ping { sequence, peer_timeout_ms, touched: Vec::new() };
        state.send_all(to, packet);
    }

    /// Handles the answer to a ping.
    pub(super) fn on_pong(
        &mut self,
        state: &mut ZabState,
        connection: PeerConnectionId,
        sequence: u64,
        touched: Vec<(SessionId, i32)>,
    ) -> Next {
        if sequence == UNSOLICITED_PING {
            self.on_progress(state, connection);
        }
        let Some(handler) = self.learners.get_mut(&connection) else { return Next::Stay };
        handler.ponged = handler.ponged.max(sequence);
        if !touched.is_empty() {
            let from = handler.sid;
            state.effects.push(Effect::SessionsTouched { from, touched });
        }
        let has_received =
            matches!(handler.phase, HandlerPhase::Receiving(ping) if ping <= sequence);
        self.answer_syncs(state);
        if has_received { self.continue_history(state, connection) } else { Next::Stay }
    }

    /// Answers all syncs that are confirmed by a quorum and whose earlier proposals are committed.
    pub(super) fn answer_syncs(&mut self, state: &mut ZabState) {
        if self.syncs.is_empty() {
            return;
        }
        let confirmed = state.quorum.reached_by_quorum(|id| {
            if id == state.id {
                u64::MAX
            } else {
                self.handler(id)
                    .filter(|handler| handler.phase.is_synced())
                    .map_or(0, |handler| handler.ponged)
            }
        });
        let committed = state.committed;
        let is_due = |sync: &mut PendingSync| sync.sequence <= confirmed && sync.zxid <= committed;
        for sync in self.syncs.extract_if(.., is_due) {
            match sync.learner {
                None => state.complete_sync(sync.token, sync.zxid),
                Some(connection) => state.send(connection, Packet::Sync { token: sync.token }),
            }
        }
        if self.confirming.is_some_and(|sequence| sequence <= confirmed) {
            self.confirming = None;
            if self.syncs.last().is_some_and(|sync| sync.sequence > self.ping_sequence) {
                self.confirm(state);
            }
        }
    }
}

impl Follower {
    /// Requests a sync for a local client. The leader renews the touched sessions before it answers.
    pub(super) fn sync(&mut self, state: &mut ZabState, token: SyncToken) {
        if state.serving {
            if !state.touched.is_empty() {
                self.report(state, UNSOLICITED_PING);
            }
            self.send(state, Packet::Sync { token });
        }
    }

    /// Handles the answer to a sync. All commits that it covers have already arrived.
    pub(super) fn on_sync_answer(&mut self, state: &mut ZabState, token: SyncToken) -> Next {
        if !self.is_active() {
            return Next::Look("unexpected SYNC");
        }
        let zxid: Zxid = self.committed;
        state.complete_sync(token, zxid);
        self.deliver(state);
        Next::Stay
    }

    /// Answers a ping with the sessions that were active here.
    pub(super) fn on_ping(
        &mut self,
        state: &mut ZabState,
        sequence: u64,
        leader_timeout_ms: Option<u64>,
    ) -> Next {
        if let Some(theirs) = leader_timeout_ms {
            self.ping_interval_ms = self.ping_interval_ms.min(theirs / PINGS_PER_TIMEOUT);
            if let Some(own) = state.settings.peer_timeout_ms.filter(|_| self.is_active()) {
                self.peer_timeout_ms = own.max(theirs);
            }
        }
        self.report(state, sequence);
        Next::Stay
    }

    /// Returns whether the leader's next ping is late, for example because it waits after proposals.
    fn is_report_due(&self, now: u64) -> bool {
        self.knows_epoch() && self.reported_at + self.ping_interval_ms * 3 / 2 < now
    }

    /// Tells the leader that this replica makes progress, if no ping has asked for too long.
    pub(super) fn report_if_due(&mut self, state: &mut ZabState) {
        if self.is_report_due(state.now) {
            self.report(state, UNSOLICITED_PING);
        }
    }

    fn report(&mut self, state: &mut ZabState, sequence: u64) {
        self.reported_at = state.now;
        let touched = std::mem::take(&mut state.touched).into_iter().collect();
        self.send(state, Packet::Ping { sequence, peer_timeout_ms: None, touched });
    }

    /// Forwards the request of a local client.
    pub(super) fn forward(&mut self, state: &mut ZabState, payload: Bytes) {
        if state.serving {
            self.send(state, Packet::Request { payload });
        }
    }
}

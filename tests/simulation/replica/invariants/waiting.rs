//! Checks the connections of a member that has lost its leader: it sends nothing new on them, and
//! closes them a third of the session timeout after it last heard from another member.

use znodefs::wire::xid;
use znodefs_server::harness::{CoreEvent, MemberEvent, Phase, PortEvent};

use super::sessions::{DRIFT_PER_MILLE, ROUNDING_US};
use super::violation;
use crate::replica::plan::Plan;
use crate::replica::world::World;

impl World {
    /// Records whether a member has contact with its ensemble, before it processes these events.
    pub fn note_contact(&mut self, node: usize, events: &[CoreEvent]) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let hears = events.iter().any(|event| {
            let CoreEvent::Member(MemberEvent::Port(event)) = event else { return false };
            matches!(event, PortEvent::Message { .. } | PortEvent::Receiving { .. })
        });
        let is_quorum = process.driver.zab().quorum().has_quorum(|id| id == Plan::id(node));
        if process.serving && (hears || is_quorum) {
            process.contact_us = self.agenda.now();
        }
    }

    /// Checks how long a member's clients have waited, after each of its turns.
    pub fn look_at_waiting_clients(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let serves = process.service.status.borrow().serves_any_client();
        let waited_us = self.agenda.now() - process.contact_us;
        let mut check = Ok(());
        for served in process.clients.values_mut() {
            if serves {
                served.sendable = None;
                continue;
            }
            let sendable = served.client.sent_bytes() + served.client.unsent_bytes();
            served.sendable.get_or_insert(sendable);
            let outbox = served.client.connection().outbox();
            let patience_us = outbox.timeout_ms * (1_000 + DRIFT_PER_MILLE) / 3 + ROUNDING_US;
            if outbox.phase == Phase::Established && waited_us > patience_us {
                let (session, timeout_ms) = (outbox.session_id, outbox.timeout_ms);
                let detail = format!("{session} at node {node}: {waited_us} us of {timeout_ms} ms");
                check = violation("a client waits at most a third of its timeout", detail);
            }
        }
        self.check(check);
    }

    /// Checks the frames that a member has sent on a connection which stays open.
    pub fn check_replies(&mut self, node: usize, connection: usize, mut frames: &[u8]) {
        let mut has_reply = false;
        while let Some((length, rest)) = frames.split_first_chunk() {
            has_reply |= !rest.starts_with(&xid::NOTIFICATION.to_be_bytes());
            frames = rest.get(u32::from_be_bytes(*length) as usize..).unwrap_or_default();
        }
        let process = self.nodes[node].process.as_mut().filter(|_| has_reply);
        let Some(served) = process.and_then(|one| one.clients.get_mut(&connection)) else { return };
        let outbox = served.client.connection().outbox();
        let (session_id, timeout_ms, read_only) =
            (outbox.session_id, outbox.timeout_ms, outbox.read_only);
        drop(outbox);
        // A client that hangs may still get the replies to its old requests. The member's own time of
        // the last request does not tell: it is when the request was decoded, which may be much later.
        let now = self.agenda.now();
        let silence_ms = (now - *served.heard_us.get_or_insert(now)) / 1_000;
        if !read_only && silence_ms < timeout_ms / 2 {
            let check = self.invariants.sessions.replied(session_id, timeout_ms, node, now);
            self.check(check);
        }
    }

    /// Checks what a member has sent on a connection.
    pub fn check_silence(&mut self, node: usize, connection: usize) {
        let process = self.nodes[node].process.as_ref();
        let Some(served) = process.and_then(|one| one.clients.get(&connection)) else { return };
        let session = served.client.connection().outbox().session_id;
        // The reply to `closeSession` misleads no client.
        let life = self.invariants.sessions.life(session);
        if life.is_some_and(|life| life.closed.is_none())
            && served.sendable.is_some_and(|sendable| served.client.sent_bytes() > sendable)
        {
            let detail = format!("node {node} answers {session}");
            self.check(violation("a member without a leader answers nothing", detail));
        }
    }
}

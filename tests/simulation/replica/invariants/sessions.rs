//! Checks sessions: each one begins once, does not expire while its client is heard in time (except
//! during disturbances), and never returns. When it expires, its client has had no reply for a third
//! of its timeout, or the connection has closed with that reply, and the lease of its last `sync` has
//! run out.

use std::collections::BTreeMap;

use znodefs::{SessionId, Zxid};
use znodefs_core::txn::{Txn, TxnBody};

use super::{Check, violation};

/// How long the leader may take to learn of a client's activity: in ticks, and in microseconds for
/// the network.
const TOUCH_TICKS: u64 = 2;
const TOUCH_US: u64 = 600_000;
/// The maximum difference between two clocks, in per mille.
pub const DRIFT_PER_MILLE: u64 = 45;

/// Covers the rounding to milliseconds, in microseconds.
pub const ROUNDING_US: u64 = 3_000;

/// A session.
#[derive(Clone, Debug, Default)]
pub struct Life {
    pub closed: Option<Zxid>,
    /// When its expiry was proposed, in microseconds.
    pub expired_us: Option<u64>,
    /// When its last answered `sync` was sent, in microseconds.
    confirmed_us: u64,
    /// The timeout granted by the request processor in milliseconds.
    pub timeout_ms: u64,
    /// The shortest timeout that its client has ever asked for, in milliseconds.
    shortest_timeout_ms: u64,
    /// The last reply on a connection that stayed open: its time in microseconds, and the member.
    last_reply: Option<(u64, usize)>,
    /// When a serving member last heard from the client, in microseconds, newest last.
    touches: Vec<u64>,
}

impl Life {
    /// A lock holder kills its job five sixths of the timeout after it has sent its last answered `sync`.
    fn check_lease(&self, session_id: SessionId, ended_us: u64) -> Check {
        let lease_end_us = self.confirmed_us + self.shortest_timeout_ms * 1_000 * 5 / 6;
        if self.confirmed_us == 0 || lease_end_us <= ended_us {
            return Ok(());
        }
        let detail =
            format!("{session_id} ends at {ended_us} us, and its lease at {lease_end_us} us");
        violation("no session ends while its client's lease lasts", detail)
    }

    fn check_last_reply(&self, session_id: SessionId) -> Check {
        let Some((expired_us, (replied_us, node))) = self.expired_us.zip(self.last_reply) else {
            return Ok(());
        };
        // The lease and the timeout run on different clocks.
        let silence_us = self.shortest_timeout_ms * (1_000 / 3 - DRIFT_PER_MILLE);
        if replied_us + silence_us <= expired_us + ROUNDING_US {
            return Ok(());
        }
        let detail = format!(
            "node {node} answers {session_id} at {replied_us} us, which expires at {expired_us} us; \
             its timeout is {} ms",
            self.shortest_timeout_ms
        );
        violation("no client is told that its session lives while it expires", detail)
    }
}

/// All sessions.
pub struct Sessions {
    lives: BTreeMap<SessionId, Life>,
    touches: BTreeMap<SessionId, Vec<u64>>,
    pub tick_us: u64,
    /// The number of expired sessions.
    pub expired: u64,
    /// The number of expirations that were checked.
    pub judged: u64,
}

impl Sessions {
    /// Creates the initial state.
    pub fn new() -> Sessions {
        Sessions {
            lives: BTreeMap::new(),
            touches: BTreeMap::new(),
            tick_us: 0,
            expired: 0,
            judged: 0,
        }
    }

    /// Returns a session.
    pub fn life(&self, session_id: SessionId) -> Option<&Life> {
        self.lives.get(&session_id)
    }

    /// Records that a serving member heard from a client.
    pub fn touched(&mut self, session_id: SessionId, now: u64) {
        if session_id == SessionId(0) {
            return;
        }
        let touches = self.touches.entry(session_id).or_default();
        if touches.len() > 64 {
            touches.drain(..32);
        }
        touches.push(now);
    }

    /// Records a requested timeout, which applies from now on or slightly later, even if the client
    /// gets no reply.
    pub fn asked(&mut self, session_id: SessionId, timeout_ms: u64) {
        if let Some(life) = self.lives.get_mut(&session_id) {
            life.timeout_ms = life.timeout_ms.min(timeout_ms);
            life.shortest_timeout_ms = life.shortest_timeout_ms.min(timeout_ms);
        }
    }

    /// Records the reply to a `sync`, on which the lease of a lock holder rests.
    pub fn confirmed(&mut self, session_id: SessionId, sent_us: u64) {
        if let Some(life) = self.lives.get_mut(&session_id) {
            life.confirmed_us = sent_us;
        }
    }

    /// Records that a member has sent a reply on a connection with this timeout. A longer one than
    /// the leader may count with promises nothing.
    pub fn replied(
        &mut self,
        session_id: SessionId,
        timeout_ms: u64,
        node: usize,
        now: u64,
    ) -> Check {
        let Some(life) = self.lives.get_mut(&session_id) else { return Ok(()) };
        if timeout_ms <= life.shortest_timeout_ms {
            life.last_reply = Some((now, node));
        }
        life.check_last_reply(session_id)
    }

    /// Records the negotiated timeout.
    pub fn negotiated(&mut self, session_id: SessionId, timeout_ms: u64) {
        if let Some(life) = self.lives.get_mut(&session_id) {
            life.timeout_ms = timeout_ms;
        }
    }

    /// Checks a committed transaction, which was first logged at `proposed_us`.
    pub fn committed(
        &mut self,
        txn: &Txn,
        proposed_us: u64,
        _now: u64,
        disturbed_us: u64,
    ) -> Check {
        match &txn.body {
            TxnBody::CreateSession { timeout_ms } => {
                let timeout_ms = (*timeout_ms).max(0) as u64;
                let life = Life { timeout_ms, shortest_timeout_ms: timeout_ms, ..Life::default() };
                if self.lives.insert(txn.session_id, life).is_some() {
                    let detail = format!("{} begins again at {}", txn.session_id, txn.zxid);
                    return violation("a session begins once", detail);
                }
                Ok(())
            }
            TxnBody::CloseSession { .. } => {
                let touches = self.touches.remove(&txn.session_id).unwrap_or_default();
                let Some(life) = self.lives.get_mut(&txn.session_id) else {
                    let detail = format!("{} ends and never began", txn.session_id);
                    return violation("only created sessions end", detail);
                };
                if life.closed.is_some() {
                    // The client has closed the session while it expired.
                    return Ok(());
                }
                life.closed = Some(txn.zxid);
                life.touches = touches;
                if txn.xid != 0 {
                    return Ok(());
                }
                self.expired += 1;
                life.expired_us = Some(proposed_us);
                if proposed_us < life.confirmed_us {
                    let detail = format!("{} ends at {}", txn.session_id, txn.zxid);
                    return violation("a sync confirms no session that is expiring", detail);
                }
                life.check_lease(txn.session_id, proposed_us)?;
                life.check_last_reply(txn.session_id)?;
                self.check_expiry(txn, proposed_us, disturbed_us)
            }
            _ => Ok(()),
        }
    }

    fn check_expiry(&mut self, txn: &Txn, at: u64, disturbed_us: u64) -> Check {
        let Some(life) = self.lives.get(&txn.session_id) else { return Ok(()) };
        let timeout_us = life.timeout_ms * 1_000;
        let delay_us = TOUCH_TICKS * self.tick_us + TOUCH_US;
        let quiet_us = timeout_us + 2 * delay_us;
        if disturbed_us + quiet_us > at {
            return Ok(());
        }
        self.judged += 1;
        let from = at - timeout_us + timeout_us * DRIFT_PER_MILLE / 1_000 + 2_000;
        let to = at.saturating_sub(delay_us);
        match life.touches.iter().find(|touch| (from..to).contains(touch)) {
            None => Ok(()),
            Some(touch) => violation(
                "an active session does not expire",
                format!(
                    "{} expires {} ms after its last packet; its timeout is {} ms",
                    txn.session_id,
                    (at - touch) / 1_000,
                    life.timeout_ms
                ),
            ),
        }
    }
}

//! The invariants of complete replicas, one file per group of properties. They observe what members
//! append, deliver and acknowledge, and compare everything with a reference tree that is never
//! restored or replayed.

pub mod membership;
pub mod order;
pub mod read_only;
pub mod recovered;
pub mod requests;
pub mod sessions;
pub mod states;
pub mod waiting;
pub mod watches;

use znodefs::wire::membership::Member;
use znodefs::{Epoch, Zxid};

use membership::Membership;
use order::Order;
use read_only::ReadOnly;
use requests::Requests;
use sessions::Sessions;
use states::States;

/// A property that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property.
    pub invariant: &'static str,
    /// The evidence of the violation.
    pub detail: String,
}

/// The outcome of a check.
pub type Check = Result<(), Violation>;

/// Returns a violation.
pub fn violation(invariant: &'static str, detail: String) -> Check {
    Err(Violation { invariant, detail })
}

/// The state of all checks.
pub struct Invariants {
    /// The histories, their total order, and the state after each transaction.
    pub order: Order,
    /// The outcomes of requests.
    pub requests: Requests,
    /// The sessions.
    pub sessions: Sessions,
    /// The history of each znode.
    pub states: States,
    /// The read-only service without a quorum.
    pub read_only: ReadOnly,
    /// The configurations of the ensemble.
    pub membership: Membership,
}

impl Invariants {
    /// Creates the initial state.
    pub fn new(founders: Vec<Member>) -> Invariants {
        Invariants {
            order: Order::new(),
            requests: Requests::new(),
            sessions: Sessions::new(),
            states: States::new(),
            read_only: ReadOnly::new(),
            membership: Membership::new(founders),
        }
    }

    /// Records transactions that a member delivers in this epoch. Those delivered for the first
    /// time are committed.
    pub fn deliver(
        &mut self,
        (node, epoch): (usize, Epoch),
        zxids: &[Zxid],
        now: u64,
        disturbed_us: u64,
    ) -> Check {
        for zxid in zxids {
            let Some(txn) = self.order.deliver(node, *zxid)? else { continue };
            self.states.apply(&txn)?;
            self.order.commit(*zxid, epoch, self.states.digest(), txn.clone());
            self.membership.committed(&txn);
            self.requests.committed(&txn)?;
            self.read_only.committed(&txn)?;
            let proposed_us = self.order.proposed_us(*zxid);
            self.sessions.committed(&txn, proposed_us, now, disturbed_us)?;
        }
        Ok(())
    }
}

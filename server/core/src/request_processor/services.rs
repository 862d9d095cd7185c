//! Limits the bytes of markers and lock queues that each service stores outside of its directories.
//! No I/O.

use hashbrown::HashMap;
use znodefs_wire::ErrorCode;

use super::RequestContext;
use super::outstanding::{NodeState, OutstandingChanges};
use crate::rights::is_outside;

/// The maximum bytes of the markers, queues and contenders of one service, on all of its machines.
const BYTES_MAX: i64 = 8 << 20;

/// How often a service near its limit makes the leader look for znodes that are gone.
const SWEEP_INTERVAL_MS: u64 = 1000;

/// The number of records by which a [`Ledger`] may grow before the next sweep, besides doubling.
const SWEEP_STEP: usize = 1024;

/// The znodes that services have written outside of their directories, where no quota counts them.
/// A new leader begins with none.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    by_service: HashMap<String, Account>,
    /// The number of paths in all accounts, and the number at which they are swept.
    records: usize,
    sweep_at: usize,
    swept_ms: i64,
}

#[derive(Debug, Default)]
struct Account {
    /// The sizes by path. It includes deleted znodes until the next sweep.
    znodes: HashMap<String, i64>,
    bytes: i64,
}

impl Ledger {
    /// Forgets the znodes that are gone, if that is due. Call it between requests, since a deletion
    /// in a multi may be undone.
    pub(super) fn sweep(&mut self, context: &RequestContext<'_>, outstanding: &OutstandingChanges) {
        let Some(service) = context.rights.service_name() else { return };
        let is_near = self.by_service.get(service).is_some_and(|it| it.bytes > BYTES_MAX / 2);
        // The clock may have been set back.
        let is_late = context.time_ms.abs_diff(self.swept_ms) >= SWEEP_INTERVAL_MS;
        if self.records < self.sweep_at && !(is_near && is_late) {
            return;
        }
        self.by_service.retain(|_, Account { znodes, bytes }| {
            znodes.retain(|path, _| outstanding.exists(context.tree, path));
            *bytes = znodes.values().sum();
            !znodes.is_empty()
        });
        self.records = self.by_service.values().map(|account| account.znodes.len()).sum();
        self.sweep_at = 2 * self.records + SWEEP_STEP;
        self.swept_ms = context.time_ms;
    }

    /// Counts a znode that a request creates or enlarges. Fails if a service exceeds its limit.
    pub(super) fn charge(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        node: &NodeState,
    ) -> Result<(), ErrorCode> {
        let Some(service) = context.rights.service_name().filter(|_| is_outside(path)) else {
            return Ok(());
        };
        let account = self.by_service.entry_ref(service).or_default();
        // The request may still fail, which leaves the znode as it was.
        let former = account.znodes.get(path).copied();
        let size = node.size(path).max(former.unwrap_or(0));
        let bytes = account.bytes + size - former.unwrap_or(0);
        if bytes > BYTES_MAX {
            return Err(ErrorCode::QuotaExceeded);
        }
        account.bytes = bytes;
        account.znodes.insert(path.into(), size);
        self.records += usize::from(former.is_none());
        Ok(())
    }
}

//! Prepares transactions and proposes them.

pub(super) mod expiry;

use znodefs_core::RequestProcessor;
use znodefs_core::codec;
use znodefs_core::request_processor::EpochUsedUp;
use znodefs_core::txn::{Txn, TxnBody};
use znodefs_wire::{ErrorCode, Zxid};

use super::{Effects, Replica};
use crate::error::FatalError;
use crate::shared::metrics::Limit;

impl Replica {
    /// Prepares a transaction. Returns `None` if the epoch has no zxids left: the leader is then
    /// already stepping down (ZOOKEEPER-1277).
    pub(super) fn prepare<T>(
        &mut self,
        prepare: impl FnOnce(&mut RequestProcessor) -> Result<T, EpochUsedUp>,
    ) -> Option<T> {
        prepare(&mut self.processor).ok()
    }

    /// Counts writes rejected by a quota or by the limit on ephemeral znodes.
    pub(super) fn count_limited(&self, txn: &Txn) {
        let is_quota = |&code: &i32| code == ErrorCode::QuotaExceeded.code();
        let is_limited = match &txn.body {
            TxnBody::Error(code) => is_quota(code),
            TxnBody::MultiError(codes) => codes.iter().any(is_quota),
            _ => false,
        };
        if is_limited {
            self.metrics.add_limited(Limit::Quotas);
        }
    }

    /// Proposes a transaction to the ensemble.
    pub(super) fn propose(&mut self, txn: Txn, effects: &mut Effects) {
        let batch = &mut effects.append;
        let start = batch.bytes.len();
        if let Err(error) = codec::encode_into(&txn, &mut batch.bytes) {
            effects.fatal = Some(FatalError::Encode("a transaction", error));
            return;
        }
        let size = batch.bytes.len() - start;
        self.metrics.add_proposal(size);
        batch.ends.push((txn.zxid, batch.bytes.len()));
        self.time_creations(&txn);
        self.proposed.push_back(txn);
    }

    /// Leader: returns whether a reconfiguration is prepared and not applied yet.
    pub(crate) fn is_reconfiguring(&self) -> bool {
        self.proposed.iter().any(|txn| matches!(txn.body, TxnBody::Reconfig { .. }))
    }

    /// Leader: closes an open tree to all but writers (`ssl.roles`), before the first request.
    pub(crate) fn propose_role_acls(&mut self, effects: &mut Effects) {
        if !self.config.authentication.has_roles() {
            return;
        }
        let prepared =
            self.processor.prepare_role_acls(&self.database.tree.read(), self.now.wall_ms);
        if let Ok(Some(txn)) = prepared {
            self.propose(txn, effects);
        }
    }

    pub(super) fn last_applied(&self) -> Zxid {
        self.database.tree.read().last_applied()
    }
}

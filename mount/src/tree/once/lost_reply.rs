//! Finds out what became of a change after its call has given up waiting for the reply.

use znodefs_client::Operations;
use znodefs_wire::Zxid;

use super::{HOST, Marker};
use crate::failure::{Failure, Result};
use crate::tree::change::is_unknown_outcome;
use crate::tree::{CallProgress, Tree};

/// The last change of a call, if a reply to it was lost.
#[derive(Clone)]
pub(crate) struct LostReply(Evidence);

#[derive(Clone)]
enum Evidence {
    /// The change may have been applied, or may still be. No other change gets this marker.
    Marker(Marker),
    Applied(Zxid),
}

/// What became of a change.
#[derive(Clone, Copy)]
pub(crate) enum Verdict {
    Applied(Zxid),
    NeverApplied,
    /// The change had no marker, or another client has deleted or overwritten it.
    Unknown,
}

/// Records that the current call has lost the reply to the change with this marker.
pub(super) fn record(tree: &Tree, marker: &Marker) {
    if let Some(call) = CallProgress::current() {
        *call.lost_reply.lock() = Some(LostReply(Evidence::Marker(marker.clone())));
        call.unsettled.get_or_init(|| tree.shared.unsettled.raise(()));
    }
}

/// Records the result of the current call's change: its zxid, or `None` if it was not applied.
pub(super) fn resolved(applied: Option<Zxid>) {
    if let Some(call) = CallProgress::current() {
        let mut lost = call.lost_reply.lock();
        *lost = lost.take().and(applied).map(|zxid| LostReply(Evidence::Applied(zxid)));
    }
}

impl Tree {
    /// Waits until the calls that have lost a reply so far have ended.
    pub(crate) async fn settle_lost_replies(&self) {
        self.shared.unsettled.settle(None).await;
    }

    /// Makes sure that a change can no longer be applied, and returns whether it was. Retry it
    /// after an outage.
    pub(crate) async fn cancel(&self, lost: &LostReply) -> Result<Verdict> {
        let marker = match &lost.0 {
            Evidence::Marker(marker) => marker,
            Evidence::Applied(zxid) => return Ok(Verdict::Applied(*zxid)),
        };

        // The request may still be on its way to the leader. Only one of the two can set the marker.
        let root = self.at_real_root();
        let set = root.set_data(&marker.path, Some(HOST.clone()), Some(marker.version)).await;
        let verdict = match set.map_err(Failure::from) {
            Ok(_) => Verdict::NeverApplied,
            Err(failure) if failure.is_transient() => return Err(failure),
            Err(_) => match self.find_applied(marker, &[]).await {
                Ok(Some(stat)) => Verdict::Applied(stat.mzxid),
                Ok(None) => Verdict::NeverApplied,
                Err(failure) if is_unknown_outcome(&failure) => Verdict::Unknown,
                Err(failure) => return Err(failure),
            },
        };
        drop(root.delete(&marker.path, None));
        Ok(verdict)
    }
}

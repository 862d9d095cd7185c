//! Checks durability: after any failure, a node's disk contains everything that the node has
//! acknowledged, unchanged.

use bytes::Bytes;
use znodefs::{Epoch, Zxid};
use znodefs_server::harness::RecoveredMember;

use super::{Check, violation};
use crate::replica::node::Promises;

/// The recovered state.
pub struct Found {
    pub accepted_epoch: Epoch,
    pub current_epoch: Epoch,
    pub last_logged: Zxid,
    /// Whether the replica has detected a missing committed transaction. It does not vote then.
    pub incomplete: bool,
    /// The zxid up to which the newest usable snapshot is complete.
    pub snapshot: Zxid,
    /// The log after the snapshot.
    pub entries: Vec<(Zxid, Bytes)>,
}

/// Reads the recovered state.
pub fn look_at(recovered: &RecoveredMember) -> Result<Found, String> {
    let history = recovered.history();
    let mut entries = Vec::new();
    recovered
        .replay(|zxid, payload| entries.push((zxid, Bytes::copy_from_slice(payload))))
        .map_err(|error| error.to_string())?;
    Ok(Found {
        accepted_epoch: history.accepted_epoch,
        current_epoch: history.current_epoch,
        last_logged: history.last_logged,
        incomplete: history.incomplete,
        snapshot: history.delivered,
        entries,
    })
}

/// Returns whether all acknowledged transactions were recovered.
pub fn holds_acknowledged(found: &Found, promises: &Promises) -> bool {
    holds(found, promises.acknowledged)
}

/// Returns whether a transaction was recovered.
fn holds(found: &Found, zxid: Zxid) -> bool {
    zxid <= found.snapshot || found.entries.iter().any(|(entry, _)| *entry == zxid)
}

/// Checks that the history of currentEpoch is complete up to `committed`, the last transaction
/// committed by leaders of earlier epochs (ZOOKEEPER-4643).
pub fn check_adopted(node: usize, found: &Found, committed: Zxid) -> Check {
    if holds(found, committed) {
        return Ok(());
    }
    let (epoch, last) = (found.current_epoch, found.last_logged);
    violation(
        "currentEpoch implies all earlier history",
        format!(
            "node {node} has adopted epoch {epoch} without {committed}; its log ends at {last}"
        ),
    )
}

/// Checks that everything acknowledged was recovered.
pub fn check_found(node: usize, found: &Found, promises: &Promises) -> Check {
    if found.accepted_epoch < promises.promised {
        let (promised, accepted) = (promises.promised, found.accepted_epoch);
        return violation(
            "a promise is backed by synced bytes",
            format!("node {node} promised {promised} and finds acceptedEpoch {accepted}"),
        );
    }
    if found.current_epoch < promises.adopted {
        let (adopted, current) = (promises.adopted, found.current_epoch);
        return violation(
            "an adopted epoch is backed by synced bytes",
            format!("node {node} acknowledged epoch {adopted} and finds currentEpoch {current}"),
        );
    }
    if !holds_acknowledged(found, promises) {
        let (acknowledged, last) = (promises.acknowledged, found.last_logged);
        return violation(
            "an acknowledgement is backed by synced bytes",
            format!("node {node} acknowledged {acknowledged} and finds a log up to {last}"),
        );
    }
    Ok(())
}

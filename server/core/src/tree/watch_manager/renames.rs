//! Detects whether a multi is a rename: it writes the data of the znodes that it deletes to other
//! paths. A client cannot tell that from the events, since it may not know the deleted data. No
//! I/O.

use znodefs_wire::filter::MARKER_PREFIX;

use crate::tree::DataTree;
use crate::txn::{Txn, TxnBody, TxnChange};

/// Returns whether each znode that a transaction creates or sets gets the value of its counterpart
/// at or below the znode that it deletes last. `tree` is the state before the transaction.
pub(super) fn is_rename(tree: &DataTree, txn: &Txn) -> bool {
    let TxnBody::Multi(changes) = &txn.body else { return false };
    let Some(TxnChange::Delete { path: from }) = changes.last() else { return false };
    let written = changes.iter().filter_map(|change| match change {
        TxnChange::Create { path, data, .. } | TxnChange::SetData { path, data, .. } => {
            (!path.starts_with(MARKER_PREFIX)).then_some((path, data.as_deref()))
        }
        _ => None,
    });
    let mut written = written.peekable();
    let Some(&(to, _)) = written.peek() else { return false };
    written.all(|(path, data)| {
        let below = path.strip_prefix(to.as_str());
        let Some(source) = below.and_then(|below| tree.node(&format!("{from}{below}"))) else {
            return false;
        };
        // A directory with zero bytes needs null data to remain one.
        let may_be_directory = path != to || source.stat().cversion != 0;
        match (source.data(), data) {
            (Some([]), None) => may_be_directory,
            (old, new) => old == new,
        }
    })
}

//! What a transaction does to single znodes.

use std::borrow::Cow;

use znodefs_core::txn::{Txn, TxnBody, TxnChange};

/// Returns the paths that a transaction changes.
pub(crate) fn changed_paths(txn: &Txn) -> Vec<&str> {
    match &txn.body {
        TxnBody::CloseSession { ephemerals } => ephemerals.iter().map(String::as_str).collect(),
        TxnBody::Change(change) => changed_path(change).into_iter().collect(),
        TxnBody::Multi(changes) => changes.iter().filter_map(changed_path).collect(),
        TxnBody::Reconfig { .. } => vec![znodefs_core::tree::CONFIG_PATH],
        TxnBody::Error(_) | TxnBody::MultiError(_) | TxnBody::CreateSession { .. } => Vec::new(),
    }
}

/// Returns what a transaction does to single znodes.
pub(crate) fn changes(txn: &Txn) -> Cow<'_, [TxnChange]> {
    match &txn.body {
        TxnBody::Change(change) => std::slice::from_ref(change).into(),
        TxnBody::Multi(changes) => changes.into(),
        TxnBody::CloseSession { ephemerals } => {
            ephemerals.iter().map(|path| TxnChange::Delete { path: path.clone() }).collect()
        }
        TxnBody::Reconfig { data, .. } => {
            let path = znodefs_core::tree::CONFIG_PATH.into();
            vec![TxnChange::SetData { path, data: Some(data.clone()), version: -1 }].into()
        }
        TxnBody::Error(_) | TxnBody::MultiError(_) | TxnBody::CreateSession { .. } => {
            Cow::default()
        }
    }
}

pub(crate) fn changed_path(change: &TxnChange) -> Option<&str> {
    match change {
        TxnChange::Create { path, .. }
        | TxnChange::Delete { path }
        | TxnChange::SetData { path, .. }
        | TxnChange::SetAcl { path, .. } => Some(path),
        TxnChange::Check => None,
    }
}

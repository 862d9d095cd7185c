//! One line of the history, with its differences.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use znodefs::timestamp::format_time;
use znodefs::{SessionId, Zxid, escape};
use znodefs_core::tree::{CONFIG_PATH, DataTree, OwnerKind};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};

use super::authors::Authors;
use crate::tools::report::difference;

/// What a transaction tells about its sender.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Sender {
    pub session: SessionId,
    pub xid: i32,
    /// The replica through which the request came; 0 without an ensemble.
    pub server: u8,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Change {
    zxid: Zxid,
    time_ms: i64,
    sender: Sender,
    /// The znode was ephemeral, and its session has expired or was closed.
    ends_session: bool,
    what: String,
    differences: Vec<String>,
}

/// Splits a transaction into transactions that change one znode each.
pub(super) fn steps(txn: &Txn) -> Vec<Txn> {
    let bodies = match &txn.body {
        TxnBody::Multi(changes) => changes.iter().cloned().map(TxnBody::Change).collect(),
        TxnBody::CloseSession { ephemerals } => {
            let delete = |path: &String| TxnBody::Change(TxnChange::Delete { path: path.clone() });
            ephemerals.iter().map(delete).collect()
        }
        other => vec![other.clone()],
    };
    bodies.into_iter().map(|body| Txn { body, ..*txn }).collect()
}

/// Describes one of the [`steps`] of `txn` if it changes a wanted znode; with the tree before it,
/// also its differences.
pub(super) fn describe(
    txn: &Txn,
    step: &Txn,
    before: Option<&DataTree>,
    is_wanted: impl Fn(&str) -> bool,
) -> Option<Change> {
    let (verb, path, data, acl) = match &step.body {
        TxnBody::Change(TxnChange::Create { path, data, .. }) => {
            ("create", &**path, data.as_deref(), None)
        }
        TxnBody::Change(TxnChange::SetData { path, data, .. }) => {
            ("set", &**path, data.as_deref(), None)
        }
        TxnBody::Change(TxnChange::Delete { path }) => ("delete", &**path, None, None),
        TxnBody::Change(TxnChange::SetAcl { path, acl, .. }) => {
            ("setAcl", &**path, None, Some(acl))
        }
        TxnBody::Reconfig { data, .. } => ("reconfig", CONFIG_PATH, Some(&data[..]), None),
        _ => return None,
    };
    if !is_wanted(path) {
        return None;
    }
    let kind = match &step.body {
        TxnBody::Change(TxnChange::Create { ephemeral_owner, .. })
            if OwnerKind::from_stored(*ephemeral_owner).is_ephemeral() =>
        {
            " (ephemeral)"
        }
        _ => "",
    };
    let differences = match (before.map(|tree| tree.node(path)), acl) {
        (Some(Some(old)), Some(acl)) => difference::of_acls(old.acl(), acl),
        (Some(old), _) => difference::of_values(old.and_then(|old| old.data()), data),
        (None, _) => Vec::new(),
    };
    Some(Change {
        zxid: step.zxid,
        time_ms: step.time_ms,
        sender: Sender { session: step.session_id, xid: step.xid, server: step.origin.server },
        ends_session: matches!(txn.body, TxnBody::CloseSession { .. }),
        what: format!("{verb} {}{kind}", escape::whole(path)),
        differences,
    })
}

impl Change {
    /// Estimates its size in memory, in bytes.
    pub(super) fn length(&self) -> usize {
        let lines = self.differences.iter().map(|line| size_of::<String>() + line.len());
        size_of::<Change>() + self.what.len() + lines.sum::<usize>()
    }

    pub(super) fn write(&self, authors: &Authors, out: &mut impl Write) -> io::Result<()> {
        let Change { zxid, what, .. } = self;
        let time = format_time(self.time_ms);
        let cause = if self.ends_session { "the servers, as its session ended: " } else { "" };
        writeln!(out, "{time}  {zxid}  {what}  by {cause}{}", authors.describe(self.sender))?;
        self.differences.iter().try_for_each(|line| writeln!(out, "  {line}"))
    }
}

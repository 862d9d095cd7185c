//! Reads the author that a mount reports for a change. Mounts write their host and the local user
//! into the marker of each change, which every replica logs.

use std::collections::HashMap;

use znodefs_client::escape;
use znodefs_common::history::{Sender, Ticket};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::SessionId;
use znodefs_wire::filter::MARKER_PREFIX;

/// Bounds the memory for the hosts, which each later marker names again.
const SESSIONS_MAX: usize = 10_000;

/// The host of each session, for changes that have no marker.
#[derive(Default)]
pub(super) struct Authors(HashMap<SessionId, String>);

/// Returns the lines in the marker of a change: the host, a version, and perhaps the user.
fn marker_lines(txn: &Txn) -> Option<impl Iterator<Item = &[u8]>> {
    let TxnBody::Multi(changes) = &txn.body else { return None };
    let TxnChange::SetData { path, data: Some(data), .. } = changes.first()? else { return None };
    path.starts_with(MARKER_PREFIX).then(|| data.split(|byte| *byte == b'\n'))
}

impl Authors {
    pub(super) fn learn(&mut self, txn: &Txn) {
        let host = marker_lines(txn).and_then(|mut lines| lines.next());
        let Some(host) = host.filter(|host| !host.is_empty()) else { return };
        if self.0.len() >= SESSIONS_MAX {
            self.0.clear();
        }
        let name = || escape::foreign(String::from_utf8_lossy(host)).to_string();
        self.0.entry(txn.session_id).or_insert_with(name);
    }

    /// Returns the sender of a transaction, without the proof of its ticket.
    pub(super) fn sender(&self, txn: &Txn) -> Sender {
        let uid = || str::from_utf8(marker_lines(txn)?.nth(2)?).ok()?.parse().ok();
        Sender {
            ticket: Ticket { session: txn.session_id, ..Ticket::default() },
            xid: txn.xid,
            server: txn.origin.server,
            reported_host: self.0.get(&txn.session_id).cloned(),
            reported_uid: uid(),
        }
    }
}

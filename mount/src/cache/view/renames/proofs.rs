//! Whether a transaction that looks like a rename is one. Without a *verdict*, a file that has
//! followed the transaction may be written only after its value has proved the rename.

use std::collections::BTreeMap;

use znodefs::Zxid;

use super::KernelView;
use crate::options::limit::Limit;

/// How many verdicts are kept for events that wait for the reply to a local change.
const VERDICTS_MAX: Limit = Limit::new(1024, 2);

/// The first transaction without a verdict that a file has followed.
#[derive(Clone, Copy)]
pub(in crate::cache::view) struct UnconfirmedRename {
    /// A value from this transaction on may be that of another file, and proves nothing.
    pub since: Zxid,
    pub was_empty: bool,
}

#[derive(Default)]
pub(crate) struct Proofs {
    /// Whether each of the last transactions is a rename, if the server or a marker has said so.
    pub(super) verdicts: BTreeMap<Zxid, bool>,
    /// By inode, the files that have moved with a transaction that has no verdict.
    pub(in crate::cache::view) unproven: BTreeMap<u64, UnconfirmedRename>,
}

impl Proofs {
    /// Records whether a transaction moves the values of the znodes that it deletes.
    pub(crate) fn keep_verdict(&mut self, zxid: Zxid, is_rename: bool) {
        self.verdicts.insert(zxid, is_rename);
        if self.verdicts.len() > VERDICTS_MAX.get() {
            self.verdicts.pop_first();
        }
    }

    pub(crate) fn is_unproven(&self, number: u64) -> bool {
        self.unproven.contains_key(&number)
    }

    pub(crate) fn unproven(&self) -> Vec<u64> {
        self.unproven.keys().copied().collect()
    }

    /// Records that a file has no descriptors from before its rename.
    pub(crate) fn needs_no_proof(&mut self, number: u64) {
        self.unproven.remove(&number);
    }
}

impl KernelView {
    /// Returns whether a file that has followed a rename may be written. Without a verdict, the value
    /// that was `found` must continue the `last` one that is known here.
    pub(crate) fn confirm_rename(
        &mut self,
        number: u64,
        last: Option<&[u8]>,
        found: Option<&[u8]>,
    ) -> bool {
        let Some(UnconfirmedRename { since, was_empty }) =
            self.renames.proofs.unproven.get(&number).copied()
        else {
            return true;
        };
        let read = self.replies.removed.peek(&number).filter(|value| value.stat.mzxid < since);
        let read = read.and_then(|value| value.data.as_deref());
        let mut known = [last, read, was_empty.then_some(&[][..])].into_iter().flatten();
        let is_copy = found.is_some_and(|found| {
            known.any(|known| found == known || !known.is_empty() && found.starts_with(known))
        });
        if is_copy {
            self.renames.proofs.unproven.remove(&number);
        }
        is_copy
    }
}

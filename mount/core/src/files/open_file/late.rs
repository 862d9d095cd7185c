//! Decides whether a *late* commit may still be made. A commit is late if its program has continued
//! or exited while the commit waited for a server. It must not overwrite anything that another host
//! has written in the meantime. No I/O.
//!
//! | the commit | is made |
//! |---|---|
//! | appends | always |
//! | writes a whole value, or depends on a read | unless another host has written since the close. That host may have stored the old contents again on purpose, which the versions cannot tell from a `touch` |
//! | overwrites a part | if those bytes still match the value that the handle has kept |

use serde::{Deserialize, Serialize};
use znodefs_wire::{Stat, Zxid};

use super::{ClosedAt, Commit, CommitExtent, OpenFile, Value};

/// The length up to which a handle that only writes keeps its committed value for this decision. A
/// longer one would occupy memory that no cache limits.
pub(super) const COMPARED_LENGTH_MAX: usize = 16 << 10;

/// What it means if a late commit finds the very value that it would store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LateAttempt {
    #[default]
    None,
    /// An earlier attempt has timed out, and may have stored that value.
    InDoubt,
    /// Another host has stored it. The commit does no harm, but later ones would.
    RepeatsOtherHost,
}

impl LateAttempt {
    /// A mount of 0.13 does not hand over whether it has made an attempt.
    pub(super) fn unknown() -> LateAttempt {
        LateAttempt::InDoubt
    }
}

/// A commit that a handle of this mount has made.
pub struct Committed<'a> {
    pub commit: &'a Commit,
    /// See [`OpenFile::supersedes`].
    pub supersedes: bool,
    /// The last stat that the mount knew before the commit.
    pub before: &'a Stat,
    pub after: &'a Stat,
    pub value: &'a Value,
}

impl OpenFile {
    /// Records that a close of this file enters the queue of a `hard` mount.
    pub fn close_queued(&mut self, at: ClosedAt) {
        self.closed_at = at;
    }

    pub fn closed_at(&self) -> ClosedAt {
        self.closed_at
    }

    /// Records that a failed commit may have been applied.
    pub fn note_attempt_in_doubt(&mut self) {
        if self.late_attempt == LateAttempt::None {
            self.late_attempt = LateAttempt::InDoubt;
        }
    }

    /// Decides whether a late commit of this handle may be applied to the value `found`, which is
    /// `None` if the mount does not know it. No other host has written after the transaction `written`.
    pub fn admit_late(&mut self, commit: &Commit, written: Zxid, found: Option<&[u8]>) -> bool {
        let is_unwritten = written <= self.closed_at.zxid;
        match (commit, found) {
            (Commit::ReadModify { base, .. }, _) => is_unwritten && found == Some(&*base.data),
            _ if commit.is_append() || is_unwritten => true,
            (_, None) => false,
            (_, Some(found)) if commit.applied_to(found) == found => {
                if self.late_attempt == LateAttempt::None {
                    self.late_attempt = LateAttempt::RepeatsOtherHost;
                }
                true
            }
            (Commit::Replace(_), _) => false,
            (Commit::Modify { changes, .. }, Some(found)) => {
                let known = self.value.as_ref().map(|value| &*value.data);
                !changes.overwrite_all(found.len())
                    && known.is_some_and(|known| changes.avoid_differences(known, found))
            }
        }
    }

    /// Returns whether this handle's commit leaves nothing that another host has written, so that a
    /// later close may replace its value.
    pub fn supersedes(&self, commit: &Commit) -> bool {
        matches!(commit, Commit::Replace(_)) && self.late_attempt != LateAttempt::RepeatsOtherHost
    }

    /// Records a commit of the file through any handle of this mount. Such a commit must not cause a
    /// late one to be dropped.
    pub fn note_own_commit(&mut self, &Committed { supersedes, before, after, .. }: &Committed) {
        let is_next_version = after.version == before.version.wrapping_add(1);
        if supersedes {
            self.closed_at.zxid = self.closed_at.zxid.max(after.mzxid);
        } else if is_next_version {
            self.note_own_write(before, after);
        }
    }

    /// Records a write of this mount that has followed the stat `before` directly, such as a touch.
    pub fn note_own_write(&mut self, before: &Stat, after: &Stat) {
        if before.mzxid <= self.closed_at.zxid {
            self.closed_at.zxid = self.closed_at.zxid.max(after.mzxid);
        }
    }

    /// Updates the value after a commit through another handle. `has_returned` tells whether this
    /// handle's own close has returned, and `is_older` that it has not truncated the file since the
    /// committed change.
    pub fn follow_sibling(&mut self, committed: &Committed, has_returned: bool, is_older: bool) {
        let &Committed { commit, value, .. } = committed;
        let expected = if has_returned { self.expected_after(commit, value) } else { None };
        if is_older {
            let is_whole = matches!(commit, Commit::Replace(_));
            let extent = if is_whole { CommitExtent::Whole } else { CommitExtent::Part };
            self.other_committed(value, extent);
        }
        if let Some(expected) = expected {
            self.supply(expected);
        }
    }

    /// Returns the value that this handle's late commit must expect after another handle's commit.
    /// It omits the changes of other hosts that `committed` contains, and then keeps its outdated
    /// version, so that no conditional `setData` can store it.
    fn expected_after(&self, commit: &Commit, committed: &Value) -> Option<Value> {
        let known = self.value.as_ref()?;
        let is_newer = committed.version.wrapping_sub(known.version) > 0;
        if !is_newer || self.has_read() || self.is_appending() || self.detached {
            return None;
        }
        let data = commit.applied_to(&known.data);
        let version = if data == committed.data { committed.version } else { known.version };
        Some(Value { data, version })
    }
}

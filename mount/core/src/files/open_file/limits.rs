//! What limits the commit of an open file: a quota, and the values that other hosts have written while
//! its close has waited for a server.

use znodefs_wire::Stat;

use super::{ClosedAt, OpenFile};

impl OpenFile {
    /// Records up to which length a hard quota or a full tree let the value grow.
    pub fn room_learned(&mut self, length_max: Option<u64>) {
        self.quota_length_max = length_max;
    }

    pub fn room(&self) -> Option<u64> {
        self.quota_length_max
    }

    /// Returns whether only the known room keeps the file from getting this length.
    pub fn lacks_room(&self, length: u64) -> bool {
        let is_refused_anyway = self.is_abandoned && length > 0;
        !is_refused_anyway && self.quota_length_max.is_some_and(|length_max| length > length_max)
    }

    /// Returns whether a new value has turned out too large, so that no part of it may be committed.
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Records that a close of this file enters the queue of a `hard` mount.
    pub fn close_queued(&mut self, at: ClosedAt) {
        self.closed_at = at;
    }

    pub fn closed_at(&self) -> ClosedAt {
        self.closed_at
    }

    /// Records that a handle of this mount has committed the file, whose stat was known as `before`.
    /// A later close may replace that value, unless it was appended to a newer one of another host.
    pub fn sibling_committed(&mut self, is_append: bool, before: &Stat, after: &Stat) {
        let is_next_version = after.version == before.version.wrapping_add(1);
        if !is_append || (is_next_version && before.mzxid <= self.closed_at.zxid) {
            self.closed_at.zxid = self.closed_at.zxid.max(after.mzxid);
        }
    }
}

//! The list of log segments, shared between the writer, the readers and the purge. No I/O.

use std::sync::Arc;

use parking_lot::Mutex;
use znodefs_wire::Zxid;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The file name, `log.<zxid of the first record in hexadecimal>`.
    pub name: String,
    /// The last transaction before the segment.
    pub previous: Zxid,
}

/// A consistent view of the durable log.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogView {
    /// Oldest first. Only the last is written to.
    pub segments: Vec<Segment>,
    /// The last durable transaction; for an empty log, the one before its start.
    pub last: Zxid,
    /// The end of the last segment's records in bytes.
    pub end: u64,
    /// Each learner that is catching up still needs the transactions after one of these. Ascending.
    pub needed_after: Vec<Zxid>,
}

/// The shared list of segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogIndex(Arc<Mutex<LogView>>);

impl LogIndex {
    pub(crate) fn view(&self) -> LogView {
        self.0.lock().clone()
    }

    /// Calls `act` under the lock; `act` must not do I/O.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut LogView) -> T) -> T {
        act(&mut self.0.lock())
    }
}

impl LogView {
    /// Returns the last transaction before the log; all later ones are in it.
    pub(crate) fn base(&self) -> Zxid {
        self.segments.first().map_or(self.last, |segment| segment.previous)
    }

    /// Returns whether the oldest segment is complete, and has no transaction after `zxid`.
    pub(crate) fn has_segment_through(&self, zxid: Zxid) -> bool {
        self.segments.len() > 1 && self.last_of(0) <= zxid
    }

    /// Returns the last transaction of the segment at `position`.
    pub(crate) fn last_of(&self, position: usize) -> Zxid {
        self.segments.get(position + 1).map_or(self.last, |next| next.previous)
    }
}

/// Returns the name of a segment from its first transaction.
pub(crate) fn segment_name(first: Zxid) -> String {
    format!("log.{:x}", first.0)
}

/// Parses the first transaction from a segment's name; `None` for any other file.
pub(crate) fn parse_segment_name(name: &str) -> Option<Zxid> {
    let digits = name.strip_prefix("log.")?;
    let zxid = u64::from_str_radix(digits, 16).ok()?;
    Some(Zxid(zxid as i64))
}

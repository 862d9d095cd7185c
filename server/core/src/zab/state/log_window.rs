//! The in-memory copy of the end of the log: entries that are not committed yet, and those that
//! followers may need for a DIFF. The driver manages the log on disk.

use std::collections::VecDeque;

use znodefs_wire::Zxid;

use crate::zab::packet::LogEntry;

/// The consecutive entries from `base` to the end of the log.
#[derive(Debug)]
pub(crate) struct LogWindow {
    base: Zxid,
    entries: VecDeque<LogEntry>,
    bytes: usize,
}

impl LogWindow {
    /// Creates an empty window at the end of a recovered log.
    pub(crate) fn new(last: Zxid) -> LogWindow {
        LogWindow { base: last, entries: VecDeque::new(), bytes: 0 }
    }

    /// Returns the last zxid before the window, or 0.
    pub(crate) fn base(&self) -> Zxid {
        self.base
    }

    /// Returns the last zxid of the log.
    pub(crate) fn last(&self) -> Zxid {
        self.entries.back().map_or(self.base, |entry| entry.zxid)
    }

    /// Returns whether `zxid` may follow the last one: it is the next one or the first of a later
    /// epoch.
    pub(crate) fn continues_with(&self, zxid: Zxid) -> bool {
        let last = self.last();
        if zxid.epoch() == last.epoch() {
            last.next() == Some(zxid)
        } else {
            zxid.epoch() > last.epoch() && zxid.counter() == 1
        }
    }

    pub(crate) fn push(&mut self, entry: LogEntry) {
        self.bytes += entry.payload.len();
        self.entries.push_back(entry);
    }

    /// Returns the last zxid of the log that is not after `zxid`, which must not be before `base`.
    pub(crate) fn floor(&self, zxid: Zxid) -> Zxid {
        let above = self.entries.partition_point(|entry| entry.zxid <= zxid);
        if above == 0 { self.base } else { self.entries[above - 1].zxid }
    }

    /// Returns whether the log may contain an entry with this zxid. Only the answer for the window
    /// is exact.
    pub(crate) fn may_contain(&self, zxid: Zxid) -> bool {
        zxid < self.base || self.floor(zxid) == zxid
    }

    /// Iterates over the entries after `after` up to and including `through`.
    pub(crate) fn between(&self, after: Zxid, through: Zxid) -> impl Iterator<Item = &LogEntry> {
        let from = self.entries.partition_point(|entry| entry.zxid <= after);
        let to = self.entries.partition_point(|entry| entry.zxid <= through);
        self.entries.range(from..to.max(from))
    }

    /// Removes all entries after `zxid`.
    pub(crate) fn truncate(&mut self, zxid: Zxid) {
        if zxid < self.base {
            *self = LogWindow::new(zxid);
            return;
        }
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.zxid > zxid) {
            self.bytes -= entry.payload.len();
        }
    }

    /// Removes the oldest entries up to `through` until the window is within the limits.
    pub(crate) fn trim(&mut self, through: Zxid, entries_max: usize, bytes_max: usize) {
        while self.entries.len() > entries_max || self.bytes > bytes_max {
            let Some(entry) = self.entries.pop_front_if(|entry| entry.zxid <= through) else {
                return;
            };
            self.bytes -= entry.payload.len();
            self.base = entry.zxid;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use znodefs_wire::Epoch;

    fn zxid(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(Epoch(epoch), counter)
    }

    fn window(zxids: &[(u32, u32)]) -> LogWindow {
        let mut window = LogWindow::new(Zxid::ZERO);
        for (epoch, counter) in zxids {
            let zxid = zxid(*epoch, *counter);
            assert!(window.continues_with(zxid), "{zxid}");
            window.push(LogEntry { zxid, payload: Bytes::from_static(b"0123456789") });
        }
        window
    }

    #[test]
    fn floor_finds_the_last_common_entry() {
        let window = window(&[(1, 1), (1, 2), (3, 1)]);
        assert_eq!(window.floor(zxid(1, 2)), zxid(1, 2));
        assert_eq!(window.floor(zxid(2, 7)), zxid(1, 2));
        assert_eq!(window.floor(zxid(9, 9)), zxid(3, 1));
        assert_eq!(window.floor(Zxid::ZERO), Zxid::ZERO);
        let contained = [zxid(1, 1), zxid(1, 3), zxid(2, 1), zxid(3, 1), zxid(3, 2)];
        let contained = contained.map(|zxid| window.may_contain(zxid));
        assert_eq!(contained, [true, false, false, true, false]);
    }

    #[test]
    fn zxids_must_be_consecutive_within_an_epoch() {
        let window = window(&[(1, 1), (1, 2)]);
        assert!(window.continues_with(zxid(1, 3)));
        assert!(window.continues_with(zxid(4, 1)));
        for wrong in [zxid(1, 4), zxid(1, 2), zxid(2, 2), zxid(2, 0)] {
            assert!(!window.continues_with(wrong), "{wrong}");
        }
    }

    #[test]
    fn trim_keeps_uncommitted_entries() {
        let mut window = window(&[(1, 1), (1, 2), (1, 3), (1, 4)]);
        window.trim(zxid(1, 2), 1, usize::MAX);
        assert_eq!((window.base(), window.last()), (zxid(1, 2), zxid(1, 4)));
        window.trim(zxid(1, 4), 10, 15);
        assert_eq!(window.base(), zxid(1, 3), "one entry of ten bytes fits");
    }

    #[test]
    fn truncating_to_before_the_window_empties_it() {
        let mut window = window(&[(1, 1), (1, 2), (1, 3)]);
        window.trim(zxid(1, 2), 1, usize::MAX);
        window.truncate(zxid(1, 1));
        assert_eq!((window.base(), window.last()), (zxid(1, 1), zxid(1, 1)));
    }
}

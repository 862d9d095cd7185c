//! Recognizes walks that go through a large directory by inode number, as `find`, `du` and `grep -r`
//! do with GNU's fts. Inode numbers are hashes, so prefetching by name would not help them. No I/O.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use znodefs_wire::path::{self, ancestry};

use crate::kernel::InodeNo;

/// The numbers of entries that fts reads at once and sorts by inode number.
pub const SORTED_BY_FTS: RangeInclusive<usize> = 10_001..=100_000;

/// A walk goes by inode number after this many steps forward that each skip few entries. With
/// another order, the chance of that is below 1 in 300,000.
const STEPS_MIN: usize = 2;
/// The most entries that such a step may skip.
const SKIPPED_MAX: usize = 16;

/// The names in a directory, sorted by inode number.
pub struct InodeOrder {
    pub(crate) directory: Arc<str>,
    names: Vec<Arc<str>>,
    indexes: HashMap<Arc<str>, usize>,
}

impl InodeOrder {
    pub fn new(directory: Arc<str>, mut entries: Vec<(InodeNo, Arc<str>)>) -> InodeOrder {
        entries.sort_unstable();
        let names: Vec<_> = entries.into_iter().map(|(_, name)| name).collect();
        InodeOrder { directory, indexes: names.iter().cloned().zip(0..).collect(), names }
    }

    /// Returns the index of the entry that is this znode, or contains it.
    pub(super) fn index_of(&self, znode: &str) -> Option<usize> {
        let entry = ancestry(znode).find(|entry| path::parent(entry) == Some(&self.directory))?;
        self.indexes.get(path::name(entry)).copied()
    }

    /// Returns the other names, starting after `name` and wrapping around.
    pub(super) fn around(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        let (end, start) = self.indexes.get(name).map_or((0, 0), |index| (*index, index + 1));
        self.names[start..].iter().chain(&self.names[..end]).map(|name| &**name)
    }
}

/// How a walk has moved through an [`InodeOrder`].
pub(super) struct Progress {
    pub(crate) order: Arc<InodeOrder>,
    /// The index after that of the last entry.
    next: usize,
    /// The short steps forward since the last step back.
    steps: usize,
}

impl Progress {
    pub(super) fn new(order: Arc<InodeOrder>) -> Progress {
        Progress { order, next: 0, steps: 0 }
    }

    /// Records that the walk has reached the entry with this index. Another access to the same
    /// entry is not a step back.
    pub(super) fn advance(&mut self, index: usize) {
        match index.checked_sub(self.next) {
            Some(skipped) => self.steps += usize::from(skipped <= SKIPPED_MAX),
            None if index + 1 == self.next => {}
            None => self.steps = 0,
        }
        self.next = index + 1;
    }

    /// Returns the order if the walk follows it.
    pub(super) fn followed(&self) -> Option<&InodeOrder> {
        (self.steps >= STEPS_MIN).then_some(&self.order)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order() -> Arc<InodeOrder> {
        let entries = (0..100).map(|name: u64| (InodeNo(100 - name), name.to_string().into()));
        Arc::new(InodeOrder::new("/hosts".into(), entries.collect()))
    }

    #[test]
    fn entries_follow_each_other_by_inode_number() {
        let order = order();
        assert_eq!(order.index_of("/hosts/98/status"), Some(1));
        assert_eq!(["/hosts", "/hosts/new", "/98"].map(|znode| order.index_of(znode)), [None; 3]);
        assert!(order.around("1").take(3).eq(["0", "99", "98"]));
        assert_eq!((order.around("1").count(), order.around("").count()), (99, 100));
    }

    #[test]
    fn only_short_steps_forward_follow_the_order() {
        for (indexes, follows) in [
            (&[0, 0, 1, 1][..], true),
            (&[50, 52, 55, 99], true),
            (&[0, 0, 0], false),
            (&[20, 40, 60, 80], false),
            (&[50, 51, 52, 10], false),
        ] {
            let mut progress = Progress::new(order());
            for index in indexes {
                progress.advance(*index);
            }
            assert_eq!(progress.followed().is_some(), follows, "{indexes:?}");
        }
    }
}

//! The listing of an open directory: a snapshot of the names, taken when a program reads from the
//! start. The types of the entries are determined in batches. No I/O.

use fuser::FileType;
use serde::{Deserialize, Serialize};

use crate::cache::journal::Moment;
use crate::kernel::InodeNo;
use crate::naming;
use crate::options::limit::Limit;
use crate::tree::Shape;

/// A directory entry for the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub inode: InodeNo,
    /// The offset of the next entry.
    pub next_offset: u64,
    pub kind: FileType,
    pub name: String,
}

impl DirectoryEntry {
    pub(crate) fn new(inode: InodeNo, index: usize, kind: FileType, name: &str) -> DirectoryEntry {
        DirectoryEntry { inode, next_offset: index as u64 + 1, kind, name: name.to_string() }
    }
}

/// The number of entries whose types are requested first. A program may read no further.
const FIRST_BATCH: Limit = Limit::new(512, 1);

/// The number of entries whose types are requested at once after the first batch.
const BATCH: Limit = Limit::new(1 << 14, 2);

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub name: String,
    /// The znode's name; `None` for the directory's own data.
    pub znode_name: Option<String>,
    pub kind: EntryKind,
}

/// The type of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EntryKind {
    Unknown,
    /// The entry was deleted after the directory was listed.
    Gone,
    /// The entry's shape and inode number.
    Known(Shape, InodeNo),
}

/// The names in a directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DirectoryListing {
    /// The entries except `.` and `..`.
    pub items: Vec<Item>,
    /// The moment at which the names were requested.
    pub taken: Option<Moment>,
}

impl DirectoryListing {
    /// Creates the listing for these children. `has_data` adds `@data`. Also returns the names that
    /// are too long.
    pub(crate) fn new(
        children: Vec<String>,
        has_data: bool,
        at_root: bool,
    ) -> (DirectoryListing, Vec<String>) {
        let mut items = Vec::with_capacity(children.len() + 1);
        let mut unshown = Vec::new();
        if has_data {
            let name = naming::DATA.to_string();
            items.push(Item { name, znode_name: None, kind: EntryKind::Unknown });
        }
        for child in children {
            match naming::file_name(&child, at_root) {
                Some(name) => {
                    items.push(Item { name, znode_name: Some(child), kind: EntryKind::Unknown });
                }
                None => unshown.push(child),
            }
        }
        (DirectoryListing { items, taken: None }, unshown)
    }

    /// Returns the entries from `start` whose types must be determined next, or none if that of
    /// `start` is known.
    pub(crate) fn unknown_from(&self, start: usize) -> std::ops::Range<usize> {
        match self.items.get(start) {
            Some(Item { kind: EntryKind::Unknown, .. }) => {
                let batch = if start == 0 { FIRST_BATCH.get() } else { BATCH.get() };
                start..start.saturating_add(batch).min(self.items.len())
            }
            _ => start..start,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_shown_escaped_and_too_long_ones_left_out() {
        let children = vec!["a@eph".into(), "x".repeat(300), "b".into()];
        let (listing, unshown) = DirectoryListing::new(children, true, false);
        let names: Vec<_> = listing.items.iter().map(|item| item.name.as_str()).collect();
        assert_eq!(names, ["@data", "a@@eph", "b"]);
        assert_eq!(unshown.len(), 1);
    }

    #[test]
    fn kinds_are_found_out_in_batches() {
        let children = (0..FIRST_BATCH.get() + 10).map(|number| number.to_string()).collect();
        let (mut listing, _) = DirectoryListing::new(children, false, false);
        assert_eq!(listing.unknown_from(0), 0..FIRST_BATCH.get());
        for item in &mut listing.items[..FIRST_BATCH.get()] {
            item.kind = EntryKind::Gone;
        }
        assert!(listing.unknown_from(5).is_empty());
        assert_eq!(
            listing.unknown_from(FIRST_BATCH.get()),
            FIRST_BATCH.get()..FIRST_BATCH.get() + 10
        );
        assert!(listing.unknown_from(FIRST_BATCH.get() + 10).is_empty());
    }
}

//! What the kernel has cached under a znode's own name while a program uses a name with a suffix.
//! Expiring a name is expensive, as it can make the kernel drop all others, so it is avoided where
//! the kernel cannot have it.

use std::collections::HashSet;

/// The maximum number of absent names.
const ABSENT_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct OtherNames {
    /// The names that the kernel may have cached as absent, with their directories.
    absent: HashSet<(u64, Box<str>), foldhash::fast::RandomState>,
    /// The paths of directories that are being removed by a name with a suffix. The kernel has only
    /// one name for a directory, and drops it itself.
    pub removing: Vec<String>,
}

impl OtherNames {
    /// Records an absent name. Returns false if the kernel must drop all names to make room.
    pub(crate) fn note_absent(&mut self, (directory, name): (u64, &str)) -> bool {
        let has_room = self.absent.len() < ABSENT_MAX;
        if !has_room {
            self.absent.clear();
        }
        self.absent.insert((directory, name.into()));
        has_room
    }

    /// Records that a name exists, and returns whether the kernel may believe otherwise.
    pub(crate) fn note_present(&mut self, (directory, name): (u64, &str)) -> bool {
        !self.absent.is_empty() && self.absent.remove(&(directory, name.into()))
    }
}

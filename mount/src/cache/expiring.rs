//! Invalid names that the kernel has not expired yet. Expiring a name waits for requests in its
//! directory, so a task does it. A reply to the kernel in the meantime makes all names invalid: no
//! program sees one change and then the state before an earlier one.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Expiring {
    names: BTreeMap<u64, Vec<String>>,
    /// Directories that a task is working on.
    busy: BTreeSet<u64>,
    /// The number of names added, of names that the kernel has expired, and of names that a new
    /// epoch has invalidated.
    noted: u64,
    expired: u64,
    covered: u64,
}

impl Expiring {
    /// Adds a name in a directory.
    pub(crate) fn add(&mut self, directory: u64, name: String) {
        self.noted += 1;
        self.names.entry(directory).or_default().push(name);
    }

    /// Returns a directory that no task is working on; give it to [`Expiring::take`].
    pub(crate) fn next(&mut self) -> Option<u64> {
        let directory = *self.names.keys().find(|directory| !self.busy.contains(directory))?;
        self.busy.insert(directory);
        Some(directory)
    }

    /// Returns the names of a directory to expire now. `None` ends the work on it.
    pub(crate) fn take(&mut self, directory: u64) -> Option<Vec<String>> {
        let names = self.names.remove(&directory);
        if names.is_none() {
            self.busy.remove(&directory);
        }
        names
    }

    /// Records that the kernel has expired this many names.
    pub(crate) fn expired(&mut self, count: usize) {
        self.expired += count as u64;
    }

    /// Returns the number of names added so far if the kernel may still use one of them.
    pub(crate) fn uncovered(&self) -> Option<u64> {
        (self.expired.max(self.covered) < self.noted).then_some(self.noted)
    }

    /// Records that a new epoch has invalidated the first `noted` names.
    pub(crate) fn cover(&mut self, noted: u64) {
        self.covered = self.covered.max(noted);
    }
}

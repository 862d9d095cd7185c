//! Invalid names that the kernel has not expired yet. Expiring a name waits for requests in its
//! directory, so one task for each directory does it.

use std::collections::btree_map::{BTreeMap, Entry};

#[derive(Debug, Default)]
pub(crate) struct Expiring {
    /// The names by directory. A directory stays here until its task has ended.
    names: BTreeMap<u64, Vec<String>>,
    /// The names that the task of each directory is expiring.
    taken: BTreeMap<u64, Vec<String>>,
    /// The directories that have no task yet.
    waiting: Vec<u64>,
}

impl Expiring {
    /// Adds a name in a directory.
    pub(crate) fn add(&mut self, directory: u64, name: String) {
        let entry = self.names.entry(directory);
        if let Entry::Vacant(_) = entry {
            self.waiting.push(directory);
        }
        entry.or_default().push(name);
    }

    /// Returns whether the kernel may still use an invalid name in a directory.
    pub(crate) fn has(&self, directory: u64) -> bool {
        self.names.contains_key(&directory)
    }

    /// Returns the number of directories with such names.
    pub(crate) fn directories(&self) -> usize {
        self.names.len()
    }

    /// Returns a directory that no task is working on; give it to [`Expiring::take`].
    pub(crate) fn next(&mut self) -> Option<u64> {
        self.waiting.pop()
    }

    /// Returns the names of a directory to expire now. `None` ends the work on it.
    pub(crate) fn take(&mut self, directory: u64) -> Option<Vec<String>> {
        let names = std::mem::take(self.names.get_mut(&directory)?);
        if names.is_empty() {
            self.names.remove(&directory);
            self.taken.remove(&directory);
            return None;
        }
        self.taken.insert(directory, names.clone());
        Some(names)
    }

    /// Returns the names that may not have expired yet, with their directories.
    pub(crate) fn pending(&self) -> Vec<(u64, String)> {
        let pending = self
            .names
            .iter()
            .chain(&self.taken)
            .flat_map(|(directory, names)| names.iter().map(|name| (*directory, name.clone())));
        pending.collect()
    }
}

//! The files that the programs of a mount are writing.

use std::collections::{BTreeMap, BTreeSet};

/// Files by the names that they have had since a program began to write them.
#[derive(Clone, Default)]
pub struct Writes {
    last: usize,
    current: BTreeMap<usize, BTreeSet<String>>,
    /// How often each path was about to be written.
    begun: BTreeMap<String, usize>,
}

impl Writes {
    /// Returns the number of writes of a path so far, or `None` during one. The length of a file is
    /// the one that it will have while that changes.
    pub fn before(&self, path: &str) -> Option<usize> {
        let is_written = self.current.values().any(|paths| paths.contains(path));
        (!is_written).then(|| self.begun.get(path).copied().unwrap_or_default())
    }

    /// Returns whether a path was being written at any time since [`Writes::before`] gave `before`.
    pub fn has_any_since(&self, path: &str, before: Option<usize>) -> bool {
        before.is_none() || self.before(path) != before
    }

    /// Records that a program begins to write a file. Pass the result to [`Writes::end`].
    pub fn begin(&mut self, path: &str) -> usize {
        self.last += 1;
        self.current.insert(self.last, BTreeSet::from([path.to_string()]));
        *self.begun.entry(path.to_string()).or_default() += 1;
        self.last
    }

    pub fn end(&mut self, write: usize) {
        self.current.remove(&write);
    }

    /// Records that a program renames a file or directory.
    pub fn renamed(&mut self, from: &str, to: &str) {
        for paths in self.current.values_mut() {
            let moved: Vec<String> = paths
                .iter()
                .filter_map(|path| path.strip_prefix(from))
                .filter(|rest| rest.is_empty() || rest.starts_with('/'))
                .map(|rest| format!("{to}{rest}"))
                .collect();
            for path in moved {
                *self.begun.entry(path.clone()).or_default() += 1;
                paths.insert(path);
            }
        }
    }
}

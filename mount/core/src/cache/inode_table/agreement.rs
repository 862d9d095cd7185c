//! Checks that the indexes of the inode table agree, for the simulator.

use super::{Inode, InodeTable};
use crate::kernel::InodeNo;

impl InodeTable {
    /// Describes the first inconsistency between the inodes and their indexes, if any.
    pub(crate) fn disagreement(&self) -> Option<String> {
        let named = self.names.iter().flat_map(|(parent, names)| {
            names.iter().map(move |(name, number)| (*parent, name, *number))
        });
        let former = self.former.iter().map(|((parent, name), number)| (*parent, name, *number));
        for (parent, name, number) in named.chain(former) {
            let inode = self.get(number);
            if !inode.is_some_and(|inode| inode.parent == parent && inode.name == *name) {
                return Some(format!("the name {name} in {parent} leads to {inode:?}"));
            }
        }
        for (path, numbers) in &self.paths {
            let is_there =
                |number: &InodeNo| self.get(*number).is_some_and(|inode| inode.path == *path);
            if !self.sorted_paths.contains(path) || !numbers.iter().all(is_there) {
                return Some(format!("the path {path} leads to other inodes: {numbers:?}"));
            }
        }
        if self.paths.len() != self.sorted_paths.len() {
            return Some("a sorted path has no inode".into());
        }
        if let Some(inode) = self.iter().find(|inode| !self.has_legal_state(inode)) {
            return Some(format!("illegal state: {inode:?}"));
        }
        let count =
            |path: &str, number| self.at_path(path).filter(|inode| inode.number == number).count();
        let lost =
            self.iter().find(|inode| inode.is_live() && count(&inode.path, inode.number) != 1)?;
        Some(format!("its path does not lead to {lost:?} once"))
    }

    /// Returns whether the indexes agree with an inode's lifecycle.
    fn has_legal_state(&self, inode: &Inode) -> bool {
        let state = inode.lifecycle;
        let is_named = self.is_named(inode);
        if !self.is_retired(inode.number) {
            return state.is_live() || !is_named;
        }
        state.replaced_at().is_some() && !(is_named || state.is_unlinked() || state.is_displaced())
    }

    pub fn lookups(&self, number: InodeNo) -> u64 {
        self.get(number).map_or(0, |inode| inode.lookups)
    }
}

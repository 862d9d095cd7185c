//! What has happened to the descriptors and the working directory of a host since it has got them.
//! Only these, and no later use of the same file, may show the differences of an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;

use crate::program::Output;
use crate::reference::Reference;
use crate::step::{Start, Step};

#[derive(Clone, Default)]
pub struct History {
    /// The inode of tmpfs.
    inode: u64,
    /// Whether it, or a directory above it, was renamed or removed during an outage of its host.
    pub was_missed: bool,
    /// The files that have replaced it during outages, one after the other, with the same mode and
    /// owner.
    pub successors: Vec<u64>,
    /// The lengths of the values that a reading descriptor may hold.
    lengths: BTreeSet<u64>,
    /// Whether the current step uses the file of a reading descriptor, on that descriptor's host.
    is_used: bool,
}

#[derive(Default)]
pub struct Held(BTreeMap<Start, History>);

impl Held {
    pub fn get(&self, start: Start) -> Option<&History> {
        self.0.get(&start)
    }

    /// Returns the lengths of the values that the host's readers of a file may hold.
    pub fn lengths_of(&self, inode: u64) -> BTreeSet<u64> {
        self.0.values().filter(|it| it.inode == inode).flat_map(|it| it.lengths.clone()).collect()
    }

    /// Records a step of another host during an outage.
    pub fn miss(&mut self, reference: &Reference) {
        let permissions = |it: &std::fs::Metadata| (it.mode(), it.uid(), it.gid());
        let alike = reference.replaced().filter(|(old, new)| {
            let [old, new] = [&reference.before[old].1, &reference.tree[new].1];
            old.is_file() && permissions(old) == permissions(new)
        });
        for history in self.0.values_mut() {
            let shown = *history.successors.last().unwrap_or(&history.inode);
            history.was_missed |= reference.has_left(shown);
            history.successors.extend(alike.filter(|(old, _)| *old == shown).map(|(_, new)| new));
        }
    }

    /// Records a call that has succeeded on the mount. `inode_at` asks tmpfs.
    pub fn call(
        &mut self,
        step: &Step,
        found: &Output,
        reference: &Reference,
        inode_at: impl Fn((Start, &str)) -> Option<u64>,
    ) {
        let Some((from, _)) = step.paths().next() else { return };
        let length = |inode| reference.tree.get(&inode).map(|(_, it)| it.len());
        let taken = step.closed_descriptor().map(Start::Descriptor);
        if let Some(start) = taken.or(step.is("chdir fchdir").then_some(Start::WorkingDirectory)) {
            // What is reached from a directory that seems removed seems removed too.
            let was_missed = self.get(from).is_some_and(|it| it.was_missed);
            self.0.remove(&start);
            if let Some(inode) = inode_at((start, "")) {
                let lengths = length(inode).filter(|_| step.is("open")).into_iter().collect();
                self.0.insert(start, History { inode, was_missed, lengths, ..History::default() });
            }
        } else if let Some(history) = self.0.get_mut(&from).filter(|_| step.is("fread")) {
            history.lengths = [found.text.len() as u64].into();
        }
        let files: Vec<u64> = step.paths().filter_map(inode_at).collect();
        for history in self.0.values_mut().filter(|it| files.contains(&it.inode)) {
            history.is_used = !history.lengths.is_empty();
        }
    }

    /// Ends a step. The mount may give a reader a newer value whenever its host uses the file.
    pub fn end_step(&mut self, reference: &Reference) {
        for history in self.0.values_mut() {
            if std::mem::take(&mut history.is_used) {
                let trees = [&reference.before, &reference.tree];
                let found = trees.into_iter().filter_map(|tree| tree.get(&history.inode));
                history.lengths.extend(found.map(|(_, it)| it.len()));
            }
        }
    }
}

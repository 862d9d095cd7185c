//! The tree on tmpfs, and what has happened to its files. Inode numbers are those of tmpfs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::step::HOSTS;

/// Each inode with its path, which is empty for the top and else begins with a slash.
pub type Tree = BTreeMap<u64, (String, Metadata)>;

fn parent(tree: &Tree, inode: u64) -> Option<u64> {
    let (above, _) = tree.get(&inode)?.0.rsplit_once('/')?;
    tree.iter().find(|(_, (path, _))| path == above).map(|(number, _)| *number)
}

#[derive(Default)]
pub struct Reference {
    pub tree: Tree,
    /// The tree before the last step.
    pub before: Tree,
    /// The lines that were ever written to each file. Each line is written once.
    pub lines: BTreeMap<u64, BTreeSet<String>>,
    /// The files that were renamed over another.
    pub replacements: BTreeSet<u64>,
    /// The inodes that were renamed into another directory.
    pub relocated: BTreeSet<u64>,
    /// The inodes that have got a mode or an owner after their removal.
    pub changed_late: BTreeSet<u64>,
    /// For each host, the inodes that were renamed or removed during its outages.
    pub missed: [BTreeSet<u64>; HOSTS],
}

impl Reference {
    /// Reads the tree after a step.
    pub fn update(&mut self, top: &Path, is_cut: [bool; HOSTS]) {
        self.before = std::mem::take(&mut self.tree);
        self.read(top, String::new());
        self.replacements.extend(self.replaced().map(|(_, new)| new));
        let moved: Vec<_> = self.before.keys().copied().filter(|it| self.has_left(*it)).collect();
        let is_relocated = |it: &&u64| parent(&self.before, **it) != parent(&self.tree, **it);
        self.relocated.extend(moved.iter().filter(is_relocated));
        for host in (0..HOSTS).filter(|host| is_cut[*host]) {
            self.missed[host].extend(&moved);
        }
    }

    fn read(&mut self, file: &Path, path: String) {
        let found = file.symlink_metadata().expect("a file on tmpfs");
        if found.is_dir() {
            for entry in fs::read_dir(file).expect("a directory").flatten() {
                self.read(&entry.path(), format!("{path}/{}", entry.file_name().display()));
            }
        }
        self.tree.insert(found.ino(), (path, found));
    }

    pub fn path(&self, inode: u64) -> Option<&str> {
        self.tree.get(&inode).map(|(path, _)| path.as_str())
    }

    /// Returns whether an inode or a directory above it is one of these.
    pub fn is_within(&self, inode: u64, inodes: &BTreeSet<u64>) -> bool {
        std::iter::successors(Some(inode), |it| parent(&self.tree, *it))
            .any(|it| inodes.contains(&it))
    }

    /// Returns the old and the new inode of a name, if the last step has renamed one over the other.
    pub fn replaced(&self) -> Option<(u64, u64)> {
        let (old, (path, _)) = self.before.iter().find(|(old, _)| self.path(**old).is_none())?;
        self.tree.iter().find(|(_, (now, _))| now == path).map(|(new, _)| (*old, *new))
    }

    /// Returns whether the last step has renamed or removed an inode, or a directory above it.
    pub fn has_left(&self, inode: u64) -> bool {
        self.before.get(&inode).is_some_and(|(path, _)| self.path(inode) != Some(path))
    }

    pub fn was_renamed(&self, inode: u64) -> bool {
        self.has_left(inode) && self.path(inode).is_some()
    }

    /// Returns the inodes that the last step has created or renamed.
    pub fn newly_named(&self) -> impl Iterator<Item = u64> {
        self.tree.keys().copied().filter(|it| !self.before.contains_key(it) || self.has_left(*it))
    }

    /// Returns whether the last step has left all names, modes, owners and lengths as they were.
    pub fn is_unchanged(&self) -> bool {
        let shown = |(path, it): &(String, Metadata)| (path.clone(), it.mode(), it.uid(), it.len());
        self.before.values().map(shown).eq(self.tree.values().map(shown))
    }

    /// Returns whether a file has had more than one value.
    pub fn was_rewritten(&self, inode: u64) -> bool {
        self.lines.get(&inode).is_some_and(|lines| lines.len() > 1)
    }

    /// Returns whether a text has no line of another file.
    pub fn is_from(&self, inode: u64, text: &str) -> bool {
        text.lines().all(|line| self.lines.get(&inode).is_some_and(|all| all.contains(line)))
    }
}

//! Tracks the files that could not be written because the disk is full, and the deleted files that
//! they were renamed from. No I/O.
//!
//! `mv a b` arrives as a new file and a removal. If only the removal worked, neither name would be
//! left. So the copy renames `a` if it is exactly what `b` needs, which takes no room. Otherwise `a`
//! stays until `b` is written.
//!
//! A rename is one transaction that deletes a file and creates an equal one. If the mirror is not
//! sure that a deletion belongs to a rename, it removes the old name, since the file may be a
//! withdrawn key. So on a full disk, both names can be missing:
//!
//! - if `mv` had to copy, a file was renamed twice, or the rename coincided with a retry;
//! - for the links and the `@data` of a renamed directory, and for its files once the link that led
//!   to them is removed;
//! - for a file that was also changed, if the mirror has missed the events or they have no zxid.

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use znodefs_wire::Zxid;

use super::entry::{Attributes, Deletion, Loss, Step};

/// Identifies the data of a file or the text of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint {
    length: usize,
    hash: [u8; 32],
}

impl Fingerprint {
    pub fn of(data: &[u8]) -> Fingerprint {
        Fingerprint { length: data.len(), hash: openssl::sha::sha256(data) }
    }
}

#[derive(Clone)]
pub struct File {
    pub step: Step,
    pub czxid: Zxid,
    pub attributes: Attributes,
    pub contents: Fingerprint,
    /// Kept only if a [move](super::moves) can make room for it.
    pub data: Option<Vec<u8>>,
    /// Whether the copy has nothing under its name.
    pub is_new: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Contents(Fingerprint),
    Created(Zxid),
}

fn name(path: &Path) -> OsString {
    path.file_name().unwrap_or_default().into()
}

impl File {
    fn index_entries(&self) -> [(Key, OsString, Arc<Path>); 2] {
        let path = &self.step.path;
        [Key::Contents(self.contents), Key::Created(self.czxid)]
            .map(|key| (key, name(path), path.clone()))
    }
}

/// What earlier steps have found out about a path.
#[derive(Default)]
pub struct Known {
    /// The new name for which its file stayed.
    new_name: Option<Arc<Path>>,
    /// Its newer contents, which had no room.
    contents: Option<Fingerprint>,
}

#[derive(Default)]
pub struct Unwritten {
    files: HashMap<Arc<Path>, File>,
    index: BTreeSet<(Key, OsString, Arc<Path>)>,
    length_max: usize,
    /// The files that stay, with their new names. The next comparison could not tell that again.
    new_names: HashMap<Arc<Path>, Arc<Path>>,
}

impl Unwritten {
    /// Prepares for a comparison, which tries all files again.
    pub fn reset(&mut self) {
        *self =
            Unwritten { new_names: std::mem::take(&mut self.new_names), ..Unwritten::default() };
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns whether a file of this length is worth reading.
    pub fn may_have_length(&self, length: usize) -> bool {
        length <= self.length_max
    }

    pub fn add(&mut self, file: File) {
        self.length_max = self.length_max.max(file.contents.length);
        self.index.extend(file.index_entries());
        self.files.insert(file.step.path.clone(), file);
    }

    pub fn get(&self, path: &Path) -> Option<&File> {
        self.files.get(path)
    }

    /// Forgets a path for which another step is taken.
    pub fn forget(&mut self, path: &Path) -> Known {
        if self.files.is_empty() && self.new_names.is_empty() {
            return Known::default();
        }
        let file = self.files.remove(path);
        for entry in file.iter().flat_map(File::index_entries) {
            self.index.remove(&entry);
        }
        Known { new_name: self.new_names.remove(path), contents: file.map(|file| file.contents) }
    }

    /// Prefers a file with the name of `old`, as in a renamed directory.
    fn find(&self, key: Key, old: &Path) -> Option<&File> {
        let first = |name| {
            self.index
                .range((key, name, Arc::from(Path::new("")))..)
                .next()
                .filter(|(found_key, ..)| *found_key == key)
        };
        let namesake = first(name(old)).filter(|(_, found_name, _)| *found_name == name(old));
        let (.., path) = namesake.or_else(|| first(OsString::new()))?;
        self.files.get(path)
    }

    /// Returns a file with the contents of `old`.
    pub fn with_contents(&self, old: &Path, contents: Option<Fingerprint>) -> Option<&File> {
        self.find(Key::Contents(contents?), old)
    }

    /// Returns the file to which a transaction may have renamed `old`. `znode import --prune` also
    /// creates and deletes in one transaction, so only a write may explain other contents.
    fn renamed_in(
        &self,
        deletion: Deletion,
        old: &Path,
        contents: Option<Fingerprint>,
    ) -> Option<&File> {
        let equal = self.with_contents(old, contents).filter(|new| new.czxid == deletion.zxid);
        equal.or_else(|| {
            let new = self.find(Key::Created(deletion.zxid), old)?;
            let is_written = deletion.is_unfetched || new.step.zxid > Some(new.czxid);
            (is_written || Some(new.contents) == contents).then_some(new)
        })
    }

    /// Returns the new name for which a file must stay, and remembers it. `known` is the result of
    /// [`forget`](Self::forget).
    pub fn hold(
        &mut self,
        old: &Arc<Path>,
        contents: Option<Fingerprint>,
        loss: Loss,
        known: Known,
    ) -> Option<Arc<Path>> {
        let contents = known.contents.or(contents);
        let found = match loss {
            Loss::Deleted(Some(deletion)) => self.renamed_in(deletion, old, contents),
            // Unrelated files can be equal, above all empty ones, and `rm` must not wait for them.
            Loss::Missed => self
                .with_contents(old, contents)
                .filter(|new| name(&new.step.path) == name(old) || new.contents.length > 0),
            Loss::Deleted(None) | Loss::Denied => None,
        };
        let candidates = [known.new_name.and_then(|new| self.files.get(&new)), found];
        let new = candidates.into_iter().flatten().find(|new| new.is_new)?.step.path.clone();
        self.new_names.insert(old.clone(), new.clone());
        Some(new)
    }
}

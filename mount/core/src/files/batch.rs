//! Applies the commits of a batch to the value of one file, with the same result as if each were sent
//! by itself. The batch then needs one `setData` for the file. No I/O.

use znodefs_wire::Zxid;

use super::open_file::{Commit, OpenFile, Value};
use crate::znode::Content;

/// A file as the commits of a batch have left it so far.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The new data, with the version that the batch has read.
    pub value: Value,
    /// The value has nothing that another host has written after this transaction.
    written: Zxid,
}

/// What a batch does with a commit.
#[derive(Debug)]
pub enum Verdict {
    Store(Draft),
    /// The commit is late, and would overwrite another host's write.
    Overtaken,
    /// The commit fails, and its program waits for the error. So it must be sent by itself.
    Conflicts,
}

impl Draft {
    pub fn of(Content { data, stat }: Content) -> Draft {
        let value = Value { data: data.unwrap_or_default(), version: stat.version };
        Draft { value, written: stat.mzxid }
    }

    /// Returns whether a handle may join a batch that already has a commit of its file. Otherwise that
    /// commit would decide which kind of commit the handle makes, or which bytes it expects.
    pub fn admits_another(file: &OpenFile) -> bool {
        file.has_data() && (file.is_appending() || file.is_truncating() && !file.is_conditional())
    }

    /// Decides about the next commit of the file.
    pub fn judge(&self, file: &mut OpenFile, commit: &Commit, is_late: bool) -> Verdict {
        let Value { data, version } = &self.value;
        if is_late && !file.admit_late(commit, self.written, Some(data)) {
            return Verdict::Overtaken;
        }
        if !is_late && matches!(commit, Commit::ReadModify { base, .. } if *base != self.value) {
            return Verdict::Conflicts;
        }
        let value = Value { data: commit.applied_to(data), version: *version };
        let written = if file.supersedes(commit) { Zxid::ZERO } else { self.written };
        Verdict::Store(Draft { value, written })
    }
}

/// Whether a new value fits into a hard quota or a full tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    Fits,
    /// The servers would refuse it, also after the earlier commits of the batch.
    Exceeds,
    /// That depends on whether the earlier commits count against the same limit.
    Unknown,
}

/// How the commits of a batch so far change the size of the tree.
#[derive(Default)]
pub struct Growth {
    added: usize,
    has_freed: bool,
}

impl Growth {
    /// Adds a commit that changes the length of a file from `old` to `new`, if it fits. `length_max` is
    /// the limit that the servers have named for the file, before the batch.
    pub fn add(&mut self, old: usize, new: usize, length_max: Option<u64>) -> Fit {
        let exceeds =
            |length: usize| new > old && length_max.is_some_and(|max| length as u64 > max);
        if exceeds(new) && !self.has_freed {
            return Fit::Exceeds;
        } else if exceeds(new + self.added) {
            return Fit::Unknown;
        }
        self.added += new.saturating_sub(old);
        self.has_freed |= new < old;
        Fit::Fits
    }
}

#[cfg(test)]
mod tests;

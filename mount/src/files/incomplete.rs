//! The files that lack data which this mount has dropped, until they are written again. Such a file
//! must not replace another: `gen > t && mv t f` would publish a part, or nothing. No I/O.
//!
//! A file that has kept its whole old value is refused only once, as Linux reports a writeback
//! error once. Otherwise `mv f f.1 && gen > f` would never write it again.

use std::collections::HashSet;
use std::num::NonZeroUsize;

use lru::LruCache;
use znodefs::{Stat, Zxid};

use crate::caller::processes::Opening;
use crate::formats::{Convert, v6};

const FILES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).unwrap();

/// By path, since the kernel may forget an inode before the rename.
pub(crate) struct IncompleteFiles(LruCache<String, Gap>);

#[derive(Clone, Copy)]
struct Gap {
    /// A znode with a later mzxid has been written again.
    as_of: Zxid,
    /// The open file that has lost the data. If it only goes on, the gap remains.
    writer: Opening,
    /// Whether the znode still has the whole value that the lost one was to replace.
    is_whole: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Refusing,
    /// A rename of the whole old value has failed.
    Reported,
    /// A program is writing the file again. If that fails too, a partial value is still partial.
    Rewriting,
}

impl Gap {
    /// Ignores the inode, which a take-over may not keep. The path identifies the file.
    fn is_of(&self, writer: Opening) -> bool {
        (self.writer.thread, self.writer.time) == (writer.thread, writer.time)
    }

    /// Returns what the next mount process must refuse. The format has no field for `state`.
    fn for_successor(self, open: &HashSet<Opening>) -> Option<Gap> {
        match self.state {
            // Without a writer, any successful commit ends the gap.
            State::Rewriting => {
                (!self.is_whole).then_some(Gap { writer: Opening::default(), ..self })
            }
            // The writer may go on, and 0.7 recognizes it only with its inode.
            _ if open.contains(&self.writer) => Some(Gap { is_whole: false, ..self }),
            State::Refusing => Some(self),
            State::Reported => None,
        }
    }
}

impl Default for IncompleteFiles {
    fn default() -> IncompleteFiles {
        IncompleteFiles(LruCache::sparse(FILES_MAX))
    }
}

impl IncompleteFiles {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the znode at a path lacks data.
    pub(crate) fn contains(&self, path: &str, stat: &Stat) -> bool {
        self.0.peek(path).is_some_and(|gap| gap.state == State::Refusing && stat.mzxid <= gap.as_of)
    }

    /// Records a loss. `seen` is the last transaction that the mount has seen. `replaces` is true
    /// if the writer has emptied the file, and has committed nothing since.
    pub(crate) fn dropped(
        &mut self,
        (path, stat): (&str, &Stat),
        writer: Opening,
        replaces: bool,
        seen: Zxid,
    ) {
        let was_whole = self.0.peek(path).is_none_or(|gap| gap.is_whole || gap.as_of < stat.mzxid);
        let gap = Gap {
            as_of: seen.max(stat.mzxid),
            writer,
            is_whole: replaces && was_whole,
            state: State::Refusing,
        };
        self.0.put(path.into(), gap);
    }

    /// Records that a rename has failed because of the gap. Returns whether the next may succeed.
    pub(crate) fn refused(&mut self, path: &str, stat: &Stat) -> bool {
        let whole = self.0.peek_mut(path).filter(|gap| gap.is_whole && stat.data_length > 0);
        let Some(gap) = whole else { return false };
        gap.state = State::Reported;
        true
    }

    /// Records a write or a truncation. `begins` is true if it does not continue the writer's
    /// value.
    pub(crate) fn written(&mut self, path: &str, writer: Opening, begins: bool) {
        let Some(gap) = self.0.peek_mut(path) else { return };
        if begins || !gap.is_of(writer) {
            gap.state = State::Rewriting;
        } else if gap.state != State::Rewriting {
            // A rename would commit the rest of the value first.
            (gap.is_whole, gap.state) = (false, State::Refusing);
        }
    }

    /// Records the commit of an open file in the transaction `zxid`.
    pub(crate) fn committed(&mut self, path: &str, writer: Opening, before: &Stat, zxid: Zxid) {
        let Some(gap) = self.0.peek_mut(path) else { return };
        if gap.state == State::Rewriting {
            self.0.pop(path);
        } else if gap.is_of(writer) {
            (gap.is_whole, gap.state) = (false, State::Refusing);
            self.kept(path, before, zxid);
        }
    }

    /// Records a transaction that has set a znode's data without filling the gap, as `touch` does.
    pub(crate) fn kept(&mut self, path: &str, before: &Stat, zxid: Zxid) {
        if let Some(gap) = self.0.peek_mut(path).filter(|gap| before.mzxid <= gap.as_of) {
            gap.as_of = gap.as_of.max(zxid);
        }
    }

    /// Records that a rename has moved a znode, no later than the transaction `zxid`.
    pub(crate) fn moved(&mut self, from: &str, before: &Stat, to: &str, zxid: Zxid) {
        if let Some(gap) = self.0.pop(from).filter(|gap| before.mzxid <= gap.as_of) {
            self.0.put(to.into(), Gap { as_of: zxid, ..gap });
        }
    }

    /// Saves the gaps. `open` are the open files.
    pub(crate) fn save(&self, open: &HashSet<Opening>) -> Vec<(String, v6::Gap)> {
        let gaps = self.0.iter().rev();
        gaps.filter_map(|(path, gap)| Some((path.clone(), gap.for_successor(open)?.to_saved())))
            .collect()
    }

    pub(crate) fn load(&mut self, saved: Vec<(String, v6::Gap)>) {
        for (path, gap) in saved {
            self.0.put(path, Gap::from_saved(gap));
        }
    }
}

/// The format has no field for `is_whole`. It is saved as a writer with inode 0, which no file has.
impl Convert for Gap {
    type Saved = v6::Gap;

    fn to_saved(&self) -> v6::Gap {
        let inode = if self.is_whole { 0 } else { self.writer.inode.max(1) };
        v6::Gap { as_of: self.as_of, writer: Opening { inode, ..self.writer }.to_saved() }
    }

    fn from_saved(v6::Gap { as_of, writer }: v6::Gap) -> Gap {
        let writer = Opening::from_saved(writer);
        Gap { as_of, writer, is_whole: writer.inode == 0, state: State::Refusing }
    }
}

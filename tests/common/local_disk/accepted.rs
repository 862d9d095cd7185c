//! The one list of differences from a local disk that checks accept: the model in this module, and
//! the comparison with tmpfs. Each has its sentence in the guide, and a run counts its uses.

use std::collections::BTreeMap;

use parking_lot::Mutex;

static COUNTS: Mutex<BTreeMap<Accepted, u64>> = Mutex::new(BTreeMap::new());

macro_rules! accepted {
    ($($name:ident | $page:literal | $sentence:literal)*) => {
        /// An accepted difference.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Accepted {
            $(#[doc = $sentence] $name,)*
        }

        /// Each with its page in `docs`, and its words there.
        const ALL: &[(Accepted, &str, &str)] = &[$((Accepted::$name, $page, $sentence)),*];
    };
}

accepted! {
    OldRead | "lagging.md" | "Reads may be that old"
    OldPath | "guarantees.md" | "Resolving a path is a read."
    OutdatedName | "lagging.md" | "A read can use a name for an instant after the mount has heard of its rename or removal"
    RacingLookups | "lagging.md" | "A call that fails can have the error of another moment"
    MoveToItself | "lagging.md" | "`rename` of `a` to `b` succeeds without an effect"
    UndoneChmod | "lagging.md" | "That can undo a `chmod` of the file at the same moment."
    HitSuccessor | "lagging.md" | "Until the mount has heard of the `mv`, a descriptor of the old file can"
    LostChmodReply | "guarantees.md" | "it can fail with ENOENT although it was made"
    Fenced | "guarantees.md" | "Its changes of the tree fail until it gives the lock back"
    ForeignUnlock | "guarantees.md" | "its cleanup does not remove the lock of the next holder"
    MissedRename | "events.md" | "Otherwise, and if `mv` copies, it sees a deletion"
    MissedNumber | "files.md" | "a mount that has the old name cached and"
    MissedReplacement | "guarantees.md" | "on a mount that has missed the rename, as in an outage"
    RemovedDescriptor | "guarantees.md" | "The data of a descriptor goes to its own file, or the write fails with ESTALE."
    RemovedContent | "files.md" | "Its file shows what was last read here"
    RemovedMode | "files.md" | "A removed file keeps its mode, owner and times"
    ReplacedNumber | "files.md" | "Mounts can then show different numbers."
    EarlyDescriptor | "writing.md" | "A descriptor that is opened in the instant after the `mv` can show that number even if the name does not."
    UnseenNumber | "files.md" | "or one on which no program has accessed the file or its new directory"
    OldMapping | "writing.md" | "A mapping need not show later writes."
    OwnLength | "writing.md" | "a process with the file open sees the length of its own value"
    EventsAfterOutage | "events.md" | "The mount compares the tree with what it has reported, and reports the differences"
    EarlyDeleteSelf | "events.md" | "IN_DELETE_SELF does not wait for programs on other machines to close the file."
    ReplacedWatch | "events.md" | "survives: it gets IN_MODIFY and IN_CLOSE_WRITE"
    ReplacedType | "events.md" | "reports IN_DELETE for the target first"
    ReplacedDirectory | "events.md" | "A watch on a replaced directory gets no IN_ATTRIB before its IN_DELETE_SELF."
    MovedTimes | "events.md" | "IN_ATTRIB follows IN_MOVED_TO if the rename stores the file's times"
    EarlyClose | "events.md" | "causes IN_CLOSE_WRITE each time"
    TouchWrites | "writing.md" | "`touch` writes the same data again, so it notifies watchers"
    DroppedName | "events.md" | "A watch with this flag can miss the writes and the close of a local descriptor"
    NoChangeNoEvent | "events.md" | "A call that changes nothing has no event on other machines"
}

impl Accepted {
    /// Records that a check has needed it.
    pub fn count(self) {
        *COUNTS.lock().entry(self).or_default() += 1;
    }

    /// Returns a line for each difference that was needed since the last call.
    pub fn take_counts() -> String {
        let counts = std::mem::take(&mut *COUNTS.lock());
        let line = |(name, page, _): &(Accepted, &str, &str)| {
            Some(format!("{:>8} accepted: {name:?} (docs/{page})\n", counts.get(name)?))
        };
        ALL.iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_guide_has_the_sentence_of_each_accepted_difference() {
        let docs = crate::binaries::source_directory().join("docs");
        let is_missing = |(_, page, sentence): &&(_, &str, &str)| {
            let text = std::fs::read_to_string(docs.join(page)).unwrap();
            !text.split_whitespace().collect::<Vec<_>>().join(" ").contains(sentence)
        };
        let missing: Vec<_> = super::ALL.iter().filter(is_missing).collect();
        assert!(missing.is_empty(), "{missing:#?}");
    }
}

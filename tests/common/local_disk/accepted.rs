//! The one list of differences from a local disk that checks accept: the model in this module, and
//! the comparison with tmpfs. Each has its reason here, and a run counts its uses.

use std::collections::BTreeMap;

use parking_lot::Mutex;

static COUNTS: Mutex<BTreeMap<Accepted, u64>> = Mutex::new(BTreeMap::new());

/// An accepted difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Accepted {
    /// A read shows an older state, since a mount hears of a change after it was made.
    OldRead,
    /// A change follows an old link or fails at an old name, since the kernel resolves its path by
    /// reads.
    OldPath,
    /// A read uses a name just after its rename or removal, until the kernel has expired that name.
    OutdatedName,
    /// A failing call has the error of another moment, since the kernel looks up its names one by
    /// one.
    RacingLookups,
    /// A rename that another host has just made succeeds without an effect: the kernel finds one
    /// file under both names.
    MoveToItself,
    /// `mv` over a file undoes a simultaneous `chmod`, since it stores times and extended
    /// attributes in a second request.
    UndoneChmod,
    /// A descriptor of a replaced file changes the new one until its mount hears of the `mv`, since
    /// both can be one znode.
    HitSuccessor,
    /// A `chmod` is made but fails with ENOENT if its reply is lost during a rename, since `setACL`
    /// can have no marker.
    LostChmodReply,
    /// The holder of a lost lock cannot write, which protects the next holder.
    Fenced,
    /// A former holder cannot remove the next holder's lock.
    ForeignUnlock,
    /// A rename looks like a deletion if the mount has missed its events, or if `mv` has copied.
    MissedRename,
    /// A mount that has the old name cached and misses the rename shows a new inode number.
    MissedNumber,
    /// A descriptor continues with the new file if its mount has missed the rename, whose events
    /// alone tell the two apart.
    MissedReplacement,
    /// A write to a file that another host has removed fails with ESTALE, since it has no znode to
    /// go to.
    RemovedDescriptor,
    /// A file that another host has removed shows what was last read here, since servers return no
    /// deleted value.
    RemovedContent,
    /// A removed file keeps its mode, owner and times, since it has no ACL to store new ones.
    RemovedMode,
    /// Mounts show different inode numbers after a rename that stores none, such as that of `sed
    /// -i`.
    ReplacedNumber,
    /// A descriptor that is opened just after a remote `mv` shows the replaced file's number, since
    /// that inode shows the new file.
    EarlyDescriptor,
    /// A renamed file has a new number on a mount that has accessed neither it nor its new
    /// directory.
    UnseenNumber,
    /// A mapping misses later writes, since files use direct I/O.
    OldMapping,
    /// A process with a file open sees the length of its own value, so that `fstat` agrees with its
    /// reads.
    OwnLength,
    /// Watchers get only the differences after an outage, since servers do not resend missed
    /// events.
    EventsAfterOutage,
    /// `IN_DELETE_SELF` does not wait for a close on another host, whose open files a mount does
    /// not know.
    EarlyDeleteSelf,
    /// A watch on a replaced file survives and reports a write, since the kernel still counts the
    /// file's link.
    ReplacedWatch,
    /// A rename over a directory, or between a file and a link, first reports `IN_DELETE` for the
    /// target.
    ReplacedType,
    /// A replaced directory gets no `IN_ATTRIB` before `IN_DELETE_SELF`, since it is reported as
    /// removed.
    ReplacedDirectory,
    /// `IN_ATTRIB` follows `IN_MOVED_TO` if the rename stores the file's times in a second request.
    MovedTimes,
    /// An early commit, as by `fsync`, causes `IN_CLOSE_WRITE`, since other mounts cannot tell it
    /// from a close.
    EarlyClose,
    /// `touch` writes the same data again, so that watchers of the znode are notified.
    TouchWrites,
    /// A watch with `IN_EXCL_UNLINK` misses the events of a descriptor whose name the kernel has
    /// dropped from its cache.
    DroppedName,
    /// A call that changes nothing has no event on other hosts, since it has no transaction.
    NoChangeNoEvent,
}

impl Accepted {
    /// Records that a check has needed it.
    pub fn count(self) {
        *COUNTS.lock().entry(self).or_default() += 1;
    }

    /// Returns a line for each difference that was needed since the last call.
    pub fn take_counts() -> String {
        let counts = std::mem::take(&mut *COUNTS.lock());
        counts.iter().map(|(name, count)| format!("{count:>8} accepted: {name:?}\n")).collect()
    }
}

//! Format 1: the inodes, and the state of inotify events.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs::{Acl, Stat, Zxid};

use crate::formats::Map;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedView {
    /// Each with whether a lookup of its name finds it.
    pub inodes: Vec<(Inode, bool)>,
    pub forgotten: Vec<Inode>,
    pub removed: Vec<(u64, Content)>,
    pub announced: Announced,
    pub changes: RemoteChanges,
    pub renames: Renames,
    /// The dentries to invalidate, as parent and name.
    pub expiring: Vec<(u64, String)>,
    pub directory_times: SavedTimes,
    pub moment: Moment,
    pub is_status_seen: bool,
    pub is_caching: bool,
}

/// An inode that the kernel holds. An `aversion` of -2 marks a stat that was inferred from the events
/// of a rename. Its `czxid` is then zero if the rename has kept the target's znode.
#[derive(Serialize, Deserialize)]
pub(crate) struct Inode {
    pub number: u64,
    pub parent: u64,
    pub name: Arc<str>,
    pub view: InodeView,
    pub path: Arc<str>,
    pub znode: Znode,
    pub presence: Presence,
    pub generation: u64,
    pub listed: Option<Moment>,
    pub shortest: usize,
    pub is_accessed: bool,
    pub changed_after: Option<Zxid>,
    pub is_displaced: bool,
    pub may_go_back: bool,
    pub lookups: u64,
}

/// `Unlinked` means removed through this mount, and `Gone` by another client.
#[derive(Serialize, Deserialize)]
pub(crate) enum Presence {
    Live,
    Unlinked,
    Gone,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum InodeView {
    File,
    Directory,
    AsDirectory,
    Data,
    Link,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Znode {
    pub stat: Stat,
    pub acl: Arc<[Acl]>,
    pub null_data: Option<bool>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Content {
    pub data: Option<Bytes>,
    pub stat: Stat,
}

/// A logical time of the mount's cache.
#[derive(Serialize, Deserialize)]
pub(crate) struct Moment(pub u64);

/// The directory entries that inotify watchers know.
#[derive(Serialize, Deserialize)]
pub(crate) struct Announced {
    pub directories: Map<Arc<str>, AnnouncedDirectory>,
    pub names: usize,
    /// Earlier releases limit `names` to this.
    pub names_max: usize,
    pub unsurveyed: Vec<Arc<str>>,
    pub reported_up_to: Option<Zxid>,
    pub misses: u64,
    pub may_be_restored: bool,
    pub due: Map<Box<str>, Zxid>,
    pub seen: Vec<Arc<str>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AnnouncedDirectory {
    pub children: Map<Box<str>, Child>,
    pub is_complete: bool,
    pub is_outdated: bool,
    pub attempts: u32,
    pub gets_files: bool,
    pub first_listing: FirstListing,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Child {
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub kind: AnnouncedKind,
    pub has_data: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AnnouncedKind {
    Unknown,
    File,
    Directory,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum FirstListing {
    NotYet,
    Open(Duration),
    Closed(Duration),
}

/// The replay queue. Each `u64` in it is the sequence number of a change.
#[derive(Serialize, Deserialize)]
pub(crate) struct RemoteChanges {
    pub changes: Map<u64, (Arc<str>, PendingChange)>,
    pub directories: Map<Arc<str>, ChangeQueue>,
    pub znodes: Map<Arc<str>, History>,
    pub renames: Map<u64, Rename>,
    pub ready: Vec<Arc<str>>,
    pub next_number: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PendingChange {
    pub was_there: bool,
    pub last: Option<ZnodeChangeKind>,
    pub is_changed: bool,
    pub zxid: Option<Zxid>,
    pub announced: Option<InodeView>,
    pub compared: Option<Zxid>,
    pub after: Zxid,
    pub attempts: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ZnodeChangeKind {
    Created,
    Deleted,
    Changed,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ChangeQueue {
    pub numbers: Vec<u64>,
    pub taken: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct History {
    pub numbers: Vec<u64>,
    pub replayed: Option<Zxid>,
    pub overtaken_below: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Rename {
    pub from: Arc<str>,
    pub to: Arc<str>,
    pub zxid: Zxid,
    pub keeps_target: bool,
    pub first: u64,
}

/// How far the events of the last transaction match a rename.
#[derive(Serialize, Deserialize)]
pub(crate) struct Renames {
    pub zxid: Zxid,
    pub stage: Stage,
    pub target: String,
    pub first: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Stage {
    Start,
    Target { is_kept: bool, below: usize },
    Complete,
    Other,
}

/// The modification times of directories, by the hash of their paths.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedTimes {
    /// Least recently used first.
    pub directories: Vec<(u64, LastChange)>,
    pub complete_since: Duration,
    pub samples: Vec<(Zxid, Duration)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LastChange {
    pub at: Duration,
    pub is_pending: bool,
    pub reported: Option<Zxid>,
    pub pzxid: Option<Zxid>,
    pub mtime: i64,
}

//! Format 1: open files and directories.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs::SessionId;

use super::{Fence, InodeView, Moment};

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub opening: Opening,
    pub state: OpenFile,
    pub changed: u64,
    pub emptied: u64,
    pub owner: Option<SessionId>,
    pub lock: Option<LockMark>,
    pub fences: Fences,
    pub times: Option<PendingTimes>,
    pub has_other_name: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Opening {
    pub inode: u64,
    pub thread: u32,
    pub time: Duration,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OpenFile {
    pub mode: OpenMode,
    pub opener: u32,
    pub origin: Origin,
    pub position: Position,
    pub value: Option<Value>,
    pub progress: Progress,
    pub take_anew: bool,
    pub detached: bool,
    pub next_content: Option<Bytes>,
    pub changes: Changes,
    pub committing: Option<Changes>,
    pub is_new: bool,
    pub starts_empty: bool,
    pub is_replaced: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OpenMode {
    pub read: bool,
    pub write: bool,
    pub append: bool,
    pub synchronous: bool,
    pub write_through: bool,
    pub truncate: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Origin {
    Existing,
    Privileged,
    Temporary,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Position {
    Kernel,
    Name(Bytes),
    Cursor(usize),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Value {
    pub data: Bytes,
    pub version: i32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Progress {
    Nothing,
    Part,
    All,
}

/// The buffered writes of an open file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Changes {
    pub keep: Option<usize>,
    pub length_min: usize,
    pub extents: Vec<Extent>,
    pub appended: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Extent {
    pub start: usize,
    pub bytes: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockMark {
    pub fence: Fence,
    pub process: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Fences {
    pub all: Vec<Fence>,
    pub writer: Option<Writer>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Writer {
    pub thread: u32,
    pub generation: u64,
    pub tick: u64,
}

/// In nanoseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct PendingTimes {
    pub modified: Option<i128>,
    pub accessed: i128,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedDirectory {
    pub listing: Option<DirectoryListing>,
    pub is_kept: bool,
    pub given: Option<Moment>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct DirectoryListing {
    pub items: Vec<Item>,
    pub taken: Option<Moment>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Item {
    pub name: String,
    pub znode_name: Option<String>,
    pub kind: EntryKind,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum EntryKind {
    Unknown,
    Gone,
    Known(InodeView, u64),
}

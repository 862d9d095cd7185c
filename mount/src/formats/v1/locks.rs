//! Format 1: locks, their holders and their waiters.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs::recipe::{LockMode, LockTicket};
use znodefs::{SessionId, Zxid};

use super::Opening;
use crate::formats::Map;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedLocks {
    pub registry: Registry,
    pub queues: SavedQueues,
    pub deletions: Vec<OwnZnode>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Registry {
    pub generation: u64,
    pub session: SessionId,
    pub locks: Map<LockId, Lock>,
    pub by_path: Vec<(String, LockId)>,
    pub fenced: Vec<LockId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Lock {
    pub path: String,
    pub holder: Holder,
    pub since: Duration,
    pub handles: Vec<u64>,
    pub kind: LockKind,
    pub fence: Fence,
    pub is_leaving: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockId(pub u64);

#[derive(Serialize, Deserialize)]
pub(crate) enum LockKind {
    File(LockKey, (u64, u64)),
    Znode(LockZnode),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockZnode {
    pub requested: String,
    pub czxid: Option<Zxid>,
    pub process: Option<ProcessId>,
    pub is_directory: bool,
    pub excludes: bool,
}

/// Each reference to a fence is saved as a copy.
#[derive(Serialize, Deserialize)]
pub(crate) struct Fence {
    pub id: LockId,
    pub session: Option<SessionId>,
    pub is_raised: bool,
}

/// For a fenced znode without a PID, the last process in `Nearest` is the one that took the lock.
#[derive(Serialize, Deserialize)]
pub(crate) enum Holder {
    Nearest(Vec<ProcessId>),
    File(LockedFile),
    Owner(LockedFile, ProcessId),
    Orphan(LockedFile, Option<ProcessId>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockedFile {
    pub device: Option<u64>,
    pub opening: Opening,
    pub locking: Opening,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ProcessId {
    pub pid: u32,
    pub started: Duration,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedQueues {
    pub session: SessionId,
    pub table: LockTable,
    pub waiting: Vec<(Waiter, Option<LockTicket>)>,
}

/// An unanswered `SETLKW`, with the ID of the kernel's request.
#[derive(Serialize, Deserialize)]
pub(crate) struct Waiter {
    pub id: u64,
    pub caller: Caller,
    pub request: LockRequest,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Caller {
    pub uid: u32,
    pub gid: u32,
    pub thread: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockRequest {
    pub key: LockKey,
    pub handle: u64,
    pub range: (u64, u64),
    pub mode: LockMode,
    pub process: u32,
    pub waiting: Option<u32>,
    pub is_flock: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockTable {
    pub owners: Map<LockKey, Owner>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LockKey {
    pub inode: u64,
    pub owner: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Owner {
    pub ranges: Ranges,
    pub held: Option<LockTicket>,
    pub process: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Ranges(pub Vec<(u64, u64, LockMode)>);

#[derive(Serialize, Deserialize)]
pub(crate) struct OwnZnode {
    pub path: String,
    pub session: Option<SessionId>,
    pub czxid: Option<Zxid>,
}

/// A lock in a fence file, after the number 1: its path, holder, start, file handles and kind.
pub(crate) type StoredLock = (String, Holder, Duration, Vec<u64>, LockKind);

//! One lock of the registry, with its fence.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_wire::lock::directory::may_be_lock_directory;
use znodefs_wire::{SessionId, Stat, Zxid};

use crate::kernel::HandleNo;
use crate::locks::holder::Holder;
use crate::locks::table::{LockKey, Range};
use crate::process::{Job, ProcessId};
use crate::znode::{OwnZnode, Shape};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockId(pub u64);

/// Stops the writes that were made under a lock, and is raised when that lock is lost. Open files
/// share it, since their buffers can outlast the lock.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fence {
    pub id: LockId,
    /// The session with which the lock ends; `None` for a TTL.
    pub session: Option<SessionId>,
    pub(super) is_raised: AtomicBool,
}

impl Fence {
    pub fn is_raised(&self, live: SessionId) -> bool {
        self.is_raised.load(Ordering::Relaxed) || self.session.is_some_and(|own| own != live)
    }

    pub fn raise(&self) {
        self.is_raised.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Lock {
    /// The path of the lock's znode, or of the locked file.
    pub path: String,
    pub holder: Holder,
    /// When the lock was taken, as of `Processes::now`.
    pub since: Duration,
    /// The lock ends when the last of these open files is closed.
    pub handles: Vec<HandleNo>,
    pub kind: LockKind,
    pub fence: Arc<Fence>,
    /// Whether this mount is removing or renaming the znode.
    pub is_leaving: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LockKind {
    /// An flock(2) or fcntl(2) lock, with the range that an unlock must cover to lift the fence
    /// after a loss.
    File(LockKey, Range),
    Znode(LockZnode),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LockZnode {
    /// The path before a counter was appended or the znode was renamed.
    pub requested: String,
    /// `None` after a rename whose reply was lost.
    pub czxid: Option<Zxid>,
    /// The process of `@pid=N`.
    pub process: Option<ProcessId>,
    /// In a lock area, the group of that process. The lock passes to the jobs that it leaves behind.
    pub job: Option<Job>,
    pub is_directory: bool,
    /// `None` after a restart, since fence files lack this field.
    pub is_link: Option<bool>,
    /// Whether the znode provides mutual exclusion. False for a file like `web1@eph`,
    /// `member@pid=N` or `quiet@ttl=1h` that was created without `O_EXCL`.
    pub excludes: bool,
    /// Whether a command like `mkdir -p` has created it.
    pub is_registration: bool,
}

impl LockZnode {
    pub fn has_type(&self, shape: Shape) -> bool {
        self.is_directory == shape.is_directory()
            && self.is_link.is_none_or(|is_link| is_link == (shape == Shape::Link))
    }
}

impl Lock {
    pub fn id(&self) -> LockId {
        self.fence.id
    }

    pub fn znode(&self) -> Option<&LockZnode> {
        if let LockKind::Znode(znode) = &self.kind { Some(znode) } else { None }
    }

    /// Returns whether this is a lock in the strict sense, whose loss concerns its holder's writes.
    pub fn excludes(&self) -> bool {
        self.znode().is_none_or(|znode| znode.excludes)
    }

    /// Returns whether the lock ends with a process, an open file or a TTL.
    pub fn ends_by_itself(&self) -> bool {
        let has_process = self.znode().is_some_and(|znode| znode.process.is_some());
        has_process || !self.handles.is_empty() || self.fence.session.is_none()
    }

    pub fn own_znode(&self) -> Option<OwnZnode> {
        let czxid = self.znode()?.czxid;
        Some(OwnZnode { path: self.path.clone(), session: self.fence.session, czxid })
    }

    /// Returns whether a znode with this stat is this lock.
    pub fn is(&self, found: &Stat) -> bool {
        self.own_znode().is_some_and(|znode| znode.is(found))
    }

    pub fn is_znode_at(&self, path: &str) -> bool {
        self.znode().is_some() && self.path == path
    }

    pub fn is_lost(&self) -> bool {
        self.fence.is_raised.load(Ordering::Relaxed)
    }

    /// Returns whether a later znode at this lock's path may be the next holder's lock, and not an
    /// ordinary file.
    pub(super) fn resembles(&self, found: &Stat) -> bool {
        let is_ephemeral = found.ephemeral_owner.0 != 0 || may_be_lock_directory(found);
        let is_directory = self.znode().is_some_and(|znode| znode.is_directory);
        // A stat does not show a TTL, so after a TTL lock any znode of the same type may be one.
        let may_be_file = self.fence.session.is_none() && found.num_children == 0;
        let may_be_directory =
            found.data_length == 0 || self.fence.session.is_none() && found.num_children > 0;
        is_ephemeral || if is_directory { may_be_directory } else { may_be_file }
    }
}

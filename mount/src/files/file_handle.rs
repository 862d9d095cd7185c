//! The state of an open file that concurrent requests share: its buffer, and the locks and times
//! that apply to its next commit. This module sends no requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fuser::Errno;
use serde::{Deserialize, Serialize};
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::files::open_file::OpenFile;
use znodefs_mount_core::kernel::{InodeNo, RawPid, ThreadId};
use znodefs_mount_core::locks::registry::Fence;
use znodefs_mount_core::metadata::Times;
use znodefs_mount_core::process::Opening;
use znodefs_wire::SessionId;

use super::growth::FileGrowth;
use super::handles::Handles;
use crate::failure::{Result, require};
use crate::kernel::mutex::{Mutex, MutexGuard, order};
use crate::locks::queues::LockTerms;

/// The open files of the mount.
pub(crate) type OpenFiles = Handles<FileHandle>;

/// An open file of a znode.
#[derive(Serialize, Deserialize)]
pub(crate) struct FileHandle {
    pub inode: InodeNo,
    pub(crate) opening: Opening,
    pub(super) state: Mutex<OpenFile, order::FileState>,
    /// Serializes commits.
    #[serde(skip)]
    pub(crate) committing: tokio::sync::Mutex<()>,
    /// The sequence numbers of this handle's last change and of its last truncation to zero. All
    /// handles share one counter, which orders their commits.
    pub(super) changed: AtomicU64,
    pub(super) emptied: AtomicU64,
    /// The session that owned the znode when it was opened, if it was ephemeral.
    pub(super) owner: Option<SessionId>,
    pub(super) lock: Mutex<Option<LockMark>, order::FileLock>,
    pub(crate) lock_terms: Mutex<Option<LockTerms>>,
    /// Whether a lock was ever requested through this handle, with or without success.
    #[serde(skip)]
    pub(crate) is_for_lock: AtomicBool,
    pub(super) fences: Mutex<Fences, order::FileFences>,
    pub(super) times: Mutex<Option<PendingTimes>>,
    /// Whether a write was refused because of a limit.
    pub(super) is_limit_logged: AtomicBool,
    #[serde(skip)]
    pub(crate) growth: FileGrowth,
    /// The reason that was last logged for dropping this handle's buffered data.
    pub(super) logged_loss: Mutex<String>,
    /// The value of `changed` when `write` or `fsync` last returned a failure to store the changes.
    pub(super) failed: Mutex<Option<u64>>,
    /// Whether the file was opened with a suffix, such as `NAME@eph`. The kernel's inotify events
    /// then carry that name instead of the znode's.
    pub(super) has_other_name: AtomicBool,
}

impl FileHandle {
    pub(crate) fn new(opening: Opening, state: OpenFile, owner: Option<SessionId>) -> FileHandle {
        FileHandle {
            inode: opening.inode,
            opening,
            state: Mutex::new(state),
            committing: tokio::sync::Mutex::default(),
            changed: AtomicU64::new(0),
            emptied: AtomicU64::new(0),
            owner,
            lock: Mutex::default(),
            lock_terms: Mutex::default(),
            is_for_lock: AtomicBool::new(false),
            fences: Mutex::default(),
            is_limit_logged: AtomicBool::new(false),
            growth: FileGrowth::default(),
            logged_loss: Mutex::default(),
            failed: Mutex::default(),
            has_other_name: AtomicBool::new(false),
            times: Mutex::default(),
        }
    }

    /// Locks the state. Never hold the guard across an await.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn state(&self) -> MutexGuard<'_, OpenFile> {
        self.state.lock()
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock_mark(&self) -> MutexGuard<'_, Option<LockMark>> {
        self.lock.lock()
    }

    /// Locks the fences of the buffered changes.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn fences(&self) -> MutexGuard<'_, Fences> {
        self.fences.lock()
    }

    /// Returns the mount-wide sequence number of this handle's last write or truncation, or 0.
    pub(crate) fn last_change(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    /// Records that the writer gets an error for all of its changes so far.
    pub(crate) fn note_returned_failure(&self) {
        *self.failed.lock() = Some(self.last_change());
    }

    /// Returns whether the writer has got an error, and has changed nothing since.
    pub(super) fn has_returned_failure(&self) -> bool {
        *self.failed.lock() == Some(self.last_change())
    }

    /// Returns whether this handle's last truncation to zero, if any, came before the last change
    /// through `other`.
    pub(super) fn was_emptied_before(&self, other: &FileHandle) -> bool {
        self.emptied.load(Ordering::Relaxed) < other.last_change()
    }

    /// Returns the mtime and atime that a program has set, and that the next commit will store.
    pub(crate) fn times(&self) -> Option<PendingTimes> {
        *self.times.lock()
    }

    pub(crate) fn set_times(&self, times: Option<PendingTimes>) {
        *self.times.lock() = times;
    }

    /// Drops the mtime that waits for the next commit, because a later change replaces it.
    pub(crate) fn outdate_times(&self) {
        if let Some(times) = &mut *self.times.lock() {
            times.modified = None;
        }
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.committing.try_lock().is_err()
    }

    /// Returns whether the handle has buffered changes, or a commit in flight, whose changes may
    /// return to the buffer if it fails.
    pub(crate) fn has_uncommitted(&self) -> bool {
        // While the state is locked, no commit can take changes from the buffer or put them back.
        let state = self.state();
        state.is_changed() || self.is_committing()
    }

    /// Returns whether a commit is in flight for a file that has begun to make interim commits.
    pub(super) fn is_streaming(&self) -> bool {
        self.state().is_interim() && self.is_committing()
    }

    /// Returns whether writes through this handle still succeed, in memory, after its znode is
    /// gone. They do after another client has replaced the file, or has deleted a log as in
    /// `mv log log.1; gzip log.1`. If the deletion may be part of a rename that the mount has not
    /// recognized, writes fail instead, so that the writer notices the loss.
    pub(crate) fn outlives(&self, inode: &Inode) -> bool {
        let is_persistent = inode.znode.stat.ephemeral_owner == SessionId(0);
        inode.lifecycle.is_superseded()
            || inode.lifecycle.is_plain_deletion() && is_persistent && self.state().is_log()
    }

    pub(crate) fn opened_under_other_name(&self) {
        self.has_other_name.store(true, Ordering::Relaxed);
    }

    pub(crate) fn was_opened_under_other_name(&self) -> bool {
        self.has_other_name.load(Ordering::Relaxed)
    }

    /// Returns whether to log that a write exceeds the size limit: only once for each handle, so
    /// that a loop of writes does not flood the log.
    pub(crate) fn logs_limit(&self) -> bool {
        !self.is_limit_logged.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn has_refused_write(&self) -> bool {
        self.is_limit_logged.load(Ordering::Relaxed)
    }

    /// Fails if the file's lock was lost, because another process may hold it now.
    pub(crate) fn check_lock(&self, session: SessionId) -> Result<()> {
        require(
            self.lock_mark().as_ref().is_none_or(|mark| !mark.fence.is_raised(session)),
            Errno::ESTALE,
        )
    }

    /// Returns whether the handle has a file lock or an ephemeral znode, which end with the
    /// session.
    pub(super) fn needs_session(&self) -> bool {
        self.owner.is_some() || self.lock_mark().is_some()
    }

    /// Fails with `ESTALE` if the handle's file lock was lost, or if its ephemeral znode has ended
    /// with an earlier session.
    pub(crate) fn check_session(&self, session: SessionId) -> Result<()> {
        self.check_lock(session)?;
        require(self.owner.is_none_or(|owner| owner == session), Errno::ESTALE)
    }
}

/// The file lock that was acquired through a file handle, and has not been unlocked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LockMark {
    pub fence: Arc<Fence>,
    pub process: RawPid,
}

/// The fences of the locks to which the pending changes of an open file belong.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Fences {
    pub all: Vec<Arc<Fence>>,
    /// The thread whose locks these are. `None` if the buffer has only a truncation that no holder
    /// has made: losing a lock drops that truncation, but releasing the lock does not commit it.
    pub(super) writer: Option<Writer>,
    /// With `-o hard`, the [unfenced](crate::locks::unfenced) locks of the last writer. Their loss
    /// only stops a close that waits in the queue. They are determined at the write, since reading
    /// `/proc` in a `FLUSH` blocks if the caller is in execve(2).
    pub unfenced: Vec<Arc<Fence>>,
}

/// The key under which a handle caches the locks of its writer. The set of these locks changes with
/// the lock registry, but also when the thread closes a file or its ID is reused. The mount cannot
/// observe the last two, so the key also expires with each clock tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    pub thread: ThreadId,
    pub generation: u64,
    pub tick: u64,
}

impl Fences {
    /// Returns whether the changes belong to exactly these locks.
    pub(super) fn is_under(&self, fences: &[Arc<Fence>]) -> bool {
        self.all.iter().map(|fence| fence.id).eq(fences.iter().map(|fence| fence.id))
    }
}

/// The mtime and atime to store with a file's next commit, in nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PendingTimes {
    /// `None` if the file was changed after the program had set this mtime.
    pub modified: Option<i128>,
    pub accessed: i128,
}

impl PendingTimes {
    /// Returns the times to store for the value with this version.
    pub(crate) fn of_version(self, version: i32) -> Times {
        let version = if self.modified.is_some() { version } else { -1 };
        let modified = self.modified.unwrap_or(self.accessed);
        Times { modified, accessed: self.accessed, version, cversion: 0 }
    }
}

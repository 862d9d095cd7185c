//! Open files: their state ([`open_file`]), when their changes are committed ([`policy`]) and how
//! ([`commit`]), also while they stay open ([`timer`]), and what other programs see until then
//! ([`length`], [`looks`]).

pub(crate) mod changes;
pub(crate) mod close_queue;
pub(crate) mod closes;
pub(crate) mod commit;
pub(crate) mod fences;
pub(crate) mod handles;
pub(crate) mod incomplete;
pub(crate) mod length;
pub(crate) mod looks;
pub(crate) mod open_file;
pub(crate) mod policy;
pub(crate) mod saved;
pub(crate) mod timer;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fuser::Errno;
use parking_lot::{Mutex, MutexGuard};
use znodefs::SessionId;

use crate::caller::processes::Opening;
use crate::failure::{Result, require};
use crate::formats::{convert, v1};
use crate::locks::registry::Fence;
use commit::times::PendingTimes;
use fences::Fences;
use open_file::OpenFile;

/// The open files of the mount.
pub(crate) type OpenFiles = handles::Handles<FileHandle>;

/// An open file of a znode.
pub struct FileHandle {
    pub inode: u64,
    pub(crate) opening: Opening,
    state: Mutex<OpenFile>,
    /// Serializes commits.
    pub(crate) committing: tokio::sync::Mutex<()>,
    /// The sequence numbers of this handle's last change and of its last truncation to zero. All
    /// handles share one counter, which orders their commits.
    changed: AtomicU64,
    emptied: AtomicU64,
    /// The session that owned the znode when it was opened, if it was ephemeral.
    owner: Option<SessionId>,
    lock: Mutex<Option<LockMark>>,
    fences: Mutex<Fences>,
    times: Mutex<Option<PendingTimes>>,
    is_limit_logged: AtomicBool,
    /// The reason that was last logged for dropping this handle's buffered data.
    logged_loss: Mutex<String>,
    /// Whether the file was opened with a suffix, such as `NAME@eph`. The kernel's inotify events
    /// then carry that name instead of the znode's.
    has_other_name: AtomicBool,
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
            fences: Mutex::default(),
            is_limit_logged: AtomicBool::new(false),
            logged_loss: Mutex::default(),
            has_other_name: AtomicBool::new(false),
            times: Mutex::default(),
        }
    }

    /// Locks the state. Never hold the guard across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, OpenFile> {
        self.state.lock()
    }

    pub(crate) fn lock_mark(&self) -> MutexGuard<'_, Option<LockMark>> {
        self.lock.lock()
    }

    /// Locks the fences of the buffered changes. Lock order: `state`, then `fences`.
    pub(crate) fn fences(&self) -> MutexGuard<'_, Fences> {
        self.fences.lock()
    }

    /// Returns the mount-wide sequence number of this handle's last write or truncation, or 0.
    pub(crate) fn last_change(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    /// Returns whether this handle's last truncation to zero, if any, came before the last change
    /// through `other`.
    fn was_emptied_before(&self, other: &FileHandle) -> bool {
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
    fn is_streaming(&self) -> bool {
        self.state().stream.is_interim && self.is_committing()
    }

    pub(crate) fn opened_under_other_name(&self) {
        self.has_other_name.store(true, Ordering::Relaxed);
    }

    /// Returns whether to log that a write exceeds the size limit: only once for each handle, so
    /// that a loop of writes does not flood the log.
    pub(crate) fn logs_limit(&self) -> bool {
        !self.is_limit_logged.swap(true, Ordering::Relaxed)
    }

    /// Fails if the file's lock was lost, because another process may hold it now.
    pub(crate) fn check_lock(&self, session: SessionId) -> Result<()> {
        require(
            self.lock_mark().as_ref().is_none_or(|it| !it.fence.is_raised(session)),
            Errno::ESTALE,
        )
    }

    /// Returns whether the handle has a file lock or an ephemeral znode, which end with the
    /// session.
    fn needs_session(&self) -> bool {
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
#[derive(Clone, Debug)]
pub(crate) struct LockMark {
    pub fence: Arc<Fence>,
    pub process: u32,
}

convert!(struct LockMark = v1::LockMark { fence, process });

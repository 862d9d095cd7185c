//! Open files: their state ([`open_file`]), when their changes are committed ([`policy`]) and how
//! ([`commit`]), also while they stay open ([`timer`]), and what other programs see until then
//! ([`length`], [`looks`]).

pub(crate) mod changes;
pub(crate) mod close_queue;
pub(crate) mod closes;
pub(crate) mod commit;
pub(crate) mod fences;
pub(crate) mod handles;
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
    /// The numbers of its last change and its last truncation to zero among those of the mount.
    changed: AtomicU64,
    emptied: AtomicU64,
    /// The session that owned the znode when it was opened, if it was ephemeral.
    owner: Option<SessionId>,
    lock: Mutex<Option<LockMark>>,
    fences: Mutex<Fences>,
    times: Mutex<Option<PendingTimes>>,
    is_limit_logged: AtomicBool,
    /// The reason of the last loss of its data that was logged.
    logged_loss: Mutex<String>,
    /// Whether it was opened as `NAME@eph` or the like, under which the kernel reports its changes.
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

    /// Locks the state. Never hold it across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, OpenFile> {
        self.state.lock()
    }

    pub(crate) fn lock_mark(&self) -> MutexGuard<'_, Option<LockMark>> {
        self.lock.lock()
    }

    /// Lock it after the state.
    pub(crate) fn fences(&self) -> MutexGuard<'_, Fences> {
        self.fences.lock()
    }

    /// Returns the number of the last change; 0 before the first one.
    pub(crate) fn last_change(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    /// Returns whether the last truncation to zero came before the last change of another file.
    fn was_emptied_before(&self, other: &FileHandle) -> bool {
        self.emptied.load(Ordering::Relaxed) < other.last_change()
    }

    /// Returns the times that its next commit stores.
    pub(crate) fn times(&self) -> Option<PendingTimes> {
        *self.times.lock()
    }

    pub(crate) fn set_times(&self, times: Option<PendingTimes>) {
        *self.times.lock() = times;
    }

    /// Records a change that replaces the modification time.
    pub(crate) fn outdate_times(&self) {
        if let Some(times) = &mut *self.times.lock() {
            times.modified = None;
        }
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.committing.try_lock().is_err()
    }

    /// Returns whether it has changes, or a pending commit that gives them back if it fails.
    pub(crate) fn has_uncommitted(&self) -> bool {
        // While this is locked, no commit can take or return them.
        let state = self.state();
        state.is_changed() || self.is_committing()
    }

    /// Returns whether an interim commit, or the one after it, is pending.
    fn is_streaming(&self) -> bool {
        self.state().stream.is_interim && self.is_committing()
    }

    pub(crate) fn opened_under_other_name(&self) {
        self.has_other_name.store(true, Ordering::Relaxed);
    }

    /// Returns true only the first time, so that a loop of writes fills no log.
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

    /// Returns whether its lock or its znode ends with the session.
    fn needs_session(&self) -> bool {
        self.owner.is_some() || self.lock_mark().is_some()
    }

    /// Also fails if the file's ephemeral znode has ended with its session.
    pub(crate) fn check_session(&self, session: SessionId) -> Result<()> {
        self.check_lock(session)?;
        require(self.owner.is_none_or(|owner| owner == session), Errno::ESTALE)
    }
}

/// The lock that was acquired through an open file, and has not been given back.
#[derive(Clone, Debug)]
pub(crate) struct LockMark {
    pub fence: Arc<Fence>,
    pub process: u32,
}

convert!(struct LockMark = v1::LockMark { fence, process });

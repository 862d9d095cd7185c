//! Open files: their state ([`open_file`]), when their changes are committed ([`policy`]) and how
//! ([`commit`]), and the length that each process sees.

pub(crate) mod barriers;
pub(crate) mod changes;
pub(crate) mod commit;
pub(crate) mod handles;
pub(crate) mod length;
pub(crate) mod open_file;
pub(crate) mod policy;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fuser::Errno;
use parking_lot::{Mutex, MutexGuard};
use znodefs::SessionId;

use crate::failure::{Result, require};
use crate::locks::fences::PendingSince;
use open_file::OpenFile;

/// The open files of the mount.
pub(crate) type OpenFiles = handles::Handles<FileHandle>;

/// An open file of a znode.
pub struct FileHandle {
    pub inode: u64,
    state: Mutex<OpenFile>,
    /// Serializes commits.
    pub(crate) committing: tokio::sync::Mutex<()>,
    /// The numbers of its last change and its last truncation to zero among those of the mount.
    changed: AtomicU64,
    emptied: AtomicU64,
    /// The session that owned the znode when it was opened, if it was ephemeral.
    owner: Option<SessionId>,
    lock: Mutex<LockMark>,
    pending_since: Mutex<Option<PendingSince>>,
    is_limit_logged: AtomicBool,
    /// Whether it was opened as `NAME@eph` or the like, under which the kernel reports its changes.
    has_other_name: AtomicBool,
}

impl FileHandle {
    pub(crate) fn new(inode: u64, state: OpenFile, owner: Option<SessionId>) -> FileHandle {
        let (committing, changed, emptied, lock, is_limit_logged, has_other_name) =
            Default::default();
        let state = Mutex::new(state);
        FileHandle {
            inode,
            state,
            committing,
            changed,
            emptied,
            owner,
            lock,
            pending_since: Mutex::default(),
            is_limit_logged,
            has_other_name,
        }
    }

    /// Locks the state. Never hold it across an await.
    pub(crate) fn state(&self) -> MutexGuard<'_, OpenFile> {
        self.state.lock()
    }

    pub(crate) fn lock_mark(&self) -> MutexGuard<'_, LockMark> {
        self.lock.lock()
    }

    /// Returns the number of the last change; 0 before the first one.
    pub(crate) fn last_change(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    /// Returns whether the last truncation to zero came before the last change of another file.
    fn was_emptied_before(&self, other: &FileHandle) -> bool {
        self.emptied.load(Ordering::Relaxed) < other.last_change()
    }

    pub(crate) fn is_committing(&self) -> bool {
        self.committing.try_lock().is_err()
    }

    pub(crate) fn note_other_name(&self) {
        self.has_other_name.store(true, Ordering::Relaxed);
    }

    /// Returns true only the first time, so that a loop of writes fills no log.
    pub(crate) fn logs_limit(&self) -> bool {
        !self.is_limit_logged.swap(true, Ordering::Relaxed)
    }

    /// Fails if the file's lock was lost, because another process may hold it now.
    pub(crate) fn check_lock(&self, session: SessionId) -> Result<()> {
        require(!self.lock_mark().is_lost(session), Errno::ESTALE)
    }

    /// Also fails if the file's ephemeral znode has ended with its session.
    pub(crate) fn check_session(&self, session: SessionId) -> Result<()> {
        self.check_lock(session)?;
        require(self.owner.is_none_or(|owner| owner == session), Errno::ESTALE)
    }
}

/// The lock that was acquired through an open file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LockMark {
    #[default]
    None,
    Held {
        session: SessionId,
        process: u32,
    },
    /// This is permanent.
    Lost,
}

impl LockMark {
    /// `current` is the current session.
    fn is_lost(&self, current: SessionId) -> bool {
        matches!(*self, LockMark::Held { session, .. } if session != current)
            || *self == LockMark::Lost
    }

    pub(crate) fn set(&mut self, current: SessionId, mark: LockMark) {
        *self = if self.is_lost(current) { LockMark::Lost } else { mark };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_lock_stays_lost() {
        let held = |session| LockMark::Held { session: SessionId(session), process: 0 };
        let mut mark = LockMark::default();
        assert!(!mark.is_lost(SessionId(2)), "there was none");
        mark.set(SessionId(1), held(1));
        mark.set(SessionId(1), LockMark::None);
        assert!(!mark.is_lost(SessionId(2)), "it was given back in time");
        mark.set(SessionId(2), held(2));
        mark.set(SessionId(3), LockMark::None);
        assert!(mark.is_lost(SessionId(3)));
        mark.set(SessionId(3), held(3));
        assert!(mark.is_lost(SessionId(3)));
    }
}

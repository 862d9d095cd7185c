//! close(2): `FLUSH` for each descriptor, and `RELEASE` after the last one. Buffered writes are
//! committed before the locks of the file are released.

pub(crate) mod hard;

use std::sync::Arc;

use znodefs_client::recipe::LockTicket;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_PROCESS, ThreadId};
use znodefs_mount_core::locks::registry::{Lock, LockKind};
use znodefs_mount_core::locks::table::LockKey;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::OwnZnode;

use super::{closed, commit};
use crate::caller::Caller;
use crate::failure::Result;
use crate::files::FileHandle;
use crate::ops::Filesystem;
use crate::tree::barriers::Barrier;

/// `FLUSH`: a process has closed a descriptor. That ends its fcntl(2) locks of the file, for which
/// the kernel sends no unlock.
pub(crate) async fn flush(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: HandleNo,
) -> Result<()> {
    // With `-o hard`, a locked file is committed while a timeout can still be retried.
    hard::commit_before_unlock(fs, key).await?;

    // The lock ends in this mount at once. Its contender stays at the servers until the data is
    // committed, so that the next holder finds the data.
    let held = fs.locks.queues.table().unlock_all(key);
    let commit_under_lock = fs.committer.end_file_lock(key);

    let mut committed = Ok(());
    if let Some(file) = fs.files.get(handle) {
        let close = fs.committer.classify_close(caller, &file).await;
        committed = fs.committer.commit(close, vec![file.clone()]).await;
        file.state().flushed();
        // Only the opener's close reports a value that was too large: other processes may merely
        // have inherited the descriptor.
        let refusal = super::room::refusal(fs, &file.state());
        if let Some(errno) = refusal
            && fs.locks.processes.is_thread_of(file.opening.thread.as_pid(), caller.thread)
        {
            committed = Err(errno.into());
        }
    }

    commit_under_lock.await;
    release_contenders(fs, key.inode, caller.thread, held).await;
    committed
}

/// Releases the file locks that a close has ended, after committing what the process has written to
/// the file.
pub(crate) async fn release_contenders(
    fs: &Filesystem,
    inode: InodeNo,
    thread: ThreadId,
    held: Vec<LockTicket>,
) {
    if !held.is_empty() {
        // After a failure the changes stay buffered, and the writer's own close reports the error.
        let _ = commit(fs, Trigger::LockClosed, thread, inode, None).await;
        fs.locks.queues.release(held).await;
    }
}

/// What remains to do after the last descriptor of a file was closed.
enum Work {
    /// Delete the znode of `NAME@fd`, whose data needs no commit.
    Delete(OwnZnode),
    /// Commit the file, or report its end to other mounts.
    Commit,
    /// Only release its locks.
    Unlock,
}

impl Work {
    /// `ended` are the locks that end with the file.
    fn of(file: &FileHandle, ended: &[Lock]) -> Option<Work> {
        if let Some(znode) = ended.iter().find_map(Lock::own_znode) {
            return Some(Work::Delete(znode));
        }
        // The commit of a killed process may still be pending.
        if file.has_uncommitted() || file.state().awaits_completion() {
            return Some(Work::Commit);
        }
        (!ended.is_empty()).then_some(Work::Unlock)
    }
}

/// A `RELEASE` whose work is still to be done.
pub(crate) struct Closing {
    file: Arc<FileHandle>,
    work: Work,
    /// The locks that end with the handle. For `NAME@fd`, they include the file's own znode.
    ended: Vec<Lock>,
    /// Makes later requests about the inode wait for the change of its znode.
    barrier: Option<Barrier>,
    /// The contenders of the file locks in `ended`.
    held: Vec<LockTicket>,
}

/// `RELEASE`. Call it before processing the kernel's next request, so that a later open waits for
/// the commit. Returns `None` if there is nothing to do.
pub(crate) fn release(fs: &Filesystem, handle: HandleNo) -> Option<Closing> {
    let file = fs.files.remove(handle)?;
    let ended = fs.locks.registry().closed(handle);
    // The kernel sends no unlock for the locks of an open file.
    let unlock = |lock: &Lock| match lock.kind {
        LockKind::File(key, _) => fs.locks.queues.table().unlock_all(key),
        LockKind::Znode(_) => Vec::new(),
    };
    let held: Vec<_> = ended.iter().flat_map(unlock).collect();

    let Some(work) = Work::of(&file, &ended) else {
        closed(fs, &file);
        return None;
    };
    if let Work::Delete(_) = work {
        // Without fences, no lock that ends commits the data.
        *file.fences() = Default::default();
    }
    let barrier = match work {
        Work::Delete(_) | Work::Commit => Some(fs.barriers.raise(file.inode)),
        Work::Unlock => None,
    };
    Some(Closing { file, work, ended, barrier, held })
}

/// Finishes a `RELEASE`: commits the file or deletes its znode, and then releases its file locks.
pub(crate) async fn finish_release(fs: &Filesystem, closing: Closing) {
    let Closing { file, work, ended, barrier, held } = closing;
    for lock in &ended {
        fs.committer.end_lock(lock).await;
    }

    if let Work::Delete(znode) = work {
        // Wait for an interim commit in flight, which must not reach the next holder's znode.
        drop(file.committing.lock().await);
        fs.tree.delete_own(znode).await;
        fs.cache.lock().record(Outcome::Found(file.inode, None));
    } else if let Err(error) = fs.committer.commit_named(Trigger::Release, &file).await
        && file.state().is_changed()
    {
        fs.committer.report_loss(&file, error);
    }

    // Other mounts must report the close of a new, empty file too. That takes a `setData`, which
    // must not show in the file's times.
    if let Some((before, set)) = fs.committer.finish_empty(&file).await {
        fs.committer.hide_completion(&before, set);
    }
    closed(fs, &file);
    drop(barrier);

    // Release the file locks last, so that the next holder finds the data.
    let process = file.lock_mark().as_ref().map_or(NO_PROCESS, |mark| mark.process);
    release_contenders(fs, file.inode, ThreadId::main_of(process), held).await;
}

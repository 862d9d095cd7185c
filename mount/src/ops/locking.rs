//! File locks: `SETLK` and `GETLK`. Writes are committed before a lock is released, and
//! reads after acquiring it return new data.

pub(crate) mod events;
pub(crate) mod pitfalls;
pub(crate) mod requests;

use std::sync::Arc;

use fuser::Errno;
use znodefs_client::recipe::LockMode;
use znodefs_mount_core::files::policy::Trigger;
use znodefs_mount_core::kernel::{HandleNo, NO_PROCESS, RawPid, RequestId, ThreadId};
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::{Fence, Lock, LockKind};
use znodefs_mount_core::locks::table::{LockKey, Range};
use znodefs_mount_core::process::ProcessId;

use super::Filesystem;
use super::files::close::hard;
use super::files::commit;
use super::names::{fence_of, renamed_locks};
use super::rename::in_place::note_locked;
use crate::caller::Caller;
use crate::caller::processes::{inspect, inspect_thread};
use crate::caller::program::{Program, program};
use crate::failure::{Result, require};
use crate::files::{FileHandle, LockMark};
use crate::locks::queues::take_over::Waiter;
use crate::locks::queues::{LockRequest, Obstacle};

/// `SETLK`. `id` is that of the kernel's request.
pub(crate) async fn lock(
    fs: &Filesystem,
    caller: Caller,
    id: RequestId,
    request: LockRequest,
) -> Result<()> {
    let locked = take_lock(fs, Waiter { id, caller, request }).await;
    fs.locks.queues.end_call(id).await;
    locked
}

/// Takes a lock, or converts the one that its owner has.
async fn take_lock(fs: &Filesystem, waiter: Waiter) -> Result<()> {
    let Waiter { caller, request, .. } = waiter;
    let LockRequest { key, process, .. } = request;
    let path = fs.cache.inode(key.inode)?.path;
    let file = fs.files.get(request.handle).ok_or(Errno::EBADF)?;
    file.is_for_lock.store(true, std::sync::atomic::Ordering::Relaxed);
    let is_lost = |fence: &Fence| fence.is_raised(fs.tree.live_session());

    let converted = fence_of(fs, key);
    let is_new = converted.is_none();
    if let Some(fence) = &converted {
        require(!is_lost(fence), Errno::ESTALE)?;
        if request.mode == LockMode::Shared {
            fs.locks.finish_changes_under(fence.id).await;
            // A downgrade to a shared lock lets readers in, so commit first.
            commit(fs, Trigger::Unlock, caller.thread, key.inode, Some(&file)).await?;
            fs.committer.commit_under(fence).await?;
        }
    }

    // Read `/proc` while the contender waits in the queue at the servers. A flock always belongs to
    // the open file.
    let needs_owner = is_new && !request.is_flock;
    let owner = async { if needs_owner { owning_process(fs, caller).await } else { None } };
    let terms = file.lock_terms.lock().clone();
    let holder = named_holder(fs, process, &file).await;
    let present_path = || renamed_locks::path_of(fs, key.inode);
    let granted = fs.locks.queues.lock(&path, waiter, holder, terms, present_path);
    let (granted, owner) = tokio::join!(biased; granted, owner);
    if granted.is_err() && !fs.locks.queues.table().holds(key) {
        // A failed upgrade to an exclusive lock has already released the shared lock.
        if converted.as_ref().is_some_and(|fence| !is_lost(fence)) {
            fs.committer.end_file_lock(key).await;
        }
    }
    granted?;

    let fence = register(fs, &path, request, &file, owner);
    *file.lock_mark() = Some(LockMark { fence: fence.clone(), process });
    if owner.is_some() && !file.state().mode().write {
        release_after_close(fs, key, process);
    }

    outdate_read_values(fs, request, &file);
    if file.state().has_data() {
        fs.committer.set_timer();
    }
    if is_new {
        fs.committer.fence_truncations(caller.thread, &fence).await;
        note_locked(fs, caller.thread, key.inode).await;
        // The file may have been renamed during the call.
        renamed_locks::follow(fs, &[key]).await;
    }

    // The lock, or the one that was converted, may have been lost during the call.
    require(!is_lost(&fence), Errno::ESTALE)
}

/// Returns the process by which others know a lock. In `exec 9> f; flock 9`, flock(1) exits at once, and
/// leaves the lock to the shell that has opened the file.
async fn named_holder(fs: &Filesystem, process: RawPid, file: &FileHandle) -> RawPid {
    let (processes, opener) = (&fs.locks.processes, file.opening.thread);
    let is_of_other = opener.as_pid() != process && processes.is_thread_of(opener.as_pid(), opener);
    let program = inspect_thread(processes, ThreadId::main_of(process), program);
    if is_of_other && program.await == Program::Flock { opener.as_pid() } else { process }
}

/// Makes a new holder read the file again: the value that it has read at the open may be older than
/// the last holder's changes.
fn outdate_read_values(fs: &Filesystem, request: LockRequest, locked: &Arc<FileHandle>) {
    let LockRequest { key, process, .. } = request;
    if fs.cache.live_inode(key.inode).is_err() {
        return;
    }
    for file in fs.files.of(key.inode) {
        let mut state = file.state();
        if Arc::ptr_eq(locked, &file)
            || process != NO_PROCESS && state.opener() == ThreadId::main_of(process)
        {
            state.forget_value()
        } else {
            state.synced()
        }
    }
}

/// Returns the caller's process if that will own the lock, as opposed to the open file.
async fn owning_process(fs: &Filesystem, Caller { thread, .. }: Caller) -> Option<ProcessId> {
    inspect(&fs.locks.processes, move |processes| {
        processes.wants_process_lock(thread).then(|| processes.lineage(thread).first().copied())?
    })
    .await
}

/// Adds a granted file lock to the registry, or extends the owner's entry. Returns the lock's
/// fence.
fn register(
    fs: &Filesystem,
    path: &str,
    LockRequest { key, handle, range, process, .. }: LockRequest,
    file: &FileHandle,
    owner: Option<ProcessId>,
) -> Arc<Fence> {
    let table = fs.locks.queues.table();
    let mut registry = fs.locks.registry();
    if let Some(fence) = registry.extend_file_lock(key, range, handle) {
        return fence;
    }

    let file = fs.locks.locked_file(file.opening, ThreadId::main_of(process));
    let holder = owner.map_or(Holder::File(file), |owner| Holder::Owner(file, owner));
    let kind = LockKind::File(key, range);
    let fence = registry.new_fence(table.held(key).map(|held| held.session));
    let since = file.locking.time;
    let handles = vec![handle];
    let lock = Lock { path: path.into(), holder, since, handles, kind, fence, is_leaving: false };
    let is_fenced = true;
    let fence = registry.begin(lock, is_fenced);

    // The contender was deleted right after the grant.
    if !table.holds(key) {
        registry.lose(fence.id);
    }
    fence
}

/// Polls until a process has closed a read-only file, for which the kernel sends no `FLUSH`, and
/// then releases its fcntl(2) lock.
pub(super) fn release_after_close(fs: &Filesystem, key: LockKey, process: RawPid) {
    let locks = fs.locks.clone();
    let committer = fs.committer.clone();
    let Some(id) = fence_of(fs, key).map(|fence| fence.id) else { return };
    tokio::spawn(async move {
        let is_held = || locks.registry().get(id).is_some();
        if locks.queues.wait_for_close(key.inode, process, is_held).await {
            committer.wait_for_commits_under(id).await;
        }
        if is_held() {
            let _delay = locks.delay_take_over();
            let held = locks.queues.table().unlock_all(key);
            committer.end_file_lock(key).await;
            locks.queues.release(held).await;
        }
    });
}

/// `SETLK` with `F_UNLCK`. The fence of a lost lock is lifted only if `range` covers all that was
/// locked.
pub(crate) async fn unlock(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: HandleNo,
    range: Range,
) -> Result<()> {
    let Some(fence) = fence_of(fs, key) else { return Ok(()) };
    let path = fs.cache.inode(key.inode)?.path;
    let file = fs.files.get(handle);

    fs.locks.finish_changes_under(fence.id).await;
    hard::commit_before_unlock(fs, key).await?;
    let has_data = file.as_ref().is_some_and(|file| file.state().has_data());
    let committed = commit(fs, Trigger::Unlock, caller.thread, key.inode, file.as_deref()).await;
    if fs.committer.commit_under(&fence).await.is_err() {
        fs.locks.registry().lose(fence.id);
    }

    let is_lost = fence.is_raised(fs.tree.live_session());
    fs.locks.queues.unlock(&path, key, range).await;

    let (start, end) = range;
    let covers = |lock: &Lock| match lock.kind {
        LockKind::File(_, (first, last)) => start <= first && last <= end,
        LockKind::Znode(_) => false,
    };
    let is_over = if is_lost {
        fs.locks.registry().get(fence.id).is_some_and(covers)
    } else {
        !fs.locks.queues.table().holds(key)
    };
    if is_over {
        fs.committer.end_file_lock(key).await;
    }

    // If a lost lock drops only the truncation of `exec 9> lock`, the unlock still succeeds.
    if is_lost && !has_data { Ok(()) } else { committed }
}

/// `GETLK`: returns a conflicting lock.
pub(crate) async fn obstacle(fs: &Filesystem, request: LockRequest) -> Result<Option<Obstacle>> {
    let path = fs.cache.inode(request.key.inode)?.path;
    fs.locks.queues.obstacle(&path, request.key, request.mode).await
}

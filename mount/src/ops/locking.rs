//! File locks and closes: `SETLK`, `GETLK`, `FLUSH` and `RELEASE`. Writes are committed before a
//! lock is released, and reads after acquiring it return new data.

use std::sync::Arc;

use fuser::Errno;
use znodefs::recipe::{LockMode, LockTicket};

use super::Filesystem;
use super::files::commit;
use crate::caller::Caller;
use crate::caller::processes::{ProcessId, inspect};
use crate::failure::{Result, require};
use crate::files::barriers::Barrier;
use crate::files::commit::Occasion;
use crate::files::policy::Trigger;
use crate::files::{FileHandle, LockMark};
use crate::locks::claims::{Claim, Lock, LockKind, Tenure};
use crate::locks::holder::Holder;
use crate::locks::succession::Waiter;
use crate::locks::table::{LockKey, Range};
use crate::locks::{LockRequest, Obstacle};

/// `SETLK`. `id` is that of the kernel's request.
pub(crate) async fn lock(
    fs: &Filesystem,
    caller: Caller,
    id: u64,
    request: LockRequest,
) -> Result<()> {
    let locked = take_lock(fs, Waiter { id, caller, request }).await;
    fs.holdings.locks.end_call(id).await;
    locked
}

async fn take_lock(fs: &Filesystem, waiter: Waiter) -> Result<()> {
    let Waiter { caller, request, .. } = waiter;
    let LockRequest { key, process, .. } = request;
    let path = fs.cache.inode(key.inode)?.path;
    let file = fs.files.get(request.handle).ok_or(Errno::EBADF)?;
    let earlier = tenure_of(fs, key);
    if let Some(tenure) = &earlier {
        require(!tenure.is_lost(fs.tree.live_session()), Errno::ESTALE)?;
        if request.mode == LockMode::Shared {
            // Converting an exclusive lock lets readers in.
            commit(fs, Trigger::Unlock, caller.thread, key.inode, Some(&file)).await?;
            fs.committer.commit_held(tenure).await?;
        }
    }
    let owner = async { if earlier.is_none() { owning_process(fs, caller).await } else { None } };
    let (locked, owner) = tokio::join!(biased; fs.holdings.locks.lock(&path, waiter), owner);
    if locked.is_err() && !fs.holdings.locks.table().holds(key) {
        // An upgrade has given up the shared lock.
        if earlier.as_ref().is_some_and(|it| !it.is_lost(fs.tree.live_session())) {
            fs.committer.end_file_lock(key).await;
        }
    }
    locked?;
    let tenure = claim(fs, &path, request, &file, owner);
    *file.lock_mark() = Some(LockMark { tenure: tenure.clone(), process });
    if owner.is_some() && !file.state().mode().write {
        release_after_close(fs, key, process);
    }
    // The value read at open may be older than the last holder's changes.
    for other in fs.files.of(key.inode) {
        let mut state = other.state();
        if Arc::ptr_eq(&file, &other) || process != 0 && state.opener() == process {
            state.forget_value()
        } else {
            state.synced()
        }
    }
    if file.state().has_data() {
        fs.committer.set_timer();
    }
    if earlier.is_none() {
        fs.committer.note_locked(caller.thread, &tenure).await;
    }
    Ok(())
}

/// Returns the caller's process if that will own the lock, as opposed to the open file.
async fn owning_process(fs: &Filesystem, Caller { thread, .. }: Caller) -> Option<ProcessId> {
    inspect(&fs.holdings.processes, move |processes| {
        processes.wants_process_lock(thread).then(|| processes.lineage(thread).first().copied())?
    })
    .await
}

fn tenure_of(fs: &Filesystem, key: LockKey) -> Option<Arc<Tenure>> {
    fs.holdings.claims().of_file_lock(key).map(|claim| claim.tenure.clone())
}

/// Records a granted request.
fn claim(
    fs: &Filesystem,
    path: &str,
    LockRequest { key, handle, range, process, .. }: LockRequest,
    file: &FileHandle,
    owner: Option<ProcessId>,
) -> Arc<Tenure> {
    let table = fs.holdings.locks.table();
    let mut claims = fs.holdings.claims();
    let id = claims.of_file_lock(key).map(|claim| claim.tenure.id);
    if let Some(Claim { lock, tenure, .. }) = id.and_then(|id| claims.get_mut(id)) {
        if let LockKind::File(_, all) = &mut lock.kind {
            *all = (all.0.min(range.0), all.1.max(range.1));
        }
        if !lock.handles.contains(&handle) {
            lock.handles.push(handle);
        }
        return tenure.clone();
    }
    let file = fs.holdings.held_file(file.opening, process);
    let holder = owner.map_or(Holder::File(file), |owner| Holder::Owner(file, owner));
    let kind = LockKind::File(key, range);
    let lock =
        Lock { path: path.into(), holder, since: file.locking.time, handles: vec![handle], kind };
    let tenure = claims.begin(lock, table.held(key).map(|held| held.session), true);
    // It was lost at once.
    if !table.holds(key) {
        claims.lose(tenure.id);
    }
    tenure
}

/// Ends the lock of a process when that closes a file for which the kernel sends no `FLUSH`.
pub(super) fn release_after_close(fs: &Filesystem, key: LockKey, process: u32) {
    let holdings = fs.holdings.clone();
    let committer = fs.committer.clone();
    let id = tenure_of(fs, key).map(|tenure| tenure.id);
    tokio::spawn(async move {
        let is_held = || id.is_some_and(|id| holdings.claims().get(id).is_some());
        if holdings.locks.wait_for_close(key.inode, process, is_held).await {
            let _chore = holdings.begin_chore();
            let held = holdings.locks.table().unlock_all(key);
            committer.end_file_lock(key).await;
            if let Some(held) = held {
                holdings.locks.release(held).await;
            }
        }
    });
}

/// A lost lock is given back by an unlock of all that was locked.
pub(crate) async fn unlock(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: u64,
    range: Range,
) -> Result<()> {
    let Some(tenure) = tenure_of(fs, key) else { return Ok(()) };
    let path = fs.cache.inode(key.inode)?.path;
    let file = fs.files.get(handle);
    let has_data = file.as_ref().is_some_and(|file| file.state().has_data());
    let committed = commit(fs, Trigger::Unlock, caller.thread, key.inode, file.as_deref()).await;
    if fs.committer.commit_held(&tenure).await.is_err() {
        fs.holdings.claims().lose(tenure.id);
    }
    let is_lost = tenure.is_lost(fs.tree.live_session());
    fs.holdings.locks.unlock(&path, key, range).await;
    let covers = |claim: &Claim| matches!(claim.lock.kind, LockKind::File(_, all) if range.0 <= all.0 && all.1 <= range.1);
    let is_over = match is_lost {
        true => fs.holdings.claims().get(tenure.id).is_some_and(covers),
        false => !fs.holdings.locks.table().holds(key),
    };
    if is_over {
        fs.committer.end_file_lock(key).await;
    }
    // The truncation of `exec 9> lock` is not worth an error.
    if is_lost && !has_data { Ok(()) } else { committed }
}

/// `GETLK`: returns a conflicting lock.
pub(crate) async fn obstacle(fs: &Filesystem, request: LockRequest) -> Result<Option<Obstacle>> {
    let path = fs.cache.inode(request.key.inode)?.path;
    fs.holdings.locks.obstacle(&path, request.key, request.mode).await
}

/// `FLUSH`: a process has closed a descriptor. That ends its fcntl(2) locks of the file, for which
/// the kernel sends no unlock.
pub(crate) async fn flush(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: u64,
) -> Result<()> {
    let held = fs.holdings.locks.table().unlock_all(key);
    let ending = fs.committer.end_file_lock(key);
    let mut committed = Ok(());
    if let Some(file) = fs.files.get(handle) {
        committed = fs.committer.commit(close_of(caller, &file).await, vec![file.clone()]).await;
        file.note_flush();
        // Other processes may only have inherited the descriptor.
        let is_abandoned = file.state().is_abandoned;
        if is_abandoned && caller.belongs_to(file.opening.thread) {
            committed = Err(Errno::EFBIG.into());
        }
    }
    ending.await;
    end_locks(fs, key.inode, caller.thread, held).await;
    committed
}

/// Determines what kind of close a caller makes, with `/proc` only if that matters.
pub(crate) async fn close_of(caller: Caller, file: &FileHandle) -> Occasion<'_> {
    let close = |is_last| Occasion {
        trigger: Trigger::Close { is_last },
        thread: caller.thread,
        named: Some(file),
    };
    // The commands of a script do not wait for the timer of its log.
    let is_inherited = file.state().stream.is_interim && close(true).decide(file).is_none();
    if !is_inherited && !file.state().is_changed() {
        // Another process may have started the commit, which leaves the changes if it fails.
        drop(file.committing.lock().await);
    }
    let matters = close(true).decide(file) != close(false).decide(file);
    let inode = file.inode;
    close(matters && caller.inspect(move |caller| !caller.has_open(inode)).await)
}

/// Releases the locks of a thread or process that have ended with a close.
pub(crate) async fn end_locks(
    fs: &Filesystem,
    inode: u64,
    thread: u32,
    held: impl IntoIterator<Item = LockTicket>,
) {
    for held in held {
        // Errors are the writer's.
        let _ = commit(fs, Trigger::LockClosed, thread, inode, None).await;
        fs.holdings.locks.release(held).await;
    }
}

/// The work that remains after the last descriptor of a file was closed.
pub struct Closing {
    file: Arc<FileHandle>,
    /// The locks that have ended with it, which may include its znode.
    ended: Vec<Claim>,
    barrier: Option<Barrier>,
    held: Vec<LockTicket>,
}

/// `RELEASE`. Call it before processing the kernel's next request, so that a later open waits for
/// the commit. Returns `None` if there is nothing to do.
pub(crate) fn release(fs: &Filesystem, handle: u64) -> Option<Closing> {
    let file = fs.files.remove(handle)?;
    let ended = fs.holdings.claims().closed(handle);
    // The kernel sends no unlock for the locks of an open file.
    let unlock = |claim: &Claim| match claim.lock.kind {
        LockKind::File(key, _) => fs.holdings.locks.table().unlock_all(key),
        LockKind::Znode(_) => None,
    };
    let held: Vec<_> = ended.iter().filter_map(unlock).collect();
    let is_doomed = ended.iter().any(|claim| claim.znode().is_some());
    if is_doomed {
        *file.held() = Default::default();
    }
    // The commit of a killed process may still be pending.
    let changes = is_doomed || file.state().is_changed() || file.is_committing();
    let changes = changes || file.state().is_unfinished() || file.state().stream.is_interim;
    let barrier = changes.then(|| fs.barriers.raise(file.inode));
    let is_due = changes || !ended.is_empty();
    is_due.then_some(Closing { file, ended, barrier, held })
}

pub(crate) async fn finish_release(
    fs: &Filesystem,
    Closing { file, ended, barrier, held }: Closing,
) {
    for claim in &ended {
        fs.committer.end_held(claim).await;
    }
    if let Some(znode) = ended.iter().find_map(Claim::own_znode) {
        // A commit of the timer must not reach the znode of the next holder.
        drop(file.committing.lock().await);
        fs.tree.delete_own(znode).await;
        fs.cache.inodes().update(file.inode, None);
    } else if let Err(error) = fs.committer.commit_named(Trigger::Release, &file).await {
        let path = fs.cache.inode(file.inode).map_or("unknown file".into(), |inode| inode.path);
        tracing::error!(
            %path, %error,
            "data written before close lost (close reports errors only to the process that opened \
             the file; use fsync)"
        );
    }
    fs.committer.finish_empty(&file).await;
    drop(barrier);
    let process = file.lock_mark().as_ref().map_or(0, |mark| mark.process);
    end_locks(fs, file.inode, process, held).await;
}

//! File locks and closes: `SETLK`, `GETLK`, `FLUSH` and `RELEASE`. Writes are committed before a
//! lock is released, and reads after acquiring it return new data.

use std::sync::Arc;

use znodefs::client::Operations;
use znodefs::recipe::{LockMode, LockTicket};

use super::Filesystem;
use super::files::commit;
use crate::caller::Caller;
use crate::failure::Result;
use crate::files::barriers::Barrier;
use crate::files::commit::Occasion;
use crate::files::policy::Trigger;
use crate::files::{FileHandle, LockMark, OpenFiles};
use crate::locks::claims::Claim;
use crate::locks::fences::{Fence, FenceKey};
use crate::locks::holdings::Holdings;
use crate::locks::table::{LockKey, Range};
use crate::locks::{LockRequest, Obstacle};
use crate::tree::Tree;

pub(crate) async fn lock(fs: &Filesystem, caller: Caller, request: LockRequest) -> Result<()> {
    let LockRequest { key, process, .. } = request;
    let (path, file) = (fs.cache.inode(key.inode)?.path, fs.files.get(request.handle));
    file.iter().try_for_each(|file| file.check_lock(fs.tree.session_id()))?;
    if request.mode == LockMode::Shared && fs.locks.table().holds(key) {
        // Converting an exclusive lock lets readers in.
        commit(fs, Trigger::Unlock, caller.thread, key.inode, file.as_deref()).await?;
    }
    let is_unflushed = file.as_ref().is_some_and(|file| !file.state().mode().write);
    let is_new = request.mode == LockMode::Shared && process != 0 && !fs.locks.table().holds(key);
    let locked = fs.locks.lock(&path, request).await;
    if is_unflushed
        && is_new
        && locked.is_ok()
        && caller.inspect(|one| one.asks_for_process_lock()).await
    {
        let (tree, files, holdings) = (fs.tree.clone(), fs.files.clone(), fs.holdings.clone());
        let unlocked = move |handles: &[u64]| mark_unlocked(&tree, &files, &holdings, handles);
        fs.locks.release_after_close(key, process, unlocked);
    }
    locked?;
    let (session, held) =
        (fs.tree.session_id(), fs.locks.table().held(key).map(|held| held.session));
    if let Some(file) = &file {
        file.lock_mark().set(session, LockMark::Held { session, process });
        // flock(1) exits, and leaves the lock to the shell that has opened the file.
        let (holders, inode) = ([file.state().opener(), process], Some(key.inode));
        let fence = Fence { path, session: held.unwrap_or_default(), holders, inode };
        fs.holdings.fences.table().begin(FenceKey::File(request.handle), fence);
    }
    // The value read at open may be older than the last holder's changes.
    for other in fs.files.of(key.inode) {
        let is_same = file.as_ref().is_some_and(|file| Arc::ptr_eq(file, &other));
        let mut state = other.state();
        if is_same || process != 0 && state.opener() == process {
            state.forget_value()
        } else {
            state.synced()
        }
    }
    Ok(())
}

pub(crate) async fn unlock(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: u64,
    range: Range,
) -> Result<()> {
    if !fs.locks.table().holds(key) {
        return Ok(());
    }
    let (path, file) = (fs.cache.inode(key.inode)?.path, fs.files.get(handle));
    let committed = commit(fs, Trigger::Unlock, caller.thread, key.inode, file.as_deref()).await;
    let handles = fs.locks.table().handles_of(key);
    fs.locks.unlock(&path, key, range).await;
    if !fs.locks.table().holds(key) {
        note_unlocked(fs, &handles);
    }
    committed
}

fn note_unlocked(fs: &Filesystem, handles: &[u64]) {
    mark_unlocked(&fs.tree, &fs.files, &fs.holdings, handles);
}

fn mark_unlocked(tree: &Tree, files: &OpenFiles, holdings: &Holdings, handles: &[u64]) {
    for handle in handles {
        holdings.fences.table().release(FenceKey::File(*handle));
        files.get(*handle).inspect(|file| file.lock_mark().set(tree.session_id(), LockMark::None));
    }
}

/// `GETLK`: returns a conflicting lock.
pub(crate) async fn obstacle(fs: &Filesystem, request: LockRequest) -> Result<Option<Obstacle>> {
    fs.locks.obstacle(&fs.cache.inode(request.key.inode)?.path, request.key, request.mode).await
}

/// `FLUSH`: a process has closed a descriptor. That ends its fcntl(2) locks of the file, for which
/// the kernel sends no unlock.
pub(crate) async fn flush(
    fs: &Filesystem,
    caller: Caller,
    key: LockKey,
    handle: u64,
) -> Result<()> {
    let held = take_locks(fs, key);
    let mut committed = Ok(());
    if let Some(file) = fs.files.get(handle) {
        committed = fs.committer.commit(close_of(caller, &file).await, vec![file.clone()]).await;
    }
    end_locks(fs, key.inode, caller.thread, held).await;
    committed
}

/// Determines what kind of close a caller makes, with `/proc` only if that matters.
pub(crate) async fn close_of(caller: Caller, file: &FileHandle) -> Occasion<'_> {
    if !file.state().is_changed() {
        // Another process may have started the commit, which leaves the changes if it fails.
        drop(file.committing.lock().await);
    }
    let close = |is_last| Occasion {
        trigger: Trigger::Close { is_last },
        thread: caller.thread,
        named: Some(file),
    };
    let (matters, inode) = (close(true).decide(file) != close(false).decide(file), file.inode);
    close(matters && caller.inspect(move |caller| !caller.has_open(inode)).await)
}

pub(crate) fn take_locks(fs: &Filesystem, key: LockKey) -> Option<LockTicket> {
    let handles = fs.locks.table().handles_of(key);
    note_unlocked(fs, &handles);
    fs.locks.table().unlock_all(key)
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
        fs.locks.release(held).await;
    }
}

/// The work that remains after the last descriptor of a file was closed.
pub struct Closing {
    file: Arc<FileHandle>,
    /// Its znode, if that ends with it.
    doomed: Option<Claim>,
    barrier: Option<Barrier>,
    held: Vec<LockTicket>,
}

/// `RELEASE`. Call it before processing the kernel's next request, so that a later open waits for
/// the commit. Returns `None` if there is nothing to do.
pub(crate) fn release(fs: &Filesystem, handle: u64) -> Option<Closing> {
    let file = fs.files.remove(handle)?;
    let (held, claim) = (fs.locks.table().closed(handle), fs.holdings.claims().closed(handle));
    let doomed = claim.and_then(|claim| fs.holdings.expire(claim));
    fs.holdings.fences.table().end(FenceKey::File(handle));
    // The commit of a killed process may still be pending.
    let changes = doomed.is_some() || file.state().is_changed() || file.is_committing();
    let changes = changes || file.state().is_unfinished();
    let barrier = changes.then(|| fs.barriers.raise(file.inode));
    (changes || !held.is_empty()).then_some(Closing { file, doomed, barrier, held })
}

pub(crate) async fn finish_release(
    fs: &Filesystem,
    Closing { file, doomed, barrier, held }: Closing,
) {
    if doomed.is_some() {
        fs.holdings.delete(doomed).await;
        fs.cache.lock().inodes.update(file.inode, None);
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
    let process = if let LockMark::Held { process, .. } = *file.lock_mark() { process } else { 0 };
    end_locks(fs, file.inode, process, held).await;
}

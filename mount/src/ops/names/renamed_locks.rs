//! Keeps each file lock in the queue of its file's current name. When a local program renames the
//! file itself, the lock enters the new queue before the rename. After any other rename, the lock
//! follows as soon as the inode has moved, and another host may have locked the new name by then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::RwLock;
use znodefs_client::{Operations, escape};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::locks::registry::{LockId, LockKind};
use znodefs_mount_core::locks::table::{FirstName, LockKey};

use crate::failure::Result;
use crate::kernel::mutex::Mutex;
use crate::locks::queues::renames::Cover;
use crate::ops::Filesystem;

/// The time between two searches for moved files, each of which looks at all file locks.
const PAUSE: Duration = Duration::from_millis(50);

/// The number of locks that follow their files together.
const TOGETHER_MAX: usize = 512;

const ADVICE: &str = "lock a separate file that is never renamed";

#[derive(Default)]
pub(crate) struct RenamedLocks {
    /// Read-locked by local renames, during which a lock is ahead of its inode.
    turn: RwLock<()>,
    /// The path that the file of each lock had when the lock last followed it, with or without success.
    followed: Mutex<BTreeMap<LockId, Option<Arc<str>>>>,
}

/// Returns the path of a file, unless it was removed.
pub(crate) fn path_of(fs: &Filesystem, inode: InodeNo) -> Option<Arc<str>> {
    fs.cache.inodes().get(inode).filter(|inode| inode.is_live()).map(|inode| inode.path.clone())
}

async fn leave_names(fs: &Filesystem, inode: InodeNo, present: Option<&str>, covers: &[Cover]) {
    let known = fs.cache.inodes().get(inode).and_then(|inode| {
        let moved_at = inode.znode.stat.mzxid.max(inode.existed_at());
        if inode.is_live() { Some(moved_at) } else { inode.lifecycle.ended_at() }
    });
    let since = known.unwrap_or(fs.tree.service().last_zxid());
    Box::pin(fs.locks.queues.leave_names(inode, present, since, covers)).await;
}

/// Runs the local rename of `source` to the path `to`, which is that of `target`.
pub(crate) async fn around_rename(
    fs: &Filesystem,
    [source, target]: [Option<InodeNo>; 2],
    to: &str,
    rename: impl Future<Output = Result<()>>,
) -> Result<()> {
    let queues = &fs.locks.queues;
    let is_locked = |inode: &InodeNo| queues.table().is_locked(*inode);
    let renamed = if let Some(source) = source.filter(is_locked) {
        let _turn = fs.renamed_locks.turn.read().await;
        let covers = Box::pin(queues.cover(source, to)).await?;
        let renamed = rename.await;
        match &renamed {
            Ok(()) => leave_names(fs, source, Some(to), &covers).await,
            // A rename that has timed out may have been made.
            Err(failure) if failure.may_be_applied() => {}
            Err(_) => Box::pin(queues.uncover(covers)).await,
        }
        renamed
    } else {
        rename.await
    };
    note_removed(fs, target).await;
    // The source may be a directory with locked files.
    fs.cache.note_moves();
    renamed
}

/// Frees the later names of a file's locks if a local call has removed or replaced the file.
pub(crate) async fn note_removed(fs: &Filesystem, inode: Option<InodeNo>) {
    if let Some(inode) = inode
        && fs.locks.queues.table().is_locked(inode)
        && path_of(fs, inode).is_none()
    {
        leave_names(fs, inode, None, &[]).await;
    }
}

/// Lets the locks follow their files, until the future is dropped.
pub(crate) async fn follow_all(fs: Arc<Filesystem>) {
    loop {
        fs.cache.files_may_have_moved().await;
        if fs.locks.queues.table().is_empty() {
            continue;
        }
        fs.tree.sleep(PAUSE).await;
        let held = file_locks(&fs);
        fs.renamed_locks.followed.lock().retain(|id, _| held.contains_key(id));
        let moved: Vec<_> = held.into_values().filter(|key| due(&fs, *key).is_some()).collect();
        for keys in moved.chunks(TOGETHER_MAX) {
            follow(&fs, keys).await;
        }
    }
}

fn file_locks(fs: &Filesystem) -> BTreeMap<LockId, LockKey> {
    let registry = fs.locks.registry();
    let held = registry.fenced().filter(|lock| !lock.is_lost());
    held.filter_map(|lock| match lock.kind {
        LockKind::File(key, _) => Some((lock.id(), key)),
        LockKind::Znode(_) => None,
    })
    .collect()
}

/// Returns whether a lock does not cover the present name of its file.
fn is_behind(fs: &Filesystem, key: LockKey, present: &str) -> bool {
    let has_other_path =
        fs.locks.registry().of_file_lock(key).is_some_and(|lock| lock.path != present);
    has_other_path || fs.locks.queues.lacks_name(key, present)
}

/// Returns a lock and the path of its file, if the lock has yet to follow it there.
fn due(fs: &Filesystem, key: LockKey) -> Option<(LockId, Option<Arc<str>>)> {
    let id = fs.locks.registry().of_file_lock(key).filter(|lock| !lock.is_lost())?.id();
    let present = path_of(fs, key.inode);
    let differs = present.as_deref().is_some_and(|present| is_behind(fs, key, present))
        || !fs.locks.queues.left_names(key, present.as_deref(), FirstName::Keep).is_empty();
    (differs && fs.renamed_locks.followed.lock().get(&id) != Some(&present))
        .then_some((id, present))
}

/// Moves locks to the present names of their files. The requests for different files share their
/// round trips.
pub(crate) async fn follow(fs: &Filesystem, keys: &[LockKey]) {
    if keys.iter().all(|key| due(fs, *key).is_none()) || !fs.tree.has_quorum() {
        return;
    }
    let _turn = fs.renamed_locks.turn.write().await;
    let _delay = fs.locks.delay_take_over();
    let mut files = BTreeMap::<InodeNo, MovedFile>::new();
    for &key in keys {
        if let Some((id, present)) = due(fs, key) {
            let file = MovedFile { inode: key.inode, present, locks: Vec::new() };
            files.entry(key.inode).or_insert(file).locks.push((id, key));
        }
    }

    // All new names come first: a file may get the name that another one leaves.
    let files: Vec<_> = files.into_values().collect();
    let are_tried = join_all(files.iter().map(|file| file.cover(fs))).await;
    let tried = files.iter().zip(are_tried).filter(|(_, is_tried)| *is_tried);
    let leaving: Vec<_> = tried.map(|(file, _)| file.leave_names(fs)).collect();
    join_all(leaving).await;
}

/// A file whose locks have yet to follow it.
struct MovedFile {
    inode: InodeNo,
    present: Option<Arc<str>>,
    locks: Vec<(LockId, LockKey)>,
}

impl MovedFile {
    /// Extends the locks to the present name. Returns false after an outage, whose end starts another
    /// search.
    async fn cover(&self, fs: &Filesystem) -> bool {
        let Some(present) = self.present.as_deref() else { return true };
        let is_any_behind = || self.locks.iter().any(|(_, key)| is_behind(fs, *key, present));
        if is_any_behind() {
            let covered = Box::pin(fs.locks.queues.cover(self.inode, present)).await;
            if covered.is_err_and(|failure| failure.is_transient()) {
                return false;
            }
            if is_any_behind() {
                tracing::warn!("{}", describe(present));
            }
        }
        true
    }

    async fn leave_names(&self, fs: &Filesystem) {
        leave_names(fs, self.inode, self.present.as_deref(), &[]).await;
        let tried = self.locks.iter().map(|(id, _)| (*id, self.present.clone()));
        fs.renamed_locks.followed.lock().extend(tried);
    }
}

/// Returns one line for each locked file whose lock could not follow it, for `@status/problems`.
pub(crate) fn left_behind(fs: &Filesystem) -> Vec<String> {
    let followed = fs.renamed_locks.followed.lock().clone();
    let describe = |(id, tried): (LockId, Option<Arc<str>>)| {
        let kind = fs.locks.registry().get(id).filter(|lock| !lock.is_lost())?.kind.clone();
        let LockKind::File(key, _) = kind else { return None };
        let present = path_of(fs, key.inode)?;
        (tried.as_ref() == Some(&present) && is_behind(fs, key, &present))
            .then(|| describe(&present))
    };
    followed.into_iter().filter_map(describe).collect()
}

fn describe(path: &str) -> String {
    let path = escape::whole(path);
    format!("a locked file was renamed to {path}, but its lock does not cover that name ({ADVICE})")
}

//! Warns about flock(2) on a directory, which does not exclude other hosts. The kernel sends no
//! request for it that the mount could reject, but the mount can reject the open of flock(1).

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, ThreadId};

use crate::caller::Caller;
use crate::caller::processes::inspect_thread;
use crate::caller::program::{Program, program};
use crate::failure::{Failure, Result};
use crate::kernel::mutex::Mutex;
use crate::locks::warnings::Topic;
use crate::ops::Filesystem;

/// The delay before checking for a locked directory. By then most directories are closed.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The directories that were just opened, by opener and handle. One task later selects those that
/// are still open, to check them for flock(2).
#[derive(Default)]
pub(crate) struct OpenedDirectories(Mutex<Vec<(Caller, HandleNo)>>);

/// Fails if flock(1) opens a directory. Unlike a program that lists it, it passes no `O_DIRECTORY`.
pub(crate) async fn refuse_flock(
    fs: &Filesystem,
    caller: Caller,
    directory: InodeNo,
    flags: i32,
) -> Result<()> {
    if flags & libc::O_DIRECTORY != 0
        || inspect_thread(&fs.locks.processes, caller.thread, program).await != Program::Flock
    {
        return Ok(());
    }
    let reason = "flock on a directory would exclude no other host (lock a file instead)";
    Err(Failure::explained(Errno::ENOLCK, &fs.cache.inode(directory)?.path, reason))
}

/// Warns if the caller goes on to lock a directory that it has opened.
pub(crate) fn directory_opened(fs: &Arc<Filesystem>, caller: Caller, handle: HandleNo) {
    let mut opened = fs.opened_directories.0.lock();
    opened.push((caller, handle));
    // The first entry has started the task already.
    if opened.len() > 1 {
        return;
    }

    let fs = fs.clone();
    tokio::spawn(async move {
        fs.tree.sleep(PAUSE_MIN).await;
        let opened = std::mem::take(&mut *fs.opened_directories.0.lock());
        let mut by_thread: HashMap<ThreadId, Vec<HandleNo>> = HashMap::new();
        for (caller, handle) in opened {
            if fs.listings.inode_of(handle).is_some() {
                by_thread.entry(caller.thread).or_default().push(handle);
            }
        }
        for (thread, handles) in by_thread {
            tokio::spawn(watch_directories(Arc::downgrade(&fs), thread, handles));
        }
    });
}

/// Checks a thread's directories until each is closed or locked, with one scan for all of them.
async fn watch_directories(
    fs: Weak<Filesystem>,
    opener: ThreadId,
    mut handles: Vec<HandleNo>,
) -> Option<()> {
    let tree = fs.upgrade()?.tree.clone();
    let inode_of = |handle: HandleNo| fs.upgrade()?.listings.inode_of(handle);
    let processes = fs.upgrade()?.locks.processes.clone();
    let mut pause = PAUSE_MIN;
    loop {
        let open = handles.iter().filter_map(|handle| Some((*handle, inode_of(*handle)?)));
        let open: Vec<_> = open.collect();
        if open.is_empty() || !processes.exists(opener) {
            return None;
        }

        let locked =
            inspect_thread(&processes, opener, |processes, thread| processes.local_locks(thread))
                .await;
        handles.clear();
        for (handle, inode) in open {
            if locked.contains(&inode) {
                warn_locked_directory(&*fs.upgrade()?, inode);
            } else {
                handles.push(handle);
            }
        }

        tree.sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

fn warn_locked_directory(fs: &Filesystem, inode: InodeNo) {
    let Ok(path) = fs.cache.inode(inode).map(|inode| inode.path) else { return };
    if fs.locks.is_due(Topic::LockedDirectory, &path) {
        tracing::warn!(
            %path,
            "flock on a directory is local: it excludes no other host (lock a file instead)"
        );
    }
}

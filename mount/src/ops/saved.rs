//! The state of a [`Filesystem`] that a successor takes over. Each part saves and loads its own.

use std::sync::Arc;

use fuser::Errno;
use serde::{Deserialize, Serialize};
use znodefs::Zxid;

use super::directories::saved::SavedDirectory;
use super::{Filesystem, lock_znode, locking};
use crate::cache::inode_table::Numbers;
use crate::cache::inode_table::retired::{self, SavedReplacement};
use crate::cache::recent::SavedRecent;
use crate::cache::view::replaced;
use crate::cache::view::saved::{SavedMoves, SavedView};
use crate::files::close_queue::SavedClose;
use crate::files::handles::SavedHandles;
use crate::files::saved::{FileAdditions, SavedFile};
use crate::locks::holder::Holder;
use crate::locks::queues::succession::Waiter;
use crate::locks::registry::{Fence, LockKind};
use crate::locks::saved::SavedLocks;
use crate::tree::saved::SavedTree;

/// The state of format 1, whose encoding is fixed. It must be usable without the [`Extensions`].
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFilesystem {
    tree: SavedTree,
    view: SavedView,
    recent: SavedRecent,
    files: SavedHandles<SavedFile>,
    directories: SavedHandles<SavedDirectory>,
    locks: SavedLocks,
}

/// The state that format 2 appends. The default stands for a predecessor with format 1.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Additions {
    files: SavedHandles<FileAdditions>,
}

/// The state that format 4 appends.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format4 {
    /// The numbers of forgotten inodes, by those that the tree would give them.
    numbers: Vec<(u64, u64)>,
    /// The directories that an ACL hides, each with the transaction after which that began.
    closed: Vec<(String, Zxid)>,
    replacements: Vec<SavedReplacement>,
}

/// The state that format 5 appends.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format5 {
    closes: Vec<SavedClose>,
    /// The handles of redirections, each with its last writer.
    redirections: Vec<(u64, Option<u32>)>,
    /// The last path that each thread has missed.
    misses: Vec<(u32, String)>,
    /// The unfenced locks under which each open file was written.
    unfenced: SavedHandles<Vec<Arc<Fence>>>,
}

/// What formats 2 to 5 append.
pub(crate) type Extensions = (Additions, SavedMoves, Format4, Format5);

/// The state that has effects outside the process, and so is loaded only after the predecessor has
/// given up the mount.
pub(crate) struct Inheritance {
    locks: SavedLocks,
}

impl Inheritance {
    /// Watches the locks and their holders again. Returns the calls that wait for a lock, which must
    /// be made again.
    pub(crate) fn resume(self, fs: &Filesystem) -> Vec<Waiter> {
        let locks: Vec<_> = fs.locks.registry().all().cloned().collect();
        let waiters = fs.locks.resume(self.locks, fs.cache.kernel().is_some());
        let is_read_only =
            |handle: &u64| fs.files.get(*handle).is_some_and(|it| !it.state().mode().write);
        for lock in locks {
            let id = lock.id();
            match (lock.kind, lock.holder) {
                (LockKind::File(key, _), Holder::Owner(_, owner))
                    if lock.handles.iter().any(is_read_only) =>
                {
                    locking::release_after_close(fs, key, owner.pid);
                }
                (LockKind::File(..), _) => {}
                (LockKind::Znode(znode), _) => {
                    match znode.process.map(|it| fs.locks.processes.watch(it)) {
                        None => {}
                        Some(Ok(ended)) => lock_znode::end_with(fs, id, ended),
                        Some(Err(Errno::ESRCH)) => lock_znode::end_with(fs, id, Box::pin(async {})),
                        Some(Err(errno)) => tracing::error!(
                            path = %lock.path, errno = errno.code(),
                            "cannot watch a process; its znode remains until this mount ends"
                        ),
                    }
                }
            }
        }
        fs.committer.set_timer();
        waiters
    }
}

impl SavedFilesystem {
    /// Returns whether a successor can continue all tasks and this number of pending calls.
    pub(crate) fn is_possible(fs: &Filesystem, calls: usize) -> bool {
        fs.locks.is_quiet(calls) && SavedView::is_possible(&fs.cache.lock())
    }

    /// The file system must be at rest: no task runs, no replay is under way, and the only pending
    /// calls wait for locks.
    pub(crate) fn of(fs: &Filesystem) -> SavedFilesystem {
        let view = SavedView::of(&fs.cache.lock());
        SavedFilesystem {
            tree: SavedTree::of(&fs.tree),
            view,
            recent: fs.recent.save(fs.repetitions.save(fs.tree.now()), fs.cache.moment()),
            files: fs.files.save(SavedFile::of),
            directories: fs.listings.save(),
            locks: fs.locks.save(),
        }
    }

    pub(crate) fn extensions_of(fs: &Filesystem) -> Extensions {
        let additions = Additions { files: fs.files.save(FileAdditions::of) };
        let format_5 = Format5 {
            closes: fs.committer.closes.save(),
            redirections: fs.committer.save_redirections(),
            misses: fs.misses.save(),
            unfenced: fs.files.save(|file| file.fences().unfenced.clone()),
        };
        let mut view = fs.cache.lock();
        (
            additions,
            SavedMoves::of(&view),
            Format4 {
                numbers: Numbers(view.inodes()).save(),
                closed: view.closed_directories().save(),
                replacements: retired::save(view.inodes()),
            },
            format_5,
        )
    }

    /// Fills a new file system, which has its kernel and a clock that continues the predecessor's.
    /// Only invalidates the kernel's caches, so the predecessor can still go on.
    pub(crate) fn load(mut self, extensions: Extensions, fs: &Filesystem) -> Inheritance {
        let (Additions { files }, moves, Format4 { numbers, closed, replacements }, format_5) =
            extensions;
        self.tree.load(&fs.tree);
        self.view.load(moves, numbers, &mut fs.cache.lock());
        replaced::load(&mut fs.cache.lock(), replacements);
        for (directory, after) in closed {
            fs.cache.lock().closed_directories().close_with_entries(&directory, after);
        }
        if fs.tree.behavior().fresh {
            // The predecessor may have let the kernel cache names.
            fs.cache.lock().caches().expire_directories();
        }
        fs.repetitions.load(fs.recent.load(self.recent));
        fs.committer.load_files(self.files, &self.locks.registry);
        fs.committer.load_additions(files);
        fs.committer.load_redirections(format_5.redirections);
        format_5.misses.into_iter().for_each(|(thread, path)| fs.misses.record(thread, path));
        fs.committer.closes.load(&format_5.closes, &fs.files);
        fs.committer.load_unfenced(format_5.unfenced, &self.locks.registry);
        fs.locks.load_registry(&mut self.locks);
        fs.listings.load(self.directories);
        Inheritance { locks: self.locks }
    }
}

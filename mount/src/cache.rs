//! Shares the [`KernelView`] between tasks and executes its effects. [`reader`] and [`prefetch`]
//! fill it from the servers.

pub(crate) mod prefetch;
pub(crate) mod reader;
pub(crate) mod recent;

use std::collections::{BTreeSet, HashMap};
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use fuser::Errno;
use tokio::sync::Notify;
use znodefs_mount_core::cache::file_times;
use znodefs_mount_core::cache::inode_table::{Inode, InodeTable};
use znodefs_mount_core::cache::journal::Moment;
use znodefs_mount_core::cache::page_cache::{Lease, Pages};
use znodefs_mount_core::cache::replies::ReplyCache;
use znodefs_mount_core::events::remote_changes::ChangeNo;
use znodefs_mount_core::kernel::{Forget, InodeNo};
use znodefs_mount_core::metadata::Dated;
use znodefs_mount_core::view::effects::ViewEffect;
use znodefs_mount_core::view::{KernelView, ViewOptions};
use znodefs_mount_core::znode::{Content, Znode};
use znodefs_wire::Stat;

use crate::failure::{Result, require};
use crate::kernel::mutex::{MappedMutexGuard, Mutex, MutexGuard, order};
use crate::kernel::{Kernel, Timer};

/// How long a task waits for another one that lists the same directory. In an outage their timeouts
/// must not add up.
const LISTING_LOCK_TIMEOUT: Duration = Duration::from_millis(500);

type ListingGuard = tokio::sync::OwnedMutexGuard<()>;

pub(crate) struct Cache {
    view: Mutex<KernelView, order::View>,
    clock: Arc<dyn Timer>,
    kernel: OnceLock<Arc<dyn Kernel>>,
    pub paged: PagedFiles,
    pub file_times: Mutex<file_times::FileTimes>,
    task_ready: Notify,
    sweep_due: Notify,
    file_removed: Notify,
    files_moved: Notify,
    /// A lock for each directory that is being listed, by path.
    listing_locks: Mutex<HashMap<Box<str>, Weak<tokio::sync::Mutex<()>>>>,
}

/// The locked view. Dropping it unlocks the view and then executes the effects.
pub(crate) struct LockedView<'a> {
    cache: &'a Cache,
    guard: Option<MutexGuard<'a, KernelView>>,
}

impl Deref for LockedView<'_> {
    type Target = KernelView;

    fn deref(&self) -> &KernelView {
        self.guard.as_ref().expect("locked until the drop")
    }
}

impl DerefMut for LockedView<'_> {
    fn deref_mut(&mut self) -> &mut KernelView {
        self.guard.as_mut().expect("locked until the drop")
    }
}

impl Drop for LockedView<'_> {
    fn drop(&mut self) {
        // Unlock the view before the effects are executed.
        let effects = self.guard.take().map(|mut view| view.take_effects()).unwrap_or_default();
        for effect in effects {
            match effect {
                ViewEffect::Prune => self.cache.file_removed.notify_one(),
                ViewEffect::Wake => self.cache.wake_replayer(),
                ViewEffect::Sweep => self.cache.sweep_due.notify_one(),
                ViewEffect::Forget(what) => self.cache.forget(what),
            }
        }
    }
}

struct LockedInodes<'a>(MutexGuard<'a, KernelView>);

impl Deref for LockedInodes<'_> {
    type Target = InodeTable;

    fn deref(&self) -> &InodeTable {
        self.0.inodes()
    }
}

/// Guards a local change whose znode has no inode yet. A remote rename of that znode may be
/// reported before the local call resumes. Its replay waits until this guard is dropped, so that
/// the new inode moves with the rename.
pub(crate) struct Arrival<'a> {
    cache: &'a Cache,
    begun: ChangeNo,
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        if self.cache.view.lock().end_arrival(self.begun) {
            self.cache.wake_replayer();
        }
    }
}

/// The inodes that were read through the page cache.
#[derive(Default)]
pub(crate) struct PagedFiles(Mutex<HashMap<InodeNo, Arc<PagedFile>>>);

impl PagedFiles {
    pub(crate) fn get(&self, inode: InodeNo) -> Option<Arc<PagedFile>> {
        self.0.lock().get(&inode).cloned()
    }

    pub(crate) fn add(&self, inode: InodeNo) -> Arc<PagedFile> {
        self.0.lock().entry(inode).or_default().clone()
    }

    pub(crate) fn forget(&self, inode: InodeNo) {
        self.0.lock().remove(&inode);
    }
}

/// The page cache [`Lease`]s of an inode, and the FUSE requests that wait for their end.
#[derive(Default)]
pub(crate) struct PagedFile {
    pub state: Mutex<Pages>,
    /// Held by a request that waits for the page cache leases to end, so that later readers cannot
    /// starve it.
    pub queue: tokio::sync::Mutex<()>,
    pub lease_ended: Notify,
}

impl PagedFile {
    pub(crate) fn end_leases(&self, has_ended: impl Fn(&Lease) -> bool) {
        self.state.lock().end_leases(has_ended);
        self.lease_ended.notify_one();
    }
}

impl Cache {
    pub(crate) fn new(options: ViewOptions, clock: Arc<dyn Timer>) -> Cache {
        let view = Mutex::new(KernelView::new(options));
        Cache {
            view,
            clock,
            kernel: OnceLock::new(),
            paged: Default::default(),
            file_times: Mutex::default(),
            task_ready: Notify::new(),
            sweep_due: Notify::new(),
            file_removed: Notify::new(),
            files_moved: Notify::new(),
            listing_locks: Default::default(),
        }
    }

    /// Locks the view at the current time. Never hold it across an await.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock(&self) -> LockedView<'_> {
        let mut view = self.view.lock();
        view.set_time(self.clock.now());
        LockedView { cache: self, guard: Some(view) }
    }

    /// Locks the view to read its inodes.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn inodes(&self) -> impl Deref<Target = InodeTable> {
        LockedInodes(self.view.lock())
    }

    #[cfg_attr(debug_assertions, track_caller)]
    fn replies(&self) -> MappedMutexGuard<'_, ReplyCache> {
        MutexGuard::map(self.view.lock(), |view| view.replies_at(self.clock.now()))
    }

    #[cfg(test)]
    pub(crate) fn announcer(
        &self,
    ) -> MappedMutexGuard<'_, znodefs_mount_core::events::announcer::Announcer> {
        MutexGuard::map(self.view.lock(), KernelView::announcer_mut)
    }

    /// Records a reply of the server, which proves that all watch events of earlier transactions
    /// have arrived.
    pub(crate) fn reply_arrived(&self) {
        self.replies().reply_arrived();
    }

    /// Records that the server does not filter the mount's watch.
    pub(crate) fn filter_ended(&self) {
        self.replies().reset_metadata();
    }

    /// See [`ReplyCache::known_value`].
    pub(crate) fn known_value(&self, inode: &Inode) -> Option<Content> {
        let needs_acl = false;
        self.replies().known_value(inode, needs_acl)
    }

    /// Like [`Cache::known_value`], for a caller that also relies on the ACL version in the stat.
    pub(crate) fn known_value_with_acl(&self, inode: &Inode) -> Option<Content> {
        let needs_acl = true;
        self.replies().known_value(inode, needs_acl)
    }

    /// See [`ReplyCache::reported_state`].
    pub(crate) fn reported_state(&self, znode: &str) -> Option<Znode> {
        self.replies().reported_state(znode).cloned()
    }

    /// Sets the kernel, and starts queueing remote changes for replay. A second call keeps the
    /// first kernel.
    pub(crate) fn attach(&self, kernel: Arc<dyn Kernel>) {
        let _ = self.kernel.set(kernel);
        self.lock().start_announcing();
    }

    pub(crate) fn kernel(&self) -> Option<&Arc<dyn Kernel>> {
        self.kernel.get()
    }

    /// Enables caching, here and in the kernel. The kernel must be ready for FUSE notifications.
    pub(crate) fn start_caching(&self) {
        if self.kernel().is_some() {
            self.replies().start_caching();
        }
    }

    /// Makes the kernel drop cached data.
    pub(crate) fn forget(&self, what: Forget) {
        let paged = if let Forget::Attributes(inode) = what { self.paged.get(inode) } else { None };
        // Hold the lock, so that no page cache lease begins between the check and the invalidation.
        let pages = paged.as_ref().map(|file| file.state.lock());
        // While `i_size` is being corrected, the attributes are not cached: see
        // `Pages::is_resizing`.
        let is_resizing = pages.as_ref().is_some_and(|pages| pages.is_resizing);
        if !is_resizing && let Some(kernel) = self.kernel() {
            // This fails only after the unmount.
            let _ = kernel.forget(what);
        }
    }

    /// Raises a file's `i_size` to the length of `value`. sendfile(2) and splice(2) stop at
    /// `i_size`, however stale it is.
    pub(crate) async fn extend(&self, number: InodeNo, value: &[u8]) {
        let Some((kernel, last)) = self.kernel().zip(value.last()) else { return };
        kernel.extend(number, value.len() as u64, *last).await;
        self.view.lock().extended(number, value.len());
    }

    /// Records a truncation, which lowers `i_size` even if it is never committed.
    pub(crate) fn truncated(&self, number: InodeNo, length: usize) {
        self.view.lock().truncated(number, length);
    }

    /// Returns the current moment. Take it before a request, to decide later whether the reply may
    /// be cached.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn moment(&self) -> Moment {
        self.view.lock().moment()
    }

    /// Holds back the replay of later remote renames until the result is dropped. Call this before
    /// sending a local change, and drop the result while the view is unlocked.
    pub(crate) fn begin_arrival(&self) -> Arrival<'_> {
        Arrival { cache: self, begun: self.view.lock().begin_arrival() }
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn inode(&self, number: InodeNo) -> Result<Inode> {
        Ok(self.inodes().get(number).cloned().ok_or(Errno::ESTALE)?)
    }

    /// Returns an inode whose znode exists. After `ESTALE` the kernel looks up the name again.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn live_inode(&self, number: InodeNo) -> Result<Inode> {
        let inode = self.inode(number)?;
        require(inode.is_live(), Errno::ESTALE).map(|()| inode)
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn directory(&self, number: InodeNo) -> Result<Inode> {
        let inode = self.inode(number)?;
        require(inode.shape.is_directory(), Errno::ENOTDIR)?;
        require(inode.is_live(), Errno::ENOENT).map(|()| inode)
    }

    /// Returns the inode that the kernel holds under a name.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn find(&self, parent: InodeNo, name: &str) -> Option<Inode> {
        self.inodes().find(parent, name).cloned()
    }

    /// Returns a stat with the `mtime` that programs see: it includes the last change of a
    /// directory's entries, and none of the mount's [bookkeeping](file_times).
    pub(crate) fn dated(&self, path: &str, stat: Stat, is_directory: bool) -> Dated {
        if is_directory {
            self.lock().date(path, stat, self.since_epoch())
        } else {
            Dated::from(&Stat { mtime: self.file_times.lock().shown(stat).mtime, ..stat })
        }
    }

    pub(crate) fn wall(&self) -> SystemTime {
        self.clock.wall()
    }

    pub(crate) fn since_epoch(&self) -> Duration {
        self.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    /// Locks a directory for listing, so that concurrent tasks find the listing in the cache
    /// instead of requesting it too. Returns `None` after a timeout.
    async fn listing_lock(&self, directory: &str) -> Option<ListingGuard> {
        let listing_lock = {
            let mut listing_locks = self.listing_locks.lock();
            listing_locks.get(directory).and_then(Weak::upgrade).unwrap_or_else(|| {
                listing_locks.retain(|_, listing_lock| listing_lock.strong_count() > 0);
                let listing_lock = Arc::default();
                listing_locks.insert(directory.into(), Arc::downgrade(&listing_lock));
                listing_lock
            })
        };
        tokio::select! {
            biased;
            listing_lock = listing_lock.lock_owned() => Some(listing_lock),
            () = async { self.clock.sleep(LISTING_LOCK_TIMEOUT).await } => None,
        }
    }

    pub(crate) fn wake_replayer(&self) {
        self.task_ready.notify_one();
        // Each replay ends with this call.
        self.note_moves();
    }

    /// Records that inodes may have got other paths, or lost theirs.
    pub(crate) fn note_moves(&self) {
        self.files_moved.notify_one();
    }

    pub(crate) async fn files_may_have_moved(&self) {
        self.files_moved.notified().await;
    }

    /// Waits until a [sweep](znodefs_mount_core::view::sweeps) is due.
    pub(crate) async fn sweep_due(&self) {
        self.sweep_due.notified().await;
    }

    /// Waits until [`Cache::take_removed_files`] may have inodes to return, or a removed file was
    /// closed.
    pub(crate) async fn file_removed(&self) {
        self.file_removed.notified().await;
    }

    /// Returns the inodes of the files that have lost their znode since the last call.
    pub(crate) fn take_removed_files(&self) -> BTreeSet<InodeNo> {
        self.view.lock().take_removed_files()
    }

    /// Waits until [`KernelView::next_task`] may have a task.
    pub(crate) async fn task_ready(&self) {
        self.task_ready.notified().await;
    }
}

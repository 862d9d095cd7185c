//! Requests znodes before the kernel asks for them. A program that *walks* through one entry after
//! another (`ls -l`, `find`, `grep -r`, `cat */status`) would otherwise wait for the servers each
//! time. The replies go into the usual caches, so a wrong guess only costs requests.
//! [`znodefs_mount_core::prefetch`] decides what to request.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use znodefs_client::Operations;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::cache::listing::{EntryKind, Item};
use znodefs_mount_core::kernel::{NO_THREAD, ThreadId};
use znodefs_mount_core::prefetch::inode_order::{InodeOrder, SORTED_BY_FTS};
use znodefs_mount_core::prefetch::plan::{self, Need, is_worth_listing};
use znodefs_mount_core::prefetch::trails::Trails;
use znodefs_mount_core::prefetch::walk::{WalkId, Walks};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::path;

use super::reader::Reader;
use crate::failure::Result;
use crate::kernel::Waiting;
use crate::kernel::mutex::Mutex;
use crate::tree::NO_WATCH;

pub(crate) struct Prefetcher {
    reader: Reader,
    walks: Mutex<Walks>,
    trails: Mutex<Trails>,
    values_requested: AtomicUsize,
}

impl Prefetcher {
    pub(crate) fn new(reader: Reader) -> Arc<Prefetcher> {
        let walks = Mutex::default();
        Arc::new(Prefetcher { reader, walks, trails: Mutex::default(), values_requested: 0.into() })
    }

    pub(crate) fn values_requested(&self) -> usize {
        self.values_requested.load(Ordering::Relaxed)
    }

    /// Like [`Reader::fetch`]. If the cached state has expired, this also refreshes the recently
    /// used paths below the znode, which the kernel is probably about to resolve.
    pub(crate) async fn fetch(&self, path: &str, known: Option<&Znode>) -> Result<Option<Znode>> {
        let below = {
            let replies = self.reader.cache.replies();
            self.trails.lock().visit(&replies, path)
        };
        if below.is_empty() {
            return self.reader.fetch(path, known).await;
        }
        let refreshes = join_all(below.iter().map(|znode| self.reader.request(znode, None)));
        let (found, _) = Box::pin(join(self.reader.fetch(path, known), refreshes)).await;
        found
    }

    /// Records that a thread opens a directory.
    pub(crate) fn directory_opened(&self, thread: ThreadId, directory: &Arc<str>) {
        self.walks.lock().open(thread, directory, self.reader.tree.now());
    }

    /// Records that the watch no longer follows the directories that were only read ahead.
    pub(crate) fn filter_renewed(&self) {
        self.walks.lock().filter_renewed();
    }

    /// Forgets finished directory walks, whose many small allocations fragment the heap.
    pub(crate) fn trim(&self, age_max: Duration) {
        self.walks.lock().trim(age_max, self.reader.tree.now());
    }

    /// Records that a program reads a directory.
    pub(crate) fn directory_read(&self, directory: &str) {
        self.walks.lock().list(directory);
    }

    /// Records the inode numbers that a program has got with a directory's entries.
    pub(crate) fn directory_read_to_end(&self, directory: &Arc<str>, items: &[Item]) {
        if !SORTED_BY_FTS.contains(&items.len()) {
            return;
        }
        let entries = items.iter().filter_map(|item| match item.kind {
            EntryKind::Known(_, number) => Some((number, item.znode_name.as_deref()?.into())),
            EntryKind::Unknown | EntryKind::Gone => None,
        });
        let order = InodeOrder::new(directory.clone(), entries.collect());
        self.walks.lock().keep_order(order);
    }

    /// Records that a thread needs the attributes of a znode. Returns a prefetch task to spawn.
    #[must_use]
    pub(crate) fn looked_up(
        self: &Arc<Self>,
        thread: ThreadId,
        znode: &str,
    ) -> Option<Waiting<()>> {
        let need = Need::of_lookup(&self.reader.cache.replies(), znode)?;
        self.access(thread, need, znode)
    }

    /// Records that a program reads a file or a link. Returns a prefetch task to spawn.
    #[must_use]
    pub(crate) fn file_read(self: &Arc<Self>, inode: &Inode) -> Option<Waiting<()>> {
        let need = if inode.shape == Shape::Link { Need::Target } else { Need::Value };
        self.access(NO_THREAD, need, &inode.path)
    }

    /// Returns whether a thread is walking a tree and the cached listing lacks the znode. Other
    /// lookups ask the server: their program may expect a znode whose watch event is still in
    /// flight.
    pub(crate) async fn is_absent(&self, thread: ThreadId, znode: &str) -> bool {
        let is_walking = self.walks.lock().is_walking(thread, znode, self.reader.tree.now());
        is_walking && Box::pin(self.reader.lacks(znode)).await
    }

    /// Records an access. Returns a prefetch task if the znode is not cached and belongs to a walk.
    fn access(self: &Arc<Self>, thread: ThreadId, need: Need, znode: &str) -> Option<Waiting<()>> {
        let replies = self.reader.cache.replies();
        let walk = self.walks.lock().accessed(thread, need, znode, &replies)?;
        Some(Box::pin(self.clone().run(walk, need, znode.into())))
    }

    /// Prefetches for a walk in rounds, since each listing shows what to request next. The first
    /// round also lists `accessed`, whose attributes the program is waiting for.
    async fn run(self: Arc<Self>, walk: WalkId, need: Need, accessed: String) {
        let (_, mut goes_on) = join(self.list(&accessed), self.send_round(walk, need)).await;
        while goes_on {
            goes_on = self.send_round(walk, need).await;
        }
    }

    /// Returns false if the walk has nothing to request.
    async fn send_round(&self, walk: WalkId, need: Need) -> bool {
        let Some(znodes) = self.next_round(walk) else { return false };
        // Ignore errors: a program that needs the znode gets the error of its own request.
        join_all(znodes.into_iter().map(|znode| self.request(need, znode))).await;
        true
    }

    fn next_round(&self, walk: WalkId) -> Option<Vec<String>> {
        let replies = self.reader.cache.replies();
        self.walks.lock().next_round(walk, &replies)
    }

    /// Fetches what a walk needs of a znode into the caches.
    async fn request(&self, need: Need, znode: String) -> Result<()> {
        let Reader { tree, cache } = &self.reader;
        if matches!(need, Need::Value | Need::Target) {
            self.values_requested.fetch_add(1, Ordering::Relaxed);
            let asked = cache.moment();
            let content = tree.get_data(&znode, NO_WATCH).await?.into();
            cache.replies().keep_value(asked, znode.into(), content);
            return Ok(());
        }
        let (state, listed) = join(self.reader.fetch(&znode, None), self.list(&znode)).await;
        state.and(listed)
    }

    /// Fetches the names and file types in a directory, unless they are cached or too many.
    async fn list(&self, directory: &str) -> Result<()> {
        if !is_worth_listing(&self.reader.cache.replies(), directory) {
            return Ok(());
        }
        let (names, _) = self.reader.names(directory).await?;
        let names = names.iter().take(plan::CHILDREN_MAX.get());
        let children: Vec<_> = names.map(|name| path::join(directory, name)).collect();
        self.reader.kinds(directory, &children).await.map(drop)
    }
}

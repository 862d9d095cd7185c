//! Reading directories: `OPENDIR`, `READDIR` and `RELEASEDIR`.

pub(super) mod saved;

use std::sync::Arc;

use fuser::{Errno, FileType};
use serde::{Deserialize, Serialize};
use znodefs_mount_core::cache::listing::{DirectoryListing, EntryKind, Item};
use znodefs_mount_core::cache::replies::Reading;
use znodefs_mount_core::cache::{Dentry, Inode, Moment};
use znodefs_mount_core::events::announced::KINDS_MAX;
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::stale::last_known::Read;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::Shape;
use znodefs_wire::{ErrorCode, path};

use crate::cache::Cache;
use crate::cache::prefetch::Prefetcher;
use crate::cache::reader::Reader;
use crate::failure::{Result, Unless};
use crate::files::handles::Handles;
use crate::kernel::file_type;
use crate::kernel::mutex::Mutex;
use crate::tree::Tree;

/// How the kernel may cache the listing of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingValidity {
    None,
    /// The kernel drops its cached listing, which may be outdated, and caches the new one.
    New,
    /// Use the cached listing.
    Kept,
}

#[derive(Serialize, Deserialize)]
pub(super) struct OpenDirectory {
    inode: InodeNo,
    /// Refreshed when a program reads from the start.
    #[serde(with = "saved")]
    listing: tokio::sync::Mutex<Option<DirectoryListing>>,
    /// Whether the kernel caches the listing that it reads through this handle.
    is_kept: bool,
    /// The moment of the listing that was read through this handle.
    given: Mutex<Option<Moment>>,
}

/// The open directories, and what is known of their entries.
pub(crate) struct Listings {
    tree: Tree,
    cache: Arc<Cache>,
    pub(super) open: Handles<OpenDirectory>,
    reader: Reader,
    prefetcher: Arc<Prefetcher>,
}

impl Listings {
    pub(super) fn new(tree: Tree, cache: Arc<Cache>, prefetcher: Arc<Prefetcher>) -> Listings {
        let reader = Reader::new(tree.clone(), cache.clone());
        Listings { tree, cache, open: Handles::default(), reader, prefetcher }
    }

    pub(crate) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn is_open(&self, inode: InodeNo) -> bool {
        !self.open.of(inode).is_empty()
    }

    pub(crate) fn inode_of(&self, handle: HandleNo) -> Option<InodeNo> {
        self.open.get(handle).map(|open| open.inode)
    }

    /// Returns the handle, and how the kernel may cache listings from now on.
    pub(super) fn open(&self, directory: &Inode) -> (HandleNo, ListingValidity) {
        self.tree.keep_readable(Read::Children, &directory.path);
        let is_reported = self.cache.lock().may_keep_listings(directory);

        // An outdated listing that another handle is still reading may enter the kernel's cache at
        // any time.
        let others = self.open.of(directory.number);
        let is_kept = is_reported
            && !self.tree.options().fresh
            && !others.iter().any(|other| self.gives_old_listing(other));
        let validity = match directory.listed {
            _ if !is_kept => ListingValidity::None,
            Some(taken) if !self.is_stale(taken, directory) => ListingValidity::Kept,
            _ => ListingValidity::New,
        };

        self.cache.lock().directory_opened(directory.number);
        let inode = directory.number;
        let open =
            OpenDirectory { inode, listing: Default::default(), is_kept, given: Mutex::default() };
        (self.open.insert(inode, open), validity)
    }

    fn is_stale(&self, taken: Moment, directory: &Inode) -> bool {
        self.cache.lock().is_listing_stale(taken, &directory.path)
    }

    /// Returns whether a handle passes an outdated listing to the kernel's cache.
    fn gives_old_listing(&self, open: &OpenDirectory) -> bool {
        if !open.is_kept {
            return false;
        }
        let Some(taken) = *open.given.lock() else { return false };
        self.cache.inode(open.inode).is_ok_and(|inode| self.is_stale(taken, &inode))
    }

    /// `READDIR`: passes the entries from `offset` to `add` until that reports a full buffer.
    /// Offset 0 refreshes the listing. At the end of an outdated listing, returns the directory's
    /// inode, whose cache must be invalidated after the reply. With `-o hard`, times out only
    /// before the first entry, so that the request can be retried.
    pub(crate) async fn read(
        &self,
        handle: HandleNo,
        offset: u64,
        mut add: impl FnMut(&DirectoryEntry) -> bool,
    ) -> Result<Option<InodeNo>> {
        let open = self.open.get(handle).ok_or(Errno::EBADF)?;
        let mut listing = open.listing.lock().await;
        let mut directory = self.cache.inode(open.inode)?;
        let offset = offset as usize;
        let dots = [(".", directory.number), ("..", directory.parent)].into_iter().enumerate();
        let mut dots = dots.map(|(index, (name, inode))| {
            DirectoryEntry::new(inode, index, FileType::Directory, name)
        });

        if directory.is_live() && (offset == 0 || listing.is_none()) {
            *listing = Some(loop {
                let listed = self.list(&open, &directory).await?;
                if !self.has_moved(&mut directory)? {
                    break listed;
                }
            });
        }

        let is_full = dots.by_ref().skip(offset).any(|entry| add(&entry));
        if is_full || !directory.is_live() {
            return Ok(None);
        }
        let Some(listing) = listing.as_mut() else { return Ok(None) };

        // The offsets 0 and 1 are those of `.` and `..`.
        let mut has_added = offset < 2;
        for index in offset.saturating_sub(2)..listing.items.len() {
            let unknown = listing.unknown_from(index);
            if !unknown.is_empty() {
                let is_small = listing.items.len() <= KINDS_MAX.get();
                let items = &mut listing.items[unknown];
                loop {
                    match self.find_kinds(&directory, items, is_small).await {
                        Err(failure)
                            if has_added
                                && failure.errno() == Errno::ETIMEDOUT
                                && self.tree.options().hard =>
                        {
                            return Ok(None);
                        }
                        found => found?,
                    }
                    if !self.has_moved(&mut directory)? {
                        break;
                    }
                }
            }
            has_added |= matches!(listing.items[index].kind, EntryKind::Known(..));
            if let Item { kind: EntryKind::Known(shape, number), name, .. } = &listing.items[index]
                && add(&DirectoryEntry::new(*number, index + 2, file_type(*shape), name))
            {
                return Ok(None);
            }
        }

        // The last request of a listing returns no entry.
        if offset >= listing.items.len() + 2 {
            self.prefetcher.directory_read_to_end(&directory.path, &listing.items);
        }
        let is_stale = listing.taken.is_some_and(|taken| self.is_stale(taken, &directory));
        Ok(is_stale.then_some(directory.number))
    }

    /// Updates a copy of a directory, and returns whether a rename has moved it meanwhile.
    fn has_moved(&self, directory: &mut Inode) -> Result<bool> {
        let before = std::mem::replace(directory, self.cache.inode(directory.number)?);
        Ok(directory.was_renamed() && directory.czxid() != before.czxid())
    }

    async fn list(&self, open: &OpenDirectory, directory: &Inode) -> Result<DirectoryListing> {
        self.prefetcher.directory_read(&directory.path);
        let is_unchanged = |taken| self.cache.lock().is_listing_current(taken, &directory.path);
        let is_repeated = open.is_kept && directory.listed.is_some_and(is_unchanged);
        let reading = if is_repeated { Reading::Again } else { Reading::First };
        let listing = self.request_names(directory, reading).await?;
        *open.given.lock() = listing.taken;
        self.cache.lock().record(Outcome::Listed(directory.number, listing.taken));
        Ok(listing)
    }

    async fn request_names(&self, directory: &Inode, reading: Reading) -> Result<DirectoryListing> {
        let taken = Some(self.cache.moment());
        let listed = self.reader.names_for(&directory.path, reading).await;
        let (mut children, stat) = listed.unless(ErrorCode::NoNode)?.unwrap_or_default();
        let view = self.cache.lock();
        children.retain(|name| !view.is_hidden(&directory.path, name));
        drop(view);

        // List `@data` only if the znode is still this directory, and not a later file at the same
        // path.
        let has_data = stat.data_length > 0 && (directory.is_root() || directory.is(&stat));
        let listing = DirectoryListing::new(children, has_data, directory.is_root());
        Ok(DirectoryListing { taken, ..listing })
    }

    /// Finds out the file types and inode numbers of these entries of a listing.
    async fn find_kinds(
        &self,
        directory: &Inode,
        items: &mut [Item],
        is_small: bool,
    ) -> Result<()> {
        let mut children = Vec::new();
        let mut paths = Vec::new();
        for item in items {
            if let Some(name) = &item.znode_name {
                paths.push(path::join(&directory.path, name));
                children.push(item);
            } else {
                let dentry = Dentry::new(directory.number, &item.name);
                let number = self.cache.inodes().number_of(dentry, Shape::Data, &directory.znode);
                item.kind = EntryKind::Known(Shape::Data, number);
            }
        }

        let asked = self.cache.moment();
        let found = self.reader.kinds(&directory.path, &paths).await?;
        for ((item, znode), path) in children.into_iter().zip(found).zip(&paths) {
            let dentry = Dentry::new(directory.number, &item.name);
            item.kind = self.cache.lock().entry_listed(asked, dentry, path, znode, is_small);
        }
        Ok(())
    }

    pub(crate) fn release(&self, handle: HandleNo) {
        let Some(closed) = self.open.remove(handle) else { return };
        self.cache.lock().directory_closed(closed.inode);
        if self.gives_old_listing(&closed) {
            // The kernel may have cached this handle's outdated listing after a newer one.
            self.cache.lock().record(Outcome::Listed(closed.inode, None));
        }
    }
}

/// A directory entry for the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub inode: InodeNo,
    /// The offset of the next entry.
    pub next_offset: u64,
    pub kind: FileType,
    pub name: String,
}

impl DirectoryEntry {
    pub(crate) fn new(inode: InodeNo, index: usize, kind: FileType, name: &str) -> DirectoryEntry {
        DirectoryEntry { inode, next_offset: index as u64 + 1, kind, name: name.to_string() }
    }
}

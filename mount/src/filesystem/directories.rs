//! Reading directories (`OPENDIR`, `READDIR`, `FSYNCDIR`) and the size of the file system
//! (`STATFS`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fuser::{Errno, FileType};
use znodefs::client::{Error, Operations};
use znodefs::{ErrorCode, path};

use super::ahead::PrefetchEntry;
use super::listing::{BATCH, DirectoryEntry, DirectoryListing, EntryKind, Item};
use super::{Directory, Filesystem, status, want};
use crate::kernel::caller::Caller;
use crate::open_file::handle_table::{DirectoryHandle, Handle};
use crate::service::errno;
use crate::view::inode_table::{InodeView, Presence, Znode};

/// The result of statfs(2), in blocks of [`Space::BLOCK_SIZE`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The total number of blocks.
    pub blocks: u64,
    /// The number of free blocks.
    pub blocks_free: u64,
    /// The maximum number of znodes.
    pub files: u64,
    /// The number of znodes that can still be created.
    pub files_free: u64,
}

/// Returns a server's answer about a znode unless the ACL hides it, or `false` if the znode was
/// deleted.
async fn learn<T>(
    answer: impl Future<Output = Result<T, Error>>,
    set: impl FnOnce(T),
) -> Result<bool, Errno> {
    match answer.await {
        Ok(value) => set(value),
        Err(Error::Service { code: ErrorCode::NoAuth, .. }) => {}
        Err(Error::Service { code: ErrorCode::NoNode, .. }) => return Ok(false),
        Err(error) => return Err(errno::from_service(&error)),
    }
    Ok(true)
}

impl Space {
    /// The size of a block. Each znode counts as one block, since the protocol does not report the
    /// size of a tree's data.
    pub const BLOCK_SIZE: u32 = 4096;
    /// One tebibyte. ZooKeeper has no limit, but programs do not write without free space.
    const BLOCKS: u64 = (1 << 40) / Space::BLOCK_SIZE as u64;
}

/// The number of znodes in the tree.
#[derive(Default)]
pub(crate) struct ZnodeCount {
    /// Whether the servers do not report it.
    unknown: AtomicBool,
    /// The last number reported.
    last: AtomicU64,
}

/// How the kernel may cache the listing of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListingValidity {
    /// Not at all.
    None,
    /// Only a new listing, since the cached one may be outdated.
    New,
    /// Use the cached listing.
    Kept,
}

impl Filesystem {
    /// `OPENDIR`: returns the handle, and how the kernel may cache listings.
    pub async fn opendir(
        &self,
        caller: Caller,
        number: u64,
    ) -> Result<(u64, ListingValidity), Errno> {
        let listing = if status::is_status(number) {
            Some(self.status_listing(number)?)
        } else {
            let inode = self.inode(number)?;
            if !inode.view.is_directory() {
                return Err(Errno::ENOTDIR);
            }
            self.check(caller, &inode.znode, true, want::READ)?;
            None
        };
        let validity = self.listing_validity(number);
        let handle = DirectoryHandle::new(number, listing, validity != ListingValidity::None);
        Ok((self.handles.insert(Handle::Directory(Arc::new(handle))), validity))
    }

    /// `READDIR`: passes entries from an offset to `add` until the buffer is full.
    /// Offset 0 refreshes the names. At the end it returns whether the listing is already outdated:
    /// then call `Filesystem::forget_listing` after the kernel has received the answer.
    pub async fn readdir(
        &self,
        handle: u64,
        offset: u64,
        mut add: impl FnMut(&DirectoryEntry) -> bool,
    ) -> Result<Option<u64>, Errno> {
        let Some(Handle::Directory(handle)) = self.handles.get(handle) else {
            return Err(Errno::EBADF);
        };
        let mut listing = handle.listing.lock().await;
        if status::is_status(handle.inode) {
            self.read_status_directory(offset, add);
            return Ok(None);
        }
        let inode = self.inode(handle.inode)?;
        let names = [(".", inode.number), ("..", inode.parent)];
        for (index, (name, number)) in names.into_iter().enumerate().skip(offset as usize) {
            let entry = directory_entry(number, index, FileType::Directory, name);
            if add(&entry) {
                return Ok(None);
            }
        }
        if inode.presence != Presence::Live {
            return Ok(None);
        }
        let directory = self.directory(handle.inode)?;
        if offset == 0 || listing.is_none() {
            let last = handle.is_kept.then(|| self.last_listing(&directory)).flatten();
            let read = match last {
                Some(last) => last,
                None => {
                    let taken = Some(self.asking());
                    self.forget_listed(directory.number);
                    DirectoryListing { taken, ..self.take_names(&directory).await? }
                }
            };
            let taken = read.taken;
            *listing = Some(read);
            if let Some(taken) = taken {
                handle.give(taken);
                self.view.lock().inodes.listed(directory.number, Some(taken));
            }
        }
        let Some(listing) = listing.as_mut() else { return Ok(None) };
        let mut index = usize::try_from(offset).unwrap_or(usize::MAX).saturating_sub(2);
        while index < listing.items.len() {
            let unknown = listing.unknown_from(index);
            if !unknown.is_empty() {
                self.find_kinds(&directory, &mut listing.items[unknown]).await?;
            }
            let item = &listing.items[index];
            if let EntryKind::Known(view, number) = item.kind {
                let entry = directory_entry(number, index + 2, view.file_type(), &item.name);
                if add(&entry) {
                    return Ok(None);
                }
            }
            index += 1;
        }
        let is_stale =
            listing.taken.is_some_and(|taken| self.is_listing_stale(taken, &directory.path));
        Ok(is_stale.then_some(directory.number))
    }

    /// Returns how the kernel may cache listings of this directory from its `OPENDIR` on.
    fn listing_validity(&self, number: u64) -> ListingValidity {
        if !self.is_caching() || status::is_status(number) {
            return ListingValidity::None;
        }
        let (listed, path) = {
            let view = self.view.lock();
            match view.inodes.get(number) {
                Some(inode) if view.is_reported(inode) => (inode.listed, inode.path.clone()),
                _ => return ListingValidity::None,
            }
        };
        // The kernel may cache a listing that another reader is receiving at any time.
        let mut open = self.handles.directories_of(number).into_iter();
        if open.any(|other| self.gives_old_listing(&other, &path)) {
            return ListingValidity::None;
        }
        match listed {
            Some(taken) if !self.is_listing_stale(taken, &path) => ListingValidity::Kept,
            _ => ListingValidity::New,
        }
    }

    fn gives_old_listing(&self, open: &DirectoryHandle, path: &str) -> bool {
        open.given().is_some_and(|taken| self.is_listing_stale(taken, path))
    }

    async fn take_names(&self, directory: &Directory) -> Result<DirectoryListing, Errno> {
        let (children, stat) = match self.znodes.get_children(&directory.path, false).await {
            Ok((mut children, stat)) => {
                let view = self.view.lock();
                children.retain(|name| !view.is_hidden(&directory.path, name));
                (children, stat)
            }
            Err(Error::Service { code: ErrorCode::NoNode, .. }) => {
                return Ok(DirectoryListing::default());
            }
            Err(error) => return Err(errno::from_service(&error)),
        };
        let has_data = stat.data_length > 0;
        let (listing, unshown) = DirectoryListing::new(children, has_data, directory.is_root());
        if let Some(first) = unshown.first()
            && !self.is_unshown_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                directory = %directory.path,
                count = unshown.len(),
                first = %format_args!("{first:.40}"),
                "znodes not listed: names too long or invalid (logged once)"
            );
        }
        Ok(listing)
    }

    /// Determines the types of entries. All requests are sent before the first answer.
    async fn find_kinds(&self, directory: &Directory, items: &mut [Item]) -> Result<(), Errno> {
        let stats: Vec<_> = items
            .iter()
            .map(|item| {
                let path = item_path(directory, item);
                let stat = self.znodes.stat(&path, false);
                (path, stat)
            })
            .collect();
        let (mut ambiguous, mut maybe_links) = (Vec::new(), Vec::new());
        let mut listed = Vec::with_capacity(items.len());
        let mut settle = |item: &mut Item, path: String, znode: &Znode| {
            self.set_kind(directory, item, znode);
            let null_data = znode.null_data.map(|is_null| (znode.stat.mzxid, is_null));
            let entry =
                PrefetchEntry { name: item.name.as_str().into(), path: path.into(), null_data };
            listed.extend(item.znode_name.is_some().then_some(entry));
        };
        for (index, (path, stat)) in stats.into_iter().enumerate() {
            let item = &mut items[index];
            let stat = match stat.await {
                Ok(stat) => stat,
                Err(Error::Service { code: ErrorCode::NoNode, .. }) => {
                    item.kind = EntryKind::Gone;
                    continue;
                }
                // It exists but is not readable.
                Err(Error::Service { code: ErrorCode::NoAuth, .. }) => Default::default(),
                Err(error) => return Err(errno::from_service(&error)),
            };
            let known = self.known(directory, item);
            let known = known.filter(|known| known.stat.czxid == stat.czxid);
            let same_data = known.as_ref().filter(|known| known.stat.mzxid == stat.mzxid);
            let null_data = same_data.and_then(|known| known.null_data);
            let acl = known.filter(|known| known.stat.aversion == stat.aversion);
            let acl = acl.map(|known| known.acl);
            // A symbolic link has a target that the kernel accepts.
            let may_be_link = acl.is_none()
                && item.znode_name.is_some()
                && stat.num_children == 0
                && (1..libc::PATH_MAX).contains(&stat.data_length);
            let znode = Znode { stat, acl: acl.unwrap_or_default(), null_data };
            if item.znode_name.is_some() && znode.is_ambiguous() {
                let data = self.znodes.get_data(&path, false);
                ambiguous.push((index, path, znode, data));
            } else if may_be_link {
                let acl = self.znodes.get_acl(&path);
                maybe_links.push((index, path, znode, acl));
            } else {
                settle(item, path, &znode);
            }
        }
        for (index, path, mut znode, data) in ambiguous {
            let item = &mut items[index];
            if learn(data, |(data, _)| znode.null_data = Some(data.is_none())).await? {
                settle(item, path, &znode);
            } else {
                item.kind = EntryKind::Gone;
            }
        }
        for (index, path, mut znode, acl) in maybe_links {
            let item = &mut items[index];
            if learn(acl, |(acl, _)| znode.acl = acl.into()).await? {
                settle(item, path, &znode);
            } else {
                item.kind = EntryKind::Gone;
            }
        }
        self.note_listed(directory.number, listed.into_iter());
        Ok(())
    }

    /// Returns the cached state of an entry that the kernel holds.
    fn known(&self, directory: &Directory, item: &Item) -> Option<Znode> {
        let view = self.view.lock();
        view.inodes.find(directory.number, &item.name).map(|inode| inode.znode.clone())
    }

    fn set_kind(&self, directory: &Directory, item: &mut Item, znode: &Znode) {
        let inodes = &self.view.lock().inodes;
        let view = match item.znode_name {
            None => InodeView::Data,
            Some(_) => znode.view(inodes.find(directory.number, &item.name)),
        };
        let number = inodes.number(directory.number, &item.name, view, znode.stat.czxid);
        item.kind = EntryKind::Known(view, number);
    }

    /// Returns the last listing of a directory if nothing has changed. `rm -r` opens every
    /// directory twice.
    fn last_listing(&self, directory: &Directory) -> Option<DirectoryListing> {
        let last = self.last_listings.lock().pop(&directory.number)?;
        let is_current = |taken| !self.is_listing_stale(taken, &directory.path);
        last.taken.is_some_and(is_current).then_some(last)
    }

    /// `RELEASEDIR`.
    pub fn releasedir(&self, handle: u64) {
        let Some(Handle::Directory(closed)) = self.handles.remove(handle) else { return };
        if closed.is_kept
            && let Ok(mut listing) = closed.listing.try_lock()
            && let Some(listing) = listing.take_if(|listing| listing.items.len() <= BATCH)
        {
            self.last_listings.lock().put(closed.inode, listing);
        }
        let path = self.view.lock().inodes.get(closed.inode).map(|inode| inode.path.clone());
        if path.is_some_and(|path| self.gives_old_listing(&closed, &path)) {
            // The kernel may have cached it after a newer one.
            self.view.lock().inodes.listed(closed.inode, None);
        }
    }

    /// `FSYNCDIR`: catches up with the leader. All changes of a directory are already durable.
    pub async fn fsyncdir(&self, number: u64) -> Result<(), Errno> {
        if status::is_status(number) {
            return Ok(());
        }
        let path = self.inode(number)?.path;
        self.sync(&path).await
    }

    async fn count_znodes(&self) -> Result<u64, Errno> {
        if self.size.unknown.load(Ordering::Relaxed) {
            return Ok(0);
        }
        match self.znodes.all_children_number("/").await {
            Ok(number) => {
                let number = u64::try_from(number).unwrap_or(0) + 1;
                self.size.last.store(number, Ordering::Relaxed);
                Ok(number)
            }
            Err(error) => {
                // Servers before 3.6 close the connection after this request.
                let was_known = self.size.last.load(Ordering::Relaxed) > 0;
                let is_rejected =
                    matches!(error, Error::Service { .. } | Error::ConnectionLoss { .. });
                if is_rejected && !was_known {
                    self.size.unknown.store(true, Ordering::Relaxed);
                }
                Err(Errno::ETIMEDOUT)
            }
        }
    }

    /// `STATFS`.
    pub async fn statfs(&self) -> Space {
        let last = |_| Some(self.size.last.load(Ordering::Relaxed));
        // The last known number always exists.
        let used = self.or_known(self.count_znodes(), last).await.unwrap_or(0);
        Space {
            blocks: Space::BLOCKS,
            blocks_free: Space::BLOCKS.saturating_sub(used),
            files: Space::BLOCKS,
            files_free: Space::BLOCKS.saturating_sub(used),
        }
    }
}

fn item_path(directory: &Directory, item: &Item) -> String {
    match &item.znode_name {
        Some(name) => path::join(&directory.path, name),
        None => directory.path.to_string(),
    }
}

fn directory_entry(inode: u64, index: usize, kind: FileType, name: &str) -> DirectoryEntry {
    DirectoryEntry { inode, next_offset: index as u64 + 1, kind, name: name.to_string() }
}

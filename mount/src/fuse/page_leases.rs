//! Keeps the page cache consistent for sendfile(2) and splice(2). While a reader has a
//! [lease](znodefs_mount_core::cache::page_cache) on a file's value, FUSE replies that would give the kernel
//! another value or `i_size` are delayed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::FileAttr;
use znodefs_client::Operations;
use znodefs_mount_core::cache::page_cache::{Lease, Pages};
use znodefs_mount_core::files::open_file::{OpenMode, slice};
use znodefs_mount_core::kernel::{Forget, HandleNo, InodeNo, NO_THREAD};

use super::call::{Answer, Call};
use crate::cache::PagedFile;
use crate::caller::Caller;
use crate::failure::Result;
use crate::files::FileHandle;
use crate::locks::queues::LockRequest;
use crate::ops::cacheable::{LookupOutcome, Validity};
use crate::ops::{Filesystem, files};

/// How long a READ waits for the `FUSE_NOTIFY_STORE` that grows `i_size`. The notification sets
/// `i_size` at once, but then blocks on the page that this READ has locked.
const EXTENSION_TIMEOUT: Duration = Duration::from_millis(20);

/// Ends page cache leases before a call: that of a file handle which is read directly, synced,
/// locked or released, and all leases of a file that is written or truncated.
pub(super) fn before_call(fs: &Filesystem, inode: InodeNo, call: &Call) {
    let Some(file) = fs.cache.paged.get(inode) else { return };
    let resizes = match call {
        Call::Read { handle, is_paged: false, .. }
        | Call::Release(handle)
        | Call::Fsync(handle)
        | Call::Lock { request: LockRequest { handle, .. }, .. } => {
            return file.end_leases(|lease| lease.handle == *handle);
        }
        Call::Write { .. } => true,
        Call::SetAttributes(_, change) => change.size.is_some(),
        Call::Open(flags) => OpenMode::of(*flags).truncate,
        _ => false,
    };
    if resizes {
        *file.state.lock() = Pages::default();
        file.lease_ended.notify_one();
    }
}

/// Delays a reply that would change the page cache or `i_size` while a reader has a lease on them.
/// The reply to an OPEN also takes a lease for the new reader.
pub(super) async fn before_reply(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    call: &Call,
    answer: &mut Answer,
) {
    let inode = match answer {
        Answer::Entry(LookupOutcome::Found(entry, _)) => entry.inode(),
        Answer::Attributes(_) | Answer::Opened(_) => inode,
        _ => return,
    };
    if let Some(file) = fs.cache.paged.get(inode) {
        Box::pin(PagedCall { fs, caller, inode, file }.before_reply(call, answer)).await;
    }
}

/// A `READ` that fills the page cache.
pub(super) async fn read(
    fs: &Filesystem,
    caller: Caller,
    handle: HandleNo,
    reader: &FileHandle,
    offset: u64,
    length: usize,
) -> Result<Bytes> {
    reader.check_lock(fs.tree.session_id())?;
    let call =
        PagedCall { fs, caller, inode: reader.inode, file: fs.cache.paged.add(reader.inode) };

    // A reader that has read nothing yet takes a lease on its value.
    if call.leased().is_none() {
        files::unread::renew(fs, caller, reader).await;
        if let Some(value) = call.value_to_lease(reader)
            && call.leased().is_none()
        {
            call.lease(handle, &value);
            if value.len() > fs.cache.inode(reader.inode)?.shortest {
                tokio::select! {
                    biased;
                    () = fs.cache.extend(reader.inode, &value) => {}
                    () = fs.tree.sleep(EXTENSION_TIMEOUT) => {}
                }
            }
        }
    }

    let value = match call.leased() {
        Some((value, _)) if !reader.state().mode().write => value,
        _ => {
            call.file.state.lock().kernel_length = None;
            return files::read(fs, reader, offset, length).await;
        }
    };

    let part = slice(&value, offset as usize, length);
    if offset as usize + part.len() >= value.len() {
        reader.state().skipped_to_end();
    }
    let mut pages = call.file.state.lock();
    pages.cached_length = value.len();
    if pages.is_resizing && part.len() < length {
        pages.kernel_length = Some(value.len());
    }
    Ok(part)
}

/// A call about a file that is read through the page cache.
struct PagedCall<'a> {
    fs: &'a Filesystem,
    caller: Caller,
    inode: InodeNo,
    file: Arc<PagedFile>,
}

impl PagedCall<'_> {
    /// Returns the value that a lease pins in the page cache, and when that lease expires.
    fn leased(&self) -> Option<(Bytes, Duration)> {
        self.file.state.lock().leased(self.fs.tree.now()).map(|(value, end)| (value.clone(), end))
    }

    /// Returns the value to pin in the page cache for a read-only handle that has not read yet.
    /// `None` if a local writer has uncommitted data, which then determines `i_size`.
    fn value_to_lease(&self, reader: &FileHandle) -> Option<Bytes> {
        let is_written = self.fs.files.of(self.inode).iter().any(|file| file.has_uncommitted());
        let state = reader.state();
        if is_written || state.mode().write {
            return None;
        }
        Some(state.unread_value()?.data.clone())
    }

    fn lease(&self, handle: HandleNo, value: &Bytes) {
        let lease = Lease { handle, thread: self.caller.thread, since: self.fs.tree.now() };
        self.file.state.lock().lease(value, lease);
    }

    /// Waits until no reader has a page cache lease on a conflicting value. New readers wait until
    /// the result is dropped.
    async fn wait(&self, conflicts: impl Fn(&Bytes) -> bool) -> tokio::sync::MutexGuard<'_, ()> {
        let conflict = || self.leased().filter(|(value, _)| conflicts(value));
        let tree = &self.fs.tree;
        let thread = self.caller.thread;
        // End the calling thread's own page cache leases, or it would wait for itself.
        self.file.end_leases(|lease| lease.thread == thread && thread != NO_THREAD);
        let turn = self.file.queue.lock().await;
        while let Some((_, end)) = conflict() {
            tokio::select! {
                biased;
                () = self.file.lease_ended.notified() => {}
                () = tree.sleep(end.saturating_sub(tree.now())) => {}
            }
        }
        turn
    }

    async fn before_reply(self, call: &Call, answer: &mut Answer) {
        match answer {
            Answer::Opened(opened) => self.open(opened.handle).await,
            Answer::Entry(LookupOutcome::Found(entry, validity)) => {
                let may_cache = self.show_length(call, &entry.attributes).await;
                if !may_cache {
                    *validity = Validity::default();
                }
            }
            Answer::Attributes((attributes, validity)) => {
                let may_cache = self.show_length(call, attributes).await;
                if !may_cache {
                    *validity = Duration::ZERO;
                }
            }
            _ => {}
        }
    }

    /// Delays the reply to an OPEN, which invalidates the page cache, until no reader has a lease
    /// on another value.
    async fn open(&self, handle: HandleNo) {
        let PagedCall { fs, caller, inode, .. } = *self;
        let Some(reader) = fs.files.get(handle) else {
            // This OPEN is the replay helper's, which invalidates the page cache. Wait for all
            // leases to end, or a reader could refill the cache with the old value.
            return drop(self.wait(|_| true).await);
        };

        let Some(value) = self.value_to_lease(&reader) else {
            let value = reader.state().unread_value().cloned();
            if let Some(value) = value {
                let _turn = self.wait(|leased| *leased != value.data).await;
                self.file.state.lock().length_sent(value.data.len());
                files::extend_for_reader(fs, caller, inode, &value.data).await;
            }
            return;
        };

        let _turn = self.wait(|leased| *leased != value).await;
        self.lease(handle, &value);
        if self.file.state.lock().needs_resizing() {
            self.drop_pages().await;
            self.file.state.lock().is_resizing = true;
            fs.cache.extend(inode, &value).await;
        }
    }

    /// Invalidates the file's page cache before `i_size` changes. The kernel would otherwise modify
    /// the last page in place, even while a pipe refers to it. The invalidation also makes the
    /// kernel ignore the attributes of replies that are in flight.
    async fn drop_pages(&self) {
        let cache = self.fs.cache.clone();
        // For a file, this invalidates the attributes and the cached pages.
        let pages = Forget::Listing(self.inode);
        // The invalidation blocks on pending READs. The task fails only when the runtime shuts
        // down.
        let _ = tokio::task::spawn_blocking(move || cache.forget(pages)).await;
        let refilled = self.leased().map_or(0, |(value, _)| value.len());
        self.file.state.lock().cached_length = refilled;
    }

    /// Waits until a reply with these attributes can set `i_size` without disturbing a reader of
    /// the page cache. Returns whether the kernel may cache the attributes.
    async fn show_length(&self, call: &Call, attributes: &FileAttr) -> bool {
        let length = attributes.size as usize;
        let conflicts = |leased: &Bytes| leased.len() != length;
        // A smaller `i_size` would truncate cached pages. A GETATTR with a file handle is exempt:
        // the kernel sends it for its own use, and would discard the reply if the pages were
        // invalidated meanwhile.
        let cuts_pages = || {
            matches!(call, Call::Lookup(_) | Call::GetAttributes(None))
                && self.file.state.lock().cached_length > length
        };

        // Record the length before waiting. A reader that takes a page cache lease later then
        // invalidates the inode, so that the kernel ignores the length in this reply.
        self.file.state.lock().length_sent(length);
        let must_wait = self.leased().is_some_and(|(leased, _)| conflicts(&leased)) || cuts_pages();
        let _turn = if must_wait { Some(self.wait(conflicts).await) } else { None };
        if must_wait && cuts_pages() {
            self.drop_pages().await;
        }

        let mut pages = self.file.state.lock();
        pages.length_sent(length);
        !must_wait && !pages.is_resizing
    }
}

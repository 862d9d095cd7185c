//! Open files and directories by their handles, and pending commits of closed files. No I/O.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use znodefs::SessionId;

use crate::filesystem::listing::DirectoryListing;
use crate::kernel::caller::{Caller, is_thread_of};
use crate::open_file::OpenFile;
use crate::view::journal::Moment;

/// An open file of a znode.
pub struct FileHandle {
    /// The inode that was opened.
    pub inode: u64,
    /// The state of the file. Must not be locked across an await.
    pub file: Mutex<OpenFile>,
    pub order: ChangeOrder,
    /// Serializes commits.
    pub committing: tokio::sync::Mutex<()>,
    /// The session that owned the znode when it was opened, if it was ephemeral.
    pub owner: Option<SessionId>,
    /// The lock that was acquired through this file.
    pub lock: LockMark,
    /// Whether reads catch up with the leader too (`O_SYNC`).
    pub synchronous: bool,
    /// Whether exceeding the size limit was logged.
    pub is_limit_logged: AtomicBool,
    /// Whether the program opened it under another name (`NAME@eph`), so that the kernel reports
    /// its changes under that name.
    pub has_other_name: AtomicBool,
}

/// The place of an open file's changes among those of the whole mount; 0 before the first one.
#[derive(Debug, Default)]
pub struct ChangeOrder {
    changed: AtomicU64,
    emptied: AtomicU64,
}

impl ChangeOrder {
    /// Returns the number of the last change.
    pub fn last(&self) -> u64 {
        self.changed.load(Ordering::Relaxed)
    }

    /// Returns whether the last truncation to zero came before the last change of another file.
    pub fn emptied_before(&self, other: &ChangeOrder) -> bool {
        self.emptied.load(Ordering::Relaxed) < other.last()
    }
}

/// The state of a lock that was acquired through an open file.
#[derive(Debug, Default)]
pub struct LockMark {
    /// The session that holds the lock, or 0.
    session: AtomicI64,
    process: AtomicU32,
    is_lost: AtomicBool,
}

impl LockMark {
    /// Records a lock that a process acquired in this session.
    pub fn locked(&self, session: SessionId, process: u32) {
        self.process.store(process, Ordering::Relaxed);
        self.session.store(session.0, Ordering::Relaxed);
    }

    /// Returns the process that last acquired a lock, or 0.
    pub fn process(&self) -> u32 {
        self.process.load(Ordering::Relaxed)
    }

    /// Marks the lock as lost.
    pub fn lose(&self) {
        self.is_lost.store(true, Ordering::Relaxed);
    }

    /// Returns whether a lock was lost, which is permanent. `session` is the current session.
    pub fn is_lost(&self, session: SessionId) -> bool {
        let locked = self.session.load(Ordering::Relaxed);
        if locked != 0 && locked != session.0 {
            self.lose();
        }
        self.is_lost.load(Ordering::Relaxed)
    }

    /// Records that the lock was released, unless it was lost.
    pub fn unlocked(&self, session: SessionId) {
        if !self.is_lost(session) {
            self.session.store(0, Ordering::Relaxed);
        }
    }
}

/// An open directory.
pub(crate) struct DirectoryHandle {
    /// The inode that was opened.
    pub inode: u64,
    /// The listing, which is refreshed when a program reads from the start.
    pub listing: tokio::sync::Mutex<Option<DirectoryListing>>,
    /// Whether the kernel caches what it reads through this handle.
    pub is_kept: bool,
    /// When that listing was read.
    given: Mutex<Option<Moment>>,
}

impl DirectoryHandle {
    /// Creates the handle of an opened directory.
    pub(crate) fn new(
        inode: u64,
        listing: Option<DirectoryListing>,
        is_kept: bool,
    ) -> DirectoryHandle {
        let listing = tokio::sync::Mutex::new(listing);
        DirectoryHandle { inode, listing, is_kept, given: Mutex::default() }
    }

    /// Records that the kernel gets a listing read at this moment.
    pub(crate) fn give(&self, taken: Moment) {
        *self.given.lock() = Some(taken);
    }

    /// Returns when the listing was read that the kernel may be caching.
    pub(crate) fn given(&self) -> Option<Moment> {
        self.given.lock().filter(|_| self.is_kept)
    }
}

/// An open file or directory.
#[derive(Clone)]
pub(crate) enum Handle {
    /// A file of a znode.
    File(Arc<FileHandle>),
    /// A directory.
    Directory(Arc<DirectoryHandle>),
    /// A status file with its text at the time of opening.
    Status(Bytes),
}

#[derive(Default)]
struct Tables {
    last: u64,
    handles: HashMap<u64, Handle>,
    /// The open files of each inode.
    files: HashMap<u64, Vec<Arc<FileHandle>>>,
    /// Each directory as many times as it is open.
    directories: HashMap<u64, Vec<Arc<DirectoryHandle>>>,
    /// Commits of closed files, and renames. A channel is closed when its change has ended.
    unsettled: HashMap<u64, Vec<watch::Receiver<()>>>,
}

/// All open handles of the mount.
#[derive(Default)]
pub(crate) struct HandleTable {
    tables: Mutex<Tables>,
    has_unsettled: AtomicBool,
    changes: AtomicU64,
}

/// A pending change that requests about an inode must wait for. Dropping it ends the wait.
pub struct Unsettled(
    #[allow(dead_code, reason = "dropping it notifies the receiver")] watch::Sender<()>,
);

fn take_out<T>(open: &mut HashMap<u64, Vec<Arc<T>>>, inode: u64, closed: &Arc<T>) {
    if let Some(handles) = open.get_mut(&inode) {
        handles.retain(|handle| !Arc::ptr_eq(handle, closed));
        if handles.is_empty() {
            open.remove(&inode);
        }
    }
}

impl HandleTable {
    /// Numbers a change of an open file, which `empties` it if it is a truncation to zero.
    pub(crate) fn note_change(&self, file: &FileHandle, empties: bool) {
        let number = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        file.order.changed.store(number, Ordering::Relaxed);
        if empties {
            file.order.emptied.store(number, Ordering::Relaxed);
        }
    }

    /// Adds a handle and returns its number.
    pub(crate) fn insert(&self, handle: Handle) -> u64 {
        let mut tables = self.tables.lock();
        tables.last += 1;
        let number = tables.last;
        match &handle {
            Handle::File(file) => {
                tables.files.entry(file.inode).or_default().push(file.clone());
            }
            Handle::Directory(directory) => {
                tables.directories.entry(directory.inode).or_default().push(directory.clone());
            }
            Handle::Status(_) => {}
        }
        tables.handles.insert(number, handle);
        number
    }

    /// Returns a handle.
    pub(crate) fn get(&self, number: u64) -> Option<Handle> {
        self.tables.lock().handles.get(&number).cloned()
    }

    /// Returns the open file with this handle.
    pub(crate) fn file(&self, number: u64) -> Option<Arc<FileHandle>> {
        match self.tables.lock().handles.get(&number) {
            Some(Handle::File(file)) => Some(file.clone()),
            _ => None,
        }
    }

    /// Removes a closed handle.
    pub(crate) fn remove(&self, number: u64) -> Option<Handle> {
        let mut tables = self.tables.lock();
        let handle = tables.handles.remove(&number)?;
        match &handle {
            Handle::File(closed) => take_out(&mut tables.files, closed.inode, closed),
            Handle::Directory(closed) => take_out(&mut tables.directories, closed.inode, closed),
            Handle::Status(_) => {}
        }
        Some(handle)
    }

    /// Returns a directory's handles.
    pub(crate) fn directories_of(&self, inode: u64) -> Vec<Arc<DirectoryHandle>> {
        self.tables.lock().directories.get(&inode).cloned().unwrap_or_default()
    }

    /// Returns the number of open handles.
    pub(crate) fn len(&self) -> usize {
        self.tables.lock().handles.len()
    }

    /// Returns the open files of an inode.
    pub(crate) fn files_of(&self, inode: u64) -> Vec<Arc<FileHandle>> {
        self.tables.lock().files.get(&inode).cloned().unwrap_or_default()
    }

    /// Returns the open files with uncommitted changes.
    pub(crate) fn changed_files(&self) -> Vec<Arc<FileHandle>> {
        let tables = self.tables.lock();
        let files = tables.files.values().flatten();
        files.filter(|file| file.file.lock().is_changed()).cloned().collect()
    }

    /// Returns the length of an open inode as its caller sees it, if that may differ from `length`,
    /// the length of the znode's value. `handle` is the open file that the caller has named, if
    /// any.
    pub(crate) fn length_seen_by(
        &self,
        caller: Caller,
        handle: Option<u64>,
        inode: u64,
        length: usize,
    ) -> Option<usize> {
        let tables = self.tables.lock();
        if let Some(Handle::File(file)) = handle.and_then(|handle| tables.handles.get(&handle)) {
            let file = file.file.lock();
            return file.pending_length(length).or_else(|| file.length_held());
        }
        let files = tables.files.get(&inode)?;
        let process = LazyCell::new(|| caller.process());
        let is_redirected = LazyCell::new(|| caller.is_redirected_to(inode));
        let own = files.iter().rev().find_map(|file| {
            let file = file.file.lock();
            let Some(pending) = file.pending_length(length).filter(|_| file.mode().write) else {
                return file
                    .reader()
                    .filter(|(thread, _)| *thread == caller.thread)
                    .map(|(_, held)| held);
            };
            (file.is_opened_by(*process) || file.mode().read || *is_redirected).then_some(pending)
        });
        let readers = files.iter().filter_map(|file| file.file.lock().reader());
        let writes = |file: &Arc<FileHandle>| {
            let file = file.file.lock();
            file.mode().write && file.is_opened_by(*process)
        };
        if own.is_some()
            || readers.clone().all(|(_, held)| held == length)
            || files.iter().any(writes)
        {
            return own;
        }
        // fstat(2) does not name its file, and Node.js and Go call it from any thread. If the
        // process reads several values, the longest cuts none of them short.
        readers.filter(|(thread, _)| is_thread_of(*process, *thread)).map(|(_, held)| held).max()
    }

    /// Returns whether a process that has an inode open may see another length than `length`, the
    /// length of the znode's value.
    pub(crate) fn has_own_length(&self, inode: u64, length: usize) -> bool {
        let tables = self.tables.lock();
        let Some(files) = tables.files.get(&inode) else { return false };
        files.iter().any(|file| {
            let file = file.file.lock();
            file.pending_length(length).is_some()
                || file.length_held().is_some_and(|held| held != length)
        })
    }

    /// Returns the length of an inode including the pending changes of its open files, or the
    /// length of a deleted file that is still open. `length` is that of the znode's value.
    pub(crate) fn pending_length(&self, inode: u64, length: usize) -> Option<usize> {
        let tables = self.tables.lock();
        let files = tables.files.get(&inode)?;
        files.iter().rev().find_map(|file| file.file.lock().pending_length(length))
    }

    /// Registers a rename or the commit of a closed file. Call it before processing the kernel's
    /// next request, so that later opens wait for it.
    pub(crate) fn unsettle(&self, inode: u64) -> Unsettled {
        let (sender, receiver) = watch::channel(());
        self.tables.lock().unsettled.entry(inode).or_default().push(receiver);
        self.has_unsettled.store(true, Ordering::Release);
        Unsettled(sender)
    }

    /// Waits for the changes that [`HandleTable::unsettle`] has registered for this inode.
    pub(crate) async fn settled(&self, inode: u64) {
        for mut unsettled in self.pending_of(inode) {
            // The only event is the end of the channel.
            let _ = unsettled.changed().await;
        }
    }

    /// Returns whether no such change is pending.
    pub(crate) fn is_settled(&self, inode: u64) -> bool {
        self.pending_of(inode).is_empty()
    }

    fn pending_of(&self, inode: u64) -> Vec<watch::Receiver<()>> {
        if !self.has_unsettled.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut tables = self.tables.lock();
        tables.unsettled.retain(|_, releases| {
            releases.retain(|release| release.has_changed().is_ok());
            !releases.is_empty()
        });
        self.has_unsettled.store(!tables.unsettled.is_empty(), Ordering::Release);
        tables.unsettled.get(&inode).cloned().unwrap_or_default()
    }

    /// Waits until all closed files are committed.
    pub(crate) async fn all_settled(&self) {
        let inodes: Vec<u64> = self.tables.lock().unsettled.keys().copied().collect();
        for inode in inodes {
            self.settled(inode).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::open_file::OpenMode;

    fn file(inode: u64) -> Arc<FileHandle> {
        Arc::new(FileHandle {
            inode,
            file: Mutex::new(OpenFile::created(OpenMode { write: true, ..OpenMode::default() }, 1)),
            order: ChangeOrder::default(),
            committing: tokio::sync::Mutex::default(),
            owner: None,
            lock: LockMark::default(),
            synchronous: false,
            is_limit_logged: AtomicBool::new(false),
            has_other_name: AtomicBool::new(false),
        })
    }

    #[test]
    fn handles_are_found_by_number_and_by_inode() {
        let table = HandleTable::default();
        let one = table.insert(Handle::File(file(7)));
        let two = table.insert(Handle::File(file(7)));
        assert_ne!(one, two);
        assert_eq!(table.files_of(7).len(), 2);
        table.remove(one);
        assert_eq!(table.files_of(7).len(), 1);
        assert!(table.file(one).is_none() && table.file(two).is_some());
        table.remove(two);
        assert!(table.files_of(7).is_empty());
    }

    #[test]
    fn a_writing_process_sees_the_length_with_its_pending_changes() {
        let table = HandleTable::default();
        let own = std::process::id();
        let caller = |thread| Caller { uid: 0, gid: 0, thread };
        let handle = Arc::new(FileHandle {
            file: Mutex::new(OpenFile::created(
                OpenMode { write: true, ..OpenMode::default() },
                own,
            )),
            ..Arc::into_inner(file(7)).unwrap()
        });
        table.insert(Handle::File(handle.clone()));
        assert_eq!(table.length_seen_by(caller(own), None, 7, 3), None);
        handle.file.lock().write(0, b"12345", 100).unwrap();
        assert_eq!(table.length_seen_by(caller(own), None, 7, 3), Some(5));
        assert_eq!(table.length_seen_by(caller(1), None, 7, 3), None, "another process");
        assert_eq!(table.length_seen_by(caller(own), None, 8, 3), None, "another file");
        assert!(table.has_own_length(7, 5));
    }

    #[test]
    fn a_lost_lock_stays_lost() {
        let mark = LockMark::default();
        assert!(!mark.is_lost(SessionId(2)), "there was none");
        mark.locked(SessionId(1), 0);
        mark.unlocked(SessionId(1));
        assert!(!mark.is_lost(SessionId(2)), "it was given back in time");
        mark.locked(SessionId(2), 0);
        mark.unlocked(SessionId(3));
        assert!(mark.is_lost(SessionId(3)));
        mark.locked(SessionId(3), 0);
        assert!(mark.is_lost(SessionId(3)));
    }

    #[tokio::test]
    async fn an_open_waits_for_the_commit_of_a_closed_file() {
        let table = HandleTable::default();
        table.settled(7).await;
        let unsettled = table.unsettle(7);
        table.settled(8).await;
        let mut waiting = std::pin::pin!(table.settled(7));
        let no_wait = std::time::Duration::ZERO;
        assert!(tokio::time::timeout(no_wait, &mut waiting).await.is_err());
        assert!(table.is_settled(8) && !table.is_settled(7));
        drop(unsettled);
        waiting.await;
        assert!(table.is_settled(7));
        table.all_settled().await;
    }
}

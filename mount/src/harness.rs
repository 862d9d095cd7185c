//! The system calls as methods that return an errno, for the unit tests, the simulator and the fuzz
//! targets, which bring their own kernel, clock and session. Built only with the feature `harness`.

use std::ffi::OsStr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType};
use znodefs::client::Operations;
use znodefs::recipe::LockTicket;

pub use crate::cache::inode_table::ROOT;
pub use crate::cache::listing::DirectoryEntry;
use crate::cache::{Moment, view::ViewInput};
pub use crate::caller::Caller;
pub use crate::caller::processes::{Opening, ProcessId, Processes, RemovalCall, TICK};
use crate::files::{FileHandle, commit::Occasion, policy::Trigger};
use crate::fuse::call::{Answer, Call, Space};
use crate::fuse::{replay, route};
pub use crate::kernel::{Forget, Kernel, ReplayAction, ReplayCommand, ReplayError, Timer, Waiting};
pub use crate::locks::{queues::LockRequest, table::LockKey};
use crate::locks::{queues::Obstacle, registry::Lock, table::Range};
pub use crate::metadata::AttributeChange;
pub use crate::naming::NAME_LENGTH_MAX;
pub use crate::ops::cacheable::{LookupOutcome, Validity};
use crate::ops::lifetimes::{Mutation, guard};
pub use crate::ops::{Filesystem, directories::ListingValidity};
use crate::ops::{attributes, cacheable, create, files, locking, lookup, xattr};
pub use crate::ops::{files::Opened, lookup::LookupReply, rename::RenameKind};
use crate::options::Behavior;
pub use crate::tree::PendingReply;

/// Replaying remote changes.
pub mod replayer {
    pub async fn run(filesystem: std::sync::Arc<super::Filesystem>) {
        let refreshing = filesystem.tree.clone().refresh_stale();
        let sweeping = crate::fuse::sweep::run(filesystem.clone());
        tokio::join!(biased; filesystem.replayer.clone().run(), refreshing, sweeping);
    }
}

/// The steps of a take-over that concern the file system.
pub mod take_over {
    use bincode::config::standard;
    use znodefs::Zxid;

    use super::{Caller, Filesystem, LockRequest, Result, errno};
    use crate::cache::view::saved::SavedView;
    use crate::ops::locking;
    use crate::ops::saved::SavedFilesystem;

    pub async fn pause_replay(fs: &Filesystem) -> impl Send + use<> {
        fs.replayer.pause().await
    }

    /// Returns the state if a successor can continue this number of pending calls.
    pub fn save(fs: &Filesystem, calls: usize) -> Option<Vec<u8>> {
        let saved = SavedFilesystem::is_possible(fs, calls).then(|| SavedFilesystem::of(fs))?;
        let saved = (saved, SavedFilesystem::extensions_of(fs));
        Some(bincode::serde::encode_to_vec(saved, standard()).expect("an encodable state"))
    }

    /// Loads a state. `missed_after` is the start of a gap in the events.
    pub fn load(fs: &Filesystem, saved: &[u8], missed_after: Option<Zxid>) {
        let decoded = bincode::serde::decode_from_slice(saved, standard());
        let ((saved, additions), _): ((SavedFilesystem, _), _) = decoded.expect("a saved state");
        saved.load(additions, fs).resume(fs);
        if let Some(zxid) = missed_after {
            SavedView::miss(&mut fs.cache.lock(), zxid);
        }
    }

    /// Like [`Filesystem::lock`]. A successor continues the call that has the same `id`.
    pub async fn lock(
        fs: &Filesystem,
        caller: Caller,
        id: u64,
        request: LockRequest,
    ) -> Result<()> {
        errno(locking::lock(fs, caller, id, request).await)
    }
}

/// The sizes of a mount's tables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Limits {
    Default,
    /// So small that every table overflows, except for the queue of events.
    Small,
    /// The queue of events overflows too, after which renames count as deletions.
    Tiny,
}

impl Limits {
    /// Applies the fixed sizes to the mounts that this thread creates and runs.
    pub fn apply_to_thread(self) {
        crate::options::limit::ARE_TINY.set(self != Limits::Default);
    }
}

pub fn set_limits(fs: &Filesystem, limits: Limits) {
    if limits != Limits::Default {
        fs.cache.lock().sweeper().set_small_limits(limits == Limits::Tiny);
    }
}

pub fn make_fresh(fs: &Filesystem) {
    fs.configure(Behavior { fresh: true, ..fs.tree.behavior() });
}

/// Makes the mount forget what is unused, as it does regularly.
pub fn schedule_sweep(fs: &Filesystem) {
    fs.cache.lock().sweeper().schedule();
}

pub enum ReadNow {
    Data(Bytes),
    /// Continue with [`Filesystem::read`].
    MustWait(Arc<FileHandle>),
}

pub enum WrittenNow {
    Taken,
    /// Call [`Filesystem::commit`] before the write returns.
    MustCommit(Arc<FileHandle>),
}

/// Returns the result of a future that need not wait.
fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    let polled = std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    if let Poll::Ready(result) = polled { Some(result) } else { None }
}

type Result<T> = std::result::Result<T, Errno>;
type Name<'a> = (u64, &'a OsStr);
const ANONYMOUS: Caller = Caller { uid: 0, gid: 0, thread: 0 };

fn errno<T>(result: crate::failure::Result<T>) -> Result<T> {
    result.map_err(|failure| failure.errno())
}

impl Filesystem {
    /// Describes the first contradiction between the tables of the mount.
    pub fn disagreement(&self) -> Option<String> {
        let files = self.files.all();
        let unknown = files.iter().find(|file| self.cache.inode(file.inode).is_err());
        let unknown = unknown.map(|file| format!("the open file of {} has no inode", file.inode));
        let is_closed = |handle: &u64| self.files.get(*handle).is_none();
        let is_orphan = |lock: &&Lock| !lock.is_lost() && lock.handles.iter().any(is_closed);
        let describe = |lock: &Lock| format!("the lock of {} has a closed file", lock.path);
        let orphan = self.locks.registry().all().find(is_orphan).map(describe);
        unknown.or(orphan).or_else(|| self.cache.lock().disagreement())
    }

    /// Makes a change, and after `ESTALE` once more, as the kernel does.
    async fn change(&self, caller: Caller, inode: u64, call: Call) -> Result<()> {
        let answer = || Box::pin(route::answer_program(self, caller, inode, &call));
        match errno(answer().await) {
            Err(Errno::ESTALE) => errno(answer().await).map(drop),
            result => result.map(drop),
        }
    }

    /// Returns how many lookups of an inode the kernel has not forgotten.
    pub fn lookups(&self, inode: u64) -> u64 {
        self.cache.inodes().lookups(inode)
    }
}

#[rustfmt::skip]
impl Filesystem {
    pub fn start_caching(&self) { self.cache.start_caching() }
    pub fn set_nostream(&self, is_set: bool) { self.configure(Behavior { no_stream: is_set, ..self.tree.behavior() }) }
    pub fn forget_listing(&self, directory: u64) { self.cache.forget(Forget::Listing(directory)); }
    pub fn step(&self, input: ViewInput<'_>) { self.cache.lock().step(input) }
    pub fn now(&self) -> Duration { self.tree.now() }
    pub fn asking(&self) -> Moment { self.cache.moment() }
    pub fn has_lost_its_name(&self, inode: u64) -> bool { cacheable::has_lost_its_name(self, inode) }
    pub fn take_old_name(&self, _caller: Caller, inode: u64) -> bool { self.cache.lock().transit().has_old_name(inode) }
    pub fn is_caching(&self) -> bool { self.cache.lock().answers().is_caching() }
    pub fn is_current(&self, asked: Moment, inode: u64) -> bool
        { self.cache.lock().is_current(asked, inode) }
    pub fn entry_validity(&self, asked: Moment, parent: u64, name: &OsStr, inode: u64) -> Validity
        { cacheable::entry_validity(self, asked, (parent, name), inode) }
    pub fn attributes_validity(&self, asked: Moment, inode: u64) -> Duration
        { cacheable::attributes_validity(self, &self.cache.lock(), asked, inode) }
    pub async fn settle(&self) { self.barriers.settle(None).await }
    pub async fn commit_at_stop(&self) { files::commit_at_stop(self).await }

    pub async fn lookup(&self, caller: Caller, parent: u64, name: &OsStr) -> Result<LookupReply>
        { errno(lookup::lookup(self, caller, parent, name).await) }
    pub async fn getattr(&self, inode: u64) -> Result<FileAttr>
        { errno(lookup::getattr(self, inode).await) }
    pub fn known_attributes(&self, inode: u64) -> Option<FileAttr>
        { lookup::cached_attributes(self, inode).filter(|_| self.barriers.is_settled(inode)) }
    pub fn seen_by(&self, caller: Caller, handle: Option<u64>, attributes: FileAttr) -> FileAttr
        { now(lookup::seen_by(self, caller, handle, attributes)).unwrap_or(attributes) }
    pub async fn access(&self, caller: Caller, inode: u64, wanted: u16) -> Result<()>
        { errno(lookup::access(self, caller, inode, wanted).await) }
    pub async fn readlink(&self, inode: u64) -> Result<Bytes>
        { errno(lookup::readlink(self, inode).await) }
    pub async fn setattr(&self, caller: Caller, inode: u64, handle: Option<u64>, change: AttributeChange) -> Result<FileAttr>
        { errno(guard(self, caller, Mutation::Other, Box::pin(attributes::setattr(self, caller, inode, handle, change))).await) }
    pub async fn statfs(&self) -> Space { Space::with(self.tree.count().await) }

    pub async fn mkdir(&self, caller: Caller, parent: u64, name: &OsStr, mode: u32) -> Result<LookupReply>
        { errno(guard(self, caller, Mutation::Creates(parent, name), Box::pin(create::mkdir(self, caller, (parent, name), mode))).await) }
    pub async fn mknod(&self, caller: Caller, parent: u64, name: &OsStr, mode: u32) -> Result<LookupReply>
        { errno(guard(self, caller, Mutation::Creates(parent, name), Box::pin(create::mknod(self, caller, (parent, name), mode))).await) }
    pub async fn symlink(&self, caller: Caller, parent: u64, name: &OsStr, target: Bytes) -> Result<LookupReply>
        { errno(guard(self, caller, Mutation::Creates(parent, name), Box::pin(create::symlink(self, caller, (parent, name), target))).await) }
    pub async fn create(&self, caller: Caller, parent: u64, name: &OsStr, mode: u32, flags: i32) -> Result<(LookupReply, Opened)>
        { errno(guard(self, caller, Mutation::Creates(parent, name), Box::pin(create::create(self, caller, (parent, name), mode, flags))).await) }
    pub async fn unlink(&self, caller: Caller, parent: u64, name: &OsStr) -> Result<()>
        { self.change(caller, parent, Call::Unlink(name.into())).await }
    pub async fn rmdir(&self, caller: Caller, parent: u64, name: &OsStr) -> Result<()>
        { self.change(caller, parent, Call::Rmdir(name.into())).await }
    pub async fn rename(&self, caller: Caller, from: Name<'_>, to: Name<'_>, kind: RenameKind) -> Result<()>
        { self.change(caller, from.0, Call::Rename { name: from.1.into(), new_parent: to.0, new_name: to.1.into(), kind }).await }

    pub async fn opendir(&self, caller: Caller, inode: u64) -> Result<(u64, ListingValidity)>
        { match errno(Box::pin(route::answer_program(self, caller, inode, &Call::OpenDirectory)).await)? { Answer::OpenedDirectory(opened) => Ok(opened), _ => Err(Errno::EIO) } }
    pub async fn readdir(&self, handle: u64, offset: u64, add: impl FnMut(&DirectoryEntry) -> bool) -> Result<Option<u64>>
        { errno(self.listings.read(handle, offset, add).await) }
    pub async fn fsyncdir(&self, inode: u64) -> Result<()>
        { errno(self.tree.sync(&errno(self.cache.inode(inode))?.path).await.map_err(Into::into)) }
    pub fn releasedir(&self, handle: u64) { self.listings.release(handle) }

    pub async fn open(&self, caller: Caller, inode: u64, flags: i32) -> Result<Opened>
        { errno(files::open(self, caller, inode, flags).await) }
    pub fn open_removed(&self, caller: Caller, inode: u64, flags: i32) -> Result<Opened>
        { now(files::open_removed(self, caller, inode, flags)).map_or(Err(Errno::EAGAIN), errno) }
    pub fn read_now(&self, handle: u64, _offset: u64, _length: usize) -> Result<ReadNow>
        { self.files.get(handle).map(ReadNow::MustWait).ok_or(Errno::EBADF) }
    pub async fn read(&self, file: &FileHandle, offset: u64, length: usize) -> Result<Bytes>
        { errno(files::read(self, file, offset, length).await) }
    pub fn set_append(&self, handle: u64, append: bool) -> Option<Arc<FileHandle>>
        { self.files.get(handle).inspect(|file| file.state().set_append(append)).filter(|file| !append && file.state().has_appended()) }
    pub fn write(&self, handle: u64, offset: u64, bytes: &[u8]) -> Result<WrittenNow> {
        let file = self.files.get(handle).ok_or(Errno::EBADF)?;
        errno(files::buffer(self, &file, offset, bytes))?;
        let blame = Occasion { trigger: Trigger::Change, thread: 0, named: Some(&file) }.decide(&file);
        Ok(blame.map_or(WrittenNow::Taken, |_| WrittenNow::MustCommit(file)))
    }
    pub async fn write_as(&self, caller: Caller, handle: u64, offset: u64, bytes: &[u8], append: bool) -> Result<()>
        { errno(files::write(self, caller, &self.files.get(handle).ok_or(Errno::EBADF)?, offset, bytes, append).await) }
    pub async fn flush(&self, caller: Caller, key: LockKey, handle: u64) -> Result<()>
        { errno(locking::flush(self, caller, key, handle).await) }
    pub async fn commit(&self, file: &FileHandle) -> Result<()>
        { errno(self.committer.commit_named(Trigger::Fsync { has_written: true }, file).await) }
    pub async fn fsync(&self, handle: u64) -> Result<()> { errno(files::fsync(self, handle).await) }
    pub fn flush_now(&self, caller: Caller, handle: u64) -> Option<Arc<FileHandle>>
        { self.files.get(handle).filter(|file| now(locking::close_of(caller, file)).is_none_or(|close| close.decide(file).is_some())) }
    pub fn close(&self, handle: u64) -> Option<locking::Closing> { locking::release(self, handle) }
    pub async fn finish_close(&self, closing: locking::Closing)
        { locking::finish_release(self, closing).await }

    pub async fn lock(&self, caller: Caller, request: LockRequest) -> Result<()>
        { errno(locking::lock(self, caller, 0, request).await) }
    pub async fn unlock(&self, caller: Caller, key: LockKey, handle: u64, range: Range) -> Result<()>
        { errno(locking::unlock(self, caller, key, handle, range).await) }
    pub async fn obstacle(&self, request: LockRequest) -> Result<Option<Obstacle>>
        { errno(locking::obstacle(self, request).await) }
    pub fn locks_closed(&self, key: LockKey) -> Option<LockTicket>
        { drop(self.committer.end_file_lock(key)); self.locks.queues.table().unlock_all(key) }
    pub async fn end_locks(&self, inode: u64, process: u32, held: impl IntoIterator<Item = LockTicket>)
        { locking::end_locks(self, inode, process, held).await }

    pub fn known_xattr(&self, inode: u64, name: &OsStr) -> Option<Result<Vec<u8>>>
        { now(self.getxattr(ANONYMOUS, inode, name)) }
    pub async fn getxattr(&self, caller: Caller, inode: u64, name: &OsStr) -> Result<Vec<u8>>
        { errno(xattr::get(self, caller, inode, name).await) }
    pub fn listxattr(&self, inode: u64) -> Vec<u8> { xattr::list(self, inode) }
    pub async fn setxattr(&self, caller: Caller, inode: u64, name: &OsStr, value: &[u8], flags: i32) -> Result<()>
        { errno(xattr::set(self, caller, inode, name, Some(value), flags).await) }
    pub async fn removexattr(&self, caller: Caller, inode: u64, name: &OsStr) -> Result<()>
        { errno(xattr::set(self, caller, inode, name, None, 0).await) }

    pub fn replayed_lookup(&self, parent: u64, name: &OsStr) -> Result<LookupReply>
        { replay::lookup(self, parent, name) }
    pub fn replayed_creation(&self, parent: u64, name: &OsStr, kind: FileType) -> Result<LookupReply>
        { replay::create(self, parent, name, kind) }
    pub fn replayed_removal(&self, parent: u64, name: &OsStr) -> Result<()>
        { replay::remove(self, parent, name) }
    pub fn replayed_rename(&self, from: Name<'_>, to: Name<'_>) -> Result<()>
        { replay::rename(self, from, to) }
    pub fn replayed_attributes(&self, inode: u64) -> Result<FileAttr>
        { replay::attributes(self, inode) }
}

/// The calls with a path as the kernel gets them answered, with how long it may cache the reply.
pub struct CacheableRequests(Arc<Filesystem>);

#[rustfmt::skip]
impl CacheableRequests {
    pub fn new(filesystem: Arc<Filesystem>) -> CacheableRequests { CacheableRequests(filesystem) }
    pub async fn entry(&self, caller: Caller, name: Name<'_>, work: impl Future<Output = Result<LookupReply>>) -> Result<LookupOutcome>
        { errno(cacheable::looked_up(&self.0, caller, name, async { Ok(work.await?) }).await) }
    pub fn known_attributes(&self, caller: Caller, inode: u64, handle: Option<u64>) -> Option<FileAttr>
        { now(cacheable::known_attributes(&self.0, caller, inode, handle))? }
    pub async fn attributes(&self, caller: Caller, inode: u64, handle: Option<u64>) -> Result<(FileAttr, Duration)>
        { errno(cacheable::attributes(&self.0, caller, inode, handle).await) }

    async fn call(&self, caller: Caller, inode: u64, call: Call) -> Result<Answer>
        { errno(Box::pin(route::answer_program(&self.0, caller, inode, &call)).await) }
    pub async fn lookup(&self, caller: Caller, (parent, name): Name<'_>) -> Result<LookupOutcome>
        { match self.call(caller, parent, Call::Lookup(name.into())).await? { Answer::Entry(entry) => Ok(entry), _ => Err(Errno::EIO) } }
    pub async fn stat(&self, caller: Caller, inode: u64) -> Result<(FileAttr, Duration)>
        { match self.call(caller, inode, Call::GetAttributes(None)).await? { Answer::Attributes(found) => Ok(found), _ => Err(Errno::EIO) } }
    pub async fn access(&self, caller: Caller, inode: u64, wanted: u16) -> Result<()>
        { self.call(caller, inode, Call::Access(wanted)).await.map(drop) }
    pub async fn setattr(&self, caller: Caller, inode: u64, change: AttributeChange) -> Result<()>
        { self.call(caller, inode, Call::SetAttributes(None, change)).await.map(drop) }
    pub async fn mkdir(&self, caller: Caller, (parent, name): Name<'_>, mode: u32) -> Result<LookupOutcome>
        { match self.call(caller, parent, Call::Mkdir(name.into(), mode)).await? { Answer::Entry(entry) => Ok(entry), _ => Err(Errno::EIO) } }
    pub async fn unlink(&self, caller: Caller, (parent, name): Name<'_>) -> Result<()>
        { self.call(caller, parent, Call::Unlink(name.into())).await.map(drop) }
    pub async fn rmdir(&self, caller: Caller, (parent, name): Name<'_>) -> Result<()>
        { self.call(caller, parent, Call::Rmdir(name.into())).await.map(drop) }
    pub async fn rename(&self, caller: Caller, from: Name<'_>, to: Name<'_>, kind: RenameKind) -> Result<()>
        { self.call(caller, from.0, Call::Rename { name: from.1.into(), new_parent: to.0, new_name: to.1.into(), kind }).await.map(drop) }
    pub async fn open(&self, caller: Caller, inode: u64, flags: i32) -> Result<Opened>
        { match self.call(caller, inode, Call::Open(flags)).await? { Answer::Opened(opened) => Ok(opened), _ => Err(Errno::EIO) } }
    pub async fn create(&self, caller: Caller, (parent, name): Name<'_>, mode: u32, flags: i32) -> Result<(LookupReply, Opened, Duration)>
        { match self.call(caller, parent, Call::Create { name: name.into(), mode, flags }).await? { Answer::Created(created) => Ok(created), _ => Err(Errno::EIO) } }
    pub async fn opendir(&self, caller: Caller, inode: u64) -> Result<(u64, ListingValidity)>
        { match self.call(caller, inode, Call::OpenDirectory).await? { Answer::OpenedDirectory(opened) => Ok(opened), _ => Err(Errno::EIO) } }
}

//! The kernel's requests as methods. Each builds a [`Call`] for [`Router::serve`], as the adapter does.

use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr};
use futures_util::future::{Either, select};
use tokio::sync::oneshot;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_THREAD};
use znodefs_mount_core::locks::table::{OwnerId, Range};

use super::{
    AttributeChange, Caller, DirectoryEntry, Filesystem, ListingValidity, LockKey, LockRequest,
    LookupOutcome, LookupReply, Name, Opened, ROOT, RenameKind, Result, Signals, now,
};
use crate::fuse::call::{Answer, Call, Space};
use crate::fuse::interruption::NoSignals;
use crate::fuse::route::Router;
use crate::kernel::mutex::Mutex;
use crate::locks::queues::Obstacle;

const ANONYMOUS: Caller = Caller { uid: 0, gid: 0, thread: NO_THREAD };

/// Unpacks an answer of this kind.
macro_rules! expect {
    ($kind:ident, $answer:expr) => {
        $answer.and_then(|answer| {
            if let Answer::$kind(value) = answer { Ok(value) } else { Err(Errno::EIO) }
        })
    };
}

fn found(answer: Result<Answer>) -> Result<LookupReply> {
    match expect!(Entry, answer)? {
        LookupOutcome::Found(entry, _) => Ok(entry),
        LookupOutcome::Absent => Err(Errno::ENOENT),
    }
}

fn router(signals: Arc<dyn Signals>) -> Router {
    let mut router = Router::new(None);
    router.signals = signals;
    router
}

/// FUSE requests as methods, whose results include how long the kernel may cache them.
pub struct CacheableRequests {
    filesystem: Arc<Filesystem>,
    router: Arc<Router>,
}

impl CacheableRequests {
    pub fn new(filesystem: Arc<Filesystem>) -> CacheableRequests {
        CacheableRequests::with_signals(filesystem, Arc::new(NoSignals))
    }

    pub fn with_signals(filesystem: Arc<Filesystem>, signals: Arc<dyn Signals>) -> Self {
        CacheableRequests { filesystem, router: Arc::new(router(signals)) }
    }

    /// Returns the number of requests that are being served, also after their reply.
    pub fn pending(&self) -> usize {
        self.router.pending()
    }

    /// Continues the closes of a predecessor. Call it after `take_over::load`.
    pub fn resume_flushes(&self) {
        self.router.resume_flushes(&self.filesystem);
    }

    /// Returns how many pending requests wait for a server, so that the kernel may send them again.
    pub fn waiting(&self) -> usize {
        self.router.waiters.count()
    }

    /// `-o early`: calls wait from now until the future has ended. Poll it once the session is connected.
    pub fn begin_early(&self) -> impl Future<Output = ()> {
        self.router.waiters.is_early.store(true, Ordering::Release);
        self.router.end_early(&self.filesystem)
    }

    /// Returns up to `room` entries, and the directory's inode if the kernel's cached listing must
    /// be invalidated.
    pub async fn readdir(
        &self,
        caller: Caller,
        handle: HandleNo,
        offset: u64,
        room: usize,
    ) -> Result<(Vec<DirectoryEntry>, Option<InodeNo>)> {
        let entries = Arc::<Mutex<Vec<_>>>::default();
        let buffer = entries.clone();
        let add = Box::new(move |entry: &DirectoryEntry| {
            let mut buffer = buffer.lock();
            let is_full = buffer.len() == room;
            if !is_full {
                buffer.push(entry.clone());
            }
            is_full
        });
        let inode = directory_of(&self.filesystem, handle);
        let answer = self.call(caller, inode, Call::ReadDirectory { handle, offset, add }).await;
        Ok((std::mem::take(&mut entries.lock()), expect!(Listed, answer)?))
    }

    /// Serves a request and returns its reply. Work that continues after the reply is spawned as a
    /// task.
    pub(crate) async fn call(&self, caller: Caller, inode: InodeNo, call: Call) -> Result<Answer> {
        let router = self.router.clone();
        let fs = self.filesystem.clone();
        let (sender, mut reply) = oneshot::channel();
        let work = Box::pin(async move {
            let _admitted = router.gate.admit();
            router.serve(&fs, caller, inode, &call, |answer| drop(sender.send(answer))).await;
        });
        let answer = match select(work, &mut reply).await {
            Either::Left(((), reply)) => reply.try_recv().ok(),
            Either::Right((answer, work)) => {
                tokio::spawn(work);
                answer.ok()
            }
        };
        answer.expect("a reply")
    }
}

#[rustfmt::skip]
impl CacheableRequests {
    pub async fn lookup(&self, caller: Caller, (parent, name): Name<'_>) -> Result<LookupOutcome>
        { expect!(Entry, self.call(caller, parent, Call::Lookup(name.into())).await) }
    pub async fn stat(&self, caller: Caller, inode: InodeNo) -> Result<(FileAttr, Duration)>
        { expect!(Attributes, self.call(caller, inode, Call::GetAttributes(None)).await) }
    pub async fn access(&self, caller: Caller, inode: InodeNo, wanted: u16) -> Result<()>
        { self.call(caller, inode, Call::Access(wanted)).await.map(drop) }
    pub async fn setattr(&self, caller: Caller, inode: InodeNo, change: AttributeChange) -> Result<()>
        { self.call(caller, inode, Call::SetAttributes(None, change)).await.map(drop) }
    pub async fn mkdir(&self, caller: Caller, (parent, name): Name<'_>, mode: u32) -> Result<LookupOutcome>
        { expect!(Entry, self.call(caller, parent, Call::Mkdir(name.into(), mode)).await) }
    pub async fn unlink(&self, caller: Caller, (parent, name): Name<'_>) -> Result<()>
        { self.call(caller, parent, Call::Unlink(name.into())).await.map(drop) }
    pub async fn rmdir(&self, caller: Caller, (parent, name): Name<'_>) -> Result<()>
        { self.call(caller, parent, Call::Rmdir(name.into())).await.map(drop) }
    pub async fn rename(&self, caller: Caller, (parent, name): Name<'_>, (new_parent, new_name): Name<'_>, kind: RenameKind) -> Result<()>
        { self.call(caller, parent, Call::Rename { name: name.into(), new_parent, new_name: new_name.into(), kind }).await.map(drop) }
    pub async fn open(&self, caller: Caller, inode: InodeNo, flags: i32) -> Result<Opened>
        { expect!(Opened, self.call(caller, inode, Call::Open(flags)).await) }
    pub async fn create(&self, caller: Caller, (parent, name): Name<'_>, mode: u32, flags: i32) -> Result<(LookupReply, Opened, Duration)>
        { expect!(Created, self.call(caller, parent, Call::Create { name: name.into(), mode, flags }).await) }
    pub async fn opendir(&self, caller: Caller, inode: InodeNo) -> Result<(HandleNo, ListingValidity)>
        { expect!(OpenedDirectory, self.call(caller, inode, Call::OpenDirectory(libc::O_DIRECTORY)).await) }
    pub async fn read(&self, caller: Caller, handle: HandleNo, offset: u64, length: usize) -> Result<Bytes>
        { expect!(Data, self.call(caller, inode_of(&self.filesystem, handle), Call::Read { handle, offset, length, is_paged: false }).await) }
    pub async fn flush(&self, caller: Caller, handle: HandleNo, owner: OwnerId) -> Result<()> {
        let inode = inode_of(&self.filesystem, handle);
        self.call(caller, inode, Call::Flush(LockKey { inode, owner }, handle)).await.map(drop)
    }
    pub async fn release(&self, handle: HandleNo)
        { let _ = self.call(ANONYMOUS, inode_of(&self.filesystem, handle), Call::Release(handle)).await; }
}

impl Filesystem {
    /// Serves a request of a thread that gets no signals.
    pub(crate) async fn call(&self, caller: Caller, inode: InodeNo, call: Call) -> Result<Answer> {
        serve(self, caller, inode, &call).await
    }
}

async fn serve(fs: &Filesystem, caller: Caller, inode: InodeNo, call: &Call) -> Result<Answer> {
    let router = router(Arc::new(NoSignals));
    let mut reply = None;
    Box::pin(router.serve(fs, caller, inode, call, |answer| reply = Some(answer))).await;
    reply.expect("a reply")
}

/// Makes a change, with the kernel's ESTALE retry.
async fn change(fs: &Filesystem, caller: Caller, inode: InodeNo, call: Call) -> Result<()> {
    match serve(fs, caller, inode, &call).await {
        Err(Errno::ESTALE) => serve(fs, caller, inode, &call).await.map(drop),
        result => result.map(drop),
    }
}

fn inode_of(fs: &Filesystem, handle: HandleNo) -> InodeNo {
    fs.files.get(handle).map_or(ROOT, |file| file.inode)
}

fn directory_of(fs: &Filesystem, handle: HandleNo) -> InodeNo {
    fs.listings.inode_of(handle).unwrap_or(ROOT)
}

#[rustfmt::skip]
impl Filesystem {
    pub async fn lookup(&self, caller: Caller, parent: InodeNo, name: &OsStr) -> Result<LookupReply>
        { found(self.call(caller, parent, Call::Lookup(name.into())).await) }
    pub async fn access(&self, caller: Caller, inode: InodeNo, wanted: u16) -> Result<()>
        { self.call(caller, inode, Call::Access(wanted)).await.map(drop) }
    pub async fn getattr(&self, inode: InodeNo) -> Result<FileAttr>
        { Ok(expect!(Attributes, self.call(ANONYMOUS, inode, Call::GetAttributes(None)).await)?.0) }
    pub async fn readlink(&self, inode: InodeNo) -> Result<Bytes>
        { expect!(Data, self.call(ANONYMOUS, inode, Call::ReadLink).await) }
    pub async fn setattr(&self, caller: Caller, inode: InodeNo, handle: Option<HandleNo>, change: AttributeChange) -> Result<FileAttr>
        { Ok(expect!(Attributes, self.call(caller, inode, Call::SetAttributes(handle, change)).await)?.0) }
    pub async fn statfs(&self) -> Space
        { expect!(Space, self.call(ANONYMOUS, ROOT, Call::Statfs).await).unwrap_or(Space::with(0)) }
    pub async fn mkdir(&self, caller: Caller, parent: InodeNo, name: &OsStr, mode: u32) -> Result<LookupReply>
        { found(self.call(caller, parent, Call::Mkdir(name.into(), mode)).await) }
    pub async fn mknod(&self, caller: Caller, parent: InodeNo, name: &OsStr, mode: u32) -> Result<LookupReply>
        { found(self.call(caller, parent, Call::Mknod(name.into(), mode)).await) }
    pub async fn symlink(&self, caller: Caller, parent: InodeNo, name: &OsStr, target: Bytes) -> Result<LookupReply>
        { found(self.call(caller, parent, Call::Symlink(name.into(), target)).await) }
    pub async fn create(&self, caller: Caller, parent: InodeNo, name: &OsStr, mode: u32, flags: i32) -> Result<(LookupReply, Opened)>
        { expect!(Created, self.call(caller, parent, Call::Create { name: name.into(), mode, flags }).await).map(|(entry, opened, _)| (entry, opened)) }
    pub async fn unlink(&self, caller: Caller, parent: InodeNo, name: &OsStr) -> Result<()>
        { change(self, caller, parent, Call::Unlink(name.into())).await }
    pub async fn rmdir(&self, caller: Caller, parent: InodeNo, name: &OsStr) -> Result<()>
        { change(self, caller, parent, Call::Rmdir(name.into())).await }
    pub async fn rename(&self, caller: Caller, (parent, name): Name<'_>, (new_parent, new_name): Name<'_>, kind: RenameKind) -> Result<()>
        { change(self, caller, parent, Call::Rename { name: name.into(), new_parent, new_name: new_name.into(), kind }).await }
    pub async fn opendir(&self, caller: Caller, inode: InodeNo) -> Result<(HandleNo, ListingValidity)>
        { expect!(OpenedDirectory, self.call(caller, inode, Call::OpenDirectory(libc::O_DIRECTORY)).await) }
    pub async fn fsyncdir(&self, inode: InodeNo) -> Result<()>
        { self.call(ANONYMOUS, inode, Call::FsyncDirectory).await.map(drop) }
    pub fn releasedir(&self, handle: HandleNo)
        { now(self.call(ANONYMOUS, directory_of(self, handle), Call::ReleaseDirectory(handle))); }
    pub async fn open(&self, caller: Caller, inode: InodeNo, flags: i32) -> Result<Opened>
        { expect!(Opened, self.call(caller, inode, Call::Open(flags)).await) }
    pub async fn write_as(&self, caller: Caller, handle: HandleNo, offset: u64, bytes: &[u8], append: bool) -> Result<()>
        { self.call(caller, inode_of(self, handle), Call::Write { handle, offset, data: bytes.into(), append }).await.map(drop) }
    pub async fn fsync(&self, handle: HandleNo) -> Result<()>
        { self.call(ANONYMOUS, inode_of(self, handle), Call::Fsync(handle)).await.map(drop) }
    pub async fn unlock(&self, caller: Caller, key: LockKey, handle: HandleNo, range: Range) -> Result<()>
        { self.call(caller, key.inode, Call::Unlock(key, handle, range)).await.map(drop) }
    pub async fn obstacle(&self, request: LockRequest) -> Result<Option<Obstacle>>
        { expect!(Obstacle, self.call(ANONYMOUS, request.key.inode, Call::TestLock(request)).await) }
    pub async fn getxattr(&self, caller: Caller, inode: InodeNo, name: &OsStr) -> Result<Vec<u8>>
        { expect!(Data, self.call(caller, inode, Call::GetXattr(name.into())).await).map(Vec::from) }
    pub fn listxattr(&self, inode: InodeNo) -> Vec<u8>
        { now(self.call(ANONYMOUS, inode, Call::ListXattr)).and_then(|answer| expect!(Data, answer).ok()).unwrap_or_default().into() }
    pub async fn setxattr(&self, caller: Caller, inode: InodeNo, name: &OsStr, value: &[u8], flags: i32) -> Result<()>
        { self.call(caller, inode, Call::SetXattr(name.into(), Some(value.into()), flags)).await.map(drop) }
    pub async fn removexattr(&self, caller: Caller, inode: InodeNo, name: &OsStr) -> Result<()>
        { self.call(caller, inode, Call::SetXattr(name.into(), None, 0)).await.map(drop) }
}

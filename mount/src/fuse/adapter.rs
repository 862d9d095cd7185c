//! Decodes the kernel's requests. The FUSE thread blocks only during a take-over; a request that
//! has to wait becomes a task. Operations that are not implemented here use the defaults of
//! `fuser`, which reject hard links and leave lseek, poll, statx and copies to the kernel.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};

use bytes::Bytes;
use fuser::{
    AccessFlags, Errno, FallocateFlags, FileHandle, FileType, INodeNo, IoctlFlags, KernelConfig,
    LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyOpen, ReplyStatfs,
    ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, WriteFlags, XattrFlags,
};
use tokio::runtime::Handle;
use znodefs_client::recipe::LockMode;
use znodefs_common::mount_request::Question;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_PROCESS, RawPid, ThreadId};
use znodefs_mount_core::locks::table::{LockKey, Range};

use super::call::Call;
use super::protocol::Protocol;
use super::reply::Reply;
use super::route::Router;
use crate::caller::Caller;
use crate::kernel::AttributeChange;
use crate::kernel::mutex::Mutex;
use crate::locks::queues::LockRequest;
use crate::ops::Filesystem;
use crate::ops::directories::DirectoryEntry;
use crate::ops::rename::RenameKind;

/// The range of a flock, as the kernel gives it for an fcntl lock on a whole file.
const WHOLE_FILE: Range = (0, i64::MAX as u64);

pub(super) struct Adapter {
    pub filesystem: Arc<Filesystem>,
    pub router: Arc<Router>,
    pub runtime: Handle,
    /// Set by the handshake.
    pub protocol: Arc<OnceLock<Protocol>>,
}

impl Adapter {
    /// Returns whether a user may make a call. Any user may use a descriptor that it has inherited.
    /// With `allow_root`, the kernel lets all users through.
    fn admits(&self, uid: u32, inode: InodeNo, call: &Call) -> bool {
        let Filesystem { access, files, listings, .. } = &*self.filesystem;
        // fstat(2) sends no handle.
        let is_open = || !files.of(inode).is_empty() || listings.is_open(inode);
        access.admits(uid)
            || call.has_handle()
            || matches!(call, Call::GetAttributes(_)) && is_open()
    }

    /// Polls a call on the FUSE thread until it must wait, and only then spawns a task. So calls
    /// begin in the kernel's order.
    fn start(&self, request: &Request, inode: INodeNo, call: Call, reply: Reply) {
        let caller = Caller::of(request);
        if !self.admits(caller.uid, InodeNo(inode.0), &call) {
            return reply.fail(Errno::EACCES);
        }

        let id = Some(request.request_id().0);
        let mut work = Box::pin(self.router.admit(
            &self.filesystem,
            id,
            caller,
            InodeNo(inode.0),
            call,
            reply,
        ));

        let _runtime = self.runtime.enter();
        self.router.gate.occupy(|| {
            if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                self.runtime.spawn(work);
            }
        });
        // During a take-over, the FUSE thread blocks here, between two requests.
        self.router.gate.pass();
    }
}

impl fuser::Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let protocol = Protocol::negotiate(config);
        self.protocol.get_or_init(|| protocol);
        Ok(())
    }

    /// The one FUSE thread has registered a request before it reads its INTERRUPT.
    fn interrupt(&self, _: &Request, RequestId(id): RequestId) -> Result<(), Errno> {
        self.router.interrupts.deliver(id);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.start(request, parent, Call::Lookup(name.into()), Reply::Entry(reply));
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.filesystem.forget(InodeNo(inode.0), lookups);
    }

    fn getattr(
        &self,
        request: &Request,
        inode: INodeNo,
        file: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        let call = Call::GetAttributes(file.map(|handle| HandleNo(handle.0)));
        self.start(request, inode, call, Reply::Attributes(reply));
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        SetAttr { mode, uid, gid, size, atime, mtime, .. }: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mode = mode.map(bits);
        let change = AttributeChange { mode, uid, gid, size, atime, mtime };
        let call = Call::SetAttributes(handle.map(|handle| HandleNo(handle.0)), change);
        self.start(request, inode, call, Reply::Attributes(reply));
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _rdev: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let call = Call::Mknod(name.into(), type_bits(kind) | bits(mode - umask));
        self.start(request, parent, call, Reply::Entry(reply));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.start(
            request,
            parent,
            Call::Mkdir(name.into(), bits(mode - umask)),
            Reply::Entry(reply),
        );
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        to: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let target = Bytes::copy_from_slice(to.as_os_str().as_bytes());
        self.start(request, parent, Call::Symlink(name.into(), target), Reply::Entry(reply));
    }

    fn readlink(&self, request: &Request, inode: INodeNo, reply: ReplyData) {
        self.start(request, inode, Call::ReadLink, Reply::Data(reply));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.start(request, parent, Call::Unlink(name.into()), Reply::Empty(reply));
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.start(request, parent, Call::Rmdir(name.into()), Reply::Empty(reply));
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let kind = match flags {
            flags if flags.is_empty() => RenameKind::Replace,
            RenameFlags::RENAME_NOREPLACE => RenameKind::NoReplace,
            RenameFlags::RENAME_EXCHANGE => RenameKind::Exchange,
            _ => return reply.error(Errno::EINVAL),
        };
        let call = Call::Rename {
            name: name.into(),
            new_parent: InodeNo(new_parent.0),
            new_name: new_name.into(),
            kind,
        };
        self.start(request, parent, call, Reply::Empty(reply));
    }

    fn open(
        &self,
        request: &Request,
        inode: INodeNo,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        self.start(request, inode, Call::Open(flags.0), Reply::Open(reply));
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let call = Call::Create {
            name: name.into(),
            mode: libc::S_IFREG | bits(mode - umask),
            flags: flags.0,
        };
        self.start(request, parent, call, Reply::Create(reply));
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // A direct READ carries a lock owner. A READ that fills the page cache does not.
        let is_paged = owner.is_none();
        self.start(
            request,
            inode,
            Call::Read { handle: HandleNo(handle.0), offset, length: size as usize, is_paged },
            Reply::Data(reply),
        );
    }

    fn write(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let append = flags.0 & libc::O_APPEND != 0 && !is_mapped;
        let call = Call::Write { handle: HandleNo(handle.0), offset, data: data.into(), append };
        self.start(request, inode, call, Reply::Write(reply, data.len() as u32));
    }

    fn flush(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let key = LockKey { inode: InodeNo(inode.0), owner: owner.0 };
        self.start(request, inode, Call::Flush(key, HandleNo(handle.0)), Reply::Empty(reply));
    }

    fn fsync(
        &self,
        request: &Request,
        inode: INodeNo,
        file: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.start(request, inode, Call::Fsync(HandleNo(file.0)), Reply::Empty(reply));
    }

    fn release(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.start(request, inode, Call::Release(HandleNo(handle.0)), Reply::Empty(reply));
    }

    fn opendir(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        self.start(request, inode, Call::OpenDirectory(flags.0), Reply::Open(reply));
    }

    fn readdir(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let reply = Arc::new(Mutex::new(Some(reply)));
        let buffer = reply.clone();
        let add = move |DirectoryEntry { inode, next_offset, kind, name }: &DirectoryEntry| {
            buffer
                .lock()
                .as_mut()
                .is_none_or(|reply| reply.add(INodeNo(inode.0), *next_offset, *kind, name))
        };
        let call = Call::ReadDirectory { handle: HandleNo(handle.0), offset, add: Box::new(add) };
        self.start(request, inode, call, Reply::Directory(reply));
    }

    fn releasedir(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.start(request, inode, Call::ReleaseDirectory(HandleNo(handle.0)), Reply::Empty(reply));
    }

    fn fsyncdir(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.start(request, inode, Call::FsyncDirectory, Reply::Empty(reply));
    }

    fn statfs(&self, request: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.start(request, INodeNo::ROOT, Call::Statfs, Reply::Statfs(reply));
    }

    fn access(&self, request: &Request, inode: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        self.start(request, inode, Call::Access(mask.bits() as u16), Reply::Empty(reply));
    }

    fn setxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let call = Call::SetXattr(name.into(), Some(value.into()), flags.bits());
        self.start(request, inode, call, Reply::Empty(reply));
    }

    fn getxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        self.start(request, inode, Call::GetXattr(name.into()), Reply::Xattr(reply, size));
    }

    fn listxattr(&self, request: &Request, inode: INodeNo, size: u32, reply: ReplyXattr) {
        self.start(request, inode, Call::ListXattr, Reply::Xattr(reply, size));
    }

    fn removexattr(&self, request: &Request, inode: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.start(request, inode, Call::SetXattr(name.into(), None, 0), Reply::Empty(reply));
    }

    fn getlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let Some(mode) = lock_mode(kind) else { return reply.error(Errno::EINVAL) };
        let key = LockKey { inode: InodeNo(inode.0), owner: owner.0 };
        let handle = HandleNo(handle.0);
        let range = (start, end);
        let wanted = LockRequest {
            key,
            handle: HandleNo(handle.0),
            range,
            mode,
            process: NO_PROCESS,
            waiting: None,
            is_flock: false,
        };
        self.start(request, inode, Call::TestLock(wanted), Reply::Lock(reply, range));
    }

    fn setlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        process: RawPid,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let key = LockKey { inode: InodeNo(inode.0), owner: owner.0 };
        let handle = HandleNo(handle.0);
        let range = (start, end);
        let waiting = sleep.then_some(ThreadId(request.pid()));
        let wanted = lock_mode(kind).map(|mode| LockRequest {
            key,
            handle,
            range,
            mode,
            process,
            waiting,
            is_flock: false,
        });
        let id = request.request_id().0;
        let call =
            wanted.map_or(Call::Unlock(key, handle, range), |request| Call::Lock { id, request });
        self.start(request, inode, call, Reply::Empty(reply));
    }

    fn flock(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        process: RawPid,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let key = LockKey { inode: InodeNo(inode.0), owner: owner.0 };
        let handle = HandleNo(handle.0);
        let range = WHOLE_FILE;
        let waiting = sleep.then_some(ThreadId(request.pid()));
        let wanted = lock_mode(kind).map(|mode| LockRequest {
            key,
            handle,
            range,
            mode,
            process,
            waiting,
            is_flock: true,
        });
        let id = request.request_id().0;
        let call =
            wanted.map_or(Call::Unlock(key, handle, range), |request| Call::Lock { id, request });
        self.start(request, inode, call, Reply::Empty(reply));
    }

    fn ioctl(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _: IoctlFlags,
        command: u32,
        data: &[u8],
        _size: u32,
        reply: ReplyIoctl,
    ) {
        let Some(question) = Question::decode(command, data) else {
            return reply.error(Errno::ENOTTY);
        };
        self.start(request, inode, Call::Ask(HandleNo(handle.0), question), Reply::Ioctl(reply));
    }

    fn fallocate(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        _offset: u64,
        _length: u64,
        _: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        self.start(request, inode, Call::Allocate, Reply::Empty(reply));
    }
}

/// Returns `None` for an unlock.
fn lock_mode(kind: LockType) -> Option<LockMode> {
    match kind {
        LockType::Read => Some(LockMode::Shared),
        LockType::Write => Some(LockMode::Exclusive),
        LockType::Unlock => None,
    }
}

fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

/// Returns the `S_IFMT` bits of a mode.
fn type_bits(kind: FileType) -> u32 {
    match kind {
        FileType::RegularFile => libc::S_IFREG,
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
        FileType::Socket => libc::S_IFSOCK,
    }
}

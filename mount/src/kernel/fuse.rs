//! Decodes the kernel's requests, calls the file system and replies. Never blocks: requests that
//! must wait become tasks.

mod answer;
mod work;

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use fuser::{
    AccessFlags, BsdFileFlags, Errno, FileHandle, FileType, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyWrite, ReplyXattr, Request, TimeOrNow, WriteFlags,
};
use tokio::runtime::Handle;
use znodefs::recipe::LockMode;

use crate::filesystem::{
    AttributeChange, Filesystem, ListingValidity, LookupReply, Opened, ReadNow, RenameKind, Space,
    WrittenNow,
};
use crate::kernel::cacheable::CacheableRequests;
use crate::kernel::caller::Caller;
use crate::kernel::interruption::killed;
use crate::locks::table::LockKey;
use crate::locks::{LockRequest, Obstacle};
use crate::naming::NAME_LENGTH_MAX;
use crate::replay::{HELPER_HANDLE, ReplayHelper};

use answer::{
    NOT_KEPT, creation_flags, lock_mode, open_flags, respond_attributes, respond_empty,
    respond_replayed, respond_xattr,
};

/// The maximum length of a write, so that one request can write a whole value.
const WRITE_LENGTH_MAX: u32 = 1 << 20;

/// Connects a [`Filesystem`] with the kernel.
pub(crate) struct Adapter {
    filesystem: Arc<Filesystem>,
    cacheable: Arc<CacheableRequests>,
    /// The process that repeats remote changes on the mountpoint.
    helper: Option<Arc<ReplayHelper>>,
    runtime: Handle,
}

impl Adapter {
    /// Creates an adapter that runs its tasks on a runtime.
    pub(crate) fn new(
        filesystem: Arc<Filesystem>,
        runtime: Handle,
        helper: Option<Arc<ReplayHelper>>,
    ) -> Adapter {
        let cacheable = Arc::new(CacheableRequests::new(filesystem.clone()));
        Adapter { filesystem, cacheable, helper, runtime }
    }

    /// Returns whether a request is from the replay helper, which is answered from memory.
    fn is_replay(&self, request: &Request) -> bool {
        self.helper.as_ref().is_some_and(|helper| helper.has_thread(request.pid()))
    }
}

impl fuser::Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = [
            // The open request includes the truncation, so that it is committed together with the
            // writes.
            InitFlags::FUSE_ATOMIC_O_TRUNC,
            // Allows parallel operations in a directory.
            InitFlags::FUSE_PARALLEL_DIROPS,
            // The umask distinguishes tar's O_NONBLOCK from a request for a sequential znode.
            InitFlags::FUSE_DONT_MASK,
            // Files never have set-user-ID bits that a write would clear.
            InitFlags::FUSE_HANDLE_KILLPRIV_V2,
            // Allows shared mappings of files that bypass the page cache.
            InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
            // Locks apply across machines.
            InitFlags::FUSE_POSIX_LOCKS,
            InitFlags::FUSE_FLOCK_LOCKS,
        ];
        for capability in wanted {
            if config.add_capabilities(capability).is_err() {
                tracing::warn!(?capability, "not supported by the kernel's FUSE");
            }
        }
        // Any lower limit of the kernel is acceptable.
        let _ = config.set_max_write(WRITE_LENGTH_MAX);
        let _ = config.set_max_background(64);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if self.is_replay(request) {
            return respond_replayed(reply, self.filesystem.replayed_lookup(parent.0, name));
        }
        let caller = Caller::of(request);
        self.answer_entry(caller, (parent.0, name), reply, move |fs, name| async move {
            fs.lookup(caller, parent.0, &name).await
        });
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.filesystem.forget(inode.0, lookups);
    }

    fn getattr(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        if self.is_replay(request) {
            let known = self.filesystem.replayed_attributes(inode.0);
            return respond_attributes(reply, known.map(|attributes| (attributes, NOT_KEPT)));
        }
        let caller = Caller::of(request);
        let handle = handle.map(|handle| handle.0);
        if let Some(attributes) = self.cacheable.known_attributes(caller, inode.0, handle) {
            return reply.attr(&NOT_KEPT, &attributes);
        }
        let cacheable = self.cacheable.clone();
        let work = move |_| async move { cacheable.attributes(caller, inode.0, handle).await };
        self.answer(request, reply, work, respond_attributes);
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        handle: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        if self.is_replay(request) {
            let known = self.filesystem.replayed_attributes(inode.0);
            return respond_attributes(reply, known.map(|attributes| (attributes, NOT_KEPT)));
        }
        let caller = Caller::of(request);
        let change = AttributeChange { mode, uid, gid, size, atime, mtime };
        let handle = handle.map(|handle| handle.0);
        let work = move |fs: Arc<Filesystem>| async move {
            Ok((fs.setattr(caller, inode.0, handle, change).await?, NOT_KEPT))
        };
        self.answer(request, reply, work, respond_attributes);
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _rdev: u32,
        reply: ReplyEntry,
    ) {
        let mode = mode & !umask;
        let caller = Caller::of(request);
        self.answer_entry(caller, (parent.0, name), reply, move |fs, name| async move {
            fs.mknod(caller, parent.0, &name, mode).await
        });
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        reply: ReplyEntry,
    ) {
        if self.is_replay(request) {
            let made = self.filesystem.replayed_creation(parent.0, name, FileType::Directory);
            return respond_replayed(reply, made);
        }
        let mode = mode & !umask;
        let caller = Caller::of(request);
        self.answer_entry(caller, (parent.0, name), reply, move |fs, name| async move {
            fs.mkdir(caller, parent.0, &name, mode).await
        });
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        reply: ReplyEntry,
    ) {
        if self.is_replay(request) {
            let made = self.filesystem.replayed_creation(parent.0, name, FileType::Symlink);
            return respond_replayed(reply, made);
        }
        let caller = Caller::of(request);
        let target = Bytes::copy_from_slice(target.as_os_str().as_bytes());
        self.answer_entry(caller, (parent.0, name), reply, move |fs, name| async move {
            fs.symlink(caller, parent.0, &name, target).await
        });
    }

    fn link(&self, _: &Request, _: INodeNo, _: INodeNo, _: &OsStr, reply: ReplyEntry) {
        reply.error(Errno::EPERM);
    }

    fn readlink(&self, request: &Request, inode: INodeNo, reply: ReplyData) {
        let work = move |fs: Arc<Filesystem>| async move { fs.readlink(inode.0).await };
        self.answer(request, reply, work, |reply: ReplyData, result| match result {
            Ok(target) => reply.data(&target),
            Err(error) => reply.error(error),
        });
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if self.is_replay(request) {
            return respond_empty(reply, self.filesystem.replayed_removal(parent.0, name));
        }
        let (caller, name) = (Caller::of(request), name.to_os_string());
        let work = |fs: Arc<Filesystem>| async move { fs.unlink(caller, parent.0, &name).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if self.is_replay(request) {
            return respond_empty(reply, self.filesystem.replayed_removal(parent.0, name));
        }
        let (caller, name) = (Caller::of(request), name.to_os_string());
        let work = |fs: Arc<Filesystem>| async move { fs.rmdir(caller, parent.0, &name).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let kind = match flags {
            flags if flags.is_empty() => RenameKind::Replace,
            RenameFlags::RENAME_NOREPLACE => RenameKind::NoReplace,
            RenameFlags::RENAME_EXCHANGE => RenameKind::Exchange,
            _ => return reply.error(Errno::EINVAL),
        };
        let caller = Caller::of(request);
        let (name, new_name) = (name.to_os_string(), new_name.to_os_string());
        let work = move |fs: Arc<Filesystem>| async move {
            fs.rename(caller, (parent.0, &name), (new_parent.0, &new_name), kind).await
        };
        self.answer(request, reply, work, respond_empty);
    }

    fn open(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        if self.is_replay(request) {
            return reply.opened(FileHandle(HELPER_HANDLE), FopenFlags::FOPEN_DIRECT_IO);
        }
        let caller = Caller::of(request);
        let cacheable = self.cacheable.clone();
        let work = move |_| async move { cacheable.open(caller, inode.0, flags.0).await };
        let respond = |reply: ReplyOpen, result: Result<Opened, Errno>| match result {
            Ok(opened) => reply.opened(FileHandle(opened.handle), open_flags(opened)),
            Err(error) => reply.error(error),
        };
        let undo = move |fs, opened| Adapter::close_unused(fs, opened);
        self.answer_or_undo(caller.thread, reply, work, respond, undo);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        if self.is_replay(request) {
            return match self.filesystem.replayed_creation(parent.0, name, FileType::RegularFile) {
                Ok(LookupReply { attributes, generation, .. }) => reply.created(
                    &NOT_KEPT,
                    &attributes,
                    Generation(generation),
                    FileHandle(HELPER_HANDLE),
                    FopenFlags::FOPEN_DIRECT_IO,
                ),
                Err(error) => reply.error(error),
            };
        }
        let flags = creation_flags(flags, mode, umask);
        let mode = mode & !umask;
        let (caller, name) = (Caller::of(request), name.to_os_string());
        let cacheable = self.cacheable.clone();
        let work =
            move |_| async move { cacheable.create(caller, (parent.0, &name), mode, flags).await };
        let respond = |reply: ReplyCreate, result: Result<(_, Opened, _), Errno>| match result {
            Ok((LookupReply { attributes, generation, .. }, opened, kept)) => reply.created(
                &kept,
                &attributes,
                Generation(generation),
                FileHandle(opened.handle),
                open_flags(opened),
            ),
            Err(error) => reply.error(error),
        };
        let undo = |fs: Arc<Filesystem>, (entry, opened, _): (LookupReply, Opened, _)| async move {
            Adapter::close_unused(fs.clone(), opened).await;
            fs.forget(entry.attributes.ino.0, 1);
        };
        self.answer_or_undo(caller.thread, reply, work, respond, undo);
    }

    fn read(
        &self,
        request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let length = size as usize;
        match self.filesystem.read_now(handle.0, offset, length) {
            Ok(ReadNow::Data(data)) => reply.data(&data),
            Ok(ReadNow::MustWait(file)) => {
                let work =
                    move |fs: Arc<Filesystem>| async move { fs.read(&file, offset, length).await };
                self.answer(request, reply, work, |reply: ReplyData, result| match result {
                    Ok(data) => reply.data(&data),
                    Err(error) => reply.error(error),
                });
            }
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let length = data.len() as u32;
        let respond = move |reply: ReplyWrite, result| match result {
            Ok(()) => reply.written(length),
            Err(error) => reply.error(error),
        };
        let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let append = flags.0 & libc::O_APPEND != 0 && !is_mapped;
        if let Some(file) = self.filesystem.set_append(handle.0, append) {
            let data = data.to_vec();
            let work = move |fs: Arc<Filesystem>| async move {
                while let Some(file) = fs.set_append(handle.0, false) {
                    fs.commit(&file).await?;
                }
                fs.write(handle.0, offset, &data)?;
                fs.commit(&file).await
            };
            return self.answer(request, reply, work, respond);
        }
        match self.filesystem.write(handle.0, offset, data) {
            Ok(WrittenNow::Taken) => reply.written(length),
            Ok(WrittenNow::MustCommit(file)) => {
                let work = |fs: Arc<Filesystem>| async move { fs.commit(&file).await };
                self.answer(request, reply, work, respond);
            }
            Err(error) => reply.error(error),
        }
    }

    fn flush(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let caller = Caller::of(request);
        let pending = self.filesystem.flush_now(caller, handle.0);
        let key = LockKey { inode: inode.0, owner: lock_owner.0 };
        let held = self.filesystem.locks_closed(key);
        if pending.is_none() && held.is_none() {
            return reply.ok();
        }
        let work = move |fs: Arc<Filesystem>| async move {
            let committed = match pending {
                Some(file) => fs.commit(&file).await,
                None => Ok(()),
            };
            if held.is_some() {
                fs.end_locks(inode.0, caller.process(), held).await;
            }
            committed
        };
        self.answer(request, reply, work, respond_empty);
    }

    fn fsync(&self, request: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let work = move |fs: Arc<Filesystem>| async move { fs.fsync(handle.0).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn release(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        match self.filesystem.close(handle.0) {
            None => reply.ok(),
            Some(closing) => {
                let work = |fs: Arc<Filesystem>| async move {
                    fs.finish_close(closing).await;
                    Ok(())
                };
                self.answer(request, reply, work, respond_empty);
            }
        }
    }

    fn opendir(&self, request: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let caller = Caller::of(request);
        let cacheable = self.cacheable.clone();
        let work = move |_| async move {
            let (handle, validity) = cacheable.opendir(caller, inode.0).await?;
            let flags = match validity {
                ListingValidity::None => FopenFlags::empty(),
                ListingValidity::New => FopenFlags::FOPEN_CACHE_DIR,
                ListingValidity::Kept => FopenFlags::FOPEN_CACHE_DIR | FopenFlags::FOPEN_KEEP_CACHE,
            };
            Ok((handle, flags))
        };
        let respond = |reply: ReplyOpen, result: Result<_, Errno>| match result {
            Ok((handle, flags)) => reply.opened(FileHandle(handle), flags),
            Err(error) => reply.error(error),
        };
        let undo = |fs: Arc<Filesystem>, (handle, _)| async move { fs.releasedir(handle) };
        self.answer_or_undo(caller.thread, reply, work, respond, undo);
    }

    fn readdir(
        &self,
        request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let (filesystem, thread) = (self.filesystem.clone(), request.pid());
        self.start(async move {
            let read = filesystem.readdir(handle.0, offset, |entry| {
                reply.add(INodeNo(entry.inode), entry.next_offset, entry.kind, &entry.name)
            });
            let result = tokio::select! {
                biased;
                result = read => result,
                () = killed(thread) => Err(Errno::EINTR),
            };
            filesystem.before_answer();
            match result {
                Ok(stale) => {
                    reply.ok();
                    if let Some(directory) = stale {
                        tokio::task::spawn_blocking(move || filesystem.forget_listing(directory));
                    }
                }
                Err(error) => reply.error(error),
            }
        });
    }

    fn releasedir(
        &self,
        _: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.filesystem.releasedir(handle.0);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let work = move |fs: Arc<Filesystem>| async move { fs.fsyncdir(inode.0).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn statfs(&self, request: &Request, _inode: INodeNo, reply: ReplyStatfs) {
        let work = |fs: Arc<Filesystem>| async move { Ok(fs.statfs().await) };
        self.answer(request, reply, work, |reply: ReplyStatfs, result| match result {
            Ok(space) => reply.statfs(
                space.blocks,
                space.blocks_free,
                space.blocks_free,
                space.files,
                space.files_free,
                Space::BLOCK_SIZE,
                NAME_LENGTH_MAX as u32,
                Space::BLOCK_SIZE,
            ),
            Err(error) => reply.error(error),
        });
    }

    fn access(&self, request: &Request, inode: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let (caller, wanted) = (Caller::of(request), mask.bits() as u16);
        let work =
            move |fs: Arc<Filesystem>| async move { fs.access(caller, inode.0, wanted).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn setxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        let (caller, name, value) = (Caller::of(request), name.to_os_string(), value.to_vec());
        let work = move |fs: Arc<Filesystem>| async move {
            fs.setxattr(caller, inode.0, &name, &value, flags).await
        };
        self.answer(request, reply, work, respond_empty);
    }

    fn getxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        if let Some(known) = self.filesystem.known_xattr(inode.0, name) {
            return respond_xattr(reply, known, size);
        }
        let (caller, name) = (Caller::of(request), name.to_os_string());
        let work =
            move |fs: Arc<Filesystem>| async move { fs.getxattr(caller, inode.0, &name).await };
        self.answer(request, reply, work, move |reply, result| {
            respond_xattr(reply, result, size);
        });
    }

    fn listxattr(&self, _: &Request, inode: INodeNo, size: u32, reply: ReplyXattr) {
        respond_xattr(reply, Ok(self.filesystem.listxattr(inode.0)), size);
    }

    fn removexattr(&self, request: &Request, inode: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (caller, name) = (Caller::of(request), name.to_os_string());
        let work =
            move |fs: Arc<Filesystem>| async move { fs.removexattr(caller, inode.0, &name).await };
        self.answer(request, reply, work, respond_empty);
    }

    fn getlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let Some(mode) = lock_mode(kind) else { return reply.error(Errno::EINVAL) };
        let wanted = LockRequest {
            key: LockKey { inode: inode.0, owner: lock_owner.0 },
            handle: handle.0,
            range: (start, end),
            mode,
            process: pid,
            waiting: None,
        };
        let work = move |fs: Arc<Filesystem>| async move { fs.obstacle(wanted).await };
        self.answer(request, reply, work, move |reply: ReplyLock, result| match result {
            Ok(None) => reply.locked(start, end, libc::F_UNLCK, 0),
            Ok(Some(Obstacle { mode, process })) => {
                let kind = match mode {
                    LockMode::Exclusive => libc::F_WRLCK,
                    LockMode::Shared => libc::F_RDLCK,
                };
                // Every lock applies to the whole file.
                reply.locked(0, i64::MAX as u64, kind, process);
            }
            Err(error) => reply.error(error),
        });
    }

    fn setlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let caller = Caller::of(request);
        let key = LockKey { inode: inode.0, owner: lock_owner.0 };
        let (handle, range) = (handle.0, (start, end));
        if kind == libc::F_UNLCK {
            let work = move |fs: Arc<Filesystem>| async move {
                fs.unlock(caller, key, handle, range).await
            };
            return self.answer(request, reply, work, respond_empty);
        }
        let Some(mode) = lock_mode(kind) else { return reply.error(Errno::EINVAL) };
        let waiting = sleep.then_some(caller.thread);
        let request = LockRequest { key, handle, range, mode, process: pid, waiting };
        let work = move |fs: Arc<Filesystem>| async move { fs.lock(caller, request).await };
        // Locks handle the signals of their callers themselves.
        self.answer_or_undo(0, reply, work, respond_empty, |_, ()| async {});
    }

    fn ioctl(
        &self,
        _: &Request,
        _inode: INodeNo,
        _handle: FileHandle,
        _flags: fuser::IoctlFlags,
        _command: u32,
        _data: &[u8],
        _size: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    fn fallocate(
        &self,
        request: &Request,
        _inode: INodeNo,
        _handle: FileHandle,
        _offset: u64,
        _length: u64,
        _mode: i32,
        reply: ReplyEmpty,
    ) {
        match self.is_replay(request) {
            true => reply.ok(),
            false => reply.error(Errno::EOPNOTSUPP),
        }
    }

    fn lseek(
        &self,
        _: &Request,
        _inode: INodeNo,
        _handle: FileHandle,
        _offset: i64,
        _whence: i32,
        reply: ReplyLseek,
    ) {
        // The kernel then implements lseek itself.
        reply.error(Errno::ENOSYS);
    }

    fn copy_file_range(
        &self,
        _: &Request,
        _inode_in: INodeNo,
        _handle_in: FileHandle,
        _offset_in: u64,
        _inode_out: INodeNo,
        _handle_out: FileHandle,
        _offset_out: u64,
        _length: u64,
        _flags: fuser::CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        // The kernel then copies by reading and writing.
        reply.error(Errno::ENOSYS);
    }

    fn poll(
        &self,
        _: &Request,
        _inode: INodeNo,
        _handle: FileHandle,
        _notifier: fuser::PollNotifier,
        _events: fuser::PollEvents,
        _flags: fuser::PollFlags,
        reply: fuser::ReplyPoll,
    ) {
        // The kernel then reports files as always ready, like other file systems.
        reply.error(Errno::ENOSYS);
    }
}

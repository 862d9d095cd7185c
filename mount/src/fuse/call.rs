//! The types for a decoded FUSE request and its answer.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use bytes::Bytes;
use fuser::FileAttr;
use znodefs_common::mount_request::Question;
use znodefs_common::subtree::quota::Amounts;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, RequestId};
use znodefs_mount_core::locks::table::{LockKey, Range};
use znodefs_mount_core::znode::Shape;

use crate::kernel::AttributeChange;
use crate::locks::queues::{LockRequest, Obstacle};
use crate::ops::cacheable::LookupOutcome;
use crate::ops::directories::{DirectoryEntry, ListingValidity};
use crate::ops::estale::Request;
use crate::ops::files::Opened;
use crate::ops::lifetimes::Mutation;
use crate::ops::lookup::LookupReply;
use crate::ops::rename::RenameKind;

/// Adds an entry to a READDIR reply, and returns whether the reply is full.
type AddEntry = Box<dyn Fn(&DirectoryEntry) -> bool + Send + Sync>;

/// A decoded FUSE request. The fields are the arguments of its handler in `ops`.
pub(crate) enum Call {
    Lookup(OsString),
    GetAttributes(Option<HandleNo>),
    SetAttributes(Option<HandleNo>, AttributeChange),
    Access(u16),
    ReadLink,
    Mknod(OsString, u32),
    Mkdir(OsString, u32),
    Symlink(OsString, Bytes),
    Create { name: OsString, mode: u32, flags: i32 },
    Unlink(OsString),
    Rmdir(OsString),
    Rename { name: OsString, new_parent: InodeNo, new_name: OsString, kind: RenameKind },
    Open(i32),
    Read { handle: HandleNo, offset: u64, length: usize, is_paged: bool },
    Write { handle: HandleNo, offset: u64, data: Vec<u8>, append: bool },
    Allocate,
    Flush(LockKey, HandleNo),
    Fsync(HandleNo),
    Release(HandleNo),
    OpenDirectory(i32),
    ReadDirectory { handle: HandleNo, offset: u64, add: AddEntry },
    FsyncDirectory,
    ReleaseDirectory(HandleNo),
    Statfs,
    GetXattr(OsString),
    ListXattr,
    SetXattr(OsString, Option<Vec<u8>>, i32),
    TestLock(LockRequest),
    Lock { id: RequestId, request: LockRequest },
    Unlock(LockKey, HandleNo, Range),
    Ask(HandleNo, Question),
}

impl Call {
    /// Classifies a call that changes the tree or opens a file for writing. Returns `None` for all
    /// others, including WRITE, which only changes a buffer.
    pub(crate) fn mutation(&self, inode: InodeNo) -> Option<Mutation<'_>> {
        match self {
            Call::Open(flags) if flags & (libc::O_ACCMODE | libc::O_TRUNC) != libc::O_RDONLY => {
                Some(Mutation::Other)
            }
            Call::SetAttributes(..) | Call::SetXattr(..) | Call::Rename { .. } => {
                Some(Mutation::Other)
            }
            Call::Unlink(name) | Call::Rmdir(name) => Some(Mutation::Removes(inode, name)),
            Call::Create { name, flags, .. } if flags & libc::O_EXCL == 0 => {
                Some(Mutation::OpensOrCreates(inode, name))
            }
            Call::Mkdir(name, _) => Some(Mutation::Creates(inode, name, Shape::Directory)),
            Call::Symlink(name, _) => Some(Mutation::Creates(inode, name, Shape::Link)),
            Call::Mknod(name, _) | Call::Create { name, .. } => {
                Some(Mutation::Creates(inode, name, Shape::File))
            }
            // No wildcard: a change that is forgotten here would pass every fence.
            Call::Lookup(_) | Call::GetAttributes(_) | Call::Access(_) | Call::ReadLink => None,
            Call::Open(_) | Call::Read { .. } | Call::Write { .. } | Call::Allocate => None,
            Call::Flush(..) | Call::Fsync(_) | Call::Release(_) | Call::Statfs => None,
            Call::OpenDirectory(_) | Call::ReadDirectory { .. } | Call::FsyncDirectory => None,
            Call::ReleaseDirectory(_) | Call::GetXattr(_) | Call::ListXattr => None,
            Call::TestLock(_) | Call::Lock { .. } | Call::Unlock(..) | Call::Ask(..) => None,
        }
    }

    /// Returns the call's row in the ESTALE table (`ops/estale/policy.rs`). `None` for LOOKUP,
    /// whose row depends on its result, and for calls that certainly come through a descriptor.
    pub(crate) fn request(&self, inode: InodeNo) -> Option<Request> {
        match self {
            Call::SetAttributes(..) | Call::SetXattr(..) => Some(Request::SetAttributes),
            _ if self.mutation(inode).is_some() => Some(Request::Change),
            Call::Open(_) | Call::OpenDirectory(_) => Some(Request::Open),
            Call::GetAttributes(None) | Call::Access(_) => Some(Request::Attributes),
            Call::ReadLink | Call::GetXattr(_) => Some(Request::Passing),
            _ => None,
        }
    }

    /// Returns whether the call shows a program the current state of the tree. READ does not: it
    /// serves the value from the time of the open. Nor does GETXATTR outside `user.`, which the
    /// kernel itself sends before each write.
    pub(crate) fn reads_tree(&self) -> bool {
        match self {
            Call::Lookup(_) | Call::GetAttributes(_) | Call::Access(_) | Call::ReadLink => true,
            Call::Open(_) | Call::OpenDirectory(_) | Call::ReadDirectory { offset: 0, .. } => true,
            Call::GetXattr(name) => name.as_encoded_bytes().starts_with(b"user."),
            _ => matches!(self, Call::ListXattr),
        }
    }

    /// Returns whether the call certainly comes through an open file or directory.
    pub(crate) fn has_handle(&self) -> bool {
        match self {
            Call::GetAttributes(handle) | Call::SetAttributes(handle, _) => handle.is_some(),
            Call::Read { .. } | Call::Write { .. } | Call::Allocate => true,
            Call::Flush(..) | Call::Fsync(_) | Call::Release(_) => true,
            Call::ReadDirectory { .. } | Call::FsyncDirectory | Call::ReleaseDirectory(_) => true,
            Call::TestLock(_) | Call::Lock { .. } | Call::Unlock(..) | Call::Ask(..) => true,
            _ => false,
        }
    }

    /// Returns whether the kernel sends an INTERRUPT if the caller is killed. An exiting thread gets
    /// no more signals while it closes its files, and no thread waits for a read-ahead.
    pub(crate) fn gets_interrupt(&self) -> bool {
        !matches!(self, Call::Flush(..) | Call::Release(_) | Call::Read { is_paged: true, .. })
    }

    /// Returns the name in the call's directory that it looks up, creates, removes or moves away.
    pub(crate) fn name(&self) -> Option<&OsStr> {
        match self {
            Call::Lookup(name) | Call::Unlink(name) | Call::Rmdir(name) => Some(name),
            Call::Rename { name, .. } => Some(name),
            _ => self.created_name(),
        }
    }

    pub(crate) fn created_name(&self) -> Option<&OsStr> {
        match self {
            Call::Mknod(name, _) | Call::Mkdir(name, _) => Some(name),
            Call::Symlink(name, _) | Call::Create { name, .. } => Some(name),
            _ => None,
        }
    }
}

/// The result of a FUSE request, before encoding. Durations say how long the kernel may cache it.
pub(crate) enum Answer {
    Done,
    Entry(LookupOutcome),
    Attributes((FileAttr, Duration)),
    Data(Bytes),
    Opened(Opened),
    Created((LookupReply, Opened, Duration)),
    OpenedDirectory((HandleNo, ListingValidity)),
    /// The end of a READDIR. Has the directory's inode if the listing is outdated, so that the
    /// kernel's cached copy must be invalidated after the reply.
    Listed(Option<InodeNo>),
    Space(Space),
    Obstacle(Option<Obstacle>),
}

/// The result of statfs(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub blocks: u64,
    pub blocks_free: u64,
    pub files: u64,
    pub files_free: u64,
}

impl Space {
    /// Each znode counts as one block, since the protocol does not report the size of a tree.
    pub const BLOCK_SIZE: u32 = 4096;

    /// Returns the space of a tree with this many znodes. ZooKeeper has no size limit, but programs
    /// do not write without free space, so the mount reports a total of 1 TiB.
    pub(crate) fn with(znodes: u64) -> Space {
        let all = (1 << 40) / u64::from(Space::BLOCK_SIZE);
        let free = all.saturating_sub(znodes);
        Space { blocks: all, blocks_free: free, files: all, files_free: free }
    }

    /// Replaces the sizes for which a quota has a hard limit.
    pub(crate) fn within(mut self, limits: Amounts, usage: Amounts) -> Space {
        if let Some(bytes) = limits.hard_bytes {
            let blocks = |bytes: u64| bytes.div_ceil(Space::BLOCK_SIZE.into());
            self.blocks = blocks(bytes);
            self.blocks_free = blocks(bytes.saturating_sub(usage.bytes.unwrap_or(0)));
        }
        if let Some(count) = limits.hard_count {
            self.files = count;
            self.files_free = count.saturating_sub(usage.count.unwrap_or(0));
        }
        self
    }
}

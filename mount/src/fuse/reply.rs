//! Encodes an answer as the reply to a request.

use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use fuser::{
    Errno, FileHandle, FopenFlags, Generation, LockType, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyOpen, ReplyStatfs,
    ReplyWrite, ReplyXattr,
};
use znodefs_client::recipe::LockMode;
use znodefs_mount_core::kernel::RequestId;
use znodefs_mount_core::locks::table::Range;
use znodefs_mount_core::naming::NAME_LENGTH_MAX;

use super::call::{Answer, Space};
use crate::kernel::mutex::Mutex;
use crate::ops::cacheable::LookupOutcome;
use crate::ops::directories::ListingValidity;
use crate::ops::files::Opened;

pub(super) enum Reply {
    Empty(ReplyEmpty),
    Entry(ReplyEntry),
    Attributes(ReplyAttr),
    Data(ReplyData),
    Open(ReplyOpen),
    Create(ReplyCreate),
    Write(ReplyWrite, u32),
    /// A READDIR reply, shared with the callback that adds the entries.
    Directory(Arc<Mutex<Option<ReplyDirectory>>>),
    Statfs(ReplyStatfs),
    /// A GETXATTR or LISTXATTR reply, with the size of the caller's buffer: 0 if it only asks for
    /// the length.
    Xattr(ReplyXattr, u32),
    Lock(ReplyLock, Range),
    Ioctl(ReplyIoctl),
    /// Nothing to send: the predecessor has already replied to this request.
    Sent,
    /// A reply without a body to a request that the predecessor has read. It is written straight to
    /// the FUSE device, with the request's ID.
    Inherited {
        device: Arc<File>,
        id: RequestId,
    },
}

impl Reply {
    pub(super) fn send(self, answer: Answer) {
        match (self, answer) {
            (Reply::Empty(reply), _) => reply.ok(),
            (Reply::Inherited { device, id }, _) => send_status(&device, id, 0),
            (Reply::Write(reply, length), _) => reply.written(length),
            (Reply::Directory(reply), _) => {
                if let Some(reply) = reply.lock().take() {
                    reply.ok();
                }
            }
            (Reply::Entry(reply), Answer::Entry(LookupOutcome::Found(entry, kept))) => {
                let generation = Generation(entry.generation);
                reply.entry_with_ttls(&kept.attributes, &kept.name, &entry.attributes, generation);
            }
            (Reply::Entry(reply), Answer::Entry(LookupOutcome::Absent)) => {
                reply.error(Errno::ENOENT)
            }
            (Reply::Attributes(reply), Answer::Attributes((attributes, kept))) => {
                reply.attr(&kept, &attributes)
            }
            (Reply::Data(reply), Answer::Data(data)) => reply.data(&data),
            (Reply::Ioctl(reply), Answer::Data(data)) => reply.ioctl(0, &data),
            (Reply::Xattr(reply, size), Answer::Data(value)) => match size as usize {
                0 => reply.size(value.len() as u32),
                size if size < value.len() => reply.error(Errno::ERANGE),
                _ => reply.data(&value),
            },
            (Reply::Open(reply), Answer::Opened(opened)) => {
                reply.opened(FileHandle(opened.handle.0), open_flags(opened))
            }
            (Reply::Open(reply), Answer::OpenedDirectory((handle, validity))) => {
                let mut flags = FopenFlags::empty();
                flags.set(FopenFlags::FOPEN_CACHE_DIR, validity != ListingValidity::None);
                flags.set(FopenFlags::FOPEN_KEEP_CACHE, validity == ListingValidity::Kept);
                reply.opened(FileHandle(handle.0), flags);
            }
            (Reply::Create(reply), Answer::Created((entry, opened, kept))) => {
                let generation = Generation(entry.generation);
                let handle = FileHandle(opened.handle.0);
                reply.created(&kept, &entry.attributes, generation, handle, open_flags(opened));
            }
            (
                Reply::Statfs(reply),
                Answer::Space(Space { blocks, blocks_free: free, files, files_free }),
            ) => {
                let size = Space::BLOCK_SIZE;
                reply.statfs(
                    blocks,
                    free,
                    free,
                    files,
                    files_free,
                    size,
                    NAME_LENGTH_MAX as u32,
                    size,
                );
            }
            (Reply::Lock(reply, (start, end)), Answer::Obstacle(None)) => {
                reply.locked(start, end, LockType::Unlock, 0)
            }
            (Reply::Lock(reply, _), Answer::Obstacle(Some(obstacle))) => {
                let kind = if obstacle.mode == LockMode::Shared {
                    LockType::Read
                } else {
                    LockType::Write
                };
                // Every lock applies to the whole file.
                reply.locked(0, i64::MAX as u64, kind, obstacle.process);
            }
            (reply, _) => reply.fail(Errno::EIO),
        }
    }

    pub(super) fn fail(self, errno: Errno) {
        match self {
            Reply::Sent => {}
            Reply::Empty(reply) => reply.error(errno),
            Reply::Entry(reply) => reply.error(errno),
            Reply::Attributes(reply) => reply.error(errno),
            Reply::Data(reply) => reply.error(errno),
            Reply::Open(reply) => reply.error(errno),
            Reply::Create(reply) => reply.error(errno),
            Reply::Write(reply, _) => reply.error(errno),
            Reply::Directory(reply) => {
                if let Some(reply) = reply.lock().take() {
                    reply.error(errno);
                }
            }
            Reply::Statfs(reply) => reply.error(errno),
            Reply::Xattr(reply, _) => reply.error(errno),
            Reply::Lock(reply, _) => reply.error(errno),
            Reply::Ioctl(reply) => reply.error(errno),
            Reply::Inherited { device, id } => send_status(&device, id, errno.code()),
        }
    }
}

/// Sends a reply that consists of its header.
fn send_status(mut device: &File, id: RequestId, errno: i32) {
    const LENGTH: u32 = 16;
    let header = [&LENGTH.to_ne_bytes()[..], &(-errno).to_ne_bytes(), &id.to_ne_bytes()].concat();
    if let Err(error) = device.write(&header) {
        tracing::error!(%error, "cannot answer a request for a lock");
    }
}

/// All files bypass the page cache, since two descriptors may have different values. Read-only
/// files need no FLUSH at each close.
fn open_flags(opened: Opened) -> FopenFlags {
    let mut flags = FopenFlags::FOPEN_DIRECT_IO;
    flags.set(FopenFlags::FOPEN_STREAM, opened.is_stream);
    flags.set(FopenFlags::FOPEN_NOFLUSH, !opened.needs_flush);
    flags
}

//! Converts results to replies, and the kernel's flags to our types.

use std::time::Duration;

use fuser::{Errno, FopenFlags, Generation, ReplyAttr, ReplyEmpty, ReplyEntry, ReplyXattr};
use znodefs::recipe::LockMode;

use crate::filesystem::{Filesystem, LookupReply, Opened, Validity};
use crate::kernel::cacheable::LookupOutcome;

/// For replies that the kernel must not cache.
pub(super) const NOT_KEPT: Duration = Duration::ZERO;

pub(super) fn respond_entry(reply: ReplyEntry, looked: Result<LookupOutcome, Errno>) {
    match looked {
        Ok(LookupOutcome::Found(LookupReply { attributes, generation, .. }, validity)) => {
            let Validity { name, attributes: kept } = validity;
            reply.entry_with_ttls(&kept, &name, &attributes, Generation(generation));
        }
        Ok(LookupOutcome::Absent(NOT_KEPT)) => reply.error(Errno::ENOENT),
        Ok(LookupOutcome::Absent(kept)) => {
            reply.entry_with_ttls(&NOT_KEPT, &kept, &Filesystem::no_attributes(), Generation(0));
        }
        Err(error) => reply.error(error),
    }
}

pub(super) fn respond_replayed(reply: ReplyEntry, result: Result<LookupReply, Errno>) {
    match result {
        Ok(LookupReply { attributes, generation, .. }) => {
            reply.entry(&NOT_KEPT, &attributes, Generation(generation));
        }
        Err(error) => reply.error(error),
    }
}

pub(super) fn respond_attributes(
    reply: ReplyAttr,
    result: Result<(fuser::FileAttr, Duration), Errno>,
) {
    match result {
        Ok((attributes, kept)) => reply.attr(&kept, &attributes),
        Err(error) => reply.error(error),
    }
}

pub(super) fn respond_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

/// Returns the flags of an opened file. All files bypass the page cache, since two descriptors may
/// have different values. Read-only files need no request at each close.
pub(super) fn open_flags(opened: Opened) -> FopenFlags {
    let mut flags = FopenFlags::FOPEN_DIRECT_IO;
    flags.set(FopenFlags::FOPEN_STREAM, opened.is_stream);
    flags.set(FopenFlags::FOPEN_NOFLUSH, !opened.needs_flush);
    flags
}

/// Replies with a value that fits the caller's buffer, or with its length if requested.
pub(super) fn respond_xattr(reply: ReplyXattr, result: Result<Vec<u8>, Errno>, size: u32) {
    match result {
        Ok(value) if size == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() > size as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(&value),
        Err(error) => reply.error(error),
    }
}

/// Converts the lock type of fcntl(2).
pub(super) fn lock_mode(kind: i32) -> Option<LockMode> {
    match kind {
        libc::F_RDLCK => Some(LockMode::Shared),
        libc::F_WRLCK => Some(LockMode::Exclusive),
        _ => None,
    }
}

/// Removes O_NONBLOCK from the flags of a creation if it does not request a sequential znode.
/// tar(1) opens extracted files write-only with O_EXCL and O_NONBLOCK, and applies the umask to the
/// mode itself. A sequential znode is requested by callers that can read the name, or that leave
/// the mode to the umask like dd(1) and shells.
pub(super) fn creation_flags(flags: i32, mode: u32, umask: u32) -> i32 {
    let reads = flags & libc::O_ACCMODE != libc::O_WRONLY;
    if reads || mode & umask & 0o777 != 0 { flags } else { flags & !libc::O_NONBLOCK }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dd_requests_a_sequential_znode_and_tar_does_not() {
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL | libc::O_NONBLOCK;
        assert_eq!(creation_flags(flags, 0o666, 0o022), flags, "dd conv=excl oflag=nonblock");
        let without = flags & !libc::O_NONBLOCK;
        assert_eq!(creation_flags(flags, 0o600, 0), without, "tar as root");
        assert_eq!(creation_flags(flags, 0o644, 0o022), without, "tar as a user");
        let readable = flags & !libc::O_ACCMODE | libc::O_RDWR;
        assert_eq!(creation_flags(readable, 0o600, 0), readable, "the name can be read back");
    }
}

//! Invalidates the kernel's caches with notifications on a mount's device. They are encoded here
//! because `fuser` lacks the epoch notification and does not report all failures.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;

/// `FUSE_NOTIFY_INVAL_INODE`.
const INVALIDATE_INODE: i32 = 2;
/// `FUSE_NOTIFY_INVAL_ENTRY`.
const INVALIDATE_ENTRY: i32 = 3;
/// `FUSE_EXPIRE_ONLY`, a flag of `FUSE_NOTIFY_INVAL_ENTRY`.
const EXPIRE_ONLY: u32 = 1;
/// `FUSE_NOTIFY_INC_EPOCH`, since Linux 6.16.
const INCREMENT_EPOCH: i32 = 8;

#[derive(Debug)]
pub(crate) struct KernelNotifier {
    device: File,
}

impl KernelNotifier {
    /// Takes a duplicate of the mount's open device.
    pub(crate) fn new(device: OwnedFd) -> KernelNotifier {
        KernelNotifier { device: device.into() }
    }

    /// Invalidates the attributes of an inode. Does not block.
    ///
    /// # Errors
    ///
    /// `ENOENT` if the kernel does not know the inode.
    pub(crate) fn invalidate_attributes(&self, inode: u64) -> io::Result<()> {
        self.invalidate_inode(inode, -1)
    }

    /// Invalidates the attributes and the cached listing of a directory. May wait for pending
    /// requests, so it must not be called by a thread that answers them.
    ///
    /// # Errors
    ///
    /// `ENOENT` if the kernel does not know the inode.
    pub(crate) fn invalidate_listing(&self, inode: u64) -> io::Result<()> {
        self.invalidate_inode(inode, 0)
    }

    fn invalidate_inode(&self, inode: u64, offset: i64) -> io::Result<()> {
        let parts = [inode.to_ne_bytes(), offset.to_ne_bytes(), 0_i64.to_ne_bytes()];
        self.send(INVALIDATE_INODE, &parts.concat())
    }

    /// Invalidates a name and everything below it. Waits for the directory's lock, so it must not
    /// be called by a thread that answers requests.
    ///
    /// # Errors
    ///
    /// `ENOENT` if the kernel does not know the name.
    pub(crate) fn invalidate_entry(&self, parent: u64, name: &str) -> io::Result<()> {
        self.send_entry(parent, name, 0)
    }

    /// Makes the kernel look up a name again, without invalidating anything if the result is the
    /// same. Blocks like [`KernelNotifier::invalidate_entry`], and does the same before Linux 6.2.
    ///
    /// # Errors
    ///
    /// `ENOENT` if the kernel does not know the name.
    pub(crate) fn expire_entry(&self, parent: u64, name: &str) -> io::Result<()> {
        self.send_entry(parent, name, EXPIRE_ONLY)
    }

    fn send_entry(&self, parent: u64, name: &str, flags: u32) -> io::Result<()> {
        let mut payload = parent.to_ne_bytes().to_vec();
        let length = u32::try_from(name.len()).map_err(io::Error::other)?;
        payload.extend(length.to_ne_bytes());
        payload.extend(flags.to_ne_bytes());
        payload.extend(name.as_bytes());
        payload.push(0);
        self.send(INVALIDATE_ENTRY, &payload)
    }

    /// Makes the kernel look up every name again. Does not block.
    ///
    /// # Errors
    ///
    /// `EINVAL` before Linux 6.16.
    pub(crate) fn increment_epoch(&self) -> io::Result<()> {
        self.send(INCREMENT_EPOCH, &[])
    }

    fn send(&self, code: i32, payload: &[u8]) -> io::Result<()> {
        const HEADER_LENGTH: usize = 16;
        let length = u32::try_from(HEADER_LENGTH + payload.len()).map_err(io::Error::other)?;
        let mut message = Vec::with_capacity(HEADER_LENGTH + payload.len());
        message.extend(length.to_ne_bytes());
        message.extend(code.to_ne_bytes());
        message.extend(0_u64.to_ne_bytes());
        message.extend(payload);
        // The kernel expects one message per write.
        (&self.device).write(&message).map(|_| ())
    }
}

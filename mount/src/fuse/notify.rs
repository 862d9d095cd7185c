//! Invalidates the real kernel's caches with FUSE notifications.
//!
//! `FUSE_NOTIFY_INC_EPOCH` is of no use: it drops dentries rather than expiring them, which makes
//! getcwd(3) fail and detaches the mounts below them.

mod calls;

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;

use fuser::{INodeNo, Notifier};
use tokio::task::spawn_blocking;
use znodefs_common::program::memory;
use znodefs_mount_core::kernel::{Forget, InodeNo, ReplayCommand};

use crate::inotify::supervisor::ReplayHelper;
use crate::kernel::{Kernel, ReplayError, Waiting};

#[derive(Clone)]
pub(super) struct MountedKernel {
    notifier: Notifier,
    /// A duplicate of the mount's open device.
    device: Arc<File>,
    helper: Arc<ReplayHelper>,
    calls: calls::Calls,
}

impl MountedKernel {
    pub(super) fn new(
        notifier: Notifier,
        device: Arc<File>,
        helper: Arc<ReplayHelper>,
    ) -> MountedKernel {
        MountedKernel { notifier, device, helper, calls: calls::Calls::default() }
    }

    /// Invalidates a dentry. Errors are ignored, since the kernel may not have it cached.
    fn drop_entry(&self, parent: InodeNo, name: &str) {
        let _ = self.notifier.inval_entry(INodeNo(parent.0), name.as_ref());
    }

    /// Expires a dentry, or invalidates it if the kernel cannot. `fuser` refuses to do this unless
    /// the kernel announces FUSE_HAS_EXPIRE_ONLY, which is younger than the feature itself.
    fn expire_entry(&self, parent: InodeNo, name: &str) {
        const FUSE_NOTIFY_INVAL_ENTRY: i32 = 3;
        const FUSE_EXPIRE_ONLY: u32 = 1;
        const HEADERS_LENGTH: u32 = 32;
        let name_length = name.len() as u32;
        let message = [
            // `fuse_out_header`.
            &(HEADERS_LENGTH + name_length + 1).to_ne_bytes()[..],
            &FUSE_NOTIFY_INVAL_ENTRY.to_ne_bytes(),
            &[0; 8],
            // `fuse_notify_inval_entry_out`.
            &parent.0.to_ne_bytes(),
            &name_length.to_ne_bytes(),
            &FUSE_EXPIRE_ONLY.to_ne_bytes(),
            name.as_bytes(),
            &[0],
        ];
        // The kernel expects one message per write, and may not have the dentry cached.
        let _ = (&*self.device).write(&message.concat());
    }

    /// Sends a notification from a blocking thread, since it may wait for a directory's inode lock.
    fn wait(&self, call: impl FnOnce(MountedKernel) + Send + 'static) -> Waiting<()> {
        let kernel = self.clone();
        Box::pin(self.calls.clone().run(move || call(kernel)))
    }
}

impl Kernel for MountedKernel {
    fn forget(&self, what: Forget) -> io::Result<()> {
        // A negative offset invalidates only the attributes, and 0 the cached pages too.
        let (inode, offset) = match what {
            Forget::Attributes(inode) => (inode, -1),
            Forget::Listing(inode) => (inode, 0),
        };
        self.notifier.inval_inode(INodeNo(inode.0), offset, 0)
    }

    fn extend(&self, inode: InodeNo, length: u64, last: u8) -> Waiting<()> {
        self.wait(move |kernel| {
            // Ignore errors: the kernel may have evicted the inode.
            let _ = kernel.notifier.store(INodeNo(inode.0), length - 1, &[last]);
        })
    }

    fn expire_names(&self, directory: InodeNo, names: Vec<String>) -> Waiting<()> {
        self.wait(move |kernel| {
            for name in &names {
                kernel.expire_entry(directory, name);
            }
        })
    }

    fn drop_name(&self, directory: InodeNo, name: &str) -> Waiting<()> {
        let name = name.to_string();
        self.wait(move |kernel| {
            kernel.drop_entry(directory, &name);
            let _ = kernel.forget(Forget::Listing(directory));
        })
    }

    fn prune(&self, inodes: Vec<InodeNo>) -> Waiting<bool> {
        let inodes: Vec<_> = inodes.into_iter().map(|inode| INodeNo(inode.0)).collect();
        let notifier = self.notifier.clone();
        let pruned = spawn_blocking(move || notifier.prune(&inodes));
        Box::pin(async { pruned.await.is_ok_and(|sent| sent.is_ok()) })
    }

    fn drop_absent_names(&self, directory: InodeNo, names: Vec<String>) -> Waiting<()> {
        self.wait(move |kernel| {
            for name in &names {
                kernel.drop_entry(directory, name);
            }
        })
    }

    fn return_memory(&self) -> Waiting<()> {
        self.wait(|_| memory::return_all())
    }

    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        let helper = self.helper.clone();
        Box::pin(async move { helper.perform(command).await })
    }
}

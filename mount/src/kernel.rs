//! Communication with the kernel: requests arrive in [`fuse`], invalidations leave through
//! [`notify`]. This file defines what the file system needs from a kernel: to drop cached data, and
//! to repeat remote changes on the mountpoint for their inotify events. The simulator implements it
//! too.

pub(crate) mod cacheable;
pub(crate) mod caller;
pub(crate) mod fuse;
pub(crate) mod interruption;
pub(crate) mod mounted;
pub(crate) mod notify;
pub(crate) mod recent_lookups;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use crate::kernel::notify::KernelNotifier;
use crate::replay::process::ReplayError;
use crate::replay::{ReplayCommand, ReplayHelper};

/// An operation that may wait for pending requests.
pub type Waiting<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Cached data that the kernel must request again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forget {
    /// The attributes of an inode.
    Attributes(u64),
    /// The attributes and the listing of a directory.
    Listing(u64),
    /// Every name, absent ones included.
    Names,
}

/// The kernel that serves the mountpoint.
pub trait Kernel: Send + Sync + 'static {
    /// Invalidates cached data at once.
    ///
    /// # Errors
    /// `EINVAL` if the kernel cannot invalidate all names at once, `ENOENT` for an unknown inode.
    fn forget(&self, what: Forget) -> io::Result<()>;

    /// Makes the kernel look up these names of a directory again. Waits for pending requests in it,
    /// so no request may wait for this.
    fn expire_names(&self, directory: u64, names: Vec<String>) -> Waiting<()>;

    /// Invalidates a name and everything below it. Waits like [`Kernel::expire_names`].
    fn drop_name(&self, directory: u64, name: &str) -> Waiting<()>;

    /// Repeats a change on the mountpoint. Waits like [`Kernel::expire_names`].
    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>>;
}

/// The kernel of this machine, through the mount's device and the helper process.
pub(crate) struct MountedKernel {
    notifier: Arc<KernelNotifier>,
    helper: Arc<ReplayHelper>,
}

impl MountedKernel {
    /// Connects a device with the helper for the same mountpoint.
    pub(crate) fn new(notifier: KernelNotifier, helper: Arc<ReplayHelper>) -> MountedKernel {
        MountedKernel { notifier: Arc::new(notifier), helper }
    }

    /// Calls the kernel on a thread that may wait.
    fn wait(&self, call: impl FnOnce(&KernelNotifier) + Send + 'static) -> Waiting<()> {
        let notifier = self.notifier.clone();
        Box::pin(async move {
            // It fails only when the runtime ends.
            let _ = tokio::task::spawn_blocking(move || call(&notifier)).await;
        })
    }
}

impl Kernel for MountedKernel {
    fn forget(&self, what: Forget) -> io::Result<()> {
        match what {
            Forget::Attributes(inode) => self.notifier.invalidate_attributes(inode),
            Forget::Listing(inode) => self.notifier.invalidate_listing(inode),
            Forget::Names => self.notifier.increment_epoch(),
        }
    }

    fn expire_names(&self, directory: u64, names: Vec<String>) -> Waiting<()> {
        self.wait(move |notifier| {
            for name in names {
                // The kernel may not know the name.
                let _ = notifier.expire_entry(directory, &name);
            }
        })
    }

    fn drop_name(&self, directory: u64, name: &str) -> Waiting<()> {
        let name = name.to_string();
        self.wait(move |notifier| {
            // An unknown name needs no invalidation.
            let _ = notifier.invalidate_entry(directory, &name);
            let _ = notifier.invalidate_listing(directory);
        })
    }

    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>> {
        let helper = self.helper.clone();
        Box::pin(async move { helper.perform(command).await })
    }
}

//! The traits through which the file system uses its machine: clocks, invalidation of the kernel's
//! caches, and replay of remote changes on the mountpoint. The simulator implements them too.
//! [`mutex`] provides the mutex type for all higher layers.

pub(crate) mod mutex;
#[cfg(test)]
pub(crate) mod paused;
pub(crate) mod system;

use std::io;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use fuser::{FileType, TimeOrNow};
use znodefs_file_view::FileKind;
use znodefs_mount_core::kernel::{Forget, InodeNo, ReplayCommand};
use znodefs_mount_core::znode::Shape;

/// An operation that may wait for pending requests.
pub type Waiting<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Reads clocks and sleeps.
pub trait Timer: Send + Sync + 'static {
    /// Returns the monotonic time, from an arbitrary origin before the mount.
    fn now(&self) -> Duration;

    fn wall(&self) -> SystemTime;

    fn sleep(&self, duration: Duration) -> Waiting<()>;
}

/// The kernel that serves the mountpoint.
pub trait Kernel: Send + Sync + 'static {
    /// Invalidates cached data at once.
    fn forget(&self, what: Forget) -> io::Result<()>;

    /// Raises the `i_size` of a file, whose last byte is `last`. Waits for pending reads.
    fn extend(&self, _inode: InodeNo, _length: u64, _last: u8) -> Waiting<()> {
        Box::pin(async {})
    }

    /// Expires these dentries of a directory. Waits for pending requests in the directory, so no
    /// request may wait for this.
    fn expire_names(&self, directory: InodeNo, names: Vec<String>) -> Waiting<()>;

    /// Invalidates a dentry and everything below it. Waits like [`Kernel::expire_names`].
    fn drop_name(&self, directory: InodeNo, name: &str) -> Waiting<()>;

    /// Makes the kernel evict those of these inodes that no program uses, in this order. Returns
    /// false if the kernel does not support that.
    fn prune(&self, _inodes: Vec<InodeNo>) -> Waiting<bool> {
        Box::pin(async { false })
    }

    /// Frees the negative dentries of these names. Waits like [`Kernel::expire_names`].
    fn drop_absent_names(&self, _directory: InodeNo, _names: Vec<String>) -> Waiting<()> {
        Box::pin(async {})
    }

    /// Returns the memory that this process has freed to the system.
    fn return_memory(&self) -> Waiting<()> {
        Box::pin(async {})
    }

    /// Replays a change on the mountpoint. Waits like [`Kernel::expire_names`].
    fn replay(&self, command: ReplayCommand) -> Waiting<Result<(), ReplayError>>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The system call failed.
    #[error("{0}")]
    Refused(nix::errno::Errno),
    /// The helper is being restarted.
    #[error("the replay helper process died")]
    Lost,
    /// The mount is stopping.
    #[error("replay has stopped")]
    Stopped,
}

/// The attributes to change; `None` keeps them.
#[derive(Clone, Copy, Debug, Default)]
pub struct AttributeChange {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<TimeOrNow>,
    pub mtime: Option<TimeOrNow>,
}

impl AttributeChange {
    /// Returns whether the times must be stored in the ACL. That is so unless the change only sets
    /// the modification time, or both times, to the present, as `touch` does.
    pub(crate) fn sets_times(&self) -> bool {
        let is_other = |time: Option<TimeOrNow>| time.is_some_and(|time| time != TimeOrNow::Now);
        is_other(self.atime)
            || is_other(self.mtime)
            || (self.atime.is_some() && self.mtime.is_none())
    }
}

pub(crate) fn file_type(shape: Shape) -> FileType {
    match shape.kind() {
        FileKind::Directory => FileType::Directory,
        FileKind::File => FileType::RegularFile,
        FileKind::Link => FileType::Symlink,
    }
}

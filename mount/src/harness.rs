//! The mount without a kernel, for the unit tests, the simulator and the fuzz targets, which bring
//! their own clock and session. Built only with the feature `harness`.

mod requests;

use std::ffi::OsStr;
use std::task::{Context, Poll, Waker};

use fuser::{Errno, FileAttr};
use znodefs_file_view::FileKind;
pub use znodefs_mount_core::cache::inode_table::ROOT;
pub use znodefs_mount_core::kernel::{
    Forget, HandleNo, InodeNo, ReplayAction, ReplayCommand, ThreadId,
};
use znodefs_mount_core::locks::registry::Lock;
pub use znodefs_mount_core::locks::table::LockKey;
pub use znodefs_mount_core::naming::NAME_LENGTH_MAX;
pub use znodefs_mount_core::process::{Job, Opening, ProcessId, TICK};

pub use crate::caller::descriptors::Scans;
pub use crate::caller::output::WrittenFile;
pub use crate::caller::process::Proc;
pub use crate::caller::processes::{Processes, RemovalCall};
pub use crate::caller::{Caller, Capability};
pub use crate::fuse::interruption::Signals;
use crate::fuse::replay;
pub use crate::kernel::system::SystemTimer;
pub use crate::kernel::{AttributeChange, Kernel, ReplayError, Timer, Waiting};
pub use crate::locks::queues::LockRequest;
pub use crate::ops::Filesystem;
pub use crate::ops::cacheable::{LookupOutcome, Validity};
pub use crate::ops::directories::{DirectoryEntry, ListingValidity};
pub use crate::ops::files::Opened;
pub use crate::ops::lookup::LookupReply;
pub use crate::ops::rename::RenameKind;
pub use crate::tree::PendingReply;
pub use requests::CacheableRequests;

/// Replaying remote changes.
pub mod replayer {
    pub async fn run(filesystem: std::sync::Arc<super::Filesystem>) {
        let refreshing = filesystem.tree.clone().refresh_stale();
        let sweeping = crate::fuse::sweep::run(filesystem.clone());
        let following = crate::ops::names::renamed_locks::follow_all(filesystem.clone());
        tokio::join!(biased; filesystem.replayer.clone().run(), refreshing, sweeping, following);
    }
}

/// The steps of a take-over that concern the file system.
pub mod take_over {
    use znodefs_wire::Zxid;

    use super::{Caller, Filesystem, LockRequest, Result};
    use crate::fuse::call::Call;
    use znodefs_mount_core::kernel::RequestId;
    use znodefs_mount_core::state::{decode, encode, shared};

    pub async fn pause_replay(fs: &Filesystem) -> impl Send + use<> {
        fs.replayer.pause().await
    }

    /// Returns the encoded state for a take-over, or `None` unless a successor can continue all
    /// `calls` pending calls.
    pub fn save(fs: &Filesystem, calls: usize) -> Option<Vec<u8>> {
        fs.can_save(calls)
            .then(|| shared::scope(|| encode(&fs.save())).expect("an encodable state"))
    }

    /// Loads a predecessor's state. `missed_after` is the zxid after which watch events were lost,
    /// if any.
    pub fn load(fs: &Filesystem, saved: &[u8], missed_after: Option<Zxid>) {
        fs.load(shared::scope(|| decode(saved)).expect("a saved state")).resume(fs);
        if let Some(zxid) = missed_after {
            fs.cache.lock().miss_events_after(zxid);
        }
    }

    /// Requests a file lock. A successor continues the call that has the same `id`.
    pub async fn lock(
        fs: &Filesystem,
        caller: Caller,
        id: RequestId,
        request: LockRequest,
    ) -> Result<()> {
        fs.call(caller, request.key.inode, Call::Lock { id, request }).await.map(drop)
    }
}

/// The sizes of a mount's tables.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Limits {
    Default,
    /// So small that every table overflows, except for the queue of events.
    Small,
    /// The queue of events overflows too, after which renames count as deletions.
    Tiny,
}

impl Limits {
    /// Applies the compile-time limits, usual or tiny, to the mounts that this thread creates and
    /// runs.
    pub fn apply_to_thread(self) {
        znodefs_mount_core::limit::ARE_TINY.set(self != Limits::Default);
    }
}

pub fn set_limits(fs: &Filesystem, limits: Limits) {
    if limits != Limits::Default {
        fs.cache.lock().sweeper().set_small_limits(limits == Limits::Tiny);
    }
}

/// Returns how often buffered data was dropped.
pub fn lost_writes(fs: &Filesystem) -> usize {
    fs.committer.loss_count()
}

/// Returns the lines of `@status/problems` about the locks of failed calls.
pub fn left_locks(fs: &Filesystem) -> Vec<String> {
    fs.locks.left_locks()
}

/// Requests a sweep, as the timer of a real mount does.
pub fn schedule_sweep(fs: &Filesystem) {
    fs.cache.lock().sweeper().schedule();
}

/// Returns the result of a future that need not wait.
fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    let polled = std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    if let Poll::Ready(result) = polled { Some(result) } else { None }
}

type Result<T> = std::result::Result<T, Errno>;
type Name<'a> = (InodeNo, &'a OsStr);

impl Filesystem {
    /// Describes the first contradiction between the tables of the mount.
    pub fn disagreement(&self) -> Option<String> {
        let files = self.files.all();
        let unknown = files.iter().find(|file| self.cache.inode(file.inode).is_err());
        let unknown = unknown.map(|file| format!("the open file of {} has no inode", file.inode));
        let is_closed = |handle: &HandleNo| self.files.get(*handle).is_none();
        let is_orphan = |lock: &&Lock| !lock.is_lost() && lock.handles.iter().any(is_closed);
        let describe = |lock: &Lock| format!("the lock of {} has a closed file", lock.path);
        let orphan = self.locks.registry().all().find(is_orphan).map(describe);
        unknown.or(orphan).or_else(|| self.cache.lock().disagreement())
    }

    /// Returns how many lookups of an inode the kernel has not forgotten.
    pub fn lookups(&self, inode: InodeNo) -> u64 {
        self.cache.inodes().lookups(inode)
    }
}

#[rustfmt::skip]
impl Filesystem {
    pub fn start_caching(&self) { self.cache.start_caching() }
    pub fn forget_listing(&self, directory: InodeNo) { self.cache.forget(Forget::Listing(directory)); }
    pub fn replayed_lookup(&self, parent: InodeNo, name: &OsStr) -> Result<LookupReply>
        { replay::lookup(self, parent, name) }
    pub fn replayed_creation(&self, parent: InodeNo, name: &OsStr, kind: FileKind) -> Result<LookupReply>
        { replay::create(self, parent, name, kind) }
    pub fn replayed_removal(&self, parent: InodeNo, name: &OsStr) -> Result<()>
        { replay::remove(self, parent, name) }
    pub fn replayed_rename(&self, from: Name<'_>, to: Name<'_>) -> Result<()>
        { replay::rename(self, from, to) }
    pub fn replayed_attributes(&self, inode: InodeNo) -> Result<FileAttr>
        { replay::attributes(self, inode) }
}

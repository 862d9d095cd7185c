//! The parts of a mount that the simulator and the fuzz targets run on their own, with a simulated
//! kernel, clock and session. Built only with the feature `harness`.

pub use crate::clock::Timer;
pub use crate::filesystem::listing::DirectoryEntry;
pub use crate::filesystem::{
    AttributeChange, Filesystem, ListingValidity, LookupReply, Opened, ReadNow, RenameKind,
    Validity, WrittenNow,
};
pub use crate::kernel::cacheable::{CacheableRequests, LookupOutcome};
pub use crate::kernel::caller::Caller;
pub use crate::kernel::{Forget, Kernel, Waiting};
pub use crate::locks::LockRequest;
pub use crate::locks::table::LockKey;
pub use crate::naming::NAME_LENGTH_MAX;
pub use crate::replay::process::ReplayError;
pub use crate::replay::{ReplayAction, ReplayCommand};
pub use crate::service::PendingReply;
pub use crate::view::inode_table::ROOT;

/// Replaying remote changes.
pub mod replayer {
    pub use crate::replay::replayer::run;
}

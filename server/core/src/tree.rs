//! The replicated database in memory: the tree of znodes with its sessions ([`DataTree`]), the
//! watches of this replica's connections ([`WatchManager`]), ACL checks ([`access`]) and reads
//! ([`read_request`]).
//!
//! Everything here is deterministic, without I/O, clock or randomness. The tree applies committed
//! transactions without checking them, since the request processor has already done so.

pub mod access;
mod applied;
mod apply;
mod data_tree;
mod description;
mod digest;
mod digest_scan;
mod epoch_gaps;
mod import;
mod listing;
mod owner;
mod quota;
pub mod read_request;
mod restore;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;
mod watch_manager;

pub use access::lock_queues::{ChangedQueues, QueueFilter};
pub use applied::{Applied, TreeEvent, put_reply};
pub(crate) use data_tree::ephemeral_length;
pub use data_tree::{CONFIG_PATH, DataTree, NodeRef, QUOTA_PATH, ZOOKEEPER_PATH, is_built_in};
pub use digest_scan::DigestScan;
pub use epoch_gaps::EpochGaps;
pub use import::{ImportError, ImportedNode, TreeImporter};
pub use listing::{LISTED_AT_ONCE_MAX, Listing};
pub use owner::OwnerKind;
pub(crate) use owner::TTL_MS_MAX;
pub use quota::check_quota_data;
pub use restore::{RestoreError, SubtreeSelection, TreeRestorer};
pub use snapshot::SnapshotCursor;
pub use watch_manager::{
    DataWatch, FOLLOWED_MAX, Notices, Spared, Unfiltered, WatchKind, WatchManager, WatcherId,
};

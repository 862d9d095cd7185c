//! Format 1 of a take-over, from 0.2.0. A mount must be able to go on with this part alone.

mod files;
mod locks;
mod tree;
mod view;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs::Zxid;
use znodefs::client::SessionTicket;

use super::Map;
pub(crate) use files::*;
pub(crate) use locks::*;
pub(crate) use tree::*;
pub(crate) use view::*;

/// The first message: what a successor checks before it pauses the mount.
#[derive(Serialize, Deserialize)]
pub(crate) struct Offer {
    pub fixed: Fixed,
    pub servers: Vec<(String, u16)>,
    /// Whether the mount is connected to a server with a quorum.
    pub is_connected: bool,
    pub last_zxid: Zxid,
    /// Whether the servers support persistent watches.
    pub has_watches: bool,
}

/// The settings that cannot change during the life of a mount.
#[derive(Serialize, Deserialize)]
pub(crate) struct Fixed {
    pub chroot: Option<String>,
    pub access: Access,
    pub no_exec: bool,
    pub subtype: String,
    pub pid_namespace: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Access {
    Owner,
    OwnerAndRoot,
    Everyone,
}

/// The second message: the state of a quiesced mount.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handover {
    pub ticket: SessionTicket,
    /// The end of the events that the predecessor has received.
    pub position: EventPosition,
    pub mount: SavedMount,
}

/// A transaction, and how many of its events have arrived.
#[derive(Serialize, Deserialize)]
pub(crate) struct EventPosition {
    pub zxid: Zxid,
    pub count: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedMount {
    /// The time of the mount's monotonic clock.
    pub now: Duration,
    pub filesystem: SavedFilesystem,
    pub status_files: SavedHandles<Bytes>,
    pub protocol: crate::fuse::protocol::Protocol,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFilesystem {
    pub tree: SavedTree,
    pub view: SavedView,
    pub recent: SavedRecent,
    pub files: SavedHandles<SavedFile>,
    pub directories: SavedHandles<SavedDirectory>,
    pub locks: SavedLocks,
}

/// By thread, its last request of each kind.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedRecent(pub Map<(u32, Act), RecentEntry>);

/// `Repeats` is a request that was answered with `ESTALE`. `FoundStale` is obsolete.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Act {
    FoundBySuffix,
    LookedUp,
    Opened,
    FoundStale,
    Repeats,
    CreatedIn,
    CreatedDirectory,
}

/// The inode, the time, and the moment before the request.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecentEntry(pub u64, pub Duration, pub Moment);

/// The last file handle, and each open file as handle, inode and state, oldest first.
pub(crate) type SavedHandles<S> = (u64, Vec<(u64, u64, S)>);

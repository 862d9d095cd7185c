//! What format 4 appends, from 0.5.0: inode numbers, unreadable directories and replaced files.

use serde::{Deserialize, Serialize};
use znodefs::Zxid;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Format4 {
    /// The numbers of forgotten inodes, by those that the tree would give them.
    pub numbers: Vec<(u64, u64)>,
    /// The directories that an ACL hides, each with the transaction after which that began.
    pub closed: Vec<(String, Zxid)>,
    pub replacements: Vec<SavedReplacement>,
}

/// An inode whose file a remote rename has replaced.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedReplacement {
    pub inode: u64,
    pub zxid: Zxid,
    pub keeps_znode: bool,
    pub is_retired: bool,
    pub is_superseded: bool,
}

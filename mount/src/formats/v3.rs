//! What format 3 appends, from 0.4.0: remote renames and deletions.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs::Zxid;

use super::Map;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SavedMoves {
    /// By inode.
    pub deletions: Vec<(u64, Deletion)>,
    /// Renamed inodes whose old dentry is still valid, each with the parent of that dentry.
    pub unexpired: Vec<(u64, u64)>,
    /// Files in directories that the watch filter may lack, each with its rename.
    pub unfollowed: Vec<(String, Zxid)>,
    /// Inodes whose old dentry was valid until this time.
    pub departures: Vec<(u64, Duration)>,
    /// Whether each of these transactions was a rename.
    pub verdicts: Map<Zxid, bool>,
    /// Inodes whose rename was only inferred, and whether each was empty before it.
    pub unproven: Map<u64, bool>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub by: Option<Zxid>,
    pub is_removal: bool,
}

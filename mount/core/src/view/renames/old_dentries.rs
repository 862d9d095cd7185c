//! The dentries that a remote rename has left behind in the kernel. Another host runs `mv f f.bak`.
//! Until this mount has invalidated its dentry `f`, that path leads to the inode of `f.bak`.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::LATE_REQUEST;
use crate::kernel::InodeNo;

#[derive(Default, Clone, Serialize, Deserialize)]
pub(in crate::view) struct OldDentries {
    /// The inode and the parent of each old dentry that is not invalidated yet.
    pub(in crate::view) valid: HashSet<(InodeNo, InodeNo)>,
    /// The inodes that had an old dentry within the last [`LATE_REQUEST`], each with the time at
    /// which the dentry ended. Oldest first.
    pub(super) recent: VecDeque<(InodeNo, Duration)>,
}

impl OldDentries {
    /// Records that a thread may have reached an inode through an old dentry until now.
    pub fn expect_late_requests(&mut self, number: InodeNo, now: Duration) {
        while self.recent.pop_front_if(|(_, time)| *time + LATE_REQUEST <= now).is_some() {}
        self.recent.push_back((number, now));
    }

    /// Records that the kernel has invalidated all old dentries in a directory.
    pub fn invalidated(&mut self, directory: InodeNo, now: Duration) {
        let invalid = self.valid.extract_if(|(_, parent)| *parent == directory);
        for (number, _) in invalid.collect::<Vec<_>>() {
            self.expect_late_requests(number, now);
        }
    }

    /// Records that a local rename may have moved an old dentry from one directory to another.
    pub fn carry(&mut self, from: InodeNo, to: InodeNo) {
        let left = self.valid.iter().filter(|(_, parent)| *parent == from);
        let carried: Vec<_> = left.map(|(inode, _)| (*inode, to)).collect();
        self.valid.extend(carried);
    }
}

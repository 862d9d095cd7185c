//! Tracks the locks that remain after a failed call. `@status/problems` lists them for as long as
//! they exist.
//!
//! The mount does not remove them. A daemon may still need such a lock, and if the mount removed it
//! later, a loop like `until rmdir lock` would never end.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use znodefs_client::{Operations, escape};
use znodefs_mount_core::locks::registry::Lock;
use znodefs_mount_core::znode::OwnZnode;
use znodefs_wire::{Stat, Zxid};

use super::Locks;
use crate::failure::Result;

const LISTED_MAX: usize = 64;

const REMEDY: &str = "if no job needs it, remove it on this host or use 'znode locks --break'";

/// The call that has failed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Creation,
    Removal,
    /// Another change by the holder, which may have been the write of its PID or the start of its
    /// cleanup.
    Use,
}

/// The leftovers by path.
pub(super) type Leftovers = BTreeMap<String, (OwnZnode, Cause)>;

impl Locks {
    pub(crate) fn add_leftover(self: &Arc<Self>, znode: OwnZnode, cause: Cause) {
        {
            let mut leftovers = self.leftovers.lock();
            let is_listed = |(listed, earlier): &(OwnZnode, Cause)| {
                listed.czxid == znode.czxid && (*earlier == cause || cause == Cause::Use)
            };
            if leftovers.get(&znode.path).is_some_and(is_listed) {
                return;
            }
            leftovers.insert(znode.path.clone(), (znode.clone(), cause));
        }
        tracing::warn!(path = %znode.path, "a lock may remain after a failed call ({REMEDY})");
        self.review_leftovers(vec![znode]);
    }

    /// Returns the leftovers whose sessions have not ended.
    fn leftovers(&self) -> Vec<(OwnZnode, Cause)> {
        let live = self.tree.live_session();
        let mut leftovers = self.leftovers.lock();
        leftovers.retain(|_, (znode, _)| znode.session.is_none_or(|session| session == live));
        leftovers.values().cloned().collect()
    }

    pub(super) fn leftover_znodes(&self) -> Vec<OwnZnode> {
        self.leftovers().into_iter().map(|(znode, _)| znode).collect()
    }

    /// Records that the znodes of a path that were created before `zxid` are gone.
    pub(super) fn leftover_deleted(&self, path: &str, zxid: Option<Zxid>) {
        self.remove_leftover(path, |znode| znode.czxid.zip(zxid).is_none_or(|(own, at)| own < at));
    }

    fn remove_leftover(&self, path: &str, is_gone: impl Fn(&OwnZnode) -> bool) {
        let mut leftovers = self.leftovers.lock();
        if leftovers.get(path).is_some_and(|(znode, _)| is_gone(znode)) {
            leftovers.remove(path);
        }
    }

    /// Finds out in the background which leftovers were deleted without a watch event.
    pub(super) fn review_leftovers(self: &Arc<Self>, znodes: Vec<OwnZnode>) {
        if !znodes.is_empty() && self.tree.is_connected() {
            let locks = self.clone();
            // After a failure, the next connection starts another review.
            tokio::spawn(async move { locks.find_deleted(znodes).await });
        }
    }

    async fn find_deleted(&self, znodes: Vec<OwnZnode>) -> Result<()> {
        self.tree.sync("/").await?;
        let asked: Vec<_> = znodes.iter().map(|znode| self.tree.probe(&znode.path)).collect();
        for (znode, found) in znodes.iter().zip(asked) {
            // The czxid is 0 if an ACL hides the stat.
            let is_own = |found: Stat| found.czxid == Zxid::ZERO || znode.is(&found);
            if !found.await?.is_some_and(is_own) {
                self.remove_leftover(&znode.path, |listed| listed.czxid == znode.czxid);
            }
        }
        Ok(())
    }

    /// Returns one line for each lock that a failed call has left, or may have.
    pub(crate) fn left_locks(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for path in self.paths_in_doubt() {
            let path = escape::whole(&path);
            lines.push(format!(
                "a failed call may have taken the lock {path} (the mount finds out when a server \
                 answers)"
            ));
        }

        for (znode, cause) in self.leftovers() {
            let has_pid = |lock: &Lock| !lock.is_lost() && lock.ends_by_itself();
            let call = match cause {
                Cause::Creation => "the call that took it",
                Cause::Removal => "its removal",
                // The holder has written its PID after all.
                Cause::Use if self.registry().at(&znode.path).any(has_pid) => continue,
                Cause::Use => "a call of its holder",
            };
            let path = escape::whole(&znode.path);
            lines.push(format!("the lock {path} remains after {call} has failed ({REMEDY})"));
        }

        if lines.len() > LISTED_MAX {
            let rest = lines.split_off(LISTED_MAX).len();
            lines.push(format!("{rest} more locks remain after failed calls"));
        }
        lines
    }
}

//! Supports `-o early`, with which the mount is served before its first connection to a server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::cache::ROOT;
use znodefs_mount_core::view::calls::Outcome;

use super::{Router, Served, session};
use crate::ops::Filesystem;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
const COMPARISON_LIMIT: Duration = Duration::from_secs(5);

impl Served {
    /// Returns whether calls wait because the mount has not seen its tree yet.
    pub(crate) fn is_early(&self) -> bool {
        self.router.waiters.is_early()
    }

    pub(crate) fn set_early(&self, is_early: bool) {
        self.router.waiters.is_early.store(is_early, Ordering::Release);
    }

    pub(crate) async fn end_early(&self) {
        self.router.end_early(&self.filesystem).await;
    }
}

impl Router {
    /// Ends the wait of `-o early` after the first connection, and lets the blocked calls run. The
    /// session's recursive watch must already be set.
    pub(crate) async fn end_early(&self, fs: &Filesystem) {
        fs.cache.lock().begin_late(fs.tree.service().state());
        session::follow_again(fs);

        // Fetch the root first: the permission checks of the blocked calls need its mode.
        let root = loop {
            match fs.tree.accepting_stale().fetch("/", None).await {
                Err(failure) if failure.errno() == Errno::ETIMEDOUT => {
                    fs.tree.sleep(RETRY_PAUSE).await
                }
                found => break found.ok().flatten(),
            }
        };
        if root.is_some() {
            fs.cache.lock().record(Outcome::Found(ROOT, root));
        }

        // Let the comparison (the search for missed changes) finish first. Otherwise it would
        // report the existing entries of the directories that the blocked calls enter as new. The
        // wait has a deadline: if the comparison's queue is full, it waits for those calls in turn.
        let limit = fs.tree.now() + COMPARISON_LIMIT;
        while fs.cache.lock().missed().is_some() && fs.tree.now() < limit {
            fs.tree.sleep(RETRY_PAUSE).await;
        }
        self.waiters.is_early.store(false, Ordering::Release);
    }
}

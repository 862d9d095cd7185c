//! The state of a mount for monitoring: systemd, Prometheus and `znode ensemble mounts`. It
//! contains no file names, since its readers may have no access to the tree.

use std::sync::atomic::Ordering;

use super::{Served, problems};
use crate::inotify::supervisor::WatchRefusal;

pub(crate) struct Condition {
    pub is_early: bool,
    pub has_quorum: bool,
    /// Whether `-o stale` answers reads.
    pub is_stale: bool,
    pub has_all_events: bool,
    pub problems: Vec<String>,
    /// The number of calls that wait for a server without a limit.
    pub waiting: usize,
    /// The number of calls that have failed with ETIMEDOUT.
    pub timeouts: u64,
}

impl Served {
    pub(crate) fn condition(&self) -> Condition {
        let fs = &self.filesystem;
        let status = &self.router.status;
        let mut problems = status.general_problems(fs);
        problems.extend(problems::kinds_of_files(fs));
        Condition {
            is_early: self.is_early(),
            has_quorum: fs.tree.has_quorum(),
            is_stale: fs.tree.is_stale(),
            has_all_events: self.helper.as_ref().is_some_and(|helper| helper.defect().is_none()),
            problems,
            waiting: self.router.waiters.count(),
            timeouts: status.timeouts.load(Ordering::Relaxed),
        }
    }

    /// Returns the numbers of `@status/stats`.
    pub(crate) fn counts(&self) -> Vec<(&'static str, usize)> {
        self.router.status.counts(&self.filesystem)
    }

    /// Returns the number of held locks, and the number of lost locks whose holders are still
    /// fenced.
    pub(crate) fn count_locks(&self) -> (usize, usize) {
        let registry = self.filesystem.locks.registry();
        let held = registry.all().filter(|lock| !lock.is_lost()).count();
        (held, registry.fenced().filter(|lock| lock.is_lost()).count())
    }

    /// Checks in the background that the replay helper responds.
    pub(crate) fn probe_helper(&self) {
        if let Some(helper) = self.helper.clone() {
            tokio::spawn(helper.probe());
        }
    }

    /// Logs why the mount has no watch. Unless the servers are too old, that is also a problem.
    pub(crate) fn report_watch_refusal(&self, refusal: WatchRefusal) {
        if refusal == WatchRefusal::Unsupported {
            tracing::warn!(
                "{refusal} (ZooKeeper 3.6 and newer do): caching and inotify events for remote \
                 changes are disabled"
            );
        } else if self.router.status.watch_refusal.set(refusal).is_ok() {
            tracing::warn!("{}", super::problems::of_refusal(refusal));
        }
    }

    pub(crate) fn set_problems_of_process(&self, problems: Vec<String>) {
        *self.router.status.of_process.lock() = problems;
    }

    /// Returns a sequence number of the request that the FUSE thread is processing, or `None` if
    /// the thread is idle. A number that never changes indicates a hang.
    pub(crate) fn current_request(&self) -> Option<usize> {
        self.router.gate.current_request()
    }
}

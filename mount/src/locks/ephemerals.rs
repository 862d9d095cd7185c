//! Reports the ephemeral files that programs have asked for, as with `echo ip > web1@eph`. If the
//! session expires, they disappear although the host is healthy, and nothing creates them again. So
//! the log and `@status/problems` name them.

use znodefs_client::escape;
use znodefs_mount_core::locks::ephemerals::{Ephemeral, Ephemerals};

use super::Locks;
use crate::kernel::mutex::MutexGuard;

const LISTED_MAX: usize = 64;

const ADVICE: &str = "create it again; 'znode fs register' does so by itself";

impl Locks {
    /// Locks the table, after logging the files that have ended with a session.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn ephemerals(&self) -> MutexGuard<'_, Ephemerals> {
        let mut ephemerals = self.ephemerals.lock();
        let ended = ephemerals.enter(self.tree.live_session(), self.tree.now());
        for path in ended.iter().take(LISTED_MAX) {
            tracing::warn!(%path, "an ephemeral file has ended with the expired session ({ADVICE})");
        }
        ephemerals
    }

    /// Returns whether a file has ended with a session, and no program has removed it since. Its name
    /// is still that of an ephemeral file.
    pub(crate) fn has_expired(&self, path: &str) -> bool {
        let ephemerals = self.ephemerals();
        let is_wanted =
            |file: &Ephemeral| file.lock.is_none_or(|id| self.registry().get(id).is_some());
        ephemerals.expired(path).is_some_and(is_wanted)
    }

    /// Records a reply, also to a ping: the session has outlived the deletions reported so far.
    pub(crate) fn session_confirmed(&self) {
        self.ephemerals.lock().session_confirmed();
    }

    /// Returns one line for each file that has recently ended with a session, and is still missing.
    pub(crate) fn expired_files(&self) -> Vec<String> {
        let now = self.tree.now();
        let ephemerals = self.ephemerals();
        let registry = self.registry();
        let is_in_use =
            |id| registry.get(id).is_some_and(|lock| !lock.excludes() || registry.is_fenced(id));
        let mut missed =
            ephemerals.recently_expired(now).filter(|(_, file)| file.lock.is_none_or(is_in_use));

        let describe = |(path, _): (&str, _)| {
            format!("{} has ended with an expired session ({ADVICE})", escape::whole(path))
        };
        let mut lines: Vec<_> = missed.by_ref().take(LISTED_MAX).map(describe).collect();
        let rest = missed.count();
        if rest > 0 {
            lines.push(format!("{rest} more files have ended with a session"));
        }
        lines
    }
}

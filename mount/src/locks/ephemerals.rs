//! Tracks the ephemeral files that programs have asked for, as with `echo ip > web1@eph`. If the
//! session expires, they disappear although the host is healthy, and nothing creates them again. So
//! the log and `@status/problems` name them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs::path::is_within;
use znodefs::{SessionId, escape};

use super::Locks;
use super::registry::LockId;
use crate::kernel::mutex::MutexGuard;

/// How long a file stays listed unless it is made again.
const LISTED_FOR: Duration = Duration::from_secs(60 * 60);
const LISTED_MAX: usize = 64;
/// The limit of tracked files. Without it, files would accumulate if their deletion by other
/// clients goes unreported.
const FILES_MAX: usize = 10_000;

const ADVICE: &str = "create it again; 'znode fs register' does so by itself";

/// The ephemeral files of this mount, live and expired. No I/O; time is an input.
#[derive(Default, Serialize, Deserialize, Clone)]
pub(crate) struct Ephemerals {
    session: SessionId,
    /// The files of `session`, by path.
    live: BTreeMap<String, Ephemeral>,
    /// The files whose deletion was reported since the last reply. A server reports the deletions
    /// of an expiring session before it closes the connection. So these files count as removed by a
    /// client only once a later reply proves that the session is alive.
    deleted: Vec<(String, Ephemeral)>,
    /// The files of earlier sessions by path, each with the time of its end.
    expired: BTreeMap<String, (Ephemeral, Duration)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Ephemeral {
    /// The path without the counter of `@seq`.
    pub requested: String,
    /// With `@pid=N` or `@fd`, the registry's entry. Once that has ended, no loss is reported.
    pub lock: Option<LockId>,
}

impl Ephemerals {
    /// Records the live session. If it is a new one, returns the paths of the files that have ended
    /// with the previous session.
    fn enter(&mut self, session: SessionId, now: Duration) -> Vec<String> {
        if std::mem::replace(&mut self.session, session) == session {
            return Vec::new();
        }
        if self.expired.len() >= FILES_MAX {
            self.expired.retain(|_, (_, since)| now < *since + LISTED_FOR);
        }
        let mut ended = std::mem::take(&mut self.live);
        ended.extend(self.deleted.drain(..));
        let paths = ended.keys().cloned().collect();
        self.expired.extend(ended.into_iter().map(|(path, file)| (path, (file, now))));
        paths
    }

    pub(crate) fn add(&mut self, path: String, file: Ephemeral) {
        if self.live.len() >= FILES_MAX {
            self.live.pop_first();
        }
        self.live.insert(path, file);
    }

    /// Records that a znode of any kind was created at a path, or with that path and a counter.
    pub(crate) fn made_again(&mut self, requested: &str) {
        let from_path = self.expired.range(requested.to_string()..);
        let same = from_path.take_while(|(path, _)| path.starts_with(requested));
        let same =
            same.filter(|(path, (file, _))| *path == requested || file.requested == requested);
        // A mount may have had several `member-@eph,seq`. Each new one replaces only one of them.
        if let Some(path) = same.map(|(path, _)| path.clone()).next() {
            self.expired.remove(&path);
        }
    }

    pub(super) fn deletion_reported(&mut self, path: &str) {
        self.deleted.extend(self.live.remove_entry(path));
        // The names in a directory are removed with it.
        if !self.expired.is_empty() {
            self.expired.extract_if(format!("{path}/")..format!("{path}0"), |_, _| true).count();
        }
    }

    /// Records that this mount has removed a file.
    pub(crate) fn removed(&mut self, path: &str) {
        self.live.remove(path);
    }

    /// Returns whether any file has ended with a session, or may have.
    pub(crate) fn has_missing(&self) -> bool {
        !self.expired.is_empty() || !self.deleted.is_empty()
    }

    pub(crate) fn is_missing(&self, path: &str) -> bool {
        self.expired.contains_key(path) || self.deleted.iter().any(|(deleted, _)| deleted == path)
    }

    pub(crate) fn is_live(&self, path: &str) -> bool {
        self.live.contains_key(path)
    }

    /// Records that a program no longer wants a file, so that its end is not a problem.
    pub(crate) fn given_back(&mut self, path: &str) {
        self.live.remove(path);
        self.deleted.retain(|(deleted, _)| deleted != path);
        self.expired.remove(path);
    }

    /// Returns the files at and below `from`, with the paths that a rename to `to` gives them.
    pub(super) fn renamed(&self, from: &str, to: &str) -> Vec<(String, Ephemeral)> {
        let from_path = self.live.range(from.to_string()..);
        let within = from_path.take_while(|(path, _)| path.starts_with(from));
        let moved = |(path, file): (&String, &Ephemeral)| {
            let path = format!("{to}{}", &path[from.len()..]);
            (path.clone(), Ephemeral { requested: path, ..*file })
        };
        within.filter(|(path, _)| is_within(path, from)).map(moved).collect()
    }
}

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
        ephemerals.expired.get(path).is_some_and(|(file, _)| is_wanted(file))
    }

    /// Records a reply, also to a ping: the session has outlived the deletions reported so far.
    pub(crate) fn session_confirmed(&self) {
        self.ephemerals.lock().deleted.clear();
    }

    /// Returns one line for each file that has recently ended with a session, and is still missing.
    pub(crate) fn expired_files(&self) -> Vec<String> {
        let now = self.tree.now();
        let ephemerals = self.ephemerals();
        let registry = self.registry();
        let is_in_use =
            |id| registry.get(id).is_some_and(|lock| !lock.excludes() || registry.is_fenced(id));
        let mut missed = ephemerals.expired.iter().filter(|(_, (file, since))| {
            now < *since + LISTED_FOR && file.lock.is_none_or(is_in_use)
        });

        let describe = |(path, _): (&String, _)| {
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

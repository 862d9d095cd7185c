//! What a lost lock forbids: its holder and the holder's descendants cannot change the tree.
//! Nothing is looked up while no lock is lost.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use fuser::Errno;
use parking_lot::{Mutex, MutexGuard};
use znodefs::SessionId;

use super::claims::ClaimId;
use crate::caller::{Caller, exists, is_thread_of};
use crate::failure::{Failure, Result};
use crate::tree::Tree;

/// How many ended locks are remembered for the changes that were made under them.
const ENDED_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FenceKey {
    /// The file locks of an open file.
    File(u64),
    /// A znode that ends with an open file or a process.
    Znode(ClaimId),
}

/// A lock, and who holds it.
#[derive(Clone, Debug)]
pub(crate) struct Fence {
    /// The path of the locked file, or the path that was requested for the znode.
    pub path: Arc<str>,
    pub session: SessionId,
    /// Processes or threads. The first one that still runs is the holder.
    pub holders: [u32; 2],
    /// The file through which processes hold the lock after those have ended.
    pub inode: Option<u64>,
}

impl Fence {
    /// Returns whether the holder is among a process and its ancestors. It may read `/proc`.
    fn binds(&self, lineage: &[u32]) -> bool {
        let is_in_lineage =
            |holder: u32| lineage.iter().any(|one| *one == holder || is_thread_of(*one, holder));
        let has_open = |thread: &u32| {
            self.inode
                .is_some_and(|inode| Caller::of_thread(*thread).find_open(inode) == Some(true))
        };
        match self.holders.into_iter().find(|holder| exists(*holder)) {
            Some(holder) => is_in_lineage(holder),
            None => self.holders.into_iter().any(is_in_lineage) || lineage.iter().any(has_open),
        }
    }

    fn refusal(&self) -> Failure {
        let reason = "this lock was lost, so its holder may not change the tree (close the lock's \
                      file or end its process)";
        Failure::explained(Errno::ESTALE, &self.path, reason)
    }
}

/// When the pending changes of an open file began, and when their first commit did, as moments of
/// a [`FenceTable`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingSince {
    pub changed: u64,
    pub sent: Option<u64>,
}

/// The locks of this mount's programs. A state machine without I/O.
#[derive(Debug, Default)]
pub(crate) struct FenceTable {
    /// Counts the losses and ends of locks.
    moment: u64,
    session: SessionId,
    held: BTreeMap<FenceKey, Fence>,
    /// With the moment of the loss.
    lost: BTreeMap<FenceKey, (u64, Fence)>,
    /// With the moment of the end, and whether the lock was known to be lost then.
    ended: VecDeque<(u64, bool, Fence)>,
}

impl FenceTable {
    pub(crate) fn moment(&self) -> u64 {
        self.moment
    }

    /// Records the current session. The locks of all others are lost.
    fn enter(&mut self, session: SessionId) {
        if std::mem::replace(&mut self.session, session) != session {
            for key in self.held.keys().copied().collect::<Vec<_>>() {
                self.lose(key);
            }
        }
    }

    pub(crate) fn begin(&mut self, key: FenceKey, fence: Fence) {
        let is_lost = fence.session != self.session;
        self.held.insert(key, fence);
        if is_lost {
            self.lose(key);
        }
    }

    pub(crate) fn lose(&mut self, key: FenceKey) {
        if let Some(fence) = self.held.remove(&key) {
            self.moment += 1;
            self.lost.insert(key, (self.moment, fence));
        }
    }

    /// Records that a lock was given back, which is too late if it was lost.
    pub(crate) fn release(&mut self, key: FenceKey) {
        let held = self.held.remove(&key);
        self.remember(false, held);
    }

    /// Records that the file or process of a lock has ended.
    pub(crate) fn end(&mut self, key: FenceKey) {
        self.release(key);
        let lost = self.lost.remove(&key);
        self.remember(true, lost.map(|(_, fence)| fence));
    }

    /// Ends the lost znodes of a path for those that have taken it again.
    pub(crate) fn retake(&mut self, path: &str, lineage: &[u32]) {
        let is_retaken = |key: &FenceKey, fence: &Fence| {
            matches!(key, FenceKey::Znode(_))
                && *fence.path == *path
                && fence.holders.iter().any(|holder| lineage.contains(holder))
        };
        let retaken = self.lost.iter().filter(|(key, (_, fence))| is_retaken(key, fence));
        for key in retaken.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.end(key);
        }
    }

    fn remember(&mut self, was_lost: bool, fence: Option<Fence>) {
        let Some(fence) = fence else { return };
        self.moment += 1;
        self.ended.truncate(ENDED_MAX - 1);
        self.ended.push_front((self.moment, was_lost, fence));
    }

    /// Returns the lost locks under which pending changes may have been made, each with whether
    /// those are older than the loss, and so were never checked against it.
    fn suspects(&self, since: PendingSince) -> Vec<(bool, Fence)> {
        let lost = self.lost.values().map(|(at, fence)| (*at > since.changed, fence.clone()));
        let ended = self.ended.iter().take_while(|(at, ..)| *at > since.changed);
        // A program can give up a lock whose loss the mount has not noticed yet.
        let ended = ended.filter(|(at, was_lost, fence)| {
            *was_lost || fence.session != self.session && since.sent.is_some_and(|sent| *at > sent)
        });
        lost.chain(ended.map(|(.., fence)| (true, fence.clone()))).collect()
    }
}

/// Checks changes against a [`FenceTable`].
pub(crate) struct Fences {
    tree: Tree,
    is_enabled: bool,
    table: Mutex<FenceTable>,
}

impl Fences {
    pub(crate) fn new(tree: Tree, is_enabled: bool) -> Fences {
        Fences { tree, is_enabled, table: Mutex::default() }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, FenceTable> {
        let mut table = self.table.lock();
        table.enter(self.tree.live_session());
        table
    }

    /// Makes a change of a caller who has not lost a lock. A change that takes the znode
    /// `retaken` again is allowed.
    pub(crate) async fn guard<T>(
        &self,
        caller: Caller,
        retaken: Option<&str>,
        change: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (suspects, session) = self.select(|table| {
            let lost = table.lost.iter().filter(|(key, (_, fence))| {
                matches!(key, FenceKey::File(_)) || retaken != Some(&*fence.path)
            });
            lost.map(|(_, (_, fence))| (false, fence.clone())).collect()
        });
        check(caller, suspects).await?;
        self.tree.bound_to(session, change).await
    }

    /// Commits changes that `opener` has not made under a lost lock. If that process has ended,
    /// only changes that were made after every loss are safe.
    pub(crate) async fn guard_commit<T>(
        &self,
        opener: u32,
        since: PendingSince,
        commit: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (suspects, session) = self.select(|table| table.suspects(since));
        check(Caller::of_thread(opener), suspects).await?;
        self.tree.bound_to(session, commit).await
    }

    /// Returns lost locks, and the session that must not end before the change is sent.
    fn select(
        &self,
        lost: impl FnOnce(&FenceTable) -> Vec<(bool, Fence)>,
    ) -> (Vec<(bool, Fence)>, Option<SessionId>) {
        if !self.is_enabled {
            return (Vec::new(), None);
        }
        let table = self.table();
        (lost(&table), (!table.held.is_empty()).then_some(table.session))
    }
}

async fn check(caller: Caller, suspects: Vec<(bool, Fence)>) -> Result<()> {
    if suspects.is_empty() {
        return Ok(());
    }
    let refusal = caller.inspect(move |_| {
        let (lineage, has_ended) = (caller.lineage(), caller.thread != 0 && !exists(caller.thread));
        let binds =
            |(is_older, fence): &&(bool, Fence)| *is_older && has_ended || fence.binds(&lineage);
        suspects.iter().find(binds).map(|(_, fence)| fence.refusal())
    });
    refusal.await.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: FenceKey = FenceKey::File(1);

    fn holding() -> FenceTable {
        let mut table = FenceTable::default();
        table.enter(SessionId(1));
        let fence =
            Fence { path: "/l".into(), session: SessionId(1), holders: [7, 7], inode: None };
        table.begin(KEY, fence);
        table
    }

    fn suspects(table: &FenceTable, changed: u64, sent: Option<u64>) -> usize {
        table.suspects(PendingSince { changed, sent }).len()
    }

    #[test]
    fn a_lost_lock_binds_until_it_ends_and_its_changes_for_ever() {
        let mut table = holding();
        assert_eq!(suspects(&table, 0, None), 0);
        table.enter(SessionId(2));
        table.release(KEY);
        let during = table.moment();
        assert_eq!(suspects(&table, during, None), 1, "an unlock is too late");
        table.end(KEY);
        assert_eq!([during, table.moment()].map(|at| suspects(&table, at, None)), [1, 0]);
    }

    #[test]
    fn a_commit_that_outlasts_its_lock_stays_in_the_session() {
        let mut table = holding();
        table.end(KEY);
        assert_eq!(suspects(&table, 0, Some(0)), 0);
        table.enter(SessionId(2));
        assert_eq!(suspects(&table, 0, Some(0)), 1);
        assert_eq!(suspects(&table, 0, Some(table.moment())), 0, "it began without the lock");
    }
}

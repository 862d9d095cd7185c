//! Drives the [`Claims`]: follows the session and the deletions by other clients, and checks and
//! records removals.

pub(crate) mod saved;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use fuser::Errno;
use parking_lot::{Mutex, MutexGuard};
use znodefs::client::Operations;
use znodefs::{Stat, Zxid};

use super::Locks;
use super::claims::{Claim, ClaimId, Claims, ids};
use super::holder::PASSING;
use crate::caller::held_file::HeldFile;
use crate::caller::processes::{Opening, ProcessId, Processes};
use crate::failure::{Failure, Result};
use crate::tree::Tree;

/// Returns the open files of an inode.
pub(super) type Openings = Arc<dyn Fn(u64) -> Vec<Opening> + Send + Sync>;

/// The locks that programs hold through this mount.
pub(crate) struct Holdings {
    pub tree: Tree,
    pub locks: Locks,
    pub(super) claims: Arc<Mutex<Claims>>,
    pub processes: Arc<dyn Processes>,
    pub(super) openings: Openings,
    /// The device of the mount.
    pub device: OnceLock<u64>,
    /// False with `-o nofence`.
    pub(super) is_fencing: bool,
    /// The number of the tree's doubts that were checked.
    pub(super) verified: AtomicU64,
    unfinished: saved::Unfinished,
}

impl Holdings {
    pub(crate) fn new(
        tree: Tree,
        processes: Arc<dyn Processes>,
        openings: Openings,
        is_fencing: bool,
    ) -> Holdings {
        let claims = Arc::<Mutex<Claims>>::default();
        Holdings {
            locks: Locks::new(&tree, claims.clone()),
            tree,
            claims,
            processes,
            openings,
            device: OnceLock::new(),
            is_fencing,
            verified: AtomicU64::new(0),
            unfinished: saved::Unfinished::default(),
        }
    }

    pub(crate) fn claims(&self) -> MutexGuard<'_, Claims> {
        let mut claims = self.claims.lock();
        claims.enter(self.tree.live_session());
        claims
    }

    /// Returns an open file through which a thread or process takes a lock now.
    pub(crate) fn held_file(&self, opening: Opening, thread: u32) -> HeldFile {
        let locking = Opening { thread, time: self.processes.now(), ..opening };
        HeldFile { device: self.device.get().copied(), opening, locking }
    }

    /// Records a deletion that a server has reported.
    pub(crate) fn note_deleted(self: &Arc<Self>, path: &str, zxid: Option<Zxid>) {
        let gone = self.claims().note_gone(path, zxid);
        self.review(gone);
    }

    /// Call it whenever the connection or the session changes.
    pub(crate) fn review_all(self: &Arc<Self>) {
        self.tree.doubt();
        let all = ids(self.claims().all());
        self.review(all);
    }

    /// Finds out which of these locks are lost, and settles who holds them at this moment.
    pub(crate) fn review(self: &Arc<Self>, mut reviewed: Vec<ClaimId>) {
        if reviewed.is_empty() {
            return;
        }
        let holdings = self.clone();
        tokio::spawn(async move {
            // If it fails, the next change tries again.
            if holdings.tree.is_connected() {
                let _ = holdings.verify().await;
            }
            reviewed.retain(|id| holdings.claims().get(*id).is_some_and(Claim::is_lost));
            holdings.survey(0, |_| reviewed.clone()).await;
            holdings.tree.sleep(PASSING).await;
            holdings.survey(0, |_| reviewed).await;
        });
    }

    /// Fails if a thread that removes or replaces a znode is an earlier holder of its name.
    pub(crate) async fn check_not_late(&self, thread: u32, path: &str, found: &Stat) -> Result<()> {
        if !self.claims().has_earlier(path, found) {
            return Ok(());
        }
        self.claims().note_gone(path, Some(found.czxid));
        let own = self.survey(thread, |claims| ids(claims.at(path))).await;
        let reason = "this lock was lost and has another holder now (to break it, remove it on \
                      another mount or with `znode rm`)";
        match own.iter().any(|tenure| self.claims().protects(tenure.id, found)) {
            true => Err(Failure::explained(Errno::ESTALE, path, reason)),
            false => Ok(()),
        }
    }

    /// Returns whether this mount holds a znode, for `process` if a name has one.
    pub(crate) fn holds(&self, path: &str, found: &Stat, process: Option<ProcessId>) -> bool {
        match self.claims().held(path, found).and_then(Claim::znode) {
            Some(znode) => process.is_none() || process == znode.process,
            None => process.is_none() && self.tree.own_session(found).is_some(),
        }
    }

    /// Removes or renames the znodes at and below a path in the session that holds them. Returns the
    /// claim of the path, with whether the thread acts for its holder.
    async fn leave<T>(
        &self,
        thread: u32,
        path: &str,
        change: impl Future<Output = Result<T>>,
    ) -> Result<(T, Option<(ClaimId, bool)>)> {
        let held = self.claims().within(path);
        let Some(first) = held.first().copied() else { return Ok((change.await?, None)) };
        let own = self.claims().at(path).any(|claim| claim.tenure.id == first).then_some(first);
        let mark = |is_leaving| {
            for id in &held {
                self.claims().get_mut(*id).into_iter().for_each(|it| it.is_leaving = is_leaving);
            }
        };
        mark(true);
        let change = self.tree.bound_to(Some(self.tree.live_session()), change);
        let survey = self.survey(thread, |_| own.into_iter().collect());
        let (result, tenures) = tokio::join!(biased; change, survey);
        mark(false);
        // Deletions by others were ignored meanwhile.
        let result = result.inspect_err(|_| self.tree.doubt())?;
        Ok((result, own.map(|id| (id, !tenures.is_empty()))))
    }

    /// Records that a znode was removed. Returns its claim if its holder has given it back; any other
    /// process has broken the lock.
    fn removed(self: &Arc<Self>, claim: Option<(ClaimId, bool)>) -> Option<Claim> {
        let (id, is_holder) = claim?;
        if is_holder {
            return self.claims().end(id);
        }
        self.claims().note_deleted(id);
        self.review(vec![id]);
        None
    }

    /// Removes a znode, and returns its claim if that has ended. A thread that `names_holder` with
    /// `@pid=N` acts for process N.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        thread: u32,
        path: &str,
        names_holder: bool,
        removal: impl Future<Output = Result<()>>,
    ) -> Result<Option<Claim>> {
        let znode = self.claims().at(path).rfind(|it| !it.is_lost()).and_then(Claim::own_znode);
        let ((), claim) =
            self.leave(thread, path, self.tree.unless_replaced(znode, removal)).await?;
        let is_named = |id| {
            names_holder && self.claims().get(id).is_some_and(|it| it.lock.holder.is_one_process())
        };
        let ended = self.removed(claim.map(|(id, is_holder)| (id, is_holder || is_named(id))));
        // The holder of a broken lock may end as soon as the call returns.
        self.survey(0, |_| claim.map(|(id, _)| id).into_iter().collect()).await;
        Ok(ended)
    }

    /// Moves the claims of a rename, which returns the new stats. With `keeps_target`, the source's
    /// data moves into the znode of the target.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        thread: u32,
        (from, to): (&str, &str),
        keeps_target: bool,
        rename: impl Future<Output = Result<Option<HashMap<String, Stat>>>>,
    ) -> Result<Option<HashMap<String, Stat>>> {
        let renamed = self.leave(thread, to, self.leave(thread, from, rename)).await?;
        let ((Some(stats), source), target) = renamed else { return Ok(None) };
        self.removed(if keeps_target { source } else { target });
        self.claims().moved(from, to, &stats);
        // Another process has moved the lock out of the way.
        self.removed(source.filter(|(_, is_holder)| !is_holder));
        Ok(Some(stats))
    }
}

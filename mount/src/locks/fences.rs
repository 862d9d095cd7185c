//! Finds out for which holders a caller acts, and refuses the changes of those that have lost a
//! lock. No process is looked at for a change while no lock is lost.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::Errno;
use znodefs::ErrorCode;
use znodefs::client::{Error, Operations};

use super::claims::{Claim, ClaimId, Claims, Lock, Tenure, ids};
use super::holdings::{Holdings, Openings};
use crate::caller::held_file::HeldFile;
use crate::caller::processes::inspect;
use crate::failure::{Failure, Result};
use crate::tree::Condition;

/// Returns all open files of these inodes. Locks were taken through those in `locked`.
fn open_files(
    inodes: impl Iterator<Item = u64>,
    openings: &Openings,
    locked: &[HeldFile],
) -> BTreeMap<u64, Vec<HeldFile>> {
    let locked: HashMap<_, _> = locked.iter().map(|it| (it.opening, it.locking)).collect();
    let file = |opening| HeldFile {
        device: None,
        opening,
        locking: *locked.get(&opening).unwrap_or(&opening),
    };
    inodes.map(|inode| (inode, openings(inode).into_iter().map(file).collect())).collect()
}

impl Holdings {
    /// Returns those of the selected locks for whose holders a thread acts.
    pub(crate) async fn survey(
        &self,
        thread: u32,
        select: impl FnOnce(&Claims) -> Vec<ClaimId>,
    ) -> Vec<Arc<Tenure>> {
        let selected = select(&self.claims());
        if selected.is_empty() {
            return Vec::new();
        }
        let claims = self.claims.clone();
        let openings = self.openings.clone();
        let findings = inspect(&self.processes, move |processes| {
            let lineage = processes.lineage(thread);
            let claims = claims.lock();
            let matters =
                |it: &&Claim| !it.lock.holder.is_foreign(it.is_lost(), processes, &lineage);
            let mut locks = BTreeMap::new();
            for claim in selected.into_iter().filter_map(|id| claims.get(id)).filter(matters) {
                let related = claims.retakes(claim).chain([claim]);
                locks.extend(related.map(|it| (it.tenure.id, it.lock.clone())));
            }
            let locked: Vec<_> = claims.fenced().filter_map(|it| it.lock.holder.file()).collect();
            drop(claims);
            let inodes = locks.values().filter_map(|lock| Some(lock.holder.file()?.opening.inode));
            let openings = open_files(inodes, &openings, &locked);
            let find = |lock: Lock| lock.holder.find(lock.since, processes, &lineage, &openings);
            locks.into_iter().map(|(id, lock)| (id, find(lock))).collect()
        });
        let findings = findings.await;
        self.claims().settle(findings)
    }

    /// Returns the fenced locks under which a thread writes.
    pub(crate) async fn tenures_of(&self, thread: u32) -> Vec<Arc<Tenure>> {
        let counts = |claim: &&Claim| self.is_fencing || !claim.is_lost();
        self.survey(thread, |claims| ids(claims.fenced().filter(counts))).await
    }

    /// Returns the fenced locks that a thread has lost.
    pub(crate) async fn lost_by(&self, thread: u32) -> Vec<Arc<Tenure>> {
        let is_lost = |claim: &&Claim| self.is_fencing && claim.is_lost();
        let mut lost = self.survey(thread, |claims| ids(claims.fenced().filter(is_lost))).await;
        lost.retain(|tenure| self.has_lost(tenure));
        lost
    }

    pub(crate) fn has_lost(&self, tenure: &Tenure) -> bool {
        self.is_fencing && tenure.is_lost(self.tree.live_session())
    }

    /// Fails if one of these locks was lost. `path` is logged if its claim has ended.
    pub(crate) fn check_kept(&self, tenures: &[Arc<Tenure>], path: &str) -> Result<()> {
        let Some(lost) = tenures.iter().find(|tenure| self.has_lost(tenure)) else { return Ok(()) };
        let reason = "this lock was lost, so its holder may not change the tree (remove or unlock \
                      it, close its file, or end its process)";
        Err(match self.claims().get(lost.id) {
            Some(claim) => Failure::explained(Errno::ESTALE, &claim.lock.path, reason),
            None => Failure::explained(Errno::ESTALE, path, "written under a lock that was lost"),
        })
    }

    /// Makes a change of a thread that has lost no lock, or creates the lost znode `retaken` again.
    pub(crate) async fn guard<T>(
        self: &Arc<Self>,
        thread: u32,
        retaken: Option<String>,
        change: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if !self.is_fencing || self.claims().fenced().next().is_none() {
            return change.await;
        }
        let holdings = self.clone();
        let condition = Condition::new(move || {
            let holdings = holdings.clone();
            let retaken = retaken.clone();
            async move { holdings.check(thread, retaken.as_deref()).await }
        });
        condition.check().await?;
        // A killed caller cannot be recognized any more.
        let session = Some(self.tree.live_session()).filter(|session| session.0 != 0);
        self.tree.bound_to(session, condition.applied_to(change)).await
    }

    async fn check(&self, thread: u32, retaken: Option<&str>) -> Result<()> {
        let losses = || self.claims().fenced().filter(|claim| claim.is_lost()).count();
        loop {
            self.verify().await?;
            let before = losses();
            let lost = self.lost_by(thread).await;
            if !lost.is_empty() && !self.is_retaking(thread, retaken).await {
                self.check_kept(&lost, "")?;
            }
            if losses() <= before && self.is_verified() {
                return Ok(());
            }
        }
    }

    /// Returns whether a thread has lost a lock of this name, even one that it has given back.
    async fn is_retaking(&self, thread: u32, requested: Option<&str>) -> bool {
        let is_it = |claim: &&Claim| {
            claim.is_lost()
                && claim.znode().is_some_and(|znode| Some(&*znode.requested) == requested)
        };
        let own = self.survey(thread, |claims| ids(claims.all().filter(is_it))).await;
        own.iter().any(|tenure| self.has_lost(tenure))
    }

    /// Commits changes of a file that were made under these locks, unless one is lost.
    pub(crate) async fn guard_commit<T>(
        self: &Arc<Self>,
        tenures: &[Arc<Tenure>],
        path: &Arc<str>,
        commit: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if !self.is_fencing || tenures.is_empty() {
            return commit.await;
        }
        let shared = Arc::new((self.clone(), tenures.to_vec(), path.clone()));
        let condition = Condition::new(move || {
            let shared = shared.clone();
            async move {
                let (holdings, tenures, path) = &*shared;
                holdings.check_kept(tenures, path)?;
                holdings.verify().await?;
                holdings.check_kept(tenures, path)
            }
        });
        condition.applied_to(commit).await
    }

    fn is_verified(&self) -> bool {
        self.verified.load(Ordering::Relaxed) == self.tree.doubts()
    }

    /// Asks the servers which fenced locks still exist, if there is a doubt.
    pub(crate) async fn verify(&self) -> Result<()> {
        while !self.is_verified() {
            let doubts = self.tree.doubts();
            match self.find_broken().await {
                Ok(()) => drop(self.verified.fetch_max(doubts, Ordering::Relaxed)),
                Err(error) if error == Error::SessionExpired || error.is_outcome_unknown() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn find_broken(&self) -> Result<(), Error> {
        let held: Vec<_> = {
            let claims = self.claims();
            let held = claims.fenced().filter(|claim| !claim.is_lost() && !claim.is_leaving);
            held.map(|claim| (claim.tenure.id, claim.znode().map(|_| claim.lock.path.clone())))
                .collect()
        };
        if held.is_empty() {
            return Ok(());
        }
        // The next server may lag.
        self.tree.sync("/").await?;
        let znodes = held.iter().filter_map(|(id, path)| Some((*id, path.as_ref()?)));
        let asked: Vec<_> =
            znodes.map(|(id, path)| (id, path, self.tree.exists(path, false))).collect();
        for (id, path, found) in asked {
            let found = match found.await {
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => continue,
                found => found?,
            };
            let is_broken = |claim: &Claim| {
                !claim.is_leaving
                    && claim.lock.path == *path
                    && found.is_none_or(|it| !claim.is(&it))
            };
            let mut claims = self.claims();
            if claims.get(id).is_some_and(is_broken) {
                claims.note_deleted(id);
            }
        }
        self.locks.find_broken().await
    }
}

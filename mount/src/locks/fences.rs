//! Determines which lock holders a caller acts for, and rejects its changes if one of them has lost
//! a lock. A change needs to inspect processes only while some lock is lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::Errno;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::holder::LockedFile;
use znodefs_mount_core::locks::registry::{By, Fence, Lock, LockId, LockKind, Registry, ids};
use znodefs_wire::ErrorCode;

use super::related::Extent;
use super::{Locks, Openings, holder};
use crate::caller::descriptors::Scans;
use crate::caller::processes::inspect;
use crate::failure::{Failure, Result};
use crate::tree::{Condition, Target};

/// With up to this many fenced locks in the mount, a change's multi checks that all of them still
/// exist. That is faster than finding out from `/proc` which ones the caller holds.
const UNINSPECTED_MAX: usize = 8;
/// If the caller's ancestry leaves up to this many locks that it may hold, a change's multi checks
/// them all. With more, the caller's descriptors are inspected too.
const RELATED_MAX: usize = 128;

/// Returns all open files of these inodes. Those in `locked` keep the thread and the time of their
/// lock; for the others, the open counts instead.
fn open_files(
    inodes: impl Iterator<Item = InodeNo>,
    openings: &Openings,
    locked: &[LockedFile],
) -> BTreeMap<InodeNo, Vec<LockedFile>> {
    let locked: HashMap<_, _> = locked.iter().map(|file| (file.opening, file.locking)).collect();
    let file = |opening| LockedFile {
        device: None,
        opening,
        locking: *locked.get(&opening).unwrap_or(&opening),
    };
    inodes.map(|inode| (inode, openings(inode).into_iter().map(file).collect())).collect()
}

impl Locks {
    /// Returns the fences of the locks, among those from `select`, that a thread's process or one
    /// of its ancestors holds.
    ///
    /// Also records the holders that the search finds. With `NO_THREAD` that is its only effect.
    pub(crate) async fn held_by(
        &self,
        thread: ThreadId,
        select: impl FnOnce(&Registry) -> Vec<LockId>,
    ) -> Vec<Arc<Fence>> {
        let selected = select(&self.registry());
        if selected.is_empty() {
            return Vec::new();
        }

        let registry = self.registry.clone();
        let openings = self.openings.clone();
        let findings = inspect(&self.processes, move |processes| {
            let lineage = processes.lineage(thread);

            // Leave out the locks that the lineage alone rules out. A lock that has been taken again
            // after its loss is judged together with the later ones.
            let registry = registry.lock();
            let matters = |lock: &&Lock| {
                !holder::is_foreign(&lock.holder, lock.is_lost(), processes, &lineage)
            };
            let mut locks = BTreeMap::new();
            for lock in selected.into_iter().filter_map(|id| registry.get(id)).filter(matters) {
                let related = registry.retakes(lock).chain([lock]);
                locks.extend(related.map(|lock| (lock.id(), lock.clone())));
            }
            let files = locks.values().filter_map(|lock| lock.holder.file());
            let inodes: BTreeSet<_> = files.map(|file| file.opening.inode).collect();
            let locked = inodes.iter().flat_map(|inode| registry.find(By::Inode(*inode)));
            let locked: Vec<_> = locked.filter_map(|lock| lock.holder.file()).collect();
            drop(registry);

            // Reading descriptors is slow, so do it with the registry unlocked.
            let openings = open_files(inodes.into_iter(), &openings, &locked);
            let scans = &mut Scans::default();
            let mut find = |lock: Lock| {
                holder::find(&lock.holder, lock.since, processes, scans, &lineage, &openings)
            };
            locks.into_iter().map(|(id, lock)| (id, find(lock))).collect()
        });
        let findings = findings.await;
        self.registry().settle(findings)
    }

    /// Returns a superset of the fenced locks that a thread holds, with little reading of `/proc`.
    async fn possibly_held_by(&self, thread: ThreadId, extent: Extent) -> Vec<LockId> {
        let mut kept = self.related_to(thread, extent).await;
        {
            let registry = self.registry();
            kept.retain(|id| registry.get(*id).is_some_and(|lock| !lock.is_lost()));
        }
        if kept.len() <= UNINSPECTED_MAX {
            return kept;
        }

        let registry = self.registry.clone();
        let related = inspect(&self.processes, move |processes| {
            let lineage = processes.lineage(thread);
            let registry = registry.lock();
            let kept = kept.into_iter().filter_map(|id| registry.get(id));
            let is_lost = false;
            ids(kept.filter(|lock| !holder::is_foreign(&lock.holder, is_lost, processes, &lineage)))
        });
        let related = related.await;

        if related.len() <= RELATED_MAX {
            return related;
        }
        self.held_by(thread, |_| related).await.iter().map(|fence| fence.id).collect()
    }

    /// Like [`Locks::held_by`] for the fenced locks that `counts` selects `among` these. A lock without a PID in
    /// a lock area is fenced only while the process that took it runs; after that, this unfences
    /// and omits it.
    async fn fenced_for(
        &self,
        thread: ThreadId,
        among: Vec<LockId>,
        counts: impl Fn(&Lock) -> bool,
    ) -> Vec<Arc<Fence>> {
        let select = |registry: &Registry| {
            let fenced = among.iter().filter(|id| registry.is_fenced(**id));
            let fenced = fenced.filter_map(|id| registry.get(*id));
            ids(fenced.filter(|lock| lock.excludes() && counts(lock)))
        };
        // Read the processes that took the locks before the await, during which another call may
        // unfence a lock.
        let mut takers = self.registry().takers(&among);
        let mut fences = self.held_by(thread, select).await;

        // Check a taker in `/proc` only if its lock concerns the caller, or if the process seems to
        // be gone.
        takers.retain(|(id, taker)| {
            fences.iter().any(|fence| fence.id == *id)
                || !self.processes.is_thread_of(taker.pid, ThreadId::main_of(taker.pid))
        });
        if !takers.is_empty() {
            let ended = inspect(&self.processes, move |processes| {
                takers.retain(|(_, taker)| !processes.runs(*taker));
                takers
            });
            for (id, _) in ended.await {
                self.registry().taker_ended(id);
                fences.retain(|fence| fence.id != id);
            }
        }
        fences
    }

    /// Returns the fences of the locks under which a thread writes.
    pub(crate) async fn fences_of(&self, thread: ThreadId) -> Vec<Arc<Fence>> {
        let related = self.related_to(thread, Extent::All).await;
        self.fenced_for(thread, related, |lock| self.is_fencing || !lock.is_lost()).await
    }

    /// Returns the fences of the locks that a thread has lost.
    pub(crate) async fn lost_by(&self, thread: ThreadId) -> Vec<Arc<Fence>> {
        let among = self.few().unwrap_or_else(|| ids(self.registry().find(By::Loss)));
        let mut lost =
            self.fenced_for(thread, among, |lock| self.is_fencing && lock.is_lost()).await;
        lost.retain(|fence| self.has_lost(fence));
        lost
    }

    pub(crate) fn has_lost(&self, fence: &Fence) -> bool {
        self.is_fencing && fence.is_raised(self.tree.live_session())
    }

    /// Fails with `ESTALE` if the lock of one of these fences was lost. The log names the lock, or
    /// `path` if the lock has left the registry.
    pub(crate) fn check_kept(&self, fences: &[Arc<Fence>], path: &str) -> Result<()> {
        let Some(lost) = fences.iter().find(|fence| self.has_lost(fence)) else { return Ok(()) };
        let reason = "this lock was lost, so its holder may not change the tree (remove or unlock \
                      it, close its file, or end its process)";
        Err(match self.registry().get(lost.id) {
            Some(lock) => Failure::explained(Errno::ESTALE, &lock.path, reason),
            None => Failure::explained(Errno::ESTALE, path, "written under a lock that was lost"),
        })
    }

    /// Runs `change` unless the thread has lost a lock. Even then it may take that lock again:
    /// `retaken` is the path of the lock that the change creates, if any. `extent` says which of its
    /// locks the servers check too.
    pub(crate) async fn guard<T>(
        self: &Arc<Self>,
        thread: ThreadId,
        retaken: Option<String>,
        extent: Extent,
        change: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if self.registry().all().next().is_none() {
            return change.await;
        }
        let change = Box::pin(self.track(thread, change));
        if !self.is_fencing || self.registry().fenced().next().is_none() {
            return change.await;
        }

        let locks = self.clone();
        let own = self.possibly_held_by(thread, extent).await;
        let condition = Condition::new(move || {
            let locks = locks.clone();
            let retaken = retaken.clone();
            let own = own.clone();
            async move {
                let znodes = locks.znodes_of(own);
                locks.check(thread, retaken.as_deref()).await.map(|()| znodes)
            }
        });
        condition.check().await?;

        // Bind the change to this session: a retry in the next one could not tell whether a caller
        // that was killed meanwhile has lost a lock.
        let session = Some(self.tree.live_session()).filter(|session| session.0 != 0);
        self.tree.bound_to(session, condition.applied_to(change)).await
    }

    /// Fails with `ESTALE` if a thread has lost a lock, unless it is taking that lock again. Starts
    /// over if a further lock may have been lost during the check.
    async fn check(&self, thread: ThreadId, retaken: Option<&str>) -> Result<()> {
        let losses = || self.registry().find(By::Loss).count();
        loop {
            self.verify().await?;
            let before = losses();
            let lost = self.lost_by(thread).await;
            if !lost.is_empty() && !self.is_retaking(thread, retaken).await {
                Box::pin(self.note_refusal(thread, &lost)).await;
                self.check_kept(&lost, "")?;
            }
            if losses() <= before && self.is_verified() {
                return Ok(());
            }
        }
    }

    /// Returns whether a thread has lost a lock that it had created as `requested`, even if it has
    /// tried to remove the lock since.
    async fn is_retaking(&self, thread: ThreadId, requested: Option<&str>) -> bool {
        let is_requested = |lock: &&Lock| {
            lock.is_lost() && lock.znode().is_some_and(|znode| Some(&*znode.requested) == requested)
        };
        let own = self.held_by(thread, |registry| ids(registry.all().filter(is_requested))).await;
        own.iter().any(|fence| self.has_lost(fence))
    }

    /// Commits changes of a file that were made under these locks, unless one is lost.
    pub(crate) async fn guard_commit<T>(
        self: &Arc<Self>,
        fences: &[Arc<Fence>],
        path: &Arc<str>,
        commit: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if !self.is_fencing || fences.is_empty() {
            return commit.await;
        }
        let shared = Arc::new((self.clone(), fences.to_vec(), path.clone()));
        let condition = Condition::new(move || {
            let shared = shared.clone();
            async move {
                let (locks, fences, path) = &*shared;
                locks.check_kept(fences, path)?;
                locks.verify().await?;
                let znodes = locks.znodes_of(fences.iter().map(|fence| fence.id));
                locks.check_kept(fences, path).map(|()| znodes)
            }
        });
        condition.applied_to(commit).await
    }

    /// Returns the znodes of held locks, with paths that ignore the chroot. A change's multi checks
    /// that they still exist, since the watch event for a deletion by another client may not have
    /// arrived yet.
    fn znodes_of(&self, locks: impl IntoIterator<Item = LockId>) -> Vec<Target> {
        let table = self.queues.table();
        let registry = self.registry();
        let held = locks.into_iter().filter_map(|id| registry.get(id));
        let znode = |lock: &Lock| match &lock.kind {
            LockKind::File(key, _) => Some(Target::unique(&table.held(*key)?.contender)),
            LockKind::Znode(znode) => {
                Some(Target::at(&*lock.path, znode.czxid?).absolute(&self.tree))
            }
        };
        held.filter(|lock| !lock.is_lost() && !lock.is_leaving).filter_map(znode).collect()
    }

    fn is_verified(&self) -> bool {
        self.verified.load(Ordering::Relaxed) == self.tree.event_gaps()
    }

    /// Asks the servers which fenced locks still exist, if a deletion may have been missed.
    pub(crate) async fn verify(&self) -> Result<()> {
        while !self.is_verified() {
            let event_gaps = self.tree.event_gaps();
            match self.find_broken().await {
                Ok(()) => {
                    self.verified.fetch_max(event_gaps, Ordering::Relaxed);
                }
                Err(error) if error == Error::SessionExpired || error.is_outcome_unknown() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Marks the fenced locks whose znodes are gone as lost.
    async fn find_broken(&self) -> Result<(), Error> {
        let is_held = |lock: &&Lock| !lock.is_lost() && !lock.is_leaving;
        let held: Vec<_> = self.registry().fenced().filter(is_held).cloned().collect();
        if held.is_empty() {
            return Ok(());
        }

        // After a reconnection, the server may not have applied the deletion yet.
        self.tree.sync("/").await?;
        let znodes = held.iter().filter(|lock| lock.znode().is_some());
        let asked: Vec<_> = znodes
            .map(|lock| (lock.id(), &lock.path, self.tree.exists(&lock.path, false)))
            .collect();

        for (id, path, found) in asked {
            let found = match found.await {
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => continue,
                found => found?,
            };
            let is_broken = |lock: &Lock| {
                !lock.is_leaving && lock.path == *path && found.is_none_or(|stat| !lock.is(&stat))
            };
            let mut registry = self.registry();
            if registry.get(id).is_some_and(is_broken) {
                registry.lose_znode(id);
            }
        }

        self.queues.find_broken().await
    }
}

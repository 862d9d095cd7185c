//! The locks that programs take through this mount. The [`Registry`] records each [`Lock`] with its
//! [`holder`], and [`fences`] stop a holder that has lost its lock. File locks wait in [`queues`].
//! Start with "Life of a lock" in `mount/README.md`.

pub(crate) mod ephemerals;
mod fences;
pub(crate) mod holder;
mod in_flight;
pub(crate) mod leftovers;
pub(crate) mod queues;
mod refusals;
pub(crate) mod related;
pub(crate) mod saved;
mod stop;
pub(crate) mod take_back;
pub(crate) mod unfenced;
pub(crate) mod warnings;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_common::program::log::Limiter;
use znodefs_mount_core::kernel::{InodeNo, NO_THREAD, ThreadId};
use znodefs_mount_core::locks::ephemerals::{Ephemeral, Ephemerals};
use znodefs_mount_core::locks::holder::{HOLDER_GRACE_PERIOD, LockedFile};
use znodefs_mount_core::locks::registry::{Lock, LockId, Registry, ids};
use znodefs_mount_core::process::{Opening, ProcessId};
use znodefs_mount_core::rename::NewStats;
use znodefs_mount_core::znode::OwnZnode;
use znodefs_wire::{Stat, Zxid};

use crate::caller::processes::Processes;
use crate::failure::{Attempt, Failure, Result};
use crate::kernel::mutex::{Mutex, MutexGuard, order};
use crate::tree::{CallProgress, Tree};
use queues::Queues;

/// Returns the open files of an inode.
type Openings = Arc<dyn Fn(InodeNo) -> Vec<Opening> + Send + Sync>;

/// Keeps the [`Registry`] in step with the session, with removals, and with other clients.
pub(crate) struct Locks {
    pub tree: Tree,
    pub queues: Queues,
    registry: Arc<Mutex<Registry, order::Registry>>,
    pub processes: Arc<dyn Processes>,
    openings: Openings,
    /// The `st_dev` of the mount, by which its files are recognized in `/proc`.
    pub device: OnceLock<u64>,
    /// False with `-o nofence`.
    is_fencing: bool,
    /// The value of `Tree::event_gaps` when the locks were last checked with the servers. If it has
    /// risen since, a deletion may have gone unreported, and the locks need a new check.
    verified: AtomicU64,
    /// Cloned by each task that a successor could not continue. A take-over waits until no clone is
    /// left.
    background_tasks: Arc<()>,
    deletions: Mutex<Vec<Weak<OwnZnode>>>,
    in_flight: Mutex<Vec<in_flight::InFlight>>,
    creations: Mutex<Vec<take_back::Creation>>,
    leftovers: Mutex<leftovers::Leftovers>,
    ephemerals: Mutex<Ephemerals, order::Ephemerals>,
    refusals: Mutex<refusals::Refusals>,
    warnings: Mutex<Limiter<(warnings::Topic, String)>>,
}

/// What a rename does to the lifetime of its source, which may be ephemeral or have a TTL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Continues,
    /// The source stops being ephemeral, and so stops being a lock.
    BecomesPersistent,
    /// The source gets the lifetime of its new name.
    Inherited,
}

/// A rename, as far as it concerns locks.
pub(crate) struct LockRename<'a> {
    pub from: &'a str,
    pub to: &'a str,
    /// Whether the source's data moves into the target's znode.
    pub keeps_target: bool,
    pub lifetime: Lifetime,
}

/// For whom a removal acts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remover {
    Caller,
    /// The process N of a name with `@pid=N`, for which any thread may act.
    NamedProcess,
}

/// A lock whose znode a local thread has removed or renamed.
#[derive(Clone, Copy)]
struct RemovedLock {
    id: LockId,
    is_by_holder: bool,
}

impl Locks {
    pub(crate) fn new(
        tree: Tree,
        processes: Arc<dyn Processes>,
        openings: Openings,
        is_fencing: bool,
    ) -> Locks {
        let registry = Arc::<Mutex<Registry, order::Registry>>::default();
        Locks {
            queues: Queues::new(&tree, registry.clone(), processes.clone()),
            tree,
            registry,
            processes,
            openings,
            device: OnceLock::new(),
            is_fencing,
            verified: AtomicU64::new(0),
            background_tasks: Arc::default(),
            deletions: Mutex::default(),
            in_flight: Mutex::default(),
            creations: Mutex::default(),
            leftovers: Mutex::default(),
            ephemerals: Mutex::default(),
            refusals: Mutex::default(),
            warnings: Mutex::new(Limiter::once_per_minute()),
        }
    }

    /// Locks the registry. If the session has changed, its locks are first marked as lost.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        let mut registry = self.registry.lock();
        registry.enter(self.tree.live_session());
        registry
    }

    /// Describes the open file through which a thread or process is taking a lock now.
    pub(crate) fn locked_file(&self, opening: Opening, thread: ThreadId) -> LockedFile {
        let locking = Opening { thread, time: self.processes.now(), ..opening };
        LockedFile { device: self.device.get().copied(), opening, locking }
    }

    /// Marks the locks at a path as lost after a watch event has reported the znode's deletion.
    pub(crate) fn znode_deleted(self: &Arc<Self>, path: &str, zxid: Option<Zxid>) {
        self.ephemerals().deletion_reported(path);
        self.leftover_deleted(path, zxid);
        let gone = self.registry().lose_older(path, zxid);
        self.review(gone);
    }

    /// Checks every lock with the servers after the connection or the session has changed.
    pub(crate) fn review_all(self: &Arc<Self>) {
        self.tree.note_missed_events();
        // Locking the table logs the files that have ended with the session.
        drop(self.ephemerals());
        let all = ids(self.registry().all());
        self.review(all);
        self.review_leftovers(self.leftover_znodes());
    }

    /// Returns the paths of the lock znodes whose deletion the mount must notice.
    pub(crate) fn watched_paths(&self) -> Vec<Arc<str>> {
        let mut paths: Vec<_> = self.registry().held_paths().map(Arc::from).collect();
        paths.extend(self.leftover_znodes().into_iter().map(|znode| znode.path.into()));
        paths
    }

    /// Finds out in the background which of these locks are lost, and pins each lost one to the
    /// process that holds it now, so that its fence does not pass to an ancestor.
    pub(crate) fn review(self: &Arc<Self>, mut reviewed: Vec<LockId>) {
        if reviewed.is_empty() {
            return;
        }
        let locks = self.clone();
        tokio::spawn(async move {
            // If the check with the servers fails, the next change retries it.
            if locks.tree.is_connected() {
                let _ = locks.verify().await;
            }
            reviewed.retain(|id| locks.registry().get(*id).is_some_and(Lock::is_lost));
            // `held_by` records the holders that it finds. The second search finds those that are
            // certain only after the grace period.
            locks.held_by(NO_THREAD, |_| reviewed.clone()).await;
            locks.tree.sleep(HOLDER_GRACE_PERIOD).await;
            locks.held_by(NO_THREAD, |_| reviewed).await;
        });
    }

    /// Fails with `ESTALE` if a thread that has lost the lock at `path` is about to remove or
    /// replace the next holder's znode.
    pub(crate) async fn check_not_late(
        &self,
        thread: ThreadId,
        path: &str,
        found: &Stat,
    ) -> Result<()> {
        if !self.registry().has_earlier(path, found) {
            return Ok(());
        }
        self.registry().lose_older(path, Some(found.czxid));
        let own = self.held_by(thread, |registry| ids(registry.at(path))).await;
        let reason = "this lock was lost and has another holder now (to break it, remove it on \
                      another mount or with `znode rm`)";
        if own.iter().any(|fence| self.registry().protects(fence.id, found)) {
            return Err(Failure::explained(Errno::ESTALE, path, reason));
        }
        Ok(())
    }

    /// Returns whether this mount holds a znode as a lock. With `process`, from a suffix `@pid=N`,
    /// the lock must also belong to that process.
    pub(crate) fn holds(&self, path: &str, found: &Stat, process: Option<ProcessId>) -> bool {
        match self.registry().held(path, found).and_then(Lock::znode) {
            Some(znode) => process.is_none() || process == znode.process,
            None => process.is_none() && self.tree.own_session(found).is_some(),
        }
    }

    /// Runs `change`, which removes or renames the znodes at and below `path`, in the session that
    /// holds their locks. Also returns the lock at `path`.
    async fn leave<T>(
        &self,
        thread: ThreadId,
        path: &str,
        change: impl Future<Output = Result<T>>,
    ) -> Result<(T, Option<RemovedLock>)> {
        let held = self.registry().within(path);
        let Some(first) = held.first().copied() else { return Ok((change.await?, None)) };
        let own = self.registry().at(path).any(|lock| lock.id() == first).then_some(first);
        let set_leaving = |is_leaving| {
            for id in &held {
                self.registry().set_leaving(*id, is_leaving);
            }
        };

        set_leaving(true);
        self.registry().count_release();
        if let Some(call) = CallProgress::current() {
            call.note_release();
        }
        let change = self.tree.bound_to(Some(self.tree.live_session()), change);
        let holder = self.held_by(thread, |_| own.into_iter().collect());
        let (result, fences) = tokio::join!(biased; change, holder);
        set_leaving(false);

        if result.is_err() {
            // Deletions by other clients were ignored during the change, so verify the locks.
            self.tree.note_missed_events();
        }
        Ok((result?, own.map(|id| RemovedLock { id, is_by_holder: !fences.is_empty() })))
    }

    /// Records the local removal of a lock's znode. If the holder has removed it, the lock ends and
    /// is returned. If another process has, the lock is lost.
    fn removed(self: &Arc<Self>, lock: Option<RemovedLock>) -> Option<Lock> {
        let RemovedLock { id, is_by_holder } = lock?;
        if is_by_holder {
            return self.registry().end(id);
        }
        self.registry().removed_by_other(id);
        self.review(vec![id]);
        None
    }

    /// Runs the removal of a znode, and returns its lock if that has ended.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        thread: ThreadId,
        path: &str,
        remover: Remover,
        removal: impl Future<Output = Result<()>>,
    ) -> Result<Option<Lock>> {
        let ((), lock) = self.leave(thread, path, removal).await?;
        self.ephemerals().removed(path);

        let is_named = |id| {
            remover == Remover::NamedProcess
                && self.registry().get(id).is_some_and(|lock| lock.holder.is_one_process())
        };
        let ended = self.removed(lock.map(|lock| RemovedLock {
            is_by_holder: lock.is_by_holder || is_named(lock.id),
            ..lock
        }));

        // Identify the holder of a broken lock now: it may exit as soon as the removal returns.
        self.held_by(NO_THREAD, |_| lock.map(|lock| lock.id).into_iter().collect()).await;
        Ok(ended)
    }

    /// Runs `rename`, and moves the locks to their new paths.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        thread: ThreadId,
        LockRename { from, to, keeps_target, lifetime }: LockRename<'_>,
        rename: impl Future<Output = Result<Attempt<NewStats>>>,
    ) -> Result<Attempt<NewStats>> {
        // Collect the ephemeral files first: the watch event of the rename removes their old paths
        // from the table.
        let ephemerals = self.ephemerals().renamed(from, to);
        let was_ephemeral = self.has_expired(to) || self.ephemerals().is_live(to);
        let claim =
            if lifetime == Lifetime::Continues { self.claim_of_rename(from, to) } else { None };
        let rename = self.create(claim, Box::pin(rename), |renamed| match renamed {
            Attempt::Done(stats) => stats.get(to).map(|stat| (to.into(), stat.czxid)),
            Attempt::Retry => None,
        });
        let renamed = self.leave(thread, to, self.leave(thread, from, rename)).await?;
        let ((Attempt::Done(stats), source), target) = renamed else { return Ok(Attempt::Retry) };

        let ends_source = lifetime != Lifetime::Continues;
        self.ephemerals().note_recreated(to);
        for (path, file) in ephemerals {
            self.ephemerals().removed(&format!("{from}{}", &path[to.len()..]));
            if !ends_source {
                self.ephemerals().add(path, file);
            }
        }

        if lifetime == Lifetime::Inherited && !keeps_target && was_ephemeral {
            self.ephemerals().add(to.into(), Ephemeral { requested: to.into(), lock: None });
        }

        if keeps_target || ends_source {
            self.removed(source);
        }
        if !keeps_target {
            self.removed(target);
        }
        self.registry().moved(from, to, &stats);
        // A rename by another process than the holder, such as `mv lock lock.stale`, breaks the
        // lock.
        self.removed(source.filter(|source| !source.is_by_holder));
        Ok(Attempt::Done(stats))
    }
}

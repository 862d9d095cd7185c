//! The locks that programs take through this mount. The [`registry`] records each [`Lock`] with its
//! [`holder`], and [`fences`] stop a holder that has lost its lock. File locks wait in [`queues`].
//! Start with "Life of a lock" in `ARCHITECTURE.md`.

mod fences;
pub(crate) mod holder;
pub(crate) mod queues;
pub(crate) mod registry;
pub(crate) mod saved;
pub(crate) mod table;
pub(crate) mod unfenced;
pub(crate) mod warnings;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};

use fuser::Errno;
use parking_lot::{Mutex, MutexGuard};
use znodefs::client::Operations;
use znodefs::program::log::Limiter;
use znodefs::{Stat, Zxid};

use crate::caller::processes::{Opening, ProcessId, Processes};
use crate::failure::{Failure, Result};
use crate::tree::Tree;
use crate::tree::own_znode::OwnZnode;
use holder::{LockedFile, PASSING};
use queues::Queues;
use registry::{Lock, LockId, Registry, ids};

/// Returns the open files of an inode.
type Openings = Arc<dyn Fn(u64) -> Vec<Opening> + Send + Sync>;

/// Keeps the [`Registry`] in step with the session, with removals, and with other clients.
pub(crate) struct Locks {
    pub tree: Tree,
    pub queues: Queues,
    registry: Arc<Mutex<Registry>>,
    pub processes: Arc<dyn Processes>,
    openings: Openings,
    /// The device of the mount.
    pub device: OnceLock<u64>,
    /// False with `-o nofence`.
    is_fencing: bool,
    /// The count of possibly missed deletions when the locks were last verified.
    verified: AtomicU64,
    /// Each task that a successor cannot continue has a clone.
    background_tasks: Arc<()>,
    deletions: Mutex<Vec<Weak<OwnZnode>>>,
    warnings: Mutex<Limiter<(warnings::Topic, String)>>,
}

impl Locks {
    pub(crate) fn new(
        tree: Tree,
        processes: Arc<dyn Processes>,
        openings: Openings,
        is_fencing: bool,
    ) -> Locks {
        let registry = Arc::<Mutex<Registry>>::default();
        Locks {
            queues: Queues::new(&tree, registry.clone()),
            tree,
            registry,
            processes,
            openings,
            device: OnceLock::new(),
            is_fencing,
            verified: AtomicU64::new(0),
            background_tasks: Arc::default(),
            deletions: Mutex::default(),
            warnings: Mutex::new(Limiter::once_per_minute()),
        }
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        let mut registry = self.registry.lock();
        registry.enter(self.tree.live_session());
        registry
    }

    /// Returns an open file through which a thread or process takes a lock now.
    pub(crate) fn locked_file(&self, opening: Opening, thread: u32) -> LockedFile {
        let locking = Opening { thread, time: self.processes.now(), ..opening };
        LockedFile { device: self.device.get().copied(), opening, locking }
    }

    /// Records a deletion that a server has reported.
    pub(crate) fn znode_deleted(self: &Arc<Self>, path: &str, zxid: Option<Zxid>) {
        let gone = self.registry().lose_older(path, zxid);
        self.review(gone);
    }

    /// Reviews every lock after the connection or the session has changed.
    pub(crate) fn review_all(self: &Arc<Self>) {
        self.tree.doubt();
        let all = ids(self.registry().all());
        self.review(all);
    }

    /// Finds out which of these locks are lost, and settles who holds them at this moment.
    pub(crate) fn review(self: &Arc<Self>, mut reviewed: Vec<LockId>) {
        if reviewed.is_empty() {
            return;
        }
        let locks = self.clone();
        tokio::spawn(async move {
            // If it fails, the next change tries again.
            if locks.tree.is_connected() {
                let _ = locks.verify().await;
            }
            reviewed.retain(|id| locks.registry().get(*id).is_some_and(Lock::is_lost));
            locks.held_by(0, |_| reviewed.clone()).await;
            locks.tree.sleep(PASSING).await;
            locks.held_by(0, |_| reviewed).await;
        });
    }

    /// Fails if a thread that removes or replaces a znode is an earlier holder of its name.
    pub(crate) async fn check_not_late(&self, thread: u32, path: &str, found: &Stat) -> Result<()> {
        if !self.registry().has_earlier(path, found) {
            return Ok(());
        }
        self.registry().lose_older(path, Some(found.czxid));
        let own = self.held_by(thread, |registry| ids(registry.at(path))).await;
        let reason = "this lock was lost and has another holder now (to break it, remove it on \
                      another mount or with `znode rm`)";
        match own.iter().any(|fence| self.registry().protects(fence.id, found)) {
            true => Err(Failure::explained(Errno::ESTALE, path, reason)),
            false => Ok(()),
        }
    }

    /// Returns whether this mount holds a znode, for `process` if a name has one.
    pub(crate) fn holds(&self, path: &str, found: &Stat, process: Option<ProcessId>) -> bool {
        match self.registry().held(path, found).and_then(Lock::znode) {
            Some(znode) => process.is_none() || process == znode.process,
            None => process.is_none() && self.tree.own_session(found).is_some(),
        }
    }

    /// Removes or renames the znodes at and below a path in the session that holds them. Returns the
    /// lock of the path, with whether the thread acts for its holder.
    async fn leave<T>(
        &self,
        thread: u32,
        path: &str,
        change: impl Future<Output = Result<T>>,
    ) -> Result<(T, Option<(LockId, bool)>)> {
        let held = self.registry().within(path);
        let Some(first) = held.first().copied() else { return Ok((change.await?, None)) };
        let own = self.registry().at(path).any(|lock| lock.id() == first).then_some(first);
        let mark = |is_leaving| {
            for id in &held {
                self.registry().get_mut(*id).into_iter().for_each(|it| it.is_leaving = is_leaving);
            }
        };
        mark(true);
        let change = self.tree.bound_to(Some(self.tree.live_session()), change);
        let holder = self.held_by(thread, |_| own.into_iter().collect());
        let (result, fences) = tokio::join!(biased; change, holder);
        mark(false);
        // Deletions by other clients were ignored during the change, so verify the locks.
        let result = result.inspect_err(|_| self.tree.doubt())?;
        Ok((result, own.map(|id| (id, !fences.is_empty()))))
    }

    /// Records that a znode was removed. Returns its lock if its holder has given it back; any other
    /// process has broken the lock.
    fn removed(self: &Arc<Self>, lock: Option<(LockId, bool)>) -> Option<Lock> {
        let (id, is_holder) = lock?;
        if is_holder {
            return self.registry().end(id);
        }
        self.registry().removed_by_other(id);
        self.review(vec![id]);
        None
    }

    /// Removes a znode, and returns its lock if that has ended. A thread that `names_holder` with
    /// `@pid=N` acts for process N.
    pub(crate) async fn remove(
        self: &Arc<Self>,
        thread: u32,
        path: &str,
        names_holder: bool,
        removal: impl Future<Output = Result<()>>,
    ) -> Result<Option<Lock>> {
        let ((), lock) = self.leave(thread, path, removal).await?;
        let is_named = |id| {
            names_holder && self.registry().get(id).is_some_and(|it| it.holder.is_one_process())
        };
        let ended = self.removed(lock.map(|(id, is_holder)| (id, is_holder || is_named(id))));
        // The holder of a broken lock may end as soon as the call returns.
        self.held_by(0, |_| lock.map(|(id, _)| id).into_iter().collect()).await;
        Ok(ended)
    }

    /// Moves the locks of a rename, which returns the new stats. With `keeps_target`, the source's
    /// data moves into the znode of the target. With `ends_source`, it becomes an ordinary znode.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        thread: u32,
        (from, to): (&str, &str),
        keeps_target: bool,
        ends_source: bool,
        rename: impl Future<Output = Result<Option<HashMap<String, Stat>>>>,
    ) -> Result<Option<HashMap<String, Stat>>> {
        let renamed = self.leave(thread, to, self.leave(thread, from, rename)).await?;
        let ((Some(stats), source), target) = renamed else { return Ok(None) };
        self.locked_files(from).iter().for_each(|(_, path)| self.warn_renamed(path));
        self.removed(source.filter(|_| keeps_target || ends_source));
        self.removed(target.filter(|_| !keeps_target));
        self.registry().moved(from, to, &stats);
        // Another process has moved the lock out of the way.
        self.removed(source.filter(|(_, is_holder)| !is_holder));
        Ok(Some(stats))
    }
}

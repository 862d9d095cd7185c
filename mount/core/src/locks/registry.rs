//! The locks that programs have taken through this mount: file locks, and ephemeral or TTL znodes.
//! No I/O.
//!
//! A lost lock stays registered for two reasons. It fences its holder until the holder unlocks or
//! removes it. After that, it keeps the old holder's `rm` from deleting the next holder's znode.

mod index;
mod lock;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_wire::path::is_within;
use znodefs_wire::{SessionId, Stat, Zxid};

use super::holder::{Finding, Holder};
use super::table::{LockKey, Range};
use crate::kernel::{HandleNo, ThreadId};
use crate::process::{Job, ProcessId};
use crate::rename::NewStats;
use crate::znode::OwnZnode;
pub use index::By;
use index::Index;
pub use lock::{Fence, Lock, LockId, LockKind, LockZnode};

/// The maximum number of unfenced locks. Such an entry only keeps an old holder from removing the
/// next holder's znode. Entries would accumulate if other clients delete the znodes.
const UNFENCED_MAX: usize = 10_000;

/// How many earlier unfenced locks are remembered for one path.
const OF_PATH_MAX: usize = 8;

/// What a restarted mount learns about a fenced lock of its predecessor.
pub struct StoredLock {
    pub path: String,
    pub holder: Holder,
    pub since: Duration,
    pub kind: LockKind,
}

/// Persists the fenced locks, so that a restarted mount still stops their holders.
pub trait FenceStore: Send {
    /// Stores a lock, or removes its record if `lock` is `None`.
    fn put(&mut self, id: LockId, lock: Option<&Lock>);
}

#[derive(Default, Serialize, Deserialize)]
pub struct Registry {
    /// Increases whenever a fenced lock is taken, lost or given back. Also the source of lock IDs.
    generation: u64,
    session: SessionId,
    locks: BTreeMap<LockId, Lock>,
    /// An index by path of the locks that are znodes, without file locks.
    by_path: BTreeSet<(String, LockId)>,
    /// The locks whose holders must not write after a loss.
    fenced: BTreeSet<LockId>,
    #[serde(skip)]
    index: Index,
    /// For each lock of a lock area without a PID, the process that took it. The lock is fenced
    /// until that process exits.
    takers: BTreeMap<LockId, ProcessId>,
    /// The lost and fenced locks whose holders have looked up their names, and found them gone.
    looked_up: BTreeSet<LockId>,
    /// The file locks whose holders check them, as `znode fs flock` does.
    checked: BTreeSet<LockId>,
    /// How long a mount that stops waits for those holders.
    #[serde(skip)]
    stop_deadline: Option<Duration>,
    /// Increases whenever a lock is about to be released, has ended or is lost.
    #[serde(skip)]
    releases: u64,
    /// Dropping a lock's guard cancels the task that waits for the lock's process to exit.
    #[serde(skip)]
    tasks: BTreeMap<LockId, Box<dyn Send>>,
    #[serde(skip)]
    store: Option<Box<dyn FenceStore>>,
}

impl Registry {
    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn releases(&self) -> u64 {
        self.releases
    }

    pub fn count_release(&mut self) {
        self.releases += 1;
    }

    pub fn note_check(&mut self, id: LockId) {
        if self.locks.contains_key(&id) {
            self.checked.insert(id);
        }
    }

    pub fn has_checked_lock(&self) -> bool {
        self.checked.iter().any(|id| !self.locks[id].is_lost())
    }

    /// Records that the mount stops. Returns until when it waits for the holders of checked locks: a
    /// second call has the deadline of the first.
    pub fn begin_stop(&mut self, deadline: Duration) -> Duration {
        *self.stop_deadline.get_or_insert(deadline)
    }

    pub fn is_stopping(&self) -> bool {
        self.stop_deadline.is_some()
    }

    /// Records that a holder has looked its lost lock up, and found it gone. Returns whether that is new.
    pub fn found_gone(&mut self, id: LockId) -> bool {
        self.looked_up.insert(id)
    }

    /// Takes [`Registry::found_gone`] back.
    pub fn found_again(&mut self, lost: &[LockId]) {
        self.looked_up.retain(|id| !lost.contains(id));
    }

    pub fn is_any_found_gone(&self) -> bool {
        !self.looked_up.is_empty()
    }

    pub fn was_found_gone(&self, id: LockId) -> bool {
        self.looked_up.contains(&id)
    }

    /// Records whether this mount is removing or renaming the znode of a lock.
    pub fn set_leaving(&mut self, id: LockId, is_leaving: bool) {
        if let Some(lock) = self.get_mut(id) {
            lock.is_leaving = is_leaving;
        }
    }

    /// Adds a range and an open file to an owner's file lock, if it has one, and returns its fence.
    pub fn extend_file_lock(
        &mut self,
        key: LockKey,
        (start, end): Range,
        handle: HandleNo,
    ) -> Option<Arc<Fence>> {
        let lock = self.get_mut(self.of_file_lock(key)?.id())?;
        if let LockKind::File(_, (first, last)) = &mut lock.kind {
            *first = start.min(*first);
            *last = end.max(*last);
        }
        if !lock.handles.contains(&handle) {
            lock.handles.push(handle);
        }
        let fence = lock.fence.clone();
        self.update_index(fence.id);
        Some(fence)
    }

    /// Gives a file lock the new path of its file, and returns the old one.
    pub fn move_file_lock(&mut self, key: LockKey, path: String) -> Option<String> {
        let lock = self.get_mut(self.of_file_lock(key)?.id())?;
        Some(std::mem::replace(&mut lock.path, path))
    }

    pub fn get(&self, id: LockId) -> Option<&Lock> {
        self.locks.get(&id)
    }

    fn get_mut(&mut self, id: LockId) -> Option<&mut Lock> {
        self.locks.get_mut(&id)
    }

    pub fn all(&self) -> impl Iterator<Item = &Lock> {
        self.locks.values()
    }

    pub fn fenced(&self) -> impl Iterator<Item = &Lock> {
        self.fenced.iter().map(|id| &self.locks[id])
    }

    pub fn fenced_count(&self) -> usize {
        self.fenced.len()
    }

    pub fn has_unfenced(&self) -> bool {
        self.locks.len() > self.fenced.len()
    }

    /// Returns the fenced locks with a property, oldest first.
    pub fn find(&self, by: By) -> impl DoubleEndedIterator<Item = &Lock> {
        self.index.find(by).map(|id| &self.locks[&id])
    }

    /// Returns the earliest [`By::Opening`].
    pub fn first_opening(&self) -> Option<Duration> {
        self.index.first_opening()
    }

    /// Returns each [`By::Opener`] once.
    pub fn openers(&self) -> Vec<ThreadId> {
        self.index.openers().collect()
    }

    fn update_index(&mut self, id: LockId) {
        self.index.update(id, self.locks.get(&id).filter(|_| self.fenced.contains(&id)));
    }

    /// Completes a registry that a predecessor has [detached](Registry::detached).
    pub fn loaded(mut self) -> Registry {
        for id in self.fenced.clone() {
            self.update_index(id);
        }
        self
    }

    pub fn is_fenced(&self, id: LockId) -> bool {
        self.fenced.contains(&id)
    }

    /// Returns the locks of a path's znodes, oldest first.
    pub fn at(&self, path: &str) -> impl DoubleEndedIterator<Item = &Lock> + use<'_> {
        let range = (path.to_string(), LockId(0))..=(path.to_string(), LockId(u64::MAX));
        self.by_path.range(range).map(|(_, id)| &self.locks[id])
    }

    pub fn of_file_lock(&self, key: LockKey) -> Option<&Lock> {
        self.find(By::Owner(key)).next()
    }

    /// Returns the fence for a lock that is passed to [`Registry::begin`] next.
    pub fn new_fence(&mut self, session: Option<SessionId>) -> Arc<Fence> {
        self.generation += 1;
        let is_raised = AtomicBool::new(session.is_some_and(|own| own != self.session));
        Arc::new(Fence { id: LockId(self.generation), session, is_raised })
    }

    /// Adds a lock that was just taken, and returns its fence.
    pub fn begin(&mut self, lock: Lock, is_fenced: bool) -> Arc<Fence> {
        // A new znode at this path proves that the earlier ones are gone.
        let earlier =
            if lock.znode().is_some() { ids(self.at(&lock.path).rev()) } else { Vec::new() };
        for (older, id) in earlier.into_iter().enumerate() {
            self.lose_znode(id);
            if older >= OF_PATH_MAX && !self.fenced.contains(&id) {
                self.end(id);
            }
        }

        if self.locks.len() - self.fenced.len() >= UNFENCED_MAX {
            let oldest = self.locks.keys().copied().find(|id| !self.fenced.contains(id));
            if let Some(oldest) = oldest {
                self.end(oldest);
            }
        }

        let fence = lock.fence.clone();
        self.insert(lock, is_fenced);
        fence
    }

    /// Binds a lock znode to a process, as if it had been created with `@pid=N`.
    pub fn bind(
        &mut self,
        id: LockId,
        process: ProcessId,
        job: Option<Job>,
        holder: Holder,
        now: Duration,
    ) {
        let Some(lock) = self.locks.get_mut(&id) else { return };
        let LockKind::Znode(znode) = &mut lock.kind else { return };
        znode.process = Some(process);
        znode.job = job;
        lock.holder = holder;
        lock.since = now;
        self.generation += 1;
        self.takers.remove(&id);
        self.fenced.insert(id);
        self.save(id);
    }

    /// Makes a lock znode last as long as the session, and keeps it fenced while `taker` runs.
    pub fn fence_taker(&mut self, id: LockId, taker: ProcessId) {
        let Some(Lock { kind: LockKind::Znode(znode), .. }) = self.get_mut(id) else { return };
        znode.process = None;
        self.tasks.remove(&id);
        self.generation += 1;
        self.takers.insert(id, taker);
        self.fenced.insert(id);
        self.save(id);
    }

    pub fn takers(&self, locks: &[LockId]) -> Vec<(LockId, ProcessId)> {
        locks.iter().filter_map(|id| Some((*id, *self.takers.get(id)?))).collect()
    }

    pub fn taker_ended(&mut self, id: LockId) {
        if self.takers.contains_key(&id) {
            self.unfence(id);
        }
    }

    /// Returns a lock for a fence file. That has no field for the entry in `takers`, so
    /// the holder's list of ancestors is cut off at that process.
    fn exported(&self, id: LockId) -> Lock {
        let mut lock = self.locks[&id].clone();
        if let (Some(taker), Holder::Nearest(all)) = (self.takers.get(&id), &lock.holder) {
            lock.holder = Holder::of_creator(all.clone(), Some(*taker));
        }
        lock
    }

    /// Unbinds a lock znode from its process, as if it had been created with `@eph`.
    pub fn unbind(&mut self, id: LockId) {
        let held = self.get_mut(id).filter(|lock| !lock.is_lost());
        if let Some(Lock { kind: LockKind::Znode(znode), .. }) = held {
            znode.process = None;
            self.tasks.remove(&id);
            self.unfence(id);
        }
    }

    /// Keeps `guard` until a lock ends, or is unbound from its process.
    pub fn keep_while_bound(&mut self, id: LockId, guard: impl Send + 'static) {
        if self.locks.contains_key(&id) {
            self.tasks.insert(id, Box::new(guard));
        }
    }

    /// Returns the paths of the lock znodes that are held, whose deletion the mount must notice.
    pub fn held_paths(&self) -> impl Iterator<Item = &str> {
        self.all().filter(|lock| lock.znode().is_some() && !lock.is_lost()).map(|lock| &*lock.path)
    }

    /// Returns the registry without its tasks and its store, for a take-over.
    pub fn detached(&self) -> Registry {
        Registry {
            generation: self.generation,
            session: self.session,
            locks: self.locks.clone(),
            by_path: self.by_path.clone(),
            fenced: self.fenced.clone(),
            takers: self.takers.clone(),
            looked_up: self.looked_up.clone(),
            checked: self.checked.clone(),
            ..Registry::default()
        }
    }

    /// Writes all fenced locks to a store, and keeps it up to date from now on.
    pub fn set_store(&mut self, store: Box<dyn FenceStore>) {
        self.store = Some(store);
        for id in self.fenced.clone() {
            self.save(id);
        }
    }

    /// Adds a lock from a fence file. It counts as lost, since the mount process that held it has
    /// ended.
    pub fn restore(&mut self, id: LockId, stored: StoredLock) {
        let StoredLock { path, holder, since, kind } = stored;
        self.generation = self.generation.max(id.0);
        let holder = holder.after_restart();
        let fence = Arc::new(Fence { id, session: None, is_raised: true.into() });
        let lock =
            Lock { path, holder, since, handles: Vec::new(), kind, fence, is_leaving: false };
        let is_fenced = true;
        self.insert(lock, is_fenced);
    }

    fn insert(&mut self, lock: Lock, is_fenced: bool) {
        let id = lock.id();
        if lock.znode().is_some() {
            self.by_path.insert((lock.path.clone(), id));
        }
        self.locks.insert(id, lock);
        if is_fenced {
            self.fenced.insert(id);
        }
        self.save(id);
    }

    fn save(&mut self, id: LockId) {
        self.update_index(id);
        if self.fenced.contains(&id) {
            let lock = self.exported(id);
            if let Some(store) = &mut self.store {
                store.put(id, Some(&lock));
            }
        }
    }

    pub fn lose(&mut self, id: LockId) {
        if let Some(lock) = self.get(id) {
            lock.fence.raise();
        }
        self.update_index(id);
        self.count_release();
        self.generation += 1;
    }

    pub fn unfence(&mut self, id: LockId) {
        self.takers.remove(&id);
        self.looked_up.remove(&id);
        if self.fenced.remove(&id) {
            self.update_index(id);
            self.generation += 1;
            if let Some(store) = &mut self.store {
                store.put(id, None);
            }
        }
    }

    pub fn end(&mut self, id: LockId) -> Option<Lock> {
        self.unfence(id);
        self.tasks.remove(&id);
        self.checked.remove(&id);
        let lock = self.locks.remove(&id)?;
        self.count_release();
        self.by_path.remove(&(lock.path.clone(), id));
        Some(lock)
    }

    /// Ends the lock of this very znode.
    pub fn end_znode(&mut self, znode: &OwnZnode) {
        let is_own = |lock: &&Lock| lock.znode().is_some_and(|own| own.czxid == znode.czxid);
        for id in ids(self.at(&znode.path).filter(is_own)) {
            self.end(id);
        }
    }

    /// Ends the locks that end with a closed file, and returns them.
    pub fn closed(&mut self, handle: HandleNo) -> Vec<Lock> {
        let mut ended = Vec::new();
        for id in ids(self.find(By::Handle(handle))) {
            let Some(lock) = self.get_mut(id) else { continue };
            lock.handles.retain(|other| *other != handle);
            if lock.handles.is_empty() {
                ended.extend(self.end(id));
            }
            self.update_index(id);
        }
        ended
    }

    /// Records the live session. The locks of all other sessions are lost.
    pub fn enter(&mut self, session: SessionId) {
        if std::mem::replace(&mut self.session, session) != session {
            let ended = ids(self.locks.values().filter(|lock| lock.fence.is_raised(session)));
            for id in ended {
                self.lose_znode(id);
            }
        }
    }

    /// Records that a znode is gone although its holder has not removed it.
    pub fn lose_znode(&mut self, id: LockId) {
        let Some(lock) = self.get(id).filter(|lock| !lock.is_lost()) else { return };
        if !lock.excludes() {
            self.spare_holder(id);
        }
        self.lose(id);
    }

    /// Records that a local process other than the holder has removed a lock znode. In a lock area,
    /// the holder of a lock without a PID is not fenced then: it may have left the cleanup to a
    /// worker.
    pub fn removed_by_other(&mut self, id: LockId) {
        if self.takers.contains_key(&id) {
            self.spare_holder(id);
        }
        self.lose_znode(id);
    }

    /// Marks a lock as lost without stopping its holder. The registry gets a new, raised fence,
    /// while open files keep the old one, which is not raised.
    fn spare_holder(&mut self, id: LockId) {
        if let Some(lock) = self.get_mut(id) {
            lock.fence = Arc::new(Fence { is_raised: AtomicBool::new(true), ..*lock.fence });
        }
        self.unfence(id);
    }

    /// Records that the znodes of a path that were created before `zxid` are gone, and returns
    /// their locks.
    pub fn lose_older(&mut self, path: &str, zxid: Option<Zxid>) -> Vec<LockId> {
        let is_gone = |lock: &&Lock| {
            let czxid = lock.znode().and_then(|znode| znode.czxid);
            !lock.is_leaving && czxid.zip(zxid).is_none_or(|(created, zxid)| created < zxid)
        };
        let gone = ids(self.at(path).filter(is_gone));
        for id in &gone {
            self.lose_znode(*id);
        }
        gone
    }

    /// Returns the lock of a znode that this mount still holds.
    pub fn held(&self, path: &str, found: &Stat) -> Option<&Lock> {
        self.at(path).rev().find(|lock| lock.is(found) && !lock.is_lost())
    }

    /// Returns whether a path has a lock other than that of the znode `found` there.
    pub fn has_earlier(&self, path: &str, found: &Stat) -> bool {
        self.at(path).count() > usize::from(self.held(path, found).is_some())
    }

    /// Returns whether `id` is a lost lock whose holder must not remove `found`, the znode at its
    /// path. That includes the holder's own old znode, which a lagging server may still show.
    pub fn protects(&self, id: LockId, found: &Stat) -> bool {
        self.get(id).is_some_and(|lock| lock.is_lost() && lock.resembles(found))
    }

    /// Returns the held locks of znodes that were created under the same name as a lost one, or
    /// were renamed to its path.
    pub fn retakes(&self, lost: &Lock) -> impl Iterator<Item = &Lock> {
        let requested = lost.znode().map(|znode| &znode.requested);
        let is_retake = move |lock: &&Lock| {
            let names = lock.znode().map(|znode| &znode.requested).zip(requested);
            !lock.is_lost() && names.is_some_and(|(new, old)| new == old || lock.path == lost.path)
        };
        let others = lost.is_lost().then(|| self.fenced().chain(self.at(&lost.path)));
        others.into_iter().flatten().filter(is_retake)
    }

    /// Records the holders that a search among a caller's ancestors has found. Returns the fences
    /// of the caller's locks, except for lost locks that it has taken again.
    pub fn settle(&mut self, findings: BTreeMap<LockId, Finding>) -> Vec<Arc<Fence>> {
        let distance = |id: &LockId| findings.get(id)?.distance;
        let mut fences = Vec::new();
        for (id, finding) in &findings {
            let Some(lock) = self.get(*id) else { continue };
            let retakes = self.retakes(lock);
            // A lost lock stops the caller only if its holder is a nearer ancestor than the holder
            // of any lock that has replaced it. If both are the same process, the lost lock is
            // over.
            let retaken = retakes.filter_map(|retake| distance(&retake.id())).min();
            let is_nearest = |own| retaken.is_none_or(|retaken| own < retaken);
            if finding.distance.is_some_and(is_nearest) {
                fences.push(lock.fence.clone());
            }
            let is_over = retaken.is_some() && retaken == finding.distance;

            let Some(lock) = self.get_mut(*id).filter(|lock| lock.is_lost()) else { continue };
            // Searches run concurrently. Once one has pinned a lost lock to a process, a slower one
            // must not pass it to an ancestor.
            let may_replace_holder =
                |found: &&Holder| **found == Holder::NONE || !lock.holder.is_one_process();
            if let Some(settled) = finding.settled.as_ref().filter(may_replace_holder) {
                lock.holder = settled.clone();
            }
            if is_over || lock.holder == Holder::NONE {
                self.end(*id);
            }
            self.update_index(*id);
        }
        fences
    }

    /// Returns the held locks at and below a path.
    pub fn within(&self, path: &str) -> Vec<LockId> {
        let from_path = self.by_path.range((path.to_string(), LockId(0))..);
        let from_path = from_path.take_while(|(other, _)| other.starts_with(path));
        let is_held =
            |(other, id): &&(String, LockId)| is_within(other, path) && !self.locks[id].is_lost();
        from_path.filter(is_held).map(|(_, id)| *id).collect()
    }

    /// Moves the locks at and below `from` after a rename that created their znodes again.
    /// `created` maps paths to the new stats, except for those whose replies were lost.
    pub fn moved(&mut self, from: &str, to: &str, created: &NewStats) {
        for id in self.within(from) {
            let Some(lock) = self.locks.get_mut(&id) else { continue };
            let path = format!("{to}{}", &lock.path[from.len()..]);
            if let LockKind::Znode(znode) = &mut lock.kind {
                znode.czxid = created.get(&path).map(|stat| stat.czxid);
            }
            self.by_path.remove(&(std::mem::replace(&mut lock.path, path.clone()), id));
            self.by_path.insert((path, id));
            self.save(id);
        }
    }
}

pub fn ids<'a>(locks: impl Iterator<Item = &'a Lock>) -> Vec<LockId> {
    locks.map(Lock::id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(registry: &mut Registry, path: &str, is_fenced: bool) -> LockId {
        let kind = LockKind::Znode(LockZnode {
            job: None,
            requested: path.into(),
            czxid: None,
            process: None,
            is_directory: true,
            is_link: None,
            excludes: true,
            is_registration: false,
        });
        let lock = Lock {
            path: path.into(),
            holder: Holder::NONE,
            since: Duration::ZERO,
            handles: Vec::new(),
            kind,
            fence: registry.new_fence(None),
            is_leaving: false,
        };
        registry.begin(lock, is_fenced).id
    }

    #[test]
    fn old_locks_are_forgotten_unless_they_are_fenced() {
        for (count, paths) in [(OF_PATH_MAX + 2, 1), (UNFENCED_MAX + 1, usize::MAX)] {
            let mut registry = Registry::default();
            let fenced = take(&mut registry, "/0", true);
            let ids: Vec<_> = (0..count)
                .map(|index| take(&mut registry, &format!("/{}", index % paths), false))
                .collect();
            let kept = [fenced, ids[0], ids[1]].map(|id| registry.get(id).is_some());
            assert_eq!(kept, [true, false, true], "{count}");
        }
    }
}

//! Tracks the file locks of local processes, and decides which changes they require in the lock
//! queues on the servers. No I/O.
//!
//! The kernel defines the owner of a lock: an open file for flock, and a process (its table of open
//! files) for fcntl. Each owner has one contender znode in a file's queue. The contender is
//! exclusive if any of the owner's ranges is exclusive, and otherwise shared. So a range lock
//! excludes other owners as if it covered the whole file, and the contender stays until the last
//! range is unlocked.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use znodefs_wire::lock::{LockMode, LockTicket};

use crate::kernel::{InodeNo, RawPid};

/// The kernel's opaque ID for the owner of a file lock.
pub type OwnerId = u64;

/// An owner's lock on a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockKey {
    pub inode: InodeNo,
    /// The `lock_owner` of the FUSE request.
    pub owner: OwnerId,
}

/// The first and last byte, inclusive.
pub type Range = (u64, u64);

/// The action that a lock request requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockPlan {
    /// No request to the servers: the owner's contender is strong enough for the range.
    Covered,
    /// Create a contender znode, since the owner has none.
    Acquire,
    /// Create an exclusive contender that replaces this shared one.
    Upgrade(LockTicket),
    /// The lock is granted, and this exclusive contender can be downgraded to a shared one.
    Weaken(LockTicket),
}

/// The action that an unlock requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unlocked {
    Nothing,
    /// Delete the contenders.
    Release(Vec<LockTicket>),
    /// Replace the exclusive contender with a shared one.
    Weaken(LockTicket),
}

/// What becomes of the name under which a lock was taken, once its file has another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstName {
    Keep,
    Leave,
}

/// How this mount's locks on other files use a name that a waiter's file has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalUse {
    /// The waiter must get the name from its queue.
    None,
    /// The waiter can share this contender, as a holder would after the rename.
    Shares(LockTicket),
    /// A lock on the replaced file holds the name, and cannot be shared. Its holder may be the waiter's
    /// own script, as in `flock -s g flock f job`, so the waiter does without the name, as a holder would.
    Held,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Owner {
    ranges: Ranges,
    held: Option<LockTicket>,
    /// The contenders in the queues of the file's former names, oldest first.
    former: Vec<LockTicket>,
    /// The process that locked last, or `NO_PROCESS`.
    process: RawPid,
}

/// Returns whether a contender is in the queue with this path.
pub fn is_in(ticket: &LockTicket, queue: &str) -> bool {
    znodefs_wire::path::parent(&ticket.contender) == Some(queue)
}

impl Owner {
    fn contenders(&self) -> impl Iterator<Item = &LockTicket> {
        self.held.iter().chain(&self.former)
    }
}

/// The locks of all owners. After a rename, two owners may have the same contender.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockTable {
    #[serde(with = "crate::state::pairs")]
    owners: BTreeMap<LockKey, Owner>,
}

impl LockTable {
    /// Returns what an owner needs to lock a range, and records the lock if it is already covered.
    pub fn plan(&mut self, key: LockKey, range: Range, mode: LockMode) -> LockPlan {
        let Some(owner) = self.owners.get_mut(&key) else { return LockPlan::Acquire };
        let Some(held) = owner.held.clone() else { return LockPlan::Acquire };
        if mode == LockMode::Exclusive && held.mode == LockMode::Shared {
            return LockPlan::Upgrade(held);
        }
        owner.ranges.set(range, Some(mode));
        match held.mode {
            LockMode::Exclusive if owner.ranges.strongest() == Some(LockMode::Shared) => {
                LockPlan::Weaken(held)
            }
            _ => LockPlan::Covered,
        }
    }

    /// Records that an owner's contender holds the lock, and returns the contender to delete: the
    /// replaced one, or the new one if the owner already has an equivalent.
    pub fn granted(
        &mut self,
        key: LockKey,
        process: RawPid,
        range: Range,
        mode: LockMode,
        held: LockTicket,
    ) -> Option<LockTicket> {
        let owner = self.owners.entry(key).or_default();
        owner.ranges.set(range, Some(mode));
        owner.process = process;
        match &owner.held {
            Some(other) if other.mode == LockMode::Exclusive && other.session == held.session => {
                Some(held)
            }
            _ => owner.held.replace(held),
        }
    }

    pub fn unlock(&mut self, key: LockKey, range: Range) -> Unlocked {
        let Some(owner) = self.owners.get_mut(&key) else { return Unlocked::Nothing };
        owner.ranges.set(range, None);
        match (owner.ranges.strongest(), &owner.held) {
            (None, _) => Unlocked::Release(self.unlock_all(key)),
            (Some(LockMode::Shared), Some(held)) if held.mode == LockMode::Exclusive => {
                Unlocked::Weaken(held.clone())
            }
            _ => Unlocked::Nothing,
        }
    }

    /// Removes all locks of an owner, and returns the contenders to delete.
    pub fn unlock_all(&mut self, key: LockKey) -> Vec<LockTicket> {
        self.owners.remove(&key).iter().flat_map(Owner::contenders).cloned().collect()
    }

    /// Returns each owner of a lock on a file, with its process and its contender.
    pub fn holders(&self, inode: InodeNo) -> Vec<(LockKey, RawPid, LockTicket)> {
        self.of_file(inode)
            .filter_map(|(key, owner)| Some((*key, owner.process, owner.held.clone()?)))
            .collect()
    }

    fn of_file(&self, inode: InodeNo) -> impl Iterator<Item = (&LockKey, &Owner)> {
        self.owners.range(LockKey { inode, owner: 0 }..=LockKey { inode, owner: OwnerId::MAX })
    }

    /// Returns a contender that holds a queue for a file other than `inode` and can stand in for `own`,
    /// with its process. Both must be exclusive: an upgrade overtakes the shared contender that it
    /// replaces, and so would overtake another owner's lock.
    pub fn of_other_file(
        &self,
        inode: InodeNo,
        queue: &str,
        own: &LockTicket,
    ) -> Option<(LockTicket, RawPid)> {
        let fits = |other: &&LockTicket| {
            let are_exclusive = [own.mode, other.mode] == [LockMode::Exclusive; 2];
            are_exclusive && is_in(other, queue) && other.session == own.session
        };
        let mut others = self.owners.iter().filter(|(key, _)| key.inode != inode);
        others.find_map(|(_, owner)| Some((owner.contenders().find(fits)?.clone(), owner.process)))
    }

    /// Returns how the locks on files other than `inode` use a queue. `own` is the contender that a
    /// waiter has for its first name.
    pub fn use_of_name(&self, inode: InodeNo, queue: &str, own: &LockTicket) -> LocalUse {
        let has_name = |owner: &Owner| owner.contenders().any(|held| is_in(held, queue));
        if self.of_file(inode).any(|(_, owner)| has_name(owner)) {
            LocalUse::None
        } else if let Some((contender, _)) = self.of_other_file(inode, queue, own) {
            LocalUse::Shares(contender)
        } else if self.owners.values().any(has_name) {
            LocalUse::Held
        } else {
            LocalUse::None
        }
    }

    /// Returns whether any owner has this contender.
    pub fn has(&self, contender: &str) -> bool {
        self.owners.values().flat_map(Owner::contenders).any(|held| held.contender == contender)
    }

    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    /// Returns the contenders that an owner can give up when its file loses their names.
    pub fn names(&self, key: LockKey, first: FirstName) -> Vec<LockTicket> {
        let Some(Owner { former, held, .. }) = self.owners.get(&key) else { return Vec::new() };
        former.iter().chain(held).skip(usize::from(first == FirstName::Keep)).cloned().collect()
    }

    /// Returns an owner's contenders, also those for former names.
    pub fn contenders(&self, key: LockKey) -> impl Iterator<Item = &LockTicket> {
        self.owners.get(&key).into_iter().flat_map(Owner::contenders)
    }

    /// Makes a contender that of the file's present name. Returns false if the owner has unlocked.
    pub fn renamed(&mut self, key: LockKey, present: LockTicket) -> bool {
        let Some(owner) = self.owners.get_mut(&key) else { return false };
        owner.former.extend(owner.held.replace(present.clone()));
        owner.former.retain(|former| *former != present);
        true
    }

    /// Removes an owner's contender for a name that the file does not have, unless it is the only one.
    /// Returns whether it did.
    pub fn forget(&mut self, key: LockKey, left: &LockTicket) -> bool {
        let Some(owner) = self.owners.get_mut(&key) else { return false };
        if owner.held.as_ref() == Some(left)
            && let Some(former) = owner.former.pop()
        {
            owner.held = Some(former);
            return true;
        }
        owner.former.extract_if(.., |other| other == left).count() > 0
    }

    /// Returns whether an owner has locked any part of a file.
    pub fn holds(&self, key: LockKey) -> bool {
        self.owners.contains_key(&key)
    }

    /// Returns whether any local owner has locked a part of a file.
    pub fn is_locked(&self, inode: InodeNo) -> bool {
        self.of_file(inode).next().is_some()
    }

    pub fn all_held(&self) -> Vec<(LockKey, LockTicket)> {
        let all = self
            .owners
            .keys()
            .flat_map(|key| self.contenders(*key).map(|held| (*key, held.clone())));
        all.collect()
    }

    /// Replaces the exclusive contender `from` with a shared one if that is still sufficient.
    /// Returns whether it did; the other contender must be deleted.
    pub fn weakened(&mut self, key: LockKey, from: &str, to: LockTicket) -> bool {
        let Some(owner) = self.owners.get_mut(&key) else { return false };
        let is_due = owner.ranges.strongest() == Some(LockMode::Shared);
        match &mut owner.held {
            Some(held) if is_due && held.contender == from => {
                *held = to;
                true
            }
            _ => false,
        }
    }

    /// Removes the locks of an owner whose contender was deleted by its session's end or another
    /// client. Returns its other contenders, or `None` if it did not have that one.
    pub fn lost(&mut self, key: LockKey, contender: &str) -> Option<Vec<LockTicket>> {
        self.contenders(key).find(|held| held.contender == contender)?;
        let mut others = self.unlock_all(key);
        others.retain(|held| held.contender != contender);
        Some(others)
    }

    /// Returns an owner's contender.
    pub fn held(&self, key: LockKey) -> Option<&LockTicket> {
        self.owners.get(&key)?.held.as_ref()
    }

    /// Returns the process of a local contender.
    pub fn process_of(&self, contender: &str) -> Option<RawPid> {
        let has_contender =
            |owner: &&Owner| owner.held.as_ref().is_some_and(|held| held.contender == contender);
        self.owners.values().find(has_contender).map(|owner| owner.process)
    }
}

/// An owner's locked ranges, sorted and not adjacent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Ranges(Vec<(u64, u64, LockMode)>);

impl Ranges {
    /// Locks a range in a mode, or unlocks it.
    fn set(&mut self, (start, end): Range, mode: Option<LockMode>) {
        let mut ranges = Vec::with_capacity(self.0.len() + 2);
        for &(from, to, before) in &self.0 {
            if from < start {
                ranges.push((from, to.min(start - 1), before));
            }
            if to > end {
                ranges.push((from.max(end + 1), to, before));
            }
        }
        ranges.extend(mode.map(|mode| (start, end, mode)));
        ranges.sort_unstable_by_key(|&(from, ..)| from);
        // Merge adjacent ranges, for programs that lock byte by byte.
        ranges.dedup_by(|(next_start, next_end, next_mode), (_, last_end, last_mode)| {
            let joins = last_mode == next_mode && last_end.checked_add(1) == Some(*next_start);
            if joins {
                *last_end = *next_end;
            }
            joins
        });
        self.0 = ranges;
    }

    fn strongest(&self) -> Option<LockMode> {
        if self.0.iter().any(|&(.., mode)| mode == LockMode::Exclusive) {
            Some(LockMode::Exclusive)
        } else {
            self.0.first().map(|_| LockMode::Shared)
        }
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::SessionId;

    use super::LockMode::{Exclusive, Shared};
    use super::*;

    const KEY: LockKey = LockKey { inode: InodeNo(1), owner: 2 };
    const WHOLE: Range = (0, i64::MAX as u64);

    fn held(contender: &str, mode: LockMode) -> LockTicket {
        LockTicket { contender: contender.into(), mode, session: SessionId(1) }
    }

    fn grant(
        table: &mut LockTable,
        range: Range,
        contender: &str,
        mode: LockMode,
    ) -> Option<LockTicket> {
        table.granted(KEY, 100, range, mode, held(contender, mode))
    }

    #[test]
    fn a_held_lock_covers_weaker_requests() {
        let mut table = LockTable::default();
        assert_eq!(table.plan(KEY, WHOLE, Shared), LockPlan::Acquire);
        assert_eq!(grant(&mut table, WHOLE, "s", Shared), None);
        assert_eq!(table.plan(KEY, WHOLE, Shared), LockPlan::Covered);
        assert_eq!(table.plan(KEY, WHOLE, Exclusive), LockPlan::Upgrade(held("s", Shared)));
        assert_eq!(grant(&mut table, WHOLE, "x", Exclusive), Some(held("s", Shared)));
        assert_eq!(table.plan(KEY, WHOLE, Shared), LockPlan::Weaken(held("x", Exclusive)));
        assert!(table.weakened(KEY, "x", held("s2", Shared)));
        assert_eq!(table.unlock(KEY, WHOLE), Unlocked::Release(vec![held("s2", Shared)]));
        assert!(table.owners.is_empty());
        assert_eq!(table.unlock(KEY, WHOLE), Unlocked::Nothing);
    }

    #[test]
    fn ranges_are_held_by_one_contender_until_the_last_is_unlocked() {
        let mut table = LockTable::default();
        grant(&mut table, (10, 19), "s", Shared);
        assert_eq!(table.plan(KEY, (30, 39), Shared), LockPlan::Covered);
        assert_eq!(table.unlock(KEY, (10, 19)), Unlocked::Nothing);
        assert!(matches!(table.plan(KEY, (5, 5), Exclusive), LockPlan::Upgrade(_)));
        grant(&mut table, (5, 5), "x", Exclusive);
        assert_eq!(table.unlock(KEY, (5, 5)), Unlocked::Weaken(held("x", Exclusive)));
        assert_eq!(table.unlock(KEY, WHOLE), Unlocked::Release(vec![held("x", Exclusive)]));
    }

    #[test]
    fn a_lock_that_became_exclusive_again_is_not_weakened() {
        let mut table = LockTable::default();
        grant(&mut table, WHOLE, "x", Exclusive);
        assert!(matches!(table.plan(KEY, WHOLE, Shared), LockPlan::Weaken(_)));
        assert_eq!(table.plan(KEY, WHOLE, Exclusive), LockPlan::Covered);
        assert!(!table.weakened(KEY, "x", held("s", Shared)));
        assert_eq!(table.held(KEY), Some(&held("x", Exclusive)));
    }

    #[test]
    fn ranges_split_and_join() {
        let mut ranges = Ranges::default();
        ranges.set((0, 9), Some(Shared));
        ranges.set((3, 5), None);
        assert_eq!(ranges.0, [(0, 2, Shared), (6, 9, Shared)]);
        ranges.set((3, 5), Some(Shared));
        assert_eq!(ranges.0, [(0, 9, Shared)]);
        ranges.set((9, u64::MAX), Some(Exclusive));
        assert_eq!(ranges.0, [(0, 8, Shared), (9, u64::MAX, Exclusive)]);
        assert_eq!(ranges.strongest(), Some(Exclusive));
        ranges.set((0, u64::MAX), None);
        assert_eq!(ranges.strongest(), None);
    }

    #[test]
    fn losing_a_contender_ends_its_lock_but_not_a_later_one() {
        let mut table = LockTable::default();
        grant(&mut table, WHOLE, "x", Exclusive);
        assert_eq!(table.process_of("x"), Some(100));
        assert_eq!(table.lost(KEY, "earlier"), None);
        assert_eq!(table.lost(KEY, "x"), Some(Vec::new()));
        assert_eq!(table.plan(KEY, WHOLE, Exclusive), LockPlan::Acquire);
    }

    #[test]
    fn a_redundant_contender_is_deleted() {
        let mut table = LockTable::default();
        grant(&mut table, (0, 0), "x", Exclusive);
        assert_eq!(grant(&mut table, (1, 1), "s", Shared), Some(held("s", Shared)));
        assert_eq!(table.held(KEY), Some(&held("x", Exclusive)));
    }
}

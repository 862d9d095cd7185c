//! The queue of a lock: names and order of the contenders, and which of them each one waits for. No
//! I/O.
//!
//! A contender is an ephemeral sequential child of the lock's znode. Names are compatible with
//! kazoo's `Lock`, `WriteLock` and `ReadLock`: 32 hexadecimal digits, a marker, and the 10-digit
//! counter.

/// Used by kazoo's `Lock` and `WriteLock`.
const EXCLUSIVE_MARKER: &str = "__lock__";
/// Used by kazoo's `ReadLock`.
const SHARED_MARKER: &str = "__rlock__";
/// The number of digits that the server appends to a sequential znode.
pub(super) const COUNTER_DIGITS: usize = 10;

/// The mode of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub enum LockMode {
    /// Excludes all other holders.
    Exclusive,
    /// Excludes exclusive holders.
    Shared,
}

impl LockMode {
    /// Returns the name to create a contender with; the server appends the counter. `unique`
    /// identifies the contender if the reply to its creation is lost.
    pub(crate) fn name_prefix(self, unique: u128) -> String {
        let marker = match self {
            LockMode::Exclusive => EXCLUSIVE_MARKER,
            LockMode::Shared => SHARED_MARKER,
        };
        format!("{unique:032x}{marker}")
    }
}

/// A contender, parsed from its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contender<'a> {
    /// The name of the znode.
    pub name: &'a str,
    /// The requested mode.
    pub mode: LockMode,
    /// The position in the queue; the lowest counter is first.
    pub counter: u32,
}

impl<'a> Contender<'a> {
    /// Parses a name; `None` if it is not the name of a contender.
    pub fn parse(name: &'a str) -> Option<Contender<'a>> {
        let split = name.len().checked_sub(COUNTER_DIGITS)?;
        let (prefix, digits) = (name.get(..split)?, name.get(split..)?);
        if !digits.bytes().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let mode = if prefix.ends_with(SHARED_MARKER) {
            LockMode::Shared
        } else if prefix.ends_with(EXCLUSIVE_MARKER) {
            LockMode::Exclusive
        } else {
            return None;
        };
        Some(Contender { name, mode, counter: digits.parse().ok()? })
    }
}

/// Returns the contenders among a lock's children in queue order.
pub fn queue<'a>(children: impl IntoIterator<Item = &'a str>) -> Vec<Contender<'a>> {
    let mut contenders: Vec<_> = children.into_iter().filter_map(Contender::parse).collect();
    contenders.sort_by_key(|contender| contender.counter);
    contenders
}

/// Returns the contenders that `own` waits for. Empty if it holds the lock, `None` if it is not in
/// the queue.
///
/// Watching only these avoids the herd effect. A shared contender waits for the nearest exclusive
/// one before it, an exclusive contender for the `limit` nearest ones before it: while all of them
/// exist, at least `limit` contenders precede it.
pub(crate) fn blockers<'a>(
    queue: &[Contender<'a>],
    own: &str,
    limit: usize,
) -> Option<Vec<Contender<'a>>> {
    let position = queue.iter().position(|contender| contender.name == own)?;
    let before = &queue[..position];
    Some(match queue[position].mode {
        LockMode::Shared => {
            let exclusive = |contender: &&Contender<'a>| contender.mode == LockMode::Exclusive;
            before.iter().rev().find(exclusive).into_iter().copied().collect()
        }
        LockMode::Exclusive if before.len() < limit => Vec::new(),
        LockMode::Exclusive => before[before.len() - limit..].to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exclusive(counter: u32) -> String {
        format!("{}{counter:010}", LockMode::Exclusive.name_prefix(7))
    }

    fn shared(counter: u32) -> String {
        format!("{}{counter:010}", LockMode::Shared.name_prefix(9))
    }

    fn blocker_counters(names: &[String], own: &str, limit: usize) -> Option<Vec<u32>> {
        let queue = queue(names.iter().map(String::as_str));
        let blockers = blockers(&queue, own, limit)?;
        Some(blockers.iter().map(|contender| contender.counter).collect())
    }

    #[test]
    fn the_queue_is_ordered_by_counter() {
        let names = ["ff__lock__0000000002", "00__rlock__0000000003", "aa__lock__0000000001", "x"];
        let counters: Vec<_> = queue(names).iter().map(|contender| contender.counter).collect();
        assert_eq!(counters, [1, 2, 3]);
    }

    #[test]
    fn other_names_are_ignored() {
        for name in ["", "0000000001", "__lock__000000001", "__lock__00000000x1", "ü__lock__1"] {
            assert_eq!(Contender::parse(name), None, "{name}");
        }
    }

    #[test]
    fn an_exclusive_contender_waits_only_for_its_predecessor() {
        let names = [exclusive(1), shared(2), exclusive(5)];
        assert_eq!(blocker_counters(&names, &names[0], 1), Some(vec![]));
        assert_eq!(blocker_counters(&names, &names[2], 1), Some(vec![2]));
    }

    #[test]
    fn a_shared_contender_waits_for_the_nearest_exclusive_one() {
        let names = [exclusive(1), exclusive(2), shared(3), shared(4)];
        assert_eq!(blocker_counters(&names, &names[3], 1), Some(vec![2]));
        assert_eq!(blocker_counters(&names[2..], &names[3], 1), Some(vec![]));
    }

    #[test]
    fn up_to_limit_contenders_hold_the_lock() {
        let names = [exclusive(1), exclusive(2), exclusive(3), exclusive(4)];
        assert_eq!(blocker_counters(&names, &names[1], 2), Some(vec![]));
        assert_eq!(blocker_counters(&names, &names[3], 2), Some(vec![2, 3]));
    }

    #[test]
    fn a_deleted_contender_does_not_hold_the_lock() {
        assert_eq!(blocker_counters(&[exclusive(1)], &exclusive(2), 1), None);
    }
}

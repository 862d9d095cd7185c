//! Restores watches after a reconnection (`DataTree.setWatches`). No I/O.

use znodefs_wire::{EventType, WatchSets};

use super::{WatchKind, WatchManager, WatcherId};
use crate::tree::DataTree;

impl WatchManager {
    /// Triggers watches on znodes that changed since the last zxid seen by the client, and
    /// registers the others. Always registers persistent watches. The tree must not change during
    /// the call. The events have no zxid and are not filtered by ACLs, so a client's request must
    /// pass [`set_hidden_watches`](Self::set_hidden_watches) first.
    ///
    /// If a child was created and deleted in between, only the pzxid of its parent shows it.
    /// Therefore replaying a log must restore pzxids exactly.
    pub fn set_watches(
        &mut self,
        tree: &DataTree,
        watcher: WatcherId,
        sets: &WatchSets<'_>,
        events: &mut impl FnMut(EventType, &str),
    ) {
        let seen = sets.relative_zxid;
        let stat_of = |path: &str| tree.node(path).map(|node| node.stat());
        for &path in &sets.data {
            match stat_of(path) {
                None => events(EventType::NodeDeleted, path),
                Some(stat) if stat.mzxid > seen => events(EventType::NodeDataChanged, path),
                Some(_) => self.add(path, watcher, WatchKind::Data),
            }
        }
        for &path in &sets.exists {
            match stat_of(path) {
                Some(_) => events(EventType::NodeCreated, path),
                None => self.add(path, watcher, WatchKind::Data),
            }
        }
        for &path in &sets.children {
            match stat_of(path) {
                None => events(EventType::NodeDeleted, path),
                Some(stat) if stat.pzxid > seen => {
                    events(EventType::NodeChildrenChanged, path);
                }
                Some(_) => self.add(path, watcher, WatchKind::Children),
            }
        }
        for &path in &sets.persistent {
            self.add(path, watcher, WatchKind::Persistent);
        }
        for &path in &sets.persistent_recursive {
            self.add(path, watcher, WatchKind::PersistentRecursive);
        }
    }
}

//! One-time watches on znodes that their client may not read. No I/O.
//!
//! Such a watch stays registered whatever happens to the znode. Otherwise `checkWatches` would
//! reveal when the znode has changed, and the client would wait for a watch that no longer exists.

use znodefs_wire::{SessionId, WatchSets};

use super::slab::NONE;
use super::{WatchKind, WatchManager, WatcherId};
use crate::rights::Rights;
use crate::tree::DataTree;
use crate::tree::access::CheckedLists;

/// The one-time watches that an event must not use up.
#[derive(Debug, Default)]
#[must_use]
pub struct Spared(Vec<(WatcherId, WatchKind)>);

impl WatchManager {
    /// Registers the one-time watches of a `setWatches` whose znodes the client may not read,
    /// without an event. Returns the other watches, for [`set_watches`](Self::set_watches).
    pub fn set_hidden_watches<'s>(
        &mut self,
        tree: &DataTree,
        watcher: WatcherId,
        session_id: SessionId,
        rights: &Rights,
        sets: &WatchSets<'s>,
    ) -> WatchSets<'s> {
        let mut checked = CheckedLists::default();
        let mut others = sets.clone();
        for (paths, kind) in [
            (&mut others.data, WatchKind::Data),
            (&mut others.exists, WatchKind::Data),
            (&mut others.children, WatchKind::Children),
        ] {
            let is_hidden = |path: &mut &str| {
                rights.may_read_cached(tree, session_id, path, &mut checked).is_err()
            };
            paths.extract_if(.., is_hidden).for_each(|path| self.add(path, watcher, kind));
        }
        others
    }

    /// Returns the one-time watches that these connections have on a path. Pass them to
    /// [`restore`](Self::restore) after the event.
    pub fn spare(&self, path: &str, mut is_spared: impl FnMut(WatcherId) -> bool) -> Spared {
        let mut spared = Vec::new();
        let mut next = self.find_path(path).map_or(NONE, |path| self.paths[path].first);
        while next != NONE {
            let watch = &self.watches[next];
            next = watch.next_of_path;
            let watcher = self.watchers[watch.watcher].id;
            for kind in [WatchKind::Data, WatchKind::Children] {
                if watch.kinds & kind.bit() != 0 && is_spared(watcher) {
                    spared.push((watcher, kind));
                }
            }
        }
        Spared(spared)
    }

    /// Returns the connections with any watch on exactly this path.
    pub fn watchers_at(&self, path: &str) -> impl Iterator<Item = WatcherId> {
        let watch = |number: u32| (number != NONE).then(|| &self.watches[number]);
        let first = self.find_path(path).and_then(|path| watch(self.paths[path].first));
        std::iter::successors(first, move |last| watch(last.next_of_path))
            .map(|watch| self.watchers[watch.watcher].id)
    }

    /// Registers the watches that [`spare`](Self::spare) has returned again.
    pub fn restore(&mut self, path: &str, spared: Spared) {
        for (watcher, kind) in spared.0 {
            self.add(path, watcher, kind);
        }
    }
}

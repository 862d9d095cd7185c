//! Preserves a one-time watch when an ACL hides the event from its client. Triggering the event
//! would otherwise consume the watch silently. No I/O.

use super::slab::NONE;
use super::{WatchKind, WatchManager, WatcherId};

/// The one-time watches that an event must not use up.
#[derive(Debug, Default)]
#[must_use]
pub struct Spared(Vec<(WatcherId, WatchKind)>);

impl WatchManager {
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

//! The steps of a *comparison*, which finds the changes whose watch events were lost, and of the
//! *survey* that records a directory's entries for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use znodefs_wire::{Stat, Zxid, path};

use super::KernelView;
use crate::events::announced::{AnnouncedKind, Child, Missed, Ticket};
use crate::limit::Limit;

/// From this many children on, the server is asked which ones have changed, instead of for the stat
/// of each.
const LARGE: Limit = Limit::new(64, 2);

/// What to ask the servers about a directory.
pub struct DirectoryQuestions {
    /// Whether its survey has recorded all entries; `None` if the kernel has forgotten it.
    pub is_complete: Option<bool>,
    /// Whether its names may differ from the announced ones.
    pub needs_listing: bool,
    /// Whether to ask which children have changed, instead of for the stat of each.
    pub needs_changed_children: bool,
}

impl KernelView {
    /// Returns the events that a comparison must make up for.
    pub fn missed(&self) -> Option<Missed> {
        self.announced().missed()
    }

    /// Returns the directories that programs may watch.
    pub fn announced_directories(&self) -> Vec<Arc<str>> {
        self.announced().directories()
    }

    pub fn announced_names(&self, directory: &str) -> Vec<String> {
        self.announced().names(directory)
    }

    /// Decides from the stat of a directory how to compare its entries.
    pub fn directory_probed(
        &self,
        directory: &str,
        stat: &Stat,
        reported_up_to: Zxid,
    ) -> DirectoryQuestions {
        let may_be_restored = self.announced().may_be_restored();
        DirectoryQuestions {
            is_complete: self.announced().is_complete(directory),
            // With an older pzxid no child was created or deleted in the gap, unless the tree was
            // restored.
            needs_listing: stat.pzxid > reported_up_to || may_be_restored,
            needs_changed_children: stat.num_children as usize >= LARGE.get() && !may_be_restored,
        }
    }

    /// Returns the children of a directory that may differ from their announced state. `listed` is
    /// `None` if the set of names is unchanged, and `changed` is `None` if any child may have changed.
    pub fn children_to_compare(
        &self,
        directory: &str,
        listed: Option<BTreeSet<String>>,
        changed: Option<BTreeSet<String>>,
    ) -> Vec<String> {
        let mut names = match changed {
            Some(changed) if !self.changes().is_renamed(directory) => changed,
            _ => return listed.map_or_else(|| self.announced().names(directory), Vec::from_iter),
        };

        names.extend(self.changes().names_in(directory).map(String::from));
        let is_complete = self.announced().is_complete(directory) == Some(true);
        names.retain(|name| match &listed {
            Some(listed) => listed.contains(name),
            None => !is_complete || self.announced().child(&path::join(directory, name)).is_some(),
        });
        names.into_iter().collect()
    }

    /// Returns whether a child with this stat needs a replay. `is_complete` is that of its directory.
    pub fn child_probed(
        &self,
        znode: &str,
        now: Option<&Stat>,
        reported_up_to: Zxid,
        is_complete: bool,
    ) -> bool {
        // A queued change will alter the announced state, so compare again after its replay.
        self.changes().is_pending(znode)
            || differs(self.announced().child(znode), now, reported_up_to, is_complete)
    }

    /// Returns the next znodes that programs may have seen although they are not announced: their
    /// events are still to be replayed, or were lost with the connection. Call this until the
    /// cursor is `None` again.
    pub fn unreported(&self, cursor: &mut Option<Arc<str>>) -> Vec<Arc<str>> {
        let slice = self.inodes.slice(cursor, 4 * self.budget().slice());
        let held = slice.into_iter().filter_map(|number| self.inodes.get(number));
        let held = held.filter(|inode| inode.is_accessed && inode.is_live() && !inode.is_root());
        let mut seen: Vec<_> = held.map(|inode| inode.path.clone()).collect();
        if cursor.is_none() {
            seen.extend(self.changes().within("/"));
            seen.extend(self.changes().renames().map(|rename| rename.to.clone()));
            seen.extend(self.announced().seen().iter().cloned());
        }
        seen.retain(|znode| self.announced().child(znode).is_none());
        seen
    }

    /// Queues a difference that a comparison has found. Returns false if the queue is full; retry
    /// after the next replay.
    pub fn difference_found(&mut self, znode: &str, reported_up_to: Zxid) -> bool {
        self.announcer.announced.found(znode, reported_up_to);
        self.announcer.changes.queue_difference(znode, reported_up_to)
    }

    /// Records the end of a comparison. Returns false if more changes were missed meanwhile.
    pub fn comparison_ended(&mut self, missed: Missed) -> bool {
        self.announcer.announced.caught_up(missed)
    }

    /// Begins a survey and returns its ID, unless the kernel has forgotten the directory.
    pub fn begin_survey(&mut self, directory: &str) -> Option<Ticket> {
        self.announcer.announced.begin_survey(directory)
    }

    /// Records the names that a survey has found. Returns false if they are outdated.
    pub fn surveyed(&mut self, path: &str, ticket: Ticket, names: &[String]) -> bool {
        let is_current = self.announcer.announced.listed(path, ticket, names);
        self.sweeper().check();
        is_current
    }
}

/// Returns whether a znode differs from its announced state.
fn differs(
    reported: Option<Child>,
    now: Option<&Stat>,
    reported_up_to: Zxid,
    is_complete: bool,
) -> bool {
    match (reported, now) {
        (Some(reported), Some(now)) => {
            reported.was_replaced(now, reported_up_to)
                || reported.was_set(now, reported_up_to)
                || (reported.kind == AnnouncedKind::File && now.num_children > 0)
        }
        (Some(_), None) => true,
        (None, Some(now)) => {
            is_complete || now.czxid > reported_up_to || now.mzxid > reported_up_to
        }
        (None, None) => false,
    }
}

//! An *alias* is an inode of a znode other than the one under the znode's own name:
//!
//! - the inode of a name with a suffix, such as `lock@pid=7`;
//! - the inode of a file that a rename has replaced;
//! - the inode of a renamed file, if the target's old inode has kept the dentry.
//!
//! The kernel sends inotify events only for the inode through which a change was made, so the
//! helper replays the change for each alias. Remote changes reach aliases with their normal replay,
//! and local ones through the [`Relays`].

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::KernelView;
use crate::cache::Inode;
use crate::kernel::InodeNo;
use crate::naming::has_suffix;
use crate::view::renames::NewName;

/// The kind of inotify event to raise on an alias.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relayed {
    Write,
    Close,
    Attributes,
    Move,
    Removal,
}

#[derive(Default, Clone, Serialize, Deserialize)]
pub(super) struct Relays {
    queue: VecDeque<(InodeNo, Relayed)>,
    #[serde(skip)]
    has_task: bool,
}

impl Relays {
    /// Returns whether the caller must start a task, which calls [`KernelView::take_relay`] until the end.
    pub(super) fn needs_task(&mut self) -> bool {
        !self.queue.is_empty() && !std::mem::replace(&mut self.has_task, true)
    }
}

impl KernelView {
    /// Returns the aliases of the znode at a path that programs may watch.
    pub(crate) fn aliases(&self, znode: &str) -> impl Iterator<Item = &Inode> {
        let is_alias = |inode: &&Inode| {
            if self.inodes.is_named(inode) {
                has_suffix(&inode.name)
            } else {
                self.inodes.is_retired(inode.number)
                    || (inode.shape.is_leaf() && self.new_name(inode) == NewName::Missing)
            }
        };
        self.inodes.linked_at(znode).filter(|inode| inode.is_accessed).filter(is_alias)
    }

    /// Queues a change for the aliases of a znode.
    pub fn relay(&mut self, znode: &str, change: Relayed) {
        let is_concerned = |inode: &&Inode| match change {
            Relayed::Write | Relayed::Close => !inode.shape.is_directory(),
            Relayed::Move => inode.is_live(),
            Relayed::Attributes | Relayed::Removal => true,
        };
        let numbers: Vec<_> =
            self.aliases(znode).filter(is_concerned).map(|inode| inode.number).collect();
        for number in numbers {
            self.relay_to(number, change);
        }
    }

    /// Ends the inotify watches of a znode's retired inodes, except for the two oldest and the two
    /// newest. A program that adds its watch again after each event would otherwise pin one more
    /// inode with each rename.
    pub(crate) fn limit_retired(&mut self, znode: &str) {
        const KEPT_AT_EACH_END: usize = 2;
        let numbers = self.aliases(znode).map(|inode| inode.number);
        let all: Vec<_> = numbers.filter(|number| self.inodes.is_retired(*number)).collect();
        for number in all.into_iter().skip(KEPT_AT_EACH_END).rev().skip(KEPT_AT_EACH_END) {
            self.relay_to(number, Relayed::Removal);
        }
    }

    /// Queues a local rename for the aliases of its source, before the inodes move. Retired inodes
    /// that keep an old file cannot move, and get a removal.
    pub(super) fn relay_rename(&mut self, from: &str) {
        self.relay(from, Relayed::Move);
        let left: Vec<_> = self.inodes.retired_within(from).map(|inode| inode.number).collect();
        for number in left {
            self.relay_to(number, Relayed::Removal);
        }
    }

    pub(super) fn relay_to(&mut self, number: InodeNo, change: Relayed) {
        if change == Relayed::Removal {
            self.inodes.dismiss(number);
        }
        if self.is_announcing {
            self.relays.queue.retain(|earlier| *earlier != (number, change));
            self.relays.queue.push_back((number, change));
            self.effects.wake();
        }
    }

    /// Returns the next change of an alias that the kernel still holds. `None` ends the task.
    pub fn take_relay(&mut self) -> Option<(Inode, Relayed)> {
        let KernelView { relays, inodes, .. } = self;
        let next = std::iter::from_fn(|| relays.queue.pop_front())
            .find_map(|(number, change)| Some((inodes.get(number)?.clone(), change)));
        relays.has_task = next.is_some();
        next
    }
}

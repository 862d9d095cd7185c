//! The inodes of a znode other than the one under its own name: that of `lock@pid=7`, of a file that a
//! rename has replaced, and of a renamed file whose target has kept the name. The kernel reports a
//! change only for the inode that it was made through, so the helper repeats it for each *alias*.
//! Remote changes reach aliases with their replay, and local ones through the [`Relays`].

use std::collections::VecDeque;

use super::KernelView;
use crate::cache::Inode;
use crate::cache::inode_table::retired;
use crate::naming::has_suffix;

/// What the watchers of an alias are to learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relayed {
    Write,
    Close,
    Attributes,
    Move,
    Removal,
}

#[derive(Default)]
pub(super) struct Relays {
    queue: VecDeque<(u64, Relayed)>,
    has_task: bool,
}

impl Relays {
    /// Returns whether the caller must start a task, which calls [`take_relay`] until the end.
    pub(super) fn needs_task(&mut self) -> bool {
        !self.queue.is_empty() && !std::mem::replace(&mut self.has_task, true)
    }
}

/// Returns the aliases of the znode at a path that programs may watch.
pub(crate) fn aliases<'a>(view: &'a KernelView, znode: &str) -> impl Iterator<Item = &'a Inode> {
    let is_alias = |inode: &&Inode| match view.inodes.is_named(inode) {
        true => has_suffix(&inode.name),
        false if retired::contains(&view.inodes, inode.number) => true,
        false => inode.shape.is_leaf() && view.transit().is_nameless(inode),
    };
    retired::linked_at(&view.inodes, znode).filter(|inode| inode.is_accessed).filter(is_alias)
}

/// Queues a change for the aliases of a znode.
pub(crate) fn relay(view: &mut KernelView, znode: &str, change: Relayed) {
    let is_concerned = |inode: &&Inode| match change {
        Relayed::Write | Relayed::Close => !inode.shape.is_directory(),
        Relayed::Move => inode.is_live(),
        Relayed::Attributes | Relayed::Removal => true,
    };
    let numbers: Vec<_> = aliases(view, znode).filter(is_concerned).map(|it| it.number).collect();
    numbers.into_iter().for_each(|number| relay_to(view, number, change));
}

/// Ends the watches of a znode's replaced files, as a disk would, except for the oldest and the newest.
/// A reloader that adds its watch again after each event keeps one more inode with each rename.
pub(crate) fn limit_retired(view: &mut KernelView, znode: &str) {
    const KEPT_AT_EACH_END: usize = 2;
    let numbers = aliases(view, znode).map(|inode| inode.number);
    let all: Vec<_> = numbers.filter(|it| retired::contains(&view.inodes, *it)).collect();
    for number in all.into_iter().skip(KEPT_AT_EACH_END).rev().skip(KEPT_AT_EACH_END) {
        relay_to(view, number, Relayed::Removal);
    }
}

/// Queues a local rename, before the inodes follow it. Those that keep an old file cannot.
pub(super) fn relay_rename(view: &mut KernelView, from: &str) {
    relay(view, from, Relayed::Move);
    let left: Vec<_> = retired::within(&view.inodes, from).map(|inode| inode.number).collect();
    left.into_iter().for_each(|number| relay_to(view, number, Relayed::Removal));
}

pub(super) fn relay_to(view: &mut KernelView, number: u64, change: Relayed) {
    if change == Relayed::Removal {
        retired::dismiss(&mut view.inodes, number);
    }
    if view.is_announcing {
        view.relays.queue.retain(|earlier| *earlier != (number, change));
        view.relays.queue.push_back((number, change));
        view.effects.wake();
    }
}

/// Returns the next change of an alias that the kernel still holds. `None` ends the task.
pub(crate) fn take_relay(view: &mut KernelView) -> Option<(Inode, Relayed)> {
    let KernelView { relays, inodes, .. } = view;
    let next = std::iter::from_fn(|| relays.queue.pop_front())
        .find_map(|(number, change)| Some((inodes.get(number)?.clone(), change)));
    relays.has_task = next.is_some();
    next
}

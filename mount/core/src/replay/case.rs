//! Reduces what is known about a changed znode to a [`State`] of the policy.

use znodefs_wire::{Zxid, path};

use super::policy::{
    Change, Data, Deletion, Difference, Holds, Known, NameEvent, State, Then, decide,
};
use crate::cache::Inode;
use crate::events::announced::{Announced, AnnouncedKind, Child};
use crate::events::echo::ZnodeChangeKind::{Created, Deleted};
use crate::events::remote_changes::{ChangeNo, LaterChanges, PendingChange};
use crate::events::rename_detector::Rename;
use crate::metadata::Metadata;
use crate::view::KernelView;
use crate::znode::{Shape, Znode};

/// The state of a znode, or its absence.
pub struct Reading {
    pub now: Option<Znode>,
    /// `now` is at least as new as this zxid.
    pub as_of: Zxid,
}

/// A change with what is known about its znode.
pub struct Case<'a> {
    pub znode: &'a str,
    pub remote: PendingChange,
    pub(crate) later: LaterChanges,
    pub now: Option<&'a Znode>,
    /// `now` is at least as new as this zxid.
    pub(crate) as_of: Zxid,
    /// The type of a znode that was renamed before it could be read, taken from the rename's
    /// target.
    pub former_shape: Option<Shape>,
}

impl<'a> Case<'a> {
    /// Collects what is known about a change. The znode must be read first, so that the watch
    /// events of all changes in `reading` are already queued.
    pub fn of(
        view: &KernelView,
        znode: &'a str,
        number: ChangeNo,
        remote: PendingChange,
        reading: &'a Reading,
    ) -> Case<'a> {
        let later = view.changes().later_changes(znode, number);
        let has_later_znode =
            |now: &Znode| view.inodes().at_path(znode).any(|inode| inode.czxid() > now.stat.czxid);
        let now = reading.now.as_ref().filter(|now| !(later.is_deleted && has_later_znode(now)));
        let as_of = reading.as_of.max(remote.zxid.unwrap_or(Zxid::ZERO));
        Case { znode, remote, later, now, as_of, former_shape: None }
    }

    /// Returns the change that a rename makes at its target. This case is that of its source.
    pub fn of_target(
        &self,
        view: &KernelView,
        rename: &'a Rename,
        number: ChangeNo,
        reading: &'a Reading,
    ) -> Case<'a> {
        let PendingChange { zxid, after, attempts, .. } = self.remote;
        let set = PendingChange { is_changed: true, zxid, after, attempts, ..Default::default() };
        let mut target = Case::of(view, &rename.to, number, set, reading);
        target.later.replayed = None;
        target
    }

    /// Returns whether a new directory must wait. `inotifywait -r` watches a directory after it has
    /// listed it, and would never watch a subdirectory that is reported in between.
    pub fn would_go_unwatched(&self, view: &KernelView) -> bool {
        self.remote.last == Some(Created)
            && self.now.is_some_and(|now| now.shape(None).is_directory())
            && path::parent(self.znode).is_some_and(|parent| view.is_being_entered(parent))
    }

    /// Returns the target of a rename that has taken a new znode away before the mount could ask for
    /// its type.
    pub fn renamed_unseen(&self) -> Option<&str> {
        let is_new = self.remote.last == Some(Created);
        let is_unknown = is_new && self.is_past() && !self.remote.is_changed && !self.later.is_set;
        self.later.renamed_to.as_deref().filter(|_| is_unknown)
    }

    /// Returns whether later queued changes have deleted or recreated the znode, so that its
    /// present state says nothing about this change.
    pub fn is_past(&self) -> bool {
        let LaterChanges { is_deleted, is_recreated, .. } = self.later;
        match self.remote.last {
            Some(Deleted) => is_recreated,
            _ => is_deleted && self.now.is_none_or(|now| !self.existed_at_change(now.stat.czxid)),
        }
    }

    /// Returns whether a local program may have created or looked up an inode after `now` was read.
    /// The replay must leave that inode alone: if its znode is deleted, another event reports it.
    pub(crate) fn is_created_after_reading(&self, inode: &Inode) -> bool {
        inode.is_created_after(self.as_of)
    }

    /// Returns a zxid such that every znode created at the path before it is gone. It is zero if
    /// later queued changes delete or recreate the znode, since their replays remove the inodes.
    pub(crate) fn gone_before(&self) -> Zxid {
        match self.now {
            _ if self.is_past() => Zxid::ZERO,
            Some(now) => now.stat.czxid,
            None => Zxid(self.as_of.0.saturating_add(1)),
        }
    }

    /// Returns whether a znode was created no later than the change.
    pub(crate) fn existed_at_change(&self, czxid: Zxid) -> bool {
        match (self.remote.zxid, self.now) {
            // One transaction can delete a znode and create another at the same path.
            (Some(zxid), _) if self.remote.last == Some(Deleted) => czxid < zxid,
            (Some(zxid), _) => czxid <= zxid,
            (None, Some(now)) if self.later.is_recreated => czxid < now.stat.czxid,
            (None, _) => true,
        }
    }

    /// Returns whether the replay must omit `IN_CLOSE_WRITE`: the change consists of interim
    /// commits, or the kernel reports the close itself.
    pub(crate) fn omits_close(&self, announced: &Announced) -> bool {
        let child = self.remote.compared.and(announced.child(self.znode)).unwrap_or_default();
        let reported = self.remote.after.max(child.mzxid);
        let is_open = |now: &Znode| {
            let mark = Metadata::of(&now.acl).interim;
            mark.is_some_and(|mark| mark.covers_all_after(reported, &now.stat))
        };
        self.remote.omits_close || !self.is_past() && self.now.is_some_and(is_open)
    }

    /// Returns the replay policy's input for the znode's directory entry. `inode` is what the
    /// kernel holds under that name.
    pub(crate) fn state(&self, announced: &Announced, inode: Option<&Inode>) -> State {
        let Some(now) = self.now else { return self.absent(announced, inode) };
        let shape = now.shape(inode.and_then(Inode::held_directory));
        let held = match inode {
            None => Holds::Nothing,
            Some(inode) if inode.czxid() != now.stat.czxid => Holds::OtherZnode,
            Some(inode) if inode.shape != shape => Holds::OtherType,
            Some(_) if shape.is_directory() => Holds::Directory,
            Some(_) => Holds::File,
        };

        let compared = self.compared(announced, now).or(self.missed_creation(announced, now));
        if let Some(up_to) = compared {
            let difference = self.difference_to_replay(announced, inode, now, up_to);
            let state = State::Compared { held, difference };
            // A local change under another name counts as announced, so the comparison finds
            // nothing. It still needs its event.
            if !decide(state).is_empty() || !self.remote.may_be_local() {
                return state;
            }
        }

        let event = self.name_event(now);
        let change = self.change(announced, now, shape);
        State::Present { held, event, change }
    }

    /// Like [`difference`], but ignores a value that needs no event, and recognizes a file that may
    /// have been replaced by a rename.
    fn difference_to_replay(
        &self,
        announced: &Announced,
        inode: Option<&Inode>,
        now: &Znode,
        up_to: Zxid,
    ) -> Difference {
        let child = announced.child(self.znode);
        let shape = now.shape(inode.and_then(Inode::held_directory));
        match difference(child, inode, now, up_to) {
            Difference::Value if !(shape.is_leaf() && self.is_new_value(now)) => {
                Difference::Nothing
            }
            Difference::Replaced if !self.remote.was_there && is_other_file(child, inode, now) => {
                Difference::OtherFile
            }
            Difference::Replaced if was_directory(child, inode, now) => Difference::WasDirectory,
            difference => difference,
        }
    }

    /// Returns the creation or deletion that the change reports about the present znode's name.
    fn name_event(&self, now: &Znode) -> NameEvent {
        let is_later_znode = self.is_created_after_change(now.stat.czxid);
        match (self.remote.last, self.remote.was_there) {
            _ if self.remote.suffixed.is_some() => NameEvent::Suffixed,
            (Some(Deleted), true) => NameEvent::Deleted,
            (Some(Created), true) if !is_later_znode => NameEvent::Recreated,
            (Some(Created), false) if !is_later_znode => NameEvent::Created,
            _ => NameEvent::Nothing,
        }
    }

    /// Returns what has happened to the present znode itself, which appears as `shape`.
    fn change(&self, announced: &Announced, now: &Znode, shape: Shape) -> Change {
        let was_file = announced.child(self.znode).is_some_and(|child| {
            child.czxid == now.stat.czxid && child.kind == AnnouncedKind::File
        });
        let is_set = self.remote.is_changed
            && !self.is_created_after_change(now.stat.czxid)
            && self.is_new_value(now);
        if was_file && shape.is_directory() {
            Change::FirstChild
        } else if is_set && shape.is_leaf() {
            Change::Value
        } else {
            Change::Nothing
        }
    }

    /// Like [`Case::state`], for a znode that does not exist.
    fn absent(&self, announced: &Announced, inode: Option<&Inode>) -> State {
        let known = match inode {
            Some(inode) if self.is_created_after_change(inode.czxid()) => Known::LaterZnode,
            Some(_) => Known::Yes,
            None if self.remote.was_there => Known::Yes,
            None if self.remote.last == Some(Created) => Known::Maybe,
            // A local creation with a suffix may have superseded the queued removal of an earlier
            // znode at the path.
            None if self.remote.suffixed.is_some() => Known::Maybe,
            None if announced.seen().contains(self.znode) => Known::Maybe,
            None if announced.child(self.znode).is_some() => Known::Maybe,
            None => Known::No,
        };
        let deletion = match self.remote.compared.or(announced.missed_of(self.znode)) {
            Some(_) => Deletion::Lost,
            None if self.remote.last == Some(Deleted) => Deletion::Received,
            None => Deletion::Coming,
        };
        State::Absent { known, deletion }
    }

    /// Returns the replay policy's input for a change that later ones have
    /// [outdated](Case::is_past). `old` is the file type before the change.
    pub(crate) fn past_state(&self, old: Shape) -> State {
        let Case { remote, later, .. } = self;
        let is_replayed =
            later.replayed.zip(remote.zxid).is_some_and(|(value, zxid)| value >= zxid);
        let then = if remote.last == Some(Created) || remote.suffixed.is_some() {
            Then::Created
        } else if remote.is_changed && old.is_leaf() && !is_replayed {
            Then::Written
        } else {
            Then::Nothing
        };
        State::Past { removes: remote.was_there, then }
    }

    /// Returns the state of `@data` in a directory that shows the znode `now`.
    pub(crate) fn data_state(
        &self,
        announced: &Announced,
        now: &Znode,
        directory: &Inode,
        inode: Option<&Inode>,
    ) -> State {
        let child = announced.child(self.znode).unwrap_or_default();
        // No single sign suffices: the kernel may have evicted `@data`, and the directory's inode
        // may already have the new length.
        let was_shown = inode.is_some() || directory.length() > 0 || child.has_data;
        let is_set = self.remote.is_changed
            || self.compared(announced, now).is_some_and(|up_to| child.was_set(&now.stat, up_to));
        let shows = if was_shown { self.is_new_value(now) } else { now.stat.data_length > 0 };
        let data = match now.null_data {
            Some(true) => Data::Null,
            _ if is_set && shows => Data::Set,
            _ => Data::Same,
        };
        State::Data { was_shown, data }
    }

    /// Returns whether the server has reported that a znode was created after the change.
    fn is_created_after_change(&self, czxid: Zxid) -> bool {
        self.remote.zxid.is_some_and(|zxid| czxid > zxid)
    }

    /// Returns whether a file has a value to announce: its creator has written it, and no earlier
    /// replay has reported this mzxid.
    fn is_new_value(&self, now: &Znode) -> bool {
        self.later.replayed != Some(now.stat.mzxid) && !now.is_unfinished()
    }

    /// If a comparison has found the change, returns the zxid up to which the znode was announced.
    /// That is zero for a znode restored from a backup, which is new to watchers despite its old
    /// czxid.
    fn compared(&self, announced: &Announced, now: &Znode) -> Option<Zxid> {
        let up_to = self.remote.compared?;
        let is_restored = now.stat.czxid <= up_to && announced.lacks(self.znode);
        Some(if is_restored { Zxid::ZERO } else { up_to })
    }

    /// Like [`Case::compared`], for a znode that was created during an outage and has a later watch
    /// event before the comparison finds it.
    fn missed_creation(&self, announced: &Announced, now: &Znode) -> Option<Zxid> {
        announced.missed_of(self.znode).filter(|&up_to| match announced.child(self.znode) {
            Some(child) => child.was_replaced(&now.stat, up_to),
            None => self.remote.last.is_none() && now.stat.czxid > up_to,
        })
    }
}

/// Compares a znode with its announced state, which is complete up to a transaction.
fn difference(child: Option<Child>, inode: Option<&Inode>, now: &Znode, up_to: Zxid) -> Difference {
    let shape = now.shape(inode.and_then(Inode::held_directory));
    let is_shown = inode.is_some_and(|inode| inode.shape == shape);
    let fitting = [AnnouncedKind::Unknown, AnnouncedKind::of(shape)];
    match child {
        None if now.stat.czxid > up_to || inode.is_some() && !is_shown => Difference::New,
        Some(child) if child.was_replaced(&now.stat, up_to) => Difference::Replaced,
        Some(child) if !fitting.contains(&child.kind) => Difference::Type,
        _ if child.unwrap_or_default().was_set(&now.stat, up_to) => Difference::Value,
        _ => Difference::Nothing,
    }
}

/// Returns whether a znode that has replaced an announced one is a persistent file or link, and the
/// old one is not known to have been anything else.
fn is_other_file(child: Option<Child>, inode: Option<&Inode>, now: &Znode) -> bool {
    let shape = now.shape(None);
    shape.is_leaf()
        && now.is_persistent()
        && child.is_some_and(|child| child.kind != AnnouncedKind::Directory)
        && inode.is_none_or(|inode| inode.shape == shape && inode.znode.is_persistent())
}

/// Returns whether a directory is announced, although the kernel holds the file that has replaced it.
fn was_directory(child: Option<Child>, inode: Option<&Inode>, now: &Znode) -> bool {
    let shape = now.shape(None);
    shape.is_leaf()
        && child.is_some_and(|child| child.kind == AnnouncedKind::Directory)
        && inode.is_some_and(|inode| inode.czxid() == now.stat.czxid && inode.shape == shape)
}

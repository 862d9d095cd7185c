//! *Attribute events*: watch events about changed ACLs, and about *hidden* children, which the
//! mount may not read. Only `znoded` sends them, on request.

mod closed;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use znodefs_wire::filter::EventDetail;
use znodefs_wire::{Acl, Stat, Zxid, path};

use super::KernelView;
use crate::cache::Moment;
use crate::cache::inode_table::Knowledge;
use crate::cache::replies::ReplyCache;
use crate::events::announcer::Announcer;
use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::limit::Limit;
use crate::metadata::Metadata;
use crate::znode::Znode;

/// How many zxids of creations and deletions of unreadable znodes are remembered.
const HIDDEN_MAX: Limit = Limit::new(4096, 2);

/// The state for watch events about ACLs and unreadable children.
#[derive(Default, Clone, Serialize, Deserialize)]
pub(super) struct AttributeEvents {
    /// Whether the request to enable these watch events is still to be sent.
    #[serde(skip)]
    pub(super) is_wanted: bool,
    /// The state of the znode that the next watch event carries.
    #[serde(skip)]
    described: Option<Znode>,
    /// The pending `setACL` requests of this mount, with their paths.
    #[serde(skip)]
    pub(super) own: Vec<(u64, String)>,
    /// The znodes whose next replay must raise `IN_ATTRIB`.
    unannounced: HashSet<Box<str>>,
    /// The last transactions that have created or deleted a znode that the mount may not read.
    hidden: BTreeSet<Zxid>,
    /// The announced directories that may have unreadable children which are not announced.
    with_hidden: BTreeSet<Box<str>>,
    /// By directory and name, the znodes that programs know although the mount may not read them.
    unreadable: BTreeMap<Box<str>, BTreeMap<Box<str>, Unreadable>>,
    /// The directories to list again, because an announced but unreadable entry may have been
    /// deleted.
    pub(super) to_relist: BTreeSet<Box<str>>,
    /// The directories that an ACL makes or has made unreadable for the mount.
    gaps: BTreeMap<Box<str>, closed::Gap>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Unreadable {
    /// The znode's changes after this zxid have caused no watch events.
    since: Zxid,
    /// Whether the mount could once read the znode. Only then is its directory listed again
    /// whenever an unreadable child is created or deleted.
    was_readable: bool,
}

impl AttributeEvents {
    fn mark_unreadable(&mut self, znode: &str, unreadable: Unreadable) {
        let Some(directory) = path::parent(znode) else { return };
        let names = self.unreadable.entry(directory.into()).or_default();
        names.entry(path::name(znode).into()).or_insert(unreadable);
    }

    fn take_unreadable(&mut self, znode: &str) -> Option<Unreadable> {
        self.unreadable.get_mut(path::parent(znode)?)?.remove(path::name(znode))
    }

    /// Returns the changes that were missed while a znode, now readable, was unreadable for the
    /// mount.
    fn hidden_changes(
        &mut self,
        announcer: &Announcer,
        znode: &str,
        now: &Stat,
    ) -> &'static [ZnodeChangeKind] {
        use ZnodeChangeKind::{Changed, Created, Deleted};
        let is_new = self.hidden.remove(&now.czxid);
        match self.take_unreadable(znode) {
            _ if self.has_missed_creation(announcer, znode, now) => &[Created],
            // The znode was deleted and created again while it was unreadable.
            Some(Unreadable { since, .. }) if now.czxid > since => &[Deleted, Created],
            _ if is_new => &[Created],
            Some(Unreadable { since, .. }) if now.mzxid > since => &[Changed],
            _ => &[],
        }
    }

    /// Forgets the unreadable znodes of a directory that the kernel has evicted.
    pub(super) fn release(&mut self, directory: &str) {
        self.unreadable.remove(directory);
        self.gaps.remove(directory);
        self.with_hidden.remove(directory);
    }

    /// Returns whether a znode may exist although no watch event has named it.
    pub(super) fn has_hidden_sibling(&self, znode: &str) -> bool {
        path::parent(znode).is_some_and(|directory| self.with_hidden.contains(directory))
    }

    /// Applies a watch event to the metadata cache.
    pub(super) fn update_metadata(&mut self, change: &ZnodeChange, replies: &mut ReplyCache) {
        let state = self.described.take();
        if change.is_of_names() {
            self.take_unreadable(&change.path);
        }
        replies.metadata.reported(change, state, replies.now);
    }

    /// Invalidates the cached ACL when a local `setACL` ends, if the server sends no watch events
    /// for ACLs.
    pub(super) fn end_own_acl(&mut self, request_id: u64, replies: &mut ReplyCache) {
        for (_, znode) in self.own.extract_if(.., |(id, _)| *id == request_id) {
            if !replies.metadata.has_all_events {
                replies.journal.acl_set(&znode);
                replies.metadata.outdate(&znode);
            }
        }
    }
}

impl KernelView {
    /// Stores the details that a filtered watch adds to the next event, including the znode's new
    /// state.
    pub fn expect_detail(&mut self, detail: &EventDetail, state: Option<Znode>) {
        self.described.expect(detail);
        self.attributes.described = state;
    }

    /// Returns whether the caller must raise `IN_ATTRIB` for a znode.
    pub(crate) fn take_unannounced(&mut self, znode: &str) -> bool {
        self.attributes.unannounced.remove(znode)
    }

    /// Schedules the request that enables watch events for ACLs and unreadable children.
    pub fn want_attribute_events(&mut self) {
        self.attributes.is_wanted = true;
        self.effects.wake();
    }

    /// Records that watch events for ACLs were requested, and returns the moment of that request.
    pub fn attribute_events_requested(&mut self) -> Moment {
        self.replies.attribute_events_requested()
    }

    /// Processes the event for a changed ACL.
    pub fn acl_changed(&mut self, znode: &str, zxid: Zxid) {
        let change = ZnodeChange {
            path: znode.into(),
            kind: ZnodeChangeKind::Changed,
            zxid: Some(zxid),
            after: Zxid(zxid.0.saturating_sub(1)),
        };
        self.event_arrived(&change);
        self.announce_acl(&change);
        // The event carries the znode's state only if the new ACL lets the mount read it.
        if let Some(state) = &self.attributes.described {
            self.inodes.acl_reported(znode, state);
            self.replies.journal.acl_set(znode);
            self.attributes.update_metadata(&change, &mut self.replies);
            self.closed_directories().open(znode, zxid);
        } else {
            self.closed_directories().close(znode, change.after);
            self.replies.journal.deleted(znode);
            self.replies.values.outdate(znode);
            self.replies.metadata.forget(znode);
        }
        for inode in self.inodes.at_path(znode) {
            self.effects.forget_attributes(inode.number);
        }
    }

    /// Queues `IN_ATTRIB` if a remote ACL change is visible to programs. Also queues the changes
    /// that were missed while the old ACL denied reading: `install`, `cp -a` and users of `mktemp`
    /// set the mode last.
    fn announce_acl(&mut self, ZnodeChange { path: znode, zxid, after, .. }: &ZnodeChange) {
        let is_own = self.attributes.own.iter().any(|(_, own)| own == znode);

        let held = self.inodes.at_path(znode).next();
        // An inode that has moved with a rename still has the ACL of the source znode.
        let known = held
            .filter(|inode| inode.knowledge() == Knowledge::Described)
            .map(|inode| &inode.znode);
        let before = self.replies.metadata.entry(znode).map(|entry| &entry.znode).or(known);
        let is_visible = match &self.attributes.described {
            // `touch` sets the same ACL again.
            Some(now) => {
                before.is_none_or(|old| old.acl == now.acl || shown(&old.acl) != shown(&now.acl))
            }
            // The znode has become unreadable, so a replay needs the last state from an inode.
            None => held.is_some(),
        };

        let described = self.attributes.described.as_ref().map(|state| state.stat);
        let missed = described
            .map(|now| self.attributes.hidden_changes(&self.announcer, znode, &now))
            .unwrap_or_default();
        if !self.is_announcing || !self.concerns(znode) {
            return;
        }
        if described.is_none() && self.announced().child(znode).is_some() {
            self.attributes
                .mark_unreadable(znode, Unreadable { since: *after, was_readable: true });
        }
        if is_own {
            return;
        }
        if let Some(&kind) = missed.last() {
            self.caches().invalidate_names(&ZnodeChange {
                path: znode.clone(),
                kind,
                zxid: *zxid,
                after: *after,
            });
        }

        let changes = &mut self.announcer.changes;
        let is_queued = match missed {
            [] if !is_visible => return,
            [] => changes.queue_type_change(znode, *after),
            kinds => kinds.iter().all(|kind| changes.queue_event(znode, *kind, *zxid, *after)),
        };
        if is_queued {
            self.attributes.unannounced.insert(znode.as_str().into());
        } else {
            self.announcer.miss(*after);
        }
        self.effects.wake();
    }

    /// Returns whether an ACL has made an announced znode unreadable. Only
    /// [a listing](Self::queue_hidden_deletions) can tell that it is gone.
    pub(crate) fn has_become_unreadable(&self, znode: &str) -> bool {
        let names = path::parent(znode).and_then(|parent| self.attributes.unreadable.get(parent));
        names.and_then(|names| names.get(path::name(znode))).is_some_and(|entry| entry.was_readable)
    }

    /// Records that a survey has found a znode that the mount may not read.
    pub fn found_unreadable(&mut self, znode: &str, as_of: Zxid) {
        if self.announced().child(znode).is_some() {
            self.attributes
                .mark_unreadable(znode, Unreadable { since: as_of, was_readable: false });
        }
    }

    /// Queues the deletion of the announced but unreadable znodes that the listing `names` lacks.
    /// `changed` is the directory's pzxid.
    pub fn queue_hidden_deletions(&mut self, directory: &str, names: &[String], changed: Zxid) {
        let Some(unreadable) = self.attributes.unreadable.get_mut(directory) else { return };
        let names: HashSet<_> = names.iter().map(String::as_str).collect();
        let is_gone = |name: &str, since| since < changed && !names.contains(name);
        let gone: Vec<_> =
            unreadable.extract_if(.., |name, entry| is_gone(name, entry.since)).collect();
        for (name, Unreadable { since, .. }) in gone {
            let path = path::join(directory, &name);
            let kind = ZnodeChangeKind::Deleted;
            if self.announced().child(&path).is_none() {
                continue;
            }
            let change = ZnodeChange { path, kind, zxid: Some(changed), after: since };
            self.caches().invalidate_names(&change);
            if !self.announcer.changes.queue_event(&change.path, kind, change.zxid, change.after) {
                self.announcer.miss(change.after);
            }
            self.effects.wake();
        }
    }

    /// Processes the event for the creation or deletion of a child that the mount may not read.
    pub fn hidden_child_changed(&mut self, directory: &str, zxid: Option<Zxid>) {
        let unreadable = self.attributes.unreadable.get(directory);
        if unreadable.is_some_and(|names| names.values().any(|entry| entry.was_readable)) {
            self.attributes.to_relist.insert(directory.into());
            self.effects.wake();
        }
        // The unreadable child may be the target of a rename.
        self.last_written = zxid;
        self.attributes.hidden.extend(zxid);
        if self.attributes.hidden.len() > HIDDEN_MAX.get() {
            self.attributes.hidden.pop_first();
        }
        if self.announced().is_complete(directory).is_some() {
            self.attributes.with_hidden.insert(directory.into());
        }
        self.replies.journal.hidden_child_changed(directory);
        self.replies.metadata.outdate(directory);
        self.caches().forget_attributes(directory);
    }
}

/// Returns the parts of an ACL that programs see, without the marks that mounts leave for each other.
fn shown(acl: &[Acl]) -> impl PartialEq {
    let Metadata { mode, uid, gid, times, xattrs, .. } = Metadata::of(acl);
    (Metadata::without(acl), mode, uid, gid, times, xattrs)
}

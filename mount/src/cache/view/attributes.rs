//! The events about ACLs and hidden children, which only `znoded` sends, on request.

mod closed;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use znodefs::wire::filter::EventDetail;
use znodefs::{Acl, Stat, Zxid, path};

use super::KernelView;
use crate::cache::inode_table::Knowledge;
use crate::cache::replies::ReplyCache;
use crate::events::announcer::Announcer;
use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::metadata::Metadata;
use crate::options::limit::Limit;
use crate::tree::Znode;

/// How many transactions that have changed hidden children are remembered.
const HIDDEN_MAX: Limit = Limit::new(4096, 2);

/// The events about attributes on the present connection.
#[derive(Default)]
pub(super) struct AttributeEvents {
    /// Whether the server must be asked for them.
    pub(super) is_wanted: bool,
    /// The state that the next event describes.
    described: Option<Znode>,
    /// The pending `setACL` requests of this mount, with their paths.
    pub(super) own: Vec<(u64, String)>,
    /// The znodes whose next replay must raise `IN_ATTRIB`.
    unannounced: HashSet<Box<str>>,
    /// The last transactions that have created or deleted a znode that the mount may not read.
    hidden: BTreeSet<Zxid>,
    /// By directory and name, the znodes that programs know although the mount may not read them.
    concealed: BTreeMap<Box<str>, BTreeMap<Box<str>, Concealed>>,
    /// The directories in which one of these may have been deleted.
    pub(super) doubtful: BTreeSet<Box<str>>,
    /// The directories that are or were closed to the mount.
    gaps: BTreeMap<Box<str>, closed::Gap>,
}

#[derive(Clone, Copy)]
struct Concealed {
    /// Its changes after this transaction are not reported.
    since: Zxid,
    /// Whether it was readable before. The others are not worth a listing for each hidden change.
    was_readable: bool,
}

impl AttributeEvents {
    fn conceal(&mut self, znode: &str, concealed: Concealed) {
        let Some(directory) = path::parent(znode) else { return };
        let names = self.concealed.entry(directory.into()).or_default();
        names.entry(path::name(znode).into()).or_insert(concealed);
    }

    fn take_concealed(&mut self, znode: &str) -> Option<Concealed> {
        self.concealed.get_mut(path::parent(znode)?)?.remove(path::name(znode))
    }

    /// Returns what has happened to a readable znode while the mount could not read it.
    fn hidden_changes(
        &mut self,
        announcer: &Announcer,
        znode: &str,
        now: &Stat,
    ) -> &'static [ZnodeChangeKind] {
        use ZnodeChangeKind::{Changed, Created, Deleted};
        let is_new = self.hidden.remove(&now.czxid);
        match self.take_concealed(znode) {
            _ if self.has_missed_creation(announcer, znode, now) => &[Created],
            Some(Concealed { since, .. }) if now.czxid > since => &[Deleted, Created],
            _ if is_new => &[Created],
            Some(Concealed { since, .. }) if now.mzxid > since => &[Changed],
            _ => &[],
        }
    }

    /// Forgets the hidden znodes of a directory that no program can watch.
    pub(super) fn release(&mut self, directory: &str) {
        self.concealed.remove(directory);
        self.gaps.remove(directory);
    }

    /// Passes an event to the mirror.
    pub(super) fn update_metadata(&mut self, change: &ZnodeChange, replies: &mut ReplyCache) {
        let state = self.described.take();
        if change.is_of_names() {
            self.take_concealed(&change.path);
        }
        replies.metadata.reported(change, state, replies.now);
    }

    /// Processes the end of a request, which may have set an ACL without an event.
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
    /// Records the rest of the event that a filtered watch reports next, and the state that it describes.
    pub(crate) fn expect_detail(&mut self, detail: &EventDetail, state: Option<Znode>) {
        self.described.expect(detail);
        self.attributes.described = state;
    }

    /// Returns whether the caller must raise `IN_ATTRIB` for a znode.
    pub(crate) fn take_unannounced(&mut self, znode: &str) -> bool {
        self.attributes.unannounced.remove(znode)
    }

    /// Schedules the request for events about attributes.
    pub(crate) fn want_attribute_events(&mut self) {
        self.attributes.is_wanted = true;
        self.effects.wake();
    }

    /// Processes the event for a changed ACL.
    pub(crate) fn acl_changed(&mut self, znode: &str, zxid: Zxid) {
        let change = ZnodeChange {
            path: znode.into(),
            kind: ZnodeChangeKind::Changed,
            zxid: Some(zxid),
            after: Zxid(zxid.0.saturating_sub(1)),
        };
        self.event_arrived(&change);
        self.announce_acl(&change);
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

    /// Queues `IN_ATTRIB` if another client has changed something that programs see, and the changes
    /// that the former ACL has hidden: `install`, `cp -a` and users of `mktemp` set the mode last.
    fn announce_acl(&mut self, ZnodeChange { path: znode, zxid, after, .. }: &ZnodeChange) {
        let is_own = self.attributes.own.iter().any(|(_, own)| own == znode);
        let held = self.inodes.at_path(znode).next();
        // An inode that has followed a rename still has the ACL of its former name.
        let known = held.filter(|it| it.knowledge() == Knowledge::Described).map(|it| &it.znode);
        let before = self.replies.metadata.entry(znode).map(|entry| &entry.znode).or(known);
        let is_visible = match &self.attributes.described {
            // `touch` sets the same ACL again.
            Some(now) => {
                before.is_none_or(|it| it.acl == now.acl || shown(&it.acl) != shown(&now.acl))
            }
            // The replay of a hidden znode needs its last state.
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
            self.attributes.conceal(znode, Concealed { since: *after, was_readable: true });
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

    /// Records that a survey has found a znode that the mount may not read.
    pub(crate) fn found_unreadable(&mut self, znode: &str, as_of: Zxid) {
        if self.announced().child(znode).is_some() {
            self.attributes.conceal(znode, Concealed { since: as_of, was_readable: false });
        }
    }

    /// Queues the deletion of the hidden znodes that a listing lacks. `changed` is the last
    /// transaction that has changed it.
    pub(crate) fn queue_hidden_deletions(
        &mut self,
        directory: &str,
        names: &[String],
        changed: Zxid,
    ) {
        let Some(concealed) = self.attributes.concealed.get_mut(directory) else { return };
        let names: HashSet<_> = names.iter().map(String::as_str).collect();
        let is_gone = |name: &str, since| since < changed && !names.contains(name);
        let gone: Vec<_> = concealed.extract_if(.., |name, it| is_gone(name, it.since)).collect();
        for (name, Concealed { since, .. }) in gone {
            let (path, kind) = (path::join(directory, &name), ZnodeChangeKind::Deleted);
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
    pub(crate) fn hidden_child_changed(&mut self, directory: &str, zxid: Option<Zxid>) {
        let concealed = self.attributes.concealed.get(directory);
        if concealed.is_some_and(|names| names.values().any(|it| it.was_readable)) {
            self.attributes.doubtful.insert(directory.into());
            self.effects.wake();
        }
        // It may be the target of a rename.
        self.last_written = zxid;
        self.attributes.hidden.extend(zxid);
        if self.attributes.hidden.len() > HIDDEN_MAX.get() {
            self.attributes.hidden.pop_first();
        }
        self.replies.metadata.outdate(directory);
        self.caches().forget_attributes(directory);
    }
}

/// Returns the parts of an ACL that programs see, without the marks that mounts leave for each other.
fn shown(acl: &[Acl]) -> impl PartialEq {
    let Metadata { mode, uid, gid, times, xattrs, .. } = Metadata::of(acl);
    (Metadata::without(acl), mode, uid, gid, times, xattrs)
}

//! Keeps stats and ACLs valid: which answers the mirror may keep, and the events that only `znoded`
//! sends, on request, about ACLs and hidden children.

use std::collections::{BTreeSet, HashSet};

use znodefs::{Acl, Permissions, Zxid, path};

use super::{KernelView, ViewEffect};
use crate::cache::Moment;
use crate::cache::mirror::Mirror;
use crate::events::echo::{ZnodeChange, ZnodeChangeKind};
use crate::kernel::Forget;
use crate::metadata::Metadata;
use crate::tree::Znode;

/// How many transactions that have changed hidden children are remembered.
const HIDDEN_MAX: usize = 4096;

/// The events about attributes on the present connection.
#[derive(Default)]
pub(super) struct AttributeEvents {
    /// Whether the server must be asked for them.
    pub is_wanted: bool,
    /// The moment of that request, while its answer applies.
    asked: Option<Moment>,
    /// The state that the next event describes.
    pub described: Option<Znode>,
    /// The pending `setACL` requests of this mount, with their paths.
    pub own: Vec<(u64, String)>,
    /// The znodes whose next replay must raise `IN_ATTRIB`.
    unannounced: HashSet<Box<str>>,
    /// The last transactions that have created or deleted a znode that the mount may not read.
    hidden: BTreeSet<Zxid>,
}

impl KernelView {
    /// Records that the watch is another one, which may report other changes.
    pub(crate) fn restart_mirror(&mut self) {
        self.answers.mirror = Mirror::new();
        self.answers.journal.interrupt();
        self.attributes.asked = None;
    }

    /// Schedules the request for events about attributes.
    pub(crate) fn want_attribute_events(&mut self) {
        self.attributes.is_wanted = true;
        self.effects.push(ViewEffect::Wake);
    }

    /// Records that this request was sent. The ACLs in earlier replies may change unreported.
    pub(crate) fn note_attribute_request(&mut self) -> Moment {
        self.restart_mirror();
        *self.attributes.asked.insert(self.answers.moment())
    }

    /// Records that the server has granted the request of that moment.
    pub(crate) fn note_attribute_events(&mut self, asked: Moment) {
        self.answers.mirror.has_all_events |= self.attributes.asked == Some(asked);
    }

    /// Records the state that the next event describes.
    pub(crate) fn note_described(&mut self, state: Option<Znode>) {
        self.attributes.described = state;
    }

    /// Records that a reply has arrived.
    pub(crate) fn note_reply(&mut self) {
        self.answers.mirror.confirm();
    }

    /// Caches the state of a znode that was requested at a moment, unless it has changed since.
    /// `follows` says whether the request has followed the znode, and not only its directory.
    pub(crate) fn keep_state(
        &mut self,
        asked: Moment,
        path: &str,
        znode: &mut Znode,
        follows: bool,
    ) {
        let is_readable =
            self.options.identities.rights(&znode.acl).owner.intersects(Permissions::READ);
        if !is_readable || znode.is_ambiguous() {
            self.answers.mirror.forget(path);
        } else if self.is_mirrored(path) && self.answers.may_keep(asked, path) {
            self.answers.mirror.keep(path, znode, follows, self.answers.now);
        }
    }

    /// Caches a znode that this mount has created. Its event shows the ACL as the server has stored
    /// it, if it has a description.
    pub(crate) fn keep_created(&mut self, as_of: Moment, path: &str, znode: &Znode) {
        let mut state = self.answers.mirror.kind(path).unwrap_or(znode).clone();
        // A creation follows only a znode with null data.
        let follows = znode.null_data == Some(true);
        self.keep_state(as_of, path, &mut state, follows);
        if follows {
            self.keep_names(as_of, path, &[], 0);
        }
    }

    /// Caches the children that a request of that moment has listed.
    pub(crate) fn keep_names(
        &mut self,
        asked: Moment,
        path: &str,
        names: &[String],
        cversion: i32,
    ) {
        if self.is_mirrored(path) && self.answers.journal.has_survived(asked, path) {
            self.answers.mirror.keep_names(path, names, cversion);
        }
    }

    /// Markers and the statistics of quotas change without events.
    fn is_mirrored(&self, znode: &str) -> bool {
        self.answers.is_caching
            && !(self.options.is_whole_tree && path::is_within(znode, "/zookeeper"))
    }

    /// Passes an event to the mirror.
    pub(super) fn mirror_change(&mut self, change: &ZnodeChange) {
        let state = self.attributes.described.take();
        self.answers.mirror.reported(change, state, self.answers.now);
    }

    /// Processes the event for a changed ACL.
    pub(crate) fn acl_changed(&mut self, znode: &str, zxid: Zxid) {
        let change = ZnodeChange {
            path: znode.into(),
            kind: ZnodeChangeKind::Changed,
            zxid: Some(zxid),
            after: Zxid(zxid.0.saturating_sub(1)),
        };
        self.described.reported(&change);
        self.announce_acl(&change);
        if let Some(state) = &self.attributes.described {
            self.inodes.note_acl(znode, state);
            self.answers.journal.note_acl(znode);
            self.mirror_change(&change);
        } else {
            self.answers.journal.note_deleted(znode);
            self.answers.values.outdate(znode);
            self.answers.mirror.forget(znode);
        }
        let inodes = self.inodes.at_path(znode);
        self.effects.extend(inodes.map(|it| ViewEffect::Forget(Forget::Attributes(it.number))));
    }

    /// Queues `IN_ATTRIB` if another client has changed something that programs see, and the
    /// creation of a znode that its first ACL has hidden: `install` and `cp -a` set the mode last.
    fn announce_acl(&mut self, ZnodeChange { path: znode, zxid, after, .. }: &ZnodeChange) {
        let is_own = self.attributes.own.iter().any(|(_, own)| own == znode);
        let held = self.inodes.at_path(znode).next().map(|inode| &inode.znode);
        let before = self.answers.mirror.entry(znode).map(|entry| &entry.znode).or(held);
        let is_visible = match &self.attributes.described {
            Some(now) => before.is_none_or(|before| shown(&before.acl) != shown(&now.acl)),
            // The replay of a hidden znode needs its last state.
            None => held.is_some(),
        };
        let created = self.attributes.described.as_ref().map(|state| state.stat.czxid);
        let is_revealed = created.is_some_and(|czxid| self.attributes.hidden.remove(&czxid));
        if !self.is_announcing || is_own || !self.concerns(znode) {
            return;
        }
        let changes = self.announcer.changes_mut();
        let is_queued = match is_revealed {
            true => changes.note(znode, ZnodeChangeKind::Created, *zxid, *after),
            false => is_visible && changes.note_shape(znode, *after),
        };
        if is_queued {
            self.attributes.unannounced.insert(znode.as_str().into());
            self.effects.push(ViewEffect::Wake);
        }
    }

    /// Returns whether the caller must raise `IN_ATTRIB` for a znode.
    pub(crate) fn take_unannounced_attributes(&mut self, znode: &str) -> bool {
        self.attributes.unannounced.remove(znode)
    }

    /// Processes the event for the creation or deletion of a child that the mount may not read.
    pub(crate) fn hidden_child_changed(&mut self, directory: &str, zxid: Option<Zxid>) {
        self.attributes.hidden.extend(zxid);
        if self.attributes.hidden.len() > HIDDEN_MAX {
            self.attributes.hidden.pop_first();
        }
        self.answers.mirror.outdate(directory);
        self.forget_attributes(directory);
    }

    /// Processes the end of a request, which may have set an ACL without an event.
    pub(super) fn end_own_acl(&mut self, request_id: u64) {
        for (_, znode) in self.attributes.own.extract_if(.., |(id, _)| *id == request_id) {
            if !self.answers.mirror.has_all_events {
                self.answers.journal.note_acl(&znode);
                self.answers.mirror.outdate(&znode);
            }
        }
    }
}

/// Returns the parts of an ACL that programs see, without the marks that mounts leave for each other.
fn shown(acl: &[Acl]) -> impl PartialEq {
    let Metadata { mode, uid, gid, times, xattrs, .. } = Metadata::of(acl);
    (Metadata::without(acl), mode, uid, gid, times, xattrs)
}

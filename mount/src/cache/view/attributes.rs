//! The events about ACLs and hidden children, which only `znoded` sends, on request.

use std::collections::{BTreeSet, HashSet};

use znodefs::wire::filter::EventDetail;
use znodefs::{Acl, Zxid};

use super::{KernelView, ViewEffect};
use crate::cache::answers::Answers;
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
    pub(super) is_wanted: bool,
    /// The state that the next event describes.
    described: Option<Znode>,
    /// The pending `setACL` requests of this mount, with their paths.
    pub(super) own: Vec<(u64, String)>,
    /// The znodes whose next replay must raise `IN_ATTRIB`.
    unannounced: HashSet<Box<str>>,
    /// The last transactions that have created or deleted a znode that the mount may not read.
    hidden: BTreeSet<Zxid>,
}

impl AttributeEvents {
    /// Passes an event to the mirror.
    pub(super) fn mirror_change(&mut self, change: &ZnodeChange, answers: &mut Answers) {
        let state = self.described.take();
        answers.mirror.reported(change, state, answers.now);
    }

    /// Processes the end of a request, which may have set an ACL without an event.
    pub(super) fn end_own_acl(&mut self, request_id: u64, answers: &mut Answers) {
        for (_, znode) in self.own.extract_if(.., |(id, _)| *id == request_id) {
            if !answers.mirror.has_all_events {
                answers.journal.note_acl(&znode);
                answers.mirror.outdate(&znode);
            }
        }
    }
}

/// Records the rest of the event that a filtered watch reports next, and the state that it describes.
pub(crate) fn note_detail(view: &mut KernelView, detail: &EventDetail, state: Option<Znode>) {
    view.described.expect(detail);
    view.attributes.described = state;
}

/// Returns whether the caller must raise `IN_ATTRIB` for a znode.
pub(crate) fn take_unannounced(view: &mut KernelView, znode: &str) -> bool {
    view.attributes.unannounced.remove(znode)
}

/// Schedules the request for events about attributes.
pub(crate) fn want_attribute_events(view: &mut KernelView) {
    view.attributes.is_wanted = true;
    view.effects.push(ViewEffect::Wake);
}

/// Processes the event for a changed ACL.
pub(crate) fn acl_changed(view: &mut KernelView, znode: &str, zxid: Zxid) {
    let change = ZnodeChange {
        path: znode.into(),
        kind: ZnodeChangeKind::Changed,
        zxid: Some(zxid),
        after: Zxid(zxid.0.saturating_sub(1)),
    };
    view.note_event(&change);
    announce_acl(view, &change);
    if let Some(state) = &view.attributes.described {
        view.inodes.note_acl(znode, state);
        view.answers.journal.note_acl(znode);
        view.attributes.mirror_change(&change, &mut view.answers);
    } else {
        view.answers.journal.note_deleted(znode);
        view.answers.values.outdate(znode);
        view.answers.mirror.forget(znode);
    }
    let inodes = view.inodes.at_path(znode);
    view.effects.extend(inodes.map(|it| ViewEffect::Forget(Forget::Attributes(it.number))));
}

/// Queues `IN_ATTRIB` if another client has changed something that programs see, and the
/// creation of a znode that its first ACL has hidden: `install` and `cp -a` set the mode last.
fn announce_acl(view: &mut KernelView, ZnodeChange { path: znode, zxid, after, .. }: &ZnodeChange) {
    let is_own = view.attributes.own.iter().any(|(_, own)| own == znode);
    let held = view.inodes.at_path(znode).next().map(|inode| &inode.znode);
    let before = view.answers.mirror.entry(znode).map(|entry| &entry.znode).or(held);
    let is_visible = match &view.attributes.described {
        Some(now) => before.is_none_or(|before| shown(&before.acl) != shown(&now.acl)),
        // The replay of a hidden znode needs its last state.
        None => held.is_some(),
    };
    let created = view.attributes.described.as_ref().map(|state| state.stat.czxid);
    let is_revealed = created.is_some_and(|czxid| view.attributes.hidden.remove(&czxid));
    if !view.is_announcing || is_own || !view.concerns(znode) {
        return;
    }
    let changes = &mut view.announcer.changes;
    let is_queued = match is_revealed {
        true => changes.note(znode, ZnodeChangeKind::Created, *zxid, *after),
        false => is_visible && changes.note_shape(znode, *after),
    };
    if is_queued {
        view.attributes.unannounced.insert(znode.as_str().into());
        view.effects.push(ViewEffect::Wake);
    }
}

/// Processes the event for the creation or deletion of a child that the mount may not read.
pub(crate) fn hidden_child_changed(view: &mut KernelView, directory: &str, zxid: Option<Zxid>) {
    view.attributes.hidden.extend(zxid);
    if view.attributes.hidden.len() > HIDDEN_MAX {
        view.attributes.hidden.pop_first();
    }
    view.answers.mirror.outdate(directory);
    view.forget_attributes(directory);
}

/// Returns the parts of an ACL that programs see, without the marks that mounts leave for each other.
fn shown(acl: &[Acl]) -> impl PartialEq {
    let Metadata { mode, uid, gid, times, xattrs, .. } = Metadata::of(acl);
    (Metadata::without(acl), mode, uid, gid, times, xattrs)
}

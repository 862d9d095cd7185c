//! Keeps the [`Announced`] state and the [`RemoteChanges`] in step: each change moves from the
//! queue to the state when it is replayed. If the queue overflows, a comparison is scheduled.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use znodefs_wire::{SessionState, Zxid, path};

use super::announced::{Announced, AnnouncedKind, Child};
use super::echo::{ZnodeChange, ZnodeChangeKind};
use super::remote_changes::{ChangeNo, LocalChange, PendingChange, RemoteChanges};
use crate::znode::{Shape, Znode};

/// The state that was reported to programs, and the changes that are still to be reported.
#[derive(Default, Clone, Serialize, Deserialize)]
pub struct Announcer {
    pub announced: Announced,
    pub changes: RemoteChanges,
    is_comparison_due: bool,
    /// The last zxid of which all watch events have arrived. An idle mount gets no replies, so
    /// without this its comparison would start at the zxid of a very old reply.
    received_up_to: Zxid,
    /// The zxid of the last local write to each znode that has queued changes. Their replays record
    /// an older mzxid, and a comparison would then announce the local write again.
    set_here: HashMap<Arc<str>, Zxid>,
}

/// What the replay of a change has shown to programs.
#[derive(Clone, Copy)]
pub struct Replayed {
    /// The file type, if the replay has created the directory entry.
    pub(crate) appeared: Option<Shape>,
    pub(crate) has_value: bool,
    /// The type of the inode that the kernel now holds under the znode's name.
    pub(crate) held: Option<Shape>,
    /// The replayed state is at least as new as this zxid.
    pub(crate) as_of: Zxid,
}

impl Announcer {
    /// Continues the work of a predecessor, whose tasks no longer exist.
    pub(crate) fn resume(&mut self) {
        self.announced.survey_again();
        self.changes.take_back();
        self.is_comparison_due = self.announced.missed().is_some();
    }

    /// Records an event, and whether it is known to be the last of its transaction.
    pub(crate) fn event_received(&mut self, change: &ZnodeChange, is_last: bool) {
        self.received_up_to = match change.zxid {
            Some(zxid) if is_last => zxid,
            _ => change.after,
        };
    }

    pub(crate) fn session_changed(&mut self, state: SessionState, answered: Zxid) {
        match state {
            // Events precede any reply that shows their changes.
            SessionState::Suspended => self.announced.miss(answered.max(self.received_up_to)),
            SessionState::Expired => self.announced.expect_restore(),
            SessionState::Connected => self.is_comparison_due |= self.announced.missed().is_some(),
            _ => {}
        }
    }

    /// Records that changes after a transaction are not queued, so that a comparison is needed.
    pub(crate) fn miss(&mut self, after: Zxid) {
        self.announced.miss(after);
        self.compare_again();
    }

    pub(crate) fn compare_again(&mut self) {
        self.is_comparison_due = true;
    }

    /// Returns whether a comparison is due, which the caller must start.
    pub(crate) fn take_comparison(&mut self) -> bool {
        std::mem::take(&mut self.is_comparison_due)
    }

    /// Records a local change, for which the kernel has sent the inotify event itself. `held` is
    /// the type of the inode under the znode's name.
    pub(crate) fn changed_here(&mut self, change: &ZnodeChange, held: Option<Shape>) {
        let znode = &change.path;
        let zxid = change.zxid.unwrap_or(Zxid::ZERO);
        match change.kind {
            ZnodeChangeKind::Created => {
                self.changes.overtake(znode, LocalChange::Created, None);
                let kind = held.map_or(AnnouncedKind::Unknown, AnnouncedKind::of);
                self.mark_existing(znode, Child::created(zxid, kind));
            }
            ZnodeChangeKind::Changed => {
                self.announced.mark_set(znode, zxid);
                if self.changes.is_pending(znode) {
                    self.set_here.insert(znode[..].into(), zxid);
                    self.changes.stop_merging(znode);
                }
            }
            ZnodeChangeKind::Deleted => {
                self.changes.overtake(znode, LocalChange::Removed, None);
                self.announced.mark_deleted(znode);
            }
        }
    }

    /// Queues `IN_CREATE` for the real name of a znode that was created locally with a suffix.
    pub(crate) fn created_with_suffix(
        &mut self,
        znode: &str,
        shape: Shape,
        czxid: Zxid,
        answered: Zxid,
    ) {
        if !self.changes.queue_suffixed(znode, shape, answered) {
            self.announced.leave_to_comparison(znode);
            self.miss(Zxid(czxid.0 - 1));
        }
    }

    /// Queues another inotify event for a local write.
    pub(crate) fn reannounce_write(&mut self, znode: &str, zxid: Zxid, omits_close: bool) {
        if !self.changes.queue_own_value(znode, zxid, omits_close) {
            self.set_here.remove(znode);
            // With no value on record, the comparison finds this one.
            self.announced.mark_set(znode, Zxid::ZERO);
            self.miss(Zxid(zxid.0 - 1));
        }
    }

    /// Records a local rename onto `znode` that began after the zxid `begun`. The rename may have
    /// set the data of a znode whose remote creation is still queued.
    pub(crate) fn name_taken(&mut self, znode: &str, begun: Zxid) {
        let known = self.announced.child(znode);
        let last_set = known.map(|known| known.mzxid).max(self.set_here.get(znode).copied());
        // Remote changes after the rename may be queued before rename(2) returns, and must still be
        // replayed.
        self.changes.overtake(znode, LocalChange::Replaced, last_set.filter(|zxid| *zxid > begun));
        // The queued changes that the rename supersedes may have recreated the znode, so its czxid
        // is unknown.
        if known.is_none() || self.changes.is_overtaken(znode) {
            self.announced
                .mark_announced(znode, Child { czxid: Zxid::ZERO, ..known.unwrap_or_default() });
        }
    }

    /// Records that programs know of a rename that has set the data of its target.
    pub fn replacement_replayed(&mut self, znode: &str, zxid: Zxid) {
        match self.announced.child(znode) {
            _ if self.changes.is_overtaken(znode) => {}
            Some(known) if known.mzxid >= zxid => {}
            Some(_) => self.announced.mark_set(znode, zxid),
            // An outage has hidden the target's creation. Watchers know it from `IN_MOVED_TO`, so
            // a comparison must find its deletion.
            None => self.announced.mark_announced(znode, Child { mzxid: zxid, ..Child::default() }),
        }
    }

    /// Records what programs know after the replay of a change that has led to the state `now`.
    pub(crate) fn replayed(
        &mut self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
        replayed: Replayed,
    ) {
        if self.changes.is_overtaken(znode) {
            return;
        }

        let same = self.record_name(znode, remote, now, replayed);
        if let Some(now) = now {
            self.record_value(znode, remote, now, replayed, same);
        }
    }

    /// Records whether programs know the znode after a replay. Returns what they knew of this same znode
    /// before.
    fn record_name(
        &mut self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
        replayed: Replayed,
    ) -> Option<Child> {
        let before = self.announced.child(znode);
        let created = now.map_or(replayed.as_of.max(remote.after), |now| now.stat.czxid);
        let same = before.filter(|before| before.czxid == created);
        // A znode that was created after the last event is announced by its own event. After an
        // outage only a comparison finds it, so it must not be marked as announced.
        let is_later = remote.compared.is_none()
            && (remote.zxid.is_some_and(|zxid| created > zxid)
                || remote.last == Some(ZnodeChangeKind::Deleted))
            && same.is_none();

        // After a restore from a backup, the current znode may be older than the announced one.
        let newest = created.max(remote.compared.unwrap_or(created));
        match now {
            // A znode that this mount created after the deletion exists, even if the reply lacks it.
            _ if before.is_some_and(|before| before.czxid > newest) => {}
            None => self.announced.mark_deleted(znode),
            Some(_) if is_later && replayed.appeared.is_none() => {
                self.announced.mark_deleted_keeping_entries(znode)
            }
            Some(now) => {
                let shape = replayed.held.unwrap_or_else(|| now.shape(None));
                self.mark_existing(znode, Child::new(&now.stat, AnnouncedKind::of(shape)));
            }
        }
        same
    }

    /// Records which value programs know after a replay. `same` is the result of `record_name`.
    fn record_value(
        &mut self,
        znode: &str,
        remote: &PendingChange,
        now: &Znode,
        replayed: Replayed,
        same: Option<Child>,
    ) {
        if replayed.has_value {
            self.changes.value_replayed(znode, now.stat.mzxid);
        } else if remote.compared.is_none() && self.announced.missed_of(znode).is_some() {
            // The value may have been set during an outage, so that no event will report it.
            self.announced.mark_set(znode, same.unwrap_or_default().mzxid);
        }
        self.keep_own_value(znode);

        if let Some(shape) = replayed.appeared
            && now.stat.version == 0
            && !now.is_unfinished()
        {
            self.announced.record_created_shape(znode, shape);
        }
    }

    /// Like [`Announcer::replayed`], for a change whose znode later queued changes have deleted or
    /// recreated.
    pub(crate) fn past_replayed(
        &mut self,
        znode: &str,
        remote: &PendingChange,
        appeared: Option<Shape>,
    ) {
        let czxid = remote.zxid.unwrap_or(Zxid::ZERO);
        match appeared.map(AnnouncedKind::of) {
            _ if self.changes.is_overtaken(znode) => {}
            Some(kind) => self.announced.mark_announced(znode, Child::created(czxid, kind)),
            None if remote.was_there => self.announced.mark_deleted_keeping_entries(znode),
            None => {}
        }
        self.keep_own_value(znode);
    }

    /// Restores the mzxid of a local write that is newer than the one that a replay has recorded.
    fn keep_own_value(&mut self, znode: &str) {
        if let (Some(&own), Some(child)) = (self.set_here.get(znode), self.announced.child(znode))
            && own > child.mzxid
        {
            self.announced.mark_set(znode, own);
        }
    }

    /// Records a znode as announced, and its parent as a directory if that type was unknown.
    fn mark_existing(&mut self, znode: &str, child: Child) {
        self.announced.mark_announced(znode, child);
        if let Some(parent) = path::parent(znode) {
            self.announced.has_child(parent);
        }
    }

    /// Removes a replayed change from the queue.
    pub(crate) fn finish(&mut self, znode: &str, number: ChangeNo) {
        let is_reported = !self.changes.is_overtaken(znode);
        self.changes.finish(number);
        if self.changes.is_empty() {
            self.set_here = HashMap::new();
        } else if self.set_here.contains_key(znode) && !self.changes.is_pending(znode) {
            self.set_here.remove(znode);
        }
        if !self.changes.has_compared(znode) {
            self.announced.settle(znode, is_reported);
        }
    }
}

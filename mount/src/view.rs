//! The kernel's view of the tree: what the kernel knows, how long it may cache it, and which remote
//! changes inotify has not reported yet. A state machine without I/O, clock or locks:
//! [`KernelView::step`] takes what the servers send and returns what the kernel must forget at
//! once; [`KernelView::next_task`] returns work that takes longer.
//!
//! [`KernelView`] owns all of this state, so one step checks a reply against all reported changes
//! and records that the kernel knows it. The tables are in the modules below. `filesystem` operates
//! on znodes and drives this state machine.

pub(crate) mod announced;
mod directory_times;
pub(crate) mod echo;
mod expiring;
pub(crate) mod inode_table;
mod invalidation;
pub(crate) mod journal;
pub(crate) mod remote_changes;
pub(crate) mod replay;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
mod validity;
pub(crate) mod value_cache;

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use znodefs::client::SessionState;
use znodefs::wire::{Request, WatchedEvent};
use znodefs::{Zxid, path};

use crate::kernel::Forget;
use crate::locks::path::OWN_ZNODE;
use crate::metadata::permission::ProvedIdentities;

use announced::{Announced, AnnouncedKind, Child};
use directory_times::DirectoryTimes;
use echo::{Decided, EchoFilter, ZnodeChange, ZnodeChangeKind};
use expiring::Expiring;
use inode_table::{Inode, InodeTable, InodeView, Presence, Znode};
use journal::{Journal, Moment};
use remote_changes::{PendingChange, RemoteChanges};
use replay::{Intent, ReplayStep};
use value_cache::ValueCache;

/// The number of deleted znodes to remember.
const ABSENT_MAX: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// The maximum number of names to remember that the kernel has forgotten during an outage.
const FORGOTTEN_MAX: usize = 65_536;

/// An input of [`KernelView::step`], in the order in which the session sends and receives.
#[derive(Clone, Copy, Debug)]
pub enum ViewInput<'a> {
    /// A request was sent. Comes before its reply.
    Submitted { request_id: u64, request: &'a Request<'a> },
    /// A request was answered, or its reply was lost.
    Answered {
        request_id: u64,
        /// The zxid of a successful write.
        zxid: Option<Zxid>,
    },
    /// A watch fired.
    Reported {
        event: &'a WatchedEvent,
        /// The last zxid in any reply.
        answered: Zxid,
    },
    /// The state of the session changed.
    Session {
        /// The new state.
        state: SessionState,
        /// The last zxid in any reply.
        answered: Zxid,
    },
}

/// An action to take before any later reply is processed. It never waits for a pending request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ViewEffect {
    /// Invalidate something that the kernel has cached.
    Forget(Forget),
    /// Wake the task that calls [`KernelView::next_task`].
    Wake,
}

/// The settings of a [`KernelView`].
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewOptions {
    /// The authenticated identities. Servers report only changes of znodes that they may read.
    pub identities: ProvedIdentities,
    /// Whether the mount shows the whole tree, which includes the znode that mounts use internally.
    pub is_whole_tree: bool,
    /// The maximum size of cached values in bytes, and also that of the contents of removed files.
    pub value_bytes_max: usize,
}

/// The state machine of what the kernel knows about the tree.
pub(crate) struct KernelView {
    /// The inodes that the kernel holds.
    pub inodes: InodeTable,
    /// The state that was reported to local programs.
    pub announced: Announced,
    /// The values of recently read files, by path.
    pub values: ValueCache<Arc<str>>,
    /// The contents of removed files that the kernel still holds, by inode.
    pub removed: ValueCache<u64>,
    /// When the entries of directories have changed.
    pub directory_times: DirectoryTimes,
    options: ViewOptions,
    echoes: EchoFilter,
    journal: Journal,
    changes: RemoteChanges,
    /// The pending replay commands, by directory and name.
    intents: HashMap<(u64, Box<str>), Intent>,
    expiring: Expiring,
    /// Znodes that were recently deleted here. The kernel looks up a name again before it creates a
    /// file.
    absent: LruCache<Box<str>, Moment>,
    /// The inodes that the kernel has forgotten since the connection was lost, by directory and
    /// name.
    forgotten: HashMap<(u64, Arc<str>), Inode>,
    due: Due,
    /// Whether remote changes are reported to local programs.
    is_announcing: bool,
    /// Whether the kernel may cache replies.
    is_caching: bool,
    /// Whether the kernel can invalidate all names at once.
    has_epochs: bool,
}

/// Pending tasks of which at most one of each kind is needed.
#[derive(Debug, Default)]
struct Due {
    /// Report the session's new state in the status file.
    status: bool,
    /// Expire all names one by one, for a kernel without epochs.
    names: bool,
    /// Compare everything that was reported with the servers.
    comparison: bool,
    /// List the children of a directory that the kernel holds.
    survey: bool,
}

impl KernelView {
    /// Creates the view of a kernel that knows only the root.
    pub(crate) fn new(root: Znode, options: ViewOptions) -> KernelView {
        KernelView {
            inodes: InodeTable::new(root),
            announced: Announced::default(),
            values: ValueCache::new(options.value_bytes_max),
            removed: ValueCache::new(options.value_bytes_max),
            directory_times: DirectoryTimes::new(),
            options,
            echoes: EchoFilter::default(),
            journal: Journal::default(),
            changes: RemoteChanges::default(),
            intents: HashMap::new(),
            expiring: Expiring::default(),
            absent: LruCache::new(ABSENT_MAX),
            forgotten: HashMap::new(),
            due: Due::default(),
            is_announcing: false,
            is_caching: false,
            has_epochs: false,
        }
    }

    /// Processes the next input and appends the resulting effects.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        event: ViewInput<'_>,
        effects: &mut Vec<ViewEffect>,
    ) {
        let mut decided = Vec::new();
        match event {
            ViewInput::Submitted { request_id, request } => {
                self.echoes.submitted(request_id, request)
            }
            ViewInput::Answered { request_id, zxid } => {
                self.echoes.answered(request_id, zxid, &mut decided);
            }
            ViewInput::Reported { event, answered } => {
                let Some(kind) = ZnodeChangeKind::of(event.event_type) else { return };
                // An event precedes every reply that shows its change, so the change is newer than
                // all replies so far.
                let after = event.zxid.map_or(answered, |zxid| Zxid(zxid.0 - 1));
                let (path, zxid) = (event.path.clone(), event.zxid);
                let change = ZnodeChange { path, kind, zxid, after };
                self.invalidate(now, &change, effects);
                // The kernel already knows local changes.
                if !self.echoes.may_be_own(&change) {
                    self.invalidate_names(&change, effects);
                }
                self.echoes.event(change, &mut decided);
            }
            ViewInput::Session { state, answered } => {
                self.directory_times.missed(now);
                self.session_changed(state, answered, effects)
            }
        }
        for decided in decided {
            self.change_decided(&decided, effects);
        }
    }

    /// Starts reporting remote changes to local programs.
    pub(crate) fn start_announcing(&mut self) {
        self.announced.hold(&"/".into());
        self.is_announcing = true;
    }

    /// Allows the kernel to cache replies.
    pub(crate) fn start_caching(&mut self, has_epochs: bool) {
        self.has_epochs = has_epochs;
        self.is_caching = true;
    }

    /// Processes a change that was identified as local or remote.
    fn change_decided(&mut self, decided: &Decided, effects: &mut Vec<ViewEffect>) {
        if !self.is_announcing {
            return;
        }
        let ZnodeChange { path: znode, kind, zxid, after } = &decided.change;
        if decided.is_own {
            // The kernel has reported it as part of the operation.
            self.note_own(znode, *kind, zxid.unwrap_or(Zxid::ZERO));
            self.invalidate_other_names(&decided.change, effects);
        } else if decided.was_uncertain {
            self.invalidate_names(&decided.change, effects);
        }
        // Programs know their own changes.
        let (mut has_room, mut is_due) = (true, !decided.is_own);
        if !decided.is_own && self.concerns(znode) {
            has_room = self.changes.note(znode, *kind, *zxid, *after);
        }
        if *kind == ZnodeChangeKind::Created
            && let Some(parent) = path::parent(znode)
            && (self.inodes.at_path(parent).any(|inode| inode.view.is_leaf())
                || self
                    .announced
                    .child(parent)
                    .is_some_and(|known| known.kind == AnnouncedKind::File))
        {
            // A file that gets a child becomes a directory.
            has_room &= self.changes.note_shape(parent, *after);
            is_due = true;
        }
        if !has_room {
            self.missed_changes(*after);
        }
        if is_due {
            effects.push(ViewEffect::Wake);
        }
    }

    /// Returns whether the kernel may know a znode or its absence, so that changes must be
    /// replayed.
    fn concerns(&self, znode: &str) -> bool {
        let mut parents =
            path::parent(znode).into_iter().flat_map(|parent| self.inodes.at_path(parent));
        parents.any(|inode| inode.view.is_directory())
            || self.inodes.at_path(znode).next().is_some()
    }

    fn session_changed(
        &mut self,
        state: SessionState,
        answered: Zxid,
        effects: &mut Vec<ViewEffect>,
    ) {
        self.forgotten.clear();
        match state {
            SessionState::Suspended => {
                self.invalidate_all(effects);
                self.due.names = true;
                // Events precede any reply that shows their changes.
                self.announced.miss(answered);
            }
            SessionState::Connected if self.announced.missed().is_some() => {
                self.due.comparison = true;
            }
            _ => {}
        }
        self.due.status = true;
        effects.push(ViewEffect::Wake);
    }

    /// Records a local change, which the kernel has reported itself.
    fn note_own(&mut self, znode: &str, change: ZnodeChangeKind, zxid: Zxid) {
        match change {
            ZnodeChangeKind::Created => {
                let kind = self.shown_view(znode);
                let kind = kind
                    .map_or(AnnouncedKind::Unknown, |view| AnnouncedKind::of(view.is_directory()));
                self.announced.note(znode, Child { czxid: zxid, mzxid: zxid, kind });
                if let Some(parent) = path::parent(znode) {
                    self.announced.is_parent(parent);
                }
            }
            ZnodeChangeKind::Changed => self.announced.note_set(znode, zxid),
            ZnodeChangeKind::Deleted => self.announced.note_deleted(znode),
        }
    }

    /// Records that the steps of a plan have announced a remote change.
    pub(crate) fn note_replayed(
        &mut self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
        steps: &[ReplayStep],
    ) {
        // A znode that was created after the last event is announced by its own event. After an
        // outage only a comparison finds it, so it must not be marked as announced.
        let is_later = now.is_some_and(|now| {
            remote.compared.is_none()
                && remote.zxid.is_some_and(|zxid| now.stat.czxid > zxid)
                && self.announced.child(znode).is_none_or(|known| known.czxid != now.stat.czxid)
        });
        // A znode that this mount created after the deletion exists, even if the reply lacks it.
        let known = self.announced.child(znode);
        let replayed = remote.zxid.unwrap_or(remote.after);
        let replayed = now.map_or(replayed, |now| now.stat.czxid);
        if known.is_some_and(|known| known.czxid > replayed) {
            return;
        }
        let is_shown =
            |step: &ReplayStep| matches!(&step.intent, Intent::Appear(view, ..) if view.is_name());
        match is_later && !steps.iter().any(is_shown) {
            true => self.announced.note_replaced(znode),
            false => self.note_announced(znode, now),
        }
    }

    /// Records that a change of a znode was reported.
    fn note_announced(&mut self, znode: &str, now: Option<&Znode>) {
        let Some(now) = now else { return self.announced.note_deleted(znode) };
        let view = self.shown_view(znode).unwrap_or_else(|| now.view(None));
        self.announced.note(znode, Child::new(&now.stat, AnnouncedKind::of(view.is_directory())));
        if let Some(parent) = path::parent(znode) {
            self.announced.is_parent(parent);
        }
    }

    /// Returns how a znode is shown under its own name.
    fn shown_view(&self, znode: &str) -> Option<InodeView> {
        self.inodes.at_path(znode).map(|inode| inode.view).find(InodeView::is_name)
    }

    /// Records that a new local directory has no children, so that it need not be listed.
    pub(crate) fn note_empty(&mut self, directory: &str) {
        if self.is_announcing {
            self.announced.hold_empty(directory);
        }
    }

    /// Records that the kernel looks up the inode of a name, and counts the lookup.
    pub(crate) fn look_up(
        &mut self,
        parent: u64,
        name: &str,
        view: InodeView,
        path: &str,
        znode: Znode,
    ) -> &Inode {
        let inode = self.inodes.look_up(parent, name, view, path, znode);
        if self.is_announcing {
            self.due.survey |= note_shown(&mut self.announced, inode);
        }
        inode
    }

    /// Returns whether the kernel holds a new directory to be listed since the last call.
    pub(crate) fn take_survey(&mut self) -> bool {
        std::mem::take(&mut self.due.survey)
    }

    /// Records that the inodes at and below a path have moved there.
    pub(crate) fn note_moved(&mut self, path: &str) {
        if !self.is_announcing {
            return;
        }
        let moved =
            self.inodes.within(path).into_iter().filter_map(|number| self.inodes.get(number));
        for inode in moved.filter(|inode| inode.view.is_directory()) {
            self.due.survey |= note_shown(&mut self.announced, inode);
        }
    }

    /// Processes the kernel's forget of `lookups` of an inode. During an outage the inode is
    /// remembered, since the kernel then looks up every name again.
    pub(crate) fn forget(&mut self, number: u64, lookups: u64, is_connected: bool) {
        let Some(inode) = self.inodes.forget(number, lookups) else { return };
        self.removed.remove(&number);
        let is_directory = |inode: &Inode| inode.view.is_directory();
        if is_directory(&inode) && !self.inodes.at_path(&inode.path).any(is_directory) {
            self.announced.release(&inode.path);
        }
        let is_remembered = inode.presence == Presence::Live && !is_connected;
        if is_remembered && self.forgotten.len() < FORGOTTEN_MAX {
            self.forgotten.insert((inode.parent, inode.name.clone()), inode);
        }
    }

    /// Returns the last known inode of a name, even if the kernel has forgotten it during an
    /// outage.
    pub(crate) fn last_known(&self, parent: u64, name: &str) -> Option<&Inode> {
        let forgotten = || self.forgotten.get(&(parent, name.into()));
        self.inodes.find(parent, name).or_else(forgotten)
    }

    /// Returns whether a name is neither listed nor reported because only mounts use it.
    pub(crate) fn is_hidden(&self, directory: &str, name: &str) -> bool {
        name == OWN_ZNODE && directory == "/" && self.options.is_whole_tree
    }
}

/// Records that programs see an inode. Returns whether it is a directory to be listed.
fn note_shown(announced: &mut Announced, inode: &Inode) -> bool {
    if inode.view == InodeView::Data {
        return false;
    }
    let is_new = inode.view.is_directory() && announced.hold(&inode.path);
    if inode.view.is_name() {
        let kind = AnnouncedKind::of(inode.view.is_directory());
        announced.observe(&inode.path, Child::new(&inode.znode.stat, kind));
    }
    is_new
}

//! The mount's model of the kernel's view of the tree: what the kernel has cached, how long it may
//! keep that, and which remote changes inotify has not reported yet. A state machine without I/O,
//! clock or locks. [`KernelView::step`] takes what the servers send, [`KernelView::take_effects`]
//! returns the invalidations that the kernel needs at once, and [`KernelView::next_task`] returns
//! work that takes longer.
//!
//! The view owns all of this state, so that a single step can check a reply against all reported
//! changes and record that the kernel knows the reply. Code that needs only some parts borrows them
//! through a handler, such as [`KernelView::caches`] or [`KernelView::sweeper`].
//!
//! `mount/core/VIEW.md` lists the invariants and the tests that check them.

pub mod absence;
#[cfg(any(test, feature = "harness"))]
mod agreement;
pub mod aliases;
pub mod attributes;
pub mod calls;
pub mod comparison;
pub mod effects;
pub mod invalidation;
pub mod lookups;
pub mod outage;
pub mod renames;
pub mod replaced;
pub mod replays;
pub mod saved;
pub mod sweeps;
pub mod tasks;
#[cfg(test)]
mod tests;
pub mod validity;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use znodefs_file_view::names;
use znodefs_wire::filter::Description;
use znodefs_wire::{Request, SessionState, Stat, WatchedEvent, Zxid, path};

use crate::cache::Moment;
use crate::cache::directory_times::DirectoryTimes;
use crate::cache::inode_table::{Inode, InodeTable};
use crate::cache::replies::ReplyCache;
use crate::events::announced::{Announced, AnnouncedKind};
use crate::events::announcer::Announcer;
use crate::events::described::Described;
use crate::events::echo::{self, Decided, EchoFilter, ZnodeChange, ZnodeChangeKind};
use crate::events::remote_changes::RemoteChanges;
use crate::files::expiring::ExpiringFiles;
use crate::kernel::InodeNo;
use crate::limit::Limit;
use crate::metadata::Dated;
use crate::metadata::permission::ProvedIdentities;
use effects::Effects;

/// The maximum number of inodes to remember after the kernel has forgotten them during an outage.
const FORGOTTEN_MAX: Limit = Limit::new(65_536, 1);

/// An input of [`KernelView::step`], in the order in which the session sends and receives.
#[derive(Clone, Copy, Debug)]
pub enum ViewInput<'a> {
    /// A request was sent. Comes before its reply.
    Submitted { request_id: u64, request: &'a Request<'a> },
    /// A request was answered, or its reply was lost. `zxid` is that of a successful write.
    Answered { request_id: u64, zxid: Option<Zxid> },
    /// A write whose reply was lost has turned out to be the transaction `zxid`.
    Recovered { request: &'a Request<'a>, zxid: Zxid },
    /// A watch fired. `answered` is the last zxid in any reply.
    Reported { event: &'a WatchedEvent, answered: Zxid },
    /// The state of the session changed.
    Session { state: SessionState, answered: Zxid },
    /// Whether `-o stale` answers from now on. Nothing may be cached meanwhile.
    Stale(bool),
}

/// The settings of a [`KernelView`].
#[derive(Clone, Debug, Default)]
pub struct ViewOptions {
    /// The authenticated identities. Servers report only changes of znodes that they may read.
    pub identities: ProvedIdentities,
    /// Whether the mount shows the whole tree, which includes the znode that mounts use internally.
    pub is_whole_tree: bool,
    /// The maximum size of cached values in bytes, and also that of the contents of removed files.
    pub value_bytes_max: usize,
}

/// The state machine of what the kernel knows about the tree. Code outside `cache` only reads
/// its parts, calls the handlers that borrow them, and reports what has happened: see [`calls`]
/// and [`replays`].
pub struct KernelView {
    pub(crate) inodes: InodeTable,
    pub(crate) replies: ReplyCache,
    pub(crate) announcer: Announcer,
    echoes: EchoFilter,
    renames: renames::Renames,
    described: Described,
    attributes: attributes::AttributeEvents,
    directory_times: DirectoryTimes,
    expiring_files: ExpiringFiles,
    outdated: invalidation::Outdated,
    sweeps: sweeps::Sweeps,
    relays: aliases::Relays,
    /// The inodes that the kernel has forgotten since the connection was lost, by directory and
    /// name.
    forgotten: HashMap<(InodeNo, Arc<str>), Inode>,
    /// The last transaction that has created or set a znode. A rename writes its target before it
    /// deletes its source, so a deletion with a later zxid is not part of one.
    last_written: Option<Zxid>,
    options: ViewOptions,
    pub(crate) effects: Effects,
    status: StatusWatch,
    /// Whether remote changes are reported to local programs.
    is_announcing: bool,
}

/// Whether programs may watch `@status/state`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StatusWatch {
    /// No program has looked up `@status`.
    Unseen,
    Current,
    /// The session's state has changed, and watchers still need an inotify event.
    Due,
}

impl KernelView {
    /// Creates the view of a kernel that knows only the root.
    pub fn new(options: ViewOptions) -> KernelView {
        KernelView {
            inodes: InodeTable::new(),
            replies: ReplyCache::new(
                options.value_bytes_max,
                options.identities.clone(),
                options.is_whole_tree,
            ),
            announcer: Announcer::default(),
            echoes: EchoFilter::default(),
            renames: renames::Renames::default(),
            described: Described::new(),
            attributes: Default::default(),
            directory_times: DirectoryTimes::new(),
            expiring_files: ExpiringFiles::default(),
            outdated: Default::default(),
            sweeps: Default::default(),
            relays: Default::default(),
            forgotten: HashMap::new(),
            last_written: None,
            options,
            effects: Effects::default(),
            status: StatusWatch::Unseen,
            is_announcing: false,
        }
    }

    /// Sets the time of the monotonic clock for the next steps.
    pub fn set_time(&mut self, now: Duration) {
        self.replies.now = now;
    }

    /// Returns the cached replies at a time, for steps that concern no inode.
    pub fn replies_at(&mut self, now: Duration) -> &mut ReplyCache {
        self.set_time(now);
        &mut self.replies
    }

    /// Returns the current moment. Take it before a request, to decide later whether the reply may
    /// be cached.
    pub fn moment(&self) -> Moment {
        self.replies.moment()
    }

    #[cfg(feature = "harness")]
    pub fn announcer_mut(&mut self) -> &mut Announcer {
        &mut self.announcer
    }

    pub fn inodes(&self) -> &InodeTable {
        &self.inodes
    }

    pub fn expiring(&mut self) -> &mut ExpiringFiles {
        &mut self.expiring_files
    }

    pub(crate) fn replies(&self) -> &ReplyCache {
        &self.replies
    }

    pub(crate) fn announced(&self) -> &Announced {
        &self.announcer.announced
    }

    pub(crate) fn changes(&self) -> &RemoteChanges {
        &self.announcer.changes
    }

    /// Processes one input from the session. A watch event invalidates the caches at once, and is
    /// queued as soon as it is known to be remote. The replayer then gets it from
    /// [`KernelView::next_task`].
    pub fn step(&mut self, event: ViewInput<'_>) {
        let mut decided = Vec::new();
        match event {
            ViewInput::Submitted { request_id, request } => {
                if let Request::SetAcl { path, .. } = request {
                    self.attributes.own.push((request_id, path.to_string()));
                }
                self.expiring_files.submitted(request_id, request, self.replies.now);
                self.echoes.submitted(request_id, request)
            }
            ViewInput::Answered { request_id, zxid } => {
                self.attributes.end_own_acl(request_id, &mut self.replies);
                self.expiring_files.answered(request_id, zxid);
                self.echoes.answered(request_id, zxid, &mut decided);
            }
            ViewInput::Recovered { request, zxid } => {
                self.expiring_files.recovered(request, zxid);
                self.write_recovered(request, zxid);
            }
            ViewInput::Reported { event, answered } => {
                let Some(kind) = ZnodeChangeKind::of(event.event_type) else { return };
                // An event precedes every reply that shows its change, so the change is newer than
                // all replies so far.
                let after = event.zxid.map_or(answered, |zxid| Zxid(zxid.0 - 1));
                let change =
                    ZnodeChange { path: event.path.clone(), kind, zxid: event.zxid, after };

                self.finish_rename_unless_in(change.zxid);
                self.event_arrived(&change);
                self.expiring_files.reported(&change, self.replies.now);
                self.invalidate(&change);
                // The kernel already knows local changes.
                if !self.echoes.may_be_own(&change) {
                    self.caches().invalidate_names(&change);
                }
                self.echoes.event(change, &mut decided);
            }
            ViewInput::Session { state, answered } => self.session_changed(state, answered),
            ViewInput::Stale(is_stale) => self.replies.journal.set_stale(is_stale),
        }

        for decided in decided {
            self.change_decided(&decided);
        }
        // All events of a transaction precede the next reply.
        if matches!(event, ViewInput::Answered { .. }) || self.described.is_whole() {
            self.finish_rename_unless_in(None);
        }
    }

    /// Makes up for the echo of a local write, which was lost with its reply. Otherwise the
    /// comparison would take the change for a remote one, and watchers would get it twice.
    fn write_recovered(&mut self, request: &Request<'_>, zxid: Zxid) {
        if !self.is_announcing {
            return;
        }
        for change in echo::changes_of(request, zxid) {
            self.announcer.changed_here(&change, self.inodes.shown_shape(&change.path));
        }
        // A comparison may already have found later changes of these znodes, which now count as
        // overtaken.
        self.announcer.miss(zxid);
        self.effects.wake();
    }

    /// Records the zxid of a watch event, and the state and rename flag that a filtered watch adds
    /// to it.
    fn event_arrived(&mut self, change: &ZnodeChange) {
        let KernelView { described, announcer, echoes, .. } = self;
        described.trim(|znode| announcer.changes.is_pending(znode) || echoes.is_undecided(znode));
        described.reported(change);
        announcer.event_received(change, described.is_whole());
        if let Some((zxid, is_rename)) = change.zxid.zip(described.is_rename()) {
            self.keep_verdict(zxid, is_rename);
        }
    }

    /// Starts reporting remote changes to local programs.
    pub fn start_announcing(&mut self) {
        self.announcer.announced.hold(&"/".into());
        self.is_announcing = true;
    }

    /// Records the first connection of a mount that was served before it had one. Invalidates all
    /// caches, and lets a comparison announce every entry as new, even those that a survey of the
    /// root has found.
    pub fn begin_late(&mut self, state: SessionState) {
        self.announcer.announced.release("/");
        self.start_announcing();
        // Treat the time so far as an outage that has just ended.
        for state in [SessionState::Suspended, state] {
            self.step(ViewInput::Session { state, answered: Zxid::ZERO });
        }
    }

    /// Processes a change that was identified as local or remote.
    fn change_decided(&mut self, decided: &Decided) {
        if !self.is_announcing {
            return;
        }

        let ZnodeChange { path: znode, kind, zxid, after } = &decided.change;
        if decided.is_own {
            // The kernel has sent the inotify event as part of the local system call.
            self.announcer.changed_here(&decided.change, self.inodes.shown_shape(znode));
            self.caches().invalidate_other_names(&decided.change);
            if *kind == ZnodeChangeKind::Changed {
                self.relay(znode, aliases::Relayed::Write);
            }
        } else if decided.was_uncertain {
            self.caches().invalidate_names(&decided.change);
        }

        // Queue a remote change for its replay. If the queue is full, a comparison finds it later.
        let mut has_room = true;
        let mut is_due = !decided.is_own;
        let is_queued = is_due && self.queue_if_rename(&decided.change);
        if is_due && !is_queued && self.concerns(znode) {
            has_room = self.announcer.changes.queue_event(znode, *kind, *zxid, *after);
        }

        if *kind == ZnodeChangeKind::Created
            && let Some(parent) = path::parent(znode)
            && self.is_known_as_file(parent)
        {
            // A file that gets a child becomes a directory.
            has_room &= self.announcer.changes.queue_type_change(parent, *after);
            is_due = true;
        }

        if !has_room {
            self.announcer.miss(*after);
        }
        if is_due {
            self.effects.wake();
        }
    }

    /// Returns whether the kernel or inotify watchers know a znode as a file or a symbolic link.
    fn is_known_as_file(&self, znode: &str) -> bool {
        self.inodes.at_path(znode).any(|inode| inode.shape.is_leaf())
            || self.announced().child(znode).is_some_and(|known| known.kind == AnnouncedKind::File)
    }

    /// Returns whether programs may know a znode or its absence, so that changes must be replayed.
    /// After a queued change, later ones are always queued: a program may access the directory
    /// before the replay, which must not end with an outdated state.
    fn concerns(&self, znode: &str) -> bool {
        self.is_in_accessed_directory(znode)
            || self.inodes.at_path(znode).next().is_some()
            || self.changes().is_pending(znode)
    }

    fn is_in_accessed_directory(&self, znode: &str) -> bool {
        path::parent(znode)
            .is_some_and(|parent| self.inodes.at_path(parent).any(Inode::is_accessed_directory))
    }

    /// Handles a lost, restored or expired session. A lost connection invalidates all caches.
    fn session_changed(&mut self, state: SessionState, answered: Zxid) {
        self.finish_rename_unless_in(None);
        self.directory_times.missed(self.replies.now);
        self.forgotten.clear();
        self.announcer.session_changed(state, answered);
        match state {
            SessionState::Suspended => {
                self.replies.metadata.begin_outage();
                self.caches().invalidate_all();
            }
            SessionState::Expired => self.inodes.expect_restore(),
            _ => self.replies.metadata.end_outage(),
        }
        if self.status == StatusWatch::Current {
            self.status = StatusWatch::Due;
        }
        self.effects.wake();
    }

    /// Starts reporting changes of `@status/state`.
    pub fn status_looked_up(&mut self) {
        if self.status == StatusWatch::Unseen {
            self.status = StatusWatch::Current;
        }
    }

    /// Returns the state that a znode's last watch event has carried, unless events may have been
    /// lost.
    pub fn description(&self, znode: &str) -> Option<&Description> {
        let description = self.described.get(znode)?;
        self.announced().missed_of(znode).is_none().then_some(description)
    }

    /// Returns whether watch events about a znode may have been lost, and no comparison has made up
    /// for that yet.
    pub fn has_missed_events(&self, znode: &str) -> bool {
        self.announced().missed_of(znode).is_some()
    }

    /// Records that the watch has reported everything up to a transaction.
    pub fn watch_reached(&mut self, zxid: Zxid) {
        self.directory_times.applied(zxid, self.replies.now);
    }

    /// Returns a directory's stat with an `mtime` that includes the last change of its entries.
    pub fn date(&mut self, directory: &str, stat: Stat, wall: Duration) -> Dated {
        self.directory_times.date(directory, stat, self.replies.now, wall)
    }

    /// Returns the sizes of the tables, for `@status/stats`.
    pub fn sizes(&self) -> [(&'static str, usize); 5] {
        [
            ("cached_value_bytes", self.replies.values.size()),
            ("removed_value_bytes", self.replies.removed.size()),
            ("announced_names", self.announced().len()),
            ("cached_names", self.replies.metadata.len()),
            ("queued_changes", self.backlog()),
        ]
    }

    /// Processes a `FORGET`. During an outage the inode is remembered, to answer the kernel's next
    /// `LOOKUP` of its name.
    pub fn forget(&mut self, number: InodeNo, lookups: u64, is_connected: bool) {
        for inode in self.inodes.forget(number, lookups) {
            self.replies.removed.remove(&inode.number);
            self.needs_no_proof(inode.number);
            // `d` and `d@dir` share one announced state, which ends with the last of their inodes.
            let is_directory = |inode: &Inode| inode.shape.is_directory();
            if is_directory(&inode) && !self.inodes.at_path(&inode.path).any(is_directory) {
                self.announcer.announced.release(&inode.path);
                self.attributes.release(&inode.path);
            }
            let is_remembered = inode.is_live() && !is_connected;
            if is_remembered && self.forgotten.len() < FORGOTTEN_MAX.get() {
                self.forgotten.insert((inode.parent, inode.name.clone()), inode);
            }
        }
        self.sweeper().check();
    }

    /// Returns whether a name is neither listed nor reported because only mounts use it.
    pub fn is_hidden(&self, directory: &str, name: &str) -> bool {
        names::is_hidden(directory, name, self.options.is_whole_tree)
    }
}

//! Commits the open files that the [`policy`](znodefs_mount_core::files::policy) selects, each with one `setData`.
//!
//! Commits are not cancel safe: the future owns the changes that it has taken out of the buffer.

pub(super) mod batched;
mod expired;
mod interim;
mod late;
mod marks;
mod problems;
mod rebase;
mod send;
mod times;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use fuser::Errno;
use tokio::sync::{RwLock, RwLockReadGuard};
use znodefs_client::{Error, Operations};
use znodefs_mount_core::cache::{Inode, Moment};
use znodefs_mount_core::files::changes::Changes;
use znodefs_mount_core::files::incomplete::IncompleteFiles;
use znodefs_mount_core::files::losses::Losses;
use znodefs_mount_core::files::open_file::stream::Due;
use znodefs_mount_core::files::open_file::usage::EarlyRead;
use znodefs_mount_core::files::open_file::{Commit, Committed, Value};
use znodefs_mount_core::files::policy::{ErrorRecipient, Relation, Trigger, decide};
use znodefs_mount_core::files::rewrites::Rewrites;
use znodefs_mount_core::kernel::{InodeNo, NO_THREAD, ThreadId};
use znodefs_mount_core::locks::registry::{Fence, Lock};
use znodefs_mount_core::metadata::permission::ProvedIdentities;
use znodefs_mount_core::view::aliases::Relayed;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::Content;
use znodefs_wire::{ErrorCode, Stat};

use super::close_queue::CloseQueue;
use super::file_handle::Fences;
use super::growth::Growth;
use super::{FileHandle, OpenFiles};
use crate::cache::{Arrival, Cache};
use crate::failure::{Failure, Result};
use crate::kernel::mutex::{Mutex, order};
use crate::locks::Locks;
use crate::tree::{Target, Tree, next_version};

/// How often a read or a commit is retried in a new session after the session has expired.
pub(crate) const EXPIRIES_MAX: u32 = 3;

/// The reason for a commit, with the thread and the file handle of the system call that causes it.
#[derive(Clone, Copy)]
pub(crate) struct CommitContext<'a> {
    pub trigger: Trigger,
    /// The calling thread or its process; `NO_THREAD` if unknown or irrelevant.
    pub thread: ThreadId,
    /// The open file through which the call was made.
    pub named: Option<&'a FileHandle>,
}

/// What a write or a truncation does to the earlier content of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeEffect {
    Modifies,
    /// A truncation to zero.
    Empties,
}

/// Whether a commit completes the file, so that other mounts raise `IN_CLOSE_WRITE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitKind {
    /// The file stays open, and other mounts report no close.
    Interim,
    Complete,
    /// Sets an unchanged value again, so that other mounts report the close. A failure loses no
    /// data, only that inotify event.
    CloseSignal,
}

/// Sends the buffered changes of open files to the servers, and records the results.
pub(crate) struct Committer {
    pub(super) tree: Tree,
    pub(super) cache: Arc<Cache>,
    pub(super) files: Arc<OpenFiles>,
    pub(super) locks: Arc<Locks>,
    /// The handles that were written under a lock, including closed ones until their last commit.
    pub(super) fenced: Mutex<Vec<Weak<FileHandle>>>,
    pub(super) is_timer_set: AtomicBool,
    pub closes: CloseQueue,
    pub growth: Growth,
    identities: ProvedIdentities,
    stores_metadata: bool,
    /// Read-locked by each local rename and removal until the inode table shows its result. A
    /// commit that gets `NoNode` takes the write lock to wait for them.
    renaming: RwLock<()>,
    /// The last sequence number that a write or truncation has got.
    pub(super) changes: AtomicU64,
    commits: AtomicU64,
    rewrites: Mutex<Rewrites, order::Rewrites>,
    pub(super) losses: Mutex<Losses>,
    /// The last writer that was found to be no shell, and when.
    pub(super) no_shell: Mutex<(ThreadId, Duration)>,
    pub incomplete: Mutex<IncompleteFiles, order::Incomplete>,
}

impl Committer {
    pub(crate) fn new(
        tree: Tree,
        cache: Arc<Cache>,
        files: Arc<OpenFiles>,
        locks: Arc<Locks>,
        identities: ProvedIdentities,
        stores_metadata: bool,
    ) -> Committer {
        Committer {
            tree,
            cache,
            files,
            locks,
            fenced: Mutex::default(),
            is_timer_set: AtomicBool::new(false),
            closes: CloseQueue::default(),
            growth: Growth::default(),
            identities,
            stores_metadata,
            renaming: RwLock::default(),
            changes: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            rewrites: Mutex::default(),
            losses: Mutex::default(),
            no_shell: Mutex::default(),
            incomplete: Mutex::default(),
        }
    }

    /// Returns who gets the error if the policy commits this handle, and `None` if it does not.
    pub(crate) fn decide(
        &self,
        context: CommitContext<'_>,
        file: &FileHandle,
    ) -> Option<ErrorRecipient> {
        let CommitContext { trigger, thread, named } = context;
        let state = file.state();
        let opener = state.opener();
        let matters = state.is_changed() || state.is_interim();
        let is_known = thread != NO_THREAD && opener != NO_THREAD && matters;
        let is_callers = is_known.then(|| {
            opener == thread || self.locks.processes.is_thread_of(opener.as_pid(), thread)
        });
        let is_named = named.is_some_and(|named| std::ptr::eq(named, file));
        decide(trigger, &state, Relation { is_named, is_callers })
    }

    pub(crate) fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    /// Gives a write or truncation its mount-wide sequence number, which orders the commits.
    pub(crate) fn number_change(&self, file: &FileHandle, effect: ChangeEffect) {
        let empties = effect == ChangeEffect::Empties;
        let number = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        file.changed.store(number, Ordering::Relaxed);
        file.outdate_times();
        self.note_written(file, empties);
        if empties {
            file.emptied.store(number, Ordering::Relaxed);
        }
    }

    /// Begins a local rename or removal. Until the results are dropped, commits that get `NoNode`
    /// wait, and so do replays of later remote renames.
    pub(crate) async fn begin_rename(&self) -> (RwLockReadGuard<'_, ()>, Arrival<'_>) {
        (self.renaming.read().await, self.cache.begin_arrival())
    }

    /// Commits those of `files` that the policy selects, in the order of their changes. Returns the
    /// first error that the policy assigns to the calling program.
    pub(crate) async fn commit(
        &self,
        context: CommitContext<'_>,
        mut files: Vec<Arc<FileHandle>>,
    ) -> Result<()> {
        files.sort_by_cached_key(|file| file.last_change());
        let mut result = Ok(());
        for file in files {
            result = result.and(self.commit_one(context, &file).await);
        }
        result
    }

    /// Commits one handle if the policy selects it, for a call that was made through that handle by
    /// an unknown thread.
    pub(crate) async fn commit_named(&self, trigger: Trigger, file: &FileHandle) -> Result<()> {
        self.commit_one(CommitContext { trigger, thread: NO_THREAD, named: Some(file) }, file).await
    }

    async fn commit_one(&self, context: CommitContext<'_>, file: &FileHandle) -> Result<()> {
        if file.times().is_some() && context.trigger != Trigger::Open {
            // `cp -p` of an empty file: there is no data to commit, but the times must be stored.
            Box::pin(self.finish_empty(file)).await;
        }
        let Some(recipient) = self.decide(context, file) else { return Ok(()) };
        // Boxed, since most calls commit nothing and should not pay for the size of this future.
        match Box::pin(self.commit_in_order(file, context.trigger, recipient)).await {
            Err(_) if recipient == ErrorRecipient::Writer => Ok(()),
            Err(failure)
                if recipient == ErrorRecipient::Both && failure.errno() == Errno::ESTALE =>
            {
                Ok(())
            }
            result => result,
        }
    }

    /// Commits a handle. First commits the older truncations of the inode's other handles: sent
    /// later, they would erase this handle's change.
    pub(super) async fn commit_in_order(
        &self,
        file: &FileHandle,
        trigger: Trigger,
        recipient: ErrorRecipient,
    ) -> Result<()> {
        let context =
            CommitContext { trigger: Trigger::LaterChange, thread: NO_THREAD, named: Some(file) };
        for other in self.files.of(file.inode) {
            let is_earlier = other.was_emptied_before(file) && file.state().is_modifying();
            if is_earlier && let Some(recipient) = self.decide(context, &other) {
                // After a failure the other handle keeps its changes, and its own close reports the
                // error.
                let _ = self.commit_alone(&other, context.trigger, recipient).await;
            }
        }
        self.commit_alone(file, trigger, recipient).await
    }

    /// Takes the changes that a trigger commits out of the buffer. The caller holds
    /// `file.committing`.
    fn begin(&self, file: &FileHandle, trigger: Trigger) -> Option<(Commit, CommitKind)> {
        if let Trigger::Timer | Trigger::OtherUse = trigger {
            if !self.is_open(file) {
                return None;
            }
            let is_locked = trigger == Trigger::Timer && self.is_locked(file);
            let mut state = file.state();
            let due = match trigger {
                Trigger::Timer => state.due(self.tree.now(), is_locked),
                _ => state.due_at_once(self.tree.now()),
            };
            let Due::Commit { withheld } = due else { return None };
            return Some((state.begin_interim_commit(withheld)?, CommitKind::Interim));
        }

        let mut state = file.state();
        if let Trigger::StopOfEmpty { version } = trigger {
            let changes = state.begin_interim_commit(0)?.into_changes();
            let base = Value { data: Bytes::new(), version };
            Some((Commit::ReadModify { changes, base }, CommitKind::Interim))
        } else if trigger == Trigger::CloseOfDuplicate
            || trigger == Trigger::Change && state.was_interim_refused()
        {
            Some((state.begin_interim_commit(0)?, CommitKind::Interim))
        } else if trigger.completes() && !state.is_changed() {
            Some((state.begin_completion()?, CommitKind::CloseSignal))
        } else {
            Some((state.begin_commit()?, CommitKind::Complete))
        }
    }

    /// Commits one handle: takes its changes out of the buffer, and sends them. After a failure,
    /// they return to the buffer or are reported as lost.
    async fn commit_alone(
        &self,
        file: &FileHandle,
        trigger: Trigger,
        recipient: ErrorRecipient,
    ) -> Result<()> {
        if self.awaits_last_close(file, trigger) {
            return Ok(());
        }
        let _turn = file.committing.lock().await;
        debug_assert!(!file.state().has_commit_in_flight(), "a commit was cancelled");
        // Do this before taking the changes: the buffer may still hold an append that the servers
        // have applied.
        self.resolve_in_doubt_append(file).await?;
        let Some((mut pending, mut stage)) = self.begin(file, trigger) else { return Ok(()) };
        let fences = self.fences_of_commit(file);

        let mut expiries = 0;
        let failure = loop {
            let sent_at = self.cache.moment();
            let inode = match self.cache.inode(file.inode) {
                Ok(inode) if inode.is_live() => inode,
                // The file was unlinked through this mount, and stays usable in memory.
                Ok(inode) if inode.lifecycle.is_unlinked() => {
                    self.commit_removed(file, &inode, pending);
                    return Ok(());
                }
                Ok(inode) if file.outlives(&inode) => {
                    self.report_removed(file, &inode, &pending);
                    self.commit_removed(file, &inode, pending);
                    return Ok(());
                }
                Ok(inode) if stage == CommitKind::Complete => {
                    match Box::pin(self.commit_expired(file, &inode, &fences, &pending)).await {
                        Ok(()) => return Ok(()),
                        Err(failure) => break failure,
                    }
                }
                Ok(inode) => break gone(&inode),
                Err(failure) => break failure,
            };

            // If the handle has a file lock or an ephemeral znode, the commit is valid only in the
            // session that owns it.
            let session = self.tree.session_id();
            if file.check_session(session).is_err() {
                break Error::SessionExpired.into();
            }
            let send = async {
                self.rebase(&inode, &mut pending).await?;
                self.send_with_times(file, &Target::of(&inode), &pending, stage).await
            };
            let send = self.locks.guard_commit(&fences, &inode.path, Box::pin(send));

            match self.tree.bound_to(file.needs_session().then_some(session), send).await {
                Ok(content) => {
                    let stat = content.stat;
                    self.keep_committed(file, &inode, sent_at, content, &pending);
                    let completion = self.conclude(file, &inode.path, &pending, stage, stat).await;
                    if stage == CommitKind::CloseSignal {
                        self.hide_completion(&inode, stat);
                    }
                    let Some(completion) = completion else { return Ok(()) };
                    pending = completion;
                    stage = CommitKind::CloseSignal;
                }
                // An interim commit is not retried here: the timer first finds out whether it was
                // applied.
                Err(Failure::Server(Error::SessionExpired))
                    if expiries < EXPIRIES_MAX && stage != CommitKind::Interim =>
                {
                    expiries += 1
                }
                Err(failure) if failure.code() == Some(ErrorCode::NoNode) => {
                    if let Err(failure) = self.follow_missing_znode(file, &inode).await {
                        break failure;
                    }
                }
                Err(failure) => break failure,
            }
        };

        Self::note_failure(file, trigger, &failure);
        self.fail(file, pending, stage, recipient, failure)
    }

    /// Updates an inode after a commit has got `NoNode`. Succeeds if the commit can be retried: the
    /// file was renamed or has expired, or its handle continues in memory.
    async fn follow_missing_znode(&self, file: &FileHandle, inode: &Inode) -> Result<()> {
        // A local rename may have moved the znode, and not yet have updated the inode table.
        drop(self.renaming.write().await);

        let mut view = self.cache.lock();
        if view.commit_missed(inode)
            && !view.inodes().get(file.inode).is_some_and(|now| file.outlives(now))
            && view.expiring().expired(&inode.path, inode.czxid()).is_none()
        {
            return Err(gone(inode));
        }
        Ok(())
    }

    /// Ends a failed commit. Its changes stay buffered, or are reported as lost.
    fn fail(
        &self,
        file: &FileHandle,
        pending: Commit,
        stage: CommitKind,
        recipient: ErrorRecipient,
        failure: Failure,
    ) -> Result<()> {
        let keeps = matches!(recipient, ErrorRecipient::Writer | ErrorRecipient::Both)
            || failure.errno() == Errno::ETIMEDOUT;
        let changes = pending.into_changes();
        if keeps && failure.may_be_applied() {
            file.state().note_attempt_in_doubt();
        }

        // `exec 9> lock` buffers only a truncation. Dropping it loses no data once the lock
        // or the file is gone. Without a lock, an empty value can be the result of a job.
        let is_result = late::is_overtaken(&failure) && !file.is_for_lock.load(Ordering::Relaxed);
        let is_void = !changes.has_data() && failure.errno() == Errno::ESTALE && !is_result;
        if !keeps && stage != CommitKind::CloseSignal {
            if is_void {
                self.mark_incomplete(file);
            } else {
                self.report_loss(file, &failure);
            }
        }

        file.state().fail_commit(keeps.then_some(changes));
        if stage == CommitKind::CloseSignal { Ok(()) } else { Err(failure) }
    }

    /// Ends a successful commit. If a leftover mark in the ACL makes other mounts mistake the final
    /// value for an interim one, returns a further commit that makes them report the close.
    async fn conclude(
        &self,
        file: &FileHandle,
        path: &str,
        commit: &Commit,
        stage: CommitKind,
        stat: Stat,
    ) -> Option<Commit> {
        let may_be_marked = stage == CommitKind::Complete && file.state().is_interim();
        let is_due = may_be_marked && Box::pin(self.matches_interim_mark(path, &stat)).await;
        self.report(file, commit, if is_due { CommitKind::Interim } else { stage }, stat).await;
        if is_due { file.state().begin_completion() } else { None }
    }

    /// Removes the file's marks from the ACL after a final commit. Queues an inotify event if the
    /// kernel's own event came too early for a watcher, or under another name.
    async fn report(&self, file: &FileHandle, commit: &Commit, stage: CommitKind, stat: Stat) {
        let mut early_read = file.state().take_early_read();
        let is_next_version =
            commit.base().is_some_and(|base| next_version(base.version) == stat.version);
        if stage == CommitKind::CloseSignal && !is_next_version {
            // Another client has written since this handle's last commit, perhaps during an outage.
            // The new version counts as announced, so its inotify event must cover that write and
            // close too.
            early_read = EarlyRead::MaybeAfterClose;
        }

        if stage != CommitKind::Interim {
            self.remove_marks(file).await;
            if let Ok(inode) = self.cache.live_inode(file.inode) {
                self.cache.lock().relay(&inode.path, Relayed::Close);
            }
        }

        let is_closed = match early_read {
            _ if self.has_other_name(file) => stage != CommitKind::Interim,
            EarlyRead::None => return,
            EarlyRead::AfterModify => false,
            EarlyRead::MaybeAfterClose => !self.is_open(file),
        };
        if let Ok(inode) = self.cache.live_inode(file.inode) {
            self.cache.lock().announce_own_change(&inode.path, stat.mzxid, is_closed);
        }
    }

    /// Returns whether the kernel's inotify events for a handle carry another name than its
    /// znode's, as after an open with a suffix or a remote rename.
    fn has_other_name(&self, file: &FileHandle) -> bool {
        file.was_opened_under_other_name() || self.cache.lock().is_misreported(file.inode)
    }

    /// Returns whether the file was locked through this open file, or created as `NAME@fd`.
    pub(super) fn is_locked(&self, file: &FileHandle) -> bool {
        let is_own =
            |lock: &Lock| lock.holder.file().is_some_and(|locked| locked.opening == file.opening);
        let has_mark = file.lock_mark().is_some();
        has_mark || file.owner.is_some() && self.locks.registry().all().any(is_own)
    }

    /// Returns the locks whose loss drops the next commit of a file.
    pub(crate) fn fences_of_commit(&self, file: &FileHandle) -> Vec<Arc<Fence>> {
        let Fences { mut all, unfenced, .. } = file.fences().clone();
        // The loss of an unfenced lock only stops a close that waits in the queue.
        if !unfenced.is_empty() && self.closes.count_of(file) > 0 {
            all.extend(unfenced);
        }
        all
    }

    fn is_open(&self, file: &FileHandle) -> bool {
        self.files.of(file.inode).iter().any(|open| std::ptr::eq(&**open, file))
            && !self.closes.is_released(file)
    }

    /// Tells other mounts that a new file is complete although nothing was written, with an empty
    /// `setData`. A failure only costs their inotify watchers an event. Returns the inode as it was
    /// before, and the new stat.
    pub(crate) async fn finish_empty(&self, file: &FileHandle) -> Option<(Inode, Stat)> {
        let _turn = file.committing.lock().await;
        let is_due = file.state().is_unfinished();
        let inode = self.cache.live_inode(file.inode).ok()?;
        if !is_due || !inode.znode.is_unfinished() {
            return None;
        }

        let finished = async {
            file.check_session(self.tree.session_id())?;
            let base = Value { data: Bytes::new(), version: 0 };
            let mut commit = Commit::ReadModify { changes: Changes::truncation(0), base };
            self.rebase(&inode, &mut commit).await?;
            self.send_with_times(file, &Target::of(&inode), &commit, CommitKind::CloseSignal).await
        };
        let content = Box::pin(finished).await.ok()?;

        self.incomplete.lock().kept(&inode.path, &inode.znode.stat, content.stat.mzxid);
        for handle in self.files.of(file.inode) {
            handle.state().moved(0, content.stat.version);
            handle.state().note_own_write(&inode.znode.stat, &content.stat);
        }
        self.cache.lock().record(Outcome::Shown(inode.number, &content));
        if self.has_other_name(file) {
            let is_closed = true;
            self.cache.lock().announce_own_change(&inode.path, content.stat.mzxid, is_closed);
        }
        self.remove_marks(file).await;
        Some((inode, content.stat))
    }

    /// Records a committed value in the cache, and in the open files of the inode.
    fn keep_committed(
        &self,
        file: &FileHandle,
        inode: &Inode,
        sent_at: Moment,
        content: Content,
        commit: &Commit,
    ) {
        let value =
            Value { data: content.data.clone().unwrap_or_default(), version: content.stat.version };
        self.cache.lock().record(Outcome::Committed(sent_at, inode, content.clone()));
        self.incomplete.lock().kept(&inode.path, &inode.znode.stat, content.stat.mzxid);
        self.note_renewal(file, inode);

        let supersedes = file.state().supersedes(commit);
        let (before, after) = (&inode.znode.stat, &content.stat);
        let committed = Committed { commit, supersedes, before, after, value: &value };
        for other in self.files.of(file.inode) {
            other.state().note_own_commit(&committed);
            if !std::ptr::eq(&*other, file) {
                let has_returned = self.closes.has_returned(&other);
                let is_older = other.was_emptied_before(file);
                other.state().follow_sibling(&committed, has_returned, is_older);
            }
        }

        file.state().end_commit(value);
        self.commits.fetch_add(1, Ordering::Relaxed);
        self.cache.lock().record(Outcome::Shown(inode.number, &content));
    }

    /// Makes the open files of a removed inode share its content, including their changes.
    pub(crate) fn detach(&self, inode: Option<InodeNo>) {
        let Some(inode) = inode.and_then(|inode| self.cache.inode(inode).ok()) else { return };
        let content = self.cache.lock().removed_content(inode.number);
        for file in self.files.of(inode.number) {
            let mut state = file.state();
            state.detach(content.clone());
            let pending = state.begin_commit();
            drop(state);
            if let Some(pending) = pending {
                self.commit_removed(&file, &inode, pending);
            }
        }
    }

    /// Applies a commit to the in-memory content of a removed file, which all of its handles share.
    fn commit_removed(&self, file: &FileHandle, inode: &Inode, pending: Commit) {
        let content = self.cache.lock().removed_committed(inode, pending);
        for other in self.files.of(inode.number) {
            other.state().replace_detached(content.clone());
        }
        file.state().end_commit_detached(content);
    }
}

fn gone(inode: &Inode) -> Failure {
    Failure::explained(Errno::ESTALE, &inode.path, "the file no longer exists")
}

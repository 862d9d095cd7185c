//! The task that replays remote changes: requests the current state of changed znodes, sends
//! commands to the helper, and retries failed ones. Request handlers never wait for it.

mod prune_unlinked;
mod renames;

use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore};
use znodefs::client::Operations;
use znodefs::{ErrorCode, Zxid, path};

use super::WORKERS;
use super::case::Case;
use super::intents::{Intent, Intents, OUTSIDE, ReplayStep};
use super::plan;
use crate::cache::reader::Reader;
use crate::cache::view::tasks::{Task, TaskCapacity};
use crate::cache::{Cache, KernelView, ReplayProgress};
use crate::events::announcer::Replayed;
use crate::events::echo::ZnodeChangeKind;
use crate::events::remote_changes::{PendingChange, Replay, ReplayBatch};
use crate::failure::{Result, Unless};
use crate::kernel::{Kernel, ReplayAction, ReplayCommand, ReplayError};
use crate::naming;
use crate::options::limit::Limit;
use crate::tree::barriers::{Barrier, Barriers};
use crate::tree::{Shape, Tree, Znode};

/// The maximum number of concurrent requests for one directory.
const BATCH_MAX: Limit = Limit::new(32, 2);

/// The maximum number of directories that are listed concurrently.
const SURVEYS_MAX: Limit = Limit::new(4, 1);

/// The time between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The pause between two batches of a large invalidation, which lets other tasks run.
const SLICE_PAUSE: Duration = Duration::from_millis(1);

/// The maximum number of attempts if the kernel rejects a change.
const ATTEMPTS_MAX: Limit = Limit::new(20, 2);

/// The state of a znode, or its absence.
struct Reading {
    now: Option<Znode>,
    /// `now` is at least as new as this zxid.
    as_of: Zxid,
}

/// The two uses of a directory's dentries that must not overlap. A sweep drops a negative dentry by
/// its name, which the helper may have just opened. The kernel then takes that file for unlinked,
/// and sends no `IN_MODIFY` or `IN_CLOSE_WRITE` to watches with `IN_EXCL_UNLINK`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DentryUse {
    Replay,
    Drop,
}

pub(crate) struct Replayer {
    /// For requests that follow no directory: replaying a `mkdir` must not subscribe to the new
    /// directory.
    pub(super) tree: Tree,
    /// For requests that follow their directory, because programs have accessed it.
    pub(super) followed: Tree,
    pub(super) reader: Reader,
    pub(super) cache: Arc<Cache>,
    intents: Mutex<Intents>,
    /// Serializes comparisons.
    comparing: tokio::sync::Mutex<()>,
    /// Read-locked while a change is being replayed, and write-locked to pause the replays.
    replaying: Arc<RwLock<()>>,
    /// The current and waiting uses of dentries, each with the inode number of its directory.
    turns: Barriers<(u64, DentryUse)>,
}

impl Replayer {
    pub(crate) fn new(tree: Tree, cache: Arc<Cache>) -> Replayer {
        Replayer {
            tree: tree.unfollowed(),
            reader: Reader::new(tree.clone(), cache.clone()),
            followed: tree,
            cache,
            intents: Mutex::default(),
            comparing: Default::default(),
            replaying: Arc::default(),
            turns: Barriers::default(),
        }
    }

    /// Waits until no change is partly replayed, and begins none until the guard is dropped.
    pub(crate) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        self.replaying.clone().write_owned().await
    }

    /// Waits for the other kind of use in a directory, and delays it until the result is dropped.
    pub(crate) async fn take_turn(&self, directory: u64, purpose: DentryUse) -> Barrier {
        let conflict = |one: &(u64, _), other: &(u64, _)| one.0 == other.0 && one.1 != other.1;
        self.turns.take_turn(vec![(directory, purpose)], conflict).await
    }

    /// Locks the intents of the helper's pending commands. Lock order: the view first.
    pub(crate) fn intents(&self) -> MutexGuard<'_, Intents> {
        self.intents.lock()
    }

    /// Replays changes until the future is dropped. A kernel must be attached to the cache.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(kernel) = self.cache.kernel() else { return };
        self.cache.lock().want_attribute_events();
        let pruning = prune_unlinked::prune(&**kernel, &self.cache, &self.tree);
        tokio::join!(biased; self.start_tasks(kernel), pruning);
    }

    async fn start_tasks(self: &Arc<Self>, kernel: &Arc<dyn Kernel>) {
        let slots = [WORKERS, SURVEYS_MAX.get()].map(|count| Arc::new(Semaphore::new(count)));
        loop {
            let [replay, survey] = slots.clone().map(|slots| slots.try_acquire_owned().ok());
            let capacity = TaskCapacity { replays: replay.is_some(), surveys: survey.is_some() };
            let Some(task) = self.cache.lock().next_task(BATCH_MAX.get(), capacity) else {
                self.cache.task_ready().await;
                continue;
            };
            let slot = match task {
                Task::Replay(_) => replay,
                Task::Survey(_) => survey,
                _ => None,
            };
            tokio::spawn(self.clone().perform(kernel.clone(), task, slot));
        }
    }

    /// An outage starts a task for each directory, so the large parts of this future are boxed.
    async fn perform(
        self: Arc<Self>,
        kernel: Arc<dyn Kernel>,
        task: Task,
        slot: Option<OwnedSemaphorePermit>,
    ) {
        match task {
            Task::Replay(batch) => {
                if !Box::pin(self.replay(&*kernel, &batch)).await {
                    self.tree.sleep(RETRY_PAUSE).await;
                }
                drop(slot);
                self.cache.lock().advance(ReplayProgress::BatchDone(&batch.directory));
                self.cache.wake_replayer();
            }
            Task::Status => {
                let _replaying = self.replaying.read().await;
                let directory = naming::STATUS.into();
                let name = "state".into();
                let command = ReplayCommand { directory, name, action: ReplayAction::Modify };
                if let Err(error) = kernel.replay(command).await {
                    tracing::debug!(%error, "cannot replay the change of a status file");
                }
            }
            Task::RequestAttributeEvents => self.reader.request_attribute_events().await,
            Task::Compare => {
                let _turn = self.comparing.lock().await;
                let compared = Box::pin(self.compare()).await;
                if let Err(error) = &compared {
                    tracing::debug!(%error, "cannot search for missed changes; retrying");
                    self.tree.sleep(RETRY_PAUSE).await;
                }
                if compared != Ok(true) {
                    self.cache.lock().advance(ReplayProgress::ComparisonFailed);
                    self.cache.wake_replayer();
                }
            }
            Task::Invalidate => {
                while self.cache.lock().caches().invalidate_more() {
                    self.tree.sleep(SLICE_PAUSE).await;
                }
            }
            Task::ExpireNames(directory) => loop {
                let Some(names) = self.cache.lock().take_expiring(directory) else { return };
                kernel.expire_names(directory, names).await;
            },
            Task::Relay => Box::pin(self.relay(&*kernel)).await,
            Task::Locate(file, moved) => Box::pin(self.locate(&file, moved)).await,
            Task::Reveal(directory) => loop {
                // Hold off a take-over: the successor would never release the lookup counts that
                // pin the directories.
                let replaying = self.replaying.read().await;
                if Box::pin(self.reveal(&*kernel, &directory)).await.is_ok() {
                    return;
                }
                drop(replaying);
                self.tree.sleep(RETRY_PAUSE).await;
            },
            Task::Survey(directory) => {
                Box::pin(self.survey(&directory)).await;
                drop(slot);
                self.cache.wake_replayer();
            }
            Task::CheckUnreadable(directory) => Box::pin(self.check_unreadable(&directory)).await,
        }
    }

    async fn relay(&self, kernel: &dyn Kernel) {
        loop {
            let _replaying = self.replaying.read().await;
            let Some((alias, change)) = self.cache.lock().take_relay() else { return };
            self.execute_with_retries(kernel, &plan::relay(&alias, change)).await;
        }
    }

    /// Replays a batch of changes. Returns false if some must be retried.
    pub(crate) async fn replay(self: &Arc<Self>, kernel: &dyn Kernel, batch: &ReplayBatch) -> bool {
        // Send all requests before waiting for the first reply.
        let ask = |(znode, remote): &(Arc<str>, PendingChange)| {
            let this = self.clone();
            let znode = znode.clone();
            let was_deleted = remote.was_there;
            tokio::spawn(async move { this.read(&znode, was_deleted).await })
        };
        let states: Vec<_> = batch.changes.iter().map(ask).collect();

        for (((znode, remote), number), state) in
            batch.changes.iter().zip(&batch.numbers).zip(states)
        {
            // Disconnected: retry until there is a connection.
            let Ok(Ok(reading)) = state.await else { return false };
            let _replaying = self.replaying.read().await;

            let role = self.cache.lock().changes().role(*number);
            let mut case = self.case(znode, *number, *remote, &reading);
            let is_done = match role {
                Replay::PartOfRename => true,
                Replay::Rename(rename) => self.replay_rename(kernel, &rename, *number, case).await,
                Replay::Alone if self.would_go_unwatched(&case) => return false,
                Replay::Alone => {
                    case.former_shape = self.shape_after_rename(&case).await;
                    self.replay_one(kernel, &case).await
                }
            };
            if !is_done {
                self.cache.lock().advance(ReplayProgress::ChangeFailed(*number));
                return false;
            }

            self.replay_attributes(kernel, znode, reading.now.as_ref()).await;
            self.cache.lock().advance(ReplayProgress::ChangeDone(znode, *number));
        }
        true
    }

    /// Collects what is known about a change. The znode must be read first, so that the watch
    /// events of all changes in `reading` are already queued.
    fn case<'a>(
        &self,
        znode: &'a str,
        number: u64,
        remote: PendingChange,
        reading: &'a Reading,
    ) -> Case<'a> {
        let view = self.cache.lock();
        let later = view.changes().later_changes(znode, number);
        let has_later_znode =
            |now: &Znode| view.inodes().at_path(znode).any(|it| it.czxid() > now.stat.czxid);
        let now = reading.now.as_ref().filter(|now| !(later.is_deleted && has_later_znode(now)));
        let as_of = reading.as_of.max(remote.zxid.unwrap_or(Zxid::ZERO));
        Case { znode, remote, later, now, as_of, former_shape: None }
    }

    /// Returns whether a new directory must wait. `inotifywait -r` watches a directory after it has
    /// listed it, and would never watch a subdirectory that is reported in between.
    fn would_go_unwatched(&self, case: &Case<'_>) -> bool {
        case.remote.last == Some(ZnodeChangeKind::Created)
            && case.now.is_some_and(|now| now.shape(None).is_directory())
            && path::parent(case.znode).is_some_and(|it| self.cache.lock().is_being_entered(it))
    }

    /// Returns the type of a new znode that was renamed before the mount could ask.
    async fn shape_after_rename(&self, case: &Case<'_>) -> Option<Shape> {
        let is_new = case.remote.last == Some(ZnodeChangeKind::Created);
        let is_unknown = is_new && case.is_past() && !case.remote.is_changed && !case.later.is_set;
        let target = case.later.renamed_to.as_ref().filter(|_| is_unknown)?;
        Some(self.state_to_replay(target, true).await.ok()??.shape(None))
    }

    async fn read(&self, path: &str, was_deleted: bool) -> Result<Reading> {
        let before = self.tree.service().last_zxid();
        let now = self.state_to_replay(path, was_deleted).await?;
        if let Some(now) = &now {
            self.reader.notice_new_file(path, now).await;
        }
        let as_of = now.as_ref().map_or(before, |now| now.stat.mzxid.max(before));
        Ok(Reading { now, as_of })
    }

    async fn state_to_replay(&self, path: &str, was_deleted: bool) -> Result<Option<Znode>> {
        let described = self.cache.lock().description(path).and_then(|it| self.tree.described(it));
        // `-o stale` answers as of the last reply, so programs must not see a later state.
        if let Some(described) = described.filter(|_| self.tree.stale().is_none()) {
            return Ok(described);
        }

        let known = self.cache.inodes().at_path(path).next().map(|inode| inode.znode.clone());
        let Some(found) = self.tree.fetch(path, known.as_ref()).await.unless(ErrorCode::NoAuth)?
        else {
            // An ACL has made the znode unreadable since the event, so a retry would fail too.
            return Ok(known.filter(|_| !was_deleted));
        };
        let Some(mut state) = found else { return Ok(None) };

        // `@data` only matters if the kernel knows the directory.
        let shows_data = self.cache.inodes().at_path(path).any(|inode| inode.shape.is_directory());
        if shows_data
            && self.tree.has_data(path, &mut state).await.unless(ErrorCode::NoNode)?.is_none()
        {
            return Ok(None);
        }
        Ok(Some(state))
    }

    async fn execute(&self, kernel: &dyn Kernel, step: &ReplayStep) -> Result<(), ReplayError> {
        let _turn = self.take_turn(step.parent, DentryUse::Replay).await;
        self.intents().begin(step);
        let result = kernel.replay(step.command.clone()).await;
        self.intents().end(step);
        // Evict the file's extra dentry in `@replay`, or the kernel would withhold
        // `IN_DELETE_SELF`.
        if let (OUTSIDE, Intent::Inode(number), None)
        | (OUTSIDE, _, Some((OUTSIDE, Intent::Inode(number)))) =
            (step.parent, &step.intent, &step.source)
        {
            kernel.prune(vec![*number]).await;
        }
        result
    }

    /// Replays a change. Returns false if it must be retried.
    async fn replay_one(&self, kernel: &dyn Kernel, case: &Case<'_>) -> bool {
        let Case { znode, remote, .. } = case;
        let steps = plan::change(&self.cache.lock(), case);
        let mut lacks_removal = remote.was_there;
        for step in &steps {
            let is_placeholder = matches!(step.intent, Intent::Placeholder { .. });
            let creates = matches!(
                step.command.action,
                ReplayAction::BeginFile
                    | ReplayAction::CreateFile { .. }
                    | ReplayAction::CreateDirectory
            );
            // With a stale dentry, the kernel sends no `LOOKUP` for the helper.
            let may_have_old_name = self.cache.lock().is_expiring(step.parent);
            // The kernel may have cached the dentry of a later znode at the same path.
            if is_placeholder && !case.is_past() {
                kernel.expire_names(step.parent, vec![step.command.name.clone()]).await;
            }
            let mut result = self.execute(kernel, step).await;
            if may_have_old_name && matches!(result, Err(ReplayError::Refused(_))) {
                kernel.expire_names(step.parent, vec![step.command.name.clone()]).await;
                result = self.execute(kernel, step).await;
            }
            match result {
                Ok(()) => lacks_removal &= !step.removes_name(),
                Err(ReplayError::Stopped) => return true,
                Err(ReplayError::Lost) => return false,
                Err(_) if self.cache.lock().changes().is_overtaken(znode) => {}
                // The kernel already has a newer state, or nothing to remove.
                Err(ReplayError::Refused(_)) if is_placeholder => {}
                // Since the plan was made, a program has looked up the new znode at this path. Plan
                // again.
                Err(ReplayError::Refused(Errno::EBUSY))
                    if !creates && remote.compared.is_some() && remote.attempts == 0 =>
                {
                    return false;
                }
                Err(ReplayError::Refused(Errno::EBUSY | Errno::ENOENT)) if !creates => {}
                Err(ReplayError::Refused(error)) => {
                    tracing::debug!(%znode, command = ?step.command, %error, "cannot replay a change");
                    kernel.drop_name(step.parent, &step.command.name).await;
                    // ESTALE: a local change of the file is pending, and may still fail.
                    if (creates || error == Errno::ESTALE)
                        && (remote.attempts as usize + 1) < ATTEMPTS_MAX.get()
                    {
                        return false;
                    }
                }
            }
        }
        record_replay(&mut self.cache.lock(), case, &steps);
        if lacks_removal {
            self.remove_late(kernel, case).await;
        }
        self.replay_unnamed(kernel, case).await;
        true
    }

    /// Replays a remote removal if a local program has recreated the name before the replay.
    async fn remove_late(&self, kernel: &dyn Kernel, case: &Case<'_>) {
        let plan = |appears| plan::late_step(&self.cache.lock(), case, appears);
        let [removal, creation] = [false, true].map(plan);
        if self.execute_late(kernel, removal).await && !self.execute_late(kernel, creation).await {
            // A program has replaced the file since the steps were planned, so plan again.
            self.execute_late(kernel, plan(true)).await;
        }
    }

    async fn execute_late(&self, kernel: &dyn Kernel, steps: Vec<ReplayStep>) -> bool {
        for step in &steps {
            kernel.expire_names(step.parent, vec![step.command.name.clone()]).await;
            if self.execute(kernel, step).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Replays a change for a znode's aliases, and for deleted inodes that have lost their dentry.
    async fn replay_unnamed(&self, kernel: &dyn Kernel, case: &Case<'_>) {
        let Case { znode, remote, .. } = case;
        let were_events_lost = self.cache.lock().announced().missed_of(znode).is_some();
        let steps = plan::modify_aliases(&self.cache.lock(), case);
        for step in &steps {
            // Failures are normal: the kernel evicts most aliases before the helper reaches them.
            let _ = self.execute(kernel, step).await;
        }

        // The replay so far has missed inodes without a dentry, and those below a directory that
        // was deleted in an outage.
        let deleted = remote.zxid.filter(|_| remote.last == Some(ZnodeChangeKind::Deleted));
        if remote.was_there || were_events_lost {
            let before = deleted.filter(|_| !were_events_lost).unwrap_or(case.gone_before());
            self.cache.lock().advance(ReplayProgress::Gone(znode, before));
            self.remove_displaced_within(kernel, znode).await;
        } else {
            self.remove_displaced(kernel, znode).await;
        }
    }

    /// Raises `IN_ATTRIB` if another client has changed the ACL of a znode that still exists.
    async fn replay_attributes(&self, kernel: &dyn Kernel, znode: &str, now: Option<&Znode>) {
        let is_due = self.cache.lock().take_unannounced(znode);
        let Some(now) = now.filter(|_| is_due) else { return };
        let steps = plan::attributes(&self.cache.lock(), znode, now);
        for step in &steps {
            self.execute_with_retries(kernel, step).await;
        }
    }

    /// Like [`Replayer::remove_displaced`] at and below a path, from the bottom.
    async fn remove_displaced_within(&self, kernel: &dyn Kernel, znode: &str) {
        let paths: Vec<_> = self.cache.inodes().paths_within(znode).cloned().collect();
        for path in paths.iter().rev() {
            self.remove_displaced(kernel, path).await;
        }
    }

    /// Sends `IN_DELETE_SELF` for the deleted inodes at a path that lost their dentry before the
    /// replay, for example to a new file.
    async fn remove_displaced(&self, kernel: &dyn Kernel, znode: &str) {
        let displaced = self.cache.lock().take_displaced(znode);
        for (number, shape) in displaced {
            self.execute_with_retries(kernel, &plan::remove_displaced(number, shape)).await;
        }
    }

    /// Executes a step. Retries if the helper has died, or on `ESTALE`, which means that a local
    /// change of the file or directory is pending.
    async fn execute_with_retries(&self, kernel: &dyn Kernel, step: &ReplayStep) {
        for _ in 0..ATTEMPTS_MAX.get() {
            match self.execute(kernel, step).await {
                Err(ReplayError::Lost | ReplayError::Refused(Errno::ESTALE)) => {
                    self.tree.sleep(RETRY_PAUSE).await;
                }
                _ => break,
            }
        }
    }
}

/// Records what programs know after the steps of a change.
fn record_replay(view: &mut KernelView, case: &Case<'_>, steps: &[ReplayStep]) {
    let appeared = steps.iter().find_map(|step| match step.intent {
        Intent::Appear { shape, .. } | Intent::Placeholder { shape, appears: true, .. } => {
            Some(shape).filter(Shape::is_name)
        }
        _ => None,
    });
    if case.is_past() {
        return view.advance(ReplayProgress::ReplayedPast(case.znode, &case.remote, appeared));
    }
    // Without an inode, an unreadable znode has no state, like a deleted one.
    if case.now.is_none() && steps.is_empty() && view.has_become_unreadable(case.znode) {
        return;
    }

    // The creation of a directory does not report its data.
    let has_value = steps.iter().any(|step| match step.intent {
        Intent::Appear { shape, .. } | Intent::Modify { shape, .. } => !shape.is_directory(),
        _ => false,
    });
    // The value may be that of a later change, whose close is still to be reported.
    let has_value = has_value && !case.remote.omits_close;
    let replayed = Replayed {
        appeared,
        has_value,
        held: view.inodes().shown_shape(case.znode),
        as_of: case.as_of,
    };
    view.advance(ReplayProgress::Replayed(case.znode, &case.remote, case.now, replayed));
}

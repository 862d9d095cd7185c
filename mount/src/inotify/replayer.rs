//! The task that replays remote changes: requests the current state of changed znodes, sends
//! commands to the helper, and retries failed ones. Request handlers never wait for it.

mod prune_unlinked;
mod renames;
mod steps;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore};
use znodefs_client::Operations;
use znodefs_mount_core::events::remote_changes::{PendingChange, Replay, ReplayBatch};
use znodefs_mount_core::kernel::{InodeNo, ReplayAction, ReplayCommand};
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::naming;
use znodefs_mount_core::replay::case::{Case, Reading};
use znodefs_mount_core::replay::intents::Intents;
use znodefs_mount_core::replay::plan;
use znodefs_mount_core::view::replays::ReplayProgress;
use znodefs_mount_core::view::tasks::{Task, TaskCapacity};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::ErrorCode;

use super::WORKERS;
use crate::cache::Cache;
use crate::cache::reader::Reader;
use crate::failure::{Attempt, Result, Unless};
use crate::kernel::Kernel;
use crate::kernel::mutex::{Mutex, MutexGuard};
use crate::tree::Tree;
use crate::tree::barriers::{Barrier, Barriers};

/// The maximum number of concurrent requests for one directory.
const BATCH_MAX: Limit = Limit::new(32, 2);

/// The maximum number of directories that are listed concurrently.
const SURVEYS_MAX: Limit = Limit::new(4, 1);

/// The time between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The pause between two batches of a large invalidation, which lets other tasks run.
const SLICE_PAUSE: Duration = Duration::from_millis(1);

/// The two uses of a directory's dentries, which must not overlap. A sweep drops a negative dentry
/// by its name. If the helper has just created and opened a file of that name, the kernel would
/// treat it as unlinked, and send no `IN_MODIFY` or `IN_CLOSE_WRITE` to watches with
/// `IN_EXCL_UNLINK`.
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
    turns: Barriers<(InodeNo, DentryUse)>,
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

    /// Waits until the other kind of use has ended in a directory, and blocks it until the result
    /// is dropped.
    pub(crate) async fn take_turn(&self, directory: InodeNo, purpose: DentryUse) -> Barrier {
        let conflict =
            |(directory, purpose): &(InodeNo, DentryUse),
             (other_directory, other_purpose): &(InodeNo, DentryUse)| {
                directory == other_directory && purpose != other_purpose
            };
        self.turns.take_turn(vec![(directory, purpose)], conflict).await
    }

    /// Locks the intents of the helper's pending commands.
    #[cfg_attr(debug_assertions, track_caller)]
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

    /// Spawns the view's tasks as they become due. Semaphores limit the replays and the surveys.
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

    /// Executes one task. An outage starts a task for each directory, so the large parts of this
    /// future are boxed.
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
            Task::Status => self.replay_status(&*kernel).await,
            Task::RequestAttributeEvents => self.reader.request_attribute_events().await,
            Task::Compare => self.compare_or_reschedule().await,
            Task::Invalidate => self.invalidate_in_batches().await,
            Task::ExpireNames(directory) => self.expire_names(&*kernel, directory).await,
            Task::Relay => Box::pin(self.relay(&*kernel)).await,
            Task::Locate(file, moved) => Box::pin(self.locate(&file, moved)).await,
            Task::Survey(directory) => {
                Box::pin(self.survey(&directory)).await;
                drop(slot);
                self.cache.wake_replayer();
            }
            Task::CheckUnreadable(directory) => Box::pin(self.check_unreadable(&directory)).await,
        }
    }

    /// Raises an inotify event for `@status/state`.
    async fn replay_status(&self, kernel: &dyn Kernel) {
        let _replaying = self.replaying.read().await;
        let directory = naming::STATUS.into();
        let name = "state".into();
        let command = ReplayCommand { directory, name, action: ReplayAction::Modify };
        if let Err(error) = kernel.replay(command).await {
            tracing::debug!(%error, "cannot replay the change of a status file");
        }
    }

    /// Runs a comparison, and schedules another if it fails or more changes were missed meanwhile.
    async fn compare_or_reschedule(self: &Arc<Self>) {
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

    /// Finishes the invalidation that a lost connection has begun.
    async fn invalidate_in_batches(&self) {
        while self.cache.lock().invalidate_more() {
            self.tree.sleep(SLICE_PAUSE).await;
        }
    }

    /// Expires the stale dentries of a directory, until no more are queued.
    async fn expire_names(&self, kernel: &dyn Kernel, directory: InodeNo) {
        loop {
            let Some(names) = self.cache.lock().take_expiring(directory) else { return };
            kernel.expire_names(directory, names).await;
        }
    }

    /// Replays the queued changes of aliases, until none is left.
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
            // Its first event was a deletion, so the znode that the kernel knows is gone.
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

            let (role, mut case) = {
                let view = self.cache.lock();
                (view.role(*number), Case::of(&view, znode, *number, *remote, &reading))
            };
            let attempt = match role {
                Replay::PartOfRename => Attempt::Done(()),
                Replay::Rename(rename) => self.replay_rename(kernel, &rename, *number, case).await,
                Replay::Alone if case.would_go_unwatched(&self.cache.lock()) => return false,
                Replay::Alone => {
                    case.former_shape = self.shape_after_rename(&case).await;
                    self.replay_one(kernel, &case).await
                }
            };
            if attempt == Attempt::Retry {
                self.cache.lock().advance(ReplayProgress::ChangeFailed(*number));
                return false;
            }

            self.replay_attributes(kernel, znode, reading.now.as_ref()).await;
            self.cache.lock().advance(ReplayProgress::ChangeDone(znode, *number));
        }
        true
    }

    /// Returns the type of a new znode that was renamed before the mount could ask.
    async fn shape_after_rename(&self, case: &Case<'_>) -> Option<Shape> {
        let target = case.renamed_unseen()?;
        let was_deleted = true;
        Some(self.state_to_replay(target, was_deleted).await.ok()??.shape(None))
    }

    /// Reads the present state of a znode, and retires the inodes of files that it has replaced.
    async fn read(&self, path: &str, was_deleted: bool) -> Result<Reading> {
        let before = self.tree.service().last_zxid();
        let now = self.state_to_replay(path, was_deleted).await?;
        if let Some(now) = &now {
            self.reader.notice_new_file(path, now).await;
        }
        let as_of = now.as_ref().map_or(before, |now| now.stat.mzxid.max(before));
        Ok(Reading { now, as_of })
    }

    /// Returns the present state of a znode, from its watch event if possible. `was_deleted` says
    /// that an inode at this path belongs to an earlier znode, whose state must not be used.
    async fn state_to_replay(&self, path: &str, was_deleted: bool) -> Result<Option<Znode>> {
        let described = self
            .cache
            .lock()
            .description(path)
            .and_then(|description| self.tree.described(description));
        // `-o stale` answers as of the last reply, so programs must not see a later state.
        if self.tree.stale().is_none()
            && let Some(described) = described
        {
            return Ok(described);
        }

        let known = self.cache.inodes().at_path(path).next().map(|inode| inode.znode.clone());
        let Some(found) = self.tree.fetch(path, known.as_ref()).await.unless(ErrorCode::NoAuth)?
        else {
            // An ACL has made the znode unreadable since the event, so a retry would fail too.
            return Ok(if was_deleted { None } else { known });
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
}

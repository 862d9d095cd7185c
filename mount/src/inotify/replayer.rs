//! The task that replays remote changes: requests the current state of changed znodes, sends
//! commands to the helper, and retries failed ones. Request handlers never wait for it.

use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use znodefs::ErrorCode;
use znodefs::client::Operations;

use super::WORKERS;
use super::intents::Intents;
use super::plan::{Intent, ReplayStep, plan};
use crate::cache::Cache;
use crate::cache::remote_changes::{PendingChange, ReplayBatch};
use crate::cache::view::tasks::{Task, TaskCapacity};
use crate::failure::{Result, Unless};
use crate::kernel::{Kernel, ReplayAction, ReplayCommand, ReplayError};
use crate::naming;
use crate::tree::{Tree, Znode};

/// The maximum number of concurrent requests for one directory.
const BATCH_MAX: usize = 32;

/// The maximum number of directories that are listed concurrently.
const SURVEYS_MAX: usize = 4;

/// The time between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The time to wait if a directory changes while it is being listed.
const SURVEY_PAUSE: Duration = Duration::from_millis(100);

/// The maximum number of attempts if the kernel rejects a change.
const ATTEMPTS_MAX: u32 = 20;

pub(crate) struct Replayer {
    pub(super) tree: Tree,
    pub(super) cache: Arc<Cache>,
    intents: Mutex<Intents>,
    /// Serializes comparisons.
    comparing: tokio::sync::Mutex<()>,
}

impl Replayer {
    pub(crate) fn new(tree: Tree, cache: Arc<Cache>) -> Replayer {
        Replayer { tree, cache, intents: Mutex::default(), comparing: Default::default() }
    }

    /// Lock these after the view.
    pub(crate) fn intents(&self) -> MutexGuard<'_, Intents> {
        self.intents.lock()
    }

    /// Replays changes until it is dropped. The cache must have a kernel.
    pub(crate) async fn run(self: Arc<Self>) {
        let Some(kernel) = self.cache.kernel() else { return };
        let slots = [WORKERS, SURVEYS_MAX].map(|count| Arc::new(Semaphore::new(count)));
        loop {
            let [replay, survey] = slots.clone().map(|slots| slots.try_acquire_owned().ok());
            let capacity = TaskCapacity { replays: replay.is_some(), surveys: survey.is_some() };
            let Some(task) = self.cache.lock().next_task(BATCH_MAX, capacity) else {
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

    async fn perform(
        self: Arc<Self>,
        kernel: Arc<dyn Kernel>,
        task: Task,
        slot: Option<OwnedSemaphorePermit>,
    ) {
        match task {
            Task::Replay(batch) => {
                if !self.replay(&*kernel, &batch).await {
                    self.tree.sleep(RETRY_PAUSE).await;
                }
                drop(slot);
                self.cache.lock().batch_done(&batch.directory);
            }
            Task::Status => {
                let (directory, name) = (naming::STATUS.into(), "state".into());
                let command = ReplayCommand { directory, name, action: ReplayAction::Modify };
                if let Err(error) = kernel.replay(command).await {
                    tracing::debug!(%error, "cannot replay the change of a status file");
                }
            }
            Task::Compare => {
                let _turn = self.comparing.lock().await;
                let compared = self.compare().await;
                if let Err(error) = &compared {
                    tracing::debug!(%error, "cannot search for missed changes; retrying");
                    self.tree.sleep(RETRY_PAUSE).await;
                }
                if compared != Ok(true) {
                    self.cache.lock().compare_again();
                }
            }
            Task::ExpireNames(directory) => loop {
                let Some(names) = self.cache.lock().names_to_expire(directory) else { return };
                let count = names.len();
                kernel.expire_names(directory, names).await;
                self.cache.lock().names_expired(count);
            },
            Task::DropNames => {
                let names = self.cache.lock().names_to_drop();
                for (directory, name) in names {
                    kernel.expire_names(directory, vec![name]).await;
                }
            }
            Task::Survey(directory) => {
                let is_done = self.survey(&directory).await;
                drop(slot);
                self.cache.wake_replayer();
                if !is_done {
                    self.tree.sleep(SURVEY_PAUSE).await;
                    self.cache.lock().announced.survey_failed(&directory);
                    self.cache.wake_replayer();
                }
            }
        }
    }

    /// Returns false if some changes were queued again.
    pub(crate) async fn replay(self: &Arc<Self>, kernel: &dyn Kernel, batch: &ReplayBatch) -> bool {
        // Send all requests before waiting for the first reply.
        let ask = |(znode, _): &(Arc<str>, _)| {
            let (this, znode) = (self.clone(), znode.clone());
            tokio::spawn(async move { this.state_to_replay(&znode).await })
        };
        let (states, mut is_done): (Vec<_>, _) = (batch.changes.iter().map(ask).collect(), true);
        for ((znode, remote), state) in batch.changes.iter().zip(states) {
            let again = match state.await {
                Ok(Ok(state)) => self.replay_one(kernel, znode, remote, state).await,
                // Disconnected: retry until there is a connection.
                _ => Some(*remote),
            };
            if let Some(again) = again {
                self.cache.lock().replay_again(znode, again);
                is_done = false;
            }
        }
        is_done
    }

    async fn state_to_replay(&self, path: &str) -> Result<Option<Znode>> {
        let known = self.cache.lock().inodes.at_path(path).next().map(|inode| inode.znode.clone());
        let Some(mut state) = self.tree.fetch(path, known.as_ref()).await? else { return Ok(None) };
        // `@data` only matters if the kernel knows the directory.
        let shows_data =
            self.cache.lock().inodes.at_path(path).any(|inode| inode.view.is_directory());
        if shows_data
            && self.tree.has_data(path, &mut state).await.unless(ErrorCode::NoNode)?.is_none()
        {
            return Ok(None);
        }
        Ok(Some(state))
    }

    /// Replays a change. Returns it if it must be retried.
    async fn replay_one(
        &self,
        kernel: &dyn Kernel,
        znode: &str,
        remote: &PendingChange,
        now: Option<Znode>,
    ) -> Option<PendingChange> {
        let steps = plan(&self.cache.lock(), znode, remote, now.as_ref());
        let again = PendingChange { attempts: remote.attempts + 1, ..*remote };
        for step in &steps {
            self.intents().begin(step);
            let result = kernel.replay(step.command.clone()).await;
            self.intents().end(step);
            let creates = matches!(
                step.command.action,
                ReplayAction::CreateFile { .. } | ReplayAction::CreateDirectory
            );
            match result {
                Ok(()) => {}
                Err(ReplayError::Stopped) => return None,
                Err(ReplayError::Lost) => return Some(again),
                // The kernel already has a newer state, or nothing to remove.
                Err(ReplayError::Refused(Errno::EBUSY | Errno::ENOENT)) if !creates => {}
                Err(ReplayError::Refused(error)) => {
                    tracing::debug!(%znode, command = ?step.command, %error, "cannot replay a change");
                    kernel.drop_name(step.parent, &step.command.name).await;
                    // ESTALE: a local change of the file is pending, and may still fail.
                    if (creates || error == Errno::ESTALE) && again.attempts < ATTEMPTS_MAX {
                        return Some(again);
                    }
                }
            }
        }
        let appears =
            |step: &ReplayStep| matches!(&step.intent, Intent::Appear(view, ..) if view.is_name());
        self.cache.lock().note_replayed(znode, remote, now.as_ref(), steps.iter().any(appears));
        None
    }
}

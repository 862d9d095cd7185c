//! The task that replays remote changes: requests the current state of changed znodes, sends
//! commands to the helper, and retries failed ones. Request handlers never wait for it.

use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::filesystem::Filesystem;
use crate::replay::process::ReplayError;
use crate::replay::{ReplayAction, WORKERS};
use crate::view::inode_table::Znode;
use crate::view::remote_changes::{PendingChange, ReplayBatch};
use crate::view::replay::ReplayStep;
use crate::view::tasks::{Task, TaskCapacity};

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

/// Replays changes until it is dropped.
pub async fn run(filesystem: Arc<Filesystem>) {
    let slots = Arc::new(Semaphore::new(WORKERS));
    let surveys = Arc::new(Semaphore::new(SURVEYS_MAX));
    let comparing = Arc::new(tokio::sync::Mutex::new(()));
    loop {
        let (slot, survey_slot) =
            (slots.clone().try_acquire_owned().ok(), surveys.clone().try_acquire_owned().ok());
        let capacity = TaskCapacity { replays: slot.is_some(), surveys: survey_slot.is_some() };
        let Some(task) = filesystem.next_task(BATCH_MAX, capacity) else {
            filesystem.task_noted().await;
            continue;
        };
        let filesystem = filesystem.clone();
        match task {
            Task::Replay(batch) => {
                tokio::spawn(async move { replay(&filesystem, batch, slot).await });
            }
            // Must not be delayed by tasks that wait for servers.
            Task::Status => {
                tokio::spawn(async move { replay_status(&filesystem).await });
            }
            Task::Compare => {
                let turn = comparing.clone();
                tokio::spawn(async move {
                    let _turn = turn.lock().await;
                    compare(&filesystem).await;
                });
            }
            Task::ExpireNames(directory) => {
                tokio::spawn(async move { filesystem.expire_names(directory).await });
            }
            Task::DropNames => {
                tokio::spawn(async move { filesystem.drop_names().await });
            }
            Task::Survey(directory) => {
                tokio::spawn(async move {
                    let is_done = filesystem.survey(&directory).await;
                    drop(survey_slot);
                    filesystem.wake_replayer();
                    if !is_done {
                        filesystem.pause(SURVEY_PAUSE).await;
                        filesystem.survey_again(&directory);
                    }
                });
            }
        }
    }
}

/// Searches for missed changes. If the connection is lost, the next one starts again.
async fn compare(filesystem: &Arc<Filesystem>) {
    match filesystem.compare().await {
        Ok(true) => {}
        Ok(false) => filesystem.compare_again(),
        Err(error) => {
            tracing::debug!(?error, "cannot search for missed changes; retrying");
            filesystem.pause(RETRY_PAUSE).await;
            filesystem.compare_again();
        }
    }
}

async fn replay_status(filesystem: &Filesystem) {
    if let Some(step) = filesystem.status_step()
        && let Err(error) = perform(filesystem, &step).await
    {
        tracing::debug!(%error, "cannot replay the change of a status file");
    }
}

async fn replay(
    filesystem: &Arc<Filesystem>,
    batch: ReplayBatch,
    slot: Option<OwnedSemaphorePermit>,
) {
    // Send all requests before waiting for the first reply.
    let mut asked = Vec::with_capacity(batch.changes.len());
    for (znode, remote) in batch.changes {
        let (asking, path) = (filesystem.clone(), znode.clone());
        let state = tokio::spawn(async move { asking.state_to_replay(&path).await });
        asked.push((znode, remote, state));
    }
    let mut failed = false;
    for (znode, remote, state) in asked {
        match state.await {
            Ok(Ok(state)) => failed |= !replay_one(filesystem, &znode, remote, state).await,
            // Disconnected: retry until there is a connection.
            Ok(Err(_)) => {
                filesystem.replay_again(&znode, remote);
                failed = true;
            }
            Err(_) => return,
        }
    }
    if failed {
        filesystem.pause(RETRY_PAUSE).await;
    }
    drop(slot);
    filesystem.batch_done(&batch.directory);
}

/// Replays a change. Returns false if it must be retried.
async fn replay_one(
    filesystem: &Arc<Filesystem>,
    znode: &str,
    remote: PendingChange,
    now: Option<Znode>,
) -> bool {
    let steps = filesystem.plan(znode, &remote, now.as_ref());
    for step in &steps {
        let error = match perform(filesystem, step).await {
            Ok(()) => continue,
            Err(ReplayError::Stopped) => return true,
            Err(error) => error,
        };
        let again = PendingChange { attempts: remote.attempts + 1, ..remote };
        let creates = matches!(
            step.command.action,
            ReplayAction::CreateFile { .. } | ReplayAction::CreateDirectory
        );
        match error {
            ReplayError::Lost => {
                filesystem.replay_again(znode, again);
                return false;
            }
            // The kernel already has a newer state, or nothing to remove.
            ReplayError::Refused(Errno::EBUSY | Errno::ENOENT) if !creates => {}
            ReplayError::Refused(error) => {
                tracing::debug!(%znode, command = ?step.command, %error, "cannot replay a change");
                if let Some(kernel) = filesystem.kernel() {
                    kernel.drop_name(step.parent, &step.command.name).await;
                }
                // ESTALE: a local change of the file is pending, and may still fail.
                if (creates || error == Errno::ESTALE) && again.attempts < ATTEMPTS_MAX {
                    filesystem.replay_again(znode, again);
                    return false;
                }
            }
            ReplayError::Stopped => return true,
        }
    }
    filesystem.note_replayed(znode, &remote, now.as_ref(), &steps);
    true
}

async fn perform(filesystem: &Filesystem, step: &ReplayStep) -> Result<(), ReplayError> {
    let Some(kernel) = filesystem.kernel() else { return Err(ReplayError::Stopped) };
    filesystem.begin_step(step);
    let result = kernel.replay(step.command.clone()).await;
    filesystem.end_step(step);
    result
}

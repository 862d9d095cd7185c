//! Drives the state machine of the kernel's view ([`crate::view`]): passes it the session's events,
//! executes its effects, and gives tasks to the replayer. Makes no decisions.

use std::ffi::OsStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{Errno, FileAttr, FileType};
use tokio::sync::Notify;
use znodefs::Zxid;
use znodefs::wire::Request;

use super::{Filesystem, LookupReply, status};
use crate::kernel::{Forget, Kernel};
use crate::naming;
use crate::replay::{ReplayAction, ReplayCommand};
use crate::view::inode_table::{InodeView, ROOT, Znode};
use crate::view::remote_changes::PendingChange;
use crate::view::replay::{Intent, ReplayStep};
use crate::view::tasks::{Task, TaskCapacity};
use crate::view::{ViewEffect, ViewInput};

/// Receivers of changes.
#[derive(Default)]
pub(crate) struct ChangeReceivers {
    kernel: OnceLock<Arc<dyn Kernel>>,
    /// Wakes the replayer when a task may be ready to start.
    noted: Notify,
}

impl Filesystem {
    /// Starts reporting remote changes to the kernel. [`crate::replay::replayer::run`] must run.
    pub fn attach(&self, kernel: Arc<dyn Kernel>) {
        // This is called only once.
        let _ = self.listeners.kernel.set(kernel);
        self.view.lock().start_announcing();
    }

    /// Starts caching replies. The kernel must be ready for notifications.
    pub fn start_caching(&self) {
        let Some(kernel) = self.kernel() else { return };
        let has_epochs = kernel.forget(Forget::Names).inspect_err(|error| {
            tracing::info!(
                %error, "not caching absent names: requires Linux 6.16"
            );
        });
        self.view.lock().start_caching(has_epochs.is_ok());
    }

    /// Returns the kernel, once it is attached.
    pub(crate) fn kernel(&self) -> Option<&Arc<dyn Kernel>> {
        self.listeners.kernel.get()
    }

    /// Passes an input from the session to the view, and executes the effects.
    pub fn step(&self, event: ViewInput<'_>) {
        let mut effects = Vec::new();
        self.view.lock().step(self.clock.now(), event, &mut effects);
        self.perform(&effects);
    }

    /// Sends a request under the view's lock, so that the view records it before its reply.
    pub(crate) fn submit<T>(
        &self,
        request: &Request<'_>,
        send: impl FnOnce() -> (u64, T),
    ) -> (u64, T) {
        let mut effects = Vec::new();
        let mut view = self.view.lock();
        let (request_id, sent) = send();
        view.step(self.clock.now(), ViewInput::Submitted { request_id, request }, &mut effects);
        drop(view);
        self.perform(&effects);
        (request_id, sent)
    }

    /// Reports a change by this mount to programs that watch the directory, since the kernel
    /// reports it under another name.
    pub(super) fn announce_own_change(&self, znode: &str, zxid: Zxid) {
        let mut effects = Vec::new();
        self.view.lock().announce_own_change(znode, zxid, &mut effects);
        self.perform(&effects);
    }

    /// Executes the view's effects without waiting.
    pub(super) fn perform(&self, effects: &[ViewEffect]) {
        for effect in effects {
            match effect {
                ViewEffect::Wake => self.wake_replayer(),
                ViewEffect::Forget(what) => {
                    if let Some(kernel) = self.kernel() {
                        // The kernel may have forgotten the inode.
                        let _ = kernel.forget(*what);
                    }
                }
            }
        }
    }

    /// Returns the next task that can be started. `batch_max` limits the number of changes in a
    /// batch.
    pub(crate) fn next_task(&self, batch_max: usize, capacity: TaskCapacity) -> Option<Task> {
        self.view.lock().next_task(batch_max, capacity)
    }

    /// Waits until a task may be ready.
    pub(crate) async fn task_noted(&self) {
        self.listeners.noted.notified().await;
    }

    /// Returns the time of the monotonic clock.
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Sleeps on the mount's clock before a retry.
    pub(crate) async fn pause(&self, duration: Duration) {
        self.clock.sleep(duration).await;
    }

    /// Wakes the replayer.
    pub(crate) fn wake_replayer(&self) {
        self.listeners.noted.notify_one();
    }

    /// Requests another comparison.
    pub(crate) fn compare_again(&self) {
        self.view.lock().compare_again();
        self.wake_replayer();
    }

    /// Schedules another attempt to replay a change.
    pub(crate) fn replay_again(&self, znode: &str, remote: PendingChange) {
        self.view.lock().replay_again(znode, remote);
    }

    /// Records that the steps of a plan have announced a remote change.
    pub(crate) fn note_replayed(
        &self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
        steps: &[ReplayStep],
    ) {
        self.view.lock().note_replayed(znode, remote, now, steps);
    }

    /// Records that a batch was replayed.
    pub(crate) fn batch_done(&self, directory: &str) {
        self.view.lock().batch_done(directory);
        self.wake_replayer();
    }

    /// Returns the last zxid in any reply.
    pub(crate) fn last_zxid(&self) -> Zxid {
        self.znodes.service().last_zxid()
    }

    /// Makes the kernel look up the invalid names of a directory again. Waits for pending requests
    /// in that directory.
    pub(crate) async fn expire_names(&self, directory: u64) {
        loop {
            let Some(names) = self.view.lock().names_to_expire(directory) else { return };
            let count = names.len();
            if let Some(kernel) = self.kernel() {
                kernel.expire_names(directory, names).await;
            }
            self.view.lock().names_expired(count);
        }
    }

    /// Expires all names one by one, for a kernel that cannot invalidate them at once. Waits like
    /// [`Filesystem::expire_names`].
    pub(crate) async fn drop_names(&self) {
        let names = self.view.lock().names_to_drop();
        let Some(kernel) = self.kernel() else { return };
        for (directory, name) in names {
            kernel.expire_names(directory, vec![name]).await;
        }
    }

    /// Invalidates all names if the kernel may still use an outdated one. Call this before passing
    /// a server's reply to the kernel.
    pub fn before_answer(&self) {
        let Some(noted) = self.view.lock().must_forget_names() else { return };
        if self.kernel().is_some_and(|kernel| kernel.forget(Forget::Names).is_ok()) {
            self.view.lock().names_covered(noted);
        }
    }

    /// Reads the state of a znode to replay.
    pub(crate) async fn state_to_replay(&self, znode: &str) -> Result<Option<Znode>, Errno> {
        let (known, _) = self.view.lock().known_to_replay(znode);
        let Some(mut state) = self.fetch(znode, known.as_ref()).await? else { return Ok(None) };
        // `@data` only matters if the kernel knows the directory.
        let (_, shows_data) = self.view.lock().known_to_replay(znode);
        if shows_data && state.stat.data_length == 0 && state.null_data.is_none() {
            match self.is_null(znode).await {
                Ok(is_null) => state.null_data = Some(is_null),
                Err(Errno::ENOENT) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(state))
    }

    /// Returns the steps that update the kernel after a change of a znode.
    pub(crate) fn plan(
        &self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
    ) -> Vec<ReplayStep> {
        self.view.lock().plan(znode, remote, now)
    }

    /// Returns the step that reports a change of `@status/state`, or `None` if the kernel has never
    /// looked up `@status`.
    pub(crate) fn status_step(&self) -> Option<ReplayStep> {
        let parent = self.seen_status_directory()?;
        let (view, znode) = (InodeView::File, self.inode(ROOT).ok()?.znode);
        let command = ReplayCommand {
            directory: naming::STATUS.into(),
            name: "state".into(),
            action: ReplayAction::Modify,
        };
        Some(ReplayStep { parent, command, intent: Intent::Modify(view, "".into(), znode) })
    }

    /// Starts to answer the requests of a step.
    pub(crate) fn begin_step(&self, step: &ReplayStep) {
        self.view.lock().begin_step(step);
    }

    /// Ends a step.
    pub(crate) fn end_step(&self, step: &ReplayStep) {
        self.view.lock().end_step(step);
    }

    /// `LOOKUP` by the helper.
    pub fn replayed_lookup(&self, parent: u64, name: &OsStr) -> Result<LookupReply, Errno> {
        let name = name.to_str().ok_or(Errno::ENOENT)?;
        if status::is_status(parent) {
            return self.look_up_status(parent, name.as_ref());
        }
        if parent == ROOT && name == naming::STATUS {
            return Ok(self.status_directory());
        }
        let mut view = self.view.lock();
        let number = view.replayed_lookup(parent, name)?.number;
        self.entry(&mut view, number)
    }

    /// `CREATE`, `MKDIR` and `SYMLINK` by the helper.
    pub fn replayed_creation(
        &self,
        parent: u64,
        name: &OsStr,
        kind: FileType,
    ) -> Result<LookupReply, Errno> {
        let mut view = self.view.lock();
        let name = name.to_str().ok_or(Errno::EBUSY)?;
        let number = view.replayed_creation(parent, name, kind)?.number;
        self.entry(&mut view, number)
    }

    /// `UNLINK` and `RMDIR` by the helper. If the znode is newer than the deletion, EBUSY keeps the
    /// kernel's state.
    pub fn replayed_removal(&self, parent: u64, name: &OsStr) -> Result<(), Errno> {
        self.view.lock().replayed_removal(parent, name.to_str().ok_or(Errno::EBUSY)?)
    }

    /// `GETATTR` and `SETATTR` by the helper: nothing is changed.
    pub fn replayed_attributes(&self, number: u64) -> Result<FileAttr, Errno> {
        if status::is_status(number) {
            return self.status_attributes(number);
        }
        if !self.handles.is_settled(number) {
            return Err(Errno::ESTALE);
        }
        let mut view = self.view.lock();
        view.replayed_attributes(number).ok_or(Errno::ESTALE)?;
        let known = self.attributes(&mut view, number).ok_or(Errno::ESTALE)?;
        // In a shared mount the kernel checks permissions, and asks again before it denies access.
        // The helper only repeats completed changes, so it gets full access. The reply is not
        // cached, so other users are checked against the actual bits.
        Ok(FileAttr { perm: known.perm | 0o777, ..known })
    }
}

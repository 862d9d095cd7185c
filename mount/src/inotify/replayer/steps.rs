//! Replays one change through the helper, and handles the steps that the kernel rejects.

use nix::errno::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::replay::case::Case;
use znodefs_mount_core::replay::intents::{Intent, OUTSIDE, ReplayStep};
use znodefs_mount_core::replay::plan;
use znodefs_mount_core::replay::progress::{self, ATTEMPTS_MAX, Recovery, Removal, Unnamed};
use znodefs_mount_core::view::replays::ReplayProgress;
use znodefs_mount_core::znode::Znode;

use super::{DentryUse, RETRY_PAUSE, Replayer};
use crate::failure::Attempt;
use crate::kernel::{Kernel, ReplayError};

impl Replayer {
    /// Sends a step's command to the helper. Until it has ended, the step's intents answer the
    /// helper's FUSE requests.
    pub(super) async fn execute(
        &self,
        kernel: &dyn Kernel,
        step: &ReplayStep,
    ) -> Result<(), ReplayError> {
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

    /// Replays a change: plans the helper's steps, executes them, and records what watchers now know.
    pub(super) async fn replay_one(&self, kernel: &dyn Kernel, case: &Case<'_>) -> Attempt {
        let steps = plan::change(&self.cache.lock(), case);

        let mut removal = Removal::of(case);
        for step in &steps {
            match self.execute_past_old_dentry(kernel, step, case).await {
                Ok(()) => removal = removal.after(step),
                Err(ReplayError::Stopped) => return Attempt::Done(()),
                Err(ReplayError::Lost) => return Attempt::Retry,
                Err(ReplayError::Refused(error)) => {
                    if self.handle_refusal(kernel, case, step, error).await == Attempt::Retry {
                        return Attempt::Retry;
                    }
                }
            }
        }

        progress::steps_done(&mut self.cache.lock(), case, &steps);
        if removal == Removal::Unreported {
            self.remove_late(kernel, case).await;
        }
        self.replay_unnamed(kernel, case).await;
        Attempt::Done(())
    }

    /// Handles a step that the kernel has refused. Returns `Done` if the replay can go on with the
    /// next step, and `Retry` if the change must be planned again.
    async fn handle_refusal(
        &self,
        kernel: &dyn Kernel,
        case: &Case<'_>,
        step: &ReplayStep,
        error: Errno,
    ) -> Attempt {
        let recovery = progress::step_refused(&self.cache.lock(), case, step, error as i32);
        if let Recovery::DropAndPlanAgain | Recovery::DropAndSkip = recovery {
            tracing::debug!(znode = %case.znode, command = ?step.command, %error, "cannot replay a change");
            kernel.drop_name(step.parent, &step.command.name).await;
        }
        match recovery {
            Recovery::PlanAgain | Recovery::DropAndPlanAgain => Attempt::Retry,
            Recovery::Skip | Recovery::DropAndSkip => Attempt::Done(()),
        }
    }

    /// Executes a step, and expires a cached dentry that would lead the helper to another inode.
    async fn execute_past_old_dentry(
        &self,
        kernel: &dyn Kernel,
        step: &ReplayStep,
        case: &Case<'_>,
    ) -> Result<(), ReplayError> {
        // With a stale dentry, the kernel sends no `LOOKUP` for the helper.
        let may_have_old_name = self.cache.lock().is_expiring(step.parent);
        // The kernel may have cached the dentry of a later znode at the same path.
        if matches!(step.intent, Intent::Placeholder { .. }) && !case.is_past() {
            kernel.expire_names(step.parent, vec![step.command.name.clone()]).await;
        }

        let mut result = self.execute(kernel, step).await;
        if may_have_old_name && matches!(result, Err(ReplayError::Refused(_))) {
            kernel.expire_names(step.parent, vec![step.command.name.clone()]).await;
            result = self.execute(kernel, step).await;
        }
        result
    }

    /// Replays a remote removal if a local program has recreated the name before the replay.
    async fn remove_late(&self, kernel: &dyn Kernel, case: &Case<'_>) {
        let plan = |half| plan::late_step(&self.cache.lock(), case, half);
        let removal = plan(plan::Late::Removal);
        let creation = plan(plan::Late::Creation);
        if self.execute_late(kernel, removal).await && !self.execute_late(kernel, creation).await {
            // A program has replaced the file since the steps were planned, so plan again.
            self.execute_late(kernel, plan(plan::Late::Creation)).await;
        }
    }

    /// Executes steps, each after expiring its dentry. Returns false at the first failure.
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
        let Unnamed { steps, gone_before } = progress::unnamed(&self.cache.lock(), case);
        for step in &steps {
            // Failures are normal: the kernel evicts most aliases before the helper reaches them.
            let _ = self.execute(kernel, step).await;
        }

        if let Some(before) = gone_before {
            self.cache.lock().advance(ReplayProgress::Gone(case.znode, before));
            self.remove_displaced_within(kernel, case.znode).await;
        } else {
            self.remove_displaced(kernel, case.znode).await;
        }
    }

    /// Raises `IN_ATTRIB` if another client has changed the ACL of a znode that still exists.
    pub(super) async fn replay_attributes(
        &self,
        kernel: &dyn Kernel,
        znode: &str,
        now: Option<&Znode>,
    ) {
        let steps = progress::take_attribute_steps(&mut self.cache.lock(), znode, now);
        for step in &steps {
            self.execute_with_retries(kernel, step).await;
        }
    }

    /// Like [`Replayer::remove_displaced`] at and below a path, from the bottom.
    pub(super) async fn remove_displaced_within(&self, kernel: &dyn Kernel, znode: &str) {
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
    pub(super) async fn execute_with_retries(&self, kernel: &dyn Kernel, step: &ReplayStep) {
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

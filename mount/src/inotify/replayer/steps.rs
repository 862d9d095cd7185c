//! Replays one change through the helper, and decides what a step that the kernel refuses means.

use nix::errno::Errno;
use znodefs::client::Operations;
use znodefs_mount_core::events::announcer::Replayed;
use znodefs_mount_core::events::echo::ZnodeChangeKind;
use znodefs_mount_core::kernel::ReplayAction;
use znodefs_mount_core::replay::case::Case;
use znodefs_mount_core::replay::intents::{Intent, OUTSIDE, ReplayStep};
use znodefs_mount_core::replay::plan;
use znodefs_mount_core::view::KernelView;
use znodefs_mount_core::view::replays::ReplayProgress;
use znodefs_mount_core::znode::{Shape, Znode};

use super::{ATTEMPTS_MAX, DentryUse, RETRY_PAUSE, Replayer};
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
        let remote = &case.remote;
        let steps = plan::change(&self.cache.lock(), case);

        // If the change begins with a deletion that no step reports, `remove_late` may have to.
        let mut lacks_removal = remote.was_there;
        for step in &steps {
            match self.execute_past_old_dentry(kernel, step, case).await {
                Ok(()) => lacks_removal &= !step.removes_name(),
                Err(ReplayError::Stopped) => return Attempt::Done(()),
                Err(ReplayError::Lost) => return Attempt::Retry,
                Err(ReplayError::Refused(error)) => {
                    if self.handle_refusal(kernel, case, step, error).await == Attempt::Retry {
                        return Attempt::Retry;
                    }
                }
            }
        }

        record_replay(&mut self.cache.lock(), case, &steps);
        if lacks_removal {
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
        let Case { znode, remote, .. } = case;
        let is_overtaken = self.cache.lock().changes().is_overtaken(znode);
        // The kernel already has a newer state, or nothing to remove.
        if is_overtaken || matches!(step.intent, Intent::Placeholder { .. }) {
            return Attempt::Done(());
        }

        let creates = matches!(
            step.command.action,
            ReplayAction::BeginFile
                | ReplayAction::CreateFile { .. }
                | ReplayAction::CreateDirectory
        );
        match error {
            // Since the plan was made, a program has looked up the new znode at this path.
            Errno::EBUSY if !creates && remote.compared.is_some() && remote.attempts == 0 => {
                Attempt::Retry
            }
            Errno::EBUSY | Errno::ENOENT if !creates => Attempt::Done(()),
            _ => {
                tracing::debug!(%znode, command = ?step.command, %error, "cannot replay a change");
                kernel.drop_name(step.parent, &step.command.name).await;
                // ESTALE: a local change of the file is pending, and may still fail.
                let may_succeed = creates || error == Errno::ESTALE;
                let has_attempts_left = (remote.attempts as usize + 1) < ATTEMPTS_MAX.get();
                if may_succeed && has_attempts_left { Attempt::Retry } else { Attempt::Done(()) }
            }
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
        let Case { znode, remote, .. } = case;
        let were_events_lost = self.cache.lock().announced().missed_of(znode).is_some();
        let steps = plan::modify_aliases(&self.cache.lock(), case);
        for step in &steps {
            // Failures are normal: the kernel evicts most aliases before the helper reaches them.
            let _ = self.execute(kernel, step).await;
        }

        // The replay so far has missed inodes without a dentry, and those below a directory that
        // was deleted in an outage.
        if remote.was_there || were_events_lost {
            let is_deleted = remote.last == Some(ZnodeChangeKind::Deleted);
            let before = match remote.zxid {
                Some(zxid) if is_deleted && !were_events_lost => zxid,
                _ => case.gone_before(),
            };
            self.cache.lock().advance(ReplayProgress::Gone(znode, before));
            self.remove_displaced_within(kernel, znode).await;
        } else {
            self.remove_displaced(kernel, znode).await;
        }
    }

    /// Raises `IN_ATTRIB` if another client has changed the ACL of a znode that still exists.
    pub(super) async fn replay_attributes(
        &self,
        kernel: &dyn Kernel,
        znode: &str,
        now: Option<&Znode>,
    ) {
        let is_due = self.cache.lock().take_unannounced(znode);
        if is_due && let Some(now) = now {
            let steps = plan::attributes(&self.cache.lock(), znode, now);
            for step in &steps {
                self.execute_with_retries(kernel, step).await;
            }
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
    // The znode is unreadable, not deleted. Without an inode both have no state, so keep the
    // announced one.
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

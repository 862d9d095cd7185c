//! Replays a remote rename, after looking up the directories that lead to its target.

use nix::errno::Errno;
use znodefs_client::Operations;
use znodefs_common::subtree::ancestry;
use znodefs_mount_core::events::echo::ZnodeChangeKind;
use znodefs_mount_core::events::remote_changes::ChangeNo;
use znodefs_mount_core::events::rename_detector::Rename;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::limit::Limit;
use znodefs_mount_core::replay::case::Case;
use znodefs_mount_core::replay::intents::OUTSIDE;
use znodefs_mount_core::replay::plan::{self, RenamePlan};
use znodefs_mount_core::replay::policy::{Step, decide};
use znodefs_mount_core::replay::progress::{self, ATTEMPTS_MAX};
use znodefs_wire::{ErrorCode, Zxid};

use super::{RETRY_PAUSE, Replayer};
use crate::failure::{Attempt, Result, Unless};
use crate::kernel::{Kernel, ReplayError};

/// The maximum number of plans for one rename. A concurrent sweep or lookup of the old name can
/// evict the inode that a plan relies on.
const PLANS_MAX: Limit = Limit::new(4, 2);

/// Directories that stay in the inode table until this is dropped. No program uses the target of a
/// rename yet, so the kernel may forget it at any time, and the helper must still find it.
pub(super) struct Pins<'a> {
    replayer: &'a Replayer,
    /// The pinned inodes. The lookup count of each is one higher than the kernel's.
    inodes: Vec<InodeNo>,
}

impl Pins<'_> {
    /// Pins a directory if it counts as accessed and the helper can reach it. Returns whether the
    /// directory is pinned or is the root.
    fn add_revealed(&mut self, directory: &str) -> bool {
        let pinned = plan::pin_revealed(&mut self.replayer.cache.lock(), directory);
        self.inodes.extend(pinned);
        pinned.is_some() || directory == "/"
    }
}

impl Drop for Pins<'_> {
    fn drop(&mut self) {
        let is_connected = self.replayer.tree.is_connected();
        for number in &self.inodes {
            self.replayer.cache.lock().forget(*number, 1, is_connected);
        }
    }
}

impl Replayer {
    /// Replays a rename, whose last change is `source`.
    pub(super) async fn replay_rename(
        &self,
        kernel: &dyn Kernel,
        rename: &Rename,
        number: ChangeNo,
        source: Case<'_>,
    ) -> Attempt {
        let directory = self.cache.lock().begin_rename(rename);
        let Ok(_pins) = self.reveal(kernel, directory).await else { return Attempt::Retry };

        let Ok(reading) = self.read(&rename.to, !rename.keeps_target).await else {
            return Attempt::Retry;
        };
        let mut target = source.of_target(&self.cache.lock(), rename, number, &reading);
        let closes = self.tree.options().close_after_rename
            || target.now.is_some_and(|now| now.is_created_whole(rename.zxid));

        let (steps, moved) = self.try_move(kernel, rename, &source, &target, closes).await;

        // If the helper could not call rename(2), the source is removed and the target created or
        // modified.
        if steps.contains(&Step::Remove) && self.replay_one(kernel, &source).await == Attempt::Retry
        {
            return Attempt::Retry;
        }
        self.cache.lock().finish_rename(rename);
        self.remove_displaced_within(kernel, &rename.from).await;

        target.remote.last = steps.contains(&Step::Create).then_some(ZnodeChangeKind::Created);
        if steps.contains(&Step::Refresh) {
            let steps = progress::target_replaced(&mut self.cache.lock(), rename, moved, &target);
            for step in &steps {
                self.execute_with_retries(kernel, step).await;
            }
        } else if steps != [Step::Move] && self.replay_one(kernel, &target).await == Attempt::Retry
        {
            return Attempt::Retry;
        }

        let nameless = self.cache.lock().nameless_directories(&rename.to);
        for directory in nameless {
            // If an outage makes this fail, a program's next lookup gives the directory its dentry.
            let _ = self.reveal(kernel, &directory).await;
        }
        Attempt::Done(())
    }

    /// Plans a rename, and executes [`Step::Move`] if the plan has it. Returns the steps of the
    /// last plan, which lack `Move` if the kernel has refused it, and the inode of the source.
    async fn try_move(
        &self,
        kernel: &dyn Kernel,
        rename: &Rename,
        source: &Case<'_>,
        target: &Case<'_>,
        closes: bool,
    ) -> (&'static [Step], Option<InodeNo>) {
        let mut plans = 1..PLANS_MAX.get();
        loop {
            let plan = plan::rename(&self.cache.lock(), rename, target, closes);
            let moved = plan.moved;
            let steps = decide(plan.state);
            if !steps.contains(&Step::Move) {
                return (steps, moved);
            }
            let Err(error) = self.rename(kernel, rename, source, &plan).await else {
                return (steps, moved);
            };
            let is_forgotten = error == ReplayError::Refused(Errno::ENOENT);
            if (plan.shape.is_directory() && !is_forgotten) || plans.next().is_none() {
                return (decide(plan.state.refused()), moved);
            }
        }
    }

    /// Lets the helper call rename(2) ([`Step::Move`]). Success means that the kernel has sent the
    /// inotify events.
    async fn rename(
        &self,
        kernel: &dyn Kernel,
        rename: &Rename,
        source: &Case<'_>,
        plan: &RenamePlan,
    ) -> std::result::Result<(), ReplayError> {
        let mut result = Err(ReplayError::Lost);
        for attempt in 0..ATTEMPTS_MAX.get() {
            // Expire both dentries, so that the helper's lookups reach the mount: they must find
            // the source, and no target.
            for (dentry, _) in plan.step.intents().filter(|(dentry, _)| dentry.parent != OUTSIDE) {
                kernel.expire_names(dentry.parent, vec![dentry.name.into()]).await;
            }
            result = self.execute(kernel, &plan.step).await;
            if result != Err(ReplayError::Refused(Errno::ESTALE)) || !plan.shape.is_directory() {
                break;
            }
            // A program's lookup has already moved the directory's dentry to the target. A plain
            // lookup of the source can move it back, which rename(2) cannot.
            self.tree.sleep(RETRY_PAUSE * u32::from(attempt > 0)).await;
            let _ = self.execute(kernel, &plan.look_up_source).await;
        }

        if let Err(error) = &result {
            tracing::debug!(from = %rename.from, ?error, "the kernel has refused a rename");
        } else {
            progress::renamed(&mut self.cache.lock(), rename, source, plan.shape);
        }
        result
    }

    /// Looks up a directory and those above it as a program would, as far as they exist.
    pub(super) async fn reveal(&self, kernel: &dyn Kernel, directory: &str) -> Result<Pins<'_>> {
        let mut pins = Pins { replayer: self, inodes: Vec::new() };
        // Go up to the first directory that the helper can reach, then look the others up from the
        // top.
        let mut missing: Vec<_> =
            ancestry(directory).take_while(|path| !pins.add_revealed(path)).collect();
        while let Some(path) = missing.pop() {
            if pins.add_revealed(path) {
                continue;
            }
            let found = self.followed.fetch(path, None).await.unless(ErrorCode::NoAuth)?.flatten();
            let step = found.and_then(|found| plan::look_up(&mut self.cache.lock(), path, found));
            let Some((number, step)) = step else { break };
            pins.inodes.push(number);
            // A failure is harmless: the kernel looks the directory up again when it resolves a
            // path below it.
            let _ = self.execute(kernel, &step).await;
        }
        Ok(pins)
    }

    /// Makes a filtered watch follow the directory into which a file has moved.
    pub(super) async fn locate(&self, file: &str, moved: Zxid) {
        let service = self.tree.service();
        // If the connection is lost, the next comparison finds the file's changes.
        if service.is_filtered()
            && let Ok(found) = self.followed.probe(file).await
        {
            self.cache.lock().queue_changes_since_move(file, moved, found, service.last_zxid());
        }
    }
}

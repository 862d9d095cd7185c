//! Handles unfenced locks, such as `mkdir NAME@eph`, whose holders may keep writing after they have
//! lost the lock.
//!
//! `-o hard` makes one exception. If a close is blocked by the same outage in which the lock is
//! lost, its data is not committed afterwards, because without the option that close would have
//! failed.

use std::sync::Arc;

use znodefs_client::Operations;
use znodefs_mount_core::kernel::ThreadId;
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::{Fence, Lock, Registry};
use znodefs_mount_core::process::ProcessId;
use znodefs_wire::{ErrorCode, SessionId};

use super::Locks;
use crate::caller::processes::inspect;
use crate::failure::{Result, Unless};

/// Returns whether a process, given with its ancestors, works under an unfenced lock. The lock's
/// creator and its descendants do. Once a creator such as `mkdir` has exited, so do its parent and
/// the parent's later children. Further ancestors do not count, since they may be cron or sshd.
fn works_under(holder: &Holder, lineage: &[ProcessId], runs: impl Fn(ProcessId) -> bool) -> bool {
    let Holder::Nearest(candidates) = holder else { return false };
    let Some(creator) = candidates.first() else { return false };
    let is_younger =
        |process: &ProcessId| (process.started, process.pid) >= (creator.started, creator.pid);
    let parent = lineage.iter().position(|process| Some(process) == candidates.get(1));
    let is_parent_or_later_child =
        parent.is_some_and(|index| lineage[..index].last().is_none_or(is_younger));
    lineage.contains(creator) || is_parent_or_later_child && !runs(*creator)
}

impl Locks {
    /// Returns whether an unfenced lock is held. `session` is the last one that had a quorum: if it
    /// has ended, its locks were lost in the present outage, and still count.
    pub(crate) fn counts_as_held(&self, lock: &Lock, session: SessionId) -> bool {
        !lock.is_lost()
            || lock.fence.session == Some(session) && session != self.tree.live_session()
    }

    /// Returns the fences of a thread's unfenced locks that [count as held](Locks::counts_as_held).
    pub(crate) async fn unfenced_of(
        &self,
        thread: ThreadId,
        session: SessionId,
    ) -> Vec<Arc<Fence>> {
        let counts = |registry: &Registry, lock: &Lock| {
            lock.excludes() && !registry.is_fenced(lock.id()) && self.counts_as_held(lock, session)
        };
        let has_any = |registry: &Registry| {
            registry.has_unfenced() && registry.all().any(|lock| counts(registry, lock))
        };
        if !has_any(&self.registry()) {
            return Vec::new();
        }

        // Narrow the locks down by ancestry first, so that `/proc` is read only for related ones.
        let lineage = inspect(&self.processes, move |processes| processes.lineage(thread)).await;
        let related: Vec<Lock> = {
            let registry = self.registry();
            let is_related = |lock: &&Lock| works_under(&lock.holder, &lineage, |_| false);
            registry
                .all()
                .filter(is_related)
                .filter(|lock| counts(&registry, lock))
                .cloned()
                .collect()
        };
        if related.is_empty() {
            return Vec::new();
        }

        inspect(&self.processes, move |processes| {
            let is_own = |lock: &Lock| {
                works_under(&lock.holder, &lineage, |process| processes.runs(process))
            };
            related.into_iter().filter(is_own).map(|lock| lock.fence).collect()
        })
        .await
    }

    /// Finds out which of these locks were removed, or have reached their TTL, during an outage.
    pub(crate) async fn verify_unfenced(&self, fences: &[Arc<Fence>]) -> Result<()> {
        for fence in fences {
            let held = self.registry().get(fence.id).filter(|lock| !lock.is_lost()).cloned();
            let Some(lock) = held.filter(|lock| !self.registry().is_fenced(lock.id())) else {
                continue;
            };
            self.tree.sync("/").await?;
            let found = self.tree.exists(&lock.path, false).await.unless(ErrorCode::NoAuth)?;
            if found.is_some_and(|stat| stat.is_none_or(|stat| !lock.is(&stat))) {
                self.registry().lose_znode(fence.id);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_script_and_its_later_commands_work_under_its_lock() {
        let [cron, script, earlier, mkdir, later] =
            [2, 3, 4, 5, 6].map(|pid| ProcessId { pid, started: Duration::from_secs(pid.into()) });
        let holder = Holder::Nearest(vec![mkdir, script, cron]);
        let works = |lineage: &[_], creator_runs| works_under(&holder, lineage, |_| creator_runs);
        assert!(works(&[script, cron], false) && works(&[later, script, cron], false));
        assert!(works(&[later, mkdir, script, cron], true));
        assert!(!works(&[later, script, cron], true), "a program holds its own lock");
        assert!(!works(&[later, earlier, script, cron], false) && !works(&[later, cron], false));
    }
}

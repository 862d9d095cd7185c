//! Records the processes whose changes a fence has rejected, for `@status/problems`.

use std::collections::BTreeMap;
use std::sync::Arc;

use znodefs_client::escape;
use znodefs_mount_core::kernel::{RawPid, ThreadId};
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::{Fence, Lock, LockId, LockKind};

use super::Locks;
use crate::caller::processes::inspect;

/// The refused processes, by lock and PID.
pub(super) type Refusals = BTreeMap<(LockId, RawPid), Refusal>;

pub(super) struct Refusal {
    program: String,
    /// The PID of the lock's holder: the refused process or an ancestor.
    holder: RawPid,
}

/// Returns what the holder of a lost lock must do to give it back.
fn remedy(lock: &Lock) -> &'static str {
    match &lock.kind {
        LockKind::File(..) => "unlocks it with 'flock -u' or closes the file",
        LockKind::Znode(_) if lock.holder.file().is_some() => "closes the file",
        LockKind::Znode(znode) if znode.is_directory => "removes it with 'rmdir' or 'rm -r'",
        LockKind::Znode(_) => "removes it with 'rm'",
    }
}

impl Locks {
    /// Records that a thread was refused because of those of `fences` whose locks are lost. A
    /// command such as `touch` exits at once, so the holder that has run the command is recorded
    /// too.
    pub(crate) async fn note_refusal(&self, thread: ThreadId, fences: &[Arc<Fence>]) {
        let lineage = inspect(&self.processes, move |processes| processes.lineage(thread)).await;
        let Some(caller) = lineage.first() else { return };
        self.forget_freed();
        for fence in fences.iter().filter(|fence| self.has_lost(fence)) {
            let holder = match self.registry().get(fence.id).map(|lock| &lock.holder) {
                Some(Holder::Nearest(all)) => {
                    lineage.iter().find(|process| all.contains(process)).copied()
                }
                Some(Holder::Owner(_, process) | Holder::Orphan(_, Some(process))) => {
                    Some(*process)
                }
                _ => None,
            };
            let holder = holder.unwrap_or(*caller).pid;
            for pid in [caller.pid, holder] {
                if self.refusals.lock().contains_key(&(fence.id, pid)) {
                    continue;
                }
                let program = inspect(&self.processes, move |processes| {
                    processes.command(ThreadId::main_of(pid))
                });
                let program = program.await;
                self.refusals.lock().insert((fence.id, pid), Refusal { program, holder });
            }
        }
    }

    /// Drops the refusals whose fence has ended, or whose process or holder has exited.
    fn forget_freed(&self) {
        let registry = self.registry();
        let runs = |pid| self.processes.is_thread_of(pid, ThreadId::main_of(pid));
        let mut refusals = self.refusals.lock();
        refusals.retain(|(id, pid), refusal| {
            registry.is_fenced(*id) && runs(*pid) && runs(refusal.holder)
        });
    }

    /// Returns one line for each running process that a fence has refused, and still would.
    pub(crate) fn refused_processes(&self) -> Vec<String> {
        self.forget_freed();
        let registry = self.registry();
        let describe = |((id, pid), Refusal { program, holder }): (&(LockId, RawPid), &Refusal)| {
            let lock = registry.get(*id)?;
            let program = escape::whole(program);
            let path = escape::whole(&lock.path);
            Some(format!(
                "process {pid} ({program}) may not change the tree: the lock {path} was lost (the \
                 fence ends when process {holder} {}, or with 'kill {holder}')",
                remedy(lock)
            ))
        };
        self.refusals.lock().iter().filter_map(describe).collect()
    }
}

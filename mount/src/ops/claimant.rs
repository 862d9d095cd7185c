//! Creating a znode with a limited life: who holds it, and its end with a process.

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use tokio::sync::oneshot;
use znodefs::Stat;
use znodefs::client::Operations;

use super::Filesystem;
use crate::caller::Caller;
use crate::caller::processes::{ProcessId, Processes, inspect};
use crate::failure::{Failure, Result};
use crate::files::commit::Committer;
use crate::kernel::Waiting;
use crate::locks::claims::{ClaimId, Lock, LockKind, LockZnode};
use crate::locks::holder::Holder;
use crate::locks::holdings::Holdings;
use crate::naming::suffix::Suffix;

/// Who is about to create a znode.
pub(super) struct Claimant {
    thread: u32,
    suffix: Suffix,
    /// The creator and its ancestors.
    lineage: Vec<ProcessId>,
    /// The process of `@pid=N`, and its end.
    process: Option<(ProcessId, Waiting<()>)>,
}

/// A znode that was just created.
pub(super) struct NewZnode {
    pub requested: String,
    pub path: String,
    pub stat: Stat,
    pub is_directory: bool,
    pub is_exclusive: bool,
    /// Whether it is known not to have been deleted yet.
    pub is_current: bool,
}

impl Claimant {
    pub(super) async fn of(
        fs: &Filesystem,
        caller: Caller,
        suffix: Suffix,
        path: &str,
    ) -> Result<Claimant> {
        let process = match suffix.process {
            Some(pid) => Some(watch(&fs.holdings.processes, caller, pid, path).await?),
            None => None,
        };
        Ok(Claimant { thread: caller.thread, suffix, lineage: Vec::new(), process })
    }

    fn is_fenced(&self) -> bool {
        self.suffix.process.is_some() || self.suffix.file_descriptor
    }

    /// Returns false if no cleanup can hit a successor: the znode is persistent, or its name is unique.
    fn claims(&self) -> bool {
        self.is_fenced() || self.suffix.is_limited() && !self.suffix.sequential
    }

    /// Finds the ancestors of the caller while the servers work on its creation.
    pub(super) async fn during<T>(
        &mut self,
        fs: &Filesystem,
        creation: impl Future<Output = T>,
    ) -> T {
        if !self.claims() {
            return creation.await;
        }
        let thread = self.thread;
        let lineage = inspect(&fs.holdings.processes, move |processes| processes.lineage(thread));
        let created;
        (created, self.lineage) = tokio::join!(biased; creation, lineage);
        created
    }

    /// Records the znode, with the open file that has created it.
    pub(super) async fn begin(self, fs: &Filesystem, new: NewZnode, handle: Option<u64>) {
        if !self.claims() {
            return forget_lost(fs, self.thread, &new).await;
        }
        let process = self.process.as_ref().map(|(process, _)| *process);
        let is_fenced = self.is_fenced();
        let handle = handle.filter(|_| self.suffix.file_descriptor);
        let excludes = new.is_exclusive || process.is_none() && self.suffix.time_to_live.is_none();
        let holder = match handle.and_then(|handle| fs.files.get(handle)) {
            Some(file) if process.is_none() => {
                Holder::File(fs.holdings.held_file(file.opening, self.thread))
            }
            _ => Holder::of_creator(if excludes { self.lineage } else { Vec::new() }, process),
        };
        let znode = LockZnode {
            requested: new.requested,
            czxid: Some(new.stat.czxid),
            process,
            is_directory: new.is_directory,
            excludes,
        };
        let handles = handle.into_iter().collect();
        // Without `@pid=N` nothing bounds the heirs, so a lost lock must not pass on to them.
        let since = if is_fenced { fs.holdings.processes.now() } else { Duration::ZERO };
        let lock = Lock { path: new.path, holder, since, handles, kind: LockKind::Znode(znode) };
        let owner = Some(new.stat.ephemeral_owner).filter(|owner| owner.0 != 0);
        let session = self.suffix.is_ephemeral().then(|| owner.unwrap_or(fs.tree.session_id()));
        let tenure = fs.holdings.claims().begin(lock, session, is_fenced);
        if let Some((_, ended)) = self.process {
            end_with(fs, tenure.id, ended);
        }
        if is_fenced && !new.is_current {
            fs.tree.doubt();
        }
        if is_fenced && excludes {
            fs.committer.note_locked(self.thread, &tenure).await;
        }
    }
}

/// Returns the process that a caller calls `pid`, and its end.
async fn watch(
    processes: &Arc<dyn Processes>,
    caller: Caller,
    pid: u32,
    path: &str,
) -> Result<(ProcessId, Waiting<()>)> {
    let watched = inspect(processes, move |processes| {
        Some(processes.find(caller, pid).and_then(|found| Ok((found, processes.watch(found)?))))
    });
    watched.await.unwrap_or(Err(Errno::EIO)).map_err(|errno| {
        let reason = match errno {
            Errno::ESRCH => format!("no process {pid}"),
            Errno::EPERM => format!(
                "process {pid} does not belong to user {}, or the caller is outside the mount's pid \
                 namespace",
                caller.uid
            ),
            _ => format!("cannot watch process {pid}: {}", Failure::Plain(errno)),
        };
        Failure::explained(errno, path, reason)
    })
}

/// The cleanup of an earlier holder is not late for a znode that it has created itself.
async fn forget_lost(fs: &Filesystem, thread: u32, new: &NewZnode) {
    let gone = fs.holdings.claims().note_gone(&new.path, Some(new.stat.czxid));
    for tenure in fs.holdings.survey(thread, |_| gone).await {
        fs.holdings.claims().end(tenure.id);
    }
}

/// Ends the znode of a claim when its process has ended.
pub(super) fn end_with(fs: &Filesystem, id: ClaimId, ended: Waiting<()>) {
    let (alive, dropped) = oneshot::channel();
    if let Some(claim) = fs.holdings.claims().get_mut(id) {
        claim.alive = Some(alive);
    }
    let holdings = fs.holdings.clone();
    let committer = fs.committer.clone();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = ended => drop(expire(&holdings, &committer, id).await),
            _ = dropped => {}
        }
    });
}

async fn expire(holdings: &Arc<Holdings>, committer: &Committer, id: ClaimId) -> Option<()> {
    let chore = holdings.begin_chore();
    let holder = holdings.claims().get(id)?.lock.holder.clone();
    let goes_on = inspect(&holdings.processes, move |processes| holder.runs(processes)).await;
    let (znode, tenure) = {
        let claims = holdings.claims();
        let claim = claims.get(id)?;
        (claim.own_znode()?, claim.tenure.clone())
    };
    if goes_on {
        // A subshell outlives the script that its lock names, and so loses it.
        let _ = committer.commit_held(&tenure).await;
        holdings.claims().lose(id);
        holdings.review(vec![id]);
    } else {
        let claim = holdings.claims().end(id)?;
        committer.end_held(&claim).await;
    }
    drop(chore);
    holdings.delete(znode).await;
    Some(())
}

//! Registers a new ephemeral or TTL znode as a lock, and deletes it when its process exits.

pub(crate) mod failed_calls;
pub(super) mod late_cleanup;

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use znodefs_client::Operations;
use znodefs_mount_core::kernel::{HandleNo, RawPid, ThreadId};
use znodefs_mount_core::locks::ephemerals::Ephemeral;
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::{Lock, LockId, LockKind, LockZnode, Registry};
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::process::ProcessId;
use znodefs_wire::Stat;

use super::Filesystem;
use crate::caller::Caller;
use crate::caller::processes::{Processes, inspect, inspect_thread};
use crate::failure::{Failure, Result};
use crate::files::commit::Committer;
use crate::kernel::Waiting;
use crate::locks::queues::UNKNOWN_HOLDER;
use crate::locks::{Locks, holder};

/// A znode that was just created.
pub(super) struct NewZnode {
    pub requested: String,
    pub path: String,
    pub stat: Stat,
    pub is_directory: bool,
    pub is_link: bool,
    pub is_exclusive: bool,
    /// Whether it is like `> web1@eph` or `mkdir -p web1@eph`, which are not locks.
    pub is_registration: bool,
    /// Whether `suffix` comes from a lock area.
    pub is_area_lock: bool,
    /// Whether the mount knows that the znode has not been deleted since its creation.
    pub is_current: bool,
    pub suffix: Suffix,
    /// The creator and its ancestors.
    pub lineage: Vec<ProcessId>,
    /// The process of `@pid=N`, and a future for its exit.
    pub process: Option<(ProcessId, Waiting<()>)>,
    /// The holder as `HOST:PID:PROGRAM`, if that must be stored outside the ACL, as on Apache
    /// ZooKeeper.
    pub holder_name: Option<String>,
}

fn is_fenced(suffix: Suffix) -> bool {
    suffix.process.is_some() || suffix.file_descriptor
}

/// Returns whether a znode with this suffix is registered as a lock. An unfenced znode is
/// registered only if a late `rm` could hit the next holder's znode at its path. That excludes
/// persistent and sequential znodes.
fn is_lock(suffix: Suffix) -> bool {
    is_fenced(suffix) || suffix.is_limited() && !suffix.sequential
}

/// Returns a thread's process and its ancestors, if the thread creates a lock.
pub(super) async fn lineage(fs: &Filesystem, thread: ThreadId, suffix: Suffix) -> Vec<ProcessId> {
    if !is_lock(suffix) {
        return Vec::new();
    }
    inspect(&fs.locks.processes, move |processes| processes.lineage(thread)).await
}

/// Returns `HOST:PID:PROGRAM` for a lock that a caller creates, perhaps with `@pid=N`.
pub(super) async fn describe_holder(
    fs: &Filesystem,
    caller: Caller,
    named: Option<RawPid>,
) -> String {
    let processes = &fs.locks.processes;
    let who = match named {
        Some(named) => {
            let describe = |processes: &dyn Processes, thread| {
                format!("{thread}:{}", processes.command(thread))
            };
            Some(inspect_thread(processes, ThreadId::main_of(named), describe).await)
        }
        None => {
            inspect_thread(processes, caller.thread, |processes, thread| processes.script(thread))
                .await
        }
    };
    fs.locks.queues.identifier(who.as_deref().unwrap_or(UNKNOWN_HOLDER))
}

/// Registers a new znode if it is a lock, with the thread and the file handle that have created it.
pub(super) async fn register(
    fs: &Filesystem,
    thread: ThreadId,
    new: NewZnode,
    handle: Option<HandleNo>,
) {
    fs.locks.ephemerals().note_recreated(&new.requested);
    let is_wanted = new.suffix.is_ephemeral() && !new.is_area_lock;
    let ephemeral = is_wanted.then(|| (new.path.clone(), new.requested.clone()));
    let remember = |lock| {
        if let Some((path, requested)) = ephemeral {
            fs.locks.ephemerals().add(path, Ephemeral { requested, lock });
        }
    };

    if !is_lock(new.suffix) {
        remember(None);
        return forget_lost(fs, thread, new).await;
    }

    let (process, ended) = new.process.unzip();
    let is_fenced = is_fenced(new.suffix);
    let handle = if new.suffix.file_descriptor { handle } else { None };
    let ends_with_mount = process.is_none() && new.suffix.time_to_live.is_none();
    let excludes = new.is_exclusive || ends_with_mount && new.suffix.file_descriptor;
    // An ephemeral file that is not a lock needs its creator too, so that the creator's late `rm`
    // does not remove the next host's file.
    let lineage = if excludes || ends_with_mount { new.lineage } else { Vec::new() };
    let holder = match handle.and_then(|handle| fs.files.get(handle)) {
        Some(file) if process.is_none() => Holder::File(fs.locks.locked_file(file.opening, thread)),
        _ => Holder::of_creator(lineage, process),
    };

    let kind = LockKind::Znode(LockZnode {
        job: None,
        requested: new.requested,
        czxid: Some(new.stat.czxid),
        process,
        is_directory: new.is_directory,
        is_link: Some(new.is_link),
        excludes,
        is_registration: new.is_registration,
    });
    let handles = handle.into_iter().collect();
    // Without `@pid=N`, a lost lock could pass to any ancestor during the grace period. A start at
    // time zero ends that period at once.
    let since = if is_fenced { fs.locks.processes.now() } else { Duration::ZERO };
    let owner = Some(new.stat.ephemeral_owner).filter(|owner| owner.0 != 0);
    let session = new.suffix.is_ephemeral().then(|| owner.unwrap_or(fs.tree.session_id()));
    let named = new.holder_name.map(|name| ((new.path.clone(), new.stat.czxid), name));
    let fence = {
        let mut registry = fs.locks.registry();
        let fence = registry.new_fence(session);
        let lock = Lock { path: new.path, holder, since, handles, kind, fence, is_leaving: false };
        registry.begin(lock, is_fenced)
    };
    remember(is_fenced.then_some(fence.id));

    if let Some(((lock_path, lock_czxid), name)) = named {
        let is_held = |path: &str| fs.locks.registry().at(path).any(|lock| !lock.is_lost());
        fs.tree.publish_holder_name(lock_path, lock_czxid, &name, is_held);
    }
    if let Some(ended) = ended {
        end_with(fs, fence.id, ended);
    }

    // The znode may have been deleted before it was registered, so verify it with the servers.
    if is_fenced && !new.is_current {
        fs.tree.note_missed_events();
    }
    if is_fenced && excludes {
        fs.committer.fence_truncations(thread, &fence).await;
    }
}

/// Returns the process that has `pid` in the caller's PID namespace, and a future for its exit.
pub(super) async fn watch(
    processes: &Arc<dyn Processes>,
    caller: Caller,
    pid: RawPid,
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

/// Forgets the caller's lost lock at the path of its new, ordinary znode, so that it may remove
/// that znode.
async fn forget_lost(fs: &Filesystem, thread: ThreadId, new: NewZnode) {
    let gone = fs.locks.registry().lose_older(&new.path, Some(new.stat.czxid));
    for fence in fs.locks.held_by(thread, |_| gone).await {
        fs.locks.registry().end(fence.id);
    }
}

/// Spawns a task that deletes a lock's znode once `ended` reports the exit of its process.
pub(super) fn end_with(fs: &Filesystem, id: LockId, ended: Waiting<()>) {
    let (guard, mut dropped) = oneshot::channel::<()>();
    fs.locks.registry().keep_while_bound(id, guard);
    let locks = fs.locks.clone();
    let committer = fs.committer.clone();
    tokio::spawn(async move {
        let mut awaited = Some(ended);
        while let Some(ended) = awaited {
            tokio::select! {
                biased;
                _ = &mut dropped => return,
                () = ended => {}
            }
            awaited = pass_to_orphan(&locks, id).await;
        }
        // Not a branch of the `select!`, since commits are not cancel safe.
        committer.wait_for_commits_under(id).await;
        if dropped.try_recv() == Err(TryRecvError::Empty) {
            expire(&locks, &committer, id).await;
        }
    });
}

/// Binds the lock of a script that has exited to a background job of that script, as after
/// `(work; rm -r lock) &`. Returns a future for the exit of that job.
async fn pass_to_orphan(locks: &Locks, id: LockId) -> Option<Waiting<()>> {
    let bound = |registry: &Registry| {
        let znode = registry.get(id).filter(|lock| !lock.is_lost())?.znode()?;
        znode.process.zip(znode.job)
    };
    let (exited, job) = bound(&locks.registry())?;
    let found = inspect(&locks.processes, move |processes| {
        let orphan = processes.find_orphan(job)?;
        match processes.watch(orphan) {
            Ok(ended) => Some((orphan, ended)),
            // It has exited meanwhile, and may have left a job of its own.
            Err(Errno::ESRCH) => Some((orphan, Box::pin(async {}) as Waiting<()>)),
            Err(_) => None,
        }
    });
    let (orphan, ended) = found.await?;
    let mut registry = locks.registry();
    // A daemon may have written its own PID into the lock meanwhile.
    bound(&registry).filter(|(process, _)| *process == exited)?;
    registry.bind(id, orphan, Some(job), Holder::Nearest(vec![orphan]), locks.processes.now());
    Some(ended)
}

/// Ends a lock whose process has exited, and deletes its znode.
async fn expire(locks: &Arc<Locks>, committer: &Committer, id: LockId) -> Option<()> {
    let take_over_delay = locks.delay_take_over();
    let process_of = |lock: &Lock| lock.znode()?.process;
    let (holder, exited) =
        locks.registry().get(id).map(|lock| (lock.holder.clone(), process_of(lock)))?;
    let goes_on =
        inspect(&locks.processes, move |processes| holder::runs(&holder, processes)).await;
    // A daemon may have written its own PID into the lock meanwhile.
    let lock = locks.registry().get(id).filter(|lock| process_of(lock) == exited)?.clone();
    let znode = lock.own_znode()?;

    if goes_on {
        // A subshell has taken the lock with `@pid=$$` and outlives the script, so it must be
        // fenced.
        let _ = committer.commit_under(&lock.fence).await;
        locks.registry().lose(id);
        locks.review(vec![id]);
    } else {
        let lock = locks.registry().end(id)?;
        committer.end_lock(&lock).await;
    }

    drop(take_over_delay);
    locks.delete(znode).await;
    Some(())
}

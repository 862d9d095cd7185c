//! The queues of file locks at the servers. Each request waits in a [`LockQueue`] as a separate
//! task.

mod both_names;
pub(crate) mod renames;
pub(crate) mod take_over;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fuser::Errno;
use futures_util::future::join_all;
use lru::LruCache;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};
use znodefs_client::recipe::lock::{Entering, FirstListing, QueuePosition, leave};
use znodefs_client::recipe::{LockMode, LockQueue, LockTicket, place};
use znodefs_client::{Error, Operations};
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_PROCESS, RawPid, RequestId, ThreadId};
use znodefs_mount_core::locks::registry::{Lock, Registry};
use znodefs_mount_core::locks::table::{LockKey, LockPlan, LockTable, Range, Unlocked};
use znodefs_wire::{ErrorCode, path};

use crate::caller::processes::{Processes, inspect_thread};
use crate::caller::signals::interrupted;
use crate::failure::{Failure, Result, require};
use crate::kernel::mutex::{Mutex, MutexGuard, order};
use crate::tree::Tree;
use both_names::{Claimant, Grant};
use take_over::{DuringOutage, TakeOverState, Waiter};

/// The time between checks whether a process has closed a locked file.
const CLOSE_INTERVAL: Duration = Duration::from_millis(100);

/// How long a signal waits for the servers to say whether a lock is free.
const GRANT_TIME_MAX: Duration = Duration::from_secs(1);

/// How long the container znode of a lock queue probably still exists after its use. Servers delete
/// empty containers once a minute.
const QUEUE_LIFETIME: Duration = Duration::from_secs(1);

/// The number of queues whose last use is remembered.
const ENTERED_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// The `PID:PROGRAM` of a holder whose process is unknown.
pub(crate) const UNKNOWN_HOLDER: &str = "0:";

/// A lock request of a process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LockRequest {
    pub key: LockKey,
    /// The file handle through which the lock is requested.
    pub handle: HandleNo,
    pub range: Range,
    pub mode: LockMode,
    /// The PID, which is published in the queue; `NO_PROCESS` if unknown.
    pub process: RawPid,
    /// The waiting thread; `None` for nonblocking requests.
    pub waiting: Option<ThreadId>,
    /// Whether the request comes from flock(2), as opposed to fcntl(2). Their locks conflict.
    pub is_flock: bool,
}

/// What `znode fs flock` has asked for the locks of an open file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LockTerms {
    /// `PID:PROGRAM`.
    pub who: String,
    /// Applies to a shared lock, if it exceeds 1.
    pub limit: usize,
}

/// A conflicting lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    pub mode: LockMode,
    /// The PID of the lock's holder, or `NO_PROCESS` if the holder uses another mount.
    pub process: RawPid,
}

/// This mount's contenders: its ephemeral sequential znodes in the queues of file locks. Clones
/// share the state.
#[derive(Clone)]
pub(crate) struct Queues {
    /// The tree without the mount's chroot, since all mounts share `/znodefs/locks`.
    tree: Tree,
    shared: Arc<SharedQueues>,
}

struct SharedQueues {
    table: Mutex<LockTable, order::LockTable>,
    take_over: TakeOverState,
    host: String,
    processes: Arc<dyn Processes>,
    /// When this mount last created a contender in each lock queue, by the queue's path.
    entered: Mutex<LruCache<String, Duration>>,
    registry: Arc<Mutex<Registry, order::Registry>>,
    /// Whether missing permissions were logged.
    is_refusal_logged: AtomicBool,
}

impl Queues {
    pub(super) fn new(
        tree: &Tree,
        registry: Arc<Mutex<Registry, order::Registry>>,
        processes: Arc<dyn Processes>,
    ) -> Queues {
        let host = nix::sys::utsname::uname()
            .map_or_else(|_| "localhost".into(), |name| name.nodename().to_string_lossy().into());
        let shared = SharedQueues {
            table: Mutex::default(),
            take_over: TakeOverState::default(),
            host,
            processes,
            entered: Mutex::new(LruCache::new(ENTERED_MAX)),
            registry,
            is_refusal_logged: AtomicBool::new(false),
        };
        Queues { tree: tree.at_real_root(), shared: Arc::new(shared) }
    }

    /// Locks the table of local locks. Pass contenders that are removed from it to
    /// [`Queues::release`].
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn table(&self) -> MutexGuard<'_, LockTable> {
        self.shared.table.lock()
    }

    /// Returns the lock queue of a file. New contenders identify themselves as `HOST:who`.
    fn queue(&self, znode_path: &str, who: &str) -> LockQueue<Tree> {
        self.queue_at(lock_path(self.tree.service().chroot(), znode_path), who)
    }

    fn queue_at(&self, path: String, who: &str) -> LockQueue<Tree> {
        let events = self.tree.service().events().clone();
        LockQueue::new(self.tree.clone(), events, path, self.identifier(who)).in_container()
    }

    /// Turns `PID:PROGRAM` into `HOST:PID:PROGRAM`, by which other hosts identify a holder.
    pub(crate) fn identifier(&self, who: &str) -> String {
        format!("{}:{who}", self.shared.host)
    }

    /// Returns the `PID:PROGRAM` of a process.
    async fn describe(&self, process: RawPid) -> String {
        let command = inspect_thread(
            &self.shared.processes,
            ThreadId::main_of(process),
            |processes, thread| processes.command(thread),
        );
        format!("{process}:{}", command.await)
    }

    async fn queue_of(&self, znode_path: &str, process: RawPid) -> LockQueue<Tree> {
        self.queue(znode_path, &self.describe(process).await)
    }

    /// Locks the file of this znode. Other hosts see `process` as the holder. `present_path` returns
    /// the path that the file has by then, unless it was removed.
    ///
    /// # Errors
    ///
    /// `EAGAIN` if another owner holds a lock and the request does not wait, `EINTR` if the waiting
    /// thread got a signal, `ESTALE` if the lock was lost during a downgrade, or the error
    /// of the servers.
    pub(crate) async fn lock(
        &self,
        znode_path: &str,
        waiter: Waiter,
        process: RawPid,
        terms: Option<LockTerms>,
        present_path: impl Fn() -> Option<Arc<str>>,
    ) -> Result<()> {
        let LockRequest { key, range, mode, .. } = waiter.request;
        let plan = self.table().plan(key, range, mode);
        let shared_before = match plan {
            LockPlan::Covered => return Ok(()),
            LockPlan::Weaken(held) => {
                let session = held.session;
                self.weaken(self.queue_of(znode_path, process).await, key, held).await;
                let is_kept = self.table().holds(key) && self.tree.session_id() == session;
                return require(is_kept, Errno::ESTALE);
            }
            LockPlan::Acquire => None,
            LockPlan::Upgrade(held) => Some(held),
        };

        let terms = match terms {
            Some(terms) => terms,
            None => LockTerms { who: self.describe(process).await, limit: 1 },
        };
        let claimant = Claimant { queues: self, waiter, terms, present_path };
        let Grant { first, present } = claimant.acquire(znode_path, shared_before).await?;

        let replaced = self.table().granted(key, process, range, mode, first.clone());
        if replaced.as_ref() != Some(&first) {
            self.watch_contender(key, first);
        }
        if let Some(present) = present {
            self.table().renamed(key, present.clone());
            self.watch_contender(key, present);
        }
        self.release(replaced).await;
        Ok(())
    }

    /// Waits until a contender holds the lock, or the thread gets a signal.
    async fn acquire(
        &self,
        queue: LockQueue<Tree>,
        waiter: Waiter,
        shared_before: Option<LockTicket>,
    ) -> Result<LockTicket> {
        let Waiter { id, request, .. } = waiter;
        let (_waiting, inherited) = self.begin_waiting(waiter);
        let (result, mut granted) = oneshot::channel();
        let (asked, is_taken) = (self.tree.now(), Arc::new(Notify::new()));
        let attempt = PendingLock {
            queues: self.clone(),
            queue,
            id,
            request,
            shared_before,
            is_taken: is_taken.clone(),
        };

        if let Some(own) = inherited {
            tokio::spawn(attempt.run(own, None, result));
        } else {
            let during_outage =
                if request.waiting.is_some() { DuringOutage::Wait } else { DuringOutage::Fail };
            tokio::select! {
                biased;
                cleanup = self.remove_leftovers(during_outage) => cleanup?,
                () = interrupted(request.waiting) => return Err(Errno::EINTR.into()),
            }

            let now = self.tree.now();
            let last = self.shared.entered.lock().put(attempt.queue.path().into(), now);
            let may_be_missing = last.is_none_or(|last| last + QUEUE_LIFETIME < now);
            // Send the `create` before spawning, so that local contenders queue in the order of
            // their requests.
            let (entering, listing) = attempt.queue.enter_and_list(request.mode, may_be_missing);
            tokio::spawn(attempt.enter_and_run(entering, listing, result));
        }

        // As on a disk, no signal interrupts the request for a free lock. Otherwise a program with
        // a fast timer would restart its call for ever.
        let interrupted_wait = async {
            interrupted(request.waiting).await;
            let left = (asked + GRANT_TIME_MAX).saturating_sub(self.tree.now());
            tokio::select! {
                biased;
                () = is_taken.notified() => {}
                () = self.tree.sleep(left) => {}
            }
        };
        tokio::select! {
            biased;
            result = &mut granted => result.unwrap_or(Err(Errno::EIO.into())),
            () = interrupted_wait => {
                granted.close();
                // The lock may have been granted at the same moment.
                granted.try_recv().unwrap_or(Err(Errno::EINTR.into()))
            }
        }
    }

    /// Unlocks a range. When this returns, others can acquire the lock.
    pub(crate) async fn unlock(&self, znode_path: &str, key: LockKey, range: Range) {
        let unlocked = self.table().unlock(key, range);
        match unlocked {
            Unlocked::Nothing => {}
            Unlocked::Release(held) => self.release(held).await,
            Unlocked::Weaken(held) => {
                self.weaken(self.queue(znode_path, UNKNOWN_HOLDER), key, held).await
            }
        }
    }

    /// Deletes contenders, so that the next ones get the lock. One that another lock shares stays.
    pub(crate) async fn release(&self, contenders: impl IntoIterator<Item = LockTicket>) {
        // They go out together, so that a waiter for two of the names does not find one still taken.
        let unshared = contenders.into_iter().filter(|held| !self.table().has(&held.contender));
        let deletions: Vec<_> = unshared.map(|held| leave(&self.tree, held)).collect();
        join_all(deletions).await;
    }

    /// Polls until a process has closed a file that it has locked. Returns false if the lock ends
    /// first. Polling is needed because the kernel sends no `FLUSH` for a read-only file.
    pub(crate) async fn wait_for_close(
        &self,
        inode: InodeNo,
        process: RawPid,
        is_held: impl Fn() -> bool,
    ) -> bool {
        while is_held() {
            self.tree.sleep(CLOSE_INTERVAL).await;
            let has_closed = inspect_thread(
                &self.shared.processes,
                ThreadId::main_of(process),
                move |processes, thread| processes.has_closed(thread, inode),
            );
            if has_closed.await {
                break;
            }
        }
        is_held()
    }

    /// Returns a lock that currently conflicts with a request.
    pub(crate) async fn obstacle(
        &self,
        znode_path: &str,
        key: LockKey,
        mode: LockMode,
    ) -> Result<Option<Obstacle>> {
        let own = self.table().held(key).cloned();
        let queue = self.queue(znode_path, UNKNOWN_HOLDER);
        Ok(queue.obstacle(mode, own.as_ref()).await?.map(|(contender, mode)| {
            let process = self.table().process_of(&contender).unwrap_or(NO_PROCESS);
            Obstacle { mode, process }
        }))
    }

    /// Watches a contender that holds a lock, in case it is deleted.
    fn watch_contender(&self, key: LockKey, held: LockTicket) {
        let queue = self.queue_at(queue_path(&held).into(), UNKNOWN_HOLDER);
        let queues = self.clone();
        tokio::spawn(async move {
            loop {
                let is_ours = queues.table().contenders(key).any(|own| *own == held);
                if !is_ours {
                    return;
                }
                let has_ended = queues.tree.session_id() != held.session;
                if has_ended || queue.is_deleted(&held).await {
                    return queues.lose(key, &held);
                }
            }
        });
    }

    /// Checks that the znode of each held file lock still exists. After a reconnection, a watch
    /// would report its deletion too late.
    pub(super) async fn find_broken(&self) -> Result<(), Error> {
        let all = self.table().all_held();
        let asked: Vec<_> =
            all.iter().map(|(_, held)| self.tree.exists(&held.contender, false)).collect();
        for ((key, held), found) in all.iter().zip(asked) {
            match found.await {
                Ok(None) => self.lose(*key, held),
                Err(error) if error.code() != Some(ErrorCode::NoAuth) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn lose(&self, key: LockKey, held: &LockTicket) {
        let mut table = self.table();
        if let Some(others) = table.lost(key, &held.contender) {
            self.release_later(others);
            let mut registry = self.shared.registry.lock();
            if let Some(id) = registry.of_file_lock(key).map(Lock::id) {
                registry.lose(id);
            }
            tracing::error!(
                contender = %held.contender, session_ended = self.tree.session_id() != held.session,
                "lock lost; its open file can only be unlocked or closed"
            );
        }
    }

    /// Downgrades a lock: replaces its exclusive contender with a shared one. If a waiting writer
    /// would get the lock in between, the exclusive contender stays, which only delays other
    /// readers. The owner's call must await the downgrade, or the owner's next request would
    /// conflict with its own second contender.
    async fn weaken(&self, queue: LockQueue<Tree>, key: LockKey, old: LockTicket) {
        let Ok(()) = self.remove_leftovers(DuringOutage::Fail).await else { return };
        let Ok(new) = queue.entered(queue.enter(LockMode::Shared), || false).await else { return };
        let may_replace = queue.may_replace(&new, &old).await.unwrap_or(false);
        let is_replaced = may_replace && self.table().weakened(key, &old.contender, new.clone());
        if is_replaced {
            self.watch_contender(key, new);
            self.release([old]).await;
        } else {
            leave(&self.tree, new).await;
        }
    }

    /// Converts an error of a lock queue. The first `NoAuth` gets advice for the log.
    fn refusal(&self, queue: &LockQueue<Tree>, error: Error) -> Failure {
        let is_refusal = error.code() == Some(ErrorCode::NoAuth);
        if !is_refusal || self.shared.is_refusal_logged.swap(true, Ordering::Relaxed) {
            return error.into();
        }
        let reason = "no permission to create or list lock znodes: give this mount's identity \
                      cdrwa on /znodefs/locks and everything below it or, if the file has a rule, \
                      let the host write it with 'znode access' (logged once)";
        Failure::explained(Errno::EACCES, queue.path(), reason)
    }
}

/// Returns the path of a file's queue, whose name is the file's percent-encoded path from the real
/// root.
fn lock_path(chroot: &str, znode_path: &str) -> String {
    place::queue_of_file(Some(chroot).filter(|chroot| !chroot.is_empty()), znode_path)
}

/// Returns the path of a contender's queue.
fn queue_path(ticket: &LockTicket) -> &str {
    path::parent(&ticket.contender).unwrap_or("/")
}

/// An attempt to acquire a lock.
struct PendingLock {
    queues: Queues,
    queue: LockQueue<Tree>,
    id: RequestId,
    request: LockRequest,
    /// In an upgrade to an exclusive lock, the contender of the owner's shared lock.
    shared_before: Option<LockTicket>,
    /// Notified once the request must wait.
    is_taken: Arc<Notify>,
}

impl PendingLock {
    async fn enter_and_run<F>(
        self,
        entering: Entering<F>,
        listing: FirstListing,
        result: oneshot::Sender<Result<LockTicket>>,
    ) where
        F: Future<Output = Result<LockTicket, Error>>,
    {
        // A blocking lock request also waits out an outage.
        let is_wanted = || self.request.waiting.is_some() && !result.is_closed();
        match self.queue.entered(entering, is_wanted).await {
            Ok(own) => self.run(own, Some(listing), result).await,
            Err(error) => drop(result.send(Err(self.queues.refusal(&self.queue, error)))),
        }
    }

    /// Waits in the queue until the contender holds the lock or the request is cancelled.
    async fn run(
        self,
        mut own: LockTicket,
        listing: Option<FirstListing>,
        mut result: oneshot::Sender<Result<LockTicket>>,
    ) {
        let tree = self.queues.tree.clone();
        self.queues.keep_place(self.id, &own);
        let outcome = tokio::select! {
            biased;
            () = result.closed() => Err(Errno::EINTR.into()),
            outcome = self.wait_for_grant(&mut own, listing) => outcome,
        };

        match outcome {
            // The request was cancelled at the same moment: pass the lock on.
            Ok(()) => {
                if let Err(Ok(own)) = result.send(Ok(own)) {
                    leave(&tree, own).await;
                }
            }
            // Leave the queue before returning the error, since the process may retry at once.
            Err(error) => {
                leave(&tree, own).await;
                let _ = result.send(Err(error));
            }
        }
    }

    async fn wait_for_grant(
        &self,
        own: &mut LockTicket,
        listing: Option<FirstListing>,
    ) -> Result<()> {
        let waits = self.request.waiting.is_some();
        let shared = self.shared_before.as_ref();
        let position = match listing {
            Some(listing) => self.queue.first_position(listing, own, shared).await,
            None => self.queue.position(own, shared).await,
        };
        match position {
            Ok(QueuePosition::Holds) => return Ok(()),
            Ok(_) => require(waits, Errno::EAGAIN)?,
            Err(error) if !waits => return Err(self.queues.refusal(&self.queue, error)),
            Err(_) => {}
        }
        self.is_taken.notify_one();

        // Two holders of shared locks that both want an exclusive one would deadlock. Release the
        // shared lock first, as flock(2) does.
        if shared.is_some() {
            let held = self.queues.table().unlock_all(self.request.key);
            self.queues.release(held).await;
        }

        let waiting = self.queue.wait_and_report(own, |own| self.queues.keep_place(self.id, own));
        waiting.await.map_err(|error| self.queues.refusal(&self.queue, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_file_is_encoded_into_one_name() {
        assert_eq!(lock_path("", "/a/b-1.c_~"), "/znodefs/locks/%2Fa%2Fb-1.c_~");
        assert_eq!(lock_path("/app", "/a%2Fb"), "/znodefs/locks/%2Fapp%2Fa%252Fb");
        assert_eq!(lock_path("/app", "/"), "/znodefs/locks/%2Fapp");
        assert_eq!(lock_path("", "/"), "/znodefs/locks/%2F");
        assert_eq!(lock_path("", "/é @x"), "/znodefs/locks/%2F%C3%A9%20%40x");
    }
}

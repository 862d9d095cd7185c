//! Acquires and releases the locks of local processes. Each waits in a [`LockQueue`] as a separate
//! task; [`crate::locks::table`] records who holds what.

pub(crate) mod path;
pub(crate) mod table;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fuser::Errno;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use znodefs::ErrorCode;
use znodefs::client::Error;
use znodefs::recipe::lock::{Entering, QueuePosition, leave};
use znodefs::recipe::{LockMode, LockQueue, LockTicket};

use crate::kernel::caller::read_proc;
use crate::kernel::interruption::interrupted;
use crate::locks::path::lock_path;
use crate::locks::table::{LockKey, LockPlan, LockTable, Range, Unlocked};
use crate::service::Znodes;
use crate::service::errno;

/// A lock request of a process.
#[derive(Clone, Copy, Debug)]
pub struct LockRequest {
    /// The file and the owner.
    pub key: LockKey,
    /// The open file that is used.
    pub handle: u64,
    /// The range.
    pub range: Range,
    /// Exclusive or shared.
    pub mode: LockMode,
    /// The PID, which is published in the queue; 0 if unknown.
    pub process: u32,
    /// The waiting thread; `None` for nonblocking requests.
    pub waiting: Option<u32>,
}

/// A conflicting lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// Exclusive or shared.
    pub mode: LockMode,
    /// The PID of its holder, or 0 if that is on another machine.
    pub process: u32,
}

/// Called with the open files whose lock was lost.
type OnLost = dyn Fn(&[u64]) + Send + Sync;

type ZnodeLockQueue = LockQueue<Znodes>;

/// All locks of the mount. Clones share them.
#[derive(Clone)]
pub(crate) struct Locks {
    /// Operations with paths from the real root.
    znodes: Znodes,
    shared: Arc<SharedLocks>,
}

struct SharedLocks {
    table: Mutex<LockTable>,
    host: String,
    on_lost: Box<OnLost>,
    /// Whether missing permissions were logged.
    is_refusal_logged: AtomicBool,
}

impl Locks {
    /// Creates an empty table. `on_lost` is called with the open files whose lock was lost.
    pub(crate) fn new(znodes: &Znodes, on_lost: impl Fn(&[u64]) + Send + Sync + 'static) -> Locks {
        let host = nix::sys::utsname::uname()
            .map_or_else(|_| "localhost".into(), |name| name.nodename().to_string_lossy().into());
        let shared = SharedLocks {
            table: Mutex::default(),
            host,
            on_lost: Box::new(on_lost),
            is_refusal_logged: AtomicBool::new(false),
        };
        Locks { znodes: znodes.at_real_root(), shared: Arc::new(shared) }
    }

    /// Returns whether any local owner has locked a file.
    pub(crate) fn is_locked(&self, inode: u64) -> bool {
        self.shared.table.lock().is_locked(inode)
    }

    /// Returns whether an owner has locked any part of a file.
    pub(crate) fn holds(&self, key: LockKey) -> bool {
        self.shared.table.lock().holds(key)
    }

    /// Returns the open files that an owner has used for its locks of a file.
    pub(crate) fn handles_of(&self, key: LockKey) -> Vec<u64> {
        self.shared.table.lock().handles_of(key)
    }

    fn queue(&self, znode_path: &str, process: u32) -> ZnodeLockQueue {
        let path = lock_path(self.znodes.service().chroot(), znode_path);
        let command = read_proc(process, "comm").unwrap_or_default();
        let identifier = format!("{}:{process}:{}", self.shared.host, command.trim_end());
        let events = self.znodes.service().events().clone();
        LockQueue::new(self.znodes.clone(), events, path, identifier).in_container()
    }

    /// Locks the file of this znode. Joins the queue when the future is first polled.
    ///
    /// # Errors
    ///
    /// `EAGAIN` if another owner holds a lock and the request does not wait, `EINTR` if the waiting
    /// thread got a signal, `ESTALE` if the lock was lost during a downgrade, or the error
    /// of the servers.
    pub(crate) async fn lock(&self, znode_path: &str, request: LockRequest) -> Result<(), Errno> {
        let LockRequest { key, handle, range, mode, process, waiting } = request;
        let plan = self.shared.table.lock().plan(key, handle, range, mode);
        let shared_before = match plan {
            LockPlan::Covered => return Ok(()),
            LockPlan::Weaken(held) => {
                let session = held.session;
                self.weaken(self.queue(znode_path, process), key, held).await;
                let is_kept = self.holds(key) && self.znodes.service().session_id() == session;
                return if is_kept { Ok(()) } else { Err(Errno::ESTALE) };
            }
            LockPlan::Acquire => None,
            LockPlan::Upgrade(held) => Some(held),
        };
        let queue = self.queue(znode_path, process);
        let attempt = PendingLock { locks: self.clone(), queue, request, shared_before };
        let (result, mut granted) = oneshot::channel();
        // Sent here so that local contenders queue in the order of their requests.
        let entering = attempt.queue.enter(mode);
        tokio::spawn(attempt.run(entering, result));
        let thread = waiting.unwrap_or(0);
        let granted = tokio::select! {
            biased;
            result = &mut granted => result.unwrap_or(Err(Errno::EIO)),
            () = interrupted(thread) => {
                granted.close();
                // The lock may have been granted at the same moment.
                granted.try_recv().unwrap_or(Err(Errno::EINTR))
            }
        }?;
        let asked = (range, mode);
        let contender = granted.clone();
        let replaced = self.shared.table.lock().granted(key, (handle, process), asked, granted);
        if replaced.as_ref() != Some(&contender) {
            self.start_to_guard(self.queue(znode_path, process), key, contender);
        }
        if let Some(replaced) = replaced {
            leave(&self.znodes, replaced).await;
        }
        Ok(())
    }

    /// Unlocks a range. When this returns, others can acquire the lock.
    pub(crate) async fn unlock(&self, znode_path: &str, key: LockKey, range: Range) {
        let unlocked = self.shared.table.lock().unlock(key, range);
        match unlocked {
            Unlocked::Nothing => {}
            Unlocked::Release(held) => leave(&self.znodes, held).await,
            Unlocked::Weaken(held) => self.weaken(self.queue(znode_path, 0), key, held).await,
        }
    }

    /// Removes an owner's locks of a file. Pass the result to [`Locks::release`].
    pub(crate) fn take(&self, key: LockKey) -> Option<LockTicket> {
        self.shared.table.lock().unlock_all(key)
    }

    /// Removes the locks that only this closed file held. Pass the results to [`Locks::release`].
    pub(crate) fn take_of_closed(&self, handle: u64) -> Vec<LockTicket> {
        self.shared.table.lock().closed(handle)
    }

    /// Deletes a contender, so that the next one gets the lock.
    pub(crate) async fn release(&self, held: LockTicket) {
        leave(&self.znodes, held).await;
    }

    /// Returns a lock that currently conflicts with a request.
    pub(crate) async fn obstacle(
        &self,
        znode_path: &str,
        key: LockKey,
        mode: LockMode,
    ) -> Result<Option<Obstacle>, Errno> {
        let own = self.shared.table.lock().held(key).cloned();
        let queue = self.queue(znode_path, 0);
        let obstacle = queue.obstacle(mode, own.as_ref()).await;
        let obstacle = obstacle.map_err(|error| errno::from_service(&error))?;
        Ok(obstacle.map(|(contender, mode)| {
            let process = self.shared.table.lock().process_of(&contender).unwrap_or(0);
            Obstacle { mode, process }
        }))
    }

    /// Watches a contender that holds a lock, in case it is deleted.
    fn start_to_guard(&self, queue: ZnodeLockQueue, key: LockKey, held: LockTicket) {
        let locks = self.clone();
        tokio::spawn(async move {
            loop {
                let is_ours = locks.shared.table.lock().held(key) == Some(&held);
                if !is_ours {
                    return;
                }
                let has_ended = locks.znodes.service().session_id() != held.session;
                if has_ended || queue.is_deleted(&held).await {
                    let handles = locks.shared.table.lock().lost(key, &held.contender);
                    if !handles.is_empty() {
                        tracing::error!(
                            contender = %held.contender, session_ended = has_ended,
                            "lock lost; its open file can only be closed"
                        );
                        (locks.shared.on_lost)(&handles);
                    }
                    return;
                }
            }
        });
    }

    /// Replaces an exclusive contender with a shared one, unless another exclusive contender would
    /// get the lock in between. In that case the exclusive one remains, which only delays other
    /// readers. The owner must wait for this: its next request would conflict with the contender
    /// that is not in the table.
    async fn weaken(&self, queue: ZnodeLockQueue, key: LockKey, old: LockTicket) {
        let Ok(new) = queue.entered(queue.enter(LockMode::Shared), || false).await else { return };
        let may = queue.may_replace(&new, &old).await.unwrap_or(false);
        let is_replaced =
            may && self.shared.table.lock().weakened(key, &old.contender, new.clone());
        if is_replaced {
            self.start_to_guard(queue, key, new);
            leave(&self.znodes, old).await;
        } else {
            leave(&self.znodes, new).await;
        }
    }

    /// Returns the errno of a failed attempt, and logs missing permissions once.
    fn refusal(&self, queue: &ZnodeLockQueue, error: &Error) -> Errno {
        let is_refusal = error.code() == Some(ErrorCode::NoAuth);
        if is_refusal && !self.shared.is_refusal_logged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                path = %queue.path(),
                "no permission to create or list lock znodes: give /znodefs/locks and everything \
                 below it the ACL world:anyone:cdrwa (logged once)"
            );
        }
        errno::from_service(error)
    }
}

/// An attempt to acquire a lock.
struct PendingLock {
    locks: Locks,
    queue: ZnodeLockQueue,
    request: LockRequest,
    /// The owner's existing contender.
    shared_before: Option<LockTicket>,
}

impl PendingLock {
    /// Waits in the queue until the contender holds the lock or the request is cancelled.
    async fn run<F>(
        self,
        entering: Entering<F>,
        mut result: oneshot::Sender<Result<LockTicket, Errno>>,
    ) where
        F: Future<Output = Result<LockTicket, Error>>,
    {
        let znodes = self.locks.znodes.clone();
        // A process that waits for a lock also waits for the servers.
        let is_wanted = || self.request.waiting.is_some() && !result.is_closed();
        let mut own = match self.queue.entered(entering, is_wanted).await {
            Ok(own) => own,
            Err(error) => {
                let _ = result.send(Err(self.locks.refusal(&self.queue, &error)));
                return;
            }
        };
        let outcome = tokio::select! {
            biased;
            () = result.closed() => Err(Errno::EINTR),
            outcome = self.stand(&mut own) => outcome,
        };
        match outcome {
            // The request was cancelled at the same moment: pass the lock on.
            Ok(()) => {
                if let Err(Ok(own)) = result.send(Ok(own)) {
                    leave(&znodes, own).await;
                }
            }
            // Leave the queue before returning the error, since the process may retry at once.
            Err(error) => {
                leave(&znodes, own).await;
                let _ = result.send(Err(error));
            }
        }
    }

    async fn stand(&self, own: &mut LockTicket) -> Result<(), Errno> {
        let position = self.queue.position(own, self.shared_before.as_ref()).await;
        let error = match position {
            Ok(QueuePosition::Holds) => return Ok(()),
            Ok(QueuePosition::WaitsFor(_) | QueuePosition::Deleted)
                if self.request.waiting.is_none() =>
            {
                return Err(Errno::EAGAIN);
            }
            Ok(_) => None,
            Err(error) => Some(error),
        };
        if let Some(error) = error.filter(|_| self.request.waiting.is_none()) {
            return Err(self.locks.refusal(&self.queue, &error));
        }
        // Two holders of shared locks that both want an exclusive one would deadlock. Release the
        // shared lock first, as flock(2) does.
        if self.shared_before.is_some()
            && let Some(held) = self.locks.take(self.request.key)
        {
            self.locks.release(held).await;
        }
        self.queue.wait(own).await.map_err(|error| self.locks.refusal(&self.queue, &error))
    }
}

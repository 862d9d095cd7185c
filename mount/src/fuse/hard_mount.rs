//! Lets calls wait for a server indefinitely. This applies with `-o hard`, and with `-o early`
//! before the first connection.
//!
//! A call waits only before it has begun, or after an attempt that is safe to retry, so it holds no
//! resources in this process while it waits. A signal can therefore cancel it, fences are checked
//! when it finally runs, and the kernel can resend it to a successor. A close cannot be cancelled:
//! it stays in the [queue](crate::files::close_queue), and later calls wait for it as they would
//! for a server.
//!
//! Programs do not expect EINTR from file operations, so a handled signal does not interrupt a wait
//! until the outage has lasted the session timeout.
//!
//! If an attempt may have created a lock, only this process can retry the call safely, because it
//! first rolls that lock back. A successor would answer EEXIST, so a take-over makes such a call
//! time out.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fuser::Errno;
use tokio::sync::Notify;
use znodefs_client::Operations;
use znodefs_common::mount_request::CHECK_OFFSET;
use znodefs_mount_core::cache::ROOT;
use znodefs_mount_core::files::close_queue::Ticket;
use znodefs_mount_core::kernel::{HandleNo, InodeNo, NO_THREAD};

use super::call::{Answer, Call};
use super::route::Router;
use crate::caller::namespaces::INIT;
use crate::caller::processes::inspect;
use crate::caller::{Caller, interrupt};
use crate::failure::{Result, key_revoked};
use crate::files::close_queue::{Close, QueuedClose};
use crate::kernel::mutex::Mutex;
use crate::ops::access::want;
use crate::ops::files::close::hard;
use crate::ops::lock_znode::failed_calls::{self, Effect};
use crate::ops::{Filesystem, lookup};
use crate::tree::CallProgress;
use crate::tree::outage::POLL_PAUSE;

/// How long a call of the service manager may take in an outage. Calls that are served from a cache
/// finish sooner.
const INIT_LIMIT: Duration = Duration::from_secs(1);

/// The calls that wait for a server, and the conditions that end their wait.
#[derive(Default)]
pub(crate) struct Waiters {
    /// Whether the mount has not seen its tree yet.
    pub is_early: AtomicBool,
    pub is_stopping: AtomicBool,
    /// Notified after `FUSE_NOTIFY_RESEND` has requeued the waiting calls in the kernel. Their
    /// tasks then end without a reply.
    pub recalled: Notify,
    /// Notified to make the calls of `in_doubt` time out.
    doubts_dropped: Notify,
    /// The calls whose callers are blocked.
    waiting: Inodes,
    /// Those of them that may have created a lock in an earlier attempt.
    in_doubt: Inodes,
    /// The closes that still wait to commit, although the kernel has already received their reply.
    detached: Inodes,
    /// The directories that the kernel has locked for a pending call.
    locked: Inodes,
}

impl Waiters {
    /// Returns whether calls wait for a server without a limit.
    pub(super) fn are_wanted(&self, fs: &Filesystem) -> bool {
        self.is_early() || fs.committer.is_hard()
    }

    pub(super) fn is_early(&self) -> bool {
        self.is_early.load(Ordering::Acquire)
    }

    pub(super) fn count_detached(&self) -> usize {
        self.detached.0.lock().len()
    }

    pub(crate) fn count(&self) -> usize {
        self.waiting.0.lock().len()
    }

    /// Makes the waiting calls time out whose locks are in doubt. Returns whether there are any.
    pub(super) fn time_out_in_doubt_calls(&self) -> bool {
        self.doubts_dropped.notify_waiters();
        !self.in_doubt.0.lock().is_empty()
    }
}

/// A multiset of inode numbers, with one element for each call that is being tracked.
#[derive(Default)]
struct Inodes(Mutex<Vec<InodeNo>>);

/// Keeps an inode in a set until this value is dropped.
struct Listed<'a> {
    set: &'a Inodes,
    inode: InodeNo,
}

impl Inodes {
    fn add(&self, inode: InodeNo) -> Listed<'_> {
        self.0.lock().push(inode);
        Listed { set: self, inode }
    }

    fn contains(&self, inode: InodeNo) -> bool {
        self.0.lock().contains(&inode)
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let mut inodes = self.set.0.lock();
        if let Some(index) = inodes.iter().position(|inode| *inode == self.inode) {
            inodes.swap_remove(index);
        }
    }
}

/// Whether and when a call blocks during an outage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The call fails after the session timeout, as without `-o hard`.
    Soft,
    /// The call never blocks: it is served from cached state.
    Never,
    /// A blocking lock request, which waits in the lock's queue with or without an outage.
    InQueue,
    /// The call blocks only after a failed attempt, since a cache or a buffer may be enough to
    /// serve it.
    AfterFailure,
    /// The call blocks before its first attempt too. So if a signal interrupts it, no change is
    /// left queued that would be applied later.
    Always,
    /// A close or an unlock, which blocks before each attempt until its data is committed. A
    /// failure would only leave the data to a later commit.
    UntilCommitted,
}

impl Wait {
    fn of(fs: &Filesystem, inode: InodeNo, call: &Call) -> Wait {
        let file = |handle: &HandleNo| fs.files.get(*handle);
        match call {
            // `df`, `umount` and the path to `@status` need GETATTR and OPENDIR of the root, also
            // in an outage.
            Call::GetAttributes(_) | Call::OpenDirectory(_) if inode == ROOT => Wait::Never,
            Call::Lock { request, .. } if request.waiting.is_some() => Wait::InQueue,
            Call::Lock { .. } => Wait::Always,
            Call::Unlock(key, ..) if fs.locks.queues.table().holds(*key) => Wait::UntilCommitted,
            Call::Write { handle, .. }
                if file(handle).is_some_and(|file| file.state().mode().write_through) =>
            {
                Wait::Always
            }
            _ if call.mutation(inode).is_some() && fs.access.check_writable().is_ok() => {
                Wait::Always
            }
            _ => Wait::AfterFailure,
        }
    }
}

/// A call between its arrival and its end.
pub(super) struct PendingCall<'a> {
    router: &'a Router,
    fs: &'a Filesystem,
    caller: Caller,
    inode: InodeNo,
    call: &'a Call,
    wait: Wait,
    is_early: bool,
    ticket: Ticket,
    /// The place in the close queue, if the call is a close that has one.
    pub close: Option<QueuedClose<'a>>,
}

/// What has happened to a call before it waits. A call only moves down this list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum History {
    New,
    TimedOut,
    /// An attempt that has timed out may have created a lock.
    LockInDoubt,
}

/// The result of running a call once.
pub(super) struct CallOutcome {
    pub answer: Result<Answer>,
    /// Whether the answer is a timeout, and the call can run again when a server is back.
    pub may_retry: bool,
}

impl<'a> PendingCall<'a> {
    pub(super) fn new(
        router: &'a Router,
        fs: &'a Filesystem,
        caller: Caller,
        inode: InodeNo,
        call: &'a Call,
        may_wait: bool,
    ) -> PendingCall<'a> {
        let wait = if may_wait { Wait::of(fs, inode, call) } else { Wait::Soft };
        let is_early = may_wait && router.waiters.is_early();
        let ticket = fs.committer.closes.ticket();
        PendingCall { router, fs, caller, inode, call, wait, is_early, ticket, close: None }
    }

    /// Returns whether the call must wait before its first attempt. With `-o hard`, a FLUSH or
    /// RELEASE enters the close queue here, before any `await`, which keeps the kernel's order.
    pub(super) async fn begin(&mut self) -> bool {
        let PendingCall { fs, caller, .. } = *self;
        if self.wait == Wait::Soft || !fs.committer.is_hard() {
            return self.waits_at_first();
        }

        let session = fs.tree.session_id();
        if !self.is_outage() {
            *fs.committer.closes.session.lock() = session;
        }

        let close = match *self.call {
            Call::Flush(key, handle) => Close { handle, flush: Some((caller, key)) },
            Call::Release(handle) => Close { handle, flush: None },
            _ => return self.waits_at_first() || self.is_blocked(),
        };

        let resumed = fs.committer.closes.resume(close);
        // A close that is resumed after a take-over is in the queue already, and stays there.
        let new_flush = if resumed.is_none() { close.flush } else { None };
        let Some(queued) = resumed.or_else(|| hard::enqueue(fs, close)) else { return false };
        let waits = self.is_outage() || queued.is_blocked();
        if waits
            && let Some((_, key)) = new_flush
            && !Box::pin(hard::needs_server(fs, caller, key, &queued.file())).await
        {
            return false;
        }
        self.wait = Wait::UntilCommitted;
        self.close = Some(queued);
        waits
    }

    /// Returns whether the call must wait for an earlier close that is still queued.
    fn is_blocked(&self) -> bool {
        let fs = self.fs;
        let closes = &fs.committer.closes;
        if let Some(close) = &self.close {
            return close.is_blocked();
        } else if closes.is_empty() {
            return false;
        }

        let blocks_read = |inode| closes.blocks_read(self.ticket, inode);
        // A writer calls fstat(2) before its buffered writes. That GETATTR must not block in an
        // outage.
        let has_writer = || {
            let files = fs.files.of(self.inode);
            files.iter().any(|file| !closes.is_released(file) && file.state().mode().write)
        };
        let is_locked = |handle| fs.files.get(handle).is_some_and(|it| it.lock_mark().is_some());
        match (self.wait, self.call) {
            // These two confirm a lock. `znode fs flock` ends its job if they take too long.
            (_, Call::TestLock(request)) if is_locked(request.handle) => false,
            (_, Call::Read { offset: CHECK_OFFSET, .. }) => false,
            (Wait::Always | Wait::UntilCommitted, _)
            | (_, Call::Fsync(_) | Call::FsyncDirectory | Call::TestLock(_)) => {
                closes.blocks_change(self.ticket)
            }
            // Converting a held lock (shared to exclusive, or back) releases it, so earlier closes
            // must commit first.
            (_, Call::Lock { request, .. }) => {
                closes.blocks_change(self.ticket) && fs.locks.queues.table().holds(request.key)
            }
            (_, Call::Lookup(name)) => {
                let found = fs.cache.find(self.inode, &name.to_string_lossy());
                found.is_some_and(|inode| blocks_read(inode.number))
            }
            (_, Call::GetAttributes(_)) if self.is_outage() && has_writer() => false,
            (_, Call::Read { .. }) => blocks_read(self.inode),
            (_, call) => call.reads_tree() && blocks_read(self.inode),
        }
    }

    /// Records that the kernel has locked the call's directory, until the result is dropped. See
    /// [`PendingCall::would_block_init`].
    pub(super) fn lock_directory(&self) -> impl Sized + use<'a> {
        let reads = matches!(self.call, Call::Lookup(_) | Call::ReadDirectory { .. });
        let locks = self.wait == Wait::Always || reads && self.wait != Wait::Soft;
        locks.then(|| self.router.waiters.locked.add(self.inode))
    }

    fn is_outage(&self) -> bool {
        self.router.waiters.is_early() || !self.fs.tree.has_quorum()
    }

    /// Returns whether the caller is the service manager, which must never wait: while it is blocked,
    /// no unit starts and no user logs in.
    async fn is_of_service_manager(&self) -> bool {
        let processes = &self.fs.locks.processes;
        self.caller.thread == INIT
            && Box::pin(inspect(processes, |processes| processes.has_service_manager())).await
    }

    /// Returns whether the caller is root outside the mount's PID namespace, as the host's systemd
    /// is. It waits only for the session timeout.
    fn may_be_of_host_init(&self) -> bool {
        self.caller.thread == NO_THREAD && self.caller.uid == 0
    }

    /// Returns whether the service manager is about to enter a directory whose inode lock is held by
    /// a call that waits for a server. The GETATTR of the permission check is the last chance to
    /// fail it before it blocks in the kernel.
    pub(super) async fn would_block_init(&self) -> bool {
        self.caller.thread == INIT
            && self.wait != Wait::Soft
            && matches!(self.call, Call::GetAttributes(_))
            && self.is_outage()
            && self.router.waiters.locked.contains(self.inode)
            && self.is_of_service_manager().await
    }

    /// Returns whether the call waits for a server before its first attempt.
    fn waits_at_first(&self) -> bool {
        match (self.wait, self.call) {
            (Wait::Soft | Wait::Never | Wait::InQueue, _) | (_, Call::ListXattr) => false,
            (Wait::AfterFailure, Call::FsyncDirectory) => self.is_early,
            (Wait::AfterFailure, call) => self.is_early && call.reads_tree(),
            (Wait::Always | Wait::UntilCommitted, _) => self.is_outage(),
        }
    }

    /// Waits for a server and for earlier closes, unless the caller gives up.
    pub(super) async fn wait(&self, history: History) -> Result<(), Errno> {
        let waiters = &self.router.waiters;
        let is_answered = self.close.as_ref().is_some_and(QueuedClose::is_answered);
        let _listed =
            if is_answered { &waiters.detached } else { &waiters.waiting }.add(self.inode);
        let has_caller = !is_answered && !matches!(self.call, Call::Release(_));
        let is_in_doubt = history == History::LockInDoubt;
        let _in_doubt = is_in_doubt.then(|| waiters.in_doubt.add(self.inode));
        tokio::select! {
            biased;
            () = self.wait_for_turn(history != History::New) => Ok(()),
            errno = self.wait_aborted(), if has_caller => Err(errno),
            () = waiters.doubts_dropped.notified(), if is_in_doubt => Err(Errno::ETIMEDOUT),
        }
    }

    /// Waits until a server can answer the call, and no earlier close blocks it.
    async fn wait_for_turn(&self, is_retry: bool) {
        let tree = &self.fs.tree;
        let waiters = &self.router.waiters;
        // A read-only server may be enough for this call. But if the attempt has just failed with
        // such a server connected, wait for a quorum.
        let takes_any =
            self.wait == Wait::AfterFailure && (waiters.is_early() || !tree.is_connected());
        if is_retry {
            self.keep_close();
            tree.sleep(POLL_PAUSE).await;
        }
        // Of the kept closes, only the first one polls for a server.
        if let Some(close) = &self.close {
            if self.is_outage() {
                close.keep();
            }
            close.wait_for_turn().await;
        }

        let is_ready = || {
            let is_outage = self.is_outage();
            if is_outage {
                self.keep_close();
            }
            let has_any = takes_any && !waiters.is_early() && tree.is_connected();
            (!is_outage || has_any) && !self.is_blocked()
        };
        self.fs.committer.wait_until(is_ready).await;
    }

    /// If the call is a queued close, makes later closes and changes wait for it.
    fn keep_close(&self) {
        if let Some(close) = &self.close {
            close.keep();
        }
    }

    async fn poll_until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.fs.tree.sleep(POLL_PAUSE).await;
        }
    }

    /// Resolves to an errno when a blocked call must be aborted: by a signal, by the end of the
    /// mount or of its key, or because its caller may not block indefinitely.
    async fn wait_aborted(&self) -> Errno {
        let tree = &self.fs.tree;
        let thread = self.caller.thread;
        let Router { signals, waiters, .. } = self.router;

        // Outside an outage the call only waits for earlier closes, and only a kill aborts it.
        tokio::select! {
            biased;
            () = self.poll_until(|| self.is_outage()) => {}
            () = signals.killed(thread) => return Errno::EINTR,
        }
        if self.is_of_service_manager().await {
            return Errno::ETIMEDOUT;
        }

        // The mount cannot see which signal a caller in another PID namespace has, so any signal
        // counts, but only after a failover would have ended. An exit causes no INTERRUPT.
        let as_unseen = async {
            tree.sleep(tree.service().session_timeout()).await;
            let is_signaled = !self.may_be_of_host_init() && interrupt::wait().await;
            if is_signaled { Errno::EINTR } else { Errno::ETIMEDOUT }
        };
        tokio::select! {
            biased;
            () = signals.asked_to_stop(thread, tree.failover_left()) => Errno::EINTR,
            () = self.poll_until(|| waiters.is_stopping.load(Ordering::Relaxed)) => Errno::ENOTCONN,
            () = tree.service().revoked() => key_revoked(),
            errno = as_unseen, if thread == NO_THREAD => errno,
        }
    }

    /// Runs before each attempt of a queued close. After an outage it commits a batch, or else verifies
    /// the writer's locks. It also commits the file of a RELEASE. Fails only with ETIMEDOUT.
    async fn prepare_close(&self, close: &QueuedClose<'_>) -> Result<()> {
        close.begin_attempt();
        if close.is_overdue() {
            Box::pin(self.fs.committer.commit_batch(close)).await?;
        }
        if close.is_overdue() {
            let fences = self.fs.committer.fences_of_commit(&close.file());
            match self.fs.locks.verify_unfenced(&fences).await {
                Err(failure) if failure.errno() == Errno::ETIMEDOUT => return Err(failure),
                // Other errors can be ignored: the commit detects an expired session itself.
                _ => {}
            }
        }
        let Call::Release(handle) = self.call else { return Ok(()) };
        hard::commit_before_release(self.fs, *handle).await
    }

    /// Returns the caller's user ID. The kernel sends some calls in its own name. A RELEASE is one
    /// of them, even if it names the thread that has closed the file.
    pub(super) fn user(&self) -> Option<u32> {
        let is_of_kernel = matches!(self.call, Call::Release(_))
            || self.caller.thread == NO_THREAD && self.caller.uid == 0;
        (!is_of_kernel).then_some(self.caller.uid)
    }

    /// Runs the call once.
    pub(super) async fn attempt(&self, progress: &Arc<CallProgress>) -> CallOutcome {
        let PendingCall { router, fs, caller, inode, call, wait, is_early, .. } = *self;
        let buffered = || match call {
            Call::Write { handle, .. } => fs.files.get(*handle).map(|file| file.last_change()),
            _ => None,
        };
        let before = buffered();

        let work = pin!(async {
            if is_early && matches!(call, Call::ReadDirectory { .. }) {
                // With `-o early`, OPENDIR of the root succeeded before its mode was known, so the
                // permission is checked here.
                Box::pin(lookup::access(fs, caller, inode, want::READ)).await?;
            }
            if let Some(close) = &self.close {
                Box::pin(self.prepare_close(close)).await?;
            }
            router.answer(fs, caller, inode, call).await
        });
        let answer = progress.run(work).await;

        // A call that may have changed the tree or a buffer must not run twice.
        let has_changed = progress.may_have_changed();
        let may_retry = answer.as_ref().is_err_and(|failure| failure.errno() == Errno::ETIMEDOUT)
            && (fs.committer.is_hard() || self.close.is_some())
            && match wait {
                Wait::Soft | Wait::Never => false,
                Wait::UntilCommitted => true,
                _ => !self.may_be_of_host_init() && !has_changed && buffered() == before,
            };
        CallOutcome { answer, may_retry }
    }

    /// Records that the call fails in an outage or is interrupted, which may leave a lock behind.
    pub(super) async fn note_failure(&self) {
        let PendingCall { fs, caller, inode, call, .. } = *self;
        if matches!(call, Call::Flush(..)) {
            failed_calls::note_close(fs, inode);
            return;
        }
        let effect = match call {
            Call::Unlink(_) | Call::Rmdir(_) => Effect::Removal,
            _ if call.mutation(inode).is_some() => Effect::OtherChange,
            _ => Effect::None,
        };
        Box::pin(failed_calls::note(fs, caller, (inode, call.name()), effect)).await;
    }

    /// Resolves to an errno when the caller must get its reply although the attempt is still
    /// running, as when the caller is killed.
    pub(super) async fn attempt_interrupted(&self) -> Errno {
        let thread = self.caller.thread;
        // Lock requests handle their callers' signals themselves, and no program waits for a
        // RELEASE.
        if let Call::Lock { .. } | Call::Release(_) = self.call {
            return std::future::pending().await;
        }
        let in_outage = async {
            self.poll_until(|| self.is_outage()).await;
            if self.is_of_service_manager().await {
                self.fs.tree.sleep(INIT_LIMIT).await;
                return Errno::ETIMEDOUT;
            }
            // Programs retry after EINTR, so handled signals may interrupt only reads, which have
            // no effect.
            if !self.call.reads_tree() || self.wait != Wait::AfterFailure {
                return std::future::pending().await;
            }
            self.router.signals.asked_to_stop(thread, self.fs.tree.failover_left()).await;
            Errno::EINTR
        };
        tokio::select! {
            biased;
            () = self.router.signals.killed(thread) => Errno::EINTR,
            errno = in_outage, if self.wait != Wait::Soft => errno,
        }
    }
}

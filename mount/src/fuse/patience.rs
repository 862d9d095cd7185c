//! Lets calls wait for a server without a limit: with `-o hard`, and before the first connection of
//! `-o early`.
//!
//! A call waits only before it has begun, or after an attempt that can be repeated. So it holds
//! nothing in this process: a signal can cancel it, fences apply when it runs, and the kernel can
//! send it again to a successor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fuser::Errno;
use parking_lot::Mutex;
use tokio::sync::Notify;
use znodefs::client::Operations;

use super::call::{Answer, Call};
use super::route::Router;
use crate::cache::ROOT;
use crate::caller::Caller;
use crate::failure::Result;
use crate::ops::access::want;
use crate::ops::{Filesystem, locking, lookup};
use crate::tree::outage;

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// The thread of the service manager. While it waits, no unit starts and no user logs in.
const INIT: u32 = 1;
/// How long an attempt of [`INIT`] may take in an outage. Memory answers sooner.
const INIT_LIMIT: Duration = Duration::from_secs(1);
/// The thread of all callers outside the PID namespace, whose signals are invisible.
const INVISIBLE: u32 = 0;

#[derive(Default)]
pub(crate) struct Waiters {
    /// Whether the mount has not seen its tree yet.
    pub is_early: AtomicBool,
    pub is_stopping: AtomicBool,
    /// Ends the waiting calls without a reply, after the kernel has taken them back.
    pub recalled: Notify,
    waiting: Inodes,
    /// The directories that the kernel has locked for a pending call.
    locked: Inodes,
}

impl Waiters {
    pub(super) fn are_wanted(&self, fs: &Filesystem) -> bool {
        self.is_early() || fs.tree.behavior().hard
    }

    pub(super) fn is_early(&self) -> bool {
        self.is_early.load(Ordering::Acquire)
    }

    pub(crate) fn count(&self) -> usize {
        self.waiting.0.lock().len()
    }
}

/// The inode of each call in some state.
#[derive(Default)]
struct Inodes(Mutex<Vec<u64>>);

struct Listed<'a>(&'a Inodes, u64);

impl Inodes {
    fn add(&self, inode: u64) -> Listed<'_> {
        self.0.lock().push(inode);
        Listed(self, inode)
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        let mut inodes = self.0.0.lock();
        if let Some(index) = inodes.iter().position(|inode| *inode == self.1) {
            inodes.swap_remove(index);
        }
    }
}

/// When a call waits in an outage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// It fails after the session timeout, as by default.
    Soft,
    /// Memory answers it.
    Never,
    /// It waits for its lock in any case.
    InQueue,
    /// Only if an attempt fails, since memory or a buffer may suffice.
    AfterFailure,
    /// Before the first attempt too, so that the change of an interrupted call is not made later.
    Always,
    /// Only before the attempt, which gives something up even if it fails.
    Before,
    /// Before each attempt, until the data of a closed file is committed. No program could hear of
    /// a failure.
    UntilCommitted,
}

impl Wait {
    fn of(fs: &Filesystem, inode: u64, call: &Call) -> Wait {
        let file = |handle: &u64| fs.files.get(*handle);
        match call {
            // `df`, `umount` and the path to `@status` need these.
            Call::GetAttributes(_) | Call::OpenDirectory if inode == ROOT => Wait::Never,
            Call::Lock { request, .. } if request.waiting.is_some() => Wait::InQueue,
            Call::Lock { .. } => Wait::Always,
            Call::Unlock(key, ..) | Call::Flush(key, _) if fs.locks.queues.table().holds(*key) => {
                Wait::Before
            }
            Call::Release(handle) if file(handle).is_some_and(|it| it.has_uncommitted()) => {
                Wait::UntilCommitted
            }
            Call::Write { handle, .. }
                if file(handle).is_some_and(|it| it.state().mode().write_through) =>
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
    inode: u64,
    call: &'a Call,
    wait: Wait,
    is_early: bool,
}

impl<'a> PendingCall<'a> {
    pub(super) fn new(
        router: &'a Router,
        fs: &'a Filesystem,
        (caller, inode, call): (Caller, u64, &'a Call),
        may_wait: bool,
    ) -> PendingCall<'a> {
        let wait = if may_wait { Wait::of(fs, inode, call) } else { Wait::Soft };
        let is_early = may_wait && router.waiters.is_early();
        PendingCall { router, fs, caller, inode, call, wait, is_early }
    }

    /// Records that the kernel has locked the call's directory, until the result is dropped.
    pub(super) fn lock_directory(&self) -> impl Sized + use<'a> {
        let reads = matches!(self.call, Call::Lookup(_) | Call::ReadDirectory { .. });
        let locks = self.wait == Wait::Always || reads && self.wait != Wait::Soft;
        locks.then(|| self.router.waiters.locked.add(self.inode))
    }

    fn is_outage(&self) -> bool {
        self.router.waiters.is_early() || !outage::has_quorum(&self.fs.tree)
    }

    /// Returns whether [`INIT`] is about to enter a directory in which the kernel would queue it
    /// behind a waiting call. The check of its permissions is the last chance to turn it away.
    pub(super) fn leads_init_to_a_lock(&self) -> bool {
        self.caller.thread == INIT
            && self.wait != Wait::Soft
            && matches!(self.call, Call::GetAttributes(_))
            && self.is_outage()
            && self.router.waiters.locked.0.lock().contains(&self.inode)
    }

    pub(super) fn waits_at_first(&self) -> bool {
        match (self.wait, self.call) {
            (Wait::Soft | Wait::Never | Wait::InQueue, _) | (_, Call::ListXattr) => false,
            (Wait::AfterFailure, Call::FsyncDirectory) => self.is_early,
            (Wait::AfterFailure, call) => self.is_early && call.reads_tree(),
            (Wait::Always | Wait::Before | Wait::UntilCommitted, _) => self.is_outage(),
        }
    }

    pub(super) async fn wait_for_server(&self) -> Result<(), Errno> {
        let (tree, waiters) = (&self.fs.tree, &self.router.waiters);
        let _waiting = waiters.waiting.add(self.inode);
        let (thread, limit) = match (self.call, self.caller.thread) {
            // No program waits for it.
            (Call::Release(_), _) => (INVISIBLE, None),
            (_, INIT) => return Err(Errno::ETIMEDOUT),
            (_, INVISIBLE) => (INVISIBLE, Some(tree.now() + tree.service().session_timeout())),
            (_, thread) => (thread, None),
        };
        let mut stopped = self.router.signals.asked_to_stop(thread);
        // A read-only server may answer it, unless that has just refused it.
        let takes_any =
            self.wait == Wait::AfterFailure && (waiters.is_early() || !tree.is_connected());
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => return Err(Errno::EINTR),
                () = self.fs.tree.sleep(POLL_PAUSE) => {}
            }
            if !self.is_outage() || takes_any && !waiters.is_early() && tree.is_connected() {
                return Ok(());
            } else if waiters.is_stopping.load(Ordering::Relaxed) {
                return Err(Errno::ENOTCONN);
            } else if limit.is_some_and(|limit| limit < tree.now()) {
                return Err(Errno::ETIMEDOUT);
            }
        }
    }

    /// Returns the answer, and whether to wait and try again instead.
    pub(super) async fn attempt(&self) -> (Result<Answer>, bool) {
        let PendingCall { router, fs, caller, inode, call, wait, is_early } = *self;
        if let (Wait::UntilCommitted, Call::Release(handle)) = (wait, call) {
            router.status.count_request();
            return (Ok(Answer::Done), !Box::pin(locking::try_release(fs, *handle)).await);
        }
        let buffered = || match call {
            Call::Write { handle, .. } => fs.files.get(*handle).map(|file| file.last_change()),
            _ => None,
        };
        let before = buffered();
        let (answer, has_changed) = outage::attempt(async {
            if is_early && matches!(call, Call::ReadDirectory { .. }) {
                // The root was opened before its mode was known.
                Box::pin(lookup::access(fs, caller, inode, want::READ)).await?;
            }
            router.answer(fs, caller, inode, call).await
        })
        .await;
        let may_repeat = answer.as_ref().is_err_and(|it| it.errno() == Errno::ETIMEDOUT)
            && fs.tree.behavior().hard
            && caller.thread != INVISIBLE
            && !matches!(wait, Wait::Soft | Wait::Never | Wait::Before)
            && !has_changed
            && buffered() == before;
        (answer, may_repeat)
    }

    /// Returns when the caller must not wait for the end of an attempt.
    pub(super) async fn leaves_attempt(&self) -> Errno {
        let thread = self.caller.thread;
        // Locks handle the signals of their callers themselves, and no program waits for a release.
        if let Call::Lock { .. } | Call::Release(_) = self.call {
            return std::future::pending().await;
        }
        let in_outage = async {
            while !self.is_outage() {
                self.fs.tree.sleep(POLL_PAUSE).await;
            }
            if thread == INIT {
                self.fs.tree.sleep(INIT_LIMIT).await;
                return Errno::ETIMEDOUT;
            }
            // A program repeats a call after EINTR, so that must not have had an effect.
            let is_read = self.call.reads_tree() && self.wait == Wait::AfterFailure;
            self.router.signals.asked_to_stop(if is_read { thread } else { INVISIBLE }).await;
            Errno::EINTR
        };
        tokio::select! {
            biased;
            () = self.router.signals.killed(thread) => Errno::EINTR,
            errno = in_outage, if self.wait != Wait::Soft => errno,
        }
    }
}

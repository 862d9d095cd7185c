//! Routes each call to its handler. This is the only place that logs a failed call and replies to
//! it.

use std::ffi::OsStr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use futures_util::future::join;
use tokio::sync::futures::Notified;
use znodefs_client::Operations;
use znodefs_mount_core::cache::ROOT;
use znodefs_mount_core::files::open_file::OpenMode;
use znodefs_mount_core::kernel::{Forget, HandleNo, InodeNo, NO_THREAD, RequestId};
use znodefs_mount_core::naming::has_suffix;
use znodefs_mount_core::view::outage::Memory;
use znodefs_mount_core::view::sweeps::Sweeper;

use super::call::{Answer, Call, Space};
use super::hard_mount::{CallOutcome, History, PendingCall, Waiters};
use super::interruption::{ProcSignals, Signals};
use super::reply::Reply;
use super::status::{self, Status};
use super::take_over::Gate;
use super::{page_leases, replay};
use crate::caller::interrupt::{self, Interrupts};
use crate::caller::{Caller, warn_invisible};
use crate::failure::{Failure, Result};
use crate::files::close_queue::QueuedClose;
use crate::inotify::supervisor::ReplayHelper;
use crate::ops::cacheable::{self, LookupOutcome, Validity};
use crate::ops::estale::EstaleCheck;
use crate::ops::files::{self, close};
use crate::ops::locking::{self, pitfalls};
use crate::ops::rename::in_place::renew_ttl;
use crate::ops::{Filesystem, attributes, create, lifetimes, lookup, remove, rename, xattr};
use crate::tree::CallProgress;

/// Routes each call to its handler, and keeps track of the pending calls.
pub(crate) struct Router {
    pub(super) status: Status,
    pub gate: Arc<Gate>,
    pub waiters: Waiters,
    pub(super) interrupts: Arc<Interrupts>,
    pub signals: Arc<dyn Signals>,
    helper: Option<Arc<ReplayHelper>>,
}

enum CallEnd {
    Answered(Result<Answer>, Arc<CallProgress>),
    /// The call has got an error reply while it waited, and is not run.
    Aborted,
    /// A take-over gives the call back to the kernel.
    Recalled,
}

impl Router {
    pub(crate) fn new(helper: Option<Arc<ReplayHelper>>) -> Router {
        Router {
            status: Status::new(helper.clone()),
            gate: Arc::default(),
            waiters: Waiters::default(),
            interrupts: Arc::default(),
            signals: Arc::new(ProcSignals),
            helper,
        }
    }

    /// Returns a future that serves a FUSE request. The request counts as pending, and so delays a
    /// take-over, from now until the future ends. `id` is `None` for a request that a
    /// predecessor has read.
    pub(super) fn admit(
        self: &Arc<Self>,
        fs: &Arc<Filesystem>,
        id: Option<RequestId>,
        caller: Caller,
        inode: InodeNo,
        call: Call,
        reply: Reply,
    ) -> impl Future<Output = ()> + use<> {
        let admitted = self.gate.admit();
        let interruptible =
            id.filter(|_| call.gets_interrupt()).map(|id| self.interrupts.expect(id));
        let router = self.clone();
        let fs = fs.clone();
        async move {
            let reply = |answer| deliver(&fs, caller, answer, reply);
            // Pinned, so that the large future is not moved into the scope.
            let served = pin!(router.serve(&fs, caller, inode, &call, reply));
            interrupt::scope(interruptible.as_ref(), served).await;
            drop(admitted);
        }
    }

    /// Serves a call, with the waits and retries of `-o hard`. Every call passes through here. A
    /// killed process cannot exit before its reply, so it gets EINTR at once, while the work
    /// continues so that no commit is cut short. `locks/in_flight.rs` keeps it within its lock.
    pub(crate) async fn serve(
        &self,
        fs: &Filesystem,
        caller: Caller,
        inode: InodeNo,
        call: &Call,
        reply: impl FnOnce(Result<Answer, Errno>),
    ) {
        let is_local = || self.is_replay(caller) || status::concerns(inode, call);
        let may_wait = self.waiters.are_wanted(fs) && !is_local();
        let mut request = PendingCall::new(self, fs, caller, inode, call, may_wait);
        // Subscribe before the first await, so that no take-over is missed.
        let recalled = pin!(self.waiters.recalled.notified());
        if request.would_block_init().await {
            return reply(Err(Errno::ETIMEDOUT));
        }

        let _locked = request.lock_directory();
        let must_wait = request.begin().await;
        let is_answered = request.close.as_ref().is_some_and(QueuedClose::is_answered);
        let mut reply = (!is_answered).then_some(reply);

        let (answer, progress) = match run_attempts(&request, must_wait, recalled, &mut reply).await
        {
            CallEnd::Answered(answer, progress) => (answer, progress),
            CallEnd::Aborted => return,
            CallEnd::Recalled => {
                if let Some(close) = request.close {
                    close.suspend();
                }
                // The kernel will resend this request. Dropping the reply would make `fuser` send
                // EIO.
                return std::mem::forget(reply);
            }
        };

        if answer.as_ref().is_err_and(is_of_outage) {
            request.note_failure().await;
        }

        // A close leaves its queue before the reply, so that the program's next call does not wait
        // for it.
        drop(request);
        match reply {
            Some(reply) => reply(self.conclude(fs, inode, call, answer)),
            None => {
                Box::pin(undo(fs, answer)).await;
                fs.locks.undo_creation(progress);
            }
        }
    }

    /// Records the answer that the kernel is about to get. Counts and logs a failure, and returns
    /// its errno.
    fn conclude(
        &self,
        fs: &Filesystem,
        inode: InodeNo,
        call: &Call,
        answer: Result<Answer>,
    ) -> Result<Answer, Errno> {
        record_name(fs, inode, call, &answer);
        answer.map_err(|failure| {
            self.status.count_failure(failure.errno());
            // The buffer outlasts these errors, and may be dropped at the close.
            if let Call::Write { handle, .. } | Call::Fsync(handle) = call
                && matches!(failure.errno(), Errno::ETIMEDOUT | Errno::ESTALE)
                && let Some(file) = fs.files.get(*handle)
            {
                file.note_returned_failure();
            }
            let path = || fs.cache.inode(inode).map(|inode| inode.path.to_string());
            failure.report(|| path().unwrap_or_default())
        })
    }

    /// Returns the number of unfinished calls, without the closes that a successor gets with the
    /// saved state.
    pub(crate) fn pending(&self) -> usize {
        self.gate.calls().saturating_sub(self.waiters.count_detached())
    }

    /// Continues the closes that a predecessor has answered and not finished.
    pub(crate) fn resume_flushes(self: &Arc<Self>, fs: &Arc<Filesystem>) {
        for ((caller, key), handle) in fs.committer.closes.answered_flushes() {
            let call = Call::Flush(key, handle);
            tokio::spawn(self.admit(fs, None, caller, key.inode, call, Reply::Sent));
        }
    }

    fn is_replay(&self, caller: Caller) -> bool {
        self.helper.as_ref().is_some_and(|helper| helper.has_thread(caller.thread))
    }

    /// Answers a call once: as one of the replay helper, about `@status`, or of a program about the
    /// tree.
    pub(super) async fn answer(
        &self,
        fs: &Filesystem,
        caller: Caller,
        inode: InodeNo,
        call: &Call,
    ) -> Result<Answer> {
        let is_replay = self.is_replay(caller);
        let is_status = status::concerns(inode, call);
        if is_status && !is_replay {
            fs.cache.lock().status_looked_up();
        }

        let replayed = if is_replay { replay::answer(fs, inode, call, is_status) } else { None };
        let mut answer = match replayed {
            Some(answer) => Ok(answer?),
            None if is_status => match self.status.answer(fs, inode, call)? {
                // With `allow_other` the kernel checks the mode, and the helper must be able to
                // open a status file for writing.
                Answer::Attributes((mut attributes, kept)) if is_replay => {
                    attributes.perm |= 0o222;
                    Ok(Answer::Attributes((attributes, kept)))
                }
                answer => Ok(answer),
            },
            None if lifetimes::is_lock_placeholder(fs, inode) => Err(Errno::ENOENT.into()),
            None => {
                self.status.count_request();
                // `NO_THREAD` means a caller outside our PID namespace only for LOOKUP and OPEN.
                // Other requests may come from the kernel itself.
                if caller.thread == NO_THREAD && matches!(call, Call::Lookup(_) | Call::Open(_)) {
                    warn_invisible();
                }
                page_leases::before_call(fs, inode, call);
                answer_program(fs, caller, inode, call).await
            }
        }?;

        page_leases::before_reply(fs, caller, inode, call, &mut answer).await;
        Ok(answer)
    }
}

/// Runs a call, and runs it again for as long as `-o hard` retries it. Waits for a server before
/// each retry, and with `must_wait` before the first attempt. An interruption uses up `reply`.
async fn run_attempts(
    request: &PendingCall<'_>,
    mut must_wait: bool,
    mut recalled: Pin<&mut Notified<'_>>,
    reply: &mut Option<impl FnOnce(Result<Answer, Errno>)>,
) -> CallEnd {
    let mut history = History::New;
    loop {
        let has_reply = reply.is_some();
        if must_wait {
            let waited = tokio::select! {
                biased;
                () = &mut recalled, if has_reply => return CallEnd::Recalled,
                waited = Box::pin(request.wait(history)) => waited,
            };
            if let Err(errno) = waited {
                interrupt(request, reply, errno).await;
                // An interrupted close must still commit: the descriptor is closed in any case.
                if request.close.is_some() {
                    continue;
                }
                return CallEnd::Aborted;
            }
        }

        let progress = CallProgress::of_user(request.user());
        let mut attempt = pin!(request.attempt(&progress));
        let CallOutcome { answer, may_retry } = tokio::select! {
            biased;
            () = &mut recalled, if has_reply => return CallEnd::Recalled,
            outcome = &mut attempt => outcome,
            errno = request.attempt_interrupted(), if has_reply => {
                progress.fail();
                interrupt(request, reply, errno).await;
                attempt.await
            }
        };

        // Once the caller has its reply, only a close is still worth a retry.
        if !may_retry || reply.is_none() && request.close.is_none() {
            return CallEnd::Answered(answer, progress.clone());
        }
        must_wait = true;
        // A call that was interrupted has failed too, but then it has no reply left.
        let is_in_doubt = progress.has_failed() && reply.is_some();
        history = history.max(if is_in_doubt { History::LockInDoubt } else { History::TimedOut });
    }
}

/// Replies with an error before the call has ended. A close continues in the background.
async fn interrupt(
    request: &PendingCall<'_>,
    reply: &mut Option<impl FnOnce(Result<Answer, Errno>)>,
    errno: Errno,
) {
    request.note_failure().await;
    if let Some(close) = &request.close {
        close.detach();
    }
    if let Some(reply) = reply.take() {
        reply(Err(errno));
    }
}

/// Sends a reply to the kernel.
fn deliver(fs: &Arc<Filesystem>, caller: Caller, answer: Result<Answer, Errno>, reply: Reply) {
    if let Ok(Answer::OpenedDirectory((handle, _))) = answer {
        locking::pitfalls::directory_opened(fs, caller, handle);
    }
    match answer {
        Ok(Answer::Listed(Some(outdated))) => {
            reply.send(Answer::Done);
            let cache = fs.cache.clone();
            tokio::task::spawn_blocking(move || cache.forget(Forget::Listing(outdated)));
        }
        Ok(answer) => reply.send(answer),
        Err(errno) => reply.fail(errno),
    }
}

/// Records whether a reply leaves the kernel with a negative dentry, so that a sweep can evict it.
fn record_name(fs: &Filesystem, directory: InodeNo, call: &Call, answer: &Result<Answer>) {
    let name = match call {
        Call::Lookup(name) | Call::Unlink(name) | Call::Rmdir(name) => Some(name.as_os_str()),
        _ => call.created_name(),
    };
    let Some(name) = name.and_then(|name| name.to_str()) else { return };
    let record = match answer {
        Ok(Answer::Entry(LookupOutcome::Absent) | Answer::Done) => Sweeper::add_negative_dentry,
        Err(failure) if failure.errno() == Errno::ENOENT => Sweeper::add_negative_dentry,
        Ok(_) if has_suffix(name) => Sweeper::remove_negative_dentry,
        _ => return,
    };
    record(&mut fs.cache.lock().sweeper(), directory, name);
}

/// Answers the call of a program about the tree.
async fn answer_program(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    call: &Call,
) -> Result<Answer> {
    let estale = EstaleCheck::new(fs, caller);
    let answer = || answer_from_tree(fs, caller, &estale, inode, call);

    let once = async {
        if fs.tree.options().fresh && call.reads_tree() {
            Box::pin(catch_up(fs, inode, call)).await?;
        }

        let Some(request) = call.request(inode) else { return answer().await };
        let Some(mutation) = call.mutation(inode) else {
            return estale.read(request, inode, answer).await;
        };
        let inodes = match call {
            Call::Rename { new_parent, .. } => &[inode, *new_parent][..],
            _ => &[inode],
        };
        let change = Box::pin(estale.change(request, inodes, answer));
        lifetimes::guard(fs, caller, mutation, change).await
    };

    // After a failed LOOKUP the kernel would drop the dentry, which an outage must not cause.
    match (once.await, call) {
        (Err(failure), Call::Lookup(name)) if is_of_outage(&failure) => {
            let entry = lookup::keep_dentry(fs, inode, name).ok_or(failure)?;
            Ok(Answer::Entry(LookupOutcome::Found(entry, Validity::default())))
        }
        (answer, _) => answer,
    }
}

fn is_of_outage(failure: &Failure) -> bool {
    let has_expired = matches!(failure, Failure::Server(_)) && failure.errno() == Errno::ESTALE;
    has_expired || matches!(failure.errno(), Errno::ETIMEDOUT | Errno::EROFS)
}

/// Sends the `sync` that precedes each read with `-o fresh`. The root keeps its attributes in an
/// outage, since mountpoint(1) and the path to `@status` need them, and df(1) may open it.
async fn catch_up(fs: &Filesystem, inode: InodeNo, call: &Call) -> Result<()> {
    let caught_up = fs.tree.catch_up_together();
    if inode != ROOT || !matches!(call, Call::GetAttributes(_) | Call::OpenDirectory(_)) {
        return caught_up.await;
    }
    let result = fs.tree.or_known(caught_up, |memory| (memory == Memory::Last).then_some(())).await;
    if fs.tree.service().is_read_only() { Ok(()) } else { result }
}

/// Dispatches a call to its handler in `ops`. Every request allocates and copies this future, so
/// its largest arms are boxed.
#[allow(clippy::too_many_lines, reason = "one arm for each call")]
async fn answer_from_tree(
    fs: &Filesystem,
    caller: Caller,
    estale: &EstaleCheck<'_>,
    inode: InodeNo,
    call: &Call,
) -> Result<Answer> {
    let done = |()| Answer::Done;
    let file = |handle: &HandleNo| fs.files.get(*handle).ok_or(Errno::EBADF);
    match call {
        Call::Lookup(name) => estale.look_up(inode, name).await.map(Answer::Entry),
        Call::GetAttributes(handle) => {
            cacheable::stat(fs, caller, inode, *handle).await.map(Answer::Attributes)
        }
        Call::SetAttributes(handle, change) => {
            let changed =
                Box::pin(attributes::setattr(fs, caller, inode, *handle, *change)).await?;
            Ok(Answer::Attributes((changed, Duration::ZERO)))
        }
        Call::Access(wanted) => lookup::access(fs, caller, inode, *wanted).await.map(done),
        Call::ReadLink => lookup::readlink(fs, inode).await.map(Answer::Data),
        Call::Mknod(name, mode) => {
            let name = (inode, name.as_os_str());
            new_entry(fs, caller, name, Box::pin(create::mknod(fs, caller, name, *mode))).await
        }
        Call::Mkdir(name, mode) => {
            let name = (inode, name.as_os_str());
            new_entry(fs, caller, name, Box::pin(create::mkdir(fs, caller, name, *mode))).await
        }
        Call::Symlink(name, target) => {
            let name = (inode, name.as_os_str());
            let creation = Box::pin(create::symlink(fs, caller, name, target.clone()));
            new_entry(fs, caller, name, creation).await
        }
        Call::Create { name, mode, flags } => {
            Box::pin(cacheable::create(fs, caller, (inode, name), *mode, *flags))
                .await
                .map(Answer::Created)
        }
        Call::Unlink(name) => remove::unlink(fs, caller, (inode, name)).await.map(done),
        Call::Rmdir(name) => remove::rmdir(fs, caller, (inode, name)).await.map(done),
        Call::Rename { name, new_parent, new_name, kind } => {
            Box::pin(rename::rename(fs, caller, (inode, name), (*new_parent, new_name), *kind))
                .await
                .map(done)
        }
        Call::Open(flags) => {
            if OpenMode::of(*flags).write {
                Box::pin(renew_ttl(fs, caller, inode)).await?;
            }
            estale.open(inode, *flags).await.map(Answer::Opened)
        }
        Call::Read { handle, offset, length, is_paged: true } => {
            let reader = file(handle)?;
            Box::pin(page_leases::read(fs, caller, *handle, &reader, *offset, *length))
                .await
                .map(Answer::Data)
        }
        Call::Read { handle, offset, length, is_paged: false } => {
            let file = file(handle)?;
            files::unread::renew(fs, caller, &file).await;
            files::read(fs, &file, *offset, *length).await.map(Answer::Data)
        }
        Call::Write { handle, offset, data, append } => {
            files::write(fs, caller, &file(handle)?, *offset, data, *append).await.map(done)
        }
        Call::Allocate => Err(Errno::EOPNOTSUPP.into()),
        Call::Flush(key, handle) => close::flush(fs, caller, *key, *handle).await.map(done),
        Call::Fsync(handle) => files::fsync(fs, *handle).await.map(done),
        Call::Release(handle) => {
            release(fs, *handle).await;
            Ok(Answer::Done)
        }
        Call::OpenDirectory(flags) => {
            pitfalls::refuse_flock(fs, caller, inode, *flags).await?;
            Box::pin(estale.opendir(inode)).await.map(Answer::OpenedDirectory)
        }
        Call::ReadDirectory { handle, offset, add } => {
            fs.listings.read(*handle, *offset, add).await.map(Answer::Listed)
        }
        Call::FsyncDirectory => sync_directory(fs, inode).await.map(done),
        Call::ReleaseDirectory(handle) => {
            fs.listings.release(*handle);
            Ok(Answer::Done)
        }
        Call::Statfs => {
            let (znodes, quota) = Box::pin(join(fs.tree.count(), fs.tree.quota())).await;
            let space = Space::with(znodes);
            Ok(Answer::Space(quota.map_or(space, |[limits, usage]| space.within(limits, usage))))
        }
        Call::GetXattr(name) => Ok(Answer::Data(xattr::get(fs, caller, inode, name).await?.into())),
        Call::ListXattr => Ok(Answer::Data(xattr::list(fs, inode).into())),
        Call::SetXattr(name, value, flags) => {
            xattr::set(fs, caller, inode, name, value.as_deref(), *flags).await.map(done)
        }
        Call::TestLock(request) => locking::obstacle(fs, *request).await.map(Answer::Obstacle),
        Call::Lock { id, request } => {
            Box::pin(locking::lock(fs, caller, *id, *request)).await.map(done)
        }
        Call::Unlock(key, handle, range) => {
            Box::pin(locking::unlock(fs, caller, *key, *handle, *range)).await.map(done)
        }
        Call::Ask(handle, question) => {
            let reply = Box::pin(locking::requests::answer(fs, caller, inode, *handle, question));
            reply.await.map(Answer::Data)
        }
    }
}

/// Runs the creation of a directory entry, and adds how long the kernel may cache it.
async fn new_entry(
    fs: &Filesystem,
    caller: Caller,
    name: (InodeNo, &OsStr),
    creation: impl Future<Output = Result<lookup::LookupReply>>,
) -> Result<Answer> {
    match cacheable::entry(fs, caller, name, creation).await? {
        LookupOutcome::Absent => Err(Errno::ENOENT.into()),
        found => Ok(Answer::Entry(found)),
    }
}

/// `FSYNCDIR`. All changes of a directory are already durable, so this only catches up with the
/// leader.
async fn sync_directory(fs: &Filesystem, inode: InodeNo) -> Result<()> {
    let directory = fs.cache.inode(inode)?.path;
    fs.tree.sync(&directory).await?;
    fs.cache.lock().invalidate_negative_entries(&directory);
    files::unread::synced(fs);
    Ok(())
}

async fn release(fs: &Filesystem, handle: HandleNo) {
    if let Some(closing) = close::release(fs, handle) {
        Box::pin(close::finish_release(fs, closing)).await;
    }
}

/// Releases the lookup count and the file handle of a result that never reaches the kernel, because
/// the call was interrupted.
pub(crate) async fn undo(fs: &Filesystem, answer: Result<Answer>) {
    match answer {
        Ok(Answer::Entry(LookupOutcome::Found(entry, _))) => fs.forget(entry.inode(), 1),
        Ok(Answer::Opened(opened)) => release(fs, opened.handle).await,
        Ok(Answer::Created((entry, opened, _))) => {
            release(fs, opened.handle).await;
            fs.forget(entry.inode(), 1);
        }
        Ok(Answer::OpenedDirectory((handle, _))) => fs.listings.release(handle),
        _ => {}
    }
}

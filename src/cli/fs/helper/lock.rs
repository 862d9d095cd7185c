//! Takes the lock of flock(2), and keeps confirming it. Start with [`hold`].
//!
//! A confirmation is two calls. `F_GETLK` makes the mount ask the leader. A read past the end then
//! fails with `ESTALE` unless the session that got the answer still holds the lock. Neither raises an
//! event. `fsync` would not do: the kernel serializes it, it asks no server about a removed file,
//! and it commits what the job has half written.
//!
//! `znode locks --break` and a stop of the mount free the lock at once. The read alone detects that,
//! every [`CHECK_INTERVAL`], and a caller that had to wait gives it [`HANDOVER_DELAY`].

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError::Timeout;
use std::sync::{OnceLock, mpsc};
use std::thread::{sleep, spawn};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{AccessFlags, Pid, access};
use rustix::fs::FlockOperation;
use znodefs::recipe::boot_time;

use super::place::{Directory, MountEntry, Status};
use super::{Context, Error, Result, reply, sharers};
use crate::cli::fs::keys;
use crate::cli::fs::link::{self, Confirmation, LockRequest, Reply};
use crate::cli::supervise::process_tree;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const HANDOVER_DELAY: Duration = Duration::from_millis(500);
/// The pause after a call that has failed, and between attempts to kill a job.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// As for `znode lock`, this leaves half the session timeout for each answer.
const RENEWALS_PER_TIMEOUT: u32 = 6;
/// How often the lock may be lost before the job starts. For a fenced caller that never ends.
const LOSSES_MAX: usize = 10;
const PAST_THE_END: u64 = 1 << 40;

/// The lock, once the first process has its file.
static HELD: OnceLock<Lock> = OnceLock::new();
/// Set when the first process reports that no process of the job is left.
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

struct Lock {
    /// Read-only, since the close of a writable descriptor waits for the mount.
    file: File,
    /// Keeps `path` valid.
    _directory: Directory,
    path: PathBuf,
    status: Status,
    key: Option<String>,
}

enum Attempt {
    Confirmed(Confirmation),
    /// No job starts.
    Over(Reply),
}

/// Takes the lock, passes it to the first process, and returns when it is lost.
pub fn hold(request: LockRequest) -> Result<Reply> {
    let mut losses = 0;
    let (lock, confirmation) = loop {
        let lock = Lock::open(Path::new(&request.path), request.key.clone())?;
        match lock.acquire(&request, losses > 0) {
            Ok(Attempt::Confirmed(confirmation)) => break (lock, confirmation),
            Ok(Attempt::Over(reply)) => return Ok(reply),
            Err(error) if error.is(Errno::ESTALE) && losses < LOSSES_MAX => losses += 1,
            Err(error) => return Err(error),
        }
    };

    let lock = HELD.get_or_init(|| lock);
    let locked = Reply::Locked(confirmation);
    link::send(io::stdin().as_fd(), &locked, Some(lock.file.as_fd())).to("pass the lock on")?;
    // In a thread of its own, since it waits for the servers.
    spawn(move || lock.renew(confirmation));
    loop {
        sleep(CHECK_INTERVAL);
        if let Some(reason) = lock.loss() {
            return Ok(Reply::Lost(reason.into()));
        }
    }
}

/// Reports a loss that the job has outrun. Otherwise records the key, if there is one.
pub fn record() -> Result<Reply> {
    let Some(lock) = HELD.get() else { return Ok(Reply::Done) };
    // The mount refuses the write if the lock is lost.
    let recorded = lock.key.as_ref().map(|key| lock.record(key).to("record the key"));
    if !matches!(recorded, Some(Ok(())))
        && let Some(reason) = lock.loss()
    {
        return Ok(Reply::Lost(reason.into()));
    }
    recorded.unwrap_or(Ok(())).map(|()| Reply::Done)
}

/// Unlike a close, this returns only when others can get the lock.
pub fn release() -> Result<()> {
    IS_RELEASED.store(true, Ordering::Relaxed);
    HELD.get().map_or(Ok(()), |lock| lock.file.unlock().to("release the lock"))
}

/// Kills what is left of the job if `parent`, the first process, has died. The kernel has killed the
/// job's process group, but nothing would stop the other processes in an outage.
pub fn end_job(parent: Pid) {
    let Some(lock) = HELD.get() else { return };
    while !IS_RELEASED.load(Ordering::Relaxed) {
        let mut holders = sharers::of(&lock.file);
        holders.retain(|process| *process != parent);
        if holders.is_empty() {
            return;
        }
        // Their children may have closed the descriptor, as those of Python do.
        let mut left = process_tree::with_descendants(&holders);
        left.retain(|process| kill(*process, Signal::SIGKILL).is_ok());
        if !holders.iter().any(|process| left.contains(process)) {
            return;
        }
        sleep(RETRY_PAUSE);
    }
}

impl Lock {
    fn open(path: &Path, key: Option<String>) -> Result<Lock> {
        let (directory, name) = Directory::of_file(path)?;
        let status = directory.status()?.ok_or_else(|| {
            let reason = "a bind mount of a subdirectory has no @status, so the session timeout \
                          is unknown (bind the whole mount)";
            Error::Refused(reason.into())
        })?;
        let path = directory.path().join(name);
        let flags = libc::O_CREAT | libc::O_NOFOLLOW;
        let file = File::options().read(true).custom_flags(flags).open(&path).to("open")?;
        // Another file can be bound over the name.
        if MountEntry::of(&file)? != directory.mount {
            return Err(Error::NotOnMount);
        }
        Ok(Lock { file, _directory: directory, path, status, key })
    }

    fn acquire(&self, request: &LockRequest, mut has_waited: bool) -> Result<Attempt> {
        let (at_once, operation) = if request.is_shared {
            (FlockOperation::NonBlockingLockShared, FlockOperation::LockShared)
        } else {
            (FlockOperation::NonBlockingLockExclusive, FlockOperation::LockExclusive)
        };
        if let Err(errno) = self.flock(at_once) {
            let may_wait = request.deadline.is_none_or(|deadline| boot_time() < deadline);
            match errno {
                Errno::EWOULDBLOCK | Errno::ETIMEDOUT if may_wait => {}
                Errno::EWOULDBLOCK => return Ok(Attempt::Over(Reply::Conflict)),
                _ => return Err(errno).to("lock"),
            }
            self.wait(operation, request.deadline)?;
            has_waited = true;
        }

        if let Some(key) = &self.key {
            // Opened anew, since another file may have taken the name during the wait.
            if keys::contains(&std::fs::read(&self.path).to("read the keys")?, key) {
                // The close releases it too.
                let _ = self.file.unlock();
                return Ok(Attempt::Over(Reply::Done));
            }
            access(&self.path, AccessFlags::W_OK).to("record a key")?;
        }

        if has_waited {
            sleep(HANDOVER_DELAY);
        }
        self.confirm().map(Attempt::Confirmed)
    }

    fn flock(&self, operation: FlockOperation) -> nix::Result<()> {
        rustix::fs::flock(&self.file, operation)
            .map_err(|errno| Errno::from_raw(errno.raw_os_error()))
    }

    /// Waits in the queue. Reports a conflict at the deadline, but only if the servers answer: an
    /// outage must not look like another holder.
    fn wait(&self, operation: FlockOperation, deadline: Option<Duration>) -> Result<()> {
        let (waiting, wait_ended) = mpsc::channel::<()>();
        if let Some(deadline) = deadline {
            let file = self.file.try_clone().to("wait for the lock")?;
            let outlasts = move |time| wait_ended.recv_timeout(time) == Err(Timeout);
            spawn(move || {
                if outlasts(deadline.saturating_sub(boot_time()))
                    && ask_leader(&file).is_ok()
                    && outlasts(Duration::ZERO)
                {
                    reply(&Reply::Conflict);
                }
            });
        }
        let result = self.flock(operation).to("lock");
        drop(waiting);
        result
    }

    fn check(&self) -> Result<()> {
        self.file.read_at(&mut [0], PAST_THE_END).map(drop).to("confirm the lock")
    }

    /// Returns the reason if the lock is lost for certain.
    fn loss(&self) -> Option<&'static str> {
        match self.check() {
            Err(error) if error.is(Errno::ESTALE) => {
                Some("it was broken, or the session has ended")
            }
            Err(error) if error.is_of_dead_mount() => Some("the mount has ended"),
            _ => None,
        }
    }

    fn confirm(&self) -> Result<Confirmation> {
        let asked_at = boot_time();
        ask_leader(&self.file).to("confirm the lock")?;
        self.check()?;
        // Read each time, since another server can grant another timeout.
        Ok(Confirmation { asked_at, session_timeout: self.status.session_timeout()? })
    }

    /// Never returns. If no confirmation arrives, the first process ends the job.
    fn renew(&self, mut last: Confirmation) {
        loop {
            let due = last.asked_at + last.session_timeout / RENEWALS_PER_TIMEOUT;
            sleep(due.saturating_sub(boot_time()).max(RETRY_PAUSE));
            if let Ok(confirmation) = self.confirm() {
                reply(&Reply::Confirmed(confirmation));
                last = confirmation;
            }
        }
    }

    /// Rewrites the file in place. With `O_TRUNC`, a kill could commit an empty file.
    fn record(&self, key: &str) -> io::Result<()> {
        let mut options = File::options();
        options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW);
        let mut file = options.open(&self.path)?;
        let mut old = Vec::new();
        file.read_to_end(&mut old)?;

        let mut new = keys::with(&old, key);
        let length = new.len();
        // With `-o sync`, the write is committed before the truncation.
        new.resize(length.max(old.len()), b'\n');
        file.write_all_at(&new, 0)?;
        file.set_len(length as u64)?;
        file.sync_all()
    }
}

fn ask_leader(file: &File) -> nix::Result<()> {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_GETLK(&mut lock)).map(drop)
}

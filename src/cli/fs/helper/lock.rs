//! Takes the lock of flock(2), and keeps confirming it. Start with [`hold`].
//!
//! A confirmation is two requests: [`ask_leader`], and then [`check_lock`], which fails unless the session
//! that got the answer still holds the lock. `fsync` would not do: the kernel serializes it, it asks no
//! server about a removed file, and it commits what the job has half written.
//!
//! The check alone, every [`CHECK_INTERVAL`], detects `znode locks --break` and a stop of the mount.
//! All results go to the job's keeper, so that they arrive while `znode` is stopped or dying.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError::Timeout;
use std::sync::{OnceLock, mpsc};
use std::thread::{sleep, spawn};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use rustix::fs::FlockOperation;
use rustix::net::RecvFlags;
use znodefs_client::recipe::boot_time;
use znodefs_client::recipe::lease::Lease;
use znodefs_common::claims::Claim;
use znodefs_common::mount_request::{ask_leader, check_lock, fencing_token, locks, prepare_lock};
use znodefs_common::program::handover::CHECK_INTERVAL;

use super::place::{Directory, MountId, Status};
use super::{Context, Error, Result};
use crate::cli::fs::keys::{Keys, NotAKeyList};
use crate::cli::fs::link::{self, LockReply, RecordReply, Replier};
use crate::cli::supervise::channel;
use crate::cli::supervise::protocol::Notice;

/// The pause after a call that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// As for `znode lock`, this leaves half the session timeout for each answer.
const RENEWALS_PER_TIMEOUT: u32 = 6;
/// How often the lock may be lost before the job starts. For a fenced caller that never ends.
const LOSSES_MAX: usize = 10;

const BROKEN: &str = "it was broken, or the session has ended";
const MOUNT_ENDED: &str = "the mount is stopping or has ended";

/// The lock, once it is granted, and its first confirmation.
static HELD: OnceLock<(Lock, Confirmation)> = OnceLock::new();
/// The socket to the job's keeper.
static KEEPER: OnceLock<OwnedFd> = OnceLock::new();

struct Lock {
    /// Read-only, since the close of a writable descriptor waits for the mount.
    file: File,
    /// Keeps `path` valid.
    _directory: Directory,
    path: PathBuf,
    status: Status,
    key: Option<String>,
}

/// The leader has answered a request of the session that holds the lock.
#[derive(Clone, Copy)]
struct Confirmation {
    /// A time before the request was sent, on the clock of `boot_time`.
    asked_at: Duration,
    session_timeout: Duration,
}

impl Confirmation {
    fn notice(self) -> Notice {
        Notice::Confirmed(Lease::new(self.asked_at, self.session_timeout).into())
    }
}

enum Attempt {
    /// With the fencing token.
    Confirmed(Confirmation, u64),
    /// No job starts.
    Over(LockReply),
}

impl From<NotAKeyList> for Error {
    fn from(error: NotAKeyList) -> Error {
        Error::Refused(error.to_string())
    }
}

/// Takes the lock. [`keep`] must follow.
pub fn hold(
    request: &link::Lock,
    keeper: OwnedFd,
    replier: &Replier<link::Lock>,
) -> Result<LockReply> {
    let keeper = KEEPER.get_or_init(|| keeper);
    let mut losses = 0;
    let (lock, confirmation, fencing_token) = loop {
        let lock = Lock::open(Path::new(&request.path), request.key.clone())?;
        // The keeper starts meanwhile, so that the job can follow the grant at once.
        replier.send_with_file(LockReply::Opened, Some(lock.file.as_fd()));
        match lock.acquire(request, replier) {
            Ok(Attempt::Confirmed(confirmation, token)) => break (lock, confirmation, token),
            Ok(Attempt::Over(reply)) => return Ok(reply),
            Err(error) if error.is(Errno::ESTALE) && losses < LOSSES_MAX => losses += 1,
            Err(error) => return Err(error),
        }
    };

    HELD.get_or_init(|| (lock, confirmation));
    channel::send(keeper, &confirmation.notice(), None);
    Ok(LockReply::Locked { session_timeout: confirmation.session_timeout, fencing_token })
}

/// Tells the keeper how long the lock holds, if it was granted.
pub fn keep() {
    let (Some((lock, first)), Some(keeper)) = (HELD.get(), KEEPER.get()) else { return };
    // A short job ends before anything is due, and so needs no further thread.
    sleep(CHECK_INTERVAL.min(first.session_timeout / RENEWALS_PER_TIMEOUT));
    // Only the renewals wait for the servers.
    spawn(move || lock.renew(*first, keeper));
    lock.keep_checking(keeper);
}

/// Reports a loss that the job has outrun. Otherwise records the key, if there is one.
pub fn record() -> Result<RecordReply> {
    let Some((lock, _)) = HELD.get() else { return Ok(RecordReply::Done) };
    // The mount refuses the write if the lock is lost.
    let recorded = lock.key.as_ref().map(|key| lock.record(key));
    if !matches!(recorded, Some(Ok(())))
        && let Some(reason) = lock.loss()
    {
        return Ok(RecordReply::Lost(reason.into()));
    }
    recorded.unwrap_or(Ok(())).map(|()| RecordReply::Done)
}

/// Unlike a close, this returns only when others can get the lock.
pub fn release() -> Result<()> {
    HELD.get().map_or(Ok(()), |(lock, _)| lock.file.unlock().to("release the lock"))
}

/// Sends the claims at and below a path.
pub fn list(request: link::Locks, replier: &Replier<link::Locks>) -> Result<Option<Claim>> {
    let path = Path::new(&request.0);
    // The check comes first: an open or a request could mean something else to another file.
    let (directory, name) = if path.is_dir() {
        (Directory::open(path)?, ".".into())
    } else {
        Directory::of_file(path)?
    };
    let top = File::open(directory.path().join(name)).to("open")?;
    if MountId::of(&top)? != directory.mount {
        return Err(Error::NotOnMount);
    }
    for claim in locks(&top).to("list the locks")? {
        replier.send(Some(claim));
    }
    Ok(None)
}

/// Returns when the keeper has exited. If `znode` has died, the keeper needs the notices until it has
/// ended the job.
pub fn wait_for_keeper() {
    if let Some(keeper) = KEEPER.get() {
        let _ = channel::receive::<()>(keeper, RecvFlags::empty());
    }
}

impl Lock {
    fn open(path: &Path, key: Option<String>) -> Result<Lock> {
        let (directory, name) = Directory::of_file(path)?;
        let status = directory.required_status()?;
        let path = directory.path().join(name);
        let flags = libc::O_CREAT | libc::O_NOFOLLOW;
        let file = File::options().read(true).custom_flags(flags).open(&path).to("open")?;
        // Another file can be bound over the name.
        if MountId::of(&file)? != directory.mount {
            return Err(Error::NotOnMount);
        }
        Ok(Lock { file, _directory: directory, path, status, key })
    }

    fn acquire(&self, request: &link::Lock, replier: &Replier<link::Lock>) -> Result<Attempt> {
        prepare_lock(&self.file, &request.program, request.limit).to("lock")?;
        if !self.take(request, replier)? {
            return Ok(Attempt::Over(LockReply::Conflict));
        }
        if let Some(key) = &self.key {
            // Opened anew, since another file may have taken the name during the wait.
            let content = std::fs::read(&self.path).to("read the keys")?;
            let is_executable = self.file.metadata().to("read the keys")?.mode() & 0o111 != 0;
            if (request.is_program || is_executable) && !content.is_empty() {
                return Err(NotAKeyList.into());
            }
            if Keys::read(&content)?.contains(key) {
                // The close releases it too.
                let _ = self.file.unlock();
                return Ok(Attempt::Over(LockReply::Skipped));
            }
            access(&self.path, AccessFlags::W_OK).to("record a key")?;
        }
        // Side by side, so that they share a round trip.
        std::thread::scope(|scope| {
            let token = scope.spawn(|| fencing_token(&self.file));
            let confirmation = self.confirm()?;
            let token = token.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            Ok(Attempt::Confirmed(confirmation, token.to("confirm the lock")?))
        })
    }

    /// Returns false if another process holds the lock, and the deadline has passed.
    fn take(&self, request: &link::Lock, replier: &Replier<link::Lock>) -> Result<bool> {
        let (at_once, operation) = if request.is_shared {
            (FlockOperation::NonBlockingLockShared, FlockOperation::LockShared)
        } else {
            (FlockOperation::NonBlockingLockExclusive, FlockOperation::LockExclusive)
        };
        // A free lock must be granted however near the deadline is.
        if let Some(deadline) = request.deadline {
            match self.flock(at_once) {
                Ok(()) => return Ok(true),
                Err(Errno::EWOULDBLOCK | Errno::ETIMEDOUT) if boot_time() < deadline => {}
                Err(Errno::EWOULDBLOCK) => return Ok(false),
                Err(errno) => return Err(errno).to("lock"),
            }
        }
        self.wait(operation, request.deadline, replier).map(|()| true)
    }

    fn flock(&self, operation: FlockOperation) -> nix::Result<()> {
        rustix::fs::flock(&self.file, operation)
            .map_err(|errno| Errno::from_raw(errno.raw_os_error()))
    }

    /// Waits in the queue. Reports a conflict at the deadline, but only if the servers answer: an
    /// outage must not look like another holder.
    fn wait(
        &self,
        operation: FlockOperation,
        deadline: Option<Duration>,
        replier: &Replier<link::Lock>,
    ) -> Result<()> {
        let (waiting, wait_ended) = mpsc::channel::<()>();
        if let Some(deadline) = deadline {
            let file = self.file.try_clone().to("wait for the lock")?;
            let replier = replier.try_clone().to("wait for the lock")?;
            let outlasts = move |time| wait_ended.recv_timeout(time) == Err(Timeout);
            spawn(move || {
                if outlasts(deadline.saturating_sub(boot_time()))
                    && ask_leader(&file).is_ok()
                    && outlasts(Duration::ZERO)
                {
                    replier.send(LockReply::Conflict);
                }
            });
        }
        let result = self.flock(operation).to("lock");
        drop(waiting);
        result
    }

    fn check(&self) -> Result<()> {
        check_lock(&self.file).to("confirm the lock")
    }

    /// Returns the reason if the lock is lost for certain.
    fn loss(&self) -> Option<&'static str> {
        match self.check() {
            Err(error) if error.is(Errno::ESTALE) => Some(BROKEN),
            Err(error) if error.is_of_dead_mount() => Some(MOUNT_ENDED),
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

    /// Never returns. If no confirmation arrives, the keeper ends the job.
    fn renew(&self, mut last: Confirmation, keeper: &OwnedFd) {
        loop {
            let due = last.asked_at + last.session_timeout / RENEWALS_PER_TIMEOUT;
            sleep(due.saturating_sub(boot_time()).max(RETRY_PAUSE));
            if let Ok(confirmation) = self.confirm() {
                channel::send(keeper, &confirmation.notice(), None);
                last = confirmation;
            }
        }
    }

    /// Returns when the lock is lost.
    fn keep_checking(&self, keeper: &OwnedFd) {
        loop {
            match self.check() {
                Err(error) if error.is(Errno::ESTALE) => {
                    return channel::send(keeper, &Notice::Lost(BROKEN.into()), None);
                }
                // A mount that stops waits for the job, and the session of a dead one has yet to expire.
                Err(error) if error.is_of_dead_mount() => {
                    channel::send(keeper, &Notice::Ending(MOUNT_ENDED.into()), None);
                }
                _ => {}
            }
            sleep(CHECK_INTERVAL);
        }
    }

    /// Rewrites the file in place. With `O_TRUNC`, a kill could commit an empty file.
    fn record(&self, key: &str) -> Result<()> {
        const ACTION: &str = "record the key";
        let mut options = File::options();
        options.read(true).write(true).create(true).custom_flags(libc::O_NOFOLLOW);
        let mut file = options.open(&self.path).to(ACTION)?;
        let mut old = Vec::new();
        file.read_to_end(&mut old).to(ACTION)?;

        let mut new = Keys::read(&old)?.with(key);
        let length = new.len();
        // With `-o sync`, the write is committed before the truncation.
        new.resize(length.max(old.len()), b'\n');
        file.write_all_at(&new, 0).to(ACTION)?;
        file.set_len(length as u64).to(ACTION)?;
        file.sync_all().to(ACTION)
    }
}

//! The process that makes all calls on the mount. Start with [`main`].
//!
//! Its standard input is the socket to the parent process. It closes the caller's other
//! descriptors, because a hung helper that kept a pipe open would make the pipe's reader hang too.
//! Each request gets a thread, so that the main thread is free to exit when the socket closes.

mod lock;
mod place;
mod register;
mod watch;
mod write;

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getppid};
use znodefs_common::program::mount_table::is_of_dead_mount;

use super::link::{HELPER, Replier, Request, next_request};

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("not on a znodefs mount")]
    NotOnMount,
    #[error("{0}")]
    Refused(String),
    #[error("cannot {action}: {}", describe(*.errno))]
    Call { action: &'static str, errno: Errno },
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn errno(&self) -> Option<Errno> {
        match self {
            Error::Call { errno, .. } => Some(*errno),
            Error::NotOnMount | Error::Refused(_) => None,
        }
    }

    fn is(&self, errno: Errno) -> bool {
        self.errno() == Some(errno)
    }

    /// A revoked key counts too, since the host can get a new one.
    fn is_of_outage(&self) -> bool {
        self.is(Errno::ETIMEDOUT) || self.is(Errno::EKEYREVOKED)
    }

    fn is_of_dead_mount(&self) -> bool {
        self.errno().is_some_and(has_ended)
    }
}

/// A call that was under way when the mount ended fails with `ECONNABORTED`.
fn has_ended(errno: Errno) -> bool {
    is_of_dead_mount(errno) || errno == Errno::ECONNABORTED
}

fn describe(errno: Errno) -> &'static str {
    match errno {
        Errno::ETIMEDOUT => "no answer from the servers",
        Errno::ESTALE => {
            "Stale file handle (the caller may have lost a lock: see @status/problems)"
        }
        Errno::ENOTTY => "the mount is older than this znode (restart the mount)",
        _ if has_ended(errno) => "the mount has ended",
        _ => errno.desc(),
    }
}

/// Names what a failed call was for.
trait Context<T> {
    fn to(self, action: &'static str) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn to(self, action: &'static str) -> Result<T> {
        self.map_err(|error| {
            let errno = error.into().raw_os_error().map_or(Errno::EIO, Errno::from_raw);
            Error::Call { action, errno }
        })
    }
}

pub fn main() {
    let parent = getppid();
    HELPER.enter();
    let signals =
        SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT]);
    let _ = signals.thread_block();
    let Ok(signals) = SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK) else { return };

    loop {
        pass_signals_until_request(&signals, parent);
        let Some(((request, file), socket)) = next_request() else { break };
        if !matches!(request, Request::Lock(_) | Request::Record(_) | Request::Unlock(_)) {
            // An orphan would no longer be fenced with the caller.
            let _ = prctl::set_pdeathsig(Signal::SIGKILL);
        }
        std::thread::spawn(move || serve(request, file, socket));
    }
    lock::wait_for_keeper();
}

fn serve(request: Request, file: Option<OwnedFd>, socket: OwnedFd) {
    let file = file.ok_or(Errno::EBADF).to("receive a descriptor");
    match request {
        Request::Lock(request) => {
            Replier::serve(request, socket, |lock, replier| lock::hold(&lock, file?, replier));
            lock::keep();
        }
        Request::Record(request) => Replier::serve(request, socket, |_, _| lock::record()),
        Request::Unlock(request) => Replier::serve(request, socket, |_, _| lock::release()),
        Request::Check(request) => {
            Replier::serve(request, socket, |check, _| write::check(check.0.as_ref()));
        }
        Request::Store(request) => {
            Replier::serve(request, socket, |store, _| {
                write::store(store.0.as_ref(), &file?.into())
            });
        }
        Request::Watch(request) => Replier::serve(request, socket, watch::follow),
        Request::Wait(request) => Replier::serve(request, socket, |wait, replier| {
            watch::wait::until_met(wait.0.as_ref(), file?.into(), replier)
        }),
        Request::Locks(request) => Replier::serve(request, socket, lock::list),
        Request::CheckRegistration(request) => {
            Replier::serve(request, socket, |check, _| register::check(check.0.as_ref()));
        }
        Request::Register(request) => Replier::serve(request, socket, |register, replier| {
            register::keep(&register, &file?.into(), replier)
        }),
    }
}

/// systemd sends SIGTERM to every process of a service, but the lock must last until the job has
/// handled the signal.
fn pass_signals_until_request(signals: &SignalFd, parent: Pid) {
    let requests = io::stdin();
    let mut sources =
        [requests.as_fd(), signals.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    while sources[0].any() == Some(false) {
        let _ = poll(&mut sources, PollTimeout::NONE);
        while let Ok(Some(received)) = signals.read_signal() {
            if getppid() == parent {
                let _ = kill(parent, Signal::try_from(received.ssi_signo.cast_signed()).ok());
            }
        }
    }
}

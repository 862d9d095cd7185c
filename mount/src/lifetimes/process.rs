//! The processes behind `@pid=N`: checks who may name one, and detects when it ends. PIDs are those
//! of this process's PID namespace.

use std::os::fd::{FromRawFd, OwnedFd};

use fuser::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::kernel::caller::{Caller, field, read_proc};

/// A process, identified by its pidfd even if its PID is reused.
#[derive(Debug)]
pub(crate) struct Process(AsyncFd<OwnedFd>);

impl Process {
    /// Opens the process with this PID. Must be called within a Tokio runtime.
    ///
    /// # Errors
    ///
    /// `ESRCH` if the process does not exist. `EPERM` if it belongs to another user and the caller
    /// is not root, or if the caller is in another PID namespace. `EMFILE` and the like if no
    /// descriptor is available.
    pub(crate) fn of_caller(caller: Caller, number: u32) -> Result<Process, Errno> {
        if !shares_our_namespace(caller.thread) {
            return Err(Errno::EPERM);
        }
        let pidfd = open(number)?;
        let status = read_proc(number, "status").ok_or(Errno::ESRCH)?;
        let owner = real_user(&status).ok_or(Errno::ESRCH)?;
        // The status read above is that of this process only if it is still running.
        if has_ended(&pidfd)? {
            return Err(Errno::ESRCH);
        }
        if caller.uid != 0 && caller.uid != owner {
            return Err(Errno::EPERM);
        }
        // SAFETY: the AsyncFd owns the descriptor, which stays open and unchanged as long as it
        // lives.
        let registered = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) };
        registered.map(Process).map_err(|error| errno_of(error.into()))
    }

    /// Waits until the process has ended, even if its parent has not waited for it.
    pub(crate) async fn ended(&self) {
        if let Err(error) = self.0.readable().await {
            // Only without a working runtime. Keep the znode: other clients may rely on it.
            tracing::error!(%error, "cannot wait for a process to exit");
            std::future::pending().await
        }
    }
}

fn open(number: u32) -> Result<OwnedFd, Errno> {
    // SAFETY: the call takes two numbers and accesses no memory.
    let result = unsafe { libc::syscall(libc::SYS_pidfd_open, number as libc::pid_t, 0) };
    if result >= 0 {
        // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
        return Ok(unsafe { OwnedFd::from_raw_fd(result as i32) });
    }
    Err(match errno_of(std::io::Error::last_os_error()) {
        errno @ (Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM | Errno::ENOSYS) => errno,
        // For a thread that is not a process, the error depends on the kernel.
        _ => Errno::ESRCH,
    })
}

fn errno_of(error: std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_i32)
}

fn has_ended(pidfd: &OwnedFd) -> Result<bool, Errno> {
    let mut polled = [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)];
    let ready =
        poll(&mut polled, PollTimeout::ZERO).map_err(|error| Errno::from_i32(error as i32))?;
    Ok(ready > 0)
}

/// Returns whether PIDs mean the same to a thread as to this process.
fn shares_our_namespace(thread: u32) -> bool {
    // The thread is 0 if it has no PID in our namespace.
    thread != 0
        && read_proc(thread, "status").as_deref().is_some_and(|status| namespaces(status) == 1)
}

/// Returns the number of nested PID namespaces in which a thread has a PID.
fn namespaces(status: &str) -> usize {
    // The line is missing in kernels without PID namespaces.
    field(status, "NSpid:").map_or(1, |numbers| numbers.split_whitespace().count())
}

fn real_user(status: &str) -> Option<u32> {
    field(status, "Uid:")?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};
    use std::time::Duration;

    use super::*;

    struct Sleeper(Child);

    impl Sleeper {
        fn start() -> Sleeper {
            Sleeper(Command::new("sleep").arg("1000").spawn().unwrap())
        }
    }

    impl Drop for Sleeper {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    fn caller(uid: u32) -> Caller {
        Caller { uid, gid: 0, thread: nix::unistd::gettid().as_raw() as u32 }
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_detected_before_its_parent_has_waited() {
        let mut sleeper = Sleeper::start();
        let process = Process::of_caller(caller(0), sleeper.0.id()).unwrap();
        let moment = Duration::from_millis(10);
        assert!(tokio::time::timeout(moment, process.ended()).await.is_err());
        sleeper.0.kill().unwrap();
        process.ended().await;
        assert_eq!(Process::of_caller(caller(0), sleeper.0.id()).unwrap_err(), Errno::ESRCH);
    }

    #[tokio::test]
    async fn only_processes_of_the_caller_can_be_named() {
        let sleeper = Sleeper::start();
        let own = nix::unistd::getuid().as_raw();
        assert!(Process::of_caller(caller(own), sleeper.0.id()).is_ok());
        let stranger = caller(own + 1);
        assert_eq!(Process::of_caller(stranger, sleeper.0.id()).unwrap_err(), Errno::EPERM);
        assert_eq!(Process::of_caller(caller(0), i32::MAX as u32).unwrap_err(), Errno::ESRCH);
        let elsewhere = Caller { thread: 0, ..caller(0) };
        assert_eq!(Process::of_caller(elsewhere, sleeper.0.id()).unwrap_err(), Errno::EPERM);
    }

    #[test]
    fn a_thread_in_a_nested_namespace_has_several_numbers() {
        assert_eq!(namespaces("Name:\tx\nNSpid:\t812\t5\n"), 2);
        assert_eq!(namespaces("Name:\tx\nNSpid:\t812\n"), 1);
        assert_eq!(real_user("Uid:\t1000\t0\t0\t0\n"), Some(1000));
    }
}

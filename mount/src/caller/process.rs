//! The processes behind `@pid=N`: checks who may name one, and detects when it ends. PIDs are those
//! of this process's PID namespace.

use std::os::fd::{AsFd, OwnedFd};

use fuser::Errno;
use nix::errno::Errno::{EMFILE, ENFILE, ENOMEM, ENOSYS};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{Caller, field, read_proc};
use crate::failure::{Failure, Result};
use crate::system::pidfd_open;

/// A process, identified by its pidfd even if its PID is reused.
#[derive(Debug)]
pub(crate) struct Process(AsyncFd<OwnedFd>);

impl Process {
    /// Opens the process with this PID for the znode at `path`.
    pub(crate) async fn of_caller(caller: Caller, number: u32, path: &str) -> Result<Process> {
        let opened = caller.inspect(move |caller| Some(Process::open(caller, number))).await;
        opened.unwrap_or(Err(Errno::EIO)).map_err(|errno| {
            let reason = match errno {
                Errno::ESRCH => format!("no process {number}"),
                Errno::EPERM => format!(
                    "process {number} does not belong to user {}, or the caller is in another pid \
                     namespace",
                    caller.uid
                ),
                _ => format!("cannot watch process {number}: {}", Failure::Plain(errno)),
            };
            Failure::explained(errno, path, reason)
        })
    }

    fn open(caller: Caller, number: u32) -> Result<Process, Errno> {
        // The thread is 0 if it has no PID in our namespace.
        if read_proc(caller.thread, "status").is_none_or(|status| namespaces(&status) != 1) {
            return Err(Errno::EPERM);
        }
        let pidfd = pidfd_open(Pid::from_raw(number as i32)).map_err(|errno| match errno {
            EMFILE | ENFILE | ENOMEM | ENOSYS => Errno::from_i32(errno as i32),
            // For a thread that is not a process, the error depends on the kernel.
            _ => Errno::ESRCH,
        })?;
        let owner = read_proc(number, "status").as_deref().and_then(real_user);
        // The status is that of this process only if it is still running.
        let ended = poll(&mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO);
        let owner = owner.filter(|_| ended == Ok(0)).ok_or(Errno::ESRCH)?;
        if caller.uid != 0 && caller.uid != owner {
            return Err(Errno::EPERM);
        }
        // SAFETY: the AsyncFd owns the descriptor, which stays open and unchanged as long as it
        // lives.
        let registered = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) };
        registered.map(Process).map_err(|error| std::io::Error::from(error).into())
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
        let process = Process::open(caller(0), sleeper.0.id()).unwrap();
        let moment = Duration::from_millis(10);
        assert!(tokio::time::timeout(moment, process.ended()).await.is_err());
        sleeper.0.kill().unwrap();
        process.ended().await;
        assert_eq!(Process::open(caller(0), sleeper.0.id()).unwrap_err(), Errno::ESRCH);
    }

    #[tokio::test]
    async fn only_processes_of_the_caller_can_be_named() {
        let sleeper = Sleeper::start();
        let own = nix::unistd::getuid().as_raw();
        assert!(Process::open(caller(own), sleeper.0.id()).is_ok());
        let stranger = caller(own + 1);
        assert_eq!(Process::open(stranger, sleeper.0.id()).unwrap_err(), Errno::EPERM);
        assert_eq!(Process::open(caller(0), i32::MAX as u32).unwrap_err(), Errno::ESRCH);
        let elsewhere = Caller { thread: 0, ..caller(0) };
        assert_eq!(Process::open(elsewhere, sleeper.0.id()).unwrap_err(), Errno::EPERM);
    }

    #[test]
    fn a_thread_in_a_nested_namespace_has_several_numbers() {
        assert_eq!(namespaces("Name:\tx\nNSpid:\t812\t5\n"), 2);
        assert_eq!(namespaces("Name:\tx\nNSpid:\t812\n"), 1);
        assert_eq!(real_user("Uid:\t1000\t0\t0\t0\n"), Some(1000));
    }
}

//! Forks a helper or a keeper without exec. Running the program again would be simpler, but loading
//! it is the largest part of the cost of a lock, and limits the throughput of a contended lock.
//!
//! The child has only the calling thread, and other threads may have held a mutex at the fork. The
//! C library resets its own mutexes, so the child may allocate. It may start threads if no thread
//! was starting or exiting at the fork. It must not use the log or the async runtime.

use std::io;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::panic::{AssertUnwindSafe, catch_unwind};

use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, signal};
use nix::unistd::{ForkResult, Pid, setpgid};
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use znodefs_common::program::helper::Helper;
use znodefs_common::program::is_ignored;

use super::process_tree::numbers_in;

/// Scripts use the descriptors up to 9 for themselves.
const INHERITED_DESCRIPTOR_MIN: i32 = 10;

/// Runs `main` in a new process and process group, where no signal from the terminal or a cancelled
/// script reaches it. As after exec, it has no signal handler, and only [`inheritable`] descriptors.
pub fn fork(kind: Helper, main: impl FnOnce()) -> io::Result<Pid> {
    if !std::fs::exists("/proc/self/fd")? {
        return Err(io::Error::other("/proc is not mounted"));
    }
    znodefs_common::program::log::wait_for_thread();
    // Our handlers would tell our runtime of the copy's signals.
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    // SAFETY: the child keeps to the header's rule, and never returns into our frames.
    let child = match unsafe { nix::unistd::fork() } {
        Ok(ForkResult::Parent { child }) => Ok(child),
        Err(errno) => Err(errno.into()),
        Ok(ForkResult::Child) => {
            let _ = catch_unwind(AssertUnwindSafe(|| {
                detach();
                rename(kind);
                let _ = mask.thread_set_mask();
                main();
            }));
            exit()
        }
    };
    mask.thread_set_mask()?;
    child
}

/// Ends a copy, without flushing the buffers that it shares with `znode`.
pub fn exit() -> ! {
    // SAFETY: it has no precondition.
    unsafe { libc::_exit(0) }
}

/// Returns a duplicate that a copy and its programs keep.
pub fn inheritable(descriptor: impl AsFd) -> io::Result<OwnedFd> {
    let copy = fcntl_dupfd_cloexec(descriptor, INHERITED_DESCRIPTOR_MIN)?;
    fcntl_setfd(&copy, FdFlags::empty())?;
    Ok(copy)
}

/// Lets a copy give up the caller's descriptors and directory, which would keep pipes open and mounts
/// busy. Each close may wait for a mount.
pub fn close_all_but(kept: &[Option<RawFd>]) -> io::Result<()> {
    close(numbers_in("/proc/self/fd").into_iter().filter(|fd| !kept.contains(&Some(*fd))));
    std::env::set_current_dir("/")
}

/// Closes descriptors that a copy has inherited.
pub fn close(descriptors: impl Iterator<Item = RawFd>) {
    for descriptor in descriptors {
        // SAFETY: these descriptors are inherited, and nothing in this process uses them.
        unsafe { libc::close(descriptor) };
    }
}

fn detach() {
    let _ = setpgid(Pid::this(), Pid::this());
    for caught in Signal::iterator().filter(|caught| !is_ignored(*caught)) {
        // SAFETY: SIG_DFL runs no handler.
        let _ = unsafe { signal(caught, SigHandler::SigDfl) };
    }
    for descriptor in numbers_in("/proc/self/fd") {
        // SAFETY: the owners of these descriptors are in frames that this process never returns to.
        unsafe {
            if libc::fcntl(descriptor, libc::F_GETFD) == libc::FD_CLOEXEC {
                libc::close(descriptor);
            }
        }
    }
}

/// Replaces the name and the command line, so that `pkill -f JOB` does not hit this process.
fn rename(kind: Helper) {
    let _ = nix::sys::prctl::set_name(kind.name);
    if let Ok(Stat { arg_start: Some(start), arg_end: Some(end), .. }) =
        Stat::from_file("/proc/self/stat")
        && 0 < start
        && start < end
    {
        let length = (end - start) as usize;
        let line = std::ptr::with_exposed_provenance_mut::<u8>(start as usize);
        // SAFETY: the kernel has put the arguments there, on the stack. They were copied when they were
        // parsed, and the last byte stays NUL.
        unsafe {
            line.write_bytes(0, length);
            line.copy_from(kind.title.as_ptr(), kind.title.len().min(length - 1));
        }
    }
}

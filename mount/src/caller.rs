//! Information about the process that has caused a FUSE request, for which the kernel reports only
//! a thread ID. This is the only module that reads `/proc`; other modules use
//! [`processes::Processes`].
//!
//! A read of `/proc` can block on the inspected process. It must therefore go through
//! [`processes::inspect`], and must never run on a thread that serves requests or while a mutex is
//! held. [`execve`] explains which reads can block, and how a deadlock with a close is avoided.
//!
//! # Decisions that depend on the caller
//!
//! Do not extend this list: any heuristic that is right for one program is wrong for another. Fix a
//! bug by using the state of the file instead of the identity of the caller, or by narrowing one of
//! the heuristics below.
//!
//! | the mount inspects | to decide | in |
//! |---|---|---|
//! | *name and arguments* | | |
//! | `mkdir` without `-p` | to hide a directory from the loser of a race | `ops/cacheable/mkdir_race.rs` |
//! | `mkdir -p`, `install` | that a creation in an area is not a lock, and that one with `@eph` is not rolled back | `ops/area.rs`, `ops/create.rs` |
//! | `cp`, `mv`, `tar`, `rsync`, and which operand is their target | that a creation in an area is not a lock, and that a copied name has no suffix | `ops/area.rs`, `ops/create.rs` |
//! | `flock` | that it may not open a directory | `ops/locking/pitfalls.rs` |
//! | `mkdir` or `ln` as the child of a shell | which process a lock without a PID fences | `ops/area/taker.rs` |
//! | `rm`, `rmdir`, `unlink`, and their operands | that a lost lock is given back | `caller/system_call.rs`, `caller/program.rs` |
//! | `rm -r` with the directory open | that a lost lock directory is given back | `ops/lifetimes.rs` |
//! | a shell with a descriptor numbered 10 or higher | that a child has only saved its output during a redirection | `caller/output.rs` |
//! | a shell that writes through a descriptor | that only its last close completes the file | `files/closes.rs` |
//! | the program, or the script that runs `mkdir`, `flock` or `sudo` | the name shown in locks, logs and `@status/problems` | `caller/locks.rs`, `ops/locking.rs`, `locks/refusals.rs` |
//! | *descriptors* | | |
//! | a file that is open only as descriptor 1 or 2 | that only the last close commits | `files/closes.rs` |
//! | a new child with the file as its output | that the child is the opener | `files/closes.rs` |
//! | the opener, and its last descriptor | which call commits, and who gets the error | `files/commit.rs` |
//! | the opener, or descriptors 0 to 9 | which size `stat` shows | `files/length.rs` |
//! | the opener, its main thread and offset | when a reader gets a newer value | `ops/files/unread.rs` |
//! | the thread with a lease on the page cache | which readers have to wait | `fuse/page_leases.rs` |
//! | the processes that have a locked file open | the holder and the end of a file lock | `locks/holder.rs` |
//! | *system call* | | |
//! | the command of `fcntl` | the owner of a file lock | `ops/locking.rs` |
//! | `unlink` or `rmdir` | to return a placeholder for a lost lock; to forget the TTL of an expired file | `ops/lifetimes.rs`, `ops/lock_znode/late_cleanup.rs` |
//! | path or descriptor, and the thread's recent calls | whether `ESTALE` makes the kernel retry | `ops/estale.rs` |
//! | a call that only creates | `EEXIST` for a private lock | `ops/area.rs` |
//! | a call that finds a lost lock gone without writing to it, or tries to remove another user's lock, followed by a new lock of the same type | that the holder has cleaned up (wrong if it ignores the result) | `ops/area/next_job.rs` |
//! | a failed call that removes or writes; `rm` and its operands | whether `@status/problems` names a lock | `ops/lock_znode/failed_calls.rs` |
//! | *ancestry* | | |
//! | the ancestors, with a grace period of one second | the holder of a lock, whom its fence stops, and which output is written under it | `locks/holder.rs`, `locks/fences.rs` |
//! | a written number that is an ancestor's PID | that a lock ends with that process, and that its file is committed while it is open | `ops/area/pid_file.rs` |
//! | the exclusive creator of `@eph` or `@ttl`, its parent and later children | that `-o hard` drops data whose commit an outage has delayed | `locks/unfenced.rs` |
//! | the ancestors of a remover | whose files `rmdir` commits | `ops/remove.rs` |
//! | the orphans in the process group that holds a lock in an area, including those that the keeper of `znode` has adopted | that the lock passes to them | `ops/lock_znode.rs` |
//! | local locks, bind mounts | warnings | `caller/locks.rs`, `caller/mounts.rs` |
//! | *facts, not heuristics* | | |
//! | PID 1 and its root, a PID outside the namespace, an exit, a signal that is certainly pending | whether a call waits | `fuse/hard_mount.rs`, `caller/signals.rs` |
//! | an empty command line, after a read has waited for a second | to stop waiting for a process in execve(2) | `caller/execve.rs` |
//! | groups, capabilities, namespaces | permissions, and the process of `@pid=` | `ops/access.rs`, `caller/process.rs` |
//! | the mount's own helper | that a call only replays an event | `fuse/replay.rs` |

pub(crate) mod descriptors;
mod execve;
pub(crate) mod interrupt;
pub(crate) mod locks;
pub(crate) mod mounts;
pub(crate) mod namespaces;
pub(crate) mod output;
pub(crate) mod process;
pub(crate) mod processes;
pub(crate) mod program;
pub(crate) mod signals;
mod system_call;
mod thread;

use std::fs::File;
use std::io::Read;
use std::sync::{LazyLock, Once};

use nix::errno::Errno;
use nix::unistd::Pid;
use procfs_core::process::{Stat, Status};
use procfs_core::{FromBufRead, FromRead};
use serde::{Deserialize, Serialize};
use znodefs_mount_core::kernel::{NO_THREAD, RawPid, ThreadId};

/// The user, group and thread behind a request of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
    pub thread: ThreadId,
}

/// The capabilities(7) that override file permissions, with their numbers.
#[derive(Clone, Copy, Debug)]
pub enum Capability {
    Chown = 0,
    DacOverride = 1,
    DacReadSearch = 2,
    Fowner = 3,
}

impl Caller {
    pub fn of(request: &fuser::Request) -> Caller {
        // Only ID-mapped mounts lack the IDs, and the mount does not negotiate those.
        let [uid, gid] = [request.uid(), request.gid()].map(|id| id.unwrap_or(u32::MAX));
        Caller { uid, gid, thread: ThreadId(request.pid()) }
    }
}

/// Returns whether `/proc/TID` can describe a thread.
fn is_in_proc(thread: ThreadId) -> bool {
    /// Whether `/proc` belongs to our PID namespace. After `unshare --pid`, the PIDs in `/proc` are
    /// still those of the outer namespace.
    static IS_OURS: LazyLock<bool> = LazyLock::new(|| {
        let own = std::fs::read_link("/proc/self").unwrap_or_default();
        own.as_os_str() == &*std::process::id().to_string()
    });
    thread != NO_THREAD && *IS_OURS
}

/// Opens a file in `/proc/TID`.
fn open_proc(thread: ThreadId, name: &str) -> Option<File> {
    if !is_in_proc(thread) {
        return None;
    }
    File::open(format!("/proc/{thread}/{name}")).ok()
}

/// Reads a file in `/proc/TID`. The name of the thread in it may be invalid UTF-8, since the kernel
/// cuts it after 15 bytes.
fn read_proc(thread: ThreadId, name: &str) -> Option<String> {
    // Files in `/proc` report no size, so a buffer that grows from nothing takes six reads.
    let mut bytes = Vec::with_capacity(4096);
    // Without `take`, `read_to_end` would make system calls for the size and the position first.
    open_proc(thread, name)?.take(u64::MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn stat_of(thread: ThreadId) -> Option<Stat> {
    let text = execve::unless_avoided(&[thread], || read_proc(thread, "stat"))??;
    Stat::from_read(text.as_bytes()).ok()
}

fn status_of(thread: ThreadId) -> Option<Status> {
    Status::from_buf_read(read_proc(thread, "status")?.as_bytes()).ok()
}

/// Returns whether the main thread of a process has exited. Other threads may be left.
pub(crate) fn has_begun_to_exit(process: ThreadId) -> bool {
    status_of(process).is_some_and(|status| status.state.starts_with('Z'))
}

/// Returns a text that differs after each start of the machine.
pub(crate) fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Returns the seconds after which the kernel aborts a FUSE mount that has not answered a request, if
/// the administrator has set a limit (Linux 6.15).
pub(crate) fn request_timeout_seconds() -> Option<u32> {
    let read = |name| {
        let text = std::fs::read_to_string(format!("/proc/sys/fs/fuse/{name}_request_timeout"));
        text.ok()?.trim().parse().ok().filter(|seconds| *seconds > 0)
    };
    ["default", "max"].into_iter().filter_map(read).min()
}

/// Warns, once, that a caller has no PID here or is hidden in `/proc`.
pub(crate) fn warn_invisible() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "cannot see a calling process: it cannot use @pid, and is not fenced if it loses a lock \
             (run the mount in the host's PID namespace, with a /proc that hides nothing; logged once)"
        );
    });
}

/// Returns the threads of a thread's process, oldest first.
fn threads_of(thread: ThreadId) -> Vec<ThreadId> {
    numbers_in(&format!("/proc/{thread}/task")).map(ThreadId).collect()
}

fn numbers_in(directory: &str) -> impl Iterator<Item = u32> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns a path that leads to a file that this process has open.
pub(crate) fn own_descriptor_path(file: &impl std::os::fd::AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Returns whether a thread belongs to a process. This takes a fraction of the time of reading
/// `/proc`.
pub(crate) fn is_thread_of(process: RawPid, thread: ThreadId) -> bool {
    // SAFETY: signal 0 is not sent, only its target is looked up.
    let result = unsafe { libc::syscall(libc::SYS_tgkill, process, thread.0, 0) };
    // EPERM: the thread was found, but belongs to another user.
    result == 0 || Errno::last() == Errno::EPERM
}

/// Returns whether a thread exists, even if `/proc` hides it (hidepid).
pub(crate) fn exists(thread: ThreadId) -> bool {
    thread != NO_THREAD
        && nix::sys::signal::kill(Pid::from_raw(thread.0 as i32), None) != Err(Errno::ESRCH)
}

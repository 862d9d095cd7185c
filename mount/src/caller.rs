//! Facts about the process behind a request, of which the kernel only reports the thread. This is
//! the only reader of `/proc`. Such a read can wait for the process, so the mount makes it through
//! [`Caller::inspect`], never on a thread that serves requests or while it holds a mutex. [`execve`]
//! says which reads wait, and what keeps them from deadlocking with a close.
//!
//! # Where the mount depends on who calls
//!
//! **This list is closed.** A guess about a program is wrong for some other program. Mend a fault
//! with a fact about files, or by narrowing a guess below.
//!
//! | the mount looks at | to decide | in |
//! |---|---|---|
//! | **name and arguments** | | |
//! | `mkdir` without `-p` | to hide a directory from the loser of a race | `ops/cacheable/mkdir_race.rs` |
//! | `mkdir -p`, `install` | that a creation in an area is not a lock, and that one with `@eph` is not taken back | `ops/area.rs`, `ops/create.rs` |
//! | `cp`, `mv`, `tar`, `rsync`, and their last operand | that a creation in an area is not a lock, and that a copied name has no suffix | `ops/area.rs`, `ops/create.rs` |
//! | `flock` | that it may not open a directory | `ops/locking/pitfalls.rs` |
//! | `mkdir` or `ln` below a shell | whom a lock without a PID fences | `ops/area/taker.rs` |
//! | `rm`, `rmdir`, `unlink`, and their operands | that a lost lock is given back | `caller/system_call.rs`, `caller/program.rs` |
//! | `rm -r` with the directory open | the same for a lock directory | `ops/lifetimes.rs` |
//! | a shell with a descriptor from 10 up | that its child has only moved its output | `caller/output.rs` |
//! | a shell that writes through a descriptor | that only its last close completes the file | `files/closes.rs` |
//! | the program, or the script behind `mkdir` or `sudo` | names in locks, logs and problems | `caller/locks.rs`, `locks/refusals.rs` |
//! | **descriptors** | | |
//! | a file that is only descriptor 1 or 2 | that only the last close commits | `files/closes.rs` |
//! | a new child with the file as its output | that the child is the opener | `files/closes.rs` |
//! | the opener, and its last descriptor | which call commits, and who gets the error | `files/policy.rs` |
//! | the opener, or descriptors 0 to 9 | which size `stat` shows | `files/length.rs` |
//! | the opener, its main thread and offset | when a reader gets a newer value | `ops/files/unread.rs` |
//! | the thread with a lease on the pages | who waits for whom | `fuse/page_leases.rs` |
//! | who has a locked file open | the holder and the end of a file lock | `locks/holder.rs` |
//! | **system call** | | |
//! | the command of `fcntl` | the owner of a file lock | `ops/locking.rs` |
//! | `unlink` or `rmdir` | the placeholder of a lost lock; that an expired file is not missed | `ops/lifetimes.rs`, `ops/lock_znode/given_back.rs` |
//! | path or descriptor, and the thread's recent calls | whether `ESTALE` makes the kernel retry | `ops/estale.rs` |
//! | a call that only creates | `EEXIST` for a private lock | `ops/area.rs` |
//! | a call that finds a lost lock gone and does not write it, or removes another user's; then a new lock of its type | that the holder has cleaned up; wrong if it ignores the result | `ops/area/next_job.rs` |
//! | a failed call that removes or writes; `rm` and its operands | whether `@status/problems` names a lock | `ops/lock_znode/failed_calls.rs` |
//! | **ancestry** | | |
//! | ancestors, with a second of grace | holder, fence, and output under a lock | `locks/holder.rs`, `locks/fences.rs` |
//! | a written number that is an ancestor's PID | that a lock ends with that process, and that its file is committed while it is open | `ops/area/pid_file.rs` |
//! | the exclusive creator of `@eph` or `@ttl`, its parent and later children | that `-o hard` drops kept data | `locks/unfenced.rs` |
//! | the ancestors of a remover | whose files `rmdir` commits | `ops/remove.rs` |
//! | the orphans in the process group of a lock in an area | that the lock passes to them | `ops/lock_znode.rs` |
//! | local locks, bind mounts | warnings | `caller/locks.rs`, `caller/mounts.rs` |
//! | **facts** | | |
//! | PID 1, an invisible PID, an exit, a signal that the thread certainly has | whether a call waits | `fuse/hard_mount.rs`, `caller/signals.rs` |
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

use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, Once};

use nix::errno::Errno;
use nix::unistd::Pid;
use procfs_core::process::{Stat, Status};
use procfs_core::{FromBufRead, FromRead};
use serde::{Deserialize, Serialize};
use znodefs_mount_core::kernel::{InodeNo, NO_PROCESS, NO_THREAD, RawPid, ThreadId};

use crate::kernel::system::share_descriptors;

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

    /// Returns a caller of whom only the thread or process is known.
    pub(crate) fn of_thread(thread: ThreadId) -> Caller {
        Caller { uid: 0, gid: 0, thread }
    }

    pub(crate) fn of_process(process: RawPid) -> Caller {
        Caller::of_thread(ThreadId::main_of(process))
    }

    /// Runs a function that reads `/proc` on a blocking thread.
    pub(crate) async fn inspect<T: Default + Send + 'static>(
        self,
        read: impl FnOnce(Caller) -> T + Clone + Send + 'static,
    ) -> T {
        self.inspect_avoiding(Vec::new(), read).await
    }

    /// Like [`Caller::inspect`] for the caller of a `FLUSH`, which may be in execve(2).
    pub(crate) async fn inspect_closer<T: Default + Send + 'static>(
        self,
        read: impl FnOnce(Caller) -> T + Clone + Send + 'static,
    ) -> T {
        self.inspect_avoiding(vec![self.thread], read).await
    }

    async fn inspect_avoiding<T: Default + Send + 'static>(
        self,
        avoided: Vec<ThreadId>,
        read: impl FnOnce(Caller) -> T + Clone + Send + 'static,
    ) -> T {
        if !exists(self.thread) {
            return read(Caller { thread: NO_THREAD, ..self });
        }
        execve::run(avoided, move || read(self)).await
    }

    /// Returns whether the caller is a thread of a process.
    pub(crate) fn belongs_to(self, process: RawPid) -> bool {
        is_thread_of(process, self.thread)
    }

    /// Like [`Caller::process`], but first tries two guesses that need no `/proc`: the thread's own
    /// ID, and the PID that was found last.
    pub(crate) async fn find_process(self) -> RawPid {
        static LAST: AtomicU32 = AtomicU32::new(0);
        let guesses = [self.thread.as_pid(), LAST.load(Ordering::Relaxed)];
        if let Some(process) = guesses.into_iter().find(|guess| self.belongs_to(*guess)) {
            return process;
        }
        let process = self.inspect(|caller| caller.process()).await;
        LAST.store(process, Ordering::Relaxed);
        process
    }

    /// Returns the PID of the calling thread, or 0 if it is unknown.
    pub fn process(&self) -> RawPid {
        status_of(self.thread).map_or(NO_PROCESS, |status| status.tgid as RawPid)
    }

    /// Returns the PID of the caller's parent, or 0 if it is unknown.
    pub(crate) fn parent(&self) -> RawPid {
        status_of(self.thread).map_or(NO_PROCESS, |status| status.ppid as RawPid)
    }

    /// Returns the name of the calling program.
    pub(crate) fn command(&self) -> String {
        read_proc(self.thread, "comm").unwrap_or_default().trim_end().to_string()
    }

    /// Returns whether the caller belongs to a group, including supplementary ones.
    pub fn is_in_group(&self, gid: u32) -> bool {
        self.gid == gid || status_of(self.thread).is_some_and(|status| status.groups.contains(&gid))
    }

    /// Returns whether the caller has a capability for the files of a user, who must exist in the
    /// caller's user namespace.
    pub fn is_capable(&self, capability: Capability, owner: u32) -> bool {
        let users = || read_proc(self.thread, "uid_map").unwrap_or_default();
        // A line of `uid_map` is "inside outside count".
        let maps_owner = |line: &str| {
            let mut numbers = line.split_whitespace().skip(1).map(|text| text.parse::<u32>().ok());
            Some(owner.checked_sub(numbers.next()??)? < numbers.next()??)
        };
        status_of(self.thread).is_some_and(|status| status.capeff >> capability as u32 & 1 == 1)
            && users().lines().any(|line| maps_owner(line) == Some(true))
    }

    /// Returns whether the calling process has an open descriptor of this inode, as far as that can
    /// be determined. A descriptor that is being closed does not count.
    pub fn has_open(&self, inode: InodeNo) -> bool {
        self.find_open(inode).unwrap_or(true)
    }

    /// Like [`Caller::has_open`]; `None` if it is unknown.
    pub(crate) fn find_open(&self, inode: InodeNo) -> Option<bool> {
        match descriptors::find(self.thread, inode, |_| true).ok()? {
            // Linux before 5.14 does not show the inode.
            Some(open) => open.inode.map(|_| true),
            None => Some(false),
        }
    }

    /// Returns whether the calling process has a descriptor of this inode at this offset.
    pub(crate) fn is_at(&self, inode: InodeNo, offset: u64) -> bool {
        let found = descriptors::find(self.thread, inode, |open| open.position == Some(offset));
        matches!(found, Ok(Some(_)))
    }

    /// Returns whether no thread of this process has the inode open any more.
    pub(crate) fn has_closed(&self, inode: InodeNo) -> bool {
        // Threads usually share their descriptors, and one scan then covers them all.
        let mut scanned = None;
        let has_closed = |thread| {
            let shares = |other| {
                execve::unless_avoided(&[other, thread], || share_descriptors(other, thread))
            };
            if scanned.and_then(shares) == Some(true) {
                return true;
            }
            scanned = Some(thread);
            Caller::of_thread(thread).find_open(inode) == Some(false)
        };
        let threads = threads_of(self.thread);
        !exists(self.thread) || !threads.is_empty() && threads.into_iter().all(has_closed)
    }

    /// Returns whether a shell may have redirected output of the caller to this inode: one of the
    /// descriptors 0 to 9 has it open only for writing.
    pub fn is_redirected_to(&self, inode: InodeNo) -> bool {
        let mut low = (0..10).filter_map(|number| descriptors::read(self.thread, number));
        is_in_proc(self.thread)
            && low
                .any(|open| open.inode == Some(inode) && open.access_mode() == Some(libc::O_WRONLY))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn supplementary_groups_count() {
        let caller =
            Caller { uid: 1, gid: u32::MAX, thread: ThreadId::main_of(std::process::id()) };
        assert!(
            nix::unistd::getgroups().unwrap().iter().all(|gid| caller.is_in_group(gid.as_raw()))
        );
        assert!(!caller.is_in_group(u32::MAX - 1));
        assert!(Caller { uid: 1, gid: 5, thread: NO_THREAD }.is_in_group(5));
        assert!(!Caller { uid: 1, gid: 5, thread: NO_THREAD }.is_in_group(4));
    }

    #[test]
    fn the_process_of_a_thread_is_its_thread_group() {
        let main = std::process::id();
        let thread = nix::unistd::gettid().as_raw() as u32;
        assert_ne!(thread, main, "tests run on threads of their own");
        assert!(
            is_thread_of(main, ThreadId::main_of(main))
                && !is_thread_of(thread, ThreadId::main_of(thread))
                && !is_thread_of(0, ThreadId(0))
        );
        assert_eq!(Caller { uid: 0, gid: 0, thread: ThreadId::main_of(thread) }.process(), main);
        assert_eq!(Caller { uid: 0, gid: 0, thread: ThreadId::main_of(main) }.process(), main);
        assert_eq!(Caller { uid: 0, gid: 0, thread: NO_THREAD }.process(), 0);
    }

    #[test]
    fn a_thread_whose_name_is_cut_inside_a_character_has_a_process() {
        nix::sys::prctl::set_name(c") Z:\n(обработчик").unwrap();
        let thread = nix::unistd::gettid().as_raw() as u32;
        assert_eq!(
            stat_of(ThreadId::main_of(thread)).unwrap().ppid,
            nix::unistd::getppid().as_raw()
        );
        assert_eq!(
            Caller { uid: 0, gid: 0, thread: ThreadId::main_of(thread) }.process(),
            std::process::id()
        );
    }

    #[test]
    fn an_open_file_is_found_until_it_is_closed() {
        use std::os::unix::fs::MetadataExt;
        let caller =
            Caller { uid: 0, gid: 0, thread: ThreadId(nix::unistd::gettid().as_raw() as u32) };
        let file = tempfile::tempfile().unwrap();
        let inode = file.metadata().unwrap().ino();
        assert!(caller.has_open(InodeNo(inode)));
        drop(file);
        assert!(!caller.has_open(InodeNo(inode)));
    }
}

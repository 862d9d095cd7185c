//! What locks must know about processes, behind a trait so that the simulator can bring its own.
//! [`super::process::Proc`] is the real one.

use std::sync::Arc;
use std::time::Duration;

use fuser::Errno;
use znodefs_mount_core::kernel::{RawPid, ThreadId};
use znodefs_mount_core::process::{Job, Opening, ProcessId};

use super::descriptors::Scans;
use super::{Caller, execve};
use crate::kernel::Waiting;

/// A system call that removes the last name of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalCall {
    Unlink,
    Rmdir,
}

/// The processes of a machine. Unless it says otherwise, a method may wait for the process that it
/// asks about: call it through `inspect`.
pub trait Processes: Send + Sync + 'static {
    /// Returns whether the methods can block, as reads of `/proc` do. If not, they need no blocking
    /// thread.
    fn may_wait(&self) -> bool;

    /// Returns the time since the machine started. Never waits.
    fn now(&self) -> Duration;

    /// Returns whether a thread belongs to the process with this PID. Never waits.
    fn is_thread_of(&self, pid: RawPid, thread: ThreadId) -> bool;

    /// Returns the process of a thread and its ancestors, nearest first; none for `NO_THREAD`.
    fn lineage(&self, thread: ThreadId) -> Vec<ProcessId>;

    fn runs(&self, process: ProcessId) -> bool;

    /// Returns all processes, oldest first.
    fn all(&self) -> Vec<ProcessId>;

    /// Returns how many open files a process has of the inode of `file` on a device, if known.
    fn count_open(&self, process: ProcessId, device: Option<u64>, file: Opening) -> Option<usize>;

    /// Returns true if the opener of `file` is known to have its inode open, and to share none of
    /// these open file descriptions with `process`.
    fn is_apart(&self, process: ProcessId, device: Option<u64>, file: Opening) -> bool;

    /// Like [`Processes::count_open`], but reuses the descriptors that earlier calls have read into
    /// `scans`. Stops counting at `enough`, which may save a scan.
    fn count_open_with(
        &self,
        _scans: &mut Scans,
        process: ProcessId,
        device: Option<u64>,
        file: Opening,
        enough: usize,
    ) -> Option<usize> {
        self.count_open(process, device, file).map(|count| count.min(enough))
    }

    /// Like [`Processes::is_apart`], but reuses the descriptors in `scans`.
    fn is_apart_with(
        &self,
        _scans: &mut Scans,
        process: ProcessId,
        device: Option<u64>,
        file: Opening,
    ) -> bool {
        self.is_apart(process, device, file)
    }

    /// Returns whether a thread requests a POSIX lock, as opposed to an OFD lock. The requests that
    /// the mount gets do not tell them apart.
    fn wants_process_lock(&self, thread: ThreadId) -> bool;

    /// Returns whether a thread is blocked in unlink(2) or rmdir(2); `None` for other calls, or if
    /// `/proc` does not show the call.
    fn removal_call(&self, _thread: ThreadId) -> Option<RemovalCall> {
        None
    }

    /// Returns whether a thread is known to be in a system call that takes a path, such as stat(2)
    /// as opposed to fstat(2).
    fn has_path_argument(&self, _thread: ThreadId) -> bool {
        false
    }

    /// Returns whether a thread waits in a call that creates a name without opening it, such as
    /// mkdir(2), if that can be seen.
    fn only_creates(&self, _thread: ThreadId) -> Option<bool> {
        None
    }

    /// Returns whether a thread is known to be in a read-only system call that takes a path, such
    /// as stat(2).
    fn only_reads(&self, _thread: ThreadId) -> bool {
        false
    }

    /// Returns whether a thread is known to be in a system call that creates a path, opens it for
    /// writing, or sets its attributes.
    fn writes_at_path(&self, thread: ThreadId) -> bool {
        self.only_creates(thread) == Some(true)
    }

    /// Returns whether a thread's command line shows that it removes a name.
    fn is_removing(&self, thread: ThreadId, name: &str) -> bool;

    /// Returns the process that has this PID in the caller's PID namespace.
    ///
    /// # Errors
    ///
    /// `ESRCH` without one; `EPERM` if it belongs to another user or the caller is invisible.
    fn find(&self, caller: Caller, pid: RawPid) -> Result<ProcessId, Errno>;

    /// Returns the process group of a script, in which its background jobs stay.
    fn job_of(&self, _script: ProcessId) -> Option<Job> {
        None
    }

    /// Returns a background job that runs on after its script has exited.
    fn find_orphan(&self, _job: Job) -> Option<ProcessId> {
        None
    }

    /// Returns a future that waits until a process has ended, even as a zombie.
    fn watch(&self, process: ProcessId) -> Result<Waiting<()>, Errno>;
}

/// Runs a function that asks about processes, on a blocking thread if necessary.
pub(crate) async fn inspect<T: Default + Send + 'static>(
    processes: &Arc<dyn Processes>,
    ask: impl FnOnce(&dyn Processes) -> T + Clone + Send + 'static,
) -> T {
    if !processes.may_wait() {
        return ask(&**processes);
    }
    let processes = processes.clone();
    execve::run(Vec::new(), move || ask(&*processes)).await
}

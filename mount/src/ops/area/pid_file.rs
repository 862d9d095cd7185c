//! Binds a lock in a lock area to the process whose PID is written into it. A wrong binding would
//! end the lock too early, so in unclear cases the lock lasts as long as the mount's session.

use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::{RawPid, ThreadId};
use znodefs_mount_core::locks::holder::Holder;
use znodefs_mount_core::locks::registry::Lock;
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::process::ProcessId;

use super::possible_lock;
use crate::caller::Caller;
use crate::caller::processes::{Processes, inspect};
use crate::files::FileHandle;
use crate::ops::{Filesystem, lock_znode};

/// The maximum length of a line with a PID and its padding.
const LINE_LENGTH_MAX: usize = 64;

/// How surely a number in a file is the PID of the lock's holder, judging by the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PidFileKind {
    /// The lock itself, or its file `pid`: the number names the holder.
    Main,
    /// A file such as `backup.pid` or `owner`. It may also name a worker of the holder.
    Other,
}

impl PidFileKind {
    fn in_directory(name: &str) -> Option<PidFileKind> {
        const WORDS: [&str; 7] =
            ["pid", "pidfile", "lockpid", "lock", "owner", "holder", "process"];
        let name = name.to_ascii_lowercase();
        let mut words = name.split(|letter: char| !letter.is_alphabetic());
        let kind = if name == "pid" { PidFileKind::Main } else { PidFileKind::Other };
        words.any(|word| WORDS.contains(&word)).then_some(kind)
    }
}

/// Returns the number that fills the first line of a value.
fn parse(value: &[u8]) -> Option<RawPid> {
    let line = value.split(|byte| matches!(byte, b'\n' | 0)).next()?;
    if line.len() > LINE_LENGTH_MAX {
        return None;
    }
    let digits = line.trim_ascii();
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    str::from_utf8(digits).ok()?.parse().ok()
}

/// What ends a lock: the exit of a process, or the end of the mount's session.
#[derive(Default)]
enum Binding {
    #[default]
    Unchanged,
    Process(ProcessId, Holder),
    Mount,
}

/// Decides to which process, if any, a lock is bound after a thread has written `pid` into it.
fn decide(
    processes: &dyn Processes,
    lock: &Lock,
    thread: ThreadId,
    pid: RawPid,
    kind: PidFileKind,
) -> Binding {
    let Holder::Nearest(creators) = &lock.holder else { return Binding::Unchanged };
    let bound = lock.znode().and_then(|znode| znode.process);
    let named = processes.find(as_root(thread), pid).ok();
    if named == bound {
        return Binding::Unchanged;
    }

    let writers = processes.lineage(thread);
    let holder = creators.iter().find(|creator| processes.runs(**creator));
    let is_by_holder = holder.is_some_and(|holder| writers.contains(holder));
    // A file may hold `1` as a count or a flag, and PID 1 is an ancestor of every writer. So 1
    // counts only if PID 1 itself writes it.
    let candidates = if pid == 1 { &writers[..writers.len().min(1)] } else { &writers };
    match named.filter(|process| candidates.contains(process)) {
        Some(process) if is_by_holder && creators.contains(&process) => {
            Binding::Process(process, Holder::of_creator(creators.clone(), named))
        }
        Some(process) if kind == PidFileKind::Main && (is_by_holder || bound.is_some()) => {
            Binding::Process(process, Holder::of_creator(writers, named))
        }
        // After `daemon & echo $! > lock/pid`, the lock must outlive the script.
        _ => Binding::Mount,
    }
}

/// Returns a thread as a caller who may name the process of any user.
fn as_root(thread: ThreadId) -> Caller {
    Caller { uid: 0, gid: 0, thread }
}

/// Returns this mount's lock in a lock area for which `file` may be the PID file: the file itself,
/// or its directory.
fn lock_with(fs: &Filesystem, file: &Inode) -> Option<(Lock, PidFileKind)> {
    let held = |Inode { path, znode, .. }: &Inode| {
        let lock = fs.locks.registry().held(path, &znode.stat).cloned()?;
        Metadata::of(&znode.acl).has_area_lock_mark.then_some(lock)
    };
    match held(file) {
        Some(lock) => Some((lock, PidFileKind::Main)),
        None => held(&fs.cache.inode(file.parent).ok()?).zip(PidFileKind::in_directory(&file.name)),
    }
}

/// Checks whether a write has put the PID of its writer, or of an ancestor, into a file that was created
/// exclusively. Others take such a lock file for stale while it is empty, so it is committed without a
/// close, in any directory.
pub(crate) async fn note_own_pid(
    fs: &Filesystem,
    thread: ThreadId,
    file: &FileHandle,
    bytes: &[u8],
) {
    let Some(pid) = parse(bytes).filter(|pid| *pid != 1) else { return };
    let is_own = inspect(&fs.locks.processes, move |processes| {
        let named = processes.find(as_root(thread), pid);
        named.is_ok_and(|named| processes.lineage(thread).contains(&named))
    });
    if is_own.await {
        file.state().pid_written();
        fs.committer.set_timer();
    }
}

/// Checks whether a write has put a PID into a lock. This cannot wait for the commit, when the
/// writer may have exited.
pub(crate) async fn note_write(fs: &Filesystem, thread: ThreadId, file: &FileHandle, offset: u64) {
    if offset <= LINE_LENGTH_MAX as u64
        && let Some(inode) = possible_lock(fs, file.inode)
    {
        let value = file.state().content();
        Box::pin(note_value(fs, thread, &inode, &value)).await;
    }
}

/// Binds or unbinds a lock in a lock area if the new value of a file or symbolic link is a PID.
pub(crate) async fn note_value(fs: &Filesystem, thread: ThreadId, file: &Inode, value: &[u8]) {
    let Some(pid) = parse(value) else { return };
    let Some((lock, kind)) = lock_with(fs, file) else { return };
    let processes = &fs.locks.processes;
    let fence = lock.fence.clone();

    let watched = match inspect(processes, move |processes| {
        decide(processes, &lock, thread, pid, kind)
    })
    .await
    {
        Binding::Unchanged => return,
        Binding::Process(process, holder) => {
            inspect(processes, move |processes| {
                Some((process, holder, processes.watch(process).ok()?))
            })
            .await
        }
        Binding::Mount => None,
    };
    let Some((process, holder, ended)) = watched else {
        return fs.locks.registry().unbind(fence.id);
    };

    let job = inspect(processes, move |processes| processes.job_of(process)).await;
    fs.locks.registry().bind(fence.id, process, job, holder, processes.now());
    lock_znode::end_with(fs, fence.id, ended);
    fs.committer.fence_truncations(thread, &fence).await;
}

/// Unbinds a lock directory from a holder that has removed its PID file, so that the directory
/// outlives the process. It may be a program's state directory, with the files of other jobs.
pub(crate) async fn note_removed(fs: &Filesystem, thread: ThreadId, file: &Inode) -> Option<()> {
    let (lock, _) = lock_with(fs, file)?;
    let bound = lock.znode()?.process?;
    let pid = parse(&fs.cache.lock().removed_content(file.number)?)?;
    let is_own = inspect(&fs.locks.processes, move |processes| {
        processes.find(as_root(thread), pid) == Ok(bound)
            && processes.lineage(thread).contains(&bound)
    });
    if !is_own.await {
        return None;
    }
    fs.locks.registry().fence_taker(lock.id(), bound);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_fills_the_first_line() {
        for value in ["42", "42\n", "        42\n", "0042\r\n", "42\nweb1\n", "42\0"] {
            assert_eq!(parse(value.as_bytes()), Some(42), "{value:?}");
        }
        for value in ["", "\n42", "+42", "42 files", "42.5", "web1:42", "99999999999"] {
            assert_eq!(parse(value.as_bytes()), None, "{value:?}");
        }
    }

    #[test]
    fn only_some_names_announce_a_pid() {
        assert_eq!(PidFileKind::in_directory("PID"), Some(PidFileKind::Main));
        for name in ["backup.pid", "pid.tmp", ".owner", "lock_pid"] {
            assert_eq!(PidFileKind::in_directory(name), Some(PidFileKind::Other), "{name}");
        }
        for name in ["count", "ppid", "rapid", "blocks"] {
            assert_eq!(PidFileKind::in_directory(name), None, "{name}");
        }
    }
}

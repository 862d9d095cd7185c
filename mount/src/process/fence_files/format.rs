//! The format of a fence file. A restarted mount of any later release must be able to read it: a
//! mount deletes a file that it cannot read, and that file's holder is then no longer fenced. So
//! these types must never change, and must not contain any type that the rest of the mount uses.
//! The encoding is bincode's standard one, in which only the order and types of fields matter.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::{holder, registry, table};
use znodefs_mount_core::process;

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct FenceFile {
    format: u32,
    path: String,
    holder: Holder,
    since: Duration,
    /// The open files with which the lock ends. They mean nothing to another process.
    handles: Vec<u64>,
    kind: LockKind,
}

/// For a fenced znode without a PID, the last process in `Nearest` is the one that took the lock.
#[derive(Serialize, Deserialize)]
enum Holder {
    Nearest(Vec<Process>),
    File(LockedFile),
    Owner(LockedFile, Process),
    Orphan(LockedFile, Option<Process>),
}

#[derive(Serialize, Deserialize)]
enum LockKind {
    File {
        inode: u64,
        owner: u64,
        range: (u64, u64),
    },
    Znode {
        requested: String,
        czxid: Option<i64>,
        process: Option<Process>,
        is_directory: bool,
        excludes: bool,
    },
}

#[derive(Serialize, Deserialize)]
struct LockedFile {
    device: Option<u64>,
    opening: Opening,
    locking: Opening,
}

#[derive(Serialize, Deserialize)]
struct Opening {
    inode: u64,
    thread: u32,
    time: Duration,
}

#[derive(Serialize, Deserialize)]
struct Process {
    pid: u32,
    started: Duration,
}

pub(super) fn encode(lock: &registry::Lock) -> Vec<u8> {
    let file = FenceFile {
        format: FORMAT,
        path: lock.path.clone(),
        holder: Holder::of(&lock.holder),
        since: lock.since,
        handles: lock.handles.iter().map(|handle| handle.0).collect(),
        kind: LockKind::of(&lock.kind),
    };
    bincode::serde::encode_to_vec(file, bincode::config::standard()).expect("plain data")
}

/// Returns `None` for a damaged file, or one of an unknown format.
pub(super) fn decode(bytes: &[u8]) -> Option<registry::StoredLock> {
    // A damaged length must not exhaust the memory.
    let config = bincode::config::standard().with_limit::<{ 4 << 20 }>();
    let (file, _): (FenceFile, _) = bincode::serde::decode_from_slice(bytes, config).ok()?;
    (file.format == FORMAT).then(|| registry::StoredLock {
        path: file.path,
        holder: file.holder.load(),
        since: file.since,
        kind: file.kind.load(),
    })
}

impl Holder {
    fn of(holder: &holder::Holder) -> Holder {
        use holder::Holder::{File, Nearest, Orphan, Owner};
        match *holder {
            Nearest(ref all) => Holder::Nearest(all.iter().copied().map(Process::of).collect()),
            File(file) => Holder::File(LockedFile::of(file)),
            Owner(file, process) => Holder::Owner(LockedFile::of(file), Process::of(process)),
            Orphan(file, process) => Holder::Orphan(LockedFile::of(file), process.map(Process::of)),
        }
    }

    fn load(self) -> holder::Holder {
        use holder::Holder::{File, Nearest, Orphan, Owner};
        match self {
            Holder::Nearest(all) => Nearest(all.into_iter().map(Process::load).collect()),
            Holder::File(file) => File(file.load()),
            Holder::Owner(file, process) => Owner(file.load(), process.load()),
            Holder::Orphan(file, process) => Orphan(file.load(), process.map(Process::load)),
        }
    }
}

impl LockKind {
    fn of(kind: &registry::LockKind) -> LockKind {
        match kind {
            registry::LockKind::File(key, range) => {
                LockKind::File { inode: key.inode.0, owner: key.owner, range: *range }
            }
            registry::LockKind::Znode(znode) => LockKind::Znode {
                requested: znode.requested.clone(),
                czxid: znode.czxid.map(|zxid| zxid.0),
                process: znode.process.map(Process::of),
                is_directory: znode.is_directory,
                excludes: znode.excludes,
            },
        }
    }

    fn load(self) -> registry::LockKind {
        match self {
            LockKind::File { inode, owner, range } => {
                registry::LockKind::File(table::LockKey { inode: InodeNo(inode), owner }, range)
            }
            LockKind::Znode { requested, czxid, process, is_directory, excludes } => {
                registry::LockKind::Znode(registry::LockZnode {
                    job: None,
                    requested,
                    czxid: czxid.map(znodefs_wire::Zxid),
                    process: process.map(Process::load),
                    is_directory,
                    is_link: None,
                    excludes,
                    is_registration: false,
                })
            }
        }
    }
}

impl LockedFile {
    fn of(holder::LockedFile { device, opening, locking }: holder::LockedFile) -> LockedFile {
        LockedFile { device, opening: Opening::of(opening), locking: Opening::of(locking) }
    }

    fn load(self) -> holder::LockedFile {
        let LockedFile { device, opening, locking } = self;
        holder::LockedFile { device, opening: opening.load(), locking: locking.load() }
    }
}

impl Opening {
    fn of(process::Opening { inode, thread, time }: process::Opening) -> Opening {
        Opening { inode: inode.0, thread: thread.0, time }
    }

    fn load(self) -> process::Opening {
        process::Opening {
            inode: InodeNo(self.inode),
            thread: ThreadId(self.thread),
            time: self.time,
        }
    }
}

impl Process {
    fn of(process::ProcessId { pid, started }: process::ProcessId) -> Process {
        Process { pid, started }
    }

    fn load(self) -> process::ProcessId {
        process::ProcessId { pid: self.pid, started: self.started }
    }
}

//! The kernel of one machine: the system calls of programs, and Linux's caches of the mount's
//! replies. The rules are those of `fs/fuse`, Linux 6.18:
//!
//! - A name is cached until it times out. Invalidating it waits for the lock of its directory, which
//!   is shared for lookups and exclusive for creations and removals.
//! - Attributes are cached until they time out, unless they were requested before their last
//!   invalidation.
//! - A listing is cached if the mount permits it and it was not invalidated while being read.
//! - Contents are not cached.
//! - After `ESTALE`, a call with a path is repeated once, and each of its names is looked up again.
//!   That does not hold for the lookup of the new name in mkdir(2), nor for fchdir(2).
//! - Half of the machines drop a known name after any error of its lookup, as Linux 6.12 does.

mod changes;
mod file_events;
mod files;
mod notified;
mod process;
pub mod processes;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use fuser::{Errno, FileAttr, FileType};
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, mpsc};
use znodefs_mount::harness::{
    Caller, HandleNo, InodeNo, ListingValidity, LookupOutcome, LookupReply, ROOT, ThreadId,
    Validity,
};

use super::clock::VirtualClock;
use super::mutations::Mutation;
use super::shared_random::SharedRandom;

pub use file_events::{EntryEvent, FileEvent};
pub use files::{OpenFile, ReadFile};
use notified::Notified;
pub use process::Process;
use processes::ProcessTree;

/// The expiry time of an entry that was never valid.
const NEVER: u64 = 0;

/// A cached name; a negative entry if it has no inode.
#[derive(Clone, Copy)]
struct Name {
    inode: Option<InodeNo>,
    until_us: u64,
}

struct Inode {
    generation: u64,
    /// The lookup count.
    lookups: u64,
    attributes: FileAttr,
    until_us: u64,
    version: u64,
    listing: Option<Vec<String>>,
    /// The number of invalidations of its listing.
    changes: u64,
    /// The number of references: open files, watches and pending calls.
    users: usize,
    /// Its directory and name after a rename, under which open files report their changes.
    renamed: Option<(InodeNo, String)>,
}

#[derive(Default)]
struct Caches {
    version: u64,
    names: BTreeMap<(InodeNo, String), Name>,
    inodes: BTreeMap<InodeNo, Inode>,
    /// By thread, where paths that begin with `.` start.
    working_directories: BTreeMap<ThreadId, InodeNo>,
    locks: BTreeMap<InodeNo, Arc<RwLock<()>>>,
    watchers: BTreeMap<InodeNo, Vec<mpsc::UnboundedSender<String>>>,
    /// The events of the directories that [`Machine::record`] watches.
    recorded: BTreeMap<InodeNo, Vec<(EntryEvent, String)>>,
    file_watchers: BTreeMap<(InodeNo, FileEvent), mpsc::UnboundedSender<()>>,
}

/// A machine's kernel.
pub struct Machine {
    pub processes: Arc<ProcessTree>,
    mounted: Mutex<Option<Arc<Process>>>,
    /// The process was replaced.
    replaced: Notify,
    last_request: AtomicU64,
    /// Each pending `RELEASE` of an ended process has a clone.
    releases: Arc<()>,
    drops_names_after_errors: bool,
    caches: Mutex<Caches>,
    clock: Arc<VirtualClock>,
    random: Arc<SharedRandom>,
    mutation: Option<Mutation>,
}

/// Holds inodes for the duration of a call.
struct Held<'a> {
    machine: &'a Machine,
    inodes: Vec<InodeNo>,
}

impl Held<'_> {
    fn add(&mut self, inode: InodeNo) {
        if let Some(known) = self.machine.caches.lock().inodes.get_mut(&inode) {
            known.users += 1;
            self.inodes.push(inode);
        }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        let mut caches = self.machine.caches.lock();
        for inode in &self.inodes {
            if let Some(known) = caches.inodes.get_mut(inode) {
                known.users -= 1;
            }
        }
    }
}

/// The origin of a lookup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Program(Caller),
    /// The replay helper.
    Helper,
}

fn split(path: &str) -> (&str, &str) {
    path.trim_start_matches('/').rsplit_once('/').unwrap_or(("", path.trim_start_matches('/')))
}

impl Machine {
    pub fn new(
        clock: Arc<VirtualClock>,
        random: Arc<SharedRandom>,
        mutation: Option<Mutation>,
    ) -> Arc<Machine> {
        let (mounted, caches) = (Mutex::default(), Mutex::default());
        let processes = Arc::new(ProcessTree::new(clock.clone(), random.clone(), mutation));
        Arc::new(Machine {
            processes,
            mounted,
            replaced: Notify::new(),
            last_request: AtomicU64::new(0),
            releases: Arc::default(),
            drops_names_after_errors: random.one_in(2),
            caches,
            clock,
            random,
            mutation,
        })
    }

    /// Mounts a file system.
    pub async fn mount(&self, process: Process) {
        let root = process.getattr(ROOT).await.expect("the root's attributes");
        self.replace(process);
        self.add_inode(
            LookupReply { attributes: root, generation: 0, as_of: None },
            Duration::ZERO,
            0,
        );
        self.caches.lock().inodes.get_mut(&ROOT).expect("added above").users = 1;
    }

    /// Frees the process and the machine, which refer to each other. No task may run afterwards.
    pub fn unmount(&self) {
        if let Some(process) = self.mounted.lock().take() {
            process.stop_listening();
        }
    }

    /// Sends further requests, and those that wait for locks, to another process.
    pub fn replace(&self, process: Process) {
        *self.mounted.lock() = Some(Arc::new(process));
        self.replaced.notify_waiters();
    }

    /// Returns the mount's process. A call is pending until the result is dropped.
    pub fn filesystem(&self) -> Arc<Process> {
        self.mounted.lock().clone().expect("mounted")
    }

    /// Returns the number of calls, without those that a successor would get again.
    pub fn pending_calls(&self) -> usize {
        let Some(process) = &*self.mounted.lock() else { return 0 };
        let calls = (Arc::strong_count(process) - 1).max(process.cacheable.pending());
        let releases = Arc::strong_count(&self.releases) - 1;
        let only_releases_wait = calls == releases && releases == process.cacheable.waiting();
        if only_releases_wait { 0 } else { calls }
    }

    /// Describes a contradiction within the mount, or between it and the kernel.
    pub fn disagreement(&self) -> Option<String> {
        let fs = self.mounted.lock().clone()?;
        let caches = self.caches.lock();
        // The mount also counts the lookups whose replies are on their way.
        let mut inodes = caches.inodes.iter().filter(|(number, _)| **number != ROOT);
        let lost = inodes.find(|(number, inode)| fs.lookups(**number) < inode.lookups);
        lost.map(|(number, _)| format!("the mount has lost lookups of inode {number}"))
            .or_else(|| fs.disagreement())
    }

    fn until(&self, kept: Duration) -> u64 {
        if kept.is_zero() { NEVER } else { self.clock.now_us() + kept.as_micros() as u64 }
    }

    fn held(&self) -> Held<'_> {
        Held { machine: self, inodes: Vec::new() }
    }

    fn lock_of(&self, directory: InodeNo) -> Arc<RwLock<()>> {
        self.caches.lock().locks.entry(directory).or_default().clone()
    }

    /// Records an inode from the mount, whose attributes were requested at a version.
    fn add_inode(&self, entry: LookupReply, kept: Duration, version: u64) -> InodeNo {
        let number = entry.inode();
        let caches = &mut *self.caches.lock();
        let inode = caches.inodes.entry(number).or_insert_with(|| Inode {
            generation: entry.generation,
            lookups: 0,
            attributes: entry.attributes,
            until_us: NEVER,
            version,
            listing: None,
            changes: 0,
            users: 0,
            renamed: None,
        });
        assert_eq!(inode.generation, entry.generation, "inode {number} is another one now");
        inode.lookups += 1;
        if inode.version <= version {
            inode.attributes = entry.attributes;
            inode.until_us = self.until(kept);
        }
        number
    }

    fn keep_name(&self, parent: InodeNo, name: &str, inode: Option<InodeNo>, kept: Duration) {
        let name = (parent, name.to_string());
        let kept = Name { inode, until_us: self.until(kept) };
        self.caches.lock().names.insert(name, kept);
    }

    fn drop_cached_name(&self, parent: InodeNo, name: &str) {
        self.caches.lock().names.remove(&(parent, name.to_string()));
    }

    /// Sends a lookup to the mount.
    async fn request_lookup(
        &self,
        by: Origin,
        parent: InodeNo,
        name: &str,
    ) -> Result<LookupOutcome, Errno> {
        let fs = self.filesystem();
        match by {
            Origin::Helper => match fs.replayed_lookup(parent, OsStr::new(name)) {
                Ok(entry) => Ok(LookupOutcome::Found(entry, Validity::default())),
                Err(Errno::ENOENT) => Ok(LookupOutcome::Absent),
                Err(error) => Err(error),
            },
            Origin::Program(caller) => {
                fs.cacheable.lookup(caller, (parent, OsStr::new(name))).await
            }
        }
    }

    /// Returns the cached entry of a name. `Err` means that a lookup is needed, and contains the
    /// inode to revalidate, if any.
    fn known_name(&self, parent: InodeNo, name: &str) -> Result<Option<InodeNo>, Option<InodeNo>> {
        let known =
            self.caches.lock().names.get(&(parent, name.to_string())).copied().ok_or(None)?;
        if known.until_us > self.clock.now_us() { Ok(known.inode) } else { Err(known.inode) }
    }

    /// Looks up a name. With `is_locked` the caller holds the directory's lock; with `is_asked`
    /// the cache is bypassed, as before a creation.
    async fn look_up(
        &self,
        by: Origin,
        parent: InodeNo,
        name: &str,
        is_locked: bool,
        is_asked: bool,
    ) -> Result<Option<InodeNo>, Errno> {
        let is_asked =
            is_asked || matches!(by, Origin::Program(it) if self.processes.is_repeating(it));
        if self.kind(parent)? != FileType::Directory {
            return Err(Errno::ENOTDIR);
        }
        let known = match self.known_name(parent, name) {
            Ok(known) if !is_asked => return Ok(known),
            Ok(known) | Err(known) => known,
        };
        if let Some(known) = known {
            let version = self.caches.lock().version;
            let outcome = match self.request_lookup(by, parent, name).await {
                Err(_) if self.drops_names_after_errors => LookupOutcome::Absent,
                outcome => outcome?,
            };
            if let LookupOutcome::Found(entry, validity) = outcome {
                let number = self.add_inode(entry, validity.attributes, version);
                if number == known {
                    let until_us = self.until(validity.name);
                    // A rename may have put another entry in its place.
                    if let Some(kept) =
                        self.caches.lock().names.get_mut(&(parent, name.to_string()))
                        && kept.inode == Some(known)
                    {
                        kept.until_us = until_us;
                    }
                    return Ok(Some(known));
                }
            }
        }
        self.drop_cached_name(parent, name);
        let lock = self.lock_of(parent);
        let _shared = if is_locked { None } else { Some(lock.read().await) };
        if !is_asked && let Ok(known) = self.known_name(parent, name) {
            return Ok(known);
        }
        let version = self.caches.lock().version;
        match self.request_lookup(by, parent, name).await? {
            LookupOutcome::Found(entry, validity) => {
                let number = self.add_inode(entry, validity.attributes, version);
                self.keep_name(parent, name, Some(number), validity.name);
                Ok(Some(number))
            }
            LookupOutcome::Absent => Ok(None),
        }
    }

    /// Resolves a path and holds the inodes of its components.
    async fn walk(&self, by: Origin, path: &str, held: &mut Held<'_>) -> Result<InodeNo, Errno> {
        let (mut inode, mut above) = (ROOT, Vec::new());
        for name in path.split('/').filter(|name| !name.is_empty()) {
            inode = match (name, by) {
                (".", Origin::Program(it)) => self.caches.lock().working_directories[&it.thread],
                ("..", _) => above.pop().expect("a path that stays below its start"),
                _ => {
                    above.push(inode);
                    self.look_up(by, inode, name, false, false).await?.ok_or(Errno::ENOENT)?
                }
            };
            held.add(inode);
        }
        if by != Origin::Helper {
            self.be_preempted().await;
        }
        Ok(inode)
    }

    /// A thread can lose the processor between the resolution of its path and its request.
    async fn be_preempted(&self) {
        if self.random.one_in(10) {
            self.clock.sleep_us(self.random.around(1000)).await;
        }
    }

    /// Notifies the programs that watch a directory of a change of a name.
    fn announce(&self, directory: InodeNo, name: &str) {
        if let Some(watchers) = self.caches.lock().watchers.get(&directory) {
            for watcher in watchers {
                // The watcher may have ended.
                let _ = watcher.send(name.to_string());
            }
        }
    }

    /// Invalidates the attributes and the listing of a directory that a program has changed.
    fn directory_changed(&self, directory: InodeNo) {
        if let Some(inode) = self.caches.lock().inodes.get_mut(&directory) {
            inode.listing = None;
            inode.changes += 1;
            inode.until_us = NEVER;
        }
    }

    /// inotify_add_watch(2).
    pub async fn watch(
        &self,
        caller: Caller,
        path: &str,
    ) -> Result<mpsc::UnboundedReceiver<String>, Errno> {
        let mut held = self.held();
        let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
        let (sender, receiver) = mpsc::unbounded_channel();
        self.caches.lock().watchers.entry(inode).or_default().push(sender);
        // The watch keeps its inode, but not the directories above it.
        held.inodes.pop();
        Ok(receiver)
    }

    /// chdir(2), until the result is dropped.
    pub async fn chdir(&self, caller: Caller, path: &str) -> Result<impl Send + use<'_>, Errno> {
        let mut held = self.held();
        let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
        self.caches.lock().working_directories.insert(caller.thread, inode);
        Ok(held)
    }

    /// fchdir(2) to the working directory.
    pub async fn fchdir(&self, caller: Caller) -> Result<(), Errno> {
        let inode = self.caches.lock().working_directories[&caller.thread];
        self.filesystem().cacheable.access(caller, inode, libc::X_OK as u16).await
    }

    /// stat(2).
    pub async fn stat(&self, caller: Caller, path: &str) -> Result<FileAttr, Errno> {
        let stat = || async {
            let mut held = self.held();
            let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
            self.attributes(caller, inode).await
        };
        self.processes.read_at_path(caller, stat).await
    }

    /// fstat(2), and the second half of stat(2).
    async fn attributes(&self, caller: Caller, inode: InodeNo) -> Result<FileAttr, Errno> {
        let version = {
            let caches = self.caches.lock();
            let known = caches.inodes.get(&inode).ok_or(Errno::ESTALE)?;
            if known.until_us > self.clock.now_us() {
                return Ok(known.attributes);
            }
            caches.version
        };
        let (attributes, kept) = self.filesystem().cacheable.stat(caller, inode).await?;
        if let Some(known) = self.caches.lock().inodes.get_mut(&inode)
            && known.version <= version
        {
            known.attributes = attributes;
            known.until_us = self.until(kept);
        }
        Ok(attributes)
    }

    /// The names in a directory, as ls(1) lists them.
    pub async fn list(&self, caller: Caller, path: &str) -> Result<Vec<String>, Errno> {
        self.processes.read_at_path(caller, || self.list_once(caller, path)).await
    }

    async fn list_once(&self, caller: Caller, path: &str) -> Result<Vec<String>, Errno> {
        let mut held = self.held();
        let inode = self.walk(Origin::Program(caller), path, &mut held).await?;
        if self.kind(inode)? != FileType::Directory {
            return Err(Errno::ENOTDIR);
        }
        let (handle, validity) = self.filesystem().cacheable.opendir(caller, inode).await?;
        if validity != ListingValidity::Kept
            && self.mutation != Some(Mutation::KeepListings)
            && let Some(known) = self.caches.lock().inodes.get_mut(&inode)
        {
            known.listing = None;
            known.changes += 1;
        }
        let lock = self.lock_of(inode);
        let shared = lock.read().await;
        let listed =
            self.read_directory(caller, inode, handle, validity != ListingValidity::None).await;
        drop(shared);
        self.filesystem().releasedir(handle);
        listed
    }

    async fn read_directory(
        &self,
        caller: Caller,
        inode: InodeNo,
        handle: HandleNo,
        is_kept: bool,
    ) -> Result<Vec<String>, Errno> {
        let changes = {
            let caches = self.caches.lock();
            let known = caches.inodes.get(&inode).ok_or(Errno::ESTALE)?;
            if is_kept && let Some(listing) = &known.listing {
                return Ok(listing.clone());
            }
            known.changes
        };
        let (fs, mut names, mut offset) = (self.filesystem(), Vec::new(), 0);
        loop {
            let (entries, outdated) = fs.cacheable.readdir(caller, handle, offset, 100).await?;
            if let Some(directory) = outdated {
                let (fs, pause) = (fs.clone(), self.clock.sleep_us(self.random.around(50)));
                tokio::spawn(async move {
                    pause.await;
                    fs.forget_listing(directory);
                });
            }
            let Some(last) = entries.last() else { break };
            offset = last.next_offset;
            names.extend(entries.into_iter().map(|entry| entry.name));
        }
        names.retain(|name| name != "." && name != "..");
        if let Some(known) = self.caches.lock().inodes.get_mut(&inode)
            && is_kept
            && known.changes == changes
        {
            known.listing = Some(names.clone());
        }
        Ok(names)
    }

    fn kind(&self, inode: InodeNo) -> Result<FileType, Errno> {
        let caches = self.caches.lock();
        caches.inodes.get(&inode).map(|inode| inode.attributes.kind).ok_or(Errno::ESTALE)
    }

    fn forget_attributes(&self, inode: InodeNo) {
        let caches = &mut *self.caches.lock();
        caches.version += 1;
        if let Some(known) = caches.inodes.get_mut(&inode) {
            known.version = caches.version;
            known.until_us = NEVER;
        }
    }

    /// `FUSE_NOTIFY_PRUNE`: evicts the names of an inode without entries, and the inode unless it is
    /// in use. A watch keeps no name.
    fn prune(&self, number: InodeNo) {
        let forgotten = {
            let Caches { names, inodes, .. } = &mut *self.caches.lock();
            if names.keys().any(|(parent, _)| *parent == number) {
                return;
            }
            names.retain(|_, name| name.inode != Some(number));
            inodes.extract_if(number..=number, |_, inode| inode.users == 0).next()
        };
        if let Some((_, inode)) = forgotten {
            self.filesystem().forget(number, inode.lookups);
        }
    }

    /// Simulates memory pressure, which evicts names and unreferenced inodes, or the time for a sweep.
    pub fn shrink(&self) {
        if self.random.one_in(2) {
            return znodefs_mount::harness::schedule_sweep(&self.filesystem());
        }
        let mut forgotten = Vec::new();
        {
            let caches = &mut *self.caches.lock();
            let mut evicted = std::mem::take(&mut caches.names);
            caches.names.extend(evicted.extract_if(.., |_, _| !self.random.one_in(2)));
            // A cached name keeps those of the directories above it.
            let mut directories: Vec<InodeNo> =
                caches.names.keys().map(|(parent, _)| *parent).collect();
            while let Some(directory) = directories.pop() {
                for (key, name) in evicted.extract_if(.., |_, name| name.inode == Some(directory)) {
                    directories.push(key.0);
                    caches.names.insert(key, name);
                }
            }
            let is_used = |number: &InodeNo, names: &BTreeMap<(InodeNo, String), Name>| {
                names
                    .iter()
                    .any(|((parent, _), name)| parent == number || name.inode == Some(*number))
            };
            let names = &caches.names;
            caches.inodes.retain(|number, inode| {
                let stays = inode.users > 0 || is_used(number, names);
                if !stays {
                    forgotten.push((*number, inode.lookups));
                }
                stays
            });
        }
        for (inode, lookups) in forgotten {
            self.filesystem().forget(inode, lookups);
        }
    }
}

//! The file system operations on znodes, independent of the kernel. They take inode numbers, names
//! and handles, and return attributes, data or an errno. The adapter in `fuse` calls them; tests
//! call them with an in-memory tree behind [`Znodes`].
//!
//! This file handles names and attributes, the modules below everything else. No lock of a table is
//! held across an await.

mod access;
mod ahead;
mod attributes;
mod compare;
mod create;
mod creator;
mod directories;
mod files;
mod lifetime;
pub(crate) mod listing;
mod locking;
mod mount_options;
mod outage;
mod remote;
mod remove;
mod removed;
mod rename;
mod rename_plan;
mod status;
#[cfg(test)]
mod test_tree;
#[cfg(test)]
mod tests;
mod validity;
mod xattr;

use std::ffi::OsStr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType, INodeNo};
use lru::LruCache;
use parking_lot::Mutex;
use znodefs::client::{Error, Operations};
use znodefs::{Acl, ErrorCode, SessionId, Stat, path};

use crate::clock::{SystemTimer, Timer};
use crate::kernel::caller::Caller;
use crate::kernel::recent_lookups::RecentLookups;
use crate::locks::Locks;
use crate::metadata::permission::ProvedIdentities;
use crate::metadata::{Metadata, natural_time};
use crate::naming::{self, FileName, NameError};
use crate::open_file::handle_table::HandleTable;
use crate::service::errno;
use crate::service::{Service, Znodes};
use crate::view::inode_table::{Inode, InodeView, Presence, ROOT, Znode};
use crate::view::journal::Moment;
use crate::view::{KernelView, ViewOptions};

use ahead::Asked;
use lifetime::SharedLifetimes;
use listing::DirectoryListing;

pub use attributes::AttributeChange;
pub use create::Opened;
pub use directories::ListingValidity;
pub(crate) use directories::Space;
pub use files::{ReadNow, WrittenNow};
pub use mount_options::{CACHED_BYTES_MAX_DEFAULT, MountOptions};
pub use rename::RenameKind;
pub(crate) use status::Statistics;
pub use validity::Validity;

/// The recommended length of reads and writes in bytes.
const BLOCK_SIZE: u32 = 128 * 1024;

/// The number of cached listings of closed directories.
const LISTINGS_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// How long a thread counts as creating files in a directory.
const CREATION_AGE_MAX: Duration = Duration::from_secs(1);

/// The permission bits for access checks.
pub(crate) mod want {
    /// Read, or list.
    pub(crate) const READ: u16 = 4;
    /// Write, or create and delete.
    pub(crate) const WRITE: u16 = 2;
    /// Search.
    pub(crate) const SEARCH: u16 = 1;
}

/// How the tree is shown.
struct DisplaySettings {
    uid: u32,
    gid: u32,
    /// The user and group of the mounting process.
    mounter: (u32, u32),
    /// Permission bits to hide.
    umask: u16,
    /// Permission bits to hide in files without a stored mode.
    default_umask: u16,
    read_only: bool,
    strict_chmod: bool,
    sync: bool,
    /// Whether only the owner and root may access the mount, so that the root directory must be
    /// closed to others.
    closed_to_others: bool,
    identities: ProvedIdentities,
}

/// The reply to a lookup, which counts as one lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LookupReply {
    /// The attributes, with the inode number in `ino`.
    pub attributes: FileAttr,
    /// Distinguishes inodes with the same number.
    pub generation: u64,
    /// The moment as of which it is known, if later than the request.
    pub as_of: Option<Moment>,
}

/// A tree as a file system.
pub struct Filesystem {
    znodes: Znodes,
    settings: DisplaySettings,
    view: Mutex<KernelView>,
    listeners: remote::ChangeReceivers,
    clock: Arc<dyn Timer>,
    handles: Arc<HandleTable>,
    /// Shared by renames from their request until the inodes have their new paths.
    renaming: tokio::sync::RwLock<()>,
    locks: Locks,
    lifetimes: SharedLifetimes,
    statistics: Statistics,
    size: directories::ZnodeCount,
    outage: outage::Outage,
    ahead: ahead::Ahead,
    /// The last listings of small closed directories, by inode.
    last_listings: Mutex<LruCache<u64, DirectoryListing>>,
    /// The directory in which each thread has last created something.
    creations: RecentLookups,
    /// The directory that each thread has last created.
    new_directories: RecentLookups,
    /// Whether names that cannot be shown were logged.
    is_unshown_logged: AtomicBool,
}

/// The path of a directory's znode.
struct Directory {
    number: u64,
    path: Arc<str>,
    znode: Znode,
}

impl Directory {
    fn is_root(&self) -> bool {
        self.number == ROOT
    }
}

impl Filesystem {
    /// Creates the file system of a session.
    pub fn new(service: Arc<dyn Service>, options: &MountOptions) -> Filesystem {
        Filesystem::with_clock(service, options, Arc::new(SystemTimer::start()))
    }

    /// The same with another clock.
    pub fn with_clock(
        service: Arc<dyn Service>,
        options: &MountOptions,
        clock: Arc<dyn Timer>,
    ) -> Filesystem {
        let mounter = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let settings = DisplaySettings {
            uid: options.uid.unwrap_or(mounter.0),
            gid: options.gid.unwrap_or(mounter.1),
            mounter,
            umask: options.umask.unwrap_or(0),
            default_umask: options.umask.unwrap_or(options.default_umask),
            read_only: options.read_only,
            strict_chmod: options.strict_chmod,
            sync: options.sync,
            closed_to_others: options.allow_root && !options.allow_other,
            identities: ProvedIdentities::new(options.identities.clone()),
        };
        // The root is read before it is shown.
        let root = Znode { stat: Stat::default(), acl: Acl::open().into(), null_data: None };
        let view_options = ViewOptions {
            identities: settings.identities.clone(),
            is_whole_tree: service.chroot().is_empty(),
            value_bytes_max: options.cached_bytes_max,
        };
        let znodes = Znodes::new(service, clock.clone());
        let handles = Arc::new(HandleTable::default());
        let of_locks = handles.clone();
        let locks = Locks::new(&znodes, move |lost| {
            lost.iter().filter_map(|handle| of_locks.file(*handle)).for_each(|f| f.lock.lose());
        });
        Filesystem {
            znodes,
            settings,
            view: Mutex::new(KernelView::new(root, view_options)),
            listeners: remote::ChangeReceivers::default(),
            clock,
            handles,
            renaming: tokio::sync::RwLock::default(),
            locks,
            lifetimes: SharedLifetimes::default(),
            statistics: Statistics::default(),
            size: directories::ZnodeCount::default(),
            outage: outage::Outage::default(),
            ahead: ahead::Ahead::default(),
            last_listings: Mutex::new(LruCache::new(LISTINGS_MAX)),
            creations: RecentLookups::new(CREATION_AGE_MAX),
            new_directories: RecentLookups::new(CREATION_AGE_MAX),
            is_unshown_logged: AtomicBool::new(false),
        }
    }

    /// Waits until changes of closed files are committed.
    pub async fn settle(&self) {
        self.handles.all_settled().await;
    }

    /// `LOOKUP`: returns the inode of a name.
    pub async fn lookup(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
    ) -> Result<LookupReply, Errno> {
        let known = |memory| self.known_entry(parent, name, memory);
        self.or_known(self.look_up(caller, parent, name), known).await
    }

    async fn look_up(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
    ) -> Result<LookupReply, Errno> {
        if status::is_status(parent) {
            return self.look_up_status(parent, name);
        }
        let directory = self.directory(parent)?;
        self.check_directory(caller, &directory.znode, want::SEARCH)?;
        let shown = name.to_string_lossy();
        match naming::parse(name, directory.is_root()) {
            Ok(FileName::Znode(znode_name)) => {
                let path = path::join(&directory.path, &znode_name);
                if self.is_known_absent(caller, parent, &path) {
                    return Err(Errno::ENOENT);
                }
                let asked = self.look_ahead(parent, &shown);
                let known = self.settled_znode(parent, &shown).await;
                let znode = self.fetch_asked(&path, known.as_ref(), asked).await?;
                let znode = znode.ok_or(Errno::ENOENT)?;
                let mut known = self.view.lock();
                let view = znode.view(known.inodes.find(parent, &shown));
                self.show(&mut known, (parent, &shown), view, &path, znode)
            }
            Ok(FileName::AsDirectory(znode_name)) => {
                let path = path::join(&directory.path, &znode_name);
                let known = self.settled_znode(parent, &shown).await;
                let znode = self.fetch(&path, known.as_ref()).await?.ok_or(Errno::ENOENT)?;
                let (name, view) = ((parent, &*shown), InodeView::AsDirectory);
                self.show(&mut self.view.lock(), name, view, &path, znode)
            }
            Ok(FileName::Data) => {
                self.settled_znode(parent, naming::DATA).await;
                let znode = self.fetch_data_file(&directory).await?.ok_or(Errno::ENOENT)?;
                let (name, view) = ((parent, naming::DATA), InodeView::Data);
                self.show(&mut self.view.lock(), name, view, &directory.path, znode)
            }
            Ok(FileName::Status) => Ok(self.status_directory()),
            Ok(FileName::Creation(..)) => Err(Errno::ENOENT),
            Err(NameError::TooLong) => Err(Errno::ENAMETOOLONG),
            Err(NameError::Invalid | NameError::Suffix(_)) => Err(Errno::ENOENT),
        }
    }

    /// Returns whether a znode does not exist. A program that creates one file after another does
    /// not have to wait for this answer each time.
    fn is_known_absent(&self, caller: Caller, parent: u64, znode: &str) -> bool {
        let creates = [&self.creations, &self.new_directories]
            .iter()
            .any(|recent| recent.has(caller.thread, parent, self.now()));
        let mut view = self.view.lock();
        view.is_known_absent(znode) || creates && view.seems_free(znode)
    }

    /// Returns the cached state of a znode, after waiting for commits of closed files.
    async fn settled_znode(&self, parent: u64, name: &str) -> Option<Znode> {
        let (number, znode) = {
            let view = self.view.lock();
            let inode = view.inodes.find(parent, name)?;
            (inode.number, inode.znode.clone())
        };
        self.handles.settled(number).await;
        Some(znode)
    }

    /// Returns the znode of a directory's `@data`, or `None` if it has no data.
    async fn fetch_data_file(&self, directory: &Directory) -> Result<Option<Znode>, Errno> {
        let Some(mut znode) = self.fetch(&directory.path, Some(&directory.znode)).await? else {
            return Ok(None);
        };
        if znode.stat.data_length == 0 && znode.null_data.is_none() {
            znode.null_data = Some(self.is_null(&directory.path).await?);
        }
        Ok((znode.null_data != Some(true)).then_some(znode))
    }

    /// `FORGET`.
    pub fn forget(&self, inode: u64, lookups: u64) {
        self.view.lock().forget(inode, lookups, self.is_connected());
    }

    /// `GETATTR`. A deleted inode has its last attributes and no links.
    pub async fn getattr(&self, number: u64) -> Result<FileAttr, Errno> {
        if status::is_status(number) {
            return self.status_attributes(number);
        }
        let known = |memory| self.last_attributes(number, memory);
        self.or_known(self.ask_attributes(number), known).await
    }

    async fn ask_attributes(&self, number: u64) -> Result<FileAttr, Errno> {
        self.handles.settled(number).await;
        let inode = self.inode(number)?;
        if inode.presence != Presence::Live {
            return self.attributes(&mut self.view.lock(), number).ok_or(Errno::ESTALE);
        }
        let asked = self.look_ahead(inode.parent, &inode.name);
        let znode = match self.fetch_asked(&inode.path, Some(&inode.znode), asked).await {
            // Without the mount's root znode there is nothing to show.
            Ok(None) if number == ROOT => return Err(Errno::ENOENT),
            Ok(znode) => znode,
            Err(error) => return Err(error),
        };
        let mut view = self.view.lock();
        view.inodes.update(number, znode);
        self.attributes(&mut view, number).ok_or(Errno::ESTALE)
    }

    /// Returns the cached attributes of an inode, or `None` if a pending commit of a closed file
    /// will change them.
    pub fn known_attributes(&self, number: u64) -> Option<FileAttr> {
        if !self.handles.is_settled(number) {
            return None;
        }
        self.attributes(&mut self.view.lock(), number)
    }

    /// `ACCESS`: checks whether the caller has the permissions in `wanted`, as in access(2).
    pub async fn access(&self, caller: Caller, number: u64, wanted: u16) -> Result<(), Errno> {
        if status::is_status(number) {
            return if wanted & want::WRITE == 0 { Ok(()) } else { Err(Errno::EACCES) };
        }
        if wanted & want::WRITE != 0 {
            self.check_writable()?;
        }
        // Changing to a directory does not require an answer from a server.
        if wanted != want::SEARCH {
            self.getattr(number).await?;
        }
        let inode = self.inode(number)?;
        self.check(caller, &inode.znode, inode.view.is_directory(), wanted)
    }

    /// Like [`Filesystem::fetch`], for a znode that may have been requested already.
    async fn fetch_asked(
        &self,
        path: &str,
        known: Option<&Znode>,
        asked: Option<Asked>,
    ) -> Result<Option<Znode>, Errno> {
        if let Some(Asked { answer, null_data, moment, .. }) = asked
            && let Ok((acl, stat)) = answer.await
            && self.may_be_kept(moment, path)
        {
            let null_data = null_data.filter(|(mzxid, _)| *mzxid == stat.mzxid);
            let null_data = null_data.map(|(_, is_null)| is_null);
            return self.complete(path, stat, null_data, known, Some(acl)).await;
        }
        self.fetch(path, known).await
    }

    /// Reads a znode, or returns `None` if it does not exist. Does not request parts that are
    /// `known` for the same state. ZooKeeper does not report ACL changes, but counts them.
    async fn fetch(&self, path: &str, known: Option<&Znode>) -> Result<Option<Znode>, Errno> {
        let rejected = |error: &Error| error.code() == Some(ErrorCode::NoAuth);
        let (stat, acl) = match known {
            None => match self.znodes.get_acl(path).await {
                Ok((acl, stat)) => (Ok(stat), Some(acl)),
                // Without permission to read the ACL, nothing is permitted.
                Err(error) if rejected(&error) => {
                    (self.znodes.stat(path, false).await, Some(Vec::new()))
                }
                Err(error) => (Err(error), None),
            },
            Some(_) => match self.znodes.stat(path, false).await {
                // ZooKeeper 3.9 and newer return the stat only to readers. Clients that may change
                // the ACL get it with the ACL, which they need to undo a chmod to 0.
                Err(error) if rejected(&error) => match self.znodes.get_acl(path).await {
                    Ok((acl, stat)) => (Ok(stat), Some(acl)),
                    Err(error) => (Err(error), None),
                },
                stat => (stat, None),
            },
        };
        match stat {
            Ok(stat) => self.complete(path, stat, None, known, acl).await,
            Err(Error::Service { code: ErrorCode::NoNode, .. }) => Ok(None),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Determines what a stat does not contain: the ACL, and whether empty data is null.
    async fn complete(
        &self,
        path: &str,
        stat: Stat,
        null_data: Option<bool>,
        known: Option<&Znode>,
        acl: Option<Vec<Acl>>,
    ) -> Result<Option<Znode>, Errno> {
        let known = known.filter(|known| known.stat.czxid == stat.czxid);
        let acl = match (acl, known.filter(|known| known.stat.aversion == stat.aversion)) {
            (_, Some(known)) => Some(known.acl.clone()),
            (Some(acl), None) => Some(acl.into()),
            (None, None) => self.ask_acl(path).await?,
        };
        let Some(acl) = acl else { return Ok(None) };
        let null_data = match known {
            _ if null_data.is_some() => null_data,
            _ if stat.data_length > 0 => Some(false),
            Some(known) if known.stat.mzxid == stat.mzxid => known.null_data,
            _ => None,
        };
        let mut znode = Znode { stat, acl, null_data };
        if znode.is_ambiguous() {
            let now = match self.znodes.get_data(path, false).await {
                Ok((data, now)) => {
                    znode.null_data = Some(data.is_none());
                    now
                }
                // Without permission to read, it is shown as a file.
                Err(Error::Service { code: ErrorCode::NoAuth, .. }) => {
                    znode.null_data = Some(false);
                    stat
                }
                Err(Error::Service { code: ErrorCode::NoNode, .. }) => return Ok(None),
                Err(error) => return Err(errno::from_service(&error)),
            };
            // It may have been replaced between the two answers, which must not be mixed.
            if (now.czxid, now.aversion) != (stat.czxid, stat.aversion) {
                let Some(acl) = self.ask_acl(path).await? else { return Ok(None) };
                znode.acl = acl;
            }
            znode.stat = now;
        }
        Ok(Some(znode))
    }

    /// Asks for the ACL of a znode; `None` if it does not exist.
    async fn ask_acl(&self, path: &str) -> Result<Option<Arc<[Acl]>>, Errno> {
        match self.znodes.get_acl(path).await {
            Ok((acl, _)) => Ok(Some(acl.into())),
            // Without permission to read the ACL, nothing is permitted.
            Err(Error::Service { code: ErrorCode::NoAuth, .. }) => Ok(Some(Arc::default())),
            Err(Error::Service { code: ErrorCode::NoNode, .. }) => Ok(None),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Returns whether the data is null. Without permission to read it, the znode is shown as a
    /// file.
    async fn is_null(&self, path: &str) -> Result<bool, Errno> {
        match self.znodes.get_data(path, false).await {
            Ok((data, _)) => Ok(data.is_none()),
            Err(Error::Service { code: ErrorCode::NoAuth, .. }) => Ok(false),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    fn inode(&self, number: u64) -> Result<Inode, Errno> {
        self.view.lock().inodes.get(number).cloned().ok_or(Errno::ESTALE)
    }

    /// Returns the directory of an inode.
    fn directory(&self, number: u64) -> Result<Directory, Errno> {
        let view = self.view.lock();
        let inode = view.inodes.get(number).ok_or(Errno::ESTALE)?;
        if !inode.view.is_directory() {
            return Err(Errno::ENOTDIR);
        }
        if inode.presence != Presence::Live {
            return Err(Errno::ENOENT);
        }
        Ok(Directory { number, path: inode.path.clone(), znode: inode.znode.clone() })
    }

    /// Returns the reply for a name that the kernel looks up, and counts the lookup.
    fn show(
        &self,
        view: &mut KernelView,
        (parent, name): (u64, &str),
        shown_as: InodeView,
        path: &str,
        znode: Znode,
    ) -> Result<LookupReply, Errno> {
        let number = view.look_up(parent, name, shown_as, path, znode).number;
        self.entry(view, number)
    }

    /// The entry of an inode that was just looked up.
    fn entry(&self, view: &mut KernelView, number: u64) -> Result<LookupReply, Errno> {
        if view.take_survey() {
            self.wake_replayer();
        }
        let attributes = self.attributes(view, number).ok_or(Errno::ESTALE)?;
        let generation = view.inodes.get(number).map_or(0, |inode| inode.generation);
        Ok(LookupReply { attributes, generation, as_of: None })
    }

    /// Returns the attributes as a caller sees them, who may have named an open file. A writing
    /// process sees the future length, and one that has opened the file for reading sees the
    /// length of the value that it reads. Other callers see the committed length, except while a
    /// program reads and writes the file: the kernel has only one length for all, and such a
    /// program relies on it.
    pub fn seen_by(&self, caller: Caller, handle: Option<u64>, attributes: FileAttr) -> FileAttr {
        let length = match self.view.lock().inodes.get(attributes.ino.0) {
            Some(inode) if inode.presence == Presence::Live && !inode.view.is_directory() => {
                usize::try_from(inode.znode.stat.data_length).unwrap_or(0)
            }
            Some(inode) if !inode.view.is_directory() => attributes.size as usize,
            _ => return attributes,
        };
        let seen = self.handles.length_seen_by(caller, handle, attributes.ino.0, length);
        let size = seen.unwrap_or(length) as u64;
        FileAttr { size, blocks: size.div_ceil(512), ..attributes }
    }

    /// Returns the attributes of an inode with the pending changes of its open files.
    fn attributes(&self, view: &mut KernelView, number: u64) -> Option<FileAttr> {
        let inode = view.inodes.get(number)?.clone();
        let directory = inode.view.is_directory();
        let stat = &self.dated(view, &inode.path, inode.znode.stat, directory);
        let length = stat.data_length.max(0) as usize;
        let is_removed = inode.presence != Presence::Live;
        let size = if directory {
            stat.num_children.max(0) as u64
        } else if let Some(content) = view.removed.peek(&number).filter(|_| is_removed) {
            content.data.as_ref().map_or(0, Bytes::len) as u64
        } else {
            self.handles.pending_length(inode.number, length).unwrap_or(length) as u64
        };
        let blocks = size.div_ceil(512);
        let nlink = u32::from(!is_removed);
        let metadata = Metadata::of(&inode.znode.acl);
        let access::Ownership { uid, gid, mut permissions } =
            self.ownership_with(&metadata, &inode.znode.acl, directory);
        if self.settings.closed_to_others && inode.number == ROOT {
            permissions &= 0o700;
        }
        let kind = inode.view.file_type();
        let perm = if kind == FileType::Symlink { 0o777 } else { permissions };
        let (mtime, atime) = metadata.times(stat, directory);
        // ZooKeeper does not date changes of the ACL either, which stores mode, owner and times.
        let changed =
            natural_time(stat, directory) + Duration::from_micros((stat.aversion as u32).into());
        let attributes = self.attributes_of(inode.number, kind, perm, changed);
        Some(FileAttr { size, blocks, perm, nlink, uid, gid, mtime, atime, ..attributes })
    }

    /// Returns a stat whose `mtime` includes the last change of a directory's entries.
    fn dated(&self, view: &mut KernelView, path: &str, stat: Stat, is_directory: bool) -> Stat {
        if !is_directory {
            return stat;
        }
        let wall = self.clock.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        view.directory_times.date(path, stat, self.clock.now(), wall)
    }

    /// Returns the attributes that represent a missing name.
    pub fn no_attributes() -> FileAttr {
        let time = SystemTime::UNIX_EPOCH;
        let kind = FileType::RegularFile;
        let (size, blocks, rdev) = (0, 0, 0);
        FileAttr {
            ino: INodeNo(0),
            size,
            blocks,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm: 0,
            nlink: 0,
            uid: 0,
            gid: 0,
            rdev,
            blksize: BLOCK_SIZE,
            flags: 0,
        }
    }

    fn attributes_of(&self, number: u64, kind: FileType, perm: u16, time: SystemTime) -> FileAttr {
        FileAttr {
            ino: INodeNo(number),
            size: 0,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind,
            perm: perm & !self.settings.umask,
            nlink: 1,
            uid: self.settings.uid,
            gid: self.settings.gid,
            rdev: 0,
            blksize: BLOCK_SIZE,
            flags: 0,
        }
    }

    /// Returns the owner of a znode if that is our session.
    fn own_session(&self, stat: &Stat) -> Option<SessionId> {
        let session = self.znodes.service().session_id();
        (stat.ephemeral_owner == session && session != SessionId(0)).then_some(session)
    }
}

/// Returns the maximum length of a value that fits into a request of `request_length_max` bytes for
/// the znode at `path`.
pub(crate) fn value_length_max(request_length_max: usize, path: &str) -> usize {
    /// Header, lengths, version, stat.
    const OVERHEAD: usize = 128;
    /// Space for all but very long paths, so that the limit is usually the same.
    const PATH_LENGTH: usize = 1024 - OVERHEAD;
    request_length_max.saturating_sub(OVERHEAD + path.len().max(PATH_LENGTH))
}

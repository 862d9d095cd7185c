//! Creating files: `MKDIR`, `MKNOD`, `SYMLINK` and `CREATE`, with suffixes and open flags.

use std::ffi::OsStr;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use fuser::Errno;
use znodefs::client::{Error, Operations};
use znodefs::{CreateMode, ErrorCode, Stat, Zxid, path};

use super::{Directory, Filesystem, LookupReply, want};
use crate::kernel::caller::Caller;
use crate::lifetimes::LifetimeId;
use crate::lifetimes::process::Process;
use crate::naming::suffix::Suffix;
use crate::naming::{self, FileName, NameError};
use crate::open_file::{OpenFile, OpenMode};
use crate::service::NewZnode;
use crate::service::errno;
use crate::view::inode_table::{InodeView, Znode};
use crate::view::journal::Moment;
use crate::view::value_cache::CachedValue;

/// An opened file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The handle for the kernel.
    pub handle: u64,
    /// Whether the file has its own cursor instead of the kernel's position.
    pub is_stream: bool,
    /// Whether closes matter, for a commit or for fcntl(2) locks.
    pub needs_flush: bool,
}

/// A new znode.
struct CreatedZnode {
    /// Its file name, which is only now known for sequential znodes.
    shown: String,
    path: String,
    znode: Znode,
    /// Its lifetime, if shorter than the session.
    lifetime: Option<LifetimeId>,
    /// The moment as of which it is known, if it has not changed since.
    as_of: Option<Moment>,
}

/// The digits that servers append to a sequential name.
pub(super) const COUNTER_DIGITS: &str = "0000000000";

impl Filesystem {
    /// `MKDIR`: creates a znode with null data.
    pub async fn mkdir(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
        mode: u32,
    ) -> Result<LookupReply, Errno> {
        let directory = self.directory_to_change(caller, parent)?;
        let mode = mode & 0o7777 | libc::S_IFDIR;
        let entry = self.make_unopened(caller, &directory, name, mode, None).await?;
        self.new_directories.note(caller.thread, entry.attributes.ino.0, self.asking(), self.now());
        Ok(entry)
    }

    /// `MKNOD`: creates a regular file. Other types are not supported.
    pub async fn mknod(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
        mode: u32,
    ) -> Result<LookupReply, Errno> {
        let directory = self.directory_to_change(caller, parent)?;
        if !matches!(mode & libc::S_IFMT, 0 | libc::S_IFREG) {
            return Err(Errno::EPERM);
        }
        if naming::parse(name, directory.is_root()) == Ok(FileName::Data) {
            return self.make_data_file(&directory, true).await;
        }
        let mode = mode & 0o7777 | libc::S_IFREG;
        self.make_unopened(caller, &directory, name, mode, Some(Bytes::new())).await
    }

    /// `SYMLINK`: creates a znode with the target as its data and the type in its mode.
    pub async fn symlink(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
        target: Bytes,
    ) -> Result<LookupReply, Errno> {
        let directory = self.directory_to_change(caller, parent)?;
        // The mode applies to other clients: only the owner may change the target.
        let mode = libc::S_IFLNK | 0o755;
        self.make_unopened(caller, &directory, name, mode, Some(target)).await
    }

    /// `READLINK`.
    pub async fn readlink(&self, number: u64) -> Result<Bytes, Errno> {
        let inode = self.inode(number)?;
        if inode.view != InodeView::Link {
            return Err(Errno::EINVAL);
        }
        let target = match self.known_value(&inode) {
            Some(known) => known.data,
            None => {
                let asked = self.asking();
                let answer = self.znodes.get_data(&inode.path, false).await;
                let (data, stat) = answer.map_err(|error| errno::from_service(&error))?;
                self.keep_value(asked, &inode, CachedValue { data: data.clone(), stat });
                data
            }
        };
        let target = target.unwrap_or_default();
        // Another client may have set any data.
        if target.len() >= libc::PATH_MAX as usize { Err(Errno::ENAMETOOLONG) } else { Ok(target) }
    }

    /// Creates a znode without opening a file.
    async fn make_unopened(
        &self,
        caller: Caller,
        directory: &Directory,
        name: &OsStr,
        mode: u32,
        data: Option<Bytes>,
    ) -> Result<LookupReply, Errno> {
        let (znode_name, suffix) = new_name(directory, name)?;
        if suffix.file_descriptor {
            let path = path::join(&directory.path, &name.to_string_lossy());
            log_refusal(&path, &"@fd requires an open file");
            return Err(Errno::EINVAL);
        }
        let made = self.make(caller, directory, &znode_name, &suffix, data, (mode, true)).await?;
        let made = made.map_err(|()| Errno::EEXIST)?;
        let view = made.znode.view(None);
        self.tell((directory.number, name), made, view)
    }

    /// `CREATE`: creates an empty file and opens it. Without `O_EXCL`, an existing file is opened.
    pub async fn create(
        &self,
        caller: Caller,
        parent: u64,
        name: &OsStr,
        mode: u32,
        flags: i32,
    ) -> Result<(LookupReply, Opened), Errno> {
        let directory = self.directory_to_change(caller, parent)?;
        let opener = caller.process();
        let exclusive = flags & libc::O_EXCL != 0;
        if naming::parse(name, directory.is_root()) == Ok(FileName::Data) {
            let entry = self.make_data_file(&directory, exclusive).await?;
            let opened = self.open(caller, entry.attributes.ino.0, flags).await?;
            return Ok((entry, opened));
        }
        let (znode_name, mut suffix) = new_name(&directory, name)?;
        if exclusive {
            self.add_flags(caller, &mut suffix, flags)?;
        }
        let data = Some(Bytes::new());
        let mode = mode & 0o7777 | libc::S_IFREG;
        let made =
            self.make(caller, &directory, &znode_name, &suffix, data, (mode, exclusive)).await?;
        let Ok(made) = made else {
            let (entry, opened) =
                self.open_found(caller, &directory, &znode_name, &suffix, flags).await?;
            self.note_name(name, &opened);
            return Ok((entry, opened));
        };
        let open_mode = open_mode(flags);
        let file = if suffix.sequential {
            OpenFile::sequential(open_mode, opener, &made.shown)
        } else if exclusive {
            OpenFile::created_exclusively(open_mode, opener)
        } else {
            OpenFile::created(open_mode, opener)
        };
        let (stat, lifetime) = (made.znode.stat, made.lifetime);
        let entry = self.tell((parent, name), made, InodeView::File)?;
        let opened = self.add_file(entry.attributes.ino.0, file, &stat);
        if let Some(lifetime) = lifetime.filter(|_| suffix.file_descriptor) {
            self.lifetimes.lock().bind(lifetime, opened.handle);
        }
        self.note_name(name, &opened);
        Ok((entry, opened))
    }

    /// Records whether a file was opened under another name than its own.
    fn note_name(&self, name: &OsStr, opened: &Opened) {
        let Some(file) = self.handles.file(opened.handle) else { return };
        let has_other_name =
            self.view.lock().inodes.get(file.inode).is_some_and(|inode| name != &*inode.name);
        file.has_other_name.store(has_other_name, Ordering::Relaxed);
    }

    /// Adds the suffixes that the open flags request.
    fn add_flags(&self, caller: Caller, suffix: &mut Suffix, flags: i32) -> Result<(), Errno> {
        if flags & libc::O_NOATIME != 0 {
            // The kernel would reject it only after the creation.
            if !self.is_owner(caller) {
                return Err(Errno::EPERM);
            }
            suffix.ephemeral = true;
        }
        suffix.sequential |= flags & libc::O_NONBLOCK != 0;
        suffix.file_descriptor |= flags & libc::O_ASYNC != 0;
        if suffix.is_consistent() { Ok(()) } else { Err(Errno::EINVAL) }
    }

    /// Creates a znode. `Err(())` inside means that it exists.
    async fn make(
        &self,
        caller: Caller,
        directory: &Directory,
        znode_name: &str,
        suffix: &Suffix,
        data: Option<Bytes>,
        (mode, exclusive): (u32, bool),
    ) -> Result<Result<CreatedZnode, ()>, Errno> {
        let path = path::join(&directory.path, znode_name);
        let process = suffix.process.map(|number| process_of(caller, number, &path)).transpose()?;
        if suffix.sequential {
            let longest = format!("{znode_name}{COUNTER_DIGITS}");
            naming::file_name(&longest, directory.is_root()).ok_or(Errno::ENAMETOOLONG)?;
        }
        let acl = self.acl_of_new(caller, directory, mode);
        let null_data = Some(data.is_none());
        let new = NewZnode {
            path: &path,
            data,
            acl: acl.clone(),
            mode: suffix.create_mode(),
            ttl_ms: suffix.time_to_live_ms(),
        };
        let asked = self.asking();
        let Some((path, stat)) = self.create_surely(&new, exclusive).await? else {
            self.view.lock().note_existing(new.path);
            return Ok(Err(()));
        };
        self.creations.note(caller.thread, directory.number, asked, self.now());
        let as_of = self.view.lock().after_own(asked, &path);
        let lifetime = (suffix.file_descriptor || process.is_some())
            .then(|| self.lifetimes.lock().begin(&path, &stat));
        if let (Some(lifetime), Some(process)) = (lifetime, process) {
            self.follow_process(lifetime, process);
        }
        let made_name = path::name(&path);
        let shown = naming::file_name(made_name, directory.is_root()).ok_or(Errno::ENAMETOOLONG)?;
        let znode = Znode { stat, acl: acl.into(), null_data };
        Ok(Ok(CreatedZnode { shown, path, znode, lifetime, as_of }))
    }

    /// Creates a znode, and determines the outcome if the reply is lost. Returns `None` if the
    /// znode already existed.
    async fn create_surely(
        &self,
        new: &NewZnode<'_>,
        exclusive: bool,
    ) -> Result<Option<(String, Stat)>, Errno> {
        let service = self.znodes.service();
        let (session, before) = (service.session_id(), service.last_zxid());
        let mut lost = false;
        loop {
            match self.znodes.create_znode(new.record()).await {
                Ok(created) => return Ok(Some(created)),
                // An unknown ephemeral znode would outlive its file or process.
                Err(Error::ConnectionLoss { .. }) if new.mode.is_ephemeral() => {
                    lost = true;
                    let found = self.find_unconfirmed(new, session, before).await?;
                    if found.is_some() {
                        return Ok(found);
                    }
                }
                Err(Error::ConnectionLoss { .. }) if !new.mode.is_sequential() => lost = true,
                // It may be the znode created by a previous attempt.
                Err(Error::Service { code: ErrorCode::NodeExists, .. }) if lost => {
                    if new.mode.is_ephemeral() {
                        return self.find_unconfirmed(new, session, before).await;
                    }
                    // The creator of a znode is unknown, and so is whether it is a container or has
                    // a TTL.
                    let must_be_ours = exclusive || new.mode != CreateMode::Persistent;
                    return match must_be_ours && self.is_newer(new.path, before).await? {
                        true => Err(Errno::ETIMEDOUT),
                        false => Ok(None),
                    };
                }
                Err(Error::Service { code: ErrorCode::NodeExists, .. }) => return Ok(None),
                Err(Error::Service { code: ErrorCode::Unimplemented, .. }) if new.ttl_ms > 0 => {
                    log_refusal(
                        new.path,
                        &"TTL znodes require extendedTypesEnabled=true on the servers",
                    );
                    return Err(Errno::EOPNOTSUPP);
                }
                Err(error) => return Err(errno::from_service(&error)),
            }
        }
    }

    /// Returns whether the znode may have been created after a transaction.
    async fn is_newer(&self, path: &str, before: Zxid) -> Result<bool, Errno> {
        match self.znodes.stat(path, false).await {
            Ok(found) => Ok(found.czxid > before),
            Err(Error::Service { .. } | Error::ConnectionLoss { .. }) => Ok(true),
            Err(error) => Err(errno::from_service(&error)),
        }
    }

    /// Returns the entry of a new znode with its actual name. If the program requested another
    /// name, local watchers are notified.
    fn tell(
        &self,
        (parent, asked): (u64, &OsStr),
        made: CreatedZnode,
        view: InodeView,
    ) -> Result<LookupReply, Errno> {
        let name = (parent, made.shown.as_str());
        let mut effects = Vec::new();
        let mut known = self.view.lock();
        if asked != made.shown.as_str() {
            known.made_as(name, &made.path, self.last_zxid(), &mut effects);
        }
        let is_unchanged = |as_of| !known.has_changed(as_of, &made.path);
        if view.is_directory() && made.as_of.is_some_and(is_unchanged) {
            known.note_empty(&made.path);
        }
        let entry = self.show(&mut known, name, view, &made.path, made.znode);
        drop(known);
        self.perform(&effects);
        Ok(LookupReply { as_of: made.as_of, ..entry? })
    }

    /// Opens an existing file instead of creating it.
    async fn open_found(
        &self,
        caller: Caller,
        directory: &Directory,
        znode_name: &str,
        suffix: &Suffix,
        flags: i32,
    ) -> Result<(LookupReply, Opened), Errno> {
        if flags & libc::O_EXCL != 0 {
            return Err(Errno::EEXIST);
        }
        let shown =
            naming::file_name(znode_name, directory.is_root()).ok_or(Errno::ENAMETOOLONG)?;
        let entry = self.lookup(caller, directory.number, OsStr::new(&shown)).await?;
        let inode = self.inode(entry.attributes.ino.0)?;
        // A request for an ephemeral file must not open a persistent one or that of another
        // session.
        let as_asked = match suffix.create_mode().is_ephemeral() {
            true => self.own_session(&inode.znode.stat).is_some(),
            false => suffix.time_to_live.is_none() && !suffix.container,
        };
        if !as_asked {
            self.forget(inode.number, 1);
            return Err(Errno::EEXIST);
        }
        if inode.view.is_directory() {
            self.forget(inode.number, 1);
            return Err(Errno::EISDIR);
        }
        match self.open(caller, inode.number, flags).await {
            Ok(opened) => Ok((entry, opened)),
            Err(error) => {
                self.forget(inode.number, 1);
                Err(error)
            }
        }
    }

    /// Sets the data of a directory to empty if it was null, which creates its `@data`.
    async fn make_data_file(
        &self,
        directory: &Directory,
        exclusive: bool,
    ) -> Result<LookupReply, Errno> {
        loop {
            let found = self.fetch(&directory.path, None).await?.ok_or(Errno::ENOENT)?;
            let version = found.stat.version;
            let is_null = found.stat.data_length == 0 && self.is_null(&directory.path).await?;
            let znode = if is_null {
                let data = Some(Bytes::new());
                match self.znodes.set_data(&directory.path, data, Some(version)).await {
                    Ok(stat) => Znode { stat, null_data: Some(false), ..found },
                    Err(Error::Service { code: ErrorCode::BadVersion, .. }) => continue,
                    Err(error) => return Err(errno::from_service(&error)),
                }
            } else if exclusive {
                return Err(Errno::EEXIST);
            } else {
                Znode { null_data: Some(false), ..found }
            };
            let mut view = self.view.lock();
            let name = (directory.number, naming::DATA);
            return self.show(&mut view, name, InodeView::Data, &directory.path, znode);
        }
    }
}

/// Parses the name of a file to be created.
pub(super) fn parse_new(directory: &Directory, name: &OsStr) -> Result<FileName, Errno> {
    naming::parse(name, directory.is_root()).map_err(|error| {
        if error != NameError::TooLong {
            log_refusal(&path::join(&directory.path, &name.to_string_lossy()), &error);
        }
        errno::from_name(error)
    })
}

/// Logs the reason of an error that its errno does not explain.
pub(super) fn log_refusal(path: &str, reason: &dyn std::fmt::Display) {
    tracing::warn!(%path, "request rejected: {reason}");
}

/// Returns the znode's name and suffixes for a new file name.
fn new_name(directory: &Directory, name: &OsStr) -> Result<(String, Suffix), Errno> {
    match parse_new(directory, name)? {
        FileName::Znode(znode_name) => Ok((znode_name, Suffix::default())),
        FileName::Creation(znode_name, suffix) => Ok((znode_name, suffix)),
        // The znode must exist to be shown as a directory.
        FileName::AsDirectory(_) => Err(Errno::ENOENT),
        FileName::Data => Err(Errno::EINVAL),
        FileName::Status => Err(Errno::EEXIST),
    }
}

/// Opens the process for `@pid`.
fn process_of(caller: Caller, number: u32, path: &str) -> Result<Process, Errno> {
    Process::of_caller(caller, number).inspect_err(|error| match *error {
        Errno::ESRCH => log_refusal(path, &format!("no process {number}")),
        Errno::EPERM => log_refusal(
            path,
            &format!(
                "process {number} does not belong to user {}, or the caller is in another pid \
                 namespace",
                caller.uid
            ),
        ),
        error => {
            let error = std::io::Error::from_raw_os_error(error.code());
            log_refusal(path, &format!("cannot watch process {number}: {error}"));
        }
    })
}

/// Returns the access mode of open flags.
pub(super) fn open_mode(flags: i32) -> OpenMode {
    let access = flags & libc::O_ACCMODE;
    // Linux truncates with any access mode, and requires permission to write.
    let truncate = flags & libc::O_TRUNC != 0;
    OpenMode {
        read: access != libc::O_WRONLY,
        write: access != libc::O_RDONLY || truncate,
        append: flags & libc::O_APPEND != 0,
        // O_SYNC includes the bit of O_DSYNC.
        synchronous: flags & libc::O_DSYNC != 0,
        truncate,
    }
}

/// Returns the permissions that an open with these flags requires.
pub(super) fn wanted_to_open(flags: i32) -> u16 {
    /// The kernel sets this flag for execve(2). Programs cannot.
    const FMODE_EXEC: i32 = 0x20;
    match open_mode(flags) {
        _ if flags & FMODE_EXEC != 0 => want::SEARCH,
        OpenMode { write: false, .. } => want::READ,
        OpenMode { read: false, .. } => want::WRITE,
        _ => want::READ | want::WRITE,
    }
}

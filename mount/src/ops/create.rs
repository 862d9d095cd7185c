//! Creating files: `MKDIR`, `MKNOD`, `SYMLINK` and `CREATE`, with suffixes and open flags.

use std::ffi::OsStr;
use std::sync::Arc;

use bytes::Bytes;
use fuser::Errno;
use znodefs_file_view::metadata::{HOLDER_ELSEWHERE, as_lock_area, is_lock_area};
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::files::expiring;
use znodefs_mount_core::files::open_file::{OpenFile, OpenMode};
use znodefs_mount_core::kernel::{InodeNo, RawPid, ThreadId};
use znodefs_mount_core::metadata::{Created, Expiry, Metadata};
use znodefs_mount_core::naming::misspelling::{self, Misspelling};
use znodefs_mount_core::naming::suffix::{Suffix, SuffixError};
use znodefs_mount_core::naming::{self, FileName, NameError, flags};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::{Content, Shape, Znode};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, ErrorCode, SessionId, Stat, path};

use super::files::{self, Opened};
use super::lifetimes::{has_other_ttl, suffix_within};
use super::lock_znode::{self, NewZnode};
use super::lookup::refresh::{NO_INODE, in_place, refresh};
use super::lookup::{LookupReply, directory_to_change, entry, lookup};
use super::names::ttl;
use super::{Filesystem, area};
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::caller::processes::inspect_thread;
use crate::caller::program::{NewName, Program, copies_name, program};
use crate::failure::{Failure, Result, Unless, require};
use crate::locks::take_back::{Claim, Origin};
use crate::locks::warnings::Topic;
use crate::tree::Target;

/// A file, directory or symbolic link that a program asks to create.
struct NewFile<'a> {
    directory: Inode,
    /// The name that the program has used.
    requested: &'a OsStr,
    znode_name: String,
    suffix: Suffix,
    /// The file type and the permission bits.
    mode: u32,
    data: Option<Bytes>,
    exclusive: bool,
    /// Whether the creating call also opens the file for writing.
    is_written: bool,
    /// Whether `suffix` comes from a lock area.
    is_area_lock: bool,
    /// Whether `suffix` has the TTL of an expired file with this name.
    inherits_ttl: bool,
    /// Whether the new directory becomes a lock area, like its parent.
    is_area: bool,
    /// The parent znode, which the creating multi checks.
    parent: Target,
}

impl NewFile<'_> {
    fn new(
        directory: Inode,
        requested: &OsStr,
        mode: u32,
        data: Option<Bytes>,
    ) -> Result<NewFile<'_>> {
        require(requested.len() <= naming::NAME_LENGTH_MAX, Errno::ENAMETOOLONG)?;
        let (znode_name, suffix) = match parse_new(&directory, requested)? {
            FileName::Znode(znode_name) => (znode_name, Suffix::default()),
            FileName::Creation(znode_name, suffix) => (znode_name, suffix),
            // The znode must exist to be shown as a directory.
            FileName::AsDirectory(_) => return Err(Errno::ENOENT.into()),
            FileName::Data => return Err(Errno::EINVAL.into()),
            FileName::Status => return Err(Errno::EEXIST.into()),
        };
        require(znode_name != naming::HOLDER, Errno::EPERM)?;
        let parent = Target::of(&directory);
        Ok(NewFile {
            directory,
            requested,
            znode_name,
            suffix,
            mode,
            data,
            exclusive: true,
            is_written: false,
            is_area_lock: false,
            inherits_ttl: false,
            is_area: false,
            parent,
        })
    }

    fn is_directory(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }

    /// Returns whether a suffix makes the creation a lock. `cp x beat` asks for none with the TTL that
    /// its name inherits.
    fn excludes(&self) -> bool {
        self.exclusive && !self.inherits_ttl
    }

    fn path(&self) -> String {
        path::join(&self.directory.path, &self.znode_name)
    }

    /// Turns an exclusive creation without a suffix into a lock if its directory is a lock area.
    async fn apply_lock_area(&mut self, fs: &Filesystem, caller: Caller, directory: &Znode) {
        let is_in_area = is_lock_area(&directory.acl);
        self.is_area_lock = is_in_area && area::takes_lock(fs, caller).await;
        self.is_area = is_in_area && !self.is_area_lock && self.is_directory();
        let container = self.is_area_lock && self.is_directory();
        self.suffix = Suffix { ephemeral: self.is_area_lock, container, ..Suffix::default() };
        self.inherits_ttl = false;
    }

    /// Returns the lock that the creation asks for. `> web1@eph` and `mkdir -p web1@eph` accept an
    /// existing name, and so ask for none.
    async fn claim(&self, fs: &Filesystem, caller: Caller, requested: &str) -> Option<Claim> {
        let NewFile { suffix, is_area_lock, .. } = *self;
        let may_exclude = suffix.is_ephemeral() || (suffix.is_limited() && !suffix.sequential);
        let program = inspect_thread(&fs.locks.processes, caller.thread, program);
        let is_lock = is_area_lock
            || suffix.process.is_some()
            || suffix.file_descriptor
            || (may_exclude && self.excludes() && program.await != Program::Idempotent);
        let origin = if is_area_lock { Origin::Area } else { Origin::Suffix };
        is_lock.then(|| Claim { requested: requested.into(), suffix, origin })
    }

    fn file_name(&self, znode_name: &str) -> Result<String> {
        Ok(naming::file_name(znode_name, self.directory.is_root()).ok_or(Errno::ENAMETOOLONG)?)
    }
}

/// Parses the name of a file to be created.
pub(super) fn parse_new(directory: &Inode, name: &OsStr) -> Result<FileName> {
    naming::parse(name, directory.is_root()).map_err(|error| match error {
        NameError::TooLong => Errno::ENAMETOOLONG.into(),
        _ => invalid(directory, name, error),
    })
}

/// Fails if a sequential name would be too long with its counter.
pub(super) fn check_counter_fits(znode_name: &str) -> Result<()> {
    let length = znode_name.len() + naming::COUNTER_LENGTH;
    require(length <= naming::NAME_LENGTH_MAX, Errno::ENAMETOOLONG)
}

fn invalid(directory: &Inode, name: &OsStr, reason: impl std::fmt::Display) -> Failure {
    Failure::explained(Errno::EINVAL, &path::join(&directory.path, &name.to_string_lossy()), reason)
}

/// Creates a znode with null data.
pub(crate) async fn mkdir(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    mode: u32,
) -> Result<LookupReply> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let new = NewFile::new(directory, name, mode & 0o7777 | libc::S_IFDIR, None)?;
    let entry = create_unopened(fs, caller, new).await?;
    fs.misses.forget(caller.thread);
    let number = entry.inode();
    fs.recent.record(
        caller.thread,
        Act::CreatedDirectory,
        number,
        fs.cache.moment(),
        fs.tree.now(),
    );
    Ok(entry)
}

/// Creates a regular file. Other types are not supported.
pub(crate) async fn mknod(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    mode: u32,
) -> Result<LookupReply> {
    let directory = directory_to_change(fs, caller, parent).await?;
    require(matches!(mode & libc::S_IFMT, 0 | libc::S_IFREG), Errno::EPERM)?;
    if name == naming::DATA {
        let exclusive = true;
        return create_data_file(fs, &directory, exclusive).await;
    }
    let mode = mode & 0o7777 | libc::S_IFREG;
    create_unopened(fs, caller, NewFile::new(directory, name, mode, Some(Bytes::new()))?).await
}

/// Creates a symbolic link: a znode with the target as its data, and `S_IFLNK` in its stored mode.
pub(crate) async fn symlink(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    target: Bytes,
) -> Result<LookupReply> {
    let directory = directory_to_change(fs, caller, parent).await?;
    // Not 777: the mode determines the ACL, and only the owner may change the link's target.
    let mode = libc::S_IFLNK | 0o755;
    create_unopened(fs, caller, NewFile::new(directory, name, mode, Some(target))?).await
}

async fn create_unopened(
    fs: &Filesystem,
    caller: Caller,
    mut new: NewFile<'_>,
) -> Result<LookupReply> {
    if new.suffix.file_descriptor {
        return Err(invalid(&new.directory, new.requested, "@fd requires an open file"));
    }
    let created = create_in_place(fs, caller, &mut new).await?.ok_or(Errno::EEXIST)?;
    lock_znode::register(fs, caller.thread, created.znode, None).await;
    if new.is_area_lock {
        area::fence_taker(fs, caller, &created.inode).await;
    }
    if let Some(target) = &new.data {
        area::note_value(fs, caller.thread, &created.inode, target).await;
    }
    Ok(created.entry)
}

/// Creates an empty file and opens it. Without `O_EXCL`, an existing file is opened.
pub(crate) async fn create(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    mode: u32,
    flags: i32,
) -> Result<(LookupReply, Opened)> {
    let directory = directory_to_change(fs, caller, parent).await?;
    let exclusive = flags & libc::O_EXCL != 0;
    if name == naming::DATA {
        let entry = create_data_file(fs, &directory, exclusive).await?;
        return Ok((entry, files::open(fs, caller, entry.inode(), flags).await?));
    }

    let mode = mode & 0o7777 | libc::S_IFREG;
    let mut new = NewFile { exclusive, ..NewFile::new(directory, name, mode, Some(Bytes::new()))? };
    new.is_written = flags & libc::O_ACCMODE != libc::O_RDONLY;
    if let Some(requested) = flags::requested(flags).filter(|_| !fs.tree.options().no_flags) {
        apply_flags(fs, caller, &mut new, requested)?;
    }

    // Determine the process now, while the thread certainly exists.
    let opener = files::process_of(fs, caller).await;
    let open_mode = fs.access.open_mode(flags);
    let (entry, inode, opened) = match create_in_place(fs, caller, &mut new).await? {
        None => {
            let (entry, inode, opened) = Box::pin(open_existing(fs, caller, &new, flags)).await?;
            fs.cache.lock().record(Outcome::OpenedAsNew(&inode.path));
            (entry, inode, opened)
        }
        Some(created) => open_created(fs, caller, &new, created, open_mode, opener).await,
    };

    if name != &*inode.name
        && let Some(file) = fs.files.get(opened.handle)
    {
        file.opened_under_other_name();
    }
    Ok((entry, opened))
}

/// Opens a file that was just created, and registers it if it is a lock.
async fn open_created(
    fs: &Filesystem,
    caller: Caller,
    new: &NewFile<'_>,
    created: NewEntry,
    mode: OpenMode,
    opener: RawPid,
) -> (LookupReply, Inode, Opened) {
    let NewEntry { entry, inode, znode } = created;
    let file = if new.suffix.sequential {
        OpenFile::sequential(mode, ThreadId::main_of(opener), &inode.name)
    } else if new.exclusive {
        OpenFile::created_exclusively(mode, ThreadId::main_of(opener))
    } else {
        OpenFile::created(mode, ThreadId::main_of(opener))
    };

    // The handle comes first, since a lock `NAME@fd` belongs to it.
    let opened = files::add(fs, &inode, file);
    lock_znode::register(fs, caller.thread, znode, Some(opened.handle)).await;
    if new.is_area_lock {
        area::fence_taker(fs, caller, &inode).await;
    }
    (entry, inode, opened)
}

/// Adds the kind of znode that open flags request, such as ephemeral for `O_NOATIME`.
fn apply_flags(
    fs: &Filesystem,
    caller: Caller,
    new: &mut NewFile,
    requested: Suffix,
) -> Result<()> {
    // The kernel would reject `O_NOATIME` only after the creation.
    require(!requested.ephemeral || fs.access.is_owner(caller), Errno::EPERM)?;
    new.suffix.ephemeral |= requested.ephemeral;
    new.suffix.sequential |= requested.sequential;
    new.suffix.file_descriptor |= requested.file_descriptor;
    require(new.suffix.is_consistent(), Errno::EINVAL)
}

/// A created znode under its actual name. Pass it to [`lock_znode::register`] next.
struct NewEntry {
    entry: LookupReply,
    inode: Inode,
    znode: NewZnode,
}

/// Refuses a name that was certainly meant to have a suffix, and logs one that may have been.
fn check_spelling(fs: &Filesystem, NewFile { directory, requested, .. }: &NewFile) -> Result<()> {
    let name = requested.to_string_lossy();
    match misspelling::find(&name) {
        Some(Misspelling::Certain) => {
            return Err(invalid(directory, requested, SuffixError::Unknown));
        }
        Some(Misspelling::Possible(key)) => {
            let path = path::join(&directory.path, &name);
            if fs.locks.is_due(Topic::MisspelledSuffix, &path) {
                tracing::warn!(
                    %path,
                    "not a suffix, so the znode is an ordinary one with this name (did you mean \
                     @{key}? the suffixes are eph, seq, fd, pid=N, ttl=TIME and container)"
                );
            }
        }
        None => {}
    }
    Ok(())
}

/// Refuses a suffix that is only the end of a copied file's name. The copy of `backup@fd` would
/// vanish, and that of `root@container` get another name.
pub(super) async fn check_not_copied(
    fs: &Filesystem,
    caller: Caller,
    directory: &Inode,
    name: &OsStr,
    creation: NewName,
) -> Result<()> {
    let text = name.to_string_lossy().into_owned();
    let is_copied = inspect_thread(&fs.locks.processes, caller.thread, move |processes, thread| {
        copies_name(processes, thread, &text, creation)
    });
    if is_copied.await {
        let reason = "the name of a copied file ends in a suffix (to keep the name, double its @)";
        return Err(invalid(directory, name, reason));
    }
    Ok(())
}

/// Like [`create_znode`], but takes a lock if the directory is a lock area. The cached ACL may not
/// show that yet, so the creation is conditional on the version of the directory's ACL.
async fn create_in_place(
    fs: &Filesystem,
    caller: Caller,
    new: &mut NewFile<'_>,
) -> Result<Option<NewEntry>> {
    let is_plain = new.suffix == Suffix::default();
    if is_plain {
        check_spelling(fs, new)?;
    } else {
        let file = if new.exclusive { NewName::ExclusiveFile } else { NewName::File };
        let creation = if new.is_directory() { NewName::Directory } else { file };
        check_not_copied(fs, caller, &new.directory, new.requested, creation).await?;
    }
    if is_plain && !new.is_directory() {
        new.suffix.ephemeral = fs.locks.has_expired(&new.path());
    }
    if new.suffix == Suffix::default() && new.exclusive {
        let reported = fs.cache.reported_state(&new.directory.path);
        let known = reported.filter(|znode| new.directory.is(&znode.stat));
        let known = known.unwrap_or_else(|| new.directory.znode.clone());
        new.apply_lock_area(fs, caller, &known).await;
        new.parent = Target::with_acl(&new.directory.path, &known.stat);
        let created = create_with_old_ttl(fs, caller, new).await;
        if let Some(created) = created.unless(ErrorCode::BadVersion)? {
            return Ok(created);
        }

        // The directory's ACL has changed. Decide again with the current one.
        let present = Box::pin(refresh(fs, &new.directory)).await?;
        new.apply_lock_area(fs, caller, &present.znode).await;
        new.parent = Target::of(&present);
        new.directory = present;
    }
    create_with_old_ttl(fs, caller, new).await
}

/// Like [`create_znode`]. A regular file without a suffix gets the TTL of an expired heartbeat with
/// its name, and is refused after any other expired TTL.
async fn create_with_old_ttl(
    fs: &Filesystem,
    caller: Caller,
    new: &mut NewFile<'_>,
) -> Result<Option<NewEntry>> {
    if new.suffix == Suffix::default() && new.mode & libc::S_IFMT == libc::S_IFREG {
        let (directory, path) = (&new.directory, new.path());
        let is_refused = || ttl::new_file(fs, directory, &path) == expiring::NewFile::Refused;
        if is_refused() {
            // Another client may have taken the name, or have renewed the old file.
            Box::pin(fs.tree.catch_up()).await?;
            if let Some(stat) = Box::pin(fs.tree.probe(&path)).await? {
                fs.cache.lock().found_existing(&path);
                fs.cache.lock().expiring().found(&path, stat.czxid);
                if is_refused() {
                    return Ok(None);
                }
            }
        }
        new.suffix.time_to_live = ttl::inherited(fs, directory, &path)?;
        new.inherits_ttl = new.suffix.time_to_live.is_some();
    }
    let created = create_znode(fs, caller, new).await?;
    if new.inherits_ttl && created.is_some() {
        fs.cache.lock().expiring().written_plainly(&new.path());
    }
    Ok(created)
}

/// Creates the znode and its inode. Returns `None` if the znode exists.
async fn create_znode(
    fs: &Filesystem,
    caller: Caller,
    new: &NewFile<'_>,
) -> Result<Option<NewEntry>> {
    let NewFile { directory, znode_name, suffix, data, .. } = new;
    let requested = path::join(&directory.path, znode_name);
    let is_directory = new.is_directory();
    if suffix.is_lock_directory() && !is_directory {
        return Err(invalid(directory, new.requested, "only mkdir creates a lock directory"));
    }

    let kind = suffix_within(fs, directory, *suffix).await?;
    let process = match suffix.process {
        Some(pid) => Some(lock_znode::watch(&fs.locks.processes, caller, pid, &requested).await?),
        None => None,
    };
    if suffix.sequential {
        check_counter_fits(znode_name)?;
    }

    let named = process.as_ref().map(|(process, _)| process.pid);
    let (holder, holder_name) = name_holder(fs, caller, new, named).await;
    let acl = fs.access.acl_of_new(caller, &current_acl(fs, directory).await?, new.mode)?;
    let mode = kind.create_mode();
    let ttl_ms = kind.time_to_live_ms();
    let acl = if new.is_area { as_lock_area(&acl, &Stat::default()) } else { acl };
    let mut request = CreateRequest::new(&requested, data.clone(), acl, mode, ttl_ms);

    let claim = new.claim(fs, caller, &requested).await;
    let is_registration = claim.is_none();
    fs.locks.wait_while_in_doubt(&requested).await?;

    let asked = fs.cache.moment();
    let _arrival = fs.cache.begin_arrival();
    // A file in a lock directory must be created in the session that holds the lock.
    let session = (kind != *suffix).then(|| fs.tree.live_session());
    let creation = Box::pin(create_or_replace_abandoned(fs, new, holder, &mut request, session));
    let creation = fs.locks.create(claim, creation, |created| {
        created.as_ref().map(|(path, stat)| (path.clone(), stat.czxid))
    });
    let lineage = lock_znode::lineage(fs, caller.thread, *suffix);
    let (created, lineage) = tokio::join!(biased; creation, lineage);
    let Some((path, stat)) = created? else {
        fs.cache.lock().found_existing(&requested);
        return Ok(None);
    };

    fs.recent.record(caller.thread, Act::CreatedIn, directory.number, asked, fs.tree.now());
    let shown = new.file_name(path::name(&path))?;
    let znode = Znode { stat, acl: request.acl.into(), null_data: Some(data.is_none()) };
    let dentry = Dentry::new(directory.number, &shown);
    let mut view = fs.cache.lock();
    let (inode, as_of) = view.created(asked, dentry, &path, znode, data.clone());
    if new.requested != &*shown {
        view.report_under_own_name(&inode, fs.tree.service().last_zxid());
    }
    let entry = LookupReply { as_of, ..entry(fs, &mut view, &inode) };
    drop(view);

    let znode = NewZnode {
        requested,
        path,
        stat,
        is_directory,
        is_link: new.mode & libc::S_IFMT == libc::S_IFLNK,
        is_exclusive: new.excludes(),
        is_registration,
        is_area_lock: new.is_area_lock,
        is_current: as_of.is_some(),
        suffix: *suffix,
        lineage,
        process,
        holder_name,
    };
    Ok(Some(NewEntry { entry, inode, znode }))
}

/// Like [`create_marked`], and first deletes an abandoned lock directory that has the name. With
/// `session`, the znode is created in no other.
async fn create_or_replace_abandoned(
    fs: &Filesystem,
    new: &NewFile<'_>,
    holder: Option<String>,
    request: &mut CreateRequest<'_>,
    session: Option<SessionId>,
) -> Result<Option<(String, Stat)>> {
    loop {
        let create = create_marked(fs, new, holder.clone(), request);
        match fs.tree.bound_to(session, create).await? {
            None if !new.suffix.sequential
                && Box::pin(fs.tree.reap(request.path, None)).await? => {}
            created => return Ok(created),
        }
    }
}

/// Returns the holder's name for the ACL of a new lock. On Apache ZooKeeper that is a placeholder,
/// and the second result is the real name, to be stored in another znode.
async fn name_holder(
    fs: &Filesystem,
    caller: Caller,
    new: &NewFile<'_>,
    named: Option<RawPid>,
) -> (Option<String>, Option<String>) {
    if !new.suffix.is_ephemeral() || new.suffix.sequential || !new.exclusive {
        return (None, None);
    }
    let name = lock_znode::describe_holder(fs, caller, named).await;
    let is_marked = fs.access.stores_metadata() || new.is_area_lock;
    if is_marked && fs.tree.service().is_apache() {
        (Some(HOLDER_ELSEWHERE.into()), Some(name))
    } else {
        (Some(name), None)
    }
}

/// Returns the ACL that new entries inherit from a directory. A mount with credentials needs the
/// current one, so that it creates nothing more public than the directory is now.
pub(super) async fn current_acl(fs: &Filesystem, directory: &Inode) -> Result<Arc<[Acl]>> {
    if !fs.access.has_credentials() {
        return Ok(directory.znode.acl.clone());
    }
    match fs
        .reader
        .fetch_exactly(&directory.path, Some(&directory.znode))
        .await
        .unless(ErrorCode::NoAuth)?
    {
        Some(znode) => Ok(znode.ok_or(Errno::ENOENT)?.acl),
        None => Ok(Arc::default()),
    }
}

/// Creates a znode. Unless the servers store no metadata, its ACL tells other mounts whether a file
/// is complete, and whether the znode is a lock.
async fn create_marked(
    fs: &Filesystem,
    new: &NewFile<'_>,
    holder: Option<String>,
    request: &mut CreateRequest<'_>,
) -> Result<Option<(String, Stat)>> {
    let is_file = new.mode & libc::S_IFMT == libc::S_IFREG;
    let has_lock_mark = new.suffix.is_lock_directory();
    let has_ttl_lock_mark = request.ttl_ms > 0 && new.excludes() && !new.suffix.sequential;
    let has_area_lock_mark = new.is_area_lock;
    let expiry = Expiry::of(new.suffix);
    let has_marks = is_file || has_lock_mark || expiry.is_some() || holder.is_some();
    if has_marks && fs.access.stores_metadata() || has_area_lock_mark {
        let created =
            is_file.then_some(if new.is_written { Created::Open } else { Created::Empty });
        let metadata = Metadata {
            created,
            has_lock_mark,
            has_ttl_lock_mark,
            has_area_lock_mark,
            expiry,
            holder,
            ..Metadata::of(&request.acl)
        };
        let marked = metadata.stored_in(&request.acl);
        let plain = std::mem::replace(&mut request.acl, marked);
        match send(fs, new, request).await.unless(ErrorCode::InvalidAcl)? {
            Some(created) => return Ok(created),
            // The servers accept no metadata in an ACL, so try again without it.
            None => request.acl = plain,
        }
    }
    send(fs, new, request).await
}

async fn send(
    fs: &Filesystem,
    new: &NewFile<'_>,
    request: &CreateRequest<'_>,
) -> Result<Option<(String, Stat)>> {
    if !new.suffix.is_lock_directory() {
        return fs.tree.create_new(&new.parent, request, new.exclusive).await;
    }
    let stat =
        Box::pin(fs.tree.create_lock_directory(&new.parent, request.path, &request.acl)).await?;
    Ok(stat.map(|stat| (request.path.into(), stat)))
}

/// Opens an existing file instead of creating it.
async fn open_existing(
    fs: &Filesystem,
    caller: Caller,
    new: &NewFile<'_>,
    flags: i32,
) -> Result<(LookupReply, Inode, Opened)> {
    require(!new.exclusive, Errno::EEXIST)?;
    let shown = new.file_name(&new.znode_name)?;
    let found = lookup(fs, caller, new.directory.number, OsStr::new(&shown)).await;
    // After another client has removed the file again, the next attempt creates it.
    let is_removed = |failure: &Failure| matches!(failure.errno(), Errno::ENOENT | Errno::ESTALE);
    let again = |failure| if is_removed(&failure) { Failure::Outdated(NO_INODE) } else { failure };
    let entry = found.map_err(again)?;
    let inode = fs.cache.inode(entry.inode())?;

    let open = async {
        // A request for an ephemeral file must not open a persistent one or that of another
        // session.
        let is_as_requested = if new.suffix.is_ephemeral() {
            fs.tree.own_session(&inode.znode.stat).is_some()
        } else {
            let renews = inode.znode.is_renewable() && !has_other_ttl(new.suffix, &inode.znode);
            (new.suffix.time_to_live.is_none() || new.inherits_ttl || renews)
                && !new.suffix.container
        };
        require(is_as_requested, Errno::EEXIST)?;
        require(!inode.shape.is_directory(), Errno::EISDIR)?;
        in_place(fs, &new.directory)?;
        files::open(fs, caller, inode.number, flags).await
    };
    let opened = open.await;
    match opened {
        Ok(opened) => Ok((entry, inode, opened)),
        Err(failure) => {
            // The kernel will not get the entry, so take back its lookup.
            fs.forget(inode.number, 1);
            Err(again(failure))
        }
    }
}

/// Sets the data of a directory to empty if it was null, which creates its `@data`.
async fn create_data_file(
    fs: &Filesystem,
    directory: &Inode,
    exclusive: bool,
) -> Result<LookupReply> {
    if fs.tree.is_lock_directory(&directory.path, &directory.znode).await? {
        return Err(Failure::explained(
            Errno::EPERM,
            &directory.path,
            "a lock directory has no @data",
        ));
    }
    loop {
        let mut znode = refresh(fs, directory).await?.znode;
        if fs.tree.has_data(&directory.path, &mut znode).await? {
            require(!exclusive, Errno::EEXIST)?;
        } else {
            let target = Target::of(directory);
            let set = fs.tree.update_data(&target, Some(Bytes::new()), znode.stat.version, None);
            let Some(Content { stat, .. }) = set.await? else { continue };
            znode = Znode { stat, null_data: Some(false), ..znode };
        }
        let dentry = Dentry::new(directory.number, naming::DATA);
        let mut view = fs.cache.lock();
        let inode = view.add_lookup(dentry, Shape::Data, &directory.path, znode);
        return Ok(entry(fs, &mut view, &inode));
    }
}

//! Decides how long the kernel may cache the replies to lookups, attribute requests and opens. The
//! view invalidates whatever watch events report, and the timeouts here cover all other changes.

pub(super) mod mkdir_race;

use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use fuser::{Errno, FileAttr};
use znodefs_mount_core::cache::{Inode, Moment, ROOT};
use znodefs_mount_core::kernel::{Forget, HandleNo, InodeNo};
use znodefs_mount_core::naming::has_suffix;
use znodefs_mount_core::view::KernelView;
use znodefs_wire::ErrorCode;

use super::directories::ListingValidity;
use super::files::{self, Opened};
use super::lookup::{self, LookupReply, seen_by};
use super::names::{has_fence, path_of};
use super::{Filesystem, create};
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::failure::Result;

/// Practically unlimited: 34 years.
const FOREVER: Duration = Duration::from_secs(1 << 30);

/// How long the kernel may cache the dentry and the attributes of a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Validity {
    pub name: Duration,
    pub attributes: Duration,
}

/// The result of a lookup, and how long it may be cached.
pub enum LookupOutcome {
    Found(LookupReply, Validity),
    /// `ENOENT`, for which the kernel caches no negative dentry.
    Absent,
}

/// `LOOKUP`. Like [`entry`], and caches an `ENOENT` as the absence of the name. The `ENOENT` of a
/// creation is not cached: it means that the directory is gone, and a later directory at the same
/// path may have the name.
pub(crate) async fn looked_up(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    lookup: impl Future<Output = Result<LookupReply>>,
) -> Result<LookupOutcome> {
    let asked = fs.cache.moment();
    let outcome = entry(fs, caller, (parent, name), lookup).await?;
    if matches!(outcome, LookupOutcome::Absent) {
        fs.cache.lock().cache_negative_lookup(asked, parent, name);
    }
    Ok(outcome)
}

/// Runs `work`, which finds or creates a directory entry, and adds how long the kernel may cache
/// the reply.
pub(crate) async fn entry(
    fs: &Filesystem,
    caller: Caller,
    (parent, name): (InodeNo, &OsStr),
    work: impl Future<Output = Result<LookupReply>>,
) -> Result<LookupOutcome> {
    let asked = fs.cache.moment();
    let result = work.await;
    if result.is_err()
        && let Some(path) = path_of(fs, (parent, name))
    {
        fs.misses.record(caller.thread, path);
    }

    match result {
        Ok(mut entry) => {
            mkdir_race::find_losers(fs, entry.inode()).await;
            entry.attributes = seen_by(fs, caller, None, entry.attributes).await;

            let asked = entry.as_of.unwrap_or(asked);
            let number = entry.inode();
            fs.recent.record(caller.thread, Act::LookedUp, number, asked, fs.tree.now());
            if name.to_str().is_some_and(has_suffix) {
                fs.recent.record(caller.thread, Act::FoundBySuffix, number, asked, fs.tree.now());
            } else {
                fs.recent.end(caller.thread, Act::FoundBySuffix, number);
            }

            Ok(LookupOutcome::Found(entry, entry_validity(fs, asked, (parent, name), number)))
        }
        Err(failure) if failure.errno() == Errno::ENOENT => Ok(LookupOutcome::Absent),
        Err(failure) => Err(failure),
    }
}

/// Returns how long the kernel may cache the reply to a lookup that began at the moment `asked`.
pub(crate) fn entry_validity(
    fs: &Filesystem,
    asked: Moment,
    (parent, name): (InodeNo, &OsStr),
    number: InodeNo,
) -> Validity {
    // While a lost lock at this path is fenced, each lookup must reach the mount: it may show that
    // the old holder is cleaning up.
    let has_locks = fs.locks.registry().fenced().next().is_some();
    if has_locks && path_of(fs, (parent, name)).is_some_and(|path| has_fence(fs, &path)) {
        return Validity::default();
    }

    let view = fs.cache.lock();
    // A dentry with a suffix is never cached, since its inode depends on who holds the znode.
    let Some(name) = name.to_str().filter(|name| !has_suffix(name)) else {
        return Validity::default();
    };
    let may_keep = fs.estale_retries.allows_caching(number, fs.tree.now())
        && !fs.tree.options().fresh
        && view.may_keep_name(asked, parent, name, number);
    if may_keep {
        Validity { name: FOREVER, attributes: attributes_validity(fs, &view, asked, number) }
    } else {
        Validity::default()
    }
}

pub(crate) fn has_lost_its_name(fs: &Filesystem, inode: InodeNo) -> bool {
    fs.cache.inodes().get(inode).is_some_and(Inode::has_lost_its_name)
}

/// Returns how long the kernel may cache an inode's attributes. It may not while processes see
/// different lengths of the file, or while the directory is [hidden](mkdir_race) from a process.
pub(crate) fn attributes_validity(
    fs: &Filesystem,
    view: &KernelView,
    asked: Moment,
    number: InodeNo,
) -> Duration {
    let Some((inode, validity)) = view.attributes_validity(asked, number) else {
        return Duration::ZERO;
    };
    let may_keep = !fs.files.has_own_length(number, inode.length())
        && !fs.tree.options().fresh
        && fs.misses.of(inode).is_empty();
    if may_keep { validity } else { Duration::ZERO }
}

/// `GETATTR`.
pub(crate) async fn stat(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    handle: Option<HandleNo>,
) -> Result<(FileAttr, Duration)> {
    mkdir_race::check_stat(fs, caller.thread, inode).await?;
    let (attributes, validity) = match known_attributes(fs, caller, inode, handle).await {
        Some(known) => (known, Duration::ZERO),
        None => match attributes(fs, caller, inode, handle).await {
            Err(failure) if inode == ROOT && failure.code() == Some(ErrorCode::NoAuth) => {
                (closed_root(fs).ok_or(failure)?, Duration::ZERO)
            }
            found => found?,
        },
    };
    // A `GETATTR` with a file handle serves the kernel itself, and not a program's stat(2).
    Ok((if handle.is_none() { show_replacement(fs, attributes) } else { attributes }, validity))
}

/// Returns the attributes of a root that the mount may no longer read. The kernel needs them on the
/// way to `@status`, so those users who could search the root still can.
fn closed_root(fs: &Filesystem) -> Option<FileAttr> {
    let known = lookup::cached_attributes(fs, ROOT)?;
    Some(FileAttr { perm: known.perm & 0o111, ..known })
}

/// Lets fstat(2) show that a remote rename has replaced a file: it has no link, and its times are a
/// second later, since programs compare whole seconds.
///
/// The kernel must not store `nlink` 0, or the inode would lose its inotify watches. So the
/// attributes are invalidated while the request is pending. The kernel then passes the reply to the
/// caller without storing it (`fuse_change_attributes`).
fn show_replacement(fs: &Filesystem, old: FileAttr) -> FileAttr {
    let number = old.ino.0;
    if !fs.cache.inodes().keeps_old_file(InodeNo(number)) {
        return old;
    }
    // Invalidate directly, since `Cache::forget` may skip the notification. The kernel has the
    // inode, so this cannot fail.
    if let Some(kernel) = fs.cache.kernel() {
        let _ = kernel.forget(Forget::Attributes(InodeNo(number)));
    }
    let later = |time: SystemTime| time.checked_add(Duration::from_secs(1)).unwrap_or(time);
    FileAttr { nlink: 0, mtime: later(old.mtime), ctime: later(old.ctime), ..old }
}

/// Serves a `GETATTR` from what the thread's last `LOOKUP` or `OPEN` has just read, if that is
/// still valid. The kernel must not cache the reply.
pub(crate) async fn known_attributes(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    handle: Option<HandleNo>,
) -> Option<FileAttr> {
    for file in fs.files.of(inode) {
        file.attributes_seen(&*fs.locks.processes, caller);
    }

    let [opened, looked] = [Act::Opened, Act::LookedUp]
        .map(|act| fs.recent.take(caller.thread, act, inode, fs.tree.now()));
    let is_known = {
        let view = fs.cache.lock();
        // This holds even with `-o nocache`, since the `LOOKUP` of the same stat(2) has asked the
        // servers.
        looked.is_some_and(|asked| view.is_unchanged(asked, inode))
            || opened.is_some_and(|asked| view.is_current(asked, inode))
    };
    if !is_known || fs.tree.options().fresh || !fs.barriers.is_settled(inode) {
        return None;
    }
    let known = lookup::cached_attributes(fs, inode)?;
    Some(seen_by(fs, caller, handle, known).await)
}

pub(crate) async fn attributes(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    handle: Option<HandleNo>,
) -> Result<(FileAttr, Duration)> {
    let asked = fs.cache.moment();
    fs.prefetcher.looked_up(caller.thread, &fs.cache.inode(inode)?.path).map(tokio::spawn);
    let attributes = lookup::getattr(fs, inode).await?;
    files::show_appends_to(fs, caller, inode).await;
    let attributes = seen_by(fs, caller, handle, attributes).await;
    Ok((attributes, attributes_validity(fs, &fs.cache.lock(), asked, inode)))
}

/// Runs an open and records it, so that the thread's next fstat(2) can reuse its attributes and not
/// those of the earlier `LOOKUP`.
async fn end_with_open<T>(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    open: impl Future<Output = Result<T>>,
) -> Result<T> {
    fs.recent.take(caller.thread, Act::LookedUp, inode, fs.tree.now());
    let asked = fs.cache.moment();
    let opened = open.await?;
    fs.recent.record(caller.thread, Act::Opened, inode, asked, fs.tree.now());
    Ok(opened)
}

/// `OPEN`.
pub(crate) async fn open(
    fs: &Filesystem,
    caller: Caller,
    inode: InodeNo,
    flags: i32,
) -> Result<Opened> {
    let open = async {
        if fs.access.open_mode(flags).is_plain_read()
            && let Ok(file) = fs.cache.live_inode(inode)
        {
            fs.prefetcher.file_read(&file).map(tokio::spawn);
        }

        files::open(fs, caller, inode, flags).await
    };
    end_with_open(fs, caller, inode, open).await
}

/// `CREATE`. The dentry and the attributes share one timeout.
pub(crate) async fn create(
    fs: &Filesystem,
    caller: Caller,
    name: (InodeNo, &OsStr),
    mode: u32,
    flags: i32,
) -> Result<(LookupReply, Opened, Duration)> {
    let asked = fs.cache.moment();
    let (entry, opened) = create::create(fs, caller, name, mode, flags).await?;
    let validity = entry_validity(fs, entry.as_of.unwrap_or(asked), name, entry.inode());
    Ok((entry, opened, validity.attributes))
}

pub(crate) async fn opendir(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
) -> Result<(HandleNo, ListingValidity)> {
    let open = async {
        let inode = fs.cache.inode(number)?;
        let is_from_memory = !fs.tree.is_connected()
            && fs.cache.lock().open_in_memory(&inode, fs.tree.service().last_zxid());
        if !is_from_memory && fs.cache.lock().may_be_deleted(&inode.path) {
            lookup::getattr(fs, number).await?;
        }
        crate::failure::require(inode.shape.is_directory(), Errno::ENOTDIR)?;
        fs.access.check(caller, &inode, super::access::want::READ).await?;
        fs.prefetcher.directory_opened(caller.thread, &inode.path);
        Ok(fs.listings.open(&inode))
    };
    end_with_open(fs, caller, number, open).await
}

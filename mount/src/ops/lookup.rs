//! Names and their attributes: `LOOKUP`, `GETATTR`, `ACCESS` and `READLINK`.

pub(super) mod refresh;
mod resolve;

use std::ffi::OsStr;
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType};
use znodefs_client::Operations;
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::kernel::{HandleNo, InodeNo};
use znodefs_mount_core::metadata::{Dated, Metadata, natural_time};
use znodefs_mount_core::naming::NAME_LENGTH_MAX;
use znodefs_mount_core::stale::last_known::Read;
use znodefs_mount_core::view::KernelView;
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::view::outage::{Memory, Outage};
use znodefs_mount_core::znode::{Content, Shape, Znode};

use super::access::{Ownership, want};
use super::lifetimes::find_lock_placeholder;
use super::lock_znode::late_cleanup;
pub use super::names::LookupReply;
use super::{Filesystem, area};
use crate::caller::Caller;
use crate::failure::{Failure, Result, require};
use crate::kernel::file_type;
use crate::tree::Tree;

/// `LOOKUP`. If no server answers soon, the reply may come from the last known state.
pub(crate) async fn lookup(
    fs: &Filesystem,
    caller: Caller,
    parent: InodeNo,
    name: &OsStr,
) -> Result<LookupReply> {
    let known = |memory| {
        let dentry = Dentry::new(parent, name.to_str()?);
        let in_doubt = fs.locks.paths_in_doubt();
        let is_in_doubt = |path: &String, znode: &Znode| {
            in_doubt.contains(path) && area::may_end_with_session(&znode.stat)
        };
        let mut view = fs.cache.lock();
        let inode = view.look_up_in_memory(outage(&fs.tree, memory), dentry, is_in_doubt)?;
        Some(entry(fs, &mut view, &inode))
    };

    let request = || resolve::request_entry(fs, caller, parent, name);
    let began = fs.tree.now();
    let found = fs.tree.or_known(retry_if_renamed(fs, parent, request), known).await;

    // The holder of a lost lock may be cleaning up. These two calls detect that.
    late_cleanup::note_lookup(fs, caller, (parent, name)).await;
    area::note_lookup(fs, caller, (parent, name), began, &found).await;

    // Without a placeholder for its lock, the kernel would not send that holder's `rmdir`.
    if found.as_ref().is_err_and(|failure| failure.errno() == Errno::ENOENT)
        && let Some(placeholder) = find_lock_placeholder(fs, caller, (parent, name)).await
    {
        let mut reply = entry(fs, &mut fs.cache.lock(), &placeholder);
        // In a sticky directory, the kernel lets only the owner remove the placeholder of a lost
        // lock.
        reply.attributes.uid = caller.uid;
        return Ok(reply);
    }
    // As on a disk. This also keeps the kernel from asking to create such a name.
    let is_too_long = name.len() > NAME_LENGTH_MAX;
    match found {
        Err(failure) if is_too_long && failure.errno() == Errno::ENOENT => {
            Err(Errno::ENAMETOOLONG.into())
        }
        found => found,
    }
}

/// Runs a read, and retries it if it has failed because a rename has moved the inode meanwhile.
pub(super) async fn retry_if_renamed<T, F: Future<Output = Result<T>>>(
    fs: &Filesystem,
    inode: InodeNo,
    read: impl Fn() -> F,
) -> Result<T> {
    let znode = || fs.cache.inodes().get(inode).map(|inode| (inode.path.clone(), inode.czxid()));
    loop {
        let before = znode();
        let result = read().await;
        let is_missing =
            |failure: &Failure| matches!(failure.errno(), Errno::ENOENT | Errno::ESTALE);
        if !result.as_ref().is_err_and(is_missing) || znode() == before {
            return result;
        }
    }
}

/// Returns the inode that a dentry already has, as the reply to a `LOOKUP` that no server has
/// answered. After an error, Linux 6.12 would drop the dentry, along with the mounts and working
/// directories below it (`fuse_dentry_revalidate`). The reply must not be cached, so that the next
/// request fails instead.
pub(crate) fn keep_dentry(fs: &Filesystem, parent: InodeNo, name: &OsStr) -> Option<LookupReply> {
    let mut view = fs.cache.lock();
    let inode = view.keep_dentry(Dentry::new(parent, name.to_str()?))?;
    Some(entry(fs, &mut view, &inode))
}

/// Call this with the view locked, so that no reply or change of `-o stale` comes in between.
fn outage(tree: &Tree, memory: Memory) -> Outage {
    Outage { memory, last_zxid: tree.service().last_zxid(), is_stale: tree.is_stale() }
}

/// Returns the cached state of a name's znode, after waiting for commits of closed files.
pub(super) async fn settled_znode(fs: &Filesystem, dentry: Dentry<'_>) -> Option<Znode> {
    let inode = fs.cache.find(dentry.parent, dentry.name)?;
    fs.barriers.settle(inode.number).await;
    Some(inode.znode)
}

/// `GETATTR`. A deleted inode has its last attributes and no links.
pub(crate) async fn getattr(fs: &Filesystem, number: InodeNo) -> Result<FileAttr> {
    let asked = async {
        fs.barriers.settle(number).await;
        while let Ok(inode) = fs.cache.live_inode(number) {
            let znode = fs.prefetcher.fetch(&inode.path, Some(&inode.znode)).await?;
            // Without the mount's root znode there is nothing to show.
            require(znode.is_some() || !inode.is_root(), Errno::ENOENT)?;
            // Retry at the new path if a rename has moved the inode during the request.
            if update_inode(fs, &inode, znode).await.is_some() {
                break;
            }
        }
        Ok(cached_attributes(fs, number).ok_or(Errno::ESTALE)?)
    };
    let known = |memory| {
        let is_known = fs.cache.lock().stat_in_memory(outage(&fs.tree, memory), number);
        if is_known { cached_attributes(fs, number) } else { None }
    };
    fs.tree.or_known(asked, known).await
}

/// Records what a request has found at an inode's path, and returns the inode if that is still its
/// znode. Waits for a local removal or rename, which must not be mistaken for a remote deletion.
pub(super) async fn update_inode(
    fs: &Filesystem,
    inode: &Inode,
    found: Option<Znode>,
) -> Option<Inode> {
    if let Some(found) = &found {
        fs.reader.notice_new_file(&inode.path, found).await;
    }
    if found.as_ref().is_none_or(|found| found.stat.czxid != inode.czxid()) {
        fs.barriers.settle(inode.number).await;
    }
    fs.cache.lock().inode_fetched(inode, found)
}

pub(crate) fn cached_attributes(fs: &Filesystem, number: InodeNo) -> Option<FileAttr> {
    let mut view = fs.cache.lock();
    let inode = view.inodes().get(number)?.clone();
    Some(entry(fs, &mut view, &inode).attributes)
}

/// Returns the reply for an inode, with the pending changes of its open files.
pub(crate) fn entry(fs: &Filesystem, view: &mut KernelView, inode: &Inode) -> LookupReply {
    let mut stat = inode.znode.stat;
    let mut rounding = Duration::ZERO;
    let acl = &inode.znode.acl;
    let is_directory = inode.shape.is_directory();
    let size = if is_directory {
        Dated { stat, rounding } = view.date(&inode.path, stat, fs.cache.since_epoch());
        stat.num_children.max(0) as usize
    } else {
        stat = fs.cache.file_times.lock().shown(stat);
        let removed = if inode.is_live() { None } else { view.removed_content(inode.number) };
        removed
            .map_or_else(|| fs.files.future_length(inode.number, inode.length()), |data| data.len())
    };

    let mut metadata = Metadata::of(acl);
    if let Some(times) = fs.files.of(inode.number).iter().find_map(|file| file.times()) {
        metadata.times = Some(times.of_version(stat.version));
    }
    let kind = file_type(inode.shape);
    let Ownership { uid, gid, permissions } = fs.access.shown(inode.shape, &metadata, acl);
    let perm = match kind {
        FileType::Symlink => 0o777,
        _ if inode.is_root() && fs.access.is_closed_to_others() => permissions & 0o700,
        _ => permissions,
    };

    let dated = Dated { stat, rounding };
    let (mtime, atime) = metadata.times(dated, is_directory);
    // ZooKeeper has no timestamp for the ACL, which stores mode, owner and times. So each ACL
    // version adds a microsecond to the ctime.
    let ctime =
        natural_time(dated, is_directory) + Duration::from_micros((stat.aversion as u32).into());

    let plain = with_size(fs.access.attributes(inode.number, kind, perm), size);
    let nlink = (inode.is_live() || view.inodes().is_retired(inode.number)).into();
    let attributes =
        FileAttr { perm, nlink, uid, gid, mtime, atime, ctime, crtime: ctime, ..plain };
    LookupReply { attributes, generation: inode.generation, as_of: None }
}

fn with_size(attributes: FileAttr, size: usize) -> FileAttr {
    FileAttr { size: size as u64, blocks: size.div_ceil(512) as u64, ..attributes }
}

/// Returns the attributes with the `st_size` that this caller sees. `handle` is the file handle of
/// the request, if any.
pub(crate) async fn seen_by(
    fs: &Filesystem,
    caller: Caller,
    handle: Option<HandleNo>,
    attributes: FileAttr,
) -> FileAttr {
    let length = match fs.cache.inodes().get(InodeNo(attributes.ino.0)) {
        Some(inode) if inode.shape.is_directory() => return attributes,
        Some(inode) if inode.is_live() => inode.length(),
        _ => attributes.size as usize,
    };
    with_size(
        attributes,
        fs.files
            .length_seen_by(&fs.locks.processes, caller, handle, InodeNo(attributes.ino.0), length)
            .await,
    )
}

/// Checks whether the caller has the permissions in `wanted`, as in access(2).
pub(crate) async fn access(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
    wanted: u16,
) -> Result<()> {
    if wanted & want::WRITE != 0 {
        fs.access.check_writable()?;
    }
    // Changing to a directory does not require an answer from a server.
    if wanted != want::SEARCH {
        getattr(fs, number).await?;
    }
    fs.access.check(caller, &fs.cache.inode(number)?, wanted).await
}

pub(crate) async fn readlink(fs: &Filesystem, number: InodeNo) -> Result<Bytes> {
    let inode = fs.cache.inode(number)?;
    require(inode.shape == Shape::Link, Errno::EINVAL)?;
    fs.prefetcher.file_read(&inode).map(tokio::spawn);
    let known = fs.cache.known_value(&inode);
    let target = match known {
        Some(known) => known.data,
        None => request_content(fs, &fs.reads, &inode).await?.data,
    };
    fs.tree.keep_readable(Read::Data, &inode.path);
    // Another client may have set data that is too long for the target of a symbolic link.
    let target = target.unwrap_or_default();
    require(target.len() < libc::PATH_MAX as usize, Errno::ENAMETOOLONG).map(|()| target)
}

/// Reads the znode at an inode's path, and caches its value unless it has changed since. `tree` is
/// `fs.reads` if `-o stale` may answer, and otherwise `fs.tree`.
pub(super) async fn request_content(
    fs: &Filesystem,
    tree: &Tree,
    inode: &Inode,
) -> Result<Content> {
    let asked = fs.cache.moment();
    let content = Content::from(tree.get_data(&inode.path, false).await?);
    fs.cache.lock().record(Outcome::Read(asked, inode, content.clone()));
    Ok(content)
}

/// Returns a directory whose entries the caller may change.
pub(super) async fn directory_to_change(
    fs: &Filesystem,
    caller: Caller,
    number: InodeNo,
) -> Result<Inode> {
    fs.access.check_writable()?;
    let directory = fs.cache.directory(number)?;
    fs.access.check_directory(caller, &directory, want::WRITE | want::SEARCH).await?;
    Ok(directory)
}

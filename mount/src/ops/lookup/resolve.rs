//! Resolves one name in a directory, with or without a suffix.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::{ErrorCode, path};

use super::{LookupReply, entry, settled_znode};
use crate::cache::recent::Act;
use crate::caller::Caller;
use crate::failure::{Result, Unless, require};
use crate::ops::access::want;
use crate::ops::lifetimes::{fits, has_other_ttl, holds};
use crate::ops::{Filesystem, area};

/// Finds the znode that a name stands for, and gives it an inode.
pub(super) async fn request_entry(
    fs: &Filesystem,
    caller: Caller,
    parent: InodeNo,
    name: &OsStr,
) -> Result<LookupReply> {
    let directory = fs.cache.directory(parent)?;
    fs.access.check_directory(caller, &directory, want::SEARCH).await?;
    let parsed = naming::parse(name, directory.is_root())?;
    require(!is_bookkeeping(fs, &directory, &parsed), Errno::EACCES)?;
    let requested = name.to_string_lossy();
    let dentry = Dentry::new(parent, &requested);

    loop {
        let in_doubt = fs.locks.paths_in_doubt();
        let found = find(fs, caller, &directory, dentry, &parsed).await?;
        require(!found.znode.is_abandoned(), Errno::ENOENT)?;

        // `mkdir -p` must not accept the lock of a failed call, which is about to be taken back.
        let may_vanish = area::may_end_with_session(&found.znode.stat)
            && (in_doubt.contains(&found.path) || fs.locks.is_in_doubt(&found.path));
        if !may_vanish {
            return add_entry(fs, &directory, dentry, found).await;
        }
        fs.locks.wait_while_in_doubt(&found.path).await?;
    }
}

/// Returns whether a name leads to the znodes that all mounts share. No mode protects those from
/// local users, and the queues of locks are named after their files. A lock's holder lies inside
/// the lock.
fn is_bookkeeping(fs: &Filesystem, directory: &Inode, name: &FileName) -> bool {
    match name {
        FileName::Znode(name) | FileName::AsDirectory(name) | FileName::Creation(name, _) => {
            name != naming::HOLDER && fs.cache.lock().is_hidden(&directory.path, name)
        }
        FileName::Data | FileName::Status => false,
    }
}

async fn find(
    fs: &Filesystem,
    caller: Caller,
    directory: &Inode,
    dentry: Dentry<'_>,
    name: &FileName,
) -> Result<Found> {
    Ok(match name {
        FileName::Znode(znode_name) => {
            let path = path::join(&directory.path, znode_name);
            find_plain(fs, caller, dentry, path).await?
        }
        FileName::AsDirectory(znode_name) => {
            let path = path::join(&directory.path, znode_name);
            let znode = fs.reads.fetch(&path, settled_znode(fs, dentry).await.as_ref()).await?;
            Found { path, znode: znode.ok_or(Errno::ENOENT)?, shown: Shown::As(Shape::AsDirectory) }
        }
        FileName::Data => find_data(fs, directory, dentry).await?,
        FileName::Creation(znode_name, suffix) if !suffix.sequential => {
            find_suffixed(fs, caller, directory, znode_name, *suffix).await?
        }
        FileName::Status | FileName::Creation(..) => return Err(Errno::ENOENT.into()),
    })
}

/// The znode that a name stands for.
struct Found {
    path: String,
    znode: Znode,
    shown: Shown,
}

/// Which inode a name gets.
enum Shown {
    /// The name's own inode, with the file type that the znode has.
    Naturally,
    /// The name's own inode, with the file type that the name asks for.
    As(Shape),
    /// The inode of this other name in the directory: `lock` for the holder's `lock@eph`.
    UnderName(String),
}

/// Finds the znode of a name without a suffix, in the cache or at the servers.
async fn find_plain(
    fs: &Filesystem,
    caller: Caller,
    dentry: Dentry<'_>,
    path: String,
) -> Result<Found> {
    require(!is_known_absent(fs, caller, dentry.parent, &path), Errno::ENOENT)?;
    let known = settled_znode(fs, dentry).await;
    require(!fs.prefetcher.is_absent(caller.thread, &path).await, Errno::ENOENT)?;

    fs.prefetcher.looked_up(caller.thread, &path).map(tokio::spawn);
    let znode = fs.prefetcher.fetch(&path, known.as_ref()).await;
    if znode.as_ref().is_err_and(|failure| failure.code() == Some(ErrorCode::NoAuth)) {
        fs.access.explain_hidden(&path);
        require(!area::is_taking_lock(fs, caller.thread, dentry.parent).await, Errno::ENOENT)?;
    }
    let znode = znode?.ok_or(Errno::ENOENT)?;

    if known.is_some_and(|old| old.stat.czxid != znode.stat.czxid) {
        // The path has a new znode. Wait for a local removal of the old one to finish before its
        // inode is displaced.
        settled_znode(fs, dentry).await;
    }
    Ok(Found { path, znode, shown: Shown::Naturally })
}

/// Finds `@data`, which exists if the directory's own znode has a value.
async fn find_data(fs: &Filesystem, directory: &Inode, dentry: Dentry<'_>) -> Result<Found> {
    settled_znode(fs, dentry).await;
    let znode = fs.reads.fetch(&directory.path, Some(&directory.znode)).await?;
    let mut znode = znode.ok_or(Errno::ENOENT)?;
    require(fs.reads.has_data(&directory.path, &mut znode).await?, Errno::ENOENT)?;
    Ok(Found { path: directory.path.to_string(), znode, shown: Shown::As(Shape::Data) })
}

/// Finds the znode that a name such as `lock@eph` has created, so that the same name removes it.
async fn find_suffixed(
    fs: &Filesystem,
    caller: Caller,
    directory: &Inode,
    znode_name: &str,
    suffix: Suffix,
) -> Result<Found> {
    let path = path::join(&directory.path, znode_name);
    require(!is_known_absent(fs, caller, directory.number, &path), Errno::ENOENT)?;
    let plain_name = naming::file_name(znode_name, directory.is_root()).ok_or(Errno::ENOENT)?;
    let known = settled_znode(fs, Dentry::new(directory.number, &plain_name)).await;

    // Use `fs.tree` and not `fs.reads`, since `-o stale` must never answer for a lock. Another
    // host's private lock counts as absent, so that creating it fails with `EEXIST` and not
    // `EACCES`.
    let znode = fs.tree.fetch(&path, known.as_ref()).await.unless(ErrorCode::NoAuth)?;
    let znode = znode.flatten().ok_or(Errno::ENOENT)?;
    require(fits(fs, suffix, &path, &znode).await?, Errno::ENOENT)?;

    // Another holder's znode gets an alias inode, through which it cannot be changed.
    let is_own = !suffix.is_limited() || holds(fs, caller, &path, &znode.stat, suffix).await;
    // An open for writing finds a new TTL in the name of the alias.
    let shown = if is_own && !has_other_ttl(suffix, &znode) {
        Shown::UnderName(plain_name)
    } else if znode.shape(None).is_directory() {
        Shown::As(Shape::AsDirectory)
    } else {
        Shown::Naturally
    };
    Ok(Found { path, znode, shown })
}

/// Records a dentry for a znode, and returns the reply.
async fn add_entry(
    fs: &Filesystem,
    directory: &Inode,
    dentry: Dentry<'_>,
    found: Found,
) -> Result<LookupReply> {
    let path = &*found.path;
    let znode = found.znode;
    let (dentry, shape) = match &found.shown {
        Shown::Naturally => (dentry, None),
        Shown::As(shape) => (dentry, Some(*shape)),
        Shown::UnderName(name) => (Dentry::new(dentry.parent, name), None),
    };
    // A directory stays one while a program has it open, so that `rm -r` can remove its `@data`.
    let held = if znode.is_file_again() { fs.cache.find(dentry.parent, dentry.name) } else { None };
    let open = held.filter(|inode| fs.listings.is_open(inode.number));
    let shape = shape.or(open.map(|inode| znode.shape(inode.held_directory())));
    let natural_shape = || fs.cache.inodes().shape_of(dentry.parent, dentry.name, &znode);

    fs.reader.notice_new_file(path, &znode).await;
    // Follow a directory with data and no children explicitly: the filtered watch takes it for a
    // file, and would report only its first child.
    if znode.stat.data_length > 0
        && znode.stat.num_children == 0
        && shape.unwrap_or_else(natural_shape).is_directory()
        && fs.tree.is_connected()
    {
        fs.tree.follow(&[path]).await;
    }

    let mut view = fs.cache.lock();
    let inode = view.lookup_answered(directory, dentry, shape, path, znode).ok_or(Errno::ENOENT)?;
    Ok(entry(fs, &mut view, &inode))
}

/// Returns whether a path is known to be absent without a request.
fn is_known_absent(fs: &Filesystem, caller: Caller, parent: InodeNo, znode: &str) -> bool {
    let has = |act| fs.recent.has(caller.thread, act, parent, fs.tree.now());
    let creates = has(Act::CreatedIn) || has(Act::CreatedDirectory);
    fs.cache.lock().is_absent_for_lookup(znode, fs.tree.options().fresh, creates)
}

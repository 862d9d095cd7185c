//! Changes the lifetime of a file by deleting and recreating its znode, like a rename onto its own
//! name. The inode and the open files remain.

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::metadata::{Expiry, Metadata};
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::rename::{move_subtree, new_acls};
use znodefs_mount_core::view::calls::Outcome;
use znodefs_mount_core::znode::Shape;
use znodefs_wire::{ErrorCode, SessionId};

use super::commit::raise_barriers;
use super::name::Name;
use super::plan::{check_copyable, renamer};
use super::record::move_files;
use crate::caller::Caller;
use crate::failure::{Attempt, Result, Unless};
use crate::locks::Remover;
use crate::ops::access::want;
use crate::ops::lifetimes::has_other_ttl;
use crate::ops::{Filesystem, area};
use crate::tree::Target;

/// Makes a file in a lock area persistent after a thread has taken a file lock on it: other hosts
/// must be able to open it to wait for that lock.
pub(crate) async fn note_locked(fs: &Filesystem, thread: ThreadId, inode: InodeNo) {
    if let Some(file) = area::ephemeral_data(fs, inode)
        && let Err(error) = Box::pin(recreate(fs, thread, &file, None)).await
    {
        tracing::warn!(path = %file.path, %error, "cannot keep a locked file: it ends with this mount");
    }
}

/// Gives a file that is opened for writing as `NAME@ttl=TIME` that time, if it has another.
pub(crate) async fn renew_ttl(fs: &Filesystem, caller: Caller, inode: InodeNo) -> Result<()> {
    let is_alias = |file: &&Inode| naming::has_suffix(&file.name) && file.znode.is_renewable();
    let Some(file) = fs.cache.inodes().get(inode).filter(is_alias).cloned() else { return Ok(()) };
    let is_in_root = false;
    match naming::parse((*file.name).as_ref(), is_in_root) {
        Ok(FileName::Creation(_, suffix)) if has_other_ttl(suffix, &file.znode) => {
            fs.access.check_writable()?;
            fs.access.check(caller, &file, want::WRITE).await?;
            recreate(fs, caller.thread, &file, Expiry::of(suffix)).await
        }
        _ => Ok(()),
    }
}

/// Deletes a file, and creates it without an owner and with this expiry. Its inode and open files
/// remain.
async fn recreate(
    fs: &Filesystem,
    thread: ThreadId,
    file: &Inode,
    expiry: Option<Expiry>,
) -> Result<()> {
    let directory = fs.cache.directory(file.parent)?;
    let place = Name::new(&directory, (*file.name).as_ref(), znodefs_wire::path::name(&file.path));
    for _ in 0..super::ATTEMPTS_MAX {
        if try_recreate(fs, thread, file, &place, expiry)
            .await
            .unless(ErrorCode::BadVersion)?
            .is_some()
        {
            return Ok(());
        }
        fs.tree.catch_up().await?;
    }
    Err(Errno::EBUSY.into())
}

/// Makes one attempt of [`recreate`]. Fails with `BadVersion` after concurrent changes.
async fn try_recreate(
    fs: &Filesystem,
    thread: ThreadId,
    file: &Inode,
    place: &Name,
    expiry: Option<Expiry>,
) -> Result<()> {
    let sources = place.read(fs, Shape::File).await.unless(ErrorCode::NoNode)?;
    let mut sources = match sources {
        Some(Attempt::Done(sources)) if file.is(&sources[0].stat) => sources,
        _ => return Ok(()),
    };

    let path = &*place.path;
    let conditions = [Target::with_acl(path, &sources[0].stat)];
    area::set_lifetime(&mut sources[0], SessionId(0), Metadata { expiry, ..Metadata::default() });
    let mut operations = check_copyable(move_subtree(&sources, path, None, renamer(fs)), &sources)?;
    // Both have the same path, so the deletion must precede the creation.
    operations.reverse();

    let _pending = (fs.committer.begin_rename().await, raise_barriers(fs, &sources, place));
    let recreation = async {
        let stats = fs.tree.rename(&operations, &conditions, Some((&sources[0], path))).await?;
        let Attempt::Done(stats) = stats else {
            return Err(conditions[0].failure(ErrorCode::BadVersion));
        };
        for ((_, acl), stat) in new_acls(&operations).zip(stats.values()) {
            let mut view = fs.cache.lock();
            view.record(Outcome::Recreated(path, *stat));
            view.record(Outcome::AclReplaced(path, &acl.into()));
        }
        move_files(fs, path, &sources[0], &stats);
        Ok(())
    };
    fs.locks.remove(thread, path, Remover::Caller, recreation).await.map(drop)
}

//! Renames to a name with `@seq`, `@eph` or `@ttl`. The new znode has its data from the start, as
//! after ZooKeeper's `create`, whereas a copy would be empty at first.

use fuser::Errno;
use znodefs_mount_core::cache::{Dentry, Moment};
use znodefs_mount_core::metadata::{Created, Expiry, Metadata};
use znodefs_mount_core::naming;
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::rename::{MovedZnode, move_subtree, new_acls};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, ErrorCode, Stat, path};

use super::RenameKind;
use super::commit::raise_barriers;
use super::name::Name;
use super::plan::{check_copyable, conditions_of, renamer};
use crate::caller::Caller;
use crate::failure::{Attempt, Result, require};
use crate::locks::Remover;
use crate::ops::create::check_counter_fits;
use crate::ops::lifetimes::{fits, holds};
use crate::ops::lock_znode::{self, NewZnode};
use crate::ops::{Filesystem, area};
use crate::tree::Target;

/// Makes one attempt at a rename to a name with a suffix.
pub(super) async fn try_move(
    fs: &Filesystem,
    caller: Caller,
    [from, to]: [&Name; 2],
    suffix: Suffix,
    kind: RenameKind,
) -> Result<Attempt> {
    let Attempt::Done(source) = read_source(fs, from, to).await? else { return Ok(Attempt::Retry) };
    let mut replaced = None;
    if suffix.sequential {
        check_counter_fits(path::name(&to.path))?;
    } else if let Some((found, shape)) = to.fetch(fs).await? {
        if found.is_abandoned() {
            return fs.tree.reap(&to.path, None).await.map(|_| Attempt::Retry);
        }
        let may_replace =
            kind == RenameKind::Replace && shape == Shape::File && from.path != to.path;
        require(may_replace && fits(fs, suffix, &to.path, &found).await?, Errno::EEXIST)?;
        require(holds(fs, caller, &to.path, &found.stat, suffix).await, Errno::EEXIST)?;
        fs.locks.check_not_late(caller.thread, &to.path, &found.stat).await?;
        replaced = Some(Target::new(&*to.path, &found.stat));
    }

    let sources = std::slice::from_ref(&source);
    let acl = new_acl(fs, sources, to, suffix)?;
    let mode = suffix.create_mode();
    let ttl_ms = suffix.time_to_live_ms();
    let new = CreateRequest::new(&to.path, source.data.clone(), acl, mode, ttl_ms);
    let lineage = lock_znode::lineage(fs, caller.thread, suffix).await;

    let pending = (fs.committer.begin_rename().await, raise_barriers(fs, sources, to));
    let sent_at = fs.cache.moment();
    let created = match send(fs, caller, [from, to], &source, &new, replaced).await {
        Err(failure) if failure.code().is_some_and(is_conflict) => return Ok(Attempt::Retry),
        created => created?,
    };

    // The kernel gives the dentry with the suffix to the source's inode, so expire it.
    let znode_remains = false;
    fs.cache.lock().drop_source(from.dentry(), to.dentry(), znode_remains);
    let Some((path, stat)) = created else { return Ok(Attempt::Done(())) };
    let is_current = record_created(fs, sent_at, to, &path, stat, &new)?;
    drop(pending);

    let znode = NewZnode {
        requested: to.path.clone(),
        path,
        stat,
        is_directory: false,
        is_link: false,
        is_exclusive: false,
        is_registration: true,
        is_area_lock: false,
        is_current,
        suffix,
        lineage,
        process: None,
        holder_name: None,
    };
    lock_znode::register(fs, caller.thread, znode, None).await;
    Ok(Attempt::Done(()))
}

/// Returns the ACL of the new znode, with the source's metadata.
fn new_acl(fs: &Filesystem, sources: &[MovedZnode], to: &Name, suffix: Suffix) -> Result<Vec<Acl>> {
    let operations = check_copyable(move_subtree(sources, &to.path, None, renamer(fs)), sources)?;
    let mut acl = new_acls(&operations).next().map(|(_, acl)| acl.to_vec()).unwrap_or_default();
    if fs.access.stores_metadata() && !to.omits_metadata && !acl.is_empty() {
        let mut metadata = Metadata { expiry: Expiry::of(suffix), ..Metadata::of(&acl) };
        if metadata.created != Some(Created::Open) {
            // Other mounts see an ordinary rename, and must report the close of a new file.
            metadata.created = Some(Created::Whole);
        }
        acl = metadata.stored_in(&acl);
    }
    Ok(acl)
}

fn is_conflict(code: ErrorCode) -> bool {
    use ErrorCode::{BadVersion, NoNode, NodeExists, NotEmpty};
    matches!(code, BadVersion | NoNode | NodeExists | NotEmpty)
}

/// Returns the file name of a znode in the target's directory.
fn file_name(fs: &Filesystem, to: &Name, znode: &str) -> Result<String> {
    let is_root = fs.cache.inode(to.parent)?.is_root();
    Ok(naming::file_name(path::name(znode), is_root).ok_or(Errno::ENAMETOOLONG)?)
}

/// Reads the source, and drops its ephemeral owner, lock marks and stored inode number, which do
/// not apply to the new znode. Fails with `EXDEV` unless the source is a closed regular file, since
/// open files could not move with it.
async fn read_source(fs: &Filesystem, from: &Name, to: &Name) -> Result<Attempt<MovedZnode>> {
    let (looked_up, shape) = from.find(fs).await?;
    let is_open = fs.cache.inodes().at_path(&from.path).any(|inode| inode.is_open());
    require(shape == Shape::File && !is_open, Errno::EXDEV)?;
    let Attempt::Done(mut sources) = from.read(fs, shape).await? else { return Ok(Attempt::Retry) };
    to.confine(fs, &mut sources).await?;
    let Some(mut source) = sources.pop().filter(|source| looked_up.is(&source.stat)) else {
        return Ok(Attempt::Retry);
    };
    let is_ours = source.stat.ephemeral_owner.0 == 0 || fs.tree.own_session(&source.stat).is_some();
    require(is_ours && !source.is_directory(), Errno::EXDEV)?;
    area::make_persistent(&mut source);
    source.acl = Metadata { inode: None, ..Metadata::of(&source.acl) }.stored_in(&source.acl);
    Ok(Attempt::Done(source))
}

/// Sends the multi. If the source or a replaced target was a lock, ends that lock.
async fn send(
    fs: &Filesystem,
    caller: Caller,
    [from, to]: [&Name; 2],
    source: &MovedZnode,
    new: &CreateRequest<'_>,
    replaced: Option<Target>,
) -> Result<Option<(String, Stat)>> {
    let replaces = replaced.is_some();
    let conditions = conditions_of([from, to], std::slice::from_ref(source), replaced);

    let mut created = None;
    let mut old = None;
    let creation = Box::pin(async {
        created = fs.tree.create_from(source, new, replaces, &conditions).await?;
        Ok(())
    });
    let replacement = async {
        if !replaces {
            return creation.await;
        }
        old = fs.locks.remove(caller.thread, &to.path, Remover::Caller, creation).await?;
        Ok(())
    };

    let moved = fs.locks.remove(caller.thread, &from.path, Remover::Caller, replacement).await?;
    for lock in moved.into_iter().chain(old) {
        fs.committer.end_lock(&lock).await;
    }
    Ok(created)
}

/// Records the new znode under its own name, of which the kernel knows nothing. Returns whether it
/// is known not to have changed since.
fn record_created(
    fs: &Filesystem,
    sent_at: Moment,
    to: &Name,
    path: &str,
    stat: Stat,
    new: &CreateRequest<'_>,
) -> Result<bool> {
    let name = file_name(fs, to, path)?;
    let znode = Znode { stat, acl: new.acl.as_slice().into(), null_data: Some(new.data.is_none()) };
    let dentry = Dentry::new(to.parent, &name);
    let (inode, as_of) = fs.cache.lock().created_by_rename(
        sent_at,
        dentry,
        path,
        znode,
        new.data.clone(),
        fs.tree.service().last_zxid(),
    );
    fs.forget(inode.number, 1);
    Ok(as_of.is_some())
}

//! The first phase of a rename: checks what rename(2) requires, and reads source and target.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::rename::MovedZnode;
use znodefs_mount_core::view::absence::Proof;
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::{ErrorCode, Stat, path};

use super::name::Name;
use super::{RenameKind, numbers};
use crate::caller::Caller;
use crate::caller::program::NewName;
use crate::failure::{Attempt, Result, Unless, require};
use crate::locks::Lifetime;
use crate::ops::create::{check_not_copied, current_acl, parse_new};
use crate::ops::remove::Removal;
use crate::ops::{Filesystem, area};

pub(super) enum CheckedNames {
    /// Source and target are one name, so rename(2) does nothing.
    Same,
    Different(Box<[Name; 2]>),
}

/// Parses both names, and checks that the caller may remove the source and replace the target. If
/// the source is a lock, commits what was written under it.
pub(super) async fn check_names(
    fs: &Filesystem,
    caller: Caller,
    (old, name): (&Inode, &OsStr),
    (new, new_name): (&Inode, &OsStr),
    kind: RenameKind,
) -> Result<CheckedNames> {
    let source = naming::parse(name, old.is_root())?;
    let target = parse_new(new, new_name)?;
    if matches!(target, FileName::Creation(..)) {
        check_not_copied(fs, caller, new, new_name, NewName::File).await?;
    }
    let mut from = Name::parsed(old, name, &source, kind)?;
    require(from.suffix.is_none(), Errno::EXDEV)?;
    require(!matches!(target, FileName::AsDirectory(_)), Errno::EINVAL)?;
    let mut to = Name::parsed(new, new_name, &target, kind)?;
    if from.dentry() == to.dentry() {
        return Ok(CheckedNames::Same);
    }

    // Let mv(1) copy into a lock directory: its files must be ephemeral, and only its holder may
    // create them.
    let is_inside = old.number == new.number && matches!(target, FileName::Znode(_));
    require(is_inside || !fs.tree.is_lock_directory(&new.path, &new.znode).await?, Errno::EXDEV)?;

    let moves_data = source == FileName::Data || target == FileName::Data;
    let creates = to.suffix.is_some();
    require(!(creates && moves_data), Errno::EXDEV)?;
    require(!(creates && path::name(&to.path) == naming::HOLDER), Errno::EPERM)?;
    require(moves_data || creates || !path::is_within(&to.path, &from.path), Errno::EINVAL)?;

    // The source may be a lock, whose holder's writes must be in the tree before it goes.
    Removal::check(fs, caller, old, name, source).await?.commit_writes(fs).await?;
    if !creates {
        Removal::check(fs, caller, new, new_name, target).await.unless(ErrorCode::NoNode)?;
    }

    if old.number != new.number {
        to.directory_acls = Some([old.znode.acl.clone(), current_acl(fs, new).await?]);
        from.directory_acls = to.directory_acls.clone().map(|[old, new]| [new, old]);
    }
    Ok(CheckedNames::Different(Box::new([from, to])))
}

/// The first attempt takes the source's value and the target's absence from the cache, since the
/// multi fails if they are wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheUse {
    Optimistic,
    Exact,
}

/// The source and the target, as one attempt has found them.
pub(super) struct Operands {
    /// The znodes that move, parents first, with the ACLs and owners for their new place.
    pub sources: Vec<MovedZnode>,
    /// The file type of the first source.
    pub shape: Shape,
    pub lifetime: Lifetime,
    pub target: Option<(Znode, Shape)>,
}

/// Reads the target and then the source, and checks that the source may replace it.
pub(super) async fn read_operands(
    fs: &Filesystem,
    [from, to]: [&Name; 2],
    kind: RenameKind,
    cache_use: CacheUse,
) -> Result<Attempt<Operands>> {
    let trusts_cache = cache_use == CacheUse::Optimistic;
    let (looked_up, shape) = from.find(fs).await?;

    let is_free = trusts_cache && fs.cache.lock().is_absent(&to.path, Proof::Reply);
    let target = if is_free { None } else { to.fetch(fs).await? };
    if let Some((target, target_shape)) = &target {
        if target.is_abandoned() {
            // A lock directory whose holder is gone: programs already see its name as free.
            fs.tree.reap(&to.path, None).await?;
            return Ok(Attempt::Retry);
        }
        require(kind != RenameKind::NoReplace, Errno::EEXIST)?;
        check_kinds(shape, *target_shape, &target.stat)?;
    }

    // A new znode gets a copy of the ACL, which must be the present one.
    let may_recall = target.is_some() || fs.cache.reported_state(&from.path).is_some();
    let cached = if trusts_cache && may_recall { from.recall(fs) } else { None };
    let sources = match cached {
        Some(cached) => Attempt::Done(cached),
        None => from.read(fs, shape).await?,
    };
    let Attempt::Done(mut sources) = sources else { return Ok(Attempt::Retry) };
    let replaced = target.as_ref().map(|(znode, _)| znode);
    let lifetime = adapt_to_new_place(fs, [from, to], &mut sources, replaced).await?;

    if !looked_up.is(&sources[0].stat) {
        return Ok(Attempt::Retry);
    }
    if shape.is_leaf() && sources[0].is_directory() {
        // The source has become a directory. Drop its inode, so that the next attempt reads the
        // type again.
        fs.cache.lock().drop_outdated_source(from.dentry(), to.dentry(), &sources[0]);
        return Ok(Attempt::Retry);
    }
    Ok(Attempt::Done(Operands { sources, shape, lifetime, target }))
}

/// Gives the copies of the sources the ACLs, lifetime and inode numbers for their new place. Fails
/// for the top of an access rule, and for a lock directory that would stop being a lock.
async fn adapt_to_new_place(
    fs: &Filesystem,
    [from, to]: [&Name; 2],
    sources: &mut [MovedZnode],
    replaced: Option<&Znode>,
) -> Result<Lifetime> {
    to.confine(fs, sources).await?;
    let directories = [from.parent, to.parent];
    let lifetime =
        area::adapt_lifetime(fs, directories, &mut sources[0], &to.path, replaced).await?;

    // Each stored inode number makes a distinct ACL, and Apache ZooKeeper may lose new ACLs.
    if fs.access.stores_metadata() && !to.omits_metadata && !fs.tree.service().is_apache() {
        numbers::carry(&fs.cache.inodes(), [from, to], sources);
    }
    Ok(lifetime)
}

/// Checks the file types of source and target as rename(2) specifies.
fn check_kinds(source: Shape, target: Shape, stat: &Stat) -> Result<()> {
    match (source.is_directory(), target.is_directory()) {
        (false, is_directory) => require(!is_directory, Errno::EISDIR),
        (true, false) => Err(Errno::ENOTDIR.into()),
        (true, true) => require(stat.num_children == 0 && stat.data_length == 0, Errno::ENOTEMPTY),
    }
}

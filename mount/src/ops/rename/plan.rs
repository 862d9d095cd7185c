//! The second phase of a rename: chooses the operations of its multi, and the conditions under which
//! the servers may apply them. No I/O.

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::metadata::permission::is_masked;
use znodefs_mount_core::metadata::{Metadata, nanoseconds};
use znodefs_mount_core::rename::{
    MovedZnode, NotAtomic, RenameOperation, Renamer, move_subtree, new_acls, replace_file,
};
use znodefs_mount_core::znode::{Shape, Znode};
use znodefs_wire::Stat;

use super::check::Operands;
use super::name::Name;
use super::permissions;
use crate::failure::{Failure, Result};
use crate::locks::Lifetime;
use crate::ops::Filesystem;
use crate::tree::Target;

/// What an ordinary rename will change.
pub(super) struct RenamePlan<'a> {
    pub from: &'a Name,
    pub to: &'a Name,
    pub sources: Vec<MovedZnode>,
    pub shape: Shape,
    pub lifetime: Lifetime,
    pub destination: Destination,
    pub operations: Vec<RenameOperation>,
}

/// What happens at the new path.
pub(super) enum Destination {
    /// The name is free, and gets a new znode.
    Created,
    /// This znode is deleted, and the name gets a new one.
    Recreated(Znode),
    /// This znode stays, with its ACL and its watches, and gets the source's data.
    Kept(Znode),
}

impl<'a> RenamePlan<'a> {
    pub(super) fn new(
        fs: &Filesystem,
        [from, to]: [&'a Name; 2],
        operands: Operands,
    ) -> Result<RenamePlan<'a>> {
        let Operands { sources, shape, lifetime, target } = operands;
        let operations = operations_for(fs, &sources, shape, to, target.as_ref())?;

        let sets_data = operations.first().is_some_and(RenameOperation::is_set);
        let destination = match target {
            None => Destination::Created,
            Some((target, _)) if sets_data => Destination::Kept(target),
            Some((target, _)) => Destination::Recreated(target),
        };
        Ok(RenamePlan { from, to, sources, shape, lifetime, destination, operations })
    }

    /// Returns the renamed znode itself, without those below it.
    pub(super) fn source(&self) -> &MovedZnode {
        &self.sources[0]
    }

    /// Returns the znode that has the new name before the rename.
    pub(super) fn target(&self) -> Option<&Znode> {
        match &self.destination {
            Destination::Created => None,
            Destination::Recreated(target) | Destination::Kept(target) => Some(target),
        }
    }

    pub(super) fn kept_target(&self) -> Option<&Znode> {
        match &self.destination {
            Destination::Kept(target) => Some(target),
            Destination::Created | Destination::Recreated(_) => None,
        }
    }

    /// Returns the znodes that must be unchanged when the servers apply the multi.
    pub(super) fn conditions(&self) -> Vec<Target> {
        let replaced = self.target().map(|target| match self.shape {
            Shape::File => Target::with_acl(&self.to.path, &target.stat),
            _ => Target::new(&*self.to.path, &target.stat),
        });
        conditions_of([self.from, self.to], &self.sources, replaced)
    }
}

/// Returns the operations that move the sources to a path, where `target` may exist.
fn operations_for(
    fs: &Filesystem,
    sources: &[MovedZnode],
    shape: Shape,
    place: &Name,
    target: Option<&(Znode, Shape)>,
) -> Result<Vec<RenameOperation>> {
    let renamer = renamer(fs);
    let to = &*place.path;
    let expiry = |acl| Metadata::of(acl).expiry;
    let operations = match target {
        // Our own read-only files are deleted instead, since their ACL forbids a `setData`.
        Some((target, same))
            if shape.is_leaf()
                && *same == shape
                && expiry(&sources[0].acl) == expiry(&target.acl)
                && !fs.access.is_own_read_only(&target.acl) =>
        {
            let replacing_file = permissions::replacing_file(fs, &sources[0], target);
            if shape == Shape::File
                && replacing_file.stat.ephemeral_owner == target.stat.ephemeral_owner
                && (target.is_persistent() || fs.tree.own_session(&target.stat).is_some())
                && permissions::differ(fs, &replacing_file, target)
                && permissions::may_recreate(fs, place, target)
            {
                // Delete the target at any version, since a rename replaces whatever value it has.
                let sources = [replacing_file];
                let target = Stat { version: -1, ..target.stat };
                return check_copyable(
                    move_subtree(&sources, to, Some(&target), renamer),
                    &sources,
                );
            }
            replace_file(&sources[0], to, &target.stat, renamer)
        }
        Some((target, _)) => move_subtree(sources, to, Some(&target.stat), renamer),
        None => move_subtree(sources, to, None, renamer),
    };
    check_copyable(operations, sources)
}

/// Returns the znodes that a rename's multi checks: the directories, the sources and the replaced
/// target. The sources' ACLs are copied, so their versions are checked too.
pub(super) fn conditions_of(
    places: [&Name; 2],
    sources: &[MovedZnode],
    replaced: Option<Target>,
) -> Vec<Target> {
    let mut targets: Vec<_> = places.iter().map(|place| place.directory.clone()).collect();
    targets.dedup();
    targets.extend(sources.iter().map(|source| Target::with_acl(&source.path, &source.stat)));
    targets.extend(replaced);
    targets
}

pub(super) fn renamer(fs: &Filesystem) -> Renamer {
    let now = fs.access.stores_metadata().then(|| nanoseconds(fs.cache.wall()));
    Renamer { session: fs.tree.session_id(), now }
}

/// Fails with `EACCES` if a rename would copy an ACL whose digests are masked. After `EXDEV`, mv(1)
/// would copy the file without that ACL.
pub(super) fn check_copyable(
    operations: Result<Vec<RenameOperation>, NotAtomic>,
    sources: &[MovedZnode],
) -> Result<Vec<RenameOperation>> {
    let creates = !operations.as_ref().is_ok_and(|all| new_acls(all).next().is_none());
    match sources.iter().find(|source| creates && source.acl.iter().any(is_masked)) {
        Some(source) => {
            let reason = "a rename copies the ACL, whose hashes only its administrators can read";
            Err(Failure::explained(Errno::EACCES, &source.path, reason))
        }
        None => Ok(operations.map_err(|_| Errno::EXDEV)?),
    }
}

//! Sets the permissions of a file that replaces another. A multi cannot set an ACL, so if the
//! target's mode or owner changes, the target is deleted and recreated. Where that is impossible,
//! the target's ACL is restricted before the rename, and set to its final value afterwards.

use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::metadata::permission::is_masked;
use znodefs_mount_core::rename::MovedZnode;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, Permissions};

use super::name::Name;
use crate::failure::{Attempt, Result};
use crate::ops::Filesystem;
use crate::tree::Target;

/// Returns the source as it is to be created in place of a target: with its own metadata, and the
/// identities that the target admits.
pub(super) fn replacing_file(fs: &Filesystem, source: &MovedZnode, target: &Znode) -> MovedZnode {
    let restricted = restricted(fs, source, &target.acl).unwrap_or_else(|| target.acl.to_vec());
    let acl = Metadata::of(&source.acl).stored_in(entries(fs, source, &restricted));
    MovedZnode { acl: fs.access.storable(acl, &target.acl), ..source.clone() }
}

/// Returns whether the new file differs from the target that it replaces in owner, mode or privacy.
pub(super) fn differ(fs: &Filesystem, replacing_file: &MovedZnode, target: &Znode) -> bool {
    let permissions = |acl: &[Acl]| (fs.access.ownership_of_file(acl), fs.access.is_private(acl));
    permissions(&replacing_file.acl) != permissions(&target.acl)
}

/// Returns whether the mount can create a target again without losing its ACL, its rule or its
/// lock.
pub(super) fn may_recreate(fs: &Filesystem, place: &Name, target: &Znode) -> bool {
    let rights = [Permissions::CREATE, Permissions::DELETE];
    let directory = fs.cache.inode(place.parent);
    directory.is_ok_and(|directory| {
        rights.iter().all(|right| fs.access.is_granted(&directory.znode.acl, *right))
    }) && fs.access.is_granted(&target.acl, Permissions::WRITE)
        && !target.acl.is_empty()
        && !target.acl.iter().any(is_masked)
        && !rule::is_top(&target.acl, &fs.tree.absolute(&place.path))
        && fs.locks.registry().held(&place.path, &target.stat).is_none()
}

/// Returns the ACL entries for a file that replaces `target`: the target's, unless that is private
/// to this host.
pub(super) fn entries<'a>(fs: &Filesystem, source: &'a MovedZnode, target: &'a [Acl]) -> &'a [Acl] {
    let is_opened = fs.access.is_private(target) && !source.acl.iter().any(is_masked);
    if is_opened { &source.acl } else { target }
}

/// Returns a target's ACL without the permissions that the source lacks; `None` if the target has
/// no more readers than the source.
fn restricted(fs: &Filesystem, source: &MovedZnode, target: &[Acl]) -> Option<Vec<Acl>> {
    let [before, wanted] =
        [target, &source.acl].map(|acl| u32::from(fs.access.ownership_of_file(acl).permissions));
    let is_secret = fs.access.is_private(&source.acl) && !fs.access.is_private(target);
    let wanted = if is_secret { 0o600 } else { wanted };
    // 0o044 are the read permissions of the group and of others.
    ((is_secret || before & !wanted & 0o044 != 0) && !target.is_empty()).then(|| {
        let acl = fs.access.with_mode(target, &[], libc::S_IFREG | before & (wanted | 0o700));
        fs.access.storable(acl, target)
    })
}

/// Restricts the ACL of a target whose znode remains, before it gets the source's data, which may
/// be a secret.
pub(super) async fn restrict_target(
    fs: &Filesystem,
    path: &str,
    target: &mut Znode,
    source: &MovedZnode,
) -> Result<Attempt> {
    let Some(acl) = restricted(fs, source, &target.acl) else { return Ok(Attempt::Done(())) };
    // Check the source first, since the target would stay restricted if the rename failed.
    if !Target::with_acl(&source.path, &source.stat).is_current(&fs.tree).await? {
        return Ok(Attempt::Retry);
    }
    // If the mode cannot be stored, `store_moved` logs that.
    let znode = Target::new(path, &target.stat);
    if let Ok(Some(stat)) = fs.tree.update_acl(&znode, &acl, Some(target.stat.aversion)).await {
        (target.acl, target.stat.aversion) = (acl.into(), stat.aversion);
    }
    Ok(Attempt::Done(()))
}

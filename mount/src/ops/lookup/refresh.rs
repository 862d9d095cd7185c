//! Checks that an inode has not been renamed or removed since a system call began to change it.

use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::kernel::InodeNo;
use znodefs_wire::ErrorCode::NoAuth;

use super::update_inode;
use crate::failure::{Failure, Result, Unless};
use crate::ops::Filesystem;

/// The inode number in `Failure::Outdated` for a znode of which the kernel has no inode.
pub(crate) const NO_INODE: InodeNo = InodeNo(0);

/// Catches up with the leader, and returns the present state of an inode. Fails with
/// [`Failure::Outdated`] if it has been renamed or removed since the copy was made.
pub(crate) async fn refresh(fs: &Filesystem, copy: &Inode) -> Result<Inode> {
    let caught_up = fs.tree.catch_up_with(&copy.path);
    // A state that watch events keep current is valid only after the catch-up. Any other needs a
    // request, which shares the round trip.
    let found = if fs.cache.reported_state(&copy.path).is_some() {
        caught_up.await?;
        fs.reader.fetch_exactly(&copy.path, Some(&copy.znode)).await
    } else {
        let found = fs.reader.request(&copy.path, Some(&copy.znode)).await;
        caught_up.await?;
        found
    };
    if let Some(found) = found.unless(NoAuth)? {
        fs.cache.lock().move_late_inodes(&copy.path);
        update_inode(fs, copy, found).await;
    }
    // The caller may have lost a lock meanwhile.
    fs.tree.check_binding().await?;
    in_place(fs, copy)
}

/// Calls [`refresh`] for each inode except the root, which cannot be outdated.
pub(crate) async fn refresh_all(fs: &Filesystem, copies: &[Inode]) -> Result<()> {
    for copy in copies.iter().filter(|copy| !copy.is_root()) {
        refresh(fs, copy).await?;
    }
    Ok(())
}

/// Like [`refresh`], but only consults the inode table and sends no request.
pub(crate) fn in_place(fs: &Filesystem, copy: &Inode) -> Result<Inode> {
    let now = fs.cache.inode(copy.number)?;
    let is_in_place = now.is_root() || now.is_in_place_of(copy) && now.is_live() == copy.is_live();
    if is_in_place { Ok(now) } else { Err(Failure::Outdated(copy.number)) }
}

//! Keeps mv(1) from falling back to a copy for files with a limited lifetime. After `EXDEV` it
//! would create permanent files, so the registration of a dead host would stay listed forever.

use std::ffi::OsStr;

use fuser::Errno;
use znodefs_client::Operations;
use znodefs_mount_core::cache::Inode;
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::naming::{self, FileName};
use znodefs_mount_core::znode::Znode;
use znodefs_wire::ErrorCode::{NoAuth, NoNode};
use znodefs_wire::path;

use crate::failure::{Failure, Result, Unless};
use crate::ops::Filesystem;
use crate::tree::NO_WATCH;

/// Fails if a copy in place of a rename would end a lifetime.
pub(super) async fn check(
    fs: &Filesystem,
    from: (&Inode, &OsStr),
    to: (&Inode, &OsStr),
) -> Result<()> {
    let (new, new_name) = to;
    // The copy then gets a lifetime of its own.
    if new_name.to_str().is_some_and(naming::has_suffix)
        || fs.tree.is_lock_directory(&new.path, &new.znode).await?
    {
        return Ok(());
    }
    // What `mktemp -d` has made in a lock area becomes ordinary when it leaves.
    let (old, name) = from;
    let source = name.to_str().and_then(|name| fs.cache.find(old.number, name));
    if source.is_some_and(|source| Metadata::of(&source.znode.acl).has_area_lock_mark) {
        return Ok(());
    }
    let mut level: Vec<_> = [from, to].into_iter().filter_map(znode_path).collect();
    while !level.is_empty() {
        // Collect first, so that the requests of a whole level are pipelined.
        let asked: Vec<_> = level.drain(..).map(|path| (fs.tree.get_acl(&path), path)).collect();
        for (reply, path) in asked {
            let Some((acl, stat)) = reply.await.unless(NoNode).unless(NoAuth)?.flatten() else {
                continue;
            };
            if (Znode { stat, acl: acl.into(), null_data: None }).has_lifetime() {
                let reason = "this znode ends by itself, and cannot be renamed from here or under a name \
                              with a suffix (to make a permanent copy, use cp)";
                return Err(Failure::explained(Errno::EBUSY, &path, reason));
            }
            if stat.num_children > 0 {
                let listed =
                    fs.tree.get_children(&path, NO_WATCH).await.unless(NoNode).unless(NoAuth)?;
                let (names, _) = listed.flatten().unwrap_or_default();
                level.extend(names.iter().map(|name| path::join(&path, name)));
            }
        }
    }
    Ok(())
}

fn znode_path((directory, name): (&Inode, &OsStr)) -> Option<String> {
    match naming::parse(name, directory.is_root()).ok()? {
        FileName::Znode(name) | FileName::AsDirectory(name) | FileName::Creation(name, _) => {
            Some(path::join(&directory.path, &name))
        }
        FileName::Data | FileName::Status => None,
    }
}

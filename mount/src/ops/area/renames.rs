//! Decides the lifetime of a renamed file. A lifetime that came from a suffix moves with the file.
//! A file without such a lifetime inherits that of the name which it replaces. A lifetime that came
//! from a lock area or a lock directory is removed when the file leaves that directory. In a lock
//! area, a file without a PID becomes persistent when a program renames it or takes a file lock on
//! it.

use znodefs_client::Operations;
use znodefs_mount_core::cache::{Dentry, Inode};
use znodefs_mount_core::kernel::{InodeNo, ThreadId};
use znodefs_mount_core::locks::registry::Lock;
use znodefs_mount_core::metadata::{Expiry, Metadata};
use znodefs_mount_core::naming::suffix::Suffix;
use znodefs_mount_core::rename::MovedZnode;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::{SessionId, Stat};

use super::{is_area, note_value, possible_lock};
use crate::failure::Result;
use crate::locks::Lifetime;
use crate::ops::Filesystem;
use crate::ops::names::ttl;

/// Returns whether a lock directory stays a lock when it moves into a directory.
pub(crate) fn may_move_directory(fs: &Filesystem, source: &MovedZnode, to: InodeNo) -> bool {
    let metadata = Metadata::of(&source.acl);
    let is_held = metadata.has_lock_mark && source.stat.num_children > 0;
    is_held && metadata.has_area_lock_mark && is_area(fs, to)
}

/// Sets the ephemeral owner and the lock marks that a renamed znode needs at its new path.
pub(crate) async fn adapt_lifetime(
    fs: &Filesystem,
    [from, to]: [InodeNo; 2],
    source: &mut MovedZnode,
    path: &str,
    replaced: Option<&Znode>,
) -> Result<Lifetime> {
    let is_own = fs.tree.own_session(&source.stat).is_some();
    let is_marked = Metadata::of(&source.acl).has_area_lock_mark;
    let is_data = is_marked && !has_pid(fs, &source.path, &source.stat);

    let replaced_lock = replaced
        .filter(|znode| !is_data || has_pid(fs, path, &znode.stat))
        .filter(|znode| fs.tree.own_session(&znode.stat).is_some())
        .map(|znode| Metadata::of(&znode.acl))
        .filter(|metadata| metadata.has_area_lock_mark);
    if let Some(lock) = replaced_lock {
        // In `echo $$ > new; mv new lock`, the new file takes over the lock that it replaces.
        if is_own || source.stat.ephemeral_owner == SessionId(0) {
            set_lifetime(source, fs.tree.session_id(), lock);
        }
        return Ok(Lifetime::Continues);
    }

    let becomes_ordinary = if !is_own {
        false
    } else if is_marked {
        // `sed -i` must not turn an ordinary file of the area into a lock.
        !is_area(fs, to)
            || replaced.is_some_and(|znode| znode.stat.ephemeral_owner == SessionId(0))
            || is_data
    } else {
        let has_suffix = fs.locks.registry().held(&source.path, &source.stat).is_some();
        let left = fs.cache.inode(from)?;
        from != to && !has_suffix && fs.tree.is_lock_directory(&left.path, &left.znode).await?
    };
    if becomes_ordinary {
        make_persistent(source);
    }
    if inherit_lifetime(fs, source, (to, path), replaced)? {
        return Ok(Lifetime::Inherited);
    }
    Ok(if becomes_ordinary { Lifetime::BecomesPersistent } else { Lifetime::Continues })
}

/// Gives a file that is not ephemeral the lifetime of the name that it replaces, as in `sed -i member`.
/// Returns whether its lifetime changes. Fails if an expired TTL leaves the lifetime open.
fn inherit_lifetime(
    fs: &Filesystem,
    source: &mut MovedZnode,
    (directory, path): (InodeNo, &str),
    replaced: Option<&Znode>,
) -> Result<bool> {
    if source.stat.ephemeral_owner != SessionId(0) || source.is_directory() {
        return Ok(false);
    }
    let has_ttl = Metadata::of(&source.acl).expiry.is_some();
    let (owner, marks) = match replaced {
        Some(target) if target.has_lifetime() || has_ttl => {
            (target.stat.ephemeral_owner, Metadata::of(&target.acl))
        }
        None if !has_ttl && fs.locks.has_expired(path) => {
            (fs.tree.session_id(), Metadata::default())
        }
        None if !has_ttl && !Metadata::of(&source.acl).is_link() => {
            let time_to_live = ttl::inherited(fs, &fs.cache.inode(directory)?, path)?;
            let Some(expiry) = Expiry::of(Suffix { time_to_live, ..Suffix::default() }) else {
                return Ok(false);
            };
            (SessionId(0), Metadata { expiry: Some(expiry), ..Metadata::default() })
        }
        _ => return Ok(false),
    };
    // Only a lock takes the place of a lock in an area.
    if marks.has_area_lock_mark {
        return Ok(false);
    }
    set_lifetime(source, owner, marks);
    Ok(true)
}

/// Checks whether a rename has put another PID into a lock, as in `mv pid.tmp lock/pid`.
pub(crate) async fn note_renamed(
    fs: &Filesystem,
    thread: ThreadId,
    to: Dentry<'_>,
    moved: &MovedZnode,
) {
    if let Some((file, value)) = fs.cache.find(to.parent, to.name).zip(moved.data.as_ref()) {
        note_value(fs, thread, &file, value).await;
    }
}

/// Returns a file of this mount in a lock area that has no PID, and so is not a lock.
pub(crate) fn ephemeral_data(fs: &Filesystem, inode: InodeNo) -> Option<Box<Inode>> {
    possible_lock(fs, inode).filter(|file| {
        let Znode { stat, acl, .. } = &file.znode;
        fs.tree.own_session(stat).is_some()
            && Metadata::of(acl).has_area_lock_mark
            && !has_pid(fs, &file.path, stat)
    })
}

fn has_pid(fs: &Filesystem, path: &str, stat: &Stat) -> bool {
    fs.locks
        .registry()
        .held(path, stat)
        .and_then(Lock::znode)
        .is_some_and(|znode| znode.process.is_some())
}

pub(crate) fn make_persistent(znode: &mut MovedZnode) {
    set_lifetime(znode, SessionId(0), Metadata::default());
}

pub(crate) fn set_lifetime(znode: &mut MovedZnode, owner: SessionId, marks: Metadata) {
    let Metadata { has_area_lock_mark, has_ttl_lock_mark, expiry, holder, .. } = marks;
    let metadata = Metadata {
        has_area_lock_mark,
        has_ttl_lock_mark,
        expiry,
        holder,
        ..Metadata::of(&znode.acl)
    };
    znode.acl = metadata.stored_in(&znode.acl);
    znode.stat.ephemeral_owner = owner;
}

//! How long a renamed file lives. A life that a suffix has requested moves with the file. One that
//! comes from its place, a lock area or a lock directory, stays with that place. In an area, a file
//! without a PID turns out to be data when a program renames or locks it.

use znodefs::client::Operations;
use znodefs::{SessionId, Stat};

use super::{is_area, note_value, possible_lock};
use crate::cache::Dentry;
use crate::failure::Result;
use crate::locks::registry::Lock;
use crate::metadata::Metadata;
use crate::ops::Filesystem;
use crate::ops::rename::in_place::make_ordinary;
use crate::tree::Znode;
use crate::tree::rename::MovedZnode;

/// Returns whether a lock directory stays a lock when it moves into a directory.
pub(crate) fn may_move_directory(fs: &Filesystem, source: &MovedZnode, to: u64) -> bool {
    let metadata = Metadata::of(&source.acl);
    let is_held = metadata.has_lock_mark && source.stat.num_children > 0;
    is_held && metadata.has_area_lock_mark && is_area(fs, to)
}

/// Gives a znode that moves between two directories the owner and the marks of its new place. Returns
/// whether it becomes an ordinary znode.
pub(crate) async fn adapt_lifetime(
    fs: &Filesystem,
    [from, to]: [u64; 2],
    source: &mut MovedZnode,
    (path, replaced): (&str, Option<&Znode>),
) -> Result<bool> {
    let is_own = fs.tree.own_session(&source.stat).is_some();
    let is_marked = Metadata::of(&source.acl).has_area_lock_mark;
    let is_data = is_marked && !has_pid(fs, &source.path, &source.stat);
    let replaced_lock = replaced
        .filter(|znode| !is_data || has_pid(fs, path, &znode.stat))
        .filter(|znode| fs.tree.own_session(&znode.stat).is_some())
        .map(|znode| Metadata::of(&znode.acl))
        .filter(|metadata| metadata.has_area_lock_mark);
    if let Some(lock) = replaced_lock {
        // `echo $$ > new; mv new lock`
        if is_own || source.stat.ephemeral_owner == SessionId(0) {
            set_lifetime(source, fs.tree.session_id(), lock);
        }
        return Ok(false);
    }
    let becomes_ordinary = if !is_own {
        false
    } else if is_marked {
        // `sed -i` must not turn an ordinary file of the area into a lock.
        !is_area(fs, to)
            || replaced.is_some_and(|it| it.stat.ephemeral_owner == SessionId(0))
            || is_data
    } else {
        let has_suffix = fs.locks.registry().held(&source.path, &source.stat).is_some();
        let left = fs.cache.inode(from)?;
        from != to && !has_suffix && fs.tree.is_lock_directory(&left.path, &left.znode).await?
    };
    if becomes_ordinary {
        set_ordinary(source);
    }
    Ok(becomes_ordinary)
}

/// Follows a rename, with which a script may have replaced the PID in its lock.
pub(crate) async fn note_renamed(fs: &Filesystem, thread: u32, to: Dentry<'_>, moved: &MovedZnode) {
    if let Some((file, value)) = fs.cache.find(to.parent, to.name).zip(moved.data.as_ref()) {
        note_value(fs, thread, &file, value).await;
    }
}

/// Makes a file that a thread has locked an ordinary one: other hosts must open it to lock it too.
pub(crate) async fn note_locked(fs: &Filesystem, thread: u32, inode: u64) {
    let Some(file) = possible_lock(fs, inode) else { return };
    let Znode { stat, acl, .. } = &file.znode;
    if fs.tree.own_session(stat).is_some()
        && Metadata::of(acl).has_area_lock_mark
        && !has_pid(fs, &file.path, stat)
        && let Err(error) = Box::pin(make_ordinary(fs, thread, &file)).await
    {
        tracing::warn!(path = %file.path, %error, "cannot keep a locked file: it ends with this mount");
    }
}

fn has_pid(fs: &Filesystem, path: &str, stat: &Stat) -> bool {
    fs.locks
        .registry()
        .held(path, stat)
        .and_then(Lock::znode)
        .is_some_and(|it| it.process.is_some())
}

pub(crate) fn set_ordinary(znode: &mut MovedZnode) {
    set_lifetime(znode, SessionId(0), Metadata::default());
}

fn set_lifetime(znode: &mut MovedZnode, owner: SessionId, marks: Metadata) {
    let Metadata { has_area_lock_mark, holder, .. } = marks;
    let metadata = Metadata { has_area_lock_mark, holder, ..Metadata::of(&znode.acl) };
    znode.acl = metadata.stored_in(&znode.acl);
    znode.stat.ephemeral_owner = owner;
}

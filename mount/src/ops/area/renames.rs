//! How long a renamed file lives. A life that a suffix has requested moves with the file. One that
//! comes from its place, a lock area or a lock directory, stays with that place.

use znodefs::SessionId;
use znodefs::client::Operations;

use super::{is_area, note_value};
use crate::cache::Dentry;
use crate::failure::Result;
use crate::metadata::Metadata;
use crate::ops::Filesystem;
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
    replaced: Option<&Znode>,
) -> Result<bool> {
    let is_own = fs.tree.own_session(&source.stat).is_some();
    let replaced_lock = replaced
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
    } else if Metadata::of(&source.acl).has_area_lock_mark {
        // `sed -i` must not turn an ordinary file of the area into a lock.
        !is_area(fs, to) || replaced.is_some_and(|it| it.stat.ephemeral_owner == SessionId(0))
    } else {
        let has_suffix = fs.locks.registry().held(&source.path, &source.stat).is_some();
        let left = fs.cache.inode(from)?;
        from != to && !has_suffix && fs.tree.is_lock_directory(&left.path, &left.znode).await?
    };
    if becomes_ordinary {
        set_lifetime(source, SessionId(0), Metadata::default());
    }
    Ok(becomes_ordinary)
}

/// Follows a rename, with which a script may have replaced the PID in its lock.
pub(crate) async fn note_renamed(fs: &Filesystem, thread: u32, to: Dentry<'_>, moved: &MovedZnode) {
    if let Some((file, value)) = fs.cache.find(to.parent, to.name).zip(moved.data.as_ref()) {
        note_value(fs, thread, &file, value).await;
    }
}

fn set_lifetime(znode: &mut MovedZnode, owner: SessionId, marks: Metadata) {
    let Metadata { has_area_lock_mark, holder, .. } = marks;
    let metadata = Metadata { has_area_lock_mark, holder, ..Metadata::of(&znode.acl) };
    znode.acl = metadata.stored_in(&znode.acl);
    znode.stat.ephemeral_owner = owner;
}

//! Classifies an existing znode as programs on a mount see it: a lock, a file, a link or a
//! directory.

use znodefs_client::Client;
use znodefs_client::recipe::lock_directory::is_lock_directory;
use znodefs_file_view::metadata;

use super::WriteError;
use super::archive::{Entry, Value};
use super::read::Znode;

/// Returns whether a znode ends with a session.
pub(super) async fn is_held(client: &Client, znode: &Znode) -> Result<bool, WriteError> {
    if znode.stat.num_children == 0 {
        return Ok(znode.is_ephemeral());
    }
    let is_lock = is_lock_directory(client, &znode.path, &znode.stat, Some(&znode.acl)).await;
    is_lock.map_err(|error| WriteError::request(&znode.path, error))
}

/// Returns whether a znode may be a lock with a TTL, unless the archive has its own contents.
pub(super) fn is_other_ttl_lock(znode: &Znode, entry: Option<&Entry<'_>>) -> bool {
    let is_other = |entry: &Entry<'_>| {
        entry.original.is_some_and(|original| original.czxid != znode.stat.czxid)
    };
    metadata::has_ttl_lock_mark(&znode.acl) && entry.is_none_or(is_other)
}

/// Returns whether a znode is a file or link, which the entry's children would make a directory.
/// Other clients keep data in parents, so a file counts only if a backup has none in its place.
pub(super) fn has_replaced_directory(znode: &Znode, entry: &Entry<'_>) -> bool {
    let is_file = znode.stat.data_length > 0 || znode.acl.iter().any(metadata::is_entry);
    let was_directory = entry.original.is_some_and(|original| original.counter > 0)
        && entry.data.length() == 0
        && (matches!(entry.data, Value::Null) || znode.stat.data_length > 0);
    let is_new_link = metadata::is_link(&znode.acl) && !metadata::is_link(&entry.acl);
    znode.data.is_some() && znode.stat.cversion == 0 && (is_new_link || is_file && was_directory)
}

/// Returns whether a znode has another file type than an entry without children. Mounts go on
/// showing a znode with its type when its data or ACL changes.
pub(super) fn has_other_type(znode: &Znode, entry: &Entry<'_>) -> bool {
    let stat = &znode.stat;
    let has_had_children = stat.cversion != 0;
    let is_directory =
        znode.data.is_none() || stat.num_children > 0 || has_had_children && stat.data_length == 0;
    if matches!(entry.data, Value::Null) {
        let is_other = entry.original.is_some_and(|original| original.czxid != stat.czxid);
        return !is_directory && (is_other || znode.acl.iter().any(metadata::is_entry));
    }
    if metadata::is_link(&znode.acl) != metadata::is_link(&entry.acl) {
        return true;
    }
    let is_file = entry.data.length() > 0 || entry.acl.iter().any(metadata::is_entry);
    is_file
        && match entry.original {
            Some(original) => original.counter == 0 && is_directory,
            // A text does not say whether the entry is a parent, or the first value of this znode.
            None => znode.data.is_none() && has_had_children,
        }
}

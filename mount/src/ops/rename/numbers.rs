//! Preserves inode numbers across a rename, if that needs no additional request.

use std::collections::HashMap;

use znodefs_mount_core::cache::Dentry;
use znodefs_mount_core::cache::inode_table::{InodeTable, number_to_store};
use znodefs_mount_core::kernel::InodeNo;
use znodefs_mount_core::metadata::Metadata;
use znodefs_mount_core::naming;
use znodefs_mount_core::rename::MovedZnode;
use znodefs_mount_core::znode::Znode;
use znodefs_wire::{Acl, path};

use super::name::Name;

/// Stores each source's inode number in its metadata. `sources` has parents before their children.
pub(super) fn carry(inodes: &InodeTable, [from, to]: [&Name; 2], sources: &mut [MovedZnode]) {
    let mut directories = HashMap::<&str, InodeNo>::new();
    for MovedZnode { path, data, stat, acl, .. } in sources {
        let is_in_root = false;
        let name = naming::file_name(path::name(path), is_in_root);
        let parent = path::parent(path).and_then(|parent| directories.get(parent));
        let places = match parent.zip(name.as_deref()) {
            _ if *path == from.path => [from.dentry(), to.dentry()],
            Some((parent, name)) => [Dentry::new(*parent, name); 2],
            None => continue,
        };
        let znode =
            Znode { stat: *stat, acl: acl.as_slice().into(), null_data: Some(data.is_none()) };
        let shape = inodes.shape_of(places[0].parent, places[0].name, &znode);
        let inode = Some(number_to_store(places, shape, &znode));
        // An empty ACL stands for an unreadable one, and must stay empty.
        if !acl.is_empty() {
            *acl = Metadata { inode, ..Metadata::of(acl) }.stored_in(acl);
        }
        let number = inodes.listed_number(places[0], shape, path, &znode);
        directories.insert(path.as_str(), number);
    }
}

/// Returns the metadata for a target whose znode remains, with the ACL `kept`. The inode number
/// alone is not worth a `setACL` for each `mv t f`, so it is stored only along with times.
pub(super) fn for_kept_target(moved: Metadata, kept: &[Acl]) -> Metadata {
    let inode = moved.times.and(moved.inode).or(Metadata::of(kept).inode);
    Metadata { inode, ..moved }
}

//! How znodes appear as files: the rules that a mount and `znode mirror` share. No I/O.
//!
//! This file decides the type, [`names`] the name, and [`permission`] the mode. [`metadata`] has what
//! mounts store in an ACL, and [`suffix`] parses the end of a name that says how to create a znode.
//! This crate is internal: the supported API is `znodefs-client`.

pub mod duration;
pub mod metadata;
pub mod names;
pub mod permission;
pub mod suffix;

use znodefs_wire::lock::directory::is_marked;
use znodefs_wire::{Acl, Stat};

/// The type of the file that shows a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file with the znode's data.
    File,
    /// A directory with the znode's children.
    Directory,
    /// A symbolic link whose target is the znode's data.
    Link,
}

impl FileKind {
    /// Returns the type of a znode. `is_null` says whether its data is null, as opposed to empty.
    pub fn of(stat: &Stat, acl: &[Acl], is_null: bool) -> FileKind {
        if is_parent(stat) || is_null {
            FileKind::Directory
        } else if metadata::is_link(acl) {
            FileKind::Link
        } else {
            FileKind::File
        }
    }
}

/// Returns whether a znode has children, or has had some and has no data that would make it a file.
pub fn is_parent(stat: &Stat) -> bool {
    stat.num_children > 0 || stat.data_length == 0 && stat.cversion != 0
}

/// Returns whether a znode is a new file whose creator has neither committed nor closed it.
pub fn is_unfinished(stat: &Stat, acl: &[Acl]) -> bool {
    (stat.version, stat.data_length) == (0, 0) && metadata::was_created_open(acl)
}

/// Returns whether a znode is a lock directory whose holder is gone. Programs do not see it.
pub fn is_abandoned(stat: &Stat, acl: &[Acl]) -> bool {
    stat.num_children == 0 && is_marked(stat, acl)
}

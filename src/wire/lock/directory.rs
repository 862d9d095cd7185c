//! Recognizes the lock directories of mounts (`mkdir NAME@eph,container`), which hold files and end
//! with their holder.
//!
//! Ephemeral znodes cannot have children, so a lock directory is a container whose children are all
//! ephemeral. The protocol does not show that a znode is a container, and any client can produce
//! the same stat. Only a mark that a mount has set identifies one: the child [`HOLDER`] while it is
//! held, or the field [`MARK`] in its ACL, which also outlasts the holder.

use crate::acl::metadata_entry::fields_in;
use crate::{Acl, Stat};

/// The name of the ephemeral child that keeps a lock directory from being empty while it is held.
pub const HOLDER: &str = crate::path::HOLDER_NAME;

/// The field among the metadata that mounts store in an ACL: `digest:znodefs;lock=directory:x`.
/// Mounts with `-o nometadata` and older mounts do not set it.
pub const MARK: &str = "lock=directory";

/// The version of a lock directory: the transaction that creates it also sets its data.
pub const VERSION: i32 = 1;

/// Returns whether a znode has the stat of a lock directory. That proves nothing, but saves the
/// requests for all other znodes.
pub fn may_be_lock_directory(stat: &Stat) -> bool {
    stat.version == VERSION
        && stat.mzxid == stat.czxid
        && stat.data_length == 0
        && stat.cversion > 0
}

/// Returns whether a znode is a lock directory by its [`MARK`]. A copy of one has another stat.
pub fn is_marked(stat: &Stat, acl: &[Acl]) -> bool {
    let mut fields = acl.iter().filter_map(fields_in).flatten();
    may_be_lock_directory(stat) && fields.any(|field| field == MARK)
}

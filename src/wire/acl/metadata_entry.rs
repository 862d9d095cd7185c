//! The ACL entry in which mounts store metadata: `digest:znodefs;mode=100600;lock=ttl:x`. This is
//! the only reader and writer of its syntax. No I/O.

use crate::{Acl, Permissions};

/// The entry's scheme, chosen because it accepts any text as ID.
const SCHEME: &str = "digest";

const PREFIX: &str = "znodefs;";

/// Terminates the ID in place of a password hash. No password has this hash, so no client can
/// authenticate as this identity. Servers show the same text to clients that may not see hashes.
const SUFFIX: &str = ":x";

/// The field of a znode that a mount has created exclusively with a time to live, as in
/// `mkdir lock@ttl=1h`. The protocol does not show that a znode has one.
pub const TTL_LOCK_MARK: &str = "lock=ttl";

/// Returns whether an entry is the one in which mounts store metadata. It grants nothing.
pub fn is_entry(entry: &Acl) -> bool {
    entry.scheme == SCHEME
        && entry.id.starts_with(PREFIX)
        && entry.permissions == Permissions::default()
}

/// Returns the fields, each `NAME=VALUE`, of an entry with the scheme and ID of metadata, whatever
/// it grants.
pub fn fields_in(entry: &Acl) -> Option<impl Iterator<Item = &str>> {
    let id = (entry.scheme == SCHEME).then_some(&entry.id)?;
    let text = id.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    Some(text.split(';').filter(|field| !field.is_empty()))
}

/// Returns the fields of the first entry that [`is_entry`] accepts.
pub fn fields_of(acl: &[Acl]) -> impl Iterator<Item = &str> {
    acl.iter().find(|entry| is_entry(entry)).and_then(fields_in).into_iter().flatten()
}

/// Returns the entry with these fields.
pub fn entry_with<Field: std::borrow::Borrow<str>>(fields: &[Field]) -> Acl {
    let id = format!("{PREFIX}{}{SUFFIX}", fields.join(";"));
    Acl { permissions: Permissions::default(), scheme: SCHEME.into(), id }
}

/// Returns whether the ACL has the [`TTL_LOCK_MARK`].
pub fn has_ttl_lock_mark(acl: &[Acl]) -> bool {
    fields_of(acl).any(|field| field == TTL_LOCK_MARK)
}

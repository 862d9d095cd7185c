//! The changes that an undo leaves out, since they could do harm. No I/O.

use znodefs_common::subtree::is_masked;
use znodefs_file_view::metadata;
use znodefs_wire::acl::metadata_entry::fields_of;
use znodefs_wire::role::{self, rule};
use znodefs_wire::{Acl, Permissions, path};

/// Why a znode stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skip {
    #[error("it is newer (--prune deletes it)")]
    Newer,
    #[error("it may be a lock (to undo it, name exactly this path)")]
    Lock,
    #[error(
        "it has been locked since, and may list the keys of --once (to undo it, name exactly this path)"
    )]
    Keys,
    #[error("it was a lock, or had a TTL (to undo it, name exactly this path)")]
    Passing,
    #[error(
        "more users could read it now than could read its old value (restore its access first)"
    )]
    Exposed,
    #[error("its directory has become private, and it was not (open the directory first)")]
    Private,
    #[error("its ACL had the password hashes of others, which only superusers may see")]
    Masked,
    #[error("an ephemeral znode or a held lock is in its place")]
    Held,
    #[error("its mode, owner, attributes or ACL, which an undo can only narrow")]
    Access,
    #[error("it has a rule")]
    Rule,
    #[error("its rule has been set, changed or removed (only 'znode access' changes rules)")]
    ChangedRule,
    #[error("a rule at or above it has been removed (first set it again with 'znode access')")]
    RemovedRule,
    #[error("you may not read it")]
    Unreadable,
    #[error("a znode below it stays")]
    NotEmpty,
}

/// Only its name tells a lock of `set -C` or `ln -s` from another file.
pub(super) fn is_named_like_lock(znode: &str) -> bool {
    const WORDS: [&str; 10] = [
        "lock", "locks", "lck", "lockfile", "lockdir", "pid", "pidfile", "mutex", "owner", "holder",
    ];
    let name = path::name(znode).to_ascii_lowercase();
    name.split(|letter: char| !letter.is_alphabetic()).any(|word| WORDS.contains(&word))
}

/// Returns the permissions that mounts show for the local users.
fn mode(acl: &[Acl], is_directory: bool) -> u32 {
    let default = match (metadata::is_closed_by_default(acl), is_directory) {
        (_, true) => 0o755,
        (true, false) => 0o600,
        (false, false) => 0o644,
    };
    metadata::mode(acl).map_or(default, |mode| mode & 0o7777)
}

/// Returns whether `other` gives nobody more than `acl` does.
fn covers(acl: &[Acl], other: &[Acl], is_directory: bool) -> bool {
    use Permissions as P;
    let permissions = [P::READ, P::WRITE, P::CREATE, P::DELETE, P::ADMIN];
    permissions.into_iter().all(|permission| rule::covers(acl, other, permission))
        && mode(other, is_directory) & !mode(acl, is_directory) == 0
}

/// Returns whether the old ACL takes access away from a znode, and changes nothing else that matters.
pub(super) fn narrows(now: &[Acl], then: &[Acl], is_directory: bool) -> bool {
    covers(now, then, is_directory)
        && !covers(then, now, is_directory)
        && metadata::owner(now) == metadata::owner(then)
        && metadata::is_link(now) == metadata::is_link(then)
        && metadata::is_lock_area(now) == metadata::is_lock_area(then)
        && !is_masked(then)
}

/// Returns whether two ACLs mean anything different to a user.
pub(super) fn differs(now: &[Acl], then: &[Acl], is_directory: bool) -> bool {
    let [now, then] = [now, then].map(Acl::without_hashes);
    let attributes = |acl| fields_of(acl).filter(|field| field.starts_with("xattr."));
    !covers(&now, &then, is_directory)
        || !covers(&then, &now, is_directory)
        || metadata::owner(&now) != metadata::owner(&then)
        || !attributes(&now).eq(attributes(&then))
}

/// Returns whether someone can read a file now who could not read it then.
pub(super) fn exposes(now: &[Acl], then: &[Acl]) -> bool {
    let [readers_now, readers_then] = [now, then].map(|acl| mode(acl, false) & 0o044);
    let was_public = readers_then & 0o004 != 0;
    let has_new_users =
        readers_now & !readers_then != 0 || metadata::owner(now) != metadata::owner(then);
    let [now, then] = [now, then].map(Acl::without_hashes);
    !rule::covers(&then, &now, Permissions::READ) || !was_public && has_new_users
}

/// Returns whether a new znode would have readers that its private directory excludes. The servers
/// narrow only the default ACL, and those below a rule.
pub(super) fn opens_directory(directory: &[Acl], new: &[Acl]) -> bool {
    let is_narrowed = rule::is_ruled(directory) || role::is_default(new);
    let [directory, new] = [directory, new].map(Acl::without_hashes);
    role::is_private(&directory)
        && !is_narrowed
        && !rule::covers(&directory, &new, Permissions::READ)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_name_a_lock() {
        for name in ["/a/deploy.lock", "/LCK..tty", "/a/backup-2.pid", "/locks"] {
            assert!(is_named_like_lock(name), "{name}");
        }
        for name in ["/lock/a", "/blocklist", "/clock.conf", "/rapid"] {
            assert!(!is_named_like_lock(name), "{name}");
        }
    }
}

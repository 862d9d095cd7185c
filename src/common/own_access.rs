//! Keeps a client that sets ACLs from locking itself out before its work is done. No I/O.

use znodefs_wire::response::ClientInfo;
use znodefs_wire::{Acl, Permissions};

/// Returns whether an ACL gives all `needed` permissions to everyone or to one of `identities`.
pub fn grants(acl: &[Acl], identities: &[ClientInfo], needed: Permissions) -> bool {
    let is_ours = |entry: &&Acl| {
        let user = match entry.scheme.as_str() {
            "world" | "auth" => return true,
            "digest" => entry.id.split(':').next().unwrap_or_default(),
            _ => &entry.id,
        };
        identities.iter().any(|own| own.scheme == entry.scheme && own.user == user)
    };
    let granted = acl.iter().filter(is_ours).fold(0, |all, entry| all | entry.permissions.0);
    granted & needed.0 == needed.0 || identities.iter().any(|own| own.scheme == "super")
}

/// Returns an entry for the client's credentials or, if it has none, for its address.
pub fn own_entry(identities: &[ClientInfo], permissions: Permissions) -> Acl {
    match identities {
        [only] if only.scheme == "ip" => {
            Acl { permissions, scheme: "ip".into(), id: only.user.clone() }
        }
        _ => Acl { permissions, scheme: "auth".into(), id: String::new() },
    }
}

//! Chooses the ACL of a new znode if the user does not give one. ACLs are not inherited, so the
//! open one would make a secret in a private directory readable for everyone.

use znodefs_client::{Client, Error, Operations};
use znodefs_common::own_access::grants;
use znodefs_common::subtree::has_role;
use znodefs_file_view::permission::is_masked;
use znodefs_wire::response::ClientInfo;
use znodefs_wire::role::{self, rule};
use znodefs_wire::{Acl, ErrorCode, Permissions, path};

use super::ancestry;

/// Returns the ACL for the znode `path` and its missing ancestors: the open one, unless the nearest
/// existing ancestor is private. It then admits the identities of that ancestor and of the client,
/// as on a mount.
pub async fn default_acl(client: &Client, path: &str) -> Result<Vec<Acl>, Error> {
    // Servers with roles see to that themselves.
    if has_role(client.tls()) {
        return Ok(Acl::open());
    }
    let parent = path::parent(&format!("{path}0")).unwrap_or("/").to_owned();
    // Another server may just have made the directory private.
    drop(client.sync(&parent));
    for ancestor in ancestry(&parent) {
        match client.get_acl(ancestor).await {
            Ok((acl, _)) => return Ok(inherited(client, &acl).await),
            Err(error) if error.code() == Some(ErrorCode::NoAuth) => {
                return Ok(inherited(client, &[]).await);
            }
            Err(error) if error.code() == Some(ErrorCode::NoNode) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Acl::open())
}

/// Returns whether an ACL lets everyone read.
pub fn is_public(acl: &[Acl]) -> bool {
    acl.iter()
        .any(|entry| entry.scheme == "world" && entry.permissions.intersects(Permissions::READ))
}

/// Returns the ACL for a znode in a directory with this ACL, which is empty if it is unreadable.
async fn inherited(client: &Client, directory: &[Acl]) -> Vec<Acl> {
    if is_public(directory) {
        return Acl::open();
    }
    // ZooKeeper keeps the roles and groups of an exported tree, but refuses them in a new ACL.
    let is_known =
        |scheme: &str| !["world", role::SCHEME, rule::SCHEME, rule::GROUP_SCHEME].contains(&scheme);
    let is_copied =
        |entry: &&Acl| entry.permissions.0 != 0 && is_known(&entry.scheme) && !is_masked(entry);
    let mut acl: Vec<Acl> = directory.iter().filter(is_copied).cloned().collect();
    let is_proved = |identity: &ClientInfo| identity.scheme != "ip" && identity.scheme != "super";
    let lacks_own = match client.who_am_i().await {
        Ok(own) => own.iter().any(is_proved) && !grants(&acl, &own, Permissions::ALL),
        // ZooKeeper before 3.7 does not tell. It rejects `auth` without credentials.
        Err(_) => acl.is_empty() || directory.iter().any(is_masked),
    };
    if lacks_own {
        acl.push(Acl { permissions: Permissions::ALL, scheme: "auth".into(), id: String::new() });
    }
    if acl.is_empty() { Acl::open() } else { acl }
}

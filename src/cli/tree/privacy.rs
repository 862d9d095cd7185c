//! Chooses the ACL of a new znode if the user does not give one. ACLs are not inherited, so the
//! open one would make a secret in a private directory readable for everyone.

use std::collections::{BTreeSet, HashMap};

use znodefs_client::{Client, Error, Operations};
use znodefs_common::own_access::grants;
use znodefs_common::subtree::{Archive, Entry, has_role};
use znodefs_file_view::metadata;
use znodefs_file_view::permission::is_masked;
use znodefs_wire::response::ClientInfo;
use znodefs_wire::role::{self, rule};
use znodefs_wire::{Acl, ErrorCode, Permissions, Stat, path};

use super::{ancestry, pipeline};

/// Returns the ACL for the znode `path` and its missing ancestors: the open one, unless the nearest
/// existing ancestor is private. It then admits the identities of that ancestor and of the client,
/// as on a mount.
pub async fn default_acl(client: &Client, path: &str) -> Result<Vec<Acl>, Error> {
    // Servers with roles see to that themselves.
    if has_role(client.tls()) {
        return Ok(Acl::open());
    }
    Ok(inherited(client, &acl_above(client, path).await?).await)
}

/// Returns the ACL of the nearest existing ancestor of `path`, which is empty if it is unreadable.
pub async fn acl_above(client: &Client, path: &str) -> Result<Vec<Acl>, Error> {
    let parent = path::parent(&format!("{path}0")).unwrap_or("/").to_owned();
    // Another server may just have made the directory private.
    drop(client.sync(&parent));
    for ancestor in ancestry(&parent) {
        if let Some(acl) = found(client.get_acl(ancestor).await)? {
            return Ok(acl);
        }
    }
    Ok(Acl::open())
}

/// Returns the ACL in a reply: `None` for a missing znode, and an empty one if it is unreadable.
fn found(reply: Result<(Vec<Acl>, Stat), Error>) -> Result<Option<Vec<Acl>>, Error> {
    match reply {
        Ok((acl, _)) => Ok(Some(acl)),
        Err(error) if error.code() == Some(ErrorCode::NoAuth) => Ok(Some(Vec::new())),
        Err(error) if error.code() == Some(ErrorCode::NoNode) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether a text leaves the ACL of an entry to the importer.
pub fn lacks_acl(entry: &Entry<'_>) -> bool {
    !entry.resets_acl || entry.acl.is_empty()
}

/// Gives each entry without an ACL, and each ancestor, the ACL that [`default_acl`] would return
/// once its directory is imported. In a private directory, such an entry keeps the ACL that it has.
/// So does a private top, and the result tells whether the text would have opened it otherwise.
pub async fn complete_acls(client: &Client, archive: &mut Archive<'_>) -> Result<bool, Error> {
    let Archive { top, entries, ancestors, .. } = archive;
    let has_role = has_role(client.tls());
    let is_private = |acl: &[Acl]| !(is_public(acl) || has_role && rule::is_ruled(acl));
    let inherited = async |acl: &[Acl]| {
        if is_private(acl) { inherited(client, acl).await } else { Acl::open() }
    };
    let (above, present) =
        tokio::join!(acl_above(client, top), async { client.get_acl(top).await });
    let (above, present) = (above?, found(present)?);
    let mut keeps_top = false;
    if let Some(entry) = entries.get_mut(top).filter(|it| it.resets_acl && it.acl.is_empty()) {
        keeps_top = present.as_deref().is_some_and(is_private);
        entry.resets_acl = !keeps_top;
    }
    // A service cannot read what is above its rule, and nothing below a rule is private.
    let is_ruled = has_role && present.as_deref().is_some_and(rule::is_ruled);
    let above = if is_ruled { Acl::open() } else { inherited(&above).await };

    let lacking = entries.iter().filter(|(path, entry)| lacks_acl(entry) && *path != top);
    let directories: BTreeSet<&str> = lacking.filter_map(|(path, _)| path::parent(path)).collect();

    let mut acls = HashMap::<&str, Vec<Acl>>::new();
    let (in_text, others): (Vec<&str>, _) =
        directories.iter().partition(|directory| !lacks_acl(&entries[**directory]));
    acls.extend(in_text.into_iter().map(|directory| (directory, entries[directory].acl.clone())));
    pipeline(
        others,
        |directory| client.get_acl(directory),
        |directory, reply| found(reply).map(|acl| acls.extend(acl.map(|acl| (directory, acl)))),
    )
    .await?;

    // The ACL for the children of each directory. Parents come first.
    let mut defaults = HashMap::<String, Vec<Acl>>::new();
    let default_of = |defaults: &HashMap<String, Vec<Acl>>, path: &str| {
        path::parent(path).and_then(|parent| defaults.get(parent)).unwrap_or(&above).clone()
    };
    let mut known = HashMap::new();
    for directory in directories {
        let (entry, own) = (&entries[directory], default_of(&defaults, directory));
        let is_opened = entry.resets_acl && entry.acl.is_empty() && is_public(&own);
        let default = match acls.remove(directory).filter(|_| !is_opened) {
            None => own,
            Some(mut acl) => {
                acl.retain(|entry| !metadata::is_entry(entry));
                if !known.contains_key(&acl) {
                    known.insert(acl.clone(), inherited(&acl).await);
                }
                known[&acl].clone()
            }
        };
        defaults.insert(directory.into(), default);
    }

    let ancestors = ancestors.iter_mut().map(|(path, entry)| (&*path, entry));
    for (path, entry) in ancestors.chain(entries.iter_mut().filter(|(_, it)| lacks_acl(it))) {
        let link_mark = entry.acl.iter().filter(|acl| metadata::is_entry(acl)).cloned();
        let default = default_of(&defaults, path);
        entry.resets_acl &= is_public(&default);
        // Servers with roles make a new znode private themselves.
        let default = if has_role { Acl::open() } else { default };
        entry.acl = default.into_iter().chain(link_mark).collect();
    }
    Ok(keeps_top)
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

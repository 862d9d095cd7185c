//! The identities of the client that writes a subtree, and what ACLs mean for it.

use znodefs_client::{Client, Error, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::response::ClientInfo;
use znodefs_wire::{Acl, Permissions, role};

use crate::own_access::{grants, own_entry};

/// The bytes of an ACL entry besides the user's name, with the longest hash.
const IDENTITY_LENGTH_MAX: usize = 12 + "digest".len() + 1 + 88;

/// Returns whether a password hash is missing, as servers show it to clients without the permission
/// ADMIN. Storing such an ACL would lock its users out.
pub fn is_masked(acl: &[Acl]) -> bool {
    acl.iter().any(|entry| {
        entry.scheme == "digest" && entry.id.ends_with(":x") && !metadata::is_entry(entry)
    })
}

#[derive(Default)]
pub(super) struct Author {
    identities: Vec<ClientInfo>,
    digest_ids: Vec<String>,
}

impl Author {
    pub(super) async fn of(client: &Client) -> Result<Author, Error> {
        let identities = match client.who_am_i().await {
            // Servers before ZooKeeper 3.7 do not say who the client is.
            Err(Error::Service { .. }) => Vec::new(),
            identities => identities?,
        };
        Ok(Author { identities, digest_ids: client.digest_ids() })
    }

    pub(super) fn is_known(&self) -> bool {
        !self.identities.is_empty()
    }

    pub(super) fn has_role(&self) -> bool {
        self.identities.iter().any(|own| own.scheme == role::SCHEME)
    }

    pub(super) fn is_superuser(&self) -> bool {
        self.identities.iter().any(|own| own.scheme == "super")
    }

    /// Returns an entry for this client.
    pub(super) fn entry(&self, permissions: Permissions) -> Acl {
        own_entry(&self.identities, permissions)
    }

    /// Returns the entry that `acl` needs in addition, if it may deny this client a permission.
    pub(super) fn missing_entry(&self, acl: &[Acl], needed: Permissions) -> Option<Acl> {
        // A rule takes no other entries.
        if role::rule::is_ruled(acl) {
            return None;
        }
        let may_match =
            |entry: &&Acl| entry.scheme != "digest" || self.digest_ids.contains(&entry.id);
        let entries: Vec<Acl> = acl.iter().filter(may_match).cloned().collect();
        (!grants(&entries, &self.identities, needed))
            .then(|| self.entry(needed.union(Permissions::ADMIN)))
    }

    /// Returns the bytes that servers put in place of an entry of the scheme `auth`, at most.
    pub(super) fn expansion(&self) -> usize {
        self.identities.iter().map(|identity| IDENTITY_LENGTH_MAX + identity.user.len()).sum()
    }

    /// Returns `acl` as servers would store it: without duplicates, and with this client's users in
    /// place of `auth`. Their order, and the algorithm of their hashes, are those in `stored`.
    pub(super) fn expand(&self, acl: &[Acl], stored: &[Acl]) -> Vec<Acl> {
        let mut expanded = Vec::new();
        for entry in acl {
            let is_user = |own: &&ClientInfo| ["digest", "sasl", "x509"].contains(&&*own.scheme);
            let users = self.identities.iter().filter(is_user);
            let entry_of = |own: &ClientInfo| Acl {
                permissions: entry.permissions,
                scheme: own.scheme.clone(),
                id: self.id_of(own, stored),
            };
            let mut entries: Vec<Acl> =
                if entry.scheme == "auth" { users.map(entry_of).collect() } else { Vec::new() };
            entries.sort_by_key(|entry| stored.iter().position(|other| other == entry));
            if entries.is_empty() && !expanded.contains(entry) {
                entries.push(entry.clone());
            }
            expanded.extend(entries);
        }
        expanded
    }

    fn id_of(&self, own: &ClientInfo, stored: &[Acl]) -> String {
        if own.scheme != "digest" {
            return own.user.clone();
        }
        let prefix = format!("{}:", own.user);
        let mut ids = self.digest_ids.iter().filter(|id| id.starts_with(&prefix));
        ids.find(|id| stored.iter().any(|entry| entry.id == **id)).unwrap_or(&prefix).clone()
    }
}

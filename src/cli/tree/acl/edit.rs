//! Changes what one identity may do, and keeps the rest of an ACL. No I/O.

use znodefs_wire::{Acl, Permissions};

/// A change of one identity's permissions.
#[derive(Clone, Debug)]
pub enum AclEdit {
    Grant(Acl),
    /// A `digest` ID without a hash stands for all entries of that user.
    Revoke(Acl),
}

impl AclEdit {
    /// Returns the changed ACL.
    pub fn apply(&self, acl: &[Acl]) -> Vec<Acl> {
        let mut acl = acl.to_vec();
        match self {
            AclEdit::Grant(new) => match acl.iter_mut().find(|entry| is_for(entry, new)) {
                Some(entry) => entry.permissions = entry.permissions.union(new.permissions),
                None => acl.push(new.clone()),
            },
            AclEdit::Revoke(old) => acl.retain_mut(|entry| {
                if !is_for(entry, old) {
                    return true;
                }
                entry.permissions.0 &= !old.permissions.0;
                entry.permissions.0 != 0
            }),
        }
        acl
    }
}

/// Returns whether an identity that may read `top` may not read a znode with this ACL.
pub fn is_more_private(acl: &[Acl], top: &[Acl]) -> bool {
    let reads = |entry: &&Acl| entry.permissions.intersects(Permissions::READ);
    let admits = |reader: &Acl| {
        acl.iter().filter(reads).any(|entry| entry.scheme == "world" || is_for(entry, reader))
    };
    !top.iter().filter(reads).all(admits)
}

fn is_for(entry: &Acl, identity: &Acl) -> bool {
    let is_user = entry.scheme == "digest" && entry.id.split(':').next() == Some(&identity.id);
    entry.scheme == identity.scheme && (entry.id == identity.id || is_user)
}

/// Parses the entry to grant.
pub fn parse_grant(text: &str) -> Result<AclEdit, String> {
    let entry = parse_one(text)?;
    entry.check_hash().map_err(|error| error.to_string())?;
    Ok(AclEdit::Grant(entry))
}

/// Parses an identity, with the permissions to revoke unless they are all.
pub fn parse_revoke(text: &str) -> Result<AclEdit, String> {
    // An IPv6 address can end with the letters of permissions.
    let is_address =
        text.strip_prefix("ip:").is_some_and(|id| id.parse::<std::net::IpAddr>().is_ok());
    let entry = match Acl::parse(text) {
        Ok(_) if !is_address => parse_one(text)?,
        _ => parse_one(&format!("{text}:cdrwa"))
            .map_err(|_| "expected one SCHEME:ID[:PERMISSIONS]")?,
    };
    match entry.scheme.as_str() {
        "auth" => {
            Err("servers do not store 'auth': name the identity (see 'znode acl get')".into())
        }
        _ => Ok(AclEdit::Revoke(entry)),
    }
}

fn parse_one(text: &str) -> Result<Acl, String> {
    match &Acl::parse_list(text).map_err(|error| error.to_string())?[..] {
        [entry] if entry.permissions.0 != 0 => Ok(entry.clone()),
        _ => Err("expected one entry, with permissions from cdrwa".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(text: &str) -> Vec<Acl> {
        Acl::parse_list(text).unwrap()
    }

    #[test]
    fn only_the_named_permissions_of_one_identity_change() {
        for (edit, before, after) in [
            (parse_grant("x509:CN=a,O=b:w"), "x509:CN=a,O=b:r", "x509:CN=a,O=b:rw"),
            (parse_grant("sasl:b:r"), "sasl:a:a", "sasl:a:a,sasl:b:r"),
            (parse_revoke("world:anyone:cdwa"), "world:anyone:cdrwa", "world:anyone:r"),
            (parse_revoke("x509:CN=a,O=b"), "x509:CN=a,O=b:r,x509:CN=a:r", "x509:CN=a:r"),
            (parse_revoke("digest:a"), "digest:a:1:r,digest:a:2:w,digest:b:1:r", "digest:b:1:r"),
            (parse_revoke("digest:a:1"), "digest:a:1:r,digest:a:2:w", "digest:a:2:w"),
            (parse_revoke("ip:fd00::a"), "ip:fd00::a:r,sasl:a:r", "sasl:a:r"),
        ] {
            assert_eq!(edit.unwrap().apply(&acl(before)), acl(after));
        }
        for text in ["a", "sasl:a:", "sasl:a:r,sasl:b:r"] {
            assert!(parse_grant(text).is_err() && parse_revoke(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_znode_is_private_if_it_excludes_a_reader_of_the_top() {
        let is_private = |own, top| is_more_private(&acl(own), &acl(top));
        assert!(is_private("sasl:a:r", "sasl:a:r,sasl:b:r"));
        assert!(is_private("sasl:a:r", "sasl:a:r,world:anyone:r"));
        assert!(!is_private("world:anyone:r", "sasl:a:r,sasl:b:r"));
        assert!(!is_private("sasl:a:r,sasl:b:r", "sasl:a:r,sasl:c:w"));
    }
}

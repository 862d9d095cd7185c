//! Access control lists: permissions, identities, and the text format of zkCli. No I/O.

pub(crate) mod digest;
#[doc(hidden)]
pub mod metadata_entry;

use std::fmt;

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::jute::{Decoder, Encode, WireError, put_ustring};
use digest::{DigestAlgorithm, has_hash};

/// A set of permissions (`ZooDefs.Perms`).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Permissions(pub i32);

impl Permissions {
    /// Read data and list children.
    pub const READ: Permissions = Permissions(1);
    /// Set data.
    pub const WRITE: Permissions = Permissions(2);
    /// Create children.
    pub const CREATE: Permissions = Permissions(4);
    /// Delete children.
    pub const DELETE: Permissions = Permissions(8);
    /// Set the ACL.
    pub const ADMIN: Permissions = Permissions(16);
    /// All permissions.
    pub const ALL: Permissions = Permissions(31);

    /// Returns whether the sets have a permission in common.
    pub fn intersects(self, wanted: Permissions) -> bool {
        self.0 & wanted.0 != 0
    }

    /// Returns the permissions of both sets.
    pub fn union(self, other: Permissions) -> Permissions {
        Permissions(self.0 | other.0)
    }
}

const LETTERS: [(char, Permissions); 5] = [
    ('c', Permissions::CREATE),
    ('d', Permissions::DELETE),
    ('r', Permissions::READ),
    ('w', Permissions::WRITE),
    ('a', Permissions::ADMIN),
];

impl fmt::Display for Permissions {
    /// Formats the letters in zkCli's order, `cdrwa`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (letter, permission) in LETTERS {
            if self.intersects(permission) {
                write!(f, "{letter}")?;
            }
        }
        Ok(())
    }
}

/// An entry of an access control list (`ACL` with its `Id`).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    /// The granted permissions.
    pub permissions: Permissions,
    /// The authentication scheme: `world`, `digest`, `ip`, `auth`, `x509` or `sasl`.
    pub scheme: String,
    /// The identity; the format depends on the scheme.
    pub id: String,
}

/// The failure to parse an ACL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid ACL entry '{entry}': expected SCHEME:ID:PERMISSIONS with permissions from cdrwa")]
pub struct AclTextError {
    /// The invalid entry, without a password.
    pub entry: String,
}

/// An entry of the scheme `digest` that no password matches.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the digest entry for '{user}' has no password hash, so no password would match it (expected \
     digest:USER:HASH:PERMISSIONS; make HASH with: printf %s 'USER:PASSWORD' | openssl dgst -sha1 \
     -binary | base64)"
)]
#[non_exhaustive]
pub struct MissingHash {
    /// The user of the entry.
    pub user: String,
}

impl Acl {
    /// Checks that an entry which grants something to a `digest` user has a hash in its ID. Servers
    /// accept any text there, such as the password.
    pub fn check_hash(&self) -> Result<(), MissingHash> {
        if self.scheme != "digest" || self.permissions.0 == 0 || has_hash(&self.id) {
            return Ok(());
        }
        Err(MissingHash { user: self.id.split(':').next().unwrap_or_default().into() })
    }

    /// Returns `world:anyone:cdrwa`, the default ACL.
    pub fn open() -> Vec<Acl> {
        vec![Acl::world(Permissions::ALL)]
    }

    /// Returns an entry for everyone.
    pub fn world(permissions: Permissions) -> Acl {
        Acl { permissions, scheme: "world".into(), id: "anyone".into() }
    }

    /// Parses `SCHEME:ID:PERMISSIONS` entries separated by commas, as in zkCli, or by newlines. The
    /// ID may contain colons (`digest:user:HASH:rw`) and commas (`x509:CN=a,O=b:r`).
    pub fn parse_list(text: &str) -> Result<Vec<Acl>, AclTextError> {
        let mut list = Vec::new();
        // A line may also be broken at a comma.
        let text = text.split(',').map(|part| part.trim_matches(['\r', '\n'])).collect::<Vec<_>>();
        for line in text.join(",").trim().split('\n').map(str::trim_end) {
            let mut start = 0;
            for (comma, _) in line.match_indices(',') {
                let before = line[start..comma].trim_start();
                if !is_comma_of_id(before, line[comma + 1..].trim_start()) {
                    list.push(Acl::parse(before.trim_end())?);
                    start = comma + 1;
                }
            }
            list.push(Acl::parse(line[start..].trim_start())?);
        }
        Ok(list)
    }

    /// Parses one entry, whose ID may also contain commas (`x509:CN=a,O=b:r`).
    pub fn parse(entry: &str) -> Result<Acl, AclTextError> {
        let error = || AclTextError { entry: crate::escape::without_password(entry) };
        let (scheme, rest) = entry.split_once(':').ok_or_else(error)?;
        let (id, letters) = rest.rsplit_once(':').ok_or_else(error)?;
        let mut permissions = Permissions::default();
        for letter in letters.chars() {
            let (_, permission) =
                LETTERS.iter().find(|(known, _)| *known == letter).ok_or_else(error)?;
            permissions = permissions.union(*permission);
        }
        if scheme.is_empty() {
            return Err(error());
        }
        Ok(Acl { permissions, scheme: scheme.into(), id: id.into() })
    }

    /// Formats a list for [`parse_list`](Self::parse_list).
    pub fn format_list(list: &[Acl]) -> String {
        list.iter().map(Acl::to_string).collect::<Vec<_>>().join(",")
    }

    /// Masks the password hashes of digest IDs, for clients without permission to administer the
    /// znode.
    pub fn without_hashes(list: &[Acl]) -> Vec<Acl> {
        let mask = |entry: &Acl| match entry.id.split_once(':') {
            Some((user, _)) if entry.scheme == "digest" => {
                Acl { id: format!("{user}:x"), ..entry.clone() }
            }
            _ => entry.clone(),
        };
        list.iter().map(mask).collect()
    }

    /// Decodes the record.
    pub fn decode(decoder: &mut Decoder<'_>) -> Result<Acl, WireError> {
        Ok(Acl {
            permissions: Permissions(decoder.read_int()?),
            scheme: decoder.read_ustring()?.to_string(),
            id: decoder.read_ustring()?.to_string(),
        })
    }

    /// Decodes a vector of records.
    pub(crate) fn decode_list(decoder: &mut Decoder<'_>) -> Result<Vec<Acl>, WireError> {
        decoder.read_vector(12, Acl::decode)
    }
}

/// Returns whether the comma between the start of an entry and the rest of a list belongs to the
/// ID. An entry without permissions must not swallow the next one.
fn is_comma_of_id(before: &str, after: &str) -> bool {
    let is_of_word = |c: char| c.is_ascii_alphanumeric() || c == '.';
    let (word, rest) = after.split_at(after.find(|c| !is_of_word(c)).unwrap_or(after.len()));
    match before.split_once(':') {
        // RFC 2253: the comma is escaped, or an attribute follows.
        Some(("x509", subject)) => subject.ends_with('\\') || rest.starts_with('='),
        Some(("digest" | "sasl", user)) => {
            let schemes =
                ["world", "auth", "digest", "ip", "x509", "sasl", "role", "group", "rule"];
            !user.contains(':') && !schemes.contains(&word)
        }
        _ => false,
    }
}

impl Encode for Acl {
    fn encode(&self, out: &mut BytesMut) {
        out.put_i32(self.permissions.0);
        put_ustring(out, &self.scheme);
        put_ustring(out, &self.id);
    }
}

/// Appends a vector of ACL entries.
pub fn put_acl_list(out: &mut BytesMut, list: &[Acl]) {
    out.put_i32(list.len() as i32);
    for acl in list {
        acl.encode(out);
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.scheme, self.id, self.permissions)
    }
}

/// Returns the ID of the digest scheme for `user:password` with SHA-1, ZooKeeper's default:
/// `user:base64(sha1("user:password"))`.
pub fn digest_id(user_and_password: &str) -> String {
    DigestAlgorithm::default().id(user_and_password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_id_matches_the_published_example() {
        // From the ZooKeeper Administrator's Guide.
        assert_eq!(digest_id("super:test"), "super:D/InIHSb7yEEbrWz8b9l71RjZJU=");
    }

    #[test]
    fn a_digest_entry_needs_a_hash() {
        let check = |text: &str| Acl::parse(text).unwrap().check_hash();
        for name in ["SHA1", "SHA-224", "SHA-256", "SHA-384", "SHA3-512"] {
            let id = name.parse::<DigestAlgorithm>().unwrap().id("bob:secret");
            assert_eq!(check(&format!("digest:{id}:r")), Ok(()), "{name}");
        }
        assert_eq!(check("digest:znodefs;uid=1:x:").and(check("sasl:bob:r")), Ok(()));
        for id in [
            "bob",
            "bob:",
            "bob:x",
            "bob:secret",
            "bob:password",
            "bob:D/InIHSb7yEEbrWz8b9l71RjZJU",
        ] {
            assert_eq!(check(&format!("digest:{id}:r")), Err(MissingHash { user: "bob".into() }));
        }
    }

    #[test]
    fn masked_lists_keep_the_user_names() {
        let list = Acl::parse_list("digest:bob:hash=:rw,ip:::1:r").unwrap();
        assert_eq!(Acl::format_list(&Acl::without_hashes(&list)), "digest:bob:x:rw,ip:::1:r");
    }

    #[test]
    fn ids_may_contain_commas_and_entries_may_be_lines() {
        let entries = [
            "x509:CN=alice,O=Example:cdrwa",
            r"x509:CN=a:r,O=Example\, Inc.,OU=a\,ip:b,1.2.840.113549.1.9.1=#1601:r",
            "digest:Doe, Jane:hash=:rw",
            "digest:znodefs;mode=100600:x:",
            "world:anyone:r",
        ];
        let expected = entries.map(|entry| Acl::parse(entry).unwrap());
        for separator in [",", " , ", "\n", "\r\n", ",\n"] {
            assert_eq!(Acl::parse_list(&(entries.join(separator) + "\n")).unwrap(), expected);
        }
        for text in ["x509:CN=a,world:anyone:r", "sasl:a,sasl:b:r", "ip:::1:r,O=b:r", "auth::r,"] {
            assert!(Acl::parse_list(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ids_may_contain_colons() {
        let text = "world:anyone:r,digest:bob:abc=:cdrwa";
        let list = Acl::parse_list(text).unwrap();
        assert_eq!(list[1].id, "bob:abc=");
        assert_eq!(Acl::format_list(&list), text);
        assert!(Acl::parse_list("world:anyone:x").is_err());
        assert!(Acl::parse_list("").is_err());
    }
}

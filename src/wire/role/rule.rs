//! Access rules, which restrict a subtree to groups of hosts (`znode access`). No I/O.
//!
//! A rule is an ordinary ACL with a *mark*: an entry that names the root of the subtree, its *top*.
//! An example is `group:db:r,group:deploy:cdrw,rule:/db:`. Each znode of the subtree has a copy, so
//! reads, watches and backups know nothing of rules. The leader copies it to new children, and lets
//! clients change only the entries that store metadata.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::{Role, granting};
use crate::{Acl, Permissions, path};

/// The ACL scheme of the entry `rule:TOP`, which marks an ACL as an access rule. It matches no
/// client.
pub const SCHEME: &str = "rule";

/// The ACL scheme whose IDs are the names of groups.
pub const GROUP_SCHEME: &str = "group";

/// The largest number of groups of a host.
pub const GROUPS_MAX: usize = 16;

/// The group that `whoAmI` lists for every host if the server enforces rules.
pub const ALL: &str = "all";

/// The parent of the queues of file locks. Each is named after its file's path, percent-encoded.
pub const LOCKS_PATH: &str = "/znodefs/locks";

const WRITERS: &str = "writers";
const GROUP_URI_PREFIX: &str = "znodefs:group:";
const GROUP_LENGTH_MAX: usize = 64;
const OVERRIDE_ID: &str = "override";

/// The characters that are percent-encoded in `rule:TOP`, since they are special in the text form
/// of an ACL.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b':').add(b'%');

/// The permissions of a rule's writers. They lack ADMIN, so that not even a leader that predates
/// rules lets them change the ACL.
const WRITING: Permissions = Permissions(Permissions::ALL.0 & !Permissions::ADMIN.0);

/// The name of a group of hosts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group(String);

impl Group {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the URI for the `subjectAltName` of a certificate.
    pub fn uri(&self) -> String {
        format!("{GROUP_URI_PREFIX}{}", self.0)
    }

    /// Returns the group with this [`uri`](Self::uri).
    pub fn from_uri(uri: &str) -> Option<Group> {
        uri.strip_prefix(GROUP_URI_PREFIX)?.parse().ok()
    }
}

impl FromStr for Group {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Group, &'static str> {
        let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
        let is_valid = name.len() <= GROUP_LENGTH_MAX
            && name.starts_with(is_plain)
            && name.chars().all(|letter| is_plain(letter) || "._-".contains(letter));
        match name {
            ALL | WRITERS => Err("'all' and 'writers' are built in: choose another name"),
            _ if is_valid => Ok(Group(name.into())),
            _ => Err("expected up to 64 of a-z, 0-9 and ._-, starting with a letter or digit"),
        }
    }
}

/// The hosts that an entry of a rule admits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Hosts {
    /// Every host of the ensemble.
    All,
    /// The hosts with the role writer.
    Writers,
    /// The hosts of a group, whatever their role.
    Group(Group),
}

impl Hosts {
    fn entry(&self, permissions: Permissions) -> Acl {
        match self {
            Hosts::All => Acl::world(permissions),
            Hosts::Writers => Role::Writer.acl(permissions),
            Hosts::Group(name) => {
                Acl { permissions, scheme: GROUP_SCHEME.into(), id: name.0.clone() }
            }
        }
    }

    /// Returns the hosts of an ACL entry, if a rule can name them.
    pub fn of(entry: &Acl) -> Option<Hosts> {
        match entry.scheme.as_str() {
            "world" => Some(Hosts::All),
            super::SCHEME if entry.id == Role::Writer.name() => Some(Hosts::Writers),
            GROUP_SCHEME => entry.id.parse().ok().map(Hosts::Group),
            _ => None,
        }
    }
}

impl FromStr for Hosts {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Hosts, &'static str> {
        match name {
            ALL => Ok(Hosts::All),
            WRITERS => Ok(Hosts::Writers),
            group => group.parse().map(Hosts::Group),
        }
    }
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Hosts::All => ALL,
            Hosts::Writers => WRITERS,
            Hosts::Group(group) => group.as_str(),
        })
    }
}

/// Who has access at and below a path.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// The path from the real root.
    pub top: String,
    /// The hosts that only read.
    pub readers: Vec<Hosts>,
    /// The hosts that read and write.
    pub writers: Vec<Hosts>,
}

impl Rule {
    /// Creates a rule. The order of the hosts and their repetition do not matter.
    pub fn new(top: &str, mut readers: Vec<Hosts>, mut writers: Vec<Hosts>) -> Rule {
        readers.retain(|hosts| !writers.contains(hosts));
        for list in [&mut readers, &mut writers] {
            list.sort();
            list.dedup();
        }
        Rule { top: top.into(), readers, writers }
    }

    /// Returns the rule of the znode with this ACL.
    pub fn of(acl: &[Acl]) -> Option<Rule> {
        let with = |wanted| {
            let entries = acl.iter().filter(|entry| entry.permissions.intersects(wanted));
            entries.filter_map(Hosts::of).collect()
        };
        Some(Rule::new(&top_of(acl)?, with(Permissions::READ), with(Permissions::WRITE)))
    }

    /// Returns the ACL of its znodes, without their metadata.
    pub fn acl(&self) -> Vec<Acl> {
        let readers = self.readers.iter().map(|hosts| hosts.entry(Permissions::READ));
        let writers = self.writers.iter().map(|hosts| hosts.entry(WRITING));
        let mark = marking(utf8_percent_encode(&self.top, ESCAPED).to_string());
        readers.chain(writers).chain([mark]).collect()
    }
}

fn marking(id: String) -> Acl {
    Acl { permissions: Permissions::default(), scheme: SCHEME.into(), id }
}

/// Returns the entry that the superuser adds to a `setACL` to replace or remove a znode's access
/// rule. It is not stored. Without it, even the superuser's `chmod`, import and restore keep the
/// rule.
pub fn override_entry() -> Acl {
    marking(OVERRIDE_ID.into())
}

/// Returns whether an entry is the [`override_entry`].
pub fn is_override(entry: &Acl) -> bool {
    entry.scheme == SCHEME && entry.id == OVERRIDE_ID
}

/// Returns whether an entry of the scheme may have this ID.
pub fn is_valid_id(id: &str) -> bool {
    id == OVERRIDE_ID || path::validate(&percent_decode_str(id).decode_utf8_lossy()).is_ok()
}

/// Returns whether an ACL belongs to an access rule: it has a `rule:` entry.
pub fn is_ruled(acl: &[Acl]) -> bool {
    acl.iter().any(|entry| entry.scheme == SCHEME)
}

/// Returns the path in an ACL's `rule:` entry: the root of the subtree that the rule covers.
pub fn top_of(acl: &[Acl]) -> Option<Cow<'_, str>> {
    let mark = acl.iter().find(|entry| entry.scheme == SCHEME && !is_override(entry))?;
    Some(percent_decode_str(&mark.id).decode_utf8_lossy())
}

/// Returns whether the znode with this ACL and this path from the real root is the top of a rule.
pub fn is_top(acl: &[Acl], path: &str) -> bool {
    top_of(acl).is_some_and(|top| top == path)
}

/// Returns the ACL `ruled` with its metadata entries replaced by those of `acl`.
pub fn applied(ruled: &[Acl], acl: &[Acl]) -> Vec<Acl> {
    let is_metadata = |entry: &&Acl| entry.permissions.0 == 0 && entry.scheme != SCHEME;
    let rule = ruled.iter().filter(|entry| !is_metadata(entry));
    rule.chain(acl.iter().filter(is_metadata)).cloned().collect()
}

/// Converts the ACL of an access rule to a plain one: drops the `rule:` entry, and gives the
/// writers ADMIN.
pub fn released(acl: &[Acl]) -> Vec<Acl> {
    let release = |entry: &Acl| match entry.permissions {
        WRITING => Acl { permissions: Permissions::ALL, ..entry.clone() },
        _ => entry.clone(),
    };
    acl.iter().filter(|entry| entry.scheme != SCHEME).map(release).collect()
}

/// Returns whether `acl` gives a permission to every identity to which `other` gives it.
pub fn covers(acl: &[Acl], other: &[Acl], permission: Permissions) -> bool {
    let has_it = |entry: &&Acl| entry.permissions.intersects(permission);
    other.iter().filter(has_it).all(|entry| permissions_of(acl, entry).intersects(permission))
}

/// Returns the permissions that `acl` grants to the scheme and ID of `identity`, directly or
/// through `world`.
pub fn permissions_of(acl: &[Acl], identity: &Acl) -> Permissions {
    let applies = |entry: &&Acl| {
        entry.scheme == "world" || entry.scheme == identity.scheme && entry.id == identity.id
    };
    granting(acl).filter(applies).fold(Permissions(0), |all, entry| all.union(entry.permissions))
}

/// Returns the file whose lock has its queue or a contender at `path`.
pub fn locked_file(path: &str) -> Option<Cow<'_, str>> {
    let queue = path.strip_prefix(LOCKS_PATH)?.strip_prefix('/')?.split('/').next()?;
    percent_decode_str(queue).decode_utf8().ok().filter(|file| path::validate(file).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(names: &str) -> Vec<Hosts> {
        names.split(' ').map(|name| name.parse().unwrap()).collect()
    }

    #[test]
    fn a_rule_survives_the_text_of_its_acl_whatever_its_path() {
        for top in ["/", "/db", "/a,b:c d%41/é"] {
            let rule = Rule::new(top, hosts("web all db web"), hosts("writers db"));
            let acl = Acl::parse_list(&Acl::format_list(&rule.acl())).unwrap();
            assert_eq!(Rule::of(&acl), Some(rule));
            assert!(is_top(&acl, top) && !is_top(&acl, "/db/child"));
            assert_eq!(Rule::of(&released(&acl)), None);
        }
        assert_eq!(
            Acl::format_list(&Rule::new("/db", hosts("db deploy"), hosts("deploy")).acl()),
            "group:db:r,group:deploy:cdrw,rule:/db:"
        );
    }

    #[test]
    fn names_with_a_meaning_in_certificates_acls_or_commands_are_no_groups() {
        for name in ["", "all", "writers", "a,b", "a:b", "a b", "-a", "DB", "é", &"a".repeat(65)] {
            assert!(name.parse::<Group>().is_err(), "{name}");
        }
    }

    #[test]
    fn only_queues_and_their_contenders_belong_to_a_file() {
        assert_eq!(locked_file("/znodefs/locks/%2Fa%2Fb").as_deref(), Some("/a/b"));
        assert_eq!(locked_file("/znodefs/locks/%2F/x__lock__").as_deref(), Some("/"));
        for path in ["/znodefs/locks", "/znodefs/locks/a", "/znodefs/locks2/%2Fa", "/a"] {
            assert_eq!(locked_file(path), None, "{path}");
        }
    }
}

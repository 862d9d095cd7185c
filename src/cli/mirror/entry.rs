//! The entries of a copy, and the steps that change them. No I/O.
//!
//! Paths are relative to the copy, whose root has the empty path.

use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use znodefs_file_view::permission::ProvedIdentities;
use znodefs_file_view::{FileKind, metadata};
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, Permissions, Stat, Zxid};

/// The mode of all symbolic links.
const LINK_MODE: u16 = 0o777;
/// The permission bits and the sticky bit, without setuid and setgid.
const SAFE_BITS: u16 = 0o1777;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attributes {
    pub kind: FileKind,
    pub mode: u16,
    /// User and group; `None` unless the mirror runs as root.
    pub owner: Option<(u32, u32)>,
}

/// Identifies one state of a znode's data and ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version(pub u64);

impl Version {
    pub fn of(stat: &Stat) -> Version {
        Version(digest((stat.czxid, stat.mzxid, stat.mtime, stat.aversion)))
    }
}

/// Hashes a value for the receipts. If another release hashes differently, it only fetches more.
pub fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A file, link or directory of the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub attributes: Attributes,
    /// What a file or link was made from; `None` for directories, and if unknown.
    pub version: Option<Version>,
}

/// All entries of a copy.
pub type Listing = Vec<(Arc<Path>, Entry)>;

/// One change of the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub path: Arc<Path>,
    pub action: Action,
    /// The transaction that caused it, if known.
    pub zxid: Option<Zxid>,
}

impl Step {
    /// Returns the number of the file or link that it installs.
    pub fn staged(&self) -> Option<u64> {
        if let Action::Install { number, .. } = self.action { Some(number) } else { None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Puts the staged file or link with this number in place. `target` is where a link leads, if
    /// that is in the copy.
    Install {
        number: u64,
        version: Version,
        czxid: Zxid,
        target: Option<Box<Path>>,
    },
    /// Creates a directory, or sets its attributes.
    Directory(Attributes),
    Remove(Loss),
    /// Discards the staged link with this number, since its target may be incomplete. Another step
    /// for its path follows.
    Skip(u64),
}

/// Why an entry is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Its znode was deleted. The details are known only from an event with a zxid.
    Deleted(Option<Deletion>),
    /// Its znode was deleted while the mirror received no events.
    Missed,
    /// The host may no longer read its znode.
    Denied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub zxid: Zxid,
    /// Whether the znode had a value that the mirror never fetched.
    pub is_unfetched: bool,
}

/// What decides modes and owners besides the ACL.
#[derive(Clone, Debug, Default)]
pub struct Viewer {
    pub identities: ProvedIdentities,
    pub umask: u16,
    /// The default owner, if the mirror runs as root.
    pub owner: Option<(u32, u32)>,
    /// The groups that root can choose from, if it may not give files away.
    pub own_groups: Option<Vec<u32>>,
    /// Whether the mirror can enter a directory against its mode.
    pub ignores_modes: bool,
}

impl Viewer {
    pub fn attributes(&self, kind: FileKind, acl: &[Acl]) -> Attributes {
        // A mount is closed to other users unless it has `allow_other`, but a disk is not.
        let is_public = rule::covers(acl, &Acl::open(), Permissions::READ);
        let umask = if is_public { self.umask } else { self.umask | 0o077 };
        let is_directory = kind == FileKind::Directory;
        let shown = self.identities.permissions(acl, metadata::mode(acl), is_directory, umask);
        // Its owner and mode are meant for the users of other hosts.
        let is_foreign = !is_public && !self.reads_without_superuser(acl);
        let shown = if is_foreign { shown & !0o077 } else { shown };
        let mode = match kind {
            FileKind::Link => LINK_MODE,
            FileKind::Directory if !self.ignores_modes => shown & SAFE_BITS | 0o500,
            _ => shown & SAFE_BITS,
        };
        // chown(2) takes the highest number for "no change".
        let [uid, gid] =
            metadata::owner(acl).map(|id| id.filter(|id| *id != u32::MAX && !is_foreign));
        let (uid, gid) = match &self.own_groups {
            Some(groups) => (None, gid.filter(|gid| groups.contains(gid))),
            None => (uid, gid),
        };
        let owner =
            self.owner.map(|(own_uid, own_gid)| (uid.unwrap_or(own_uid), gid.unwrap_or(own_gid)));
        Attributes { kind, mode, owner }
    }

    fn reads_without_superuser(&self, acl: &[Acl]) -> bool {
        self.identities.clone().without_superuser().rights(acl).owner.intersects(Permissions::READ)
    }
}

/// Returns where the link at `path` with this text leads, without following other links; `None` if
/// that is outside the copy.
pub fn link_target(path: &Path, text: &[u8]) -> Option<Box<Path>> {
    let mut target = PathBuf::from(path.parent()?);
    for component in Path::new(OsStr::from_bytes(text)).components() {
        match component {
            Component::Normal(name) => target.push(name),
            Component::CurDir => {}
            Component::ParentDir if target.pop() => {}
            _ => return None,
        }
    }
    Some(target.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_targets_are_resolved_within_the_copy() {
        let target = |text: &str| link_target(Path::new("a/link"), text.as_bytes());
        for (text, expected) in [("v2", "a/v2"), ("./v2/", "a/v2"), ("../b/c", "b/c"), ("..", "")] {
            assert_eq!(target(text).as_deref(), Some(Path::new(expected)), "{text}");
        }
        assert_eq!([target("../../x"), target("/etc")], [None, None]);
    }

    #[test]
    fn modes_have_no_set_id_bits_and_open_no_secret_by_default() {
        let viewer = Viewer { umask: 0o022, owner: Some((0, 0)), ..Viewer::default() };
        for (acl, mode, owner) in [
            ("world:anyone:cdrwa", 0o644, (0, 0)),
            ("world:anyone:cdrwa,digest:znodefs;mode=106755;uid=7:x:", 0o755, (7, 0)),
            ("world:anyone:cdrwa,digest:znodefs;uid=4294967295;gid=8:x:", 0o644, (0, 8)),
            ("role:reader:r,rule:/db:", 0o400, (0, 0)),
            ("role:reader:r,rule:/db:,digest:znodefs;mode=100640:x:", 0o440, (0, 0)),
        ] {
            let attributes = viewer.attributes(FileKind::File, &Acl::parse_list(acl).unwrap());
            assert_eq!((attributes.mode, attributes.owner), (mode, Some(owner)), "{acl}");
        }
    }
}

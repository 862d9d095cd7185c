//! Converts between ACLs and permission bits: the mount's identities are the owner class,
//! `world:anyone` the group and other classes. No I/O.
//!
//! The servers enforce the ACL. This module determines what the mount shows, and what its users may
//! do.

use znodefs::{Acl, Permissions};

/// The permissions of the `w` bit, except the owner's right to change the ACL.
const WRITE: Permissions =
    Permissions(Permissions::WRITE.0 | Permissions::CREATE.0 | Permissions::DELETE.0);

/// The permissions of the two classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rights {
    /// Permissions of the mount's identities.
    pub owner: Permissions,
    /// Permissions of everyone.
    pub other: Permissions,
}

/// The authenticated identities of a session.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProvedIdentities {
    /// Scheme and ID, as in an ACL entry.
    proved: Vec<(String, String)>,
    /// The subject of the mount's certificate. Hosts have different ones, so it owns no new znodes.
    certified: Option<String>,
}

impl ProvedIdentities {
    /// Creates a list of identities with scheme and ID.
    pub(crate) fn new(proved: Vec<(String, String)>) -> ProvedIdentities {
        ProvedIdentities { proved, certified: None }
    }

    pub(crate) fn with_certificate(self, subject: Option<String>) -> ProvedIdentities {
        ProvedIdentities { certified: subject, ..self }
    }

    /// Returns whether the mount has no credentials.
    pub(crate) fn is_empty(&self) -> bool {
        self.proved.is_empty()
    }

    fn is_super(&self) -> bool {
        self.proved.iter().any(|(scheme, _)| scheme == "super")
    }

    /// Returns whether an entry may apply to the mount. This includes schemes without
    /// authentication (`ip`, …), which only the servers can evaluate.
    fn may_match(&self, acl: &Acl) -> bool {
        match acl.scheme.as_str() {
            "world" => true,
            "x509" if self.certified.as_ref() == Some(&acl.id) => true,
            "digest" | "sasl" | "x509" => self.is_ours(acl),
            _ => true,
        }
    }

    /// Returns the permissions that an ACL grants to the two classes.
    pub(crate) fn rights(&self, acl: &[Acl]) -> Rights {
        let all_of = |entries: &mut dyn Iterator<Item = &Acl>| {
            entries.fold(Permissions::default(), |all, acl| all.union(acl.permissions))
        };
        let owner = match self.is_super() {
            true => Permissions::ALL,
            false => all_of(&mut acl.iter().filter(|acl| self.may_match(acl))),
        };
        Rights { owner, other: all_of(&mut acl.iter().filter(|acl| acl.scheme == "world")) }
    }

    /// Returns the ACL for a new znode with these permission bits in a directory, whose other
    /// identities it inherits. Without identities it is open to everyone, as with other clients,
    /// unless the directory is closed to them. Neither ACL contains metadata.
    pub(crate) fn acl_of_new(&self, directory: &[Acl], mode: u32) -> Vec<Acl> {
        let is_inherited = |acl: &&Acl| acl.scheme != "world" && !is_masked(acl);
        let inherited: Vec<Acl> = directory.iter().filter(is_inherited).cloned().collect();
        let is_closed = !inherited.is_empty() && self.rights(directory).other.0 == 0;
        let others: Vec<Acl> = inherited.iter().filter(|acl| !self.is_ours(acl)).cloned().collect();
        match self.with_mode(&others, mode) {
            Some(acl) => self.confined(&acl, directory),
            None if is_closed => inherited,
            None => Acl::open(),
        }
    }

    /// Returns an ACL without the permissions for everyone that a directory withholds.
    pub(crate) fn confined(&self, acl: &[Acl], directory: &[Acl]) -> Vec<Acl> {
        let granted = self.rights(directory).other;
        let confine = |acl: &Acl| match acl.scheme.as_str() {
            "world" => Some(Acl::world(Permissions(acl.permissions.0 & granted.0)))
                .filter(|acl| acl.permissions.0 != 0),
            _ => Some(acl.clone()),
        };
        acl.iter().filter_map(confine).collect()
    }

    fn is_ours(&self, acl: &Acl) -> bool {
        self.proved.iter().any(|(scheme, id)| *scheme == acl.scheme && *id == acl.id)
    }

    /// Adds permissions for the mount's identity to an ACL, or returns `None` if that has no entry.
    pub(crate) fn with_own(&self, acl: &[Acl], more: Permissions) -> Option<Vec<Acl>> {
        let mut acl = acl.to_vec();
        let own = acl.iter_mut().find(|acl| self.is_ours(acl))?;
        own.permissions = own.permissions.union(more);
        Some(acl)
    }

    /// Returns the ACL after a chmod, which changes the entries of the mount's identity and of
    /// everyone. Returns `None` without identities or changes.
    pub(crate) fn with_mode(&self, acl: &[Acl], mode: u32) -> Option<Vec<Acl>> {
        let (scheme, id) = self.proved.iter().find(|(scheme, _)| scheme != "super")?;
        let before = self.rights(acl);
        // The owner must remain able to change the ACL.
        let owner = with_bits(before.owner, mode >> 6).union(Permissions::ADMIN);
        let mut other = with_bits(before.other, mode);
        if !with_bits(Permissions::default(), mode).intersects(Permissions::WRITE) {
            other = Permissions(other.0 & !Permissions::ADMIN.0);
        }
        let is_ours = |acl: &Acl| acl.scheme == "world" || self.is_ours(acl);
        let mut changed = vec![Acl { permissions: owner, scheme: scheme.clone(), id: id.clone() }];
        if other != Permissions::default() {
            changed.push(Acl::world(other));
        }
        changed.extend(acl.iter().filter(|acl| !is_ours(acl)).cloned());
        (changed != acl).then_some(changed)
    }
}

/// Returns whether a server has hidden the hash of an entry, as from clients that may not change the
/// ACL. Nobody could authenticate for a copy of it.
pub(crate) fn is_masked(acl: &Acl) -> bool {
    acl.scheme == "digest" && acl.id.ends_with(":x") && acl.permissions.0 != 0
}

/// Sets the permissions of the `r` and `w` bits of a class.
fn with_bits(permissions: Permissions, bits: u32) -> Permissions {
    let mut permissions = Permissions(permissions.0 & !(Permissions::READ.0 | WRITE.0));
    if bits & 4 != 0 {
        permissions = permissions.union(Permissions::READ);
    }
    if bits & 2 != 0 {
        permissions = permissions.union(WRITE);
    }
    permissions
}

impl Rights {
    /// Returns the permission bits. Files are not executable; readers of a directory may search it.
    pub(crate) fn mode(self, directory: bool) -> u16 {
        let class = |permissions: Permissions| -> u16 {
            let read = permissions.intersects(Permissions::READ);
            let write = if directory {
                permissions.intersects(Permissions::CREATE.union(Permissions::DELETE))
            } else {
                permissions.intersects(Permissions::WRITE)
            };
            u16::from(read) << 2 | u16::from(write) << 1 | u16::from(read && directory)
        };
        let (owner, other) = (class(self.owner), class(self.other));
        owner << 6 | other << 3 | other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bob() -> ProvedIdentities {
        ProvedIdentities::new(vec![("digest".into(), "bob:x=".into())])
    }

    fn acl(text: &str) -> Vec<Acl> {
        Acl::parse_list(text).unwrap()
    }

    #[test]
    fn an_open_acl_is_shown_as_open_to_everyone() {
        let rights = ProvedIdentities::default().rights(&Acl::open());
        assert_eq!(rights.mode(false), 0o666);
        assert_eq!(rights.mode(true), 0o777);
    }

    #[test]
    fn the_mounts_identity_is_the_owner_class() {
        let list = acl("world:anyone:r,digest:bob:x=:cdrwa,digest:eve:y=:cdrwa");
        assert_eq!(bob().rights(&list).mode(false), 0o644);
        assert_eq!(bob().rights(&list).mode(true), 0o755);
        assert_eq!(ProvedIdentities::default().rights(&list).mode(false), 0o444);
        let ours_alone = acl("digest:bob:x=:r");
        assert_eq!(bob().rights(&ours_alone).mode(false), 0o400);
        assert_eq!(ProvedIdentities::default().rights(&ours_alone).mode(false), 0);
    }

    #[test]
    fn entries_that_only_servers_can_evaluate_count_for_the_owner() {
        assert_eq!(ProvedIdentities::default().rights(&acl("ip:10.0.0.0/8:rw")).mode(false), 0o600);
        let root = ProvedIdentities::new(vec![("super".into(), "".into())]);
        assert_eq!(root.rights(&acl("digest:bob:x=:r")).mode(false), 0o600);
    }

    #[test]
    fn chmod_changes_two_classes_and_keeps_other_entries() {
        let before = acl("world:anyone:cdrwa,digest:eve:y=:rw");
        let after = bob().with_mode(&before, 0o640).unwrap();
        assert_eq!(Acl::format_list(&after), "digest:bob:x=:cdrwa,digest:eve:y=:rw");
        let after = bob().with_mode(&before, 0o444).unwrap();
        assert_eq!(Acl::format_list(&after), "digest:bob:x=:ra,world:anyone:r,digest:eve:y=:rw");
        let open = acl("digest:bob:x=:cdrwa,world:anyone:cdrwa");
        assert_eq!(bob().with_mode(&open, 0o666), None, "no change");
        assert_eq!(ProvedIdentities::default().with_mode(&open, 0o600), None);
    }

    #[test]
    fn a_new_znode_has_the_requested_mode_if_there_is_an_identity() {
        assert_eq!(ProvedIdentities::default().acl_of_new(&Acl::open(), 0o600), Acl::open());
        assert_eq!(Acl::format_list(&bob().acl_of_new(&Acl::open(), 0o600)), "digest:bob:x=:cdrwa");
        let shared = bob().acl_of_new(&Acl::open(), 0o644);
        assert_eq!(Acl::format_list(&shared), "digest:bob:x=:cdrwa,world:anyone:r");
    }
}

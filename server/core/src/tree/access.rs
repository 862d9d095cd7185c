//! Matches ACL entries with the identities of a connection, caches the results, and normalizes the
//! lists that clients send (`ZooKeeperServer.checkACL`, `fixupACL`). [`Rights`] decides what a match
//! allows. No I/O.

pub(super) mod lock_queues;
mod rules;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use smallvec::SmallVec;
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, ErrorCode, Permissions};

use crate::rights::Rights;
use crate::scheme::{Scheme, SchemeSet};
use crate::txn::Identity;

/// Returns whether a list lets every host read.
pub fn is_public(acl: &[Acl]) -> bool {
    grants_anyone(acl, Permissions::READ)
}

/// Returns whether a list grants any of the `wanted` permissions to `world:anyone`. An empty list
/// does.
pub(crate) fn grants_anyone(acl: &[Acl], wanted: Permissions) -> bool {
    acl.is_empty() || acl.iter().any(|it| it.permissions.intersects(wanted) && is_anyone(it))
}

/// Returns whether an entry for one of the identities grants any of the `wanted` permissions.
pub(crate) fn grants_by_name(acl: &[Acl], wanted: Permissions, identities: &[Identity]) -> bool {
    // A digest matches only an equal one. Comparing a word of the hash first keeps a long list
    // cheap for a client with many identities, and the time reveals no prefix of a hash.
    let (digests, others): (SmallVec<&Identity, 4>, SmallVec<&Identity, 4>) =
        identities.iter().partition(|identity| identity.scheme == "digest");
    let endings: SmallVec<u64, 4> = digests.iter().map(|one| ending(&one.id)).collect();
    let is_granted = |entry: &Acl| match entry.scheme.as_str() {
        "digest" => {
            let wanted = ending(&entry.id);
            let mut candidates = endings.iter().zip(&digests);
            candidates.any(|(ending, identity)| *ending == wanted && matches(entry, identity))
        }
        _ => others.iter().any(|identity| matches(entry, identity)),
    };
    acl.iter().any(|entry| entry.permissions.intersects(wanted) && is_granted(entry))
}

/// The results of the checks of one client, so that a multi, or a series of requests, searches each
/// long list once.
#[derive(Debug, Default)]
pub(crate) struct CheckedLists {
    /// By the address of the list, which is kept so that no other list gets that address.
    results: HashMap<(usize, Permissions), CheckedList>,
    /// The client to which the results apply.
    rights: Rights,
    /// Whether `rights` are known to be those of the current request.
    is_current: bool,
}

/// A list, and whether it grants the permission.
type CheckedList = (Arc<[Acl]>, bool);

impl CheckedLists {
    /// Begins a request, which may be from another client than the last one.
    pub(crate) fn begin_request(&mut self) {
        self.is_current = false;
    }

    /// Like [`Rights::has`]. All calls of a request must have the same `rights`.
    pub(crate) fn has(&mut self, rights: &Rights, wanted: Permissions, acl: &Arc<[Acl]>) -> bool {
        if acl.len() <= UNCACHED_LENGTH_MAX {
            return rights.has(wanted, acl);
        }
        if !std::mem::replace(&mut self.is_current, true) && self.rights != *rights {
            self.results = HashMap::new();
            self.rights = rights.clone();
        }
        let result = self.results.entry((acl.as_ptr().addr(), wanted));
        result.or_insert_with(|| (Arc::clone(acl), rights.has(wanted, acl))).1
    }
}

/// The results of the checks for events, so that the transactions of one step search each long list
/// once for each watcher.
#[derive(Debug, Default)]
pub struct CheckedReaders {
    /// By the addresses of the list and the rights, which are kept so that no others get them.
    results: HashMap<(usize, usize), CheckedReader>,
}

/// A list with its result, and the client to which that applies.
type CheckedReader = (CheckedList, Arc<Rights>);

impl CheckedReaders {
    /// Returns whether a client gets an event of a znode with this list.
    pub fn may_hear(&mut self, path: &str, acl: &Arc<[Acl]>, rights: &Arc<Rights>) -> bool {
        Rights::may_hear(path, acl, self.may_read(acl, rights))
    }

    /// Returns whether a client may read a znode with this list.
    pub fn may_read(&mut self, acl: &Arc<[Acl]>, rights: &Arc<Rights>) -> bool {
        let search = || rights.has(Permissions::READ, acl);
        if acl.len() <= UNCACHED_LENGTH_MAX {
            return search();
        }
        if self.results.len() >= CHECKED_READERS_MAX {
            self.results.clear();
        }
        let entry = self.results.entry((acl.as_ptr().addr(), Arc::as_ptr(rights).addr()));
        let ((_, is_allowed), _) =
            entry.or_insert_with(|| ((Arc::clone(acl), search()), Arc::clone(rights)));
        *is_allowed
    }
}

/// Returns the last eight bytes of an ID, or 0 if it is shorter.
fn ending(id: &str) -> u64 {
    id.as_bytes().last_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn is_anyone(entry: &Acl) -> bool {
    entry.scheme == "world" && entry.id == "anyone"
}

pub(crate) fn matches(entry: &Acl, identity: &Identity) -> bool {
    entry.scheme == identity.scheme
        && Scheme::find(&entry.scheme)
            .is_some_and(|scheme| (scheme.matches)(&entry.id, &identity.id))
}

/// The largest size of a list in bytes once its `auth` entries are expanded: every entry is
/// multiplied by the number of identities.
const EXPANDED_LENGTH_MAX: usize = 1 << 20;
/// The largest number of entries in a list, all of which every access checks.
const ENTRIES_MAX: usize = 1000;
/// Shorter lists are searched faster than their results.
const UNCACHED_LENGTH_MAX: usize = 4;
/// Limits the memory of [`CheckedReaders`] to some megabytes.
const CHECKED_READERS_MAX: usize = 100_000;
/// Longer lists are searched for duplicates with a hash set.
const SHORT_LIST_LENGTH_MAX: usize = 32;

/// Estimates the encoded size of a list in bytes.
pub fn encoded_length(acl: &[Acl]) -> usize {
    acl.iter().map(|entry| 12 + entry.scheme.len() + entry.id.len()).sum()
}

/// Normalizes a list for storage: removes duplicates and replaces `auth` entries by the
/// authenticated identities of the connection.
///
/// Fails with [`ErrorCode::InvalidAcl`] if the list is empty or too long, has a scheme that is not
/// in `schemes` or a malformed id, or has an `auth` entry although the connection is not
/// authenticated.
pub fn fixup_acl(
    acl: &[Acl],
    rights: &Rights,
    schemes: SchemeSet,
) -> Result<Arc<[Acl]>, ErrorCode> {
    if let [entry] = acl
        && is_anyone(entry)
    {
        return Ok(Arc::new([entry.clone()]));
    }
    let mut fixed = Vec::with_capacity(acl.len());
    let mut seen = HashSet::new();
    for (place, entry) in acl.iter().enumerate() {
        let is_new = if acl.len() > SHORT_LIST_LENGTH_MAX {
            seen.insert(entry)
        } else {
            !acl[..place].contains(entry)
        };
        if !is_new {
            continue;
        }
        match entry.scheme.as_str() {
            "auth" => expand_auth(entry, rights.identities(), &mut fixed)?,
            name if schemes.contains(name) && is_well_formed(entry) => fixed.push(entry.clone()),
            _ => return Err(ErrorCode::InvalidAcl),
        }
    }
    // A new rule is added to whatever metadata a znode has, which must not be able to prevent it.
    let changes_rule = || fixed.iter().any(rule::is_override) && rights.may_set_rules();
    if fixed.is_empty() || fixed.len() > ENTRIES_MAX && !changes_rule() {
        return Err(ErrorCode::InvalidAcl);
    }
    Ok(fixed.into())
}

fn expand_auth(
    entry: &Acl,
    identities: &[Identity],
    fixed: &mut Vec<Acl>,
) -> Result<(), ErrorCode> {
    let authenticated = |identity: &&Identity| {
        Scheme::find(&identity.scheme).is_some_and(|scheme| scheme.names_user)
    };
    let before = fixed.len();
    let expanded: usize = identities.iter().map(|one| 12 + one.scheme.len() + one.id.len()).sum();
    if encoded_length(fixed).saturating_add(expanded) > EXPANDED_LENGTH_MAX {
        return Err(ErrorCode::InvalidAcl);
    }
    fixed.extend(identities.iter().filter(authenticated).map(|identity| Acl {
        permissions: entry.permissions,
        scheme: identity.scheme.clone(),
        id: identity.id.clone(),
    }));
    if fixed.len() == before { Err(ErrorCode::InvalidAcl) } else { Ok(()) }
}

fn is_well_formed(entry: &Acl) -> bool {
    Scheme::find(&entry.scheme).is_some_and(|scheme| (scheme.is_valid_id)(&entry.id))
}

/// Returns the user name of an identity without its password hash, as `whoAmI` shows it.
pub fn user_name(identity: &Identity) -> &str {
    Scheme::find(&identity.scheme).map_or("", |scheme| (scheme.user)(&identity.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{acl, identity};

    fn is_allowed(acl: &[Acl], wanted: Permissions, identities: &[Identity]) -> bool {
        Rights::from(identities.to_vec()).has(wanted, acl)
    }

    fn fixup_acl(
        acl: &[Acl],
        identities: &[Identity],
        schemes: SchemeSet,
    ) -> Result<Arc<[Acl]>, ErrorCode> {
        super::fixup_acl(acl, &identities.to_vec().into(), schemes)
    }

    #[test]
    fn events_search_a_long_list_once_for_each_reader() {
        let entries: Vec<String> = (0..9).map(|host| format!("ip:10.0.0.{host}:r")).collect();
        let list: Arc<[Acl]> = acl(&entries.join(",")).into();
        let reader = Arc::new(Rights::from(vec![identity("ip", "10.0.0.8")]));
        let stranger = Arc::new(Rights::from(vec![identity("ip", "10.0.0.9")]));
        let mut checked = CheckedReaders::default();
        for _ in 0..3 {
            assert!(checked.may_read(&list, &reader));
            assert!(!checked.may_read(&list, &stranger));
        }
        assert_eq!(checked.results.len(), 2);
    }

    #[test]
    fn any_matching_entry_with_a_wanted_permission_grants_access() {
        let list = acl("world:anyone:r,digest:bob:hash=:rw");
        let bob = [identity("ip", "10.0.0.1"), identity("digest", "bob:hash=")];
        assert!(is_allowed(&list, Permissions::READ, &[]));
        assert!(!is_allowed(&list, Permissions::WRITE, &[]));
        assert!(is_allowed(&list, Permissions::WRITE, &bob));
        assert!(!is_allowed(&list, Permissions::ADMIN, &bob));
        assert!(is_allowed(&list, Permissions::READ.union(Permissions::ADMIN), &[]));
        assert!(is_allowed(&list, Permissions::ADMIN, &[identity("super", "")]));
        assert!(!is_allowed(&list, Permissions::WRITE, &[identity("digest", "bob:other=")]));
    }

    #[test]
    fn ip_entries_match_by_leading_bits_within_one_address_family() {
        let cases = [
            ("10.0.0.0/8", "10.200.3.4", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.4", false),
            ("0.0.0.0/0", "192.168.1.1", true),
            ("fe80::/10", "fe80::1", true),
            ("fe80::/10", "2001::1", false),
            ("::1", "::1", true),
            ("::/0", "127.0.0.1", false),
        ];
        for (network, address, expected) in cases {
            let list =
                [Acl { permissions: Permissions::READ, scheme: "ip".into(), id: network.into() }];
            let allowed = is_allowed(&list, Permissions::READ, &[identity("ip", address)]);
            assert_eq!(allowed, expected, "{network} {address}");
        }
    }

    #[test]
    fn malformed_lists_are_invalid() {
        let lists = [
            "world:nobody:r",
            "ip:10.0.0.0/33:r",
            "ip:10.0.0:r",
            "ip:fe80::/129:r",
            "digest:bob:r",
            "digest:a:b:c:r",
            "kerberos:bob:r",
            "super::r",
            "auth::r",
        ];
        for text in lists {
            let identities = [identity("ip", "10.0.0.1")];
            let fixed = fixup_acl(&acl(text), &identities, SchemeSet::default());
            assert_eq!(fixed, Err(ErrorCode::InvalidAcl), "{text}");
        }
        assert_eq!(fixup_acl(&[], &[], SchemeSet::default()), Err(ErrorCode::InvalidAcl));
    }

    #[test]
    fn auth_entries_expand_to_authenticated_identities_without_duplicates() {
        let identities = [
            identity("ip", "10.0.0.1"),
            identity("super", ""),
            identity("digest", "bob:h="),
            identity("digest", "eve:i="),
        ];
        let fixed =
            fixup_acl(&acl("auth::rw,auth::rw,world:anyone:r"), &identities, SchemeSet::default())
                .unwrap();
        assert_eq!(Acl::format_list(&fixed), "digest:bob:h=:rw,digest:eve:i=:rw,world:anyone:r");
    }

    #[test]
    fn the_size_of_expanded_auth_entries_is_limited() {
        let id = "x".repeat(1000);
        let identities: Vec<_> =
            (0..100).map(|number| identity("digest", &format!("{number}:{id}"))).collect();
        let entries: Vec<Acl> = (1..1000)
            .map(|bits| Acl {
                permissions: Permissions(bits),
                scheme: "auth".into(),
                id: String::new(),
            })
            .collect();
        let schemes = SchemeSet::default();
        assert!(fixup_acl(&entries[..5], &identities, schemes).is_ok());
        assert_eq!(fixup_acl(&entries, &identities, schemes), Err(ErrorCode::InvalidAcl));
        let mut twice = vec![Acl::world(Permissions::READ); 100];
        twice.push(Acl::world(Permissions::WRITE));
        assert_eq!(fixup_acl(&twice, &[], schemes).unwrap().len(), 2);
    }

    #[test]
    fn only_accepted_schemes_are_valid() {
        let list = acl("sasl:bob:rw");
        let fixed = |schemes| fixup_acl(&list, &[], schemes);
        assert_eq!(fixed(SchemeSet::default()), Err(ErrorCode::InvalidAcl));
        assert_eq!(*fixed(SchemeSet::default().with("sasl")).unwrap(), *list);
    }

    #[test]
    fn the_sasl_user_super_may_enter_wherever_a_sasl_user_may() {
        let list = acl("sasl:bob:r,digest:bob:hash=:w");
        let allowed = |wanted, id| is_allowed(&list, wanted, &[identity("sasl", id)]);
        assert!(allowed(Permissions::READ, "bob") && allowed(Permissions::READ, "super"));
        assert!(!allowed(Permissions::READ, "eve") && !allowed(Permissions::WRITE, "super"));
    }

    #[test]
    fn user_names_do_not_contain_password_hashes() {
        assert_eq!(user_name(&identity("digest", "bob:hash=")), "bob");
        assert_eq!(user_name(&identity("ip", "::1")), "::1");
    }

    #[test]
    fn requests_with_equal_identities_search_each_long_list_once_for_each_permission() {
        let entries = (0..1000).map(|number| format!("digest:user{number}:samehash=:r"));
        let long: Arc<[Acl]> = acl(&entries.collect::<Vec<_>>().join(",")).into();
        let other: Arc<[Acl]> = long[..999].into();
        let identities = [identity("digest", "guest:samehash="), identity("digest", &long[999].id)];
        let rights = Rights::from(identities.to_vec());
        let mut checked = CheckedLists::default();
        for _ in 0..1000 {
            checked.begin_request();
            assert!(checked.has(&rights, Permissions::READ, &long));
            assert!(!checked.has(&rights, Permissions::WRITE, &long));
            assert!(!checked.has(&rights, Permissions::READ, &other));
        }
        assert_eq!(checked.results.len(), 3);
        checked.begin_request();
        assert!(!checked.has(&identities[..1].to_vec().into(), Permissions::READ, &long));
        assert_eq!(checked.results.len(), 1);
    }
}

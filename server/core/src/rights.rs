//! Decides what a client may do. [`Rights`] is built from the client's identities when it logs in,
//! and again on the leader when its requests are forwarded. Other modules ask the questions here,
//! and never look at roles or schemes. The questions about writes are in `changes`. No I/O.
//!
//! | client | has |
//! |---|---|
//! | without a role | what ACLs grant, as in ZooKeeper |
//! | a host: a reader or writer | the same, but a reader changes only what a rule grants to its groups |
//! | a service | what a rule grants to its groups, and the few znodes that its mount needs |
//! | a superuser | everything that its role, if it has one, does not forbid |
//!
//! A service gets `NoAuth` for all other paths, whether or not they exist.

mod changes;

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};
use znodefs_wire::filter::MARKER_PREFIX;
use znodefs_wire::role::rule::{self, GROUP_SCHEME, LOCKS_PATH};
use znodefs_wire::role::{self, ORIGIN_PATH, Role, SERVICE_SCHEME};
use znodefs_wire::{Acl, ErrorCode, Permissions, SessionId, Stat, path};

use crate::tree::access::{self, CheckedLists, is_public};
use crate::tree::{CONFIG_PATH, DataTree, NodeRef, OwnerKind, QUOTA_PATH, QueueFilter};
use crate::txn::Identity;
pub(crate) use changes::{Creation, Writer, is_above_queues, is_outside, is_queue};

/// Who a client is. Between replicas it is sent as the list of its identities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<Identity>")]
pub struct Rights {
    identities: Vec<Identity>,
    role: Option<Role>,
    is_superuser: bool,
    has_group: bool,
}

impl Serialize for Rights {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.identities.serialize(serializer)
    }
}

impl From<Vec<Identity>> for Rights {
    fn from(mut identities: Vec<Identity>) -> Rights {
        let has = |all: &[Identity], scheme: &str| all.iter().any(|one| one.scheme == scheme);
        let named = identities.iter().filter(|one| one.scheme == role::SCHEME);
        let mut role = named.filter_map(|one| Role::from_name(&one.id)).next();
        if has(&identities, SERVICE_SCHEME) {
            role = Some(Role::Service);
            // Neither a password nor a setting widens the rights of a service.
            identities.retain(|one| !one.is_superuser());
            // A leader of 0.13 recognizes a service only by its first identity.
            identities.sort_by_key(|one| one.scheme != SERVICE_SCHEME);
        }
        let is_superuser = identities.iter().any(Identity::is_superuser);
        Rights { has_group: has(&identities, GROUP_SCHEME), identities, role, is_superuser }
    }
}

/// The ACL and the kind of a znode, or `None` if it is missing.
pub(crate) type Found = Option<(Arc<[Acl]>, OwnerKind)>;

/// What a client may list of a znode.
#[derive(Clone, Copy)]
pub struct Directory<'a> {
    pub(crate) node: NodeRef<'a>,
    /// `None` if the client sees all children.
    pub filter: Option<QueueFilter<'a>>,
    is_passed: bool,
}

impl Directory<'_> {
    /// Returns the stat that the client may see.
    pub fn stat(&self) -> Stat {
        if self.is_passed { passing_stat(self.node) } else { self.node.stat() }
    }
}

/// Returns the stat of a znode that a service only passes, without what others change.
pub(crate) fn passing_stat(node: NodeRef<'_>) -> Stat {
    let Stat { czxid, ctime, .. } = node.stat();
    Stat { czxid, mzxid: czxid, pzxid: czxid, ctime, mtime: ctime, ..Stat::default() }
}

/// Who the client is, for logs, limits and new ACLs.
impl Rights {
    /// Returns all identities, including the address.
    pub fn identities(&self) -> &[Identity] {
        &self.identities
    }

    fn id(&self, scheme: &str) -> Option<&str> {
        self.identities.iter().find(|one| one.scheme == scheme).map(|one| one.id.as_str())
    }

    /// Returns the subject of the client's certificate.
    pub fn subject(&self) -> Option<&str> {
        self.id("x509")
    }

    /// Returns the subject of the client's certificate, or else its address.
    pub(crate) fn host(&self) -> &str {
        self.subject().or_else(|| self.id("ip")).unwrap_or_default()
    }

    /// Returns the name of a service, which has limits of its own.
    pub fn service_name(&self) -> Option<&str> {
        if self.is_service() { self.id(SERVICE_SCHEME) } else { None }
    }

    fn is_service(&self) -> bool {
        self.role == Some(Role::Service)
    }

    /// Returns whether the client belongs to the group [`rule::ALL`].
    pub(crate) fn is_host(&self) -> bool {
        self.role.is_some() && !self.is_service()
    }

    /// Returns whether the client's new znodes are private if their parent is.
    pub(crate) fn inherits_acls(&self) -> bool {
        self.role.is_some()
    }

    /// Returns whether the size limits of markers and lock queues apply.
    pub(crate) fn has_bounds(&self) -> bool {
        self.role.is_some() && !self.is_superuser
    }
}

/// Reads, listings and events.
impl Rights {
    /// Returns whether an ACL grants any of the `wanted` permissions. An empty one grants
    /// everything, except to services.
    pub fn has(&self, wanted: Permissions, acl: &[Acl]) -> bool {
        if self.is_service() {
            let grants = |entry: &Acl| {
                entry.scheme == GROUP_SCHEME
                    && entry.permissions.intersects(wanted)
                    && self.identities.iter().any(|identity| access::matches(entry, identity))
            };
            return rule::is_ruled(acl) && acl.iter().any(grants);
        }
        self.is_superuser
            || access::grants_anyone(acl, wanted)
            || access::grants_by_name(acl, wanted, &self.identities)
    }

    /// Returns the znode at `path` if the client may read it, or `None` if it may learn that the
    /// znode is missing.
    pub(crate) fn may_read<'t>(
        &self,
        tree: &'t DataTree,
        session_id: SessionId,
        path: &str,
    ) -> Result<Option<NodeRef<'t>>, ErrorCode> {
        self.look_up(tree, session_id, path, |acl| self.has(Permissions::READ, acl))
    }

    /// Like [`may_read`](Self::may_read), for a request with many paths.
    pub(crate) fn may_read_cached<'t>(
        &self,
        tree: &'t DataTree,
        session_id: SessionId,
        path: &str,
        checked: &mut CheckedLists,
    ) -> Result<Option<NodeRef<'t>>, ErrorCode> {
        self.look_up(tree, session_id, path, |acl| checked.has(self, Permissions::READ, acl))
    }

    /// Like [`may_read`](Self::may_read), for the znode's ACL.
    pub(crate) fn may_read_acl<'t>(
        &self,
        tree: &'t DataTree,
        session_id: SessionId,
        path: &str,
    ) -> Result<Option<NodeRef<'t>>, ErrorCode> {
        let wanted = Permissions::READ.union(Permissions::ADMIN);
        self.look_up(tree, session_id, path, |acl| self.has(wanted, acl))
    }

    fn look_up<'t>(
        &self,
        tree: &'t DataTree,
        session_id: SessionId,
        path: &str,
        is_granted: impl FnOnce(&Arc<[Acl]>) -> bool,
    ) -> Result<Option<NodeRef<'t>>, ErrorCode> {
        let node = tree.node(path);
        let is_allowed = match node.map(|node| is_granted(node.acl())) {
            Some(true) => true,
            _ if self.is_service() => {
                let find = |path: &str| tree.node(path).map(|it| (it.acl().clone(), it.kind()));
                self.service_sees(session_id, path, &find)
            }
            is_granted => is_granted.is_none(),
        };
        if is_allowed { Ok(node) } else { Err(ErrorCode::NoAuth) }
    }

    /// Returns whether the client may learn if a path exists.
    pub fn may_know(&self, tree: &DataTree, session_id: SessionId, path: &str) -> bool {
        !self.is_service() || self.may_read(tree, session_id, path).is_ok()
    }

    /// Returns whether the client may see the password hashes in an ACL.
    pub(crate) fn may_see_hashes(&self, acl: &[Acl]) -> bool {
        self.has(Permissions::ADMIN, acl)
    }

    /// Returns what the client may list at `path`. A service may list the queues of its own files,
    /// but gets no watch on them, which would fire for the locks of others.
    pub fn may_list<'a>(
        &'a self,
        tree: &'a DataTree,
        session_id: SessionId,
        path: &str,
        watch: bool,
    ) -> Result<Directory<'a>, ErrorCode> {
        let (node, is_passed) = match self.may_read(tree, session_id, path) {
            Err(_) if self.is_service() && path == LOCKS_PATH && !watch => (tree.node(path), true),
            readable => (readable?, false),
        };
        let node = node.ok_or(ErrorCode::NoNode)?;
        Ok(Directory { node, filter: self.queue_filter(tree, path), is_passed })
    }

    /// Returns `None` if the client sees all children of a directory that it may list.
    pub(crate) fn queue_filter<'a>(
        &'a self,
        tree: &'a DataTree,
        directory: &str,
    ) -> Option<QueueFilter<'a>> {
        let is_filtered = self.role.is_some_and(|role| !role.is_superuser());
        (is_filtered && directory == LOCKS_PATH).then_some(QueueFilter { tree, rights: self })
    }

    /// Returns whether a listing shows the queue of a file with this ACL. `None` stands for a file
    /// that every host may read without a rule.
    pub(crate) fn may_see_queue(&self, file: Option<&Arc<[Acl]>>) -> bool {
        file.map_or(!self.is_service(), |acl| self.has(Permissions::READ, acl))
    }

    /// Returns whether the client sees the contenders of a lock even if it may not read the file.
    pub fn may_see_all_contenders(&self) -> bool {
        !self.is_service()
    }

    /// Returns whether the client may count the descendants of a znode that it may read.
    pub(crate) fn may_count_below(&self, tree: &DataTree, path: &str) -> bool {
        !self.is_service()
            || tree.rules_below(path).all(|(_, top)| self.has(Permissions::READ, top.acl()))
    }

    /// Returns whether the client gets an event of a znode with this ACL. `is_readable` is the
    /// result of [`has`](Self::has) for READ, which the caller caches.
    pub(crate) fn may_hear(path: &str, acl: &[Acl], is_readable: bool) -> bool {
        is_readable || path == CONFIG_PATH && is_public(acl)
    }

    /// Returns whether a service may learn that a path exists, because the path leads to the queues
    /// of locks or to one of its directories. Clients create all parents of a path.
    pub(crate) fn may_pass(&self, tree: &DataTree, path: &str) -> bool {
        let is_own = |(_, top): (_, NodeRef<'_>)| self.has(Permissions::READ, top.acl());
        self.is_service()
            && path::validate(path).is_ok()
            && (path::is_within(LOCKS_PATH, path) || tree.rules_below(path).any(is_own))
    }

    /// Returns whether a service may read a znode, or learn that it is missing.
    fn service_sees(
        &self,
        session_id: SessionId,
        path: &str,
        find: &impl Fn(&str) -> Found,
    ) -> bool {
        let is_granted =
            |path: &str| nearest_acl(path, find).is_some_and(|it| self.has(Permissions::READ, &it));
        if is_granted(path) {
            return true;
        }
        let found = find(path);
        let is_own = |(_, kind): &(_, _)| *kind == OwnerKind::Ephemeral(session_id);
        let is_needed = if let Some(file) = rule::locked_file(path) {
            // A holder that has lost its access must still be able to give its lock back.
            is_granted(&file) || found.as_ref().is_some_and(is_own)
        } else if let Some(limited) = path.strip_prefix(QUOTA_PATH) {
            limited.starts_with('/') && is_granted(limited)
        } else {
            is_marker_of(session_id, path) || path == CONFIG_PATH || path == ORIGIN_PATH
        };
        // No exception shows more than every host may read.
        is_needed && found.is_none_or(|(acl, _)| is_public(&acl))
    }
}

/// The history, and the replica itself.
impl Rights {
    /// Returns whether the client may see the whole history and the list of clients. `skipACL`
    /// makes every client a superuser, which must not open these.
    pub fn may_inspect(&self, skip_acl: bool) -> bool {
        self.is_superuser && !skip_acl
    }

    /// Returns whether the client may learn of hosts, their addresses, and the replica's load.
    pub fn may_see_hosts(&self) -> bool {
        !self.is_service()
    }

    /// Returns whether an ACL lets the client see the past of its znode. A client that may only
    /// write, as into a drop box, must not read the values of others.
    pub fn may_see_past(&self, acl: &[Acl]) -> bool {
        // Outside of rules, a reader changes nothing, whatever the ACL says.
        (rule::is_ruled(acl) || self.role_may_change("/"))
            && self.has(Permissions::WRITE, acl)
            && self.has(Permissions::READ, acl)
    }

    /// Returns whether the ACL that a znode had at a change names the client as a writer. Without
    /// roles, `world:anyone` is the default and says nothing about who may see a deleted value.
    pub fn is_named_writer(&self, acl: &[Acl]) -> bool {
        self.role.is_some() || access::grants_by_name(acl, Permissions::WRITE, &self.identities)
    }

    /// Returns a past ACL without the password hashes of others.
    pub fn shown_past_acl(&self, acl: &[Acl]) -> Vec<Acl> {
        let is_own = |entry: &Acl| self.identities.iter().any(|own| own.id == entry.id);
        let masked = acl.iter().zip(Acl::without_hashes(acl));
        masked.map(|(entry, masked)| if is_own(entry) { entry.clone() } else { masked }).collect()
    }
}

/// Returns the ACL of a znode, or that of its nearest ancestor if it is missing.
fn nearest_acl(path: &str, find: &impl Fn(&str) -> Found) -> Option<Arc<[Acl]>> {
    // From the root down, since the path may have far more components than the tree has levels.
    let ancestors = path.match_indices('/').map_while(|(end, _)| find(&path[..end]));
    find(path).or_else(|| ancestors.last()).map(|(acl, _)| acl)
}

fn is_marker_of(session_id: SessionId, path: &str) -> bool {
    let name = path.strip_prefix(MARKER_PREFIX);
    name.is_some_and(|name| name.starts_with(&format!("{:x}-", session_id.0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{acl, identity};

    #[test]
    fn a_service_is_confined_in_every_order_of_its_identities() {
        let mut identities = vec![
            identity("service", "billing"),
            identity("ip", "10.0.0.1"),
            identity("role", "reader"),
            identity("group", "billing"),
            Identity::superuser(),
        ];
        for _ in 0..identities.len() {
            identities.rotate_left(1);
            let rights = Rights::from(identities.clone());
            assert!(rights.has(Permissions::READ, &acl("group:billing:r,rule:/billing:")));
            assert!(!rights.has(Permissions::READ, &Acl::open()) && !rights.may_inspect(false));
            assert_eq!(rights.identities()[0], identity("service", "billing"));
            assert!(!rights.identities().contains(&Identity::superuser()));
        }
    }
}

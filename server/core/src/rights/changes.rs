//! Decides which changes a client may make. No I/O.
//!
//! Each write passes [`Writer::may_send`] before its znode is looked up, and then the question for
//! its kind, in the place where ZooKeeper checks the ACL.
//!
//! The queue of a file lock lies outside of its file's subtree. Each request for the queue is
//! checked against the file's ACL, so a changed rule applies at once.

use std::sync::Arc;

use znodefs_wire::filter::MARKER_PREFIX;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::rule::{self, LOCKS_PATH};
use znodefs_wire::role::{ORIGIN_PATH, REVOKED_PATH, Role};
use znodefs_wire::{
    Acl, CreateMode, ErrorCode, OpCode, Permissions, Request, SessionId, path, report,
};

use super::{Found, Rights, is_marker_of, nearest_acl};
use crate::tree::access::CheckedLists;
use crate::tree::{CONFIG_PATH, DataTree, OwnerKind, QUOTA_PATH};

type Verdict = Result<(), ErrorCode>;

fn verdict(is_allowed: bool) -> Verdict {
    if is_allowed { Ok(()) } else { Err(ErrorCode::NoAuth) }
}

/// Returns whether `path` is [`LOCKS_PATH`] or one of its ancestors other than the root.
pub(crate) fn is_above_queues(path: &str) -> bool {
    path != "/" && path::is_within(LOCKS_PATH, path)
}

pub(crate) fn is_queue(path: &str) -> bool {
    path::parent(path) == Some(LOCKS_PATH)
}

/// Returns whether a path is that of a marker, a queue or a contender.
pub(crate) fn is_outside(path: &str) -> bool {
    path.starts_with(MARKER_PREFIX) || path::is_within(path, LOCKS_PATH)
}

fn is_sequential(create: &CreateRequest<'_>) -> bool {
    CreateMode::from_flags(create.flags).is_some_and(CreateMode::is_sequential)
}

impl Rights {
    /// Returns whether the client's role, if it has one, lets it change a znode that no access rule
    /// covers.
    pub(crate) fn role_may_change(&self, path: &str) -> bool {
        match self.role {
            None => true,
            Some(Role::Writer) => {
                ![ORIGIN_PATH, REVOKED_PATH, QUOTA_PATH].iter().any(|own| path.starts_with(own))
            }
            Some(role) => role.is_superuser(),
        }
    }

    fn writes_only_by_rules(&self) -> bool {
        self.has_group && matches!(self.role, Some(Role::Reader | Role::Service))
    }

    /// Returns whether the client may operate the ensemble. `config` is the ACL of [`CONFIG_PATH`].
    pub fn may_operate(&self, config: &[Acl]) -> bool {
        self.role_may_change(CONFIG_PATH) && self.has(Permissions::WRITE, config)
    }

    /// Returns whether the client may set and remove access rules, and restrict the directories
    /// above them.
    pub(crate) fn may_set_rules(&self) -> bool {
        self.is_superuser
    }

    /// Returns whether the client may store rules, quotas and revocations in a full tree.
    pub(crate) fn may_exceed_size(&self) -> bool {
        self.is_superuser
    }
}

/// The reason why a client may create a znode, which decides on the znode's ACL.
pub(crate) enum Creation {
    /// It is the status report of the client's mount.
    Report,
    /// It is a marker of the client's session.
    Marker,
    /// It leads to the queues of locks.
    AboveQueues,
    /// It is a queue or a contender, and a rule lets the client write the locked file.
    InQueue,
    /// The ACL of the parent allows it.
    Child,
}

/// A client's request at the leader.
pub(crate) struct Writer<'a, Find> {
    pub rights: &'a Rights,
    pub session_id: SessionId,
    pub tree: &'a DataTree,
    /// Looks a znode up, with the changes that are not applied yet.
    pub find: Find,
    pub checked: &'a mut CheckedLists,
}

impl<Find: Fn(&str) -> Found> Writer<'_, Find> {
    /// Checks what does not depend on the ACL of the changed znode. For a service, the error does
    /// not depend on any path that it cannot see.
    pub(crate) fn may_send(&self, request: &Request<'_>, raises_counter: bool) -> Verdict {
        let (Request::Create(CreateRequest { path, .. })
        | Request::Delete { path, .. }
        | Request::SetData { path, .. }
        | Request::SetAcl { path, .. }) = *request
        else {
            return Ok(());
        };
        if self.rights.is_service() {
            self.confine(request, path, raises_counter)?;
        }
        verdict(match request {
            Request::Create(create) if self.is_report(path) => {
                CreateMode::from_flags(create.flags) == Some(CreateMode::Ephemeral)
                    && create.op_code != OpCode::CreateContainer
                    && self.is_own_report(path, create.data.as_deref())
            }
            Request::SetData { data, .. } if self.is_report(path) => {
                self.is_own_report(path, data.as_deref())
            }
            _ => self.rights.role_may_change(path) || self.rights.writes_only_by_rules(),
        })
    }

    fn confine(&self, request: &Request<'_>, path: &str, raises_counter: bool) -> Verdict {
        verdict(match request {
            // The ACL of a queue would outlast the service's access to the file.
            Request::SetAcl { .. } if path::is_within(path, LOCKS_PATH) => false,
            // A service that has lost its access can still give its locks back.
            Request::Delete { .. } => self.service_sees(path) || self.is_own(path),
            Request::Create(create) if self.service_sees(path) || is_above_queues(path) => {
                // Outside of its directories, all clients share the counters, except for those that
                // number the contenders of one lock.
                let uses_counter = raises_counter
                    || is_sequential(create) && !path::parent(path).is_some_and(is_queue);
                !(uses_counter && (is_outside(path) || is_above_queues(path)))
            }
            Request::Create(_) if self.rights.may_pass(self.tree, path) => {
                return Err(ErrorCode::NodeExists);
            }
            _ => self.service_sees(path),
        })
    }

    /// Checks that the client may compare the version of a znode. `acl` is `None` if it is missing.
    pub(crate) fn may_check(&mut self, path: &str, acl: Option<&Arc<[Acl]>>) -> Verdict {
        verdict(self.has_or_sees(Permissions::READ, path, acl))
    }

    /// Like [`may_check`](Self::may_check), for a condition, which reveals when a znode was created
    /// and how often its ACL was set. So it is only for clients with any permission, whose changes
    /// need it, and for the holder of a lock, which must be able to release it without access.
    pub(crate) fn may_test(&mut self, path: &str, acl: Option<&Arc<[Acl]>>) -> Verdict {
        verdict(
            self.has_or_sees(Permissions::ALL, path, acl)
                || self.is_own(path)
                || self.is_own(&path::join(path, path::HOLDER_NAME)),
        )
    }

    fn has_or_sees(&mut self, wanted: Permissions, path: &str, acl: Option<&Arc<[Acl]>>) -> bool {
        if self.rights.is_service() {
            self.service_sees(path)
        } else {
            acl.is_none_or(|acl| self.checked.has(self.rights, wanted, acl))
        }
    }

    /// Checks that the client may change `path`, for which it needs a permission in `guard`: the
    /// znode's ACL, or its parent's.
    pub(crate) fn may_change(
        &mut self,
        path: &str,
        guard: &Arc<[Acl]>,
        wanted: Permissions,
    ) -> Verdict {
        let rights = self.rights;
        let is_granted = match self.rule_of_lock(path) {
            Some(file) => self.checked.has(rights, Permissions::WRITE, &file),
            // Only the metadata can change.
            None if rule::is_ruled(guard) && wanted == Permissions::ADMIN => {
                self.checked.has(rights, Permissions::WRITE, guard)
            }
            None if rule::is_ruled(guard) => self.checked.has(rights, wanted, guard),
            None if !rights.writes_only_by_rules() => {
                return verdict(self.checked.has(rights, wanted, guard));
            }
            None => wanted == Permissions::WRITE && is_marker_of(self.session_id, path),
        };
        // A host that has lost its access can still give its locks back.
        verdict(is_granted || wanted == Permissions::DELETE && self.is_own(path))
    }

    /// Checks that the client may create a znode in a parent with this ACL.
    pub(crate) fn may_create(
        &mut self,
        create: &CreateRequest<'_>,
        kind: OwnerKind,
        parent: &Arc<[Acl]>,
    ) -> Result<Creation, ErrorCode> {
        let path = create.path;
        if self.is_report(path) {
            let is_own = self.is_own_report(path, create.data.as_deref());
            return verdict(is_own).map(|()| Creation::Report);
        }
        if rule::is_ruled(parent) || self.rights.writes_only_by_rules() {
            // Clients create all parents of a path, also those above their own rule.
            if !is_sequential(create) && (self.find)(path).is_some() {
                return Err(ErrorCode::NodeExists);
            }
            if is_above_queues(path) {
                let is_plain = kind == OwnerKind::Persistent
                    && !is_sequential(create)
                    && create.data.as_ref().is_none_or(|data| data.is_empty());
                return verdict(is_plain).map(|()| Creation::AboveQueues);
            }
            if kind.is_ephemeral() && is_marker_of(self.session_id, path) {
                return Ok(Creation::Marker);
            }
        }
        self.may_change(path, parent, Permissions::CREATE)?;
        Ok(if self.rule_of_lock(path).is_some() { Creation::InQueue } else { Creation::Child })
    }

    /// Returns the ACL of the file that `path` locks, if that is below a rule.
    fn rule_of_lock(&self, path: &str) -> Option<Arc<[Acl]>> {
        nearest_acl(&rule::locked_file(path)?, &self.find).filter(|acl| rule::is_ruled(acl))
    }

    fn service_sees(&self, path: &str) -> bool {
        self.rights.service_sees(self.session_id, path, &self.find)
    }

    /// Returns whether a znode is an ephemeral one of the client's session.
    fn is_own(&self, path: &str) -> bool {
        (self.find)(path).is_some_and(|(_, kind)| kind == OwnerKind::Ephemeral(self.session_id))
    }

    /// With a role, a client may write the [report] of its own session, and no other.
    fn is_report(&self, path: &str) -> bool {
        self.rights.role.is_some() && report::is_report(path)
    }

    fn is_own_report(&self, path: &str, data: Option<&[u8]>) -> bool {
        path == report::path_of(self.session_id)
            && data.is_none_or(|data| data.len() <= report::LENGTH_MAX)
    }
}

//! Predicts the ACLs that znodes inherit during an import or restore. With `ssl.roles`, the servers
//! restrict the root, copy access rules to new children, and make a znode private that is created
//! with the default ACL in a private directory. An archive overrides none of that.

use std::collections::{HashMap, HashSet};

use znodefs_client::{Client, Error};
use znodefs_file_view::metadata;
use znodefs_wire::role::{is_default, is_private, rule, with_permissions_of};
use znodefs_wire::{Acl, ErrorCode, Request, Response, path};

use super::archive::{Entry, Value};
use super::read::Znode;
use super::{absolute, ancestry};

/// What children inherit from each directory once the plan is applied, by paths from the real root.
/// Parents must be added before their children.
pub(super) struct AclInheritance {
    chroot: Option<String>,
    /// The existing directories that are private.
    closed: HashSet<String>,
    /// The ACLs of the znodes that an access rule covers.
    ruled: HashMap<String, Vec<Acl>>,
    /// Whether the client is the superuser, who alone can restore a saved access rule.
    is_superuser: bool,
}

impl AclInheritance {
    /// Reads what `top` inherits from its nearest existing ancestor.
    pub(super) async fn above(
        client: &Client,
        top: &str,
        is_superuser: bool,
    ) -> Result<AclInheritance, Error> {
        let mut inheritance = AclInheritance {
            chroot: client.chroot().map(String::from),
            closed: HashSet::new(),
            ruled: HashMap::new(),
            is_superuser,
        };
        let top = absolute(client.chroot(), top);
        for path in ancestry(&top).skip(1) {
            let acl = match client.submit_absolute(&Request::GetAcl { path }).await {
                Ok(reply) => match reply.response {
                    Response::Acl { acl, .. } => Some(acl),
                    _ => break,
                },
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => Some(Vec::new()),
                Err(error) if error.code() == Some(ErrorCode::NoNode) => None,
                Err(error) => return Err(error),
            };
            inheritance.closed.extend(acl.as_deref().is_none_or(is_private).then(|| path.into()));
            if let Some(acl) = acl {
                inheritance.hand_down(path.into(), &acl);
                break;
            }
        }
        Ok(inheritance)
    }

    /// Returns the ACL that a znode has after the plan, if that has a rule.
    pub(super) fn ruled(&self, path: &str) -> Option<&[Acl]> {
        self.ruled.get(path).map(Vec::as_slice)
    }

    fn hand_down(&mut self, path: String, acl: &[Acl]) {
        if rule::is_ruled(acl) {
            self.ruled.insert(path, acl.to_vec());
        }
    }

    /// Adjusts the archive's ACL `wanted` for an existing znode, so that the znode keeps its access
    /// rule or stays private. `is_reset` says whether the plan will write the result, which
    /// children then inherit.
    pub(super) fn protect(&mut self, znode: &Znode, wanted: &[Acl], is_reset: bool) -> Vec<Acl> {
        let path = absolute(self.chroot.as_deref(), &znode.path);
        let stays_closed = path::parent(&path)
            .is_none_or(|parent| self.closed.contains(parent) && is_private(&znode.acl));
        let acl = if rule::is_ruled(&znode.acl) {
            metadata::with_rule(&znode.acl, wanted, znode.data.is_none())
        } else if rule::is_ruled(wanted) {
            let parent = path::parent(&path).and_then(|parent| self.ruled.get(parent));
            let is_continued = parent.is_some_and(|acl| rule::top_of(acl) == rule::top_of(wanted));
            if self.is_superuser && (is_continued || rule::is_top(wanted, &path)) {
                wanted.to_vec()
            } else {
                rule::released(wanted)
            }
        } else if stays_closed && is_default(wanted) {
            with_permissions_of(wanted, &znode.acl)
        } else {
            wanted.to_vec()
        };
        if znode.stat.num_children > 0 && is_private(&acl) {
            self.closed.insert(path.clone());
        }
        self.hand_down(path, if is_reset { &acl } else { &znode.acl });
        acl
    }

    /// Returns the ACL with which to create a znode, if it differs from the one in the archive.
    pub(super) fn of_new(&mut self, path: &str, entry: &Entry<'_>) -> Option<Vec<Acl>> {
        let path = absolute(self.chroot.as_deref(), path);
        let acl = match path::parent(&path).and_then(|parent| self.ruled.get(parent)) {
            _ if self.is_superuser && rule::is_top(&entry.acl, &path) => entry.acl.clone(),
            Some(parent) => {
                metadata::with_rule(parent, &entry.acl, matches!(entry.data, Value::Null))
            }
            None if rule::is_ruled(&entry.acl) => rule::released(&entry.acl),
            None => return None,
        };
        self.hand_down(path, &acl);
        (acl != entry.acl).then_some(acl)
    }
}

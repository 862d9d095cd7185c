//! The ACLs that a tree with roles (`ssl.roles`) begins with, and that new znodes inherit. No I/O.

use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::{ORIGIN_PATH, Role, is_default, is_private, with_permissions_of};
use znodefs_wire::{Acl, CreateMode, Permissions, Request, SessionId, Zxid};

use super::{EpochUsedUp, RequestContext, RequestProcessor, SessionOwner};
use crate::rights::Rights;
use crate::tree::{DataTree, QUOTA_PATH, ZOOKEEPER_PATH};
use crate::txn::{Identity, Txn, TxnBody, TxnOrigin};

/// Returns the ACL of a znode that all hosts read, and writers change.
pub(super) fn shared_acl() -> Vec<Acl> {
    vec![Role::Writer.acl(Permissions::ALL), Acl::world(Permissions::READ)]
}

/// Returns the ACL for a new znode, if a client with a role asks for the default ACL in a parent
/// that is closed to `world:anyone`.
pub(super) fn inherited_acl(rights: &Rights, asked: &[Acl], parent: &[Acl]) -> Option<Vec<Acl>> {
    if !rights.inherits_acls() || !is_private(parent) || !is_default(asked) {
        return None;
    }
    let mut acl = with_permissions_of(asked, parent);
    if acl.is_empty() {
        // Only the superuser has access to the parent.
        acl.push(Role::Admin.acl(Permissions::ALL));
    }
    Some(acl)
}

impl RequestProcessor {
    /// Prepares a transaction that restricts the built-in znodes that are open, as those of a new
    /// tree or of a backup without roles. A new tree also gets its [`ORIGIN_PATH`].
    pub fn prepare_role_acls(
        &mut self,
        tree: &DataTree,
        time_ms: i64,
    ) -> Result<Option<Txn>, EpochUsedUp> {
        let read = || Acl::world(Permissions::READ);
        let for_markers = Permissions::CREATE.union(Permissions::READ);
        let lists = [
            ("/", shared_acl()),
            (ZOOKEEPER_PATH, vec![Role::Writer.acl(for_markers), read()]),
            (QUOTA_PATH, vec![read()]),
        ];
        let mut requests = Vec::new();
        for (path, closed) in lists {
            if let Some(node) = tree.node(path).filter(|node| is_default(node.acl())) {
                let acl = with_permissions_of(node.acl(), &closed);
                requests.push(Request::SetAcl { path, acl, version: node.stat().aversion });
            }
        }
        if tree.last_applied() == Zxid::ZERO {
            let origin =
                CreateRequest::new(ORIGIN_PATH, None, vec![read()], CreateMode::Persistent, 0);
            requests.push(Request::Create(origin));
        }
        if requests.is_empty() {
            return Ok(None);
        }
        let zxid = self.next_zxid()?;
        let session_id = SessionId(0);
        let rights = &Rights::from(vec![Identity::superuser()]);
        let owner = SessionOwner::LOCAL;
        let context =
            RequestContext { tree, zxid, time_ms, session_id, rights, owner, counter_min: 0 };
        self.checked.begin_request();
        let body = self.multi(&context, requests);
        let body = body.unwrap_or_else(|error| TxnBody::Error(error.code()));
        Ok(Some(Txn { zxid, session_id, xid: 0, origin: TxnOrigin::default(), time_ms, body }))
    }
}

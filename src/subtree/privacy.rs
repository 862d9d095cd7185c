//! With roles, the servers close the root, and a znode that is created with the default ACL in a
//! private directory is private. An archive with the default ACL must not open these afterwards.

use std::collections::HashSet;

use super::absolute;
use super::read::Znode;
use crate::client::{Client, Error};
use crate::wire::role::{is_default, is_private, with_permissions_of};
use crate::wire::{Request, Response};
use crate::{Acl, ErrorCode, path};

/// The existing directories that are private after the plan, by their paths without a chroot.
pub(super) struct Privacy(HashSet<String>);

impl Privacy {
    /// Begins with the parent of `top`.
    pub(super) async fn above(client: &Client, top: &str) -> Result<Privacy, Error> {
        let top = absolute(client.chroot(), top);
        let Some(path) = path::parent(&top) else { return Ok(Privacy(HashSet::new())) };
        let is_closed = match client.submit_absolute(&Request::GetAcl { path }).await {
            Ok(reply) => matches!(reply.response, Response::Acl { acl, .. } if is_private(&acl)),
            Err(error) if matches!(error.code(), Some(ErrorCode::NoAuth | ErrorCode::NoNode)) => {
                true
            }
            Err(error) => return Err(error),
        };
        Ok(Privacy(is_closed.then(|| path.into()).into_iter().collect()))
    }

    /// Returns the ACL that a znode gets in place of `wanted`. Parents must come first.
    pub(super) fn protect(&mut self, client: &Client, znode: &Znode, wanted: &[Acl]) -> Vec<Acl> {
        let path = absolute(client.chroot(), &znode.path);
        let stays_closed = path::parent(&path)
            .is_none_or(|parent| self.0.contains(parent) && is_private(&znode.acl));
        let acl = match stays_closed && is_default(wanted) {
            true => with_permissions_of(wanted, &znode.acl),
            false => wanted.to_vec(),
        };
        if znode.stat.num_children > 0 && is_private(&acl) {
            self.0.insert(path);
        }
        acl
    }
}

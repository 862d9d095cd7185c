//! Answers a service's reads of the ancestors of its directories and of the lock queues, which it
//! may only [traverse](crate::rights::Rights::may_pass). No I/O.

use bytes::BytesMut;
use znodefs_wire::acl::put_acl_list;
use znodefs_wire::{Acl, Encode, ErrorCode, Permissions, Request};

use super::{ReadError, Reader};
use crate::rights::{is_above_queues, passing_stat};
use crate::tree::DataTree;

/// Answers a read that ACLs have refused. A service learns that such a znode exists. It gets no
/// watch, and nothing that changes with the work of others.
pub(super) fn answer(
    tree: &DataTree,
    reader: Reader<'_>,
    request: &Request<'_>,
    out: &mut BytesMut,
) -> Result<(), ReadError> {
    let path = match *request {
        Request::Exists { path, .. } => Some(path),
        Request::GetAcl { path } if is_above_queues(path) => Some(path),
        _ => None,
    };
    let path = path.filter(|path| reader.rights.may_pass(tree, path)).ok_or(ErrorCode::NoAuth)?;
    let node = tree.node(path).ok_or(ErrorCode::NoNode)?;
    if let Request::GetAcl { .. } = request {
        // Clients derive the ACL of a new queue from it, which the leader replaces.
        put_acl_list(out, &[Acl::world(Permissions::READ)]);
    }
    passing_stat(node).encode(out);
    Ok(())
}

//! Permissions for the znodes in which mounts [report] their status. With `ssl.roles`, each host
//! may write the report of its own session, and no other. The leader puts the subject of the host's
//! certificate into the ACL, so a host cannot report in another's name. No I/O.

use std::sync::Arc;

use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, OpCode, Permissions, Request, report};

use super::RequestContext;

fn applies(context: &RequestContext<'_>, path: &str) -> bool {
    report::is_report(path) && context.identities.iter().any(|one| one.role().is_some())
}

/// Returns whether a host may create or set a report; `None` for all other requests.
pub(super) fn permits(context: &RequestContext<'_>, request: &Request<'_>) -> Option<bool> {
    let (path, data, is_ephemeral) = match request {
        Request::Create(CreateRequest { path, data, flags, op_code, .. }) => {
            let is_ephemeral = CreateMode::from_flags(*flags) == Some(CreateMode::Ephemeral);
            (path, data, is_ephemeral && *op_code != OpCode::CreateContainer)
        }
        Request::SetData { path, data, .. } => (path, data, true),
        _ => return None,
    };
    applies(context, path).then(|| {
        is_ephemeral
            && *path == report::path_of(context.session_id)
            && data.as_ref().is_none_or(|data| data.len() <= report::LENGTH_MAX)
    })
}

/// Returns the ACL of a new report that [`permits`] has accepted; `None` for other znodes.
pub(super) fn acl(context: &RequestContext<'_>, path: &str) -> Option<Arc<[Acl]>> {
    let subjects = context.identities.iter().filter(|one| one.scheme == "x509");
    let permissions = Permissions::READ.union(Permissions::WRITE);
    let own = subjects.map(|one| Acl { permissions, scheme: "x509".into(), id: one.id.clone() });
    applies(context, path).then(|| own.chain([Acl::world(Permissions::READ)]).collect())
}

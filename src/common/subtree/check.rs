//! Asks the servers whether they would accept operations, with requests that cannot succeed. The
//! client cannot decide that itself: no request returns the servers' settings, and only the servers
//! know which ACL entries match the client.

use std::collections::HashSet;

use znodefs_client::{Client, Error, Operations, PendingResponse, multi_records};
use znodefs_file_view::metadata;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, Request, path};

use super::plan::{Change, Plan};
use super::quota::HardQuotas;
use super::writes::{Kind, Write};
use super::{WriteError, pipeline};

/// No znode has this version. Servers compare versions after they have checked permissions.
const NO_VERSION: i32 = i32::MIN;
/// A name that no znode has. If one has, the requests fail nevertheless.
const ABSENT: &str = ".znodefs-check";
/// So many lost connections in a row are the answer to a request, not an accident.
const LOSSES_MAX: usize = 3;

/// Tries an operation in a transaction that fails after it.
fn rehearsal(request: Request<'_>) -> Request<'_> {
    Request::Multi(vec![request, Request::Check { path: "/", version: NO_VERSION }])
}

/// Returns the error of the first operation of a request that cannot succeed.
async fn verdict(pending: PendingResponse) -> Result<Option<ErrorCode>, Error> {
    let multi = Request::Multi(Vec::new());
    match pending.await.and_then(|reply| multi_records(&multi, reply.response)) {
        Ok(_) | Err(Error::MultiFailed { index: 1.., .. }) => Ok(None),
        Err(error) => error.code().map(Some).ok_or(error),
    }
}

/// Returns whether the servers know the [`path::COUNTER_NAME`].
pub(super) async fn has_counter_extension(client: &Client) -> Result<bool, Error> {
    let path = &format!("/{ABSENT}/{}", path::COUNTER_NAME);
    Ok(verdict(client.submit(&rehearsal(Request::Check { path, version: 0 }))).await?.is_none())
}

/// Returns whether the servers take a request of `length` bytes. If not, they close the connection.
pub(super) async fn takes_length(client: &Client, length: usize) -> Result<bool, Error> {
    // The header, the path, the length of the data and the version.
    let data = vec![0; length.saturating_sub(8 + 5 + 4 + 4)];
    let request = Request::SetData { path: "/", data: Some(data.into()), version: NO_VERSION };
    Ok(insist(client, &request).await? != Some(ErrorCode::ConnectionLoss))
}

/// Returns the [`verdict`] on a request with absolute paths, which may be too long.
async fn insist(client: &Client, request: &Request<'_>) -> Result<Option<ErrorCode>, Error> {
    for _ in 0..LOSSES_MAX {
        match verdict(client.submit_absolute(request)).await {
            Err(Error::RequestTooLarge { .. }) => break,
            Err(error) if error.is_outcome_unknown() => client.sync("/").await?,
            answer => return answer,
        }
    }
    Ok(Some(ErrorCode::ConnectionLoss))
}

/// Returns the hard quotas of the subtree, unless the servers accept a znode that passes one. That
/// znode has at most `length_max` bytes.
pub(super) async fn binding_quotas(
    client: &Client,
    top: &str,
    length_max: usize,
) -> Result<HardQuotas, Error> {
    let quotas = HardQuotas::read(client, top).await?;
    for (limited, length) in quotas.shortest_rejected().filter(|(_, length)| *length <= length_max)
    {
        // The znode with the quota may be missing.
        for path in [&path::join(limited, ABSENT), limited] {
            let data = Some(vec![0; length].into());
            let create = CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0);
            if insist(client, &rehearsal(Request::Create(create))).await?.is_none() {
                return Ok(HardQuotas::default());
            }
        }
    }
    Ok(quotas)
}

/// Fails if the client lacks a permission, or the servers reject an ACL or a kind of znode. Of the
/// operations that must get the same answer, only the first is tried.
pub(super) async fn operations(
    client: &Client,
    plan: &Plan<'_>,
    writes: &[Write<'_>],
) -> Result<(), WriteError> {
    let mut permissions = HashSet::new();
    let mut forms = HashSet::new();
    let mut tried: Vec<&Write<'_>> = Vec::new();
    for write in writes {
        let is_new_permission = permission(plan, write).is_some_and(|key| permissions.insert(key));
        let is_like = |last: &&Write<'_>| last.acl() == write.acl() && last.mode() == write.mode();
        let entries = write.acl().iter().map(|entry| (!metadata::is_entry(entry)).then_some(entry));
        let is_new_form = !tried.last().is_some_and(is_like)
            && forms.insert((write.create_mode().flags(), entries.collect::<Vec<_>>()));
        if is_new_permission || is_new_form {
            tried.push(write);
        }
    }
    let send = |write: &&Write<'_>| {
        verdict(client.submit(&match write.request(None) {
            Request::SetAcl { path, acl, .. } => Request::SetAcl { path, acl, version: NO_VERSION },
            request => rehearsal(request),
        }))
    };
    pipeline(tried, send, |write, verdict| {
        use ErrorCode::{BadVersion, NoAuth, NoNode, NodeExists, NotEmpty, QuotaExceeded};
        match verdict.map_err(|error| WriteError::request(write.path, error))? {
            // Servers check these last, and earlier operations of the plan remove their causes.
            None | Some(BadVersion | NoNode | NodeExists | NotEmpty | QuotaExceeded) => Ok(()),
            Some(NoAuth)
                if guard(write)
                    .is_some_and(|(znode, needed)| gets_new_acl(plan, znode, needed)) =>
            {
                Ok(())
            }
            Some(code) => Err(write.rejected(code)),
        }
    })
    .await
}

/// Returns the znode whose ACL must permit an operation, and the permission.
fn guard<'a>(write: &Write<'a>) -> Option<(&'a str, Permissions)> {
    match write.kind {
        Kind::SetAcl { .. } => Some((write.path, Permissions::ADMIN)),
        Kind::Set { .. } => Some((write.path, Permissions::WRITE)),
        Kind::Create { .. } => Some((path::parent(write.path)?, Permissions::CREATE)),
        Kind::Delete { .. } => Some((path::parent(write.path)?, Permissions::DELETE)),
        Kind::RaiseCounter(_) => None,
    }
}

/// Returns whether the plan gives a znode an ACL before it needs this permission, which that grants.
fn gets_new_acl(plan: &Plan<'_>, znode: &str, needed: Permissions) -> bool {
    match plan.changes.get(znode) {
        Some(Change::Update { acl: Some(_), .. }) => needed != Permissions::ADMIN,
        Some(Change::Recreate(..)) => needed != Permissions::DELETE,
        _ => false,
    }
}

/// Returns what decides whether an existing ACL permits an operation; `None` if none does.
fn permission<'a>(plan: &Plan<'_>, write: &Write<'a>) -> Option<(Access<'a>, Permissions)> {
    let (znode, needed) = guard(write)?;
    let access = match plan.seen.get(znode) {
        Some(seen) => Access::Like(seen.access?),
        None if path::is_within(znode, &plan.archive.top) => return None,
        None => Access::Of(znode),
    };
    (!gets_new_acl(plan, znode, needed)).then_some((access, needed))
}

#[derive(PartialEq, Eq, Hash)]
enum Access<'a> {
    /// That of all compared znodes with this hash of their ACL.
    Like(u64),
    /// That of an ancestor of the top.
    Of(&'a str),
}
